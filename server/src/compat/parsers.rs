// SPDX-License-Identifier: Apache-2.0
//! The released functions that parse a config file, and fail with a text.
//!
//! Owns      their signatures.
//! Never     does more than call the new function, and convert its error.

use crate::config::{
    file::FileSettings,
    flags::Flag,
    tree::{self, ConfigNode},
};
use std::rc::Rc;

#[deprecated = "use `str::parse`"]
pub fn find(text: &str) -> Result<FileSettings, String> {
    text.parse::<FileSettings>().map_err(|error| error.0)
}

#[deprecated = "parse a `FileSettings`"]
pub fn read(text: &str) -> Result<Vec<(&'static Flag, String)>, String> {
    find(text).map(|settings| settings.values)
}

#[deprecated = "parse a `FileSettings`"]
pub fn parse(text: &str) -> Result<Rc<ConfigNode>, String> {
    tree::parse_document(text).map_err(|error| error.0)
}

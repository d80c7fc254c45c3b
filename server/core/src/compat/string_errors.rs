// SPDX-License-Identifier: Apache-2.0
//! The released functions that fail with a `String`.
//!
//! Owns      a wrapper under each old name.
//! Never     does more than call the new one, and print its error.

use crate::founders::{InitialCluster, parse_initial_cluster};
use crate::urls::{UrlParts, split_url, validate_url};

#[deprecated = "use `parse_initial_cluster`"]
pub fn members_named(text: &str) -> Result<InitialCluster, String> {
    parse_initial_cluster(text).map_err(|error| error.to_string())
}

#[deprecated = "use `split_url`"]
pub fn split(text: &str) -> Result<UrlParts<'_>, String> {
    split_url(text).map_err(|error| error.to_string())
}

#[deprecated = "use `validate_url`"]
pub fn check_announced(text: &str) -> Result<(), String> {
    validate_url(text).map_err(|error| error.to_string())
}

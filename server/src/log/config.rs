// SPDX-License-Identifier: Apache-2.0
//! The settings of the log.
//!
//! Owns      their types.
//! Never     reads a flag: the module `config` does.

use super::Level;
use std::path::PathBuf;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogConfig {
    pub level: Level,
    pub console: bool,
    pub outputs: Vec<LogOutput>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LogOutput {
    Stderr,
    Stdout,
    Journal,
    File(PathBuf),
}

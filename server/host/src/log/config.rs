// SPDX-License-Identifier: Apache-2.0
//! The logging settings.
//!
//! Owns      their types.
//! Never     reads a flag: the module `config` does.

use super::LogLevel;
use std::{path::PathBuf, time::Duration};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogConfig {
    pub level: LogLevel,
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

/// When a log file is rotated, and which rotated files (backups) are kept.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogRotation {
    pub bytes_max: u64,
    pub age_max: Option<Duration>,
    pub backups_max: Option<usize>,
    /// True if the names of backups have the local time instead of UTC.
    pub local_time: bool,
    pub compress: bool,
}

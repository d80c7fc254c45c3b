// SPDX-License-Identifier: Apache-2.0
//! The flags of the log.
//!
//! Owns      the names of formats and outputs.
//! Never     opens an output.

use super::{ConfigError, Reader, refuse};
use crate::{
    log::{Level, LogConfig, LogOutput},
    value,
};
use std::path::PathBuf;

pub(super) fn log_config(read: &Reader<'_>) -> Result<LogConfig, ConfigError> {
    if read.text("logger") != "zap" {
        return refuse(format!("--logger must be zap, not {:?}", read.text("logger")));
    }
    let level = read.text("log-level");
    let level = Level::named(level).ok_or_else(|| {
        ConfigError(format!("--log-level must be debug, info, warn, error, panic or fatal, not {level:?}"))
    })?;
    let console = match read.text("log-format") {
        "json" | "" => false,
        "console" => true,
        other => return refuse(format!("--log-format must be json or console, not {other:?}")),
    };
    let names = value::parse_list(read.text("log-outputs"));
    if names.len() > 1 && names.iter().any(|name| name == "default") {
        return refuse("--log-outputs: default cannot stand beside other outputs");
    }
    let outputs = names
        .iter()
        .map(|name| match name.to_ascii_lowercase().as_str() {
            "default" | "stderr" => LogOutput::Stderr,
            "stdout" => LogOutput::Stdout,
            "systemd/journal" => LogOutput::Journal,
            _ => LogOutput::File(PathBuf::from(name)),
        })
        .collect::<Vec<_>>();
    if outputs.is_empty() {
        return refuse("--log-outputs must not be empty");
    }
    Ok(LogConfig { level, console, outputs })
}

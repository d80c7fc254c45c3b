// SPDX-License-Identifier: Apache-2.0
//! The logging flags.

use super::{ConfigError, FlagReader, refuse};
use cairn_common::syntax::parse_list;
use cairn_host::log::{LogConfig, LogLevel, LogOutput, LogRotation};
use std::{path::PathBuf, time::Duration};

/// The size of a log file if `maxsize` is missing or 0.
const MEGABYTES_DEFAULT: u64 = 100;
const DAY: Duration = Duration::from_hours(24);

pub(super) fn log_config(read: &FlagReader<'_>) -> Result<LogConfig, ConfigError> {
    if read.text("logger") != "zap" {
        return refuse(format!("--logger must be zap, not {:?}", read.text("logger")));
    }
    let level = read.text("log-level");
    let level = level.parse::<LogLevel>().map_err(|_| {
        ConfigError(format!("--log-level must be debug, info, warn, error, panic or fatal, not {level:?}"))
    })?;
    let console = match read.text("log-format") {
        "json" | "" => false,
        "console" => true,
        other => return refuse(format!("--log-format must be json or console, not {other:?}")),
    };
    let names = parse_list(read.text("log-outputs"));
    if names.len() > 1 && names.iter().any(|name| name == "default") {
        return refuse("--log-outputs: default cannot be combined with other outputs");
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

/// Reads the flags of rotation (LG-3).
pub(super) fn rotation(read: &FlagReader<'_>) -> Result<Option<LogRotation>, ConfigError> {
    if !read.bool("enable-log-rotation") {
        return Ok(None);
    }
    if log_config(read)?.outputs.iter().filter(|output| matches!(output, LogOutput::File(_))).count() != 1 {
        return refuse("--enable-log-rotation needs exactly one file in --log-outputs");
    }
    let invalid = |reason: String| ConfigError(format!("--log-rotation-config-json: {reason}"));
    let keys: serde_json::Map<_, _> = serde_json::from_str(read.text("log-rotation-config-json"))
        .map_err(|error| invalid(error.to_string()))?;
    let mut rotation = LogRotation {
        bytes_max: MEGABYTES_DEFAULT << 20,
        age_max: None,
        backups_max: None,
        local_time: false,
        compress: false,
    };
    for (key, value) in keys {
        let switch = || value.as_bool().ok_or_else(|| invalid(format!("{key} must be true or false")));
        let limit = || match value.as_u64().and_then(|number| u32::try_from(number).ok()) {
            Some(number) => Ok((number > 0).then_some(number)),
            None => Err(invalid(format!("{key} must be a whole number from 0 on"))),
        };
        match key.to_ascii_lowercase().as_str() {
            "maxsize" => rotation.bytes_max = limit()?.map_or(MEGABYTES_DEFAULT, u64::from) << 20,
            "maxage" => rotation.age_max = limit()?.map(|days| DAY * days),
            "maxbackups" => rotation.backups_max = limit()?.map(|count| count as usize),
            "localtime" => rotation.local_time = switch()?,
            "compress" => rotation.compress = switch()?,
            _ => {
                return Err(invalid(format!(
                    "{key} is not maxsize, maxage, maxbackups, localtime or compress"
                )));
            }
        }
    }
    Ok(Some(rotation))
}

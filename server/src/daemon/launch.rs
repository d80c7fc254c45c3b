// SPDX-License-Identifier: Apache-2.0
//! The path of the binary `cairn` from its flags to a running daemon.
//!
//! Owns      the errors that occur before the log output is open.
//! Never     parses a command line.

use super::{DaemonExit, failure::report_bad_config, run};
use crate::config::{DaemonOptions, raw::RawConfig};
use cairn_host::log::Log;

/// Validates the flags, opens the log output, and runs a member until it ends.
pub fn launch(raw: &RawConfig) -> DaemonExit {
    #[cfg(feature = "failpoints")]
    if let Err(error) = cairn_host::process::failpoints::init() {
        return report_bad_config(&Log::fallback(), &error.to_string());
    }
    let (options, warnings) = match DaemonOptions::new(raw) {
        Ok(checked) => checked,
        Err(error) => return report_bad_config(&Log::fallback(), &error.to_string()),
    };
    match Log::new(&options.log) {
        Ok(log) => {
            let exit = run(options, &warnings, log.clone());
            log.flush();
            exit
        }
        Err(error) => report_bad_config(&Log::fallback(), &error.to_string()),
    }
}

// SPDX-License-Identifier: Apache-2.0
//! Runs a command line, and returns its exit code.
//!
//! Holds     the exit codes are stable, because scripts depend on them.

use std::process::ExitCode;

use cairn_cli::signals::{StopSignal, StopSignals};

use crate::cli::{BenchCommand, describe_mistake};
use crate::error::{BenchError, ErrorContext as _, Result};

/// All requests were answered, and every goal has a result (met or missed).
pub(crate) const EXIT_OK: u8 = 0;
/// A request failed, or the result of a goal could not be measured.
pub(crate) const EXIT_FAILED: u8 = 1;
/// The measurement was not possible.
pub(crate) const EXIT_COULD_NOT_RUN: u8 = 2;
/// The command line is wrong.
pub(crate) const EXIT_USAGE: u8 = 64;

/// Runs the tool. `words` are the arguments after its name.
pub fn run(words: &[String]) -> ExitCode {
    ExitCode::from(match BenchCommand::from_words(words).map(run_until_signal) {
        Ok(Ok(true)) => EXIT_OK,
        Ok(Ok(false)) => EXIT_FAILED,
        Ok(Err(error)) => {
            eprintln!("cairn-bench: {error}");
            EXIT_COULD_NOT_RUN
        }
        Err(error) if error.use_stderr() => {
            eprintln!("cairn-bench: {}", describe_mistake(&error, words));
            EXIT_USAGE
        }
        Err(help) => {
            print!("{help}");
            EXIT_OK
        }
    })
}

fn run_until_signal(command: BenchCommand) -> Result<bool> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.context("the runtime")?.block_on(async {
        let mut signals = StopSignals::catch().context("signals")?;
        // If a signal ends the measurement, its future is dropped, which also ends a server that it started.
        tokio::select! {
            result = Box::pin(command.run()) => result,
            signal = signals.recv() => match signal {
                StopSignal::Interrupt => Err(BenchError::Interrupted),
                StopSignal::Terminate => Err(BenchError::Terminated),
            },
        }
    })
}

// SPDX-License-Identifier: Apache-2.0
//! SIGINT and SIGTERM: the two signals that ask a command to stop.
//!
//! Owns      their names and exit codes, and the two ways to wait for them: in a task, and on a thread.
//! Holds     once a process catches them, they never again end it by themselves.

use std::io::{self, IsTerminal as _, Write as _};
use std::{fmt, thread};

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// A signal that asks a command to stop. It is displayed by its usual name, such as `SIGINT`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StopSignal {
    Interrupt,
    Terminate,
}

impl StopSignal {
    /// Returns the exit code with which shells report termination by this signal: 128 plus its number.
    pub const fn exit_status(self) -> u8 {
        match self {
            StopSignal::Interrupt => 130,
            StopSignal::Terminate => 143,
        }
    }

    /// Prints a last line on standard error, and ends the process at once. No destructor runs, so the caller's locks
    /// stay held to the end.
    pub fn exit_with(self, last_line: &str) -> ! {
        // The lock keeps other threads from printing a later line.
        let mut stderr = io::stderr().lock();
        let erase_progress = if stderr.is_terminal() { "\r\x1b[K" } else { "" };
        // The exit status reports the signal even if nobody reads this line.
        writeln!(stderr, "{erase_progress}{last_line}").ok();
        signal_hook::low_level::exit(self.exit_status().into())
    }
}

impl fmt::Display for StopSignal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            StopSignal::Interrupt => "SIGINT",
            StopSignal::Terminate => "SIGTERM",
        })
    }
}

/// The stop signals for a task of tokio.
#[derive(Debug)]
pub struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
}

impl StopSignals {
    /// Catches both signals from now on. Call it inside a runtime.
    ///
    /// # Errors
    /// If the system refuses a handler.
    pub fn catch() -> io::Result<StopSignals> {
        let interrupt = signal(SignalKind::interrupt())?;
        let terminate = signal(SignalKind::terminate())?;
        Ok(StopSignals { interrupt, terminate })
    }

    /// Waits for the next signal. A wait that is dropped loses none.
    pub async fn recv(&mut self) -> StopSignal {
        tokio::select! {
            _ = self.interrupt.recv() => StopSignal::Interrupt,
            _ = self.terminate.recv() => StopSignal::Terminate,
        }
    }
}

/// Catches both signals from now on, and calls `handler` for each on a thread of its own. This serves work that does
/// not yield.
///
/// # Errors
/// If the system refuses a handler or the thread.
pub fn spawn_handler(mut handler: impl FnMut(StopSignal) + Send + 'static) -> io::Result<()> {
    let mut signals = Signals::new([SIGINT, SIGTERM])?;
    let wait = move || {
        for number in signals.forever() {
            let signal = if number == SIGINT { StopSignal::Interrupt } else { StopSignal::Terminate };
            handler(signal);
        }
    };
    thread::Builder::new().name("signals".into()).spawn(wait)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exit_status_is_128_plus_the_number_of_the_signal() {
        assert_eq!(i32::from(StopSignal::Interrupt.exit_status()), 128 + SIGINT);
        assert_eq!(i32::from(StopSignal::Terminate.exit_status()), 128 + SIGTERM);
    }
}

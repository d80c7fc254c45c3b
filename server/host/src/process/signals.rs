// SPDX-License-Identifier: Apache-2.0
//! The signals SIGTERM, SIGINT, SIGHUP and SIGXFSZ.
//!
//! Owns      the effect of the first and of the second signal.
//! Holds     1. until [`install`] is called, SIGTERM and SIGINT end the process at once (SD-2). This also works for
//!              process 1 of a container, for which the kernel has no default action;
//!           2. after that, the first signal requests a graceful shutdown, and the second ends the process at once;
//!           3. a write beyond `ulimit -f` fails with an error that names the file, and SIGXFSZ does not end the
//!              process.

use signal_hook::{
    consts::{SIGHUP, SIGINT, SIGTERM, SIGXFSZ},
    flag, iterator,
    low_level::emulate_default_handler,
};
use std::{
    io,
    sync::{
        Arc, LazyLock,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    thread,
};
use tokio::sync::oneshot;

/// A signal that requested a graceful shutdown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StopSignal(i32);

impl StopSignal {
    /// Returns the name that Go prints.
    pub fn name(self) -> &'static str {
        if self.0 == SIGTERM { "terminated" } else { "interrupt" }
    }

    /// Ends the process by this signal, so that its parent sees the reason. The kernel ignores the default action for
    /// process 1, so process 1 exits with code 0 (SD-3).
    pub fn end_process(self) -> ! {
        if !is_init() {
            // This only returns if the signal has no default action.
            drop(emulate_default_handler(self.0));
        }
        std::process::exit(0)
    }
}

fn is_init() -> bool {
    std::process::id() == 1
}

/// True while a signal must end the process at once.
static STARTING: LazyLock<Arc<AtomicBool>> = LazyLock::new(|| Arc::new(AtomicBool::new(true)));

/// The last signal that has requested a shutdown, or 0.
static RECEIVED: LazyLock<Arc<AtomicUsize>> = LazyLock::new(Arc::default);

/// Makes signals end the process at once. The kernel does that by default, except for process 1, which only gets
/// signals that it has a handler for.
pub fn end_while_starting() -> io::Result<()> {
    if is_init() {
        for signal in [SIGTERM, SIGINT] {
            flag::register_conditional_shutdown(signal, 0, STARTING.clone())?;
        }
    }
    Ok(())
}

/// Reports the first signal from now on. The second one ends the process.
pub fn install() -> io::Result<oneshot::Receiver<StopSignal>> {
    // The flag is never read. The handler only keeps SIGXFSZ from ending the process, and the write returns its own
    // error.
    flag::register(SIGXFSZ, Arc::new(AtomicBool::new(false)))?;
    let mut signals = iterator::Signals::new([SIGTERM, SIGINT])?;
    for signal in [SIGTERM, SIGINT] {
        flag::register_usize(signal, RECEIVED.clone(), signal as usize)?;
        if !is_init() {
            flag::register_conditional_default(signal, STARTING.clone())?;
        }
    }
    STARTING.store(false, SeqCst);
    let (first, receiver) = oneshot::channel();
    thread::Builder::new().name("signals".into()).spawn(move || {
        let mut arriving = signals.forever();
        if let Some(signal) = arriving.next() {
            // The send fails if the process is already ending.
            let _unheard = first.send(StopSignal(signal));
        }
        if let Some(signal) = arriving.next() {
            StopSignal(signal).end_process();
        }
    })?;
    Ok(receiver)
}

const VARIABLE: &str = "CAIRN_PENDING_SIGNAL";
static OUTLIVES_REEXEC: AtomicBool = AtomicBool::new(false);

/// Like [`install`], for a process that must still act on its signal after it has re-executed itself.
pub fn install_across_reexec() -> io::Result<oneshot::Receiver<StopSignal>> {
    OUTLIVES_REEXEC.store(true, SeqCst);
    let signalled = install()?;
    let pending = std::env::var(VARIABLE).ok().and_then(|number| number.parse().ok());
    if let Some(signal @ (SIGTERM | SIGINT)) = pending {
        signal_hook::low_level::raise(signal)?;
    }
    Ok(signalled)
}

/// Call this before the process re-executes itself, which would lose a signal. It ends the process if a signal has
/// arrived, or arrives later. After [`install_across_reexec`], it returns the variable that passes the signal on.
pub fn end_if_signalled() -> Option<(&'static str, String)> {
    STARTING.store(true, SeqCst);
    match RECEIVED.load(SeqCst) {
        0 => None,
        signal if OUTLIVES_REEXEC.load(SeqCst) => Some((VARIABLE, signal.to_string())),
        signal => StopSignal(signal as i32).end_process(),
    }
}

/// Calls `act` for each SIGHUP from now on. The signal then no longer ends the process.
pub fn on_hangup(act: impl Fn() + Send + 'static) -> io::Result<()> {
    let mut signals = iterator::Signals::new([SIGHUP])?;
    thread::Builder::new()
        .name("hangups".into())
        .spawn(move || signals.forever().for_each(|_| act()))
        .map(drop)
}

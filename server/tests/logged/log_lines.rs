// SPDX-License-Identifier: Apache-2.0
//! Gives a test the log lines of a member that runs in the test's own process.
//!
//! A process has one subscriber of `tracing`, and a line does not name its member. So the tests take turns.

use std::{
    fmt::{Debug, Write as _},
    sync::{Mutex, MutexGuard, Once, PoisonError},
};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tracing::{Event, Metadata, Subscriber, field::Field, span};

static LISTENER: Mutex<Option<UnboundedSender<String>>> = Mutex::new(None);

/// Waits until no other test runs a member. The caller keeps the guard while its own members run.
pub(crate) fn take_turn() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| tracing::subscriber::set_global_default(Forwarder).expect("it is the first"));
    TURN.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the lines from now until the next call. Each has its level, then its message and its other fields.
pub(crate) fn listen() -> UnboundedReceiver<String> {
    let (sender, lines) = unbounded_channel();
    *LISTENER.lock().expect("no panic") = Some(sender);
    lines
}

struct Forwarder;

impl Subscriber for Forwarder {
    fn enabled(&self, site: &Metadata<'_>) -> bool {
        site.is_event() && site.target().starts_with("cairn")
    }

    fn event(&self, event: &Event<'_>) {
        let mut line = event.metadata().level().to_string();
        event.record(&mut |field: &Field, value: &dyn Debug| {
            write!(line, " {field}={value:?}").expect("a string takes any text");
        });
        if let Some(listener) = &*LISTENER.lock().expect("no panic") {
            // The test may have ended, and then no longer listens.
            listener.send(line).ok();
        }
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        unreachable!("spans are not enabled")
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}

// SPDX-License-Identifier: Apache-2.0
//! The released parts of the member that need its private ones: `Observer::log`, and `Member::defragment`.
//!
//! Owns      the list of these observers, and the choice of the one that gets a line.
//! Holds     a line goes to the observers of the runtime that it comes from, or to all if that runtime has none.
//! Never     touches the subscriber of a program whose observers do not implement that method.

use crate::Observer;
use cairn_host::log::{Field, LINE_HOOK, Log, LogConfig, LogLevel};
use parking_lot::Mutex;
use std::{
    cell::{Cell, RefCell},
    future::poll_fn,
    panic::Location,
    pin::pin,
    sync::{Arc, Weak},
};
use tokio::runtime::{Handle, Id};
use tracing::{Metadata, dispatcher, subscriber::NoSubscriber};

/// How important a log line is.
#[deprecated = "use `tracing::Level`"]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Level {
    Debug,
    Info,
    Warn,
    Error,
}

type Line = (Level, String, Vec<(&'static str, String)>);

/// An observer, and the runtime in which its member was opened.
type Registration = (Option<Id>, Weak<dyn Observer>);

static OBSERVERS: Mutex<Vec<Registration>> = Mutex::new(Vec::new());

thread_local! {
    static HAS_DECLINED: Cell<bool> = const { Cell::new(false) };
    /// The runtime of the member that this thread belongs to.
    static RUNTIME: Cell<Option<Id>> = const { Cell::new(None) };
    /// The lines of the future that [`with_lines`] is polling.
    static COLLECTED: RefCell<Option<Vec<Line>>> = const { RefCell::new(None) };
}

impl crate::Member {
    #[doc(hidden)]
    #[deprecated = "use `defragment_store`"]
    pub async fn defragment(&self) -> Result<(), String> {
        self.defragment_store().await.map_err(|error| error.to_string())
    }
}

/// Sends the lines of members to `observer` as long as it lives, if it takes lines.
pub(crate) fn forward_lines(observer: &Arc<dyn Observer>) {
    if hook_if_wanted(&**observer) {
        let mut observers = OBSERVERS.lock();
        observers.retain(|(_, observer)| observer.strong_count() > 0);
        observers.push((current_runtime(), Arc::downgrade(observer)));
    }
}

/// Runs `work`, and sends its lines to `observer` if that takes lines.
pub(crate) async fn with_lines<T>(observer: &dyn Observer, work: impl Future<Output = T>) -> T {
    let is_wanted = hook_if_wanted(observer);
    let mut work = pin!(work);
    let polling = poll_fn(|context| {
        COLLECTED.set(is_wanted.then(Vec::new));
        let polled = work.as_mut().poll(context);
        COLLECTED.take().iter().flatten().for_each(|line| deliver(observer, line));
        polled
    });
    polling.await
}

/// Returns a function with which a new thread joins the current runtime's member.
pub(crate) fn thread_binder() -> impl FnOnce() + Send {
    let runtime = current_runtime();
    move || RUNTIME.set(runtime)
}

/// The body of `Observer::log` for observers that do not implement it.
pub(crate) fn decline_lines() {
    HAS_DECLINED.set(true);
}

/// Offers `observer` a first line. If it takes the line, hooks into the log and returns true.
fn hook_if_wanted(observer: &dyn Observer) -> bool {
    HAS_DECLINED.set(false);
    observer.log(Location::caller(), Level::Debug, "the log of the member goes to its observer", &[]);
    if HAS_DECLINED.get() {
        return false;
    }
    LINE_HOOK.get_or_init(|| take_line);
    if dispatcher::get_default(|current| current.is::<NoSubscriber>()) {
        let config = LogConfig { level: LogLevel::Debug, console: false, outputs: Vec::new() };
        Log::new(&config).expect("it has no output to open").install();
    }
    true
}

fn take_line(site: &Metadata<'_>, level: LogLevel, message: &str, fields: &[Field<'static>]) -> bool {
    if !site.target().starts_with(env!("CARGO_CRATE_NAME")) {
        return false;
    }
    let level = [Level::Debug, Level::Info, Level::Warn].get(level as usize).copied().unwrap_or(Level::Error);
    let text = |(key, value): &Field<'static>| {
        (*key, value.as_str().map_or_else(|| value.to_string(), str::to_owned))
    };
    let line = (level, message.to_owned(), fields.iter().map(text).collect());
    let collect =
        |lines: &mut Option<Vec<Line>>| lines.as_mut().map(|lines| lines.push(line.clone())).is_some();
    if COLLECTED.with_borrow_mut(collect) {
        return true;
    }
    let mut observers = OBSERVERS.lock().clone();
    let runtime = current_runtime();
    if observers.iter().any(|(own, _)| *own == runtime) {
        observers.retain(|(own, _)| *own == runtime);
    }
    let alive: Vec<_> = observers.iter().filter_map(|(_, observer)| observer.upgrade()).collect();
    alive.iter().for_each(|observer| deliver(&**observer, &line));
    !alive.is_empty()
}

fn deliver(observer: &dyn Observer, (level, message, fields): &Line) {
    observer.log(Location::caller(), *level, message, fields);
}

fn current_runtime() -> Option<Id> {
    RUNTIME.get().or_else(|| Some(Handle::try_current().ok()?.id()))
}

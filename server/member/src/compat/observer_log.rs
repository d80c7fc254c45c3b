// SPDX-License-Identifier: Apache-2.0
//! The released method `Observer::log`, by which an application receives the log output of its member.
//!
//! Owns      the list of these observers, and the choice of the one that gets a line.
//! Holds     a line goes to the observers of the runtime that it comes from, or to all if that runtime has none.
//! Never     touches the subscriber of an application whose observers do not implement that method.

#![expect(deprecated, reason = "this file implements a released method")]

use crate::{
    config::{Level, Observer, offer_line},
    scheduling::runtime::current_runtime,
};
use cairn_host::log::{Field, LINE_HOOK, Log, LogConfig, LogLevel};
use parking_lot::Mutex;
use std::{
    cell::RefCell,
    future::poll_fn,
    panic::Location,
    pin::pin,
    sync::{Arc, Weak},
};
use tokio::runtime::Id;
use tracing::{Metadata, dispatcher, subscriber::NoSubscriber};

type Line = (Level, String, Vec<(&'static str, String)>);

/// An observer, and the runtime in which its member was opened.
type Registration = (Option<Id>, Weak<dyn Observer>);

static OBSERVERS: Mutex<Vec<Registration>> = Mutex::new(Vec::new());

thread_local! {
    /// The lines of the future that [`with_lines`] is polling.
    static COLLECTED: RefCell<Option<Vec<Line>>> = const { RefCell::new(None) };
}

/// Sends the lines of members to `observer` as long as it lives, if it takes lines.
pub(super) fn forward_lines(observer: &Arc<dyn Observer>) {
    if hook_if_wanted(&**observer) {
        let mut observers = OBSERVERS.lock();
        observers.retain(|(_, observer)| observer.strong_count() > 0);
        observers.push((current_runtime(), Arc::downgrade(observer)));
    }
}

/// Runs `work`, and sends its lines to `observer` if that takes lines.
pub(super) async fn with_lines<T>(observer: &dyn Observer, work: impl Future<Output = T>) -> T {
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

/// Offers `observer` a first line. If it takes the line, hooks into the log output and returns true.
fn hook_if_wanted(observer: &dyn Observer) -> bool {
    if !offer_line(observer) {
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

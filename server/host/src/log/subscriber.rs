// SPDX-License-Identifier: Apache-2.0
//! Turns the events of `tracing` into log lines.
//!
//! Owns      the subscriber of the process, and the JSON type of each field.
//! Holds     1. only events of Cairn's own crates pass;
//!           2. an event below the log level costs one load, because `tracing` caches that level.
//! Never     records a span.

use super::{Field, Log, LogLevel, Value};
use cairn_common::syntax::JsonField;
use parking_lot::RwLock;
use std::{
    error::Error,
    fmt,
    sync::{Arc, OnceLock},
};
use tracing::{
    Event, Level, Metadata, Subscriber,
    field::{self, Visit},
    level_filters::LevelFilter,
    span::{Attributes, Id, Record},
    subscriber::{Interest, set_global_default},
};

static SUBSCRIBER: OnceLock<Arc<LogSubscriber>> = OnceLock::new();

impl Log {
    /// Makes this log the target of the `tracing` events of Cairn's crates, in the whole process. If the program has
    /// set its own subscriber, that subscriber keeps the events.
    pub fn install(&self) {
        let subscriber = SUBSCRIBER.get_or_init(|| {
            let subscriber = Arc::new(LogSubscriber(RwLock::new(self.clone())));
            let _program_has_its_own = set_global_default(subscriber.clone()).is_err();
            subscriber
        });
        if !Arc::ptr_eq(&subscriber.log().shared, &self.shared) {
            *subscriber.0.write() = self.clone();
            tracing::callsite::rebuild_interest_cache();
        }
    }

    /// Makes this log the target of the current thread's events, until the guard is dropped.
    #[cfg(any(test, feature = "test-support"))]
    pub fn install_on_thread(&self) -> tracing::subscriber::DefaultGuard {
        // With only one subscriber, `tracing` caches for all threads what the current thread's subscriber wants.
        static SECOND: OnceLock<tracing::Dispatch> = OnceLock::new();
        SECOND.get_or_init(|| tracing::subscriber::NoSubscriber::new().into());
        tracing::subscriber::set_default(LogSubscriber(RwLock::new(self.clone())))
    }
}

/// Wraps the value of a field that is an array or an object, for which `tracing` has no type.
pub fn json(value: impl Into<Value>) -> impl tracing::Value {
    JsonField::wrap(value.into().to_string())
}

struct LogSubscriber(RwLock<Log>);

impl LogSubscriber {
    fn log(&self) -> Log {
        self.0.read().clone()
    }
}

/// Returns the level of a call site's lines, or `None` if they are never logged.
fn line_level(site: &Metadata<'_>) -> Option<LogLevel> {
    match *site.level() {
        _ if site.is_span() || !site.target().starts_with("cairn") => None,
        Level::ERROR => Some(LogLevel::Error),
        Level::WARN => Some(LogLevel::Warn),
        Level::INFO => Some(LogLevel::Info),
        Level::DEBUG => Some(LogLevel::Debug),
        _ => None,
    }
}

impl Subscriber for LogSubscriber {
    fn register_callsite(&self, site: &'static Metadata<'static>) -> Interest {
        if line_level(site).is_some() { Interest::sometimes() } else { Interest::never() }
    }

    fn enabled(&self, site: &Metadata<'_>) -> bool {
        line_level(site).is_some_and(|level| self.log().enabled(level))
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        let log = self.log();
        Some(match () {
            () if log.enabled(LogLevel::Debug) => LevelFilter::DEBUG,
            () if log.enabled(LogLevel::Info) => LevelFilter::INFO,
            () => LevelFilter::WARN,
        })
    }

    fn event(&self, event: &Event<'_>) {
        let site = event.metadata();
        let Some(level) = line_level(site) else { return };
        let mut line = EventFields::default();
        event.record(&mut line);
        let caller = (site.file().unwrap_or_default(), site.line().unwrap_or_default());
        self.log().write_line(level, caller, &line.message, &line.fields);
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

/// The message of an event, and its other fields in their order.
#[derive(Default)]
struct EventFields {
    message: String,
    fields: Vec<Field<'static>>,
}

/// Implements the methods of [`Visit`] for the types that JSON has too.
macro_rules! record_typed {
    ($($method:ident: $type:ty),*) => {$(
        fn $method(&mut self, field: &field::Field, value: $type) {
            self.fields.push((field.name(), Value::from(value)));
        }
    )*};
}

impl Visit for EventFields {
    record_typed!(record_bool: bool, record_i64: i64, record_u64: u64, record_f64: f64, record_str: &str);

    fn record_u128(&mut self, field: &field::Field, value: u128) {
        self.record_u64(field, u64::try_from(value).unwrap_or(u64::MAX));
    }

    fn record_error(&mut self, field: &field::Field, value: &(dyn Error + 'static)) {
        let text = value.to_string();
        let json = if value.is::<JsonField>() { serde_json::from_str(&text).ok() } else { None };
        self.fields.push((field.name(), json.unwrap_or_else(|| text.into())));
    }

    fn record_debug(&mut self, field: &field::Field, value: &dyn fmt::Debug) {
        match field.name() {
            "message" => self.message = format!("{value:?}"),
            name => self.fields.push((name, format!("{value:?}").into())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::{LogConfig, LogOutput};
    use tracing::{debug, info, warn};

    /// Returns the lines of `work`, each without its level, its time and the number of its line.
    fn lines_of(work: impl FnOnce(&Log)) -> Vec<String> {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("log");
        let outputs = vec![LogOutput::File(path.clone())];
        let log = Log::new(&LogConfig { level: LogLevel::Info, console: false, outputs }).expect("open");
        let _guard = log.install_on_thread();
        work(&log);
        let rest = |line: &str| {
            let (_, rest) = line.split_once(r#"Z","caller":"log/subscriber.rs:"#).expect(line);
            rest.split_once("\",").expect(line).1.to_owned()
        };
        std::fs::read_to_string(path).expect("read").lines().map(rest).collect()
    }

    // rule: LG-1
    #[test]
    fn fields_keep_their_keys_their_order_and_their_types() {
        let lines = lines_of(|_| {
            info!("compact-revision" = 3, took = %"1ms", "finished scheduled compaction");
            warn!(urls = json(vec!["a"]), absent = None::<u64>, ok = true, text = "3", "{}", "a message");
        });
        let expected = [
            r#""msg":"finished scheduled compaction","compact-revision":3,"took":"1ms"}"#,
            r#""msg":"a message","urls":["a"],"ok":true,"text":"3"}"#,
        ];
        assert_eq!(lines, expected);
    }

    #[test]
    fn only_own_events_pass_and_only_at_the_current_level() {
        let lines = lines_of(|log| {
            for level in [LogLevel::Info, LogLevel::Debug, LogLevel::Fatal] {
                log.set_level(level);
                debug!("at {}", level.name());
                warn!(target: "h2::codec", "of a library");
            }
        });
        assert_eq!(lines, [r#""msg":"at debug"}"#]);
    }
}

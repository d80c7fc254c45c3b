// SPDX-License-Identifier: Apache-2.0
//! The text of one log line.

use super::{Field, LogLevel, Value, text};
use jiff::Timestamp;
use std::{borrow::Cow, time::SystemTime};

/// Formats a line as one JSON object and a newline (LG-1).
pub(super) fn json(
    now: SystemTime,
    level: LogLevel,
    caller: &str,
    message: &str,
    fields: &[Field<'_>],
) -> String {
    let mut out = format!(
        "{{\"level\":\"{}\",\"ts\":\"{}\",\"caller\":{},\"msg\":{}",
        level.name(),
        timestamp(now),
        Value::from(caller),
        Value::from(message)
    );
    for (key, value) in fields {
        out.push_str(&format!(",{}:{}", Value::from(*key), bounded(value)));
    }
    out.push_str("}\n");
    text::escaped(out)
}

/// Returns the value of a field, truncated if its text is too long.
fn bounded(value: &Value) -> Cow<'_, Value> {
    match value.as_str().map(text::field) {
        Some(Cow::Owned(cut)) => Cow::Owned(cut.into()),
        _ => Cow::Borrowed(value),
    }
}

/// Formats a line with tabs between its parts, and the fields, if any, as one JSON object (LG-2).
pub(super) fn console(
    now: SystemTime,
    level: LogLevel,
    caller: &str,
    message: &str,
    fields: &[Field<'_>],
) -> String {
    // A log line must be one line of text, so the message loses its newlines and tabs.
    let message = message.replace(['\n', '\t'], " ");
    let mut out = format!("{}\t{}\t{caller}\t{message}", timestamp(now), level.name());
    for (i, (key, value)) in fields.iter().enumerate() {
        let opening = if i == 0 { "\t{" } else { ", " };
        out.push_str(&format!("{opening}{}: {}", Value::from(*key), bounded(value)));
    }
    out.push_str(if fields.is_empty() { "\n" } else { "}\n" });
    text::escaped(out)
}

/// Returns `directory/file.rs:line`. For a file at the top of a crate, that is the crate's directory and not `src`.
pub(super) fn caller(path: &str, line: u32) -> String {
    let mut parts = path.rsplit('/');
    let file = parts.next().unwrap_or_default();
    match parts.find(|directory| *directory != "src") {
        Some(directory) => format!("{directory}/{file}:{line}"),
        None => format!("{path}:{line}"),
    }
}

/// Formats a time as `2024-03-05T11:22:33.123456Z`.
pub fn timestamp(time: SystemTime) -> String {
    format!("{:.6}", Timestamp::try_from(time).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::{Duration, UNIX_EPOCH};

    // rule: LG-1
    // rule: LG-2
    #[test]
    fn lines_have_etcds_keys_in_their_order() {
        let now = UNIX_EPOCH + Duration::new(1_709_637_753, 123_456_789);
        let fields = [("took", Value::from("1.2ms")), ("count", Value::from(3))];
        assert_eq!(
            json(now, LogLevel::Warn, "src/x.rs:7", "a \"quoted\" message", &fields),
            "{\"level\":\"warn\",\"ts\":\"2024-03-05T11:22:33.123456Z\",\"caller\":\"src/x.rs:7\",\
             \"msg\":\"a \\\"quoted\\\" message\",\"took\":\"1.2ms\",\"count\":3}\n"
        );
        assert_eq!(
            console(now, LogLevel::Info, "src/x.rs:7", "m", &fields),
            "2024-03-05T11:22:33.123456Z\tinfo\tsrc/x.rs:7\tm\t{\"took\": \"1.2ms\", \"count\": 3}\n"
        );
        assert!(console(now, LogLevel::Info, "c", "m", &[]).ends_with("\tc\tm\n"));
    }

    #[test]
    fn a_line_stays_short_and_visible_whatever_its_fields_hold() {
        let now = UNIX_EPOCH;
        for len in [5_000, 5_000_000] {
            let fields = [("host", Value::from("\u{202e}".repeat(len)))];
            for text in [
                json(now, LogLevel::Info, "c", "m", &fields),
                console(now, LogLevel::Info, "c", "m", &fields),
            ] {
                assert!(text.len() < 9_000 && text.is_ascii(), "{} bytes", text.len());
            }
        }
        let text = json(now, LogLevel::Info, "c", "m", &[("k", Value::from("a\u{9b}b"))]);
        assert_eq!(serde_json::from_str::<Value>(&text).expect("JSON")["k"], "a\u{9b}b", "nothing is lost");
        assert_eq!(console(now, LogLevel::Info, "c", "two\nlines", &[]).lines().count(), 1);
    }

    #[test]
    fn dates_know_leap_years() {
        for (seconds, text) in [
            (0, "1970-01-01T00:00:00.000000Z"),
            (951_782_400, "2000-02-29T00:00:00.000000Z"),
            (1_735_689_599, "2024-12-31T23:59:59.000000Z"),
            (4_107_542_400, "2100-03-01T00:00:00.000000Z"),
        ] {
            assert_eq!(timestamp(UNIX_EPOCH + Duration::from_secs(seconds)), text);
        }
    }

    #[test]
    fn the_caller_is_a_directory_a_file_and_a_line() {
        let text = caller(file!(), line!());
        let (path, line) = text.split_once(':').expect("a colon");
        assert_eq!(path, "log/line.rs");
        assert!(line.parse::<u32>().is_ok());
        assert_eq!(caller("server/member/src/handle.rs", 7), "member/handle.rs:7");
        assert_eq!(caller("src/main.rs", 7), "src/main.rs:7");
    }
}

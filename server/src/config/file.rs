// SPDX-License-Identifier: Apache-2.0
//! The config file: turns its keys and values into flags and command-line values.
//!
//! Owns      the flag for each key, also for old keys, and the form of values in a file.
//! Holds     1. a key that no etcd since 3.3 had is refused, with the nearest known key. etcd would ignore it and
//!              start without the intended setting;
//!           2. an old key keeps its meaning, and causes a warning that names its replacement;
//!           3. all errors are reported at once.
//! Never     opens a file.

use super::{
    ConfigError,
    raw::ConfigWarning,
    refuse,
    removed::{self, RemovedFlag},
    tree::{self, ConfigNode},
};
use cairn_common::syntax::{nearest, parse_int, whole_number};
use cairn_member::settings::flags::{FILE_ONLY, FLAGS, Flag, FlagKind};
use std::{rc::Rc, str::FromStr};

/// The settings of a file, and the warnings about them.
#[derive(Debug, Default)]
pub struct FileSettings {
    /// Each flag once, with its value as on a command line.
    pub values: Vec<(&'static Flag, String)>,
    pub remarks: Vec<ConfigWarning>,
}

/// Parses the text of a file. The error names all keys and values that are not understood, in one line.
impl FromStr for FileSettings {
    type Err = ConfigError;

    fn from_str(text: &str) -> Result<FileSettings, ConfigError> {
        let mut walk = FileWalker::default();
        match &*tree::parse_document(text)? {
            ConfigNode::Null => {}
            ConfigNode::Mapping(entries) => walk.mapping("", entries),
            _ => walk.errors.push("it is not a mapping of keys to values".into()),
        }
        if walk.errors.is_empty() { Ok(walk.finish()) } else { refuse(walk.errors.join("; ")) }
    }
}

/// The state of the walk through a file.
#[derive(Default)]
struct FileWalker {
    settings: FileSettings,
    /// The flags that old keys set, with their values.
    meant: Vec<(&'static str, String)>,
    errors: Vec<String>,
}

impl FileWalker {
    /// Reads a mapping. `prefix` is the path of the mapping with a dot at its end, or empty.
    fn mapping(&mut self, prefix: &str, entries: &[(String, Rc<ConfigNode>)]) {
        for (key, node) in entries {
            let path = format!("{prefix}{key}");
            // Go's JSON ignores the case of keys.
            let is_known = |known: &str| known.eq_ignore_ascii_case(&path);
            let section = format!("{path}.").to_ascii_lowercase();
            if let Some(flag) = FLAGS.iter().find(|flag| !flag.key.is_empty() && is_known(flag.key)) {
                self.flag(flag, node);
            } else if let Some((key, reason)) = FILE_ONLY.iter().find(|(known, _)| is_known(known)) {
                self.warn("configuration key has no effect", format!("{key}: {reason}"));
            } else if let Some(old) = removed::key(&path) {
                self.old(old, &path, node);
            } else if FLAGS.iter().any(|flag| flag.key.to_ascii_lowercase().starts_with(&section)) {
                match &**node {
                    ConfigNode::Null => {}
                    ConfigNode::Mapping(entries) => self.mapping(&format!("{path}."), entries),
                    _ => self.errors.push(format!("{path} must be a mapping")),
                }
            } else {
                let near = nearest(&path, FLAGS.iter().map(|flag| flag.key));
                let near = near.map(|near| format!(", the nearest is {near}")).unwrap_or_default();
                self.errors.push(format!("unknown key {path}{near}"));
            }
        }
    }

    fn flag(&mut self, flag: &'static Flag, node: &ConfigNode) {
        let value = match to_flag_value(flag.kind, flag.key, node) {
            Ok(value) => value,
            Err(ConfigError(reason)) => return self.errors.push(reason),
        };
        let before = self.settings.values.iter().position(|(known, _)| known.name == flag.name);
        if let Some(before) = before {
            self.settings.values.remove(before);
            self.warn("configuration key stands twice, and its last value counts", flag.key.to_owned());
        }
        self.settings.values.extend(value.map(|value| (flag, value)));
    }

    fn old(&mut self, old: &RemovedFlag, path: &str, node: &ConfigNode) {
        match to_flag_value(old.kind(), path, node) {
            Ok(value) => self.meant.extend(value.iter().flat_map(|value| old.meant(value))),
            Err(ConfigError(reason)) => return self.errors.push(reason),
        }
        self.warn("configuration key is deprecated", format!("{path}: {}", old.advice_in_file()));
    }

    fn warn(&mut self, message: &'static str, value: String) {
        self.settings.remarks.push(ConfigWarning { warning: true, message, field: "key", value });
    }

    /// Adds the flags that old keys set. If the file also has the current key, that one wins.
    fn finish(mut self) -> FileSettings {
        for (name, value) in self.meant {
            let values = &mut self.settings.values;
            match values.iter_mut().find(|(flag, _)| flag.name == name) {
                // If a gate is named twice, the last value counts. So the old key's gate goes first.
                Some((_, gates)) if name == "feature-gates" => *gates = format!("{value},{gates}"),
                Some(_) => {}
                None => values.push((
                    cairn_member::settings::flags::find(name).expect("a replacement is a flag"),
                    value,
                )),
            }
        }
        self.settings
    }
}

/// Returns a value as on a command line, or `None` if the key has no value.
fn to_flag_value(kind: FlagKind, path: &str, node: &ConfigNode) -> Result<Option<String>, ConfigError> {
    let text = match (kind, node) {
        (_, ConfigNode::Null) => return Ok(None),
        (_, ConfigNode::Scalar(text)) => text,
        (FlagKind::Urls | FlagKind::List | FlagKind::Gates, ConfigNode::List(items)) => {
            let text = |item: &Rc<ConfigNode>| match &**item {
                ConfigNode::Scalar(text) => Some(text.clone()),
                _ => None,
            };
            let items: Option<Vec<String>> = items.iter().map(text).collect();
            return items
                .map(|items| Some(items.join(",")))
                .ok_or_else(|| ConfigError(format!("{path} must be a list of texts")));
        }
        _ => return refuse(format!("{path} must be a single value")),
    };
    let number = || parse_int(text).map(|_| text.clone()).or_else(|| whole_number(text));
    Ok(Some(match kind {
        FlagKind::Bool => match text.to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" => "true".to_owned(),
            "false" | "no" | "off" => "false".to_owned(),
            _ => return refuse(format!("{path} must be true or false")),
        },
        FlagKind::Uint | FlagKind::Uint32 | FlagKind::Int => number().unwrap_or_else(|| text.clone()),
        // A bare number is nanoseconds, as in etcd.
        FlagKind::Duration => {
            let ns = number().and_then(|number| parse_int(&number));
            ns.map_or_else(|| text.clone(), |ns| format!("{ns}ns"))
        }
        FlagKind::Text | FlagKind::Urls | FlagKind::List | FlagKind::Gates => text.clone(),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_names(text: &str) -> Result<Vec<(&'static str, String)>, String> {
        Ok(FileSettings::from_str(text)
            .map_err(|error| error.0)?
            .values
            .into_iter()
            .map(|(flag, value)| (flag.name, value))
            .collect())
    }

    // rule: FL-3
    #[test]
    fn keys_stand_for_flags() {
        let text = "
name: m1
listen-client-urls: http://127.0.0.1:1,http://127.0.0.1:2
log-outputs: [stderr, /tmp/x.log]
grpc-keepalive-interval: 7200000000000
quota-backend-bytes: 0
pre-vote: false
socket-options:
  reuse-port: true
client-transport-security:
  cert-file: ''
wal-dir:
";
        let expected = [
            ("name", "m1"),
            ("listen-client-urls", "http://127.0.0.1:1,http://127.0.0.1:2"),
            ("log-outputs", "stderr,/tmp/x.log"),
            ("grpc-keepalive-interval", "7200000000000ns"),
            ("quota-backend-bytes", "0"),
            ("pre-vote", "false"),
            ("socket-reuse-port", "true"),
            ("cert-file", ""),
        ];
        let settings = read_names(text).expect("a good file");
        let settings: Vec<(&str, &str)> =
            settings.iter().map(|(name, value)| (*name, value.as_str())).collect();
        assert_eq!(settings, expected);
        assert_eq!(read_names("").expect("an empty file"), []);
        assert_eq!(read_names("{\"name\": \"j\"}").expect("JSON"), [("name", "j".to_owned())]);
    }

    #[test]
    fn what_is_not_understood_is_refused_by_name() {
        for (text, reason) in [
            ("data-dri: x", "unknown key data-dri, the nearest is data-dir"),
            ("frobnicate: 1", "unknown key frobnicate"),
            ("socket-options: {frob: true}", "unknown key socket-options.frob"),
            ("socket-options: 1", "socket-options must be a mapping"),
            (
                "data-dri: x\nname: [a]\nheartbeat-interval: 100\nwall-dir: y",
                "unknown key data-dri, the nearest is data-dir; name must be a single value; unknown key wall-dir, \
                 the nearest is wal-dir",
            ),
            ("- name", "it is not a mapping of keys to values"),
            ("pre-vote: 7", "pre-vote must be true or false"),
            ("name: [a]", "name must be a single value"),
            ("name: a\n---\nname: b", "it holds more than one document"),
        ] {
            assert_eq!(read_names(text), Err(reason.to_owned()), "{text}");
        }
        assert!(read_names("name: \"unclosed").is_err());
    }

    #[test]
    fn values_are_read_as_people_and_templates_write_them() {
        for (text, name, value) in [
            ("quota-backend-bytes: 8.589934592e+09", "quota-backend-bytes", "8589934592"),
            ("quota-backend-bytes: 8_589_934_592", "quota-backend-bytes", "8_589_934_592"),
            ("heartbeat-interval: '100'", "heartbeat-interval", "100"),
            ("grpc-keepalive-interval: 7.2e12", "grpc-keepalive-interval", "7200000000000ns"),
            ("grpc-keepalive-interval: 2h", "grpc-keepalive-interval", "2h"),
            ("pre-vote: no", "pre-vote", "false"),
            ("pre-vote: On", "pre-vote", "true"),
            ("name: 001", "name", "001"),
            ("name: 1.10", "name", "1.10"),
            ("name: yes", "name", "yes"),
            ("Name: m1\r\n", "name", "m1"),
            ("{\"name\": \"\\ud83d\\ude00\"}", "name", "\u{1f600}"),
            ("name: a\nname: b", "name", "b"),
        ] {
            assert_eq!(read_names(text), Ok(vec![(name, value.to_owned())]), "{text}");
        }
    }

    // rule: FL-6
    #[test]
    fn old_keys_mean_what_they_meant_and_name_their_replacement() {
        let settings = FileSettings::from_str(
            "experimental-initial-corrupt-check: true
experimental-compact-hash-check-enabled: true
feature-gates: CompactHashCheck=false
experimental-watch-progress-notify-interval: 5000000000
experimental-corrupt-check-time: 1h
corrupt-check-time: 2h
debug: true
proxy: 'off'
discovery:
peer-transport-security:
  ca-file: ca
",
        )
        .expect("a good file");
        let mut values: Vec<(&str, &str)> =
            settings.values.iter().map(|(flag, value)| (flag.name, value.as_str())).collect();
        values.sort_unstable();
        let expected = [
            ("corrupt-check-time", "2h"),
            ("feature-gates", "CompactHashCheck=true,InitialCorruptCheck=true,CompactHashCheck=false"),
            ("log-level", "debug"),
            ("peer-client-cert-auth", "true"),
            ("peer-trusted-ca-file", "ca"),
            ("watch-progress-notify-interval", "5000000000ns"),
        ];
        assert_eq!(values, expected);
        let warned: Vec<&str> = settings.remarks.iter().map(|warn| warn.value.as_str()).collect();
        assert_eq!(warned.len(), 8, "{warned:?}");
        assert_eq!(
            warned[0],
            "experimental-initial-corrupt-check: use feature-gates: InitialCorruptCheck=true"
        );
        assert!(settings.remarks.iter().all(|warn| warn.warning));
    }
}

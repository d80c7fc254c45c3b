// SPDX-License-Identifier: Apache-2.0
//! The operator's settings: command line and environment, or a config file instead of both.
//!
//! Owns      Go's command-line syntax (FL-1), the precedence of the sources (FL-2, FL-3), and the check that each
//!           value has the form of its flag.
//! Holds     1. every value in [`RawConfig`] belongs to a flag of the table and has that flag's form;
//!           2. all errors in a source are reported at once.
//! Never     validates the meaning of a value.

use super::{
    ConfigError,
    file::FileSettings,
    removed::{self, OLD, RemovedFlag},
    tree::{self, ConfigNode},
    units,
};
use cairn_common::syntax::{
    decode_text, nearest, parse_bool, parse_duration_ns, parse_int, parse_list, parse_uint, wrapping,
};
use cairn_member::settings::flags::{self, FLAGS, Flag, FlagKind, variable_of};
use std::collections::BTreeMap;

/// The values of `--v2-deprecation`.
const V2_STAGES: [&str; 4] = ["write-only", "write-only-skip-check", "write-only-drop-data", "gone"];

/// The source of a value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ValueSource {
    CommandLine,
    Environment,
    File,
}

/// The command line asks for one of these.
#[derive(Debug)]
pub enum Invocation {
    Serve(RawConfig),
    Help,
    Version,
}

/// The given values by flag name, and lines to log about them once the log output is open.
#[derive(Clone, Debug, Default)]
pub struct RawConfig {
    values: BTreeMap<&'static str, (String, ValueSource)>,
    /// The flags that old names set, until all current names are read.
    meant: Vec<(&'static str, String, ValueSource)>,
    pub remarks: Vec<ConfigWarning>,
}

/// A line to log about the settings.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConfigWarning {
    pub warning: bool,
    pub message: &'static str,
    pub field: &'static str,
    pub value: String,
}

impl ConfigWarning {
    /// Shows etcd's form of a value whose unit only Cairn accepts.
    pub(super) fn etcd_form(name: &str, text: &str) -> ConfigWarning {
        ConfigWarning {
            warning: false,
            message: "etcd would refuse the unit of a value",
            field: "form-for-etcd",
            value: format!("{name}={text}"),
        }
    }
}

/// Why the command line, the environment or the file is refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RawConfigError {
    /// An error in the syntax. Go's flag package prints the usage and exits with code 2.
    #[error("{0}")]
    Syntax(String),
    /// A well-formed value that is refused. The exit code is 1.
    #[error("{0}")]
    Refused(String),
}

impl RawConfig {
    /// Reads the arguments after the binary's name, then the environment or the config file.
    pub fn read(
        arguments: &[String],
        environment: impl Iterator<Item = (String, String)>,
    ) -> Result<Invocation, RawConfigError> {
        let mut raw = match Self::from_arguments(arguments)? {
            Invocation::Serve(raw) => raw,
            other => return Ok(other),
        };
        let environment: BTreeMap<String, String> =
            environment.filter(|(name, _)| name.starts_with("ETCD_")).collect();
        let path = match raw.text("config-file") {
            Some(path) => Some(path.to_owned()),
            None => environment.get("ETCD_CONFIG_FILE").filter(|path| !path.is_empty()).cloned(),
        };
        match path {
            Some(path) => raw.replace_by_file(&path)?,
            None => raw.add_environment(environment)?,
        }
        raw.add_meant();
        raw.convert_units();
        Ok(Invocation::Serve(raw))
    }

    /// Takes the value of an old name. The error is the reason for which it is refused.
    fn add_old(
        &mut self,
        old: &RemovedFlag,
        name: &str,
        value: &str,
        source: ValueSource,
    ) -> Result<(), ConfigError> {
        if old.is_bool && parse_bool(value).is_none() {
            return super::refuse("parse error");
        }
        if old.asks_for_missing(value) {
            return super::refuse(old.advice());
        }
        for (heir, value) in old.meant(value) {
            check_form(flags::find(heir).expect("a replacement is a flag"), &value)?;
            self.meant.push((heir, value, source));
        }
        let value = format!("{name}: {}", old.advice());
        self.remarks.push(ConfigWarning {
            warning: true,
            message: "flag is deprecated",
            field: "flag",
            value,
        });
        Ok(())
    }

    /// Adds the flags that old names set. A current name wins over an old one, and a flag over an environment variable.
    fn add_meant(&mut self) {
        let mut meant = std::mem::take(&mut self.meant);
        meant.sort_by_key(|(_, _, source)| *source == ValueSource::CommandLine);
        for (name, value, source) in meant.into_iter().rev() {
            match self.values.get_mut(name) {
                // If a gate is named twice, the last value counts.
                Some((gates, _)) if name == "feature-gates" => *gates = format!("{value},{gates}"),
                Some(_) => {}
                None => drop(self.values.insert(name, (value, source))),
            }
        }
    }

    /// Replaces sizes and days by the form that etcd reads.
    fn convert_units(&mut self) {
        for flag in FLAGS {
            let Some((text, _)) = self.values.get_mut(flag.name) else { continue };
            if let Some(converted) = units::in_etcd_form(flag, text) {
                self.remarks.push(ConfigWarning::etcd_form(&format!("--{}", flag.name), &converted));
                *text = converted;
            }
        }
    }

    fn from_arguments(arguments: &[String]) -> Result<Invocation, RawConfigError> {
        let mut raw = RawConfig::default();
        let mut undefined = Vec::new();
        let mut errors = Vec::new();
        let mut rest = arguments.iter().peekable();
        while let Some(argument) = rest.next() {
            let (name, value) = match CommandLineWord::classify(argument)? {
                CommandLineWord::Flag { name, value } => (name, value),
                // A word without dashes ends the flags, and is refused itself.
                CommandLineWord::Stray | CommandLineWord::End => {
                    let stray = if argument == "--" { rest.next() } else { Some(argument) };
                    match stray {
                        Some(argument) if undefined.is_empty() && errors.is_empty() => {
                            return Err(stray_argument(argument));
                        }
                        _ => break,
                    }
                }
            };
            if name == "h" || name == "help" {
                if undefined.is_empty() && errors.is_empty() {
                    return Ok(Invocation::Help);
                }
                break;
            }
            let flag = flags::find(name);
            let old = removed::flag(name);
            let Some(kind) = flag.map(|flag| flag.kind).or(old.map(RemovedFlag::kind)) else {
                undefined.push(undefined_flag(name));
                // The next word is probably the unknown flag's value, so skip it.
                if value.is_none() {
                    rest.next_if(|next| !next.starts_with('-'));
                }
                continue;
            };
            let value = match (value, kind) {
                (Some(value), _) => value.to_owned(),
                (None, FlagKind::Bool) => "true".to_owned(),
                (None, _) => match rest.next() {
                    Some(value) => value.clone(),
                    None => {
                        errors.push(format!("flag needs an argument: -{name}"));
                        break;
                    }
                },
            };
            let checked = match (flag, old) {
                (Some(flag), _) => check_form(flag, &value),
                (None, old) => {
                    let old = old.expect("the name has a kind");
                    raw.add_old(old, &format!("--{name}"), &value, ValueSource::CommandLine)
                }
            };
            if let Err(reason) = checked {
                errors.push(match kind {
                    FlagKind::Bool => format!("invalid boolean value {value:?} for -{name}: {reason}"),
                    _ => format!("invalid value {value:?} for flag -{name}: {reason}"),
                });
            }
            raw.values.extend(flag.map(|flag| (flag.name, (value, ValueSource::CommandLine))));
        }
        if !undefined.is_empty() {
            errors.insert(0, format!("flag provided but not defined: {}", undefined.join(", ")));
        }
        if !errors.is_empty() {
            return Err(RawConfigError::Syntax(errors.join("; ")));
        }
        Ok(if raw.is_true("version") { Invocation::Version } else { Invocation::Serve(raw) })
    }

    /// Adds the values from the environment (FL-2, FL-9).
    fn add_environment(&mut self, mut environment: BTreeMap<String, String>) -> Result<(), RawConfigError> {
        if let Some(value) = environment.remove("ETCD_VERSION") {
            self.add_warning(
                true,
                "cannot set special environment variable",
                format!("ETCD_VERSION={value}"),
            );
        }
        let mut errors = Vec::new();
        for flag in FLAGS {
            let Some((variable, value)) = flag.variable().and_then(|name| environment.remove_entry(&name))
            else {
                continue;
            };
            if self.values.contains_key(flag.name) {
                return Err(RawConfigError::Refused(format!(
                    "conflicting environment variable is shadowed by corresponding command-line flag (either \
                     unset environment variable or disable flag)): {variable}"
                )));
            }
            if value.is_empty() {
                continue; // as good as unset
            }
            if let Err(reason) = check_form(flag, &value) {
                errors.push(format!("invalid value {value:?} for {variable}: {reason}"));
                continue;
            }
            self.values.insert(flag.name, (value, ValueSource::Environment));
            self.add_warning(false, "recognized and used environment variable", variable);
        }
        for old in OLD.iter().filter(|old| !old.name.is_empty()) {
            let variable = variable_of(old.name);
            let Some(value) = environment.remove(&variable).filter(|value| !value.is_empty()) else {
                continue;
            };
            // Released builds have started with any value here, and so does etcd 3.7.
            if let Err(reason) = self.add_old(old, &variable, &value, ValueSource::Environment) {
                self.add_warning(true, "unrecognized environment variable", format!("{variable}: {reason}"));
            }
        }
        if !errors.is_empty() {
            return Err(RawConfigError::Refused(errors.join("; ")));
        }
        for variable in environment.into_keys() {
            match variable.as_str() {
                "ETCD_UNSUPPORTED_ARCH" | "ETCD_VERIFY" => {
                    self.add_warning(true, "environment variable has no effect", variable);
                }
                _ => self.add_warning(true, "unrecognized environment variable", variable),
            }
        }
        Ok(())
    }

    /// Replaces all other settings by those of the config file (FL-3).
    fn replace_by_file(&mut self, path: &str) -> Result<(), RawConfigError> {
        let refuse =
            |reason: String| RawConfigError::Refused(format!("cannot use config file {path}: {reason}"));
        let bytes = std::fs::read(path)
            .map_err(|error| RawConfigError::Refused(format!("cannot read config file {path}: {error}")))?;
        let text = decode_text(&bytes).map_err(|error| refuse(error.to_string()))?;
        let found = text.parse::<FileSettings>().map_err(|error| refuse(error.0))?;
        if tree::parse_document(&text).is_ok_and(|root| *root == ConfigNode::Null) {
            // An empty file usually comes from a template that failed.
            let message = "the config file is empty: the member runs with the defaults, in default.etcd";
            self.remarks.push(ConfigWarning {
                warning: true,
                message,
                field: "path",
                value: path.to_owned(),
            });
        }
        self.add_meant();
        let ignored: Vec<&str> = self.values.keys().copied().filter(|name| *name != "config-file").collect();
        for name in ignored {
            self.add_warning(true, "flag is ignored because a config file is given", format!("--{name}"));
            self.values.remove(name);
        }
        let mut errors = Vec::new();
        for (flag, value) in found.values {
            if let Err(reason) = check_form(flag, &value) {
                errors.push(format!("invalid value {value:?} for {}: {reason}", flag.key));
            }
            self.values.insert(flag.name, (value, ValueSource::File));
        }
        self.remarks.extend(found.remarks);
        if errors.is_empty() { Ok(()) } else { Err(refuse(errors.join("; "))) }
    }

    fn add_warning(&mut self, warning: bool, message: &'static str, value: String) {
        let field = if message.contains("flag is") { "flag" } else { "environment-variable" };
        self.remarks.push(ConfigWarning { warning, message, field, value });
    }

    /// Returns true if the settings come from a config file.
    pub(crate) fn is_of_file(&self) -> bool {
        self.values.values().any(|(_, source)| *source == ValueSource::File)
    }

    /// Returns the value given for a flag.
    pub fn text(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(|(value, _)| value.as_str())
    }

    /// Returns true if a boolean flag was given as true.
    pub fn is_true(&self, name: &str) -> bool {
        self.text(name).and_then(parse_bool) == Some(true)
    }

    /// Returns all given flags, in the order of their names.
    pub fn iter(&self) -> impl Iterator<Item = (&'static Flag, &str)> {
        self.values
            .iter()
            .map(|(name, (value, _))| (flags::find(name).expect("only flags are inserted"), value.as_str()))
    }
}

/// One word of a command line, by its form.
enum CommandLineWord<'a> {
    Flag {
        name: &'a str,
        value: Option<&'a str>,
    },
    /// `--`, which ends the flags.
    End,
    Stray,
}

impl CommandLineWord<'_> {
    fn classify(argument: &str) -> Result<CommandLineWord<'_>, RawConfigError> {
        let Some(body) = argument.strip_prefix("--").or_else(|| argument.strip_prefix('-')) else {
            return Ok(CommandLineWord::Stray);
        };
        if body.is_empty() {
            return Ok(if argument == "-" { CommandLineWord::Stray } else { CommandLineWord::End });
        }
        if body.starts_with(['-', '=']) {
            return Err(RawConfigError::Syntax(format!("bad flag syntax: {argument}")));
        }
        let (name, value) = body.split_once('=').map_or((body, None), |(name, value)| (name, Some(value)));
        Ok(CommandLineWord::Flag { name, value })
    }
}

/// Names an unknown flag, with the nearest known flag.
fn undefined_flag(name: &str) -> String {
    let near = nearest(name, FLAGS.iter().map(|flag| flag.name));
    near.map_or_else(|| format!("-{name}"), |near| format!("-{name} (did you mean --{near}?)"))
}

/// Explains an argument that is not a flag. `--f false` leaves `false` behind, because a boolean flag takes no
/// separate value. `gateway` and `grpc-proxy` are commands (SD-12).
fn stray_argument(argument: &str) -> RawConfigError {
    RawConfigError::Refused(match argument {
        "gateway" | "grpc-proxy" => {
            format!("the command {argument} must be the first argument")
        }
        _ => format!("{argument:?} is not a valid flag"),
    })
}

/// Checks that a value has its flag's form. The error uses Go's words if Go has any.
fn check_form(flag: &Flag, text: &str) -> Result<(), ConfigError> {
    // A password may hold any character.
    if flag.name != "discovery-password"
        && let Some(reason) = wrapping(text)
    {
        return super::refuse(reason);
    }
    if flag.name == "v2-deprecation"
        && let Some(word) = parse_list(text).iter().find(|word| !V2_STAGES.contains(&word.as_str()))
    {
        return super::refuse(format!("invalid value {word:?}"));
    }
    let converted = units::in_etcd_form(flag, text);
    let plain = converted.as_deref().unwrap_or(text);
    let good = match flag.kind {
        FlagKind::Text | FlagKind::Urls | FlagKind::List | FlagKind::Gates => true,
        FlagKind::Bool => parse_bool(plain).is_some(),
        FlagKind::Uint => parse_uint(plain).is_some(),
        FlagKind::Uint32 => parse_uint(plain).is_some_and(|n| u32::try_from(n).is_ok()),
        FlagKind::Int => parse_int(plain).is_some(),
        FlagKind::Duration => parse_duration_ns(plain).is_some(),
    };
    if good {
        return Ok(());
    }
    super::refuse(
        units::advice(flag, text).map_or("parse error".to_owned(), |advice| format!("parse error: {advice}")),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn raw(line: &str, environment: &[(&str, &str)]) -> Result<Invocation, RawConfigError> {
        let arguments: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        let environment = environment.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned()));
        RawConfig::read(&arguments, environment)
    }

    fn served(line: &str, environment: &[(&str, &str)]) -> RawConfig {
        match raw(line, environment) {
            Ok(Invocation::Serve(raw)) => raw,
            other => panic!("{line}: {other:?}"),
        }
    }

    // rule: FL-1
    #[test]
    fn the_syntax_is_that_of_go_and_the_last_one_wins() {
        let raw = served("-name a --name=b --name c --pre-vote --pre-vote=false -data-dir=x=y", &[]);
        assert_eq!(raw.text("name"), Some("c"));
        assert_eq!(raw.text("pre-vote"), Some("false"));
        assert_eq!(raw.text("data-dir"), Some("x=y"));
        assert!(matches!(super::RawConfig::read(&["-h".into()], [].into_iter()), Ok(Invocation::Help)));
    }

    // rule: FL-1
    #[test]
    fn mistakes_are_told_as_go_tells_them() {
        for (line, text) in [
            ("--frob", "flag provided but not defined: -frob"),
            (
                "--discovery=https://d",
                "invalid value \"https://d\" for flag -discovery: discovery of version 2 is gone: use --discovery-token \
                 and --discovery-endpoints",
            ),
            (
                "--enable-v2 --experimental-corrupt-check-time soon --max-wals=x",
                "invalid boolean value \"true\" for -enable-v2: there is no API of version 2; invalid value \"soon\" for \
                 flag -experimental-corrupt-check-time: parse error; invalid value \"x\" for flag -max-wals: parse error",
            ),
            (
                "--v2-deprecation=not-yet",
                "invalid value \"not-yet\" for flag -v2-deprecation: invalid value \"not-yet\"",
            ),
            ("-data-dri=x", "flag provided but not defined: -data-dri (did you mean --data-dir?)"),
            ("--name", "flag needs an argument: -name"),
            ("--=x", "bad flag syntax: --=x"),
            ("---name", "bad flag syntax: ---name"),
            ("--pre-vote=yes", "invalid boolean value \"yes\" for -pre-vote: parse error"),
            ("--max-txn-ops=-1", "invalid value \"-1\" for flag -max-txn-ops: parse error"),
            (
                "--corrupt-check-time 5",
                "invalid value \"5\" for flag -corrupt-check-time: parse error: write a number with the unit ms, s, m, h or d, such as 90s",
            ),
            (
                "--max-concurrent-streams=4294967296",
                "invalid value \"4294967296\" for flag -max-concurrent-streams: parse error",
            ),
        ] {
            match raw(line, &[]) {
                Err(RawConfigError::Syntax(found)) => assert_eq!(found, text, "{line}"),
                other => panic!("{line}: {other:?}"),
            }
        }
        for (line, text) in [
            ("--pre-vote false", "\"false\" is not a valid flag"),
            ("--name a -- b", "\"b\" is not a valid flag"),
            ("--name=a gateway start", "the command gateway must be the first argument"),
        ] {
            match raw(line, &[]) {
                Err(RawConfigError::Refused(found)) => assert_eq!(found, text, "{line}"),
                other => panic!("{line}: {other:?}"),
            }
        }
    }

    // rule: FL-6
    #[test]
    fn an_old_name_sets_its_heir_unless_that_is_given_too() {
        let line = "--experimental-initial-corrupt-check=true --experimental-watch-progress-notify-interval 5s --debug \
                    --enable-v2=false --proxy=off --experimental-corrupt-check-time=1h --corrupt-check-time=2h";
        let variables = [
            ("ETCD_EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL", "9s"),
            ("ETCD_EXPERIMENTAL_COMPACT_HASH_CHECK_ENABLED", "true"),
            ("ETCD_EXPERIMENTAL_MEMORY_MLOCK", "true"),
        ];
        let raw = served(line, &variables);
        let expected = [
            ("corrupt-check-time", "2h"),
            ("feature-gates", "CompactHashCheck=true,InitialCorruptCheck=true"),
            ("log-level", "debug"),
            ("memory-mlock", "true"),
            ("watch-progress-notify-interval", "5s"),
        ];
        assert_eq!(Vec::from_iter(raw.iter().map(|(flag, value)| (flag.name, value))), expected);
    }

    // rule: FL-2
    // rule: FL-9
    #[test]
    fn the_environment_fills_in_and_never_overrides() {
        let environment = [
            ("ETCD_NAME", "n"),
            ("ETCD_WAL_DIR", ""),
            ("ETCD_FROB", "1"),
            ("ETCD_VERSION", "3"),
            ("ETCD_EXPERIMENTAL_CORRUPT_CHECK_TIME", "1h"),
        ];
        let raw = served("--data-dir d", &environment);
        assert_eq!(raw.text("name"), Some("n"));
        assert_eq!(raw.text("wal-dir"), None);
        let logged: Vec<(bool, &str, &str)> =
            raw.remarks.iter().map(|r| (r.warning, r.message, r.value.as_str())).collect();
        assert_eq!(
            logged,
            [
                (true, "cannot set special environment variable", "ETCD_VERSION=3"),
                (false, "recognized and used environment variable", "ETCD_NAME"),
                (
                    true,
                    "flag is deprecated",
                    "ETCD_EXPERIMENTAL_CORRUPT_CHECK_TIME: use --corrupt-check-time"
                ),
                (true, "unrecognized environment variable", "ETCD_FROB"),
            ]
        );
        for (line, variable, value, text) in [
            (
                "--name a",
                "ETCD_NAME",
                "a",
                "conflicting environment variable is shadowed by corresponding command-line flag (either unset \
                 environment variable or disable flag)): ETCD_NAME",
            ),
            ("", "ETCD_MAX_WALS", "x", "invalid value \"x\" for ETCD_MAX_WALS: parse error"),
            (
                "",
                "ETCD_DATA_DIR",
                "\"/var/lib/etcd\"",
                "invalid value \"\\\"/var/lib/etcd\\\"\" for ETCD_DATA_DIR: the quotes are part of it, as docker --env-file \
                 leaves them: write the value without quotes",
            ),
            (
                "",
                "ETCD_NAME",
                "m1\r",
                "invalid value \"m1\\r\" for ETCD_NAME: it holds a carriage return: save the file that it comes from with \
                 Unix line ends",
            ),
        ] {
            match super::tests::raw(line, &[(variable, value)]) {
                Err(RawConfigError::Refused(found)) => assert_eq!(found, text),
                other => panic!("{line}: {other:?}"),
            }
        }
    }

    // rule: FL-3
    #[test]
    fn a_config_file_replaces_all_else() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("cairn.yaml");
        std::fs::write(&path, "name: filed\nwatch-progress-notify-interval: 1000000000\n").expect("written");
        let line = format!("--name a --config-file {}", path.display());
        let raw = served(&line, &[("ETCD_WAL_DIR", "w")]);
        assert_eq!(raw.text("name"), Some("filed"));
        assert_eq!(raw.text("watch-progress-notify-interval"), Some("1000000000ns"));
        assert_eq!(raw.text("wal-dir"), None);
        assert_eq!(raw.remarks.len(), 1);
        assert_eq!(raw.remarks[0].value, "--name");
    }
}

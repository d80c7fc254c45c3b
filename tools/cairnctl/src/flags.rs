// SPDX-License-Identifier: Apache-2.0
//! The command line as etcd's tools read it: flags anywhere among the arguments, and their environment variables.
//!
//! Written by hand because scripts compare what is said of a wrong flag, and the parsers that are to be had say it in
//! their own words (CV-2, GF-2).
//!
//! Owns      which flags a command has, and their values.
//! Holds     a flag that is not in a command's table is refused.

use crate::{
    failure::{Failure, FailureCode, Outcome},
    program::{ProgramName, stands_in},
    text::quoted,
};
use cairn_common::syntax::{
    TimeUnits, parse_bool, parse_int, parse_list, parse_periods, parse_size, parse_time_ns,
};
use std::{collections::BTreeMap, time::Duration};

/// What a flag takes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FlagKind {
    /// Nothing, or `=true` and `=false`.
    Switch,
    Text,
    /// Texts with commas between them. The flag may come again.
    List,
    Number,
    Duration,
}

/// What a flag of [`FlagKind::Number`] counts. `cairnctl` also takes such a number with a unit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Quantity {
    Other,
    Bytes,
    Seconds,
}

/// A row in a table of flags.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FlagSpec {
    pub name: &'static str,
    pub short: Option<char>,
    pub kind: FlagKind,
    pub default: &'static str,
    pub help: &'static str,
    own: bool,
    quantity: Quantity,
}

impl FlagSpec {
    pub(crate) const fn new(
        name: &'static str,
        kind: FlagKind,
        default: &'static str,
        help: &'static str,
    ) -> FlagSpec {
        FlagSpec { name, short: None, kind, default, help, own: false, quantity: Quantity::Other }
    }

    /// Marks a flag that etcd's tools lack.
    pub(crate) const fn own(self) -> FlagSpec {
        FlagSpec { own: true, ..self }
    }

    /// Returns whether the binary has this flag under its current name.
    pub(crate) fn is_offered(&self) -> bool {
        !(self.own && stands_in())
    }

    pub(crate) fn variable(&self, prefix: &str) -> String {
        variable_name(prefix, self.name)
    }

    pub(crate) const fn short(self, short: char) -> FlagSpec {
        FlagSpec { short: Some(short), ..self }
    }

    /// Marks a number as bytes.
    pub(crate) const fn in_bytes(self) -> FlagSpec {
        FlagSpec { quantity: Quantity::Bytes, ..self }
    }

    /// Marks a number as seconds.
    pub(crate) const fn in_seconds(self) -> FlagSpec {
        FlagSpec { quantity: Quantity::Seconds, ..self }
    }

    /// Returns what the help shows for the value of a number.
    pub(crate) fn number_placeholder(&self) -> &'static str {
        match self.offered_quantity() {
            Quantity::Other => "=N",
            Quantity::Bytes => "=SIZE",
            Quantity::Seconds => "=TIME",
        }
    }

    fn offered_quantity(&self) -> Quantity {
        if stands_in() { Quantity::Other } else { self.quantity }
    }

    fn parse_number(&self, text: &str) -> Option<i64> {
        parse_int(text).or_else(|| match self.offered_quantity() {
            Quantity::Other => None,
            Quantity::Bytes => parse_size(text)?.try_into().ok(),
            Quantity::Seconds => parse_time_as_seconds(text),
        })
    }

    /// Says in Go's words why the flag cannot take a value. `cairnctl` adds a line with the right form.
    fn validation_error(&self, value: &str) -> Option<String> {
        let literal = quoted(value.as_bytes());
        let (cause, advice) = match self.kind {
            FlagKind::Switch if parse_bool(value).is_none() => {
                (format!("strconv.ParseBool: parsing {literal}: invalid syntax"), "")
            }
            FlagKind::Number if self.parse_number(value).is_none() => {
                let advice = match self.quantity {
                    Quantity::Other => "",
                    Quantity::Bytes => "\nWrite a number of bytes, or a size such as 512MiB or 8GB.",
                    Quantity::Seconds => "\nWrite a number of seconds, or a time such as 90s, 1h30m or 7d.",
                };
                (format!("strconv.ParseInt: parsing {literal}: invalid syntax"), advice)
            }
            FlagKind::Duration => match parse_time_ns(value, time_units()) {
                Err(reason) => {
                    (format!("{reason} {literal}"), "\nWrite a number and a unit, such as 90s, 1h30m or 7d.")
                }
                // etcdctl treats a negative time as 0. For other flags, such as `--keep-for`, 0 means "for ever".
                Ok(..0) if ProgramName::called() != ProgramName::Etcdctl => {
                    ("the time is negative".to_owned(), "")
                }
                Ok(_) => return None,
            },
            _ => return None,
        };
        Some(if stands_in() { cause } else { cause + advice })
    }
}

/// Returns the name of the environment variable that stands for a flag.
pub(crate) fn variable_name(prefix: &str, flag: &str) -> String {
    format!("{prefix}_{}", flag.to_uppercase().replace('-', "_"))
}

/// A switch that is off unless it is given.
pub(crate) const fn switch(name: &'static str, help: &'static str) -> FlagSpec {
    FlagSpec::new(name, FlagKind::Switch, "false", help)
}

pub(crate) const fn text(name: &'static str, default: &'static str, help: &'static str) -> FlagSpec {
    FlagSpec::new(name, FlagKind::Text, default, help)
}

pub(crate) const fn number(name: &'static str, default: &'static str, help: &'static str) -> FlagSpec {
    FlagSpec::new(name, FlagKind::Number, default, help)
}

pub(crate) const fn duration(name: &'static str, default: &'static str, help: &'static str) -> FlagSpec {
    FlagSpec::new(name, FlagKind::Duration, default, help)
}

/// Joins two tables that have `N` flags together.
pub(crate) const fn joined<const N: usize>(first: &[FlagSpec], second: &[FlagSpec]) -> [FlagSpec; N] {
    let mut all = [first[0]; N];
    let (head, tail) = all.split_at_mut(first.len());
    head.copy_from_slice(first);
    tail.copy_from_slice(second);
    all
}

/// The flags that a command was given.
#[derive(Clone, Default, Debug)]
pub(crate) struct FlagValues {
    known: Vec<FlagSpec>,
    explicit: BTreeMap<&'static str, String>,
    /// Those of them that stood on the command line.
    typed: BTreeMap<&'static str, String>,
    /// How many arguments stood before `--`, if it was there.
    pub dashes_at: Option<usize>,
}

impl FlagValues {
    pub(crate) fn new(tables: &[&[FlagSpec]]) -> FlagValues {
        FlagValues { known: tables.concat(), ..FlagValues::default() }
    }

    /// Takes the flags out of the arguments, and gives back what is left.
    ///
    /// # Errors
    /// In the words of etcd's tools.
    pub(crate) fn take(&mut self, arguments: &[String]) -> Outcome<Vec<String>> {
        let mut rest = Vec::new();
        let mut arguments = arguments.iter();
        while let Some(argument) = arguments.next() {
            if argument == "--" {
                self.dashes_at = Some(rest.len());
                rest.extend(arguments.cloned());
                break;
            }
            if let Some(long) = argument.strip_prefix("--") {
                let (name, value) = long.split_once('=').map_or((long, None), |(n, v)| (n, Some(v)));
                let flag = self.known.iter().find(|flag| flag.name == name && flag.is_offered()).copied();
                let flag = flag.ok_or_else(|| self.unknown(name))?;
                let value = match value {
                    Some(value) => value.to_owned(),
                    None if flag.kind == FlagKind::Switch => "true".to_owned(),
                    None => {
                        let missing = || Failure::usage(format!("flag needs an argument: --{name}"));
                        arguments.next().ok_or_else(missing)?.clone()
                    }
                };
                self.set(flag, value)?;
            } else if let Some(letters) = argument.strip_prefix('-').filter(|letters| !letters.is_empty()) {
                self.take_letters(letters, &mut arguments)?;
            } else {
                rest.push(argument.clone());
            }
        }
        self.typed = self.explicit.clone();
        Ok(rest)
    }

    fn unknown(&self, name: &str) -> Failure {
        let offered = self.known.iter().filter(|flag| flag.is_offered()).map(|flag| flag.name);
        Failure::usage(format!("unknown flag: --{name}{}", did_you_mean(name, "--", offered)))
    }

    /// `-w json`, `-wjson`, `-w=json`; switches may stand together.
    fn take_letters<'a>(
        &mut self,
        letters: &str,
        arguments: &mut impl Iterator<Item = &'a String>,
    ) -> Outcome<()> {
        let mut rest = letters.chars();
        while let Some(letter) = rest.next() {
            let flag =
                self.known.iter().find(|flag| flag.short == Some(letter) && flag.is_offered()).copied();
            let flag = flag
                .ok_or_else(|| Failure::usage(format!("unknown shorthand flag: {letter:?} in -{letters}")))?;
            let value = rest.as_str();
            if flag.kind == FlagKind::Switch && !value.starts_with('=') {
                self.set(flag, "true".to_owned())?;
                continue;
            }
            let value = match value.strip_prefix('=').unwrap_or(value) {
                "" => arguments.next().cloned().ok_or_else(|| {
                    Failure::usage(format!("flag needs an argument: {letter:?} in -{letters}"))
                })?,
                value => value.to_owned(),
            };
            return self.set(flag, value);
        }
        Ok(())
    }

    fn set(&mut self, flag: FlagSpec, value: String) -> Outcome<()> {
        if let Some(validation_error) = flag.validation_error(&value) {
            let literal = quoted(value.as_bytes());
            let name = match flag.short {
                Some(short) => format!("-{short}, --{}", flag.name),
                None => format!("--{}", flag.name),
            };
            return Err(Failure::usage(format!(
                "invalid argument {literal} for {} flag: {validation_error}",
                quoted(name.as_bytes())
            )));
        }
        if flag.kind == FlagKind::List
            && let Some(list) = self.explicit.get_mut(flag.name)
        {
            list.push(',');
            list.push_str(&value);
        } else {
            self.explicit.insert(flag.name, value);
        }
        Ok(())
    }

    /// Sets flags from environment variables, `PREFIX_` and the name in capitals.
    ///
    /// # Errors
    /// If a flag is given both ways (GF-2).
    pub(crate) fn take_variables(
        &mut self,
        prefix: &str,
        variables: impl Iterator<Item = (String, String)>,
    ) -> Outcome<()> {
        for (name, value) in variables.filter(|(_, value)| !value.is_empty()) {
            let Some(flag) = self.known.iter().find(|flag| flag.variable(prefix) == name).copied() else {
                continue;
            };
            if self.explicit.contains_key(flag.name) {
                return Err(Failure::new(
                    FailureCode::Error,
                    format!(
                        "conflicting environment variable {name} is shadowed by corresponding command-line flag (either \
                         unset environment variable or disable flag)"
                    ),
                ));
            }
            self.set(flag, value)?;
        }
        Ok(())
    }

    /// Gives the flag `name` the value of the flag `other`, or its default if `other` was not given.
    pub(crate) fn replace(&mut self, name: &'static str, other: &str) {
        match self.explicit.get(other).cloned() {
            Some(value) => self.explicit.insert(name, value),
            None => self.explicit.remove(name),
        };
    }

    pub(crate) fn overrule(&mut self, name: &'static str, value: String) {
        self.explicit.insert(name, value);
    }

    /// Gives a flag a value, unless it has been given one.
    pub(crate) fn fall_back(&mut self, name: &'static str, value: &str) {
        self.explicit.entry(name).or_insert_with(|| value.to_owned());
    }

    /// The value of a flag that was given and is not empty.
    pub(crate) fn explicit(&self, name: &str) -> Option<String> {
        self.explicit.get(name).filter(|value| !value.is_empty()).cloned()
    }

    /// The value of a flag that stood on the command line, and came from no environment variable or context.
    pub(crate) fn typed(&self, name: &str) -> Option<&str> {
        self.typed.get(name).map(String::as_str)
    }

    /// Whether the flag was given, and not left at its default.
    pub(crate) fn is_set(&self, name: &str) -> bool {
        self.explicit.contains_key(name)
    }

    fn flag(&self, name: &str) -> &FlagSpec {
        self.known.iter().find(|flag| flag.name == name).expect("the command has this flag")
    }

    pub(crate) fn text(&self, name: &str) -> &str {
        self.explicit.get(name).map_or_else(|| self.flag(name).default, String::as_str)
    }

    pub(crate) fn switch(&self, name: &str) -> bool {
        parse_bool(self.text(name)).unwrap_or_default()
    }

    pub(crate) fn number(&self, name: &str) -> i64 {
        self.flag(name).parse_number(self.text(name)).unwrap_or_default()
    }

    pub(crate) fn duration(&self, name: &str) -> Duration {
        let ns = parse_time_ns(self.text(name), time_units()).unwrap_or_default();
        Duration::from_nanos(ns.max(0).unsigned_abs())
    }

    pub(crate) fn list(&self, name: &str) -> Vec<String> {
        parse_list(self.text(name))
    }
}

fn time_units() -> TimeUnits {
    if stands_in() { TimeUnits::Go } else { TimeUnits::WithDays }
}

/// Reads a time such as `7d` where etcd's tools take only a number of seconds. Under their names it reads nothing.
pub(crate) fn parse_time_as_seconds(text: &str) -> Option<i64> {
    if stands_in() {
        return None;
    }
    parse_periods(text, Duration::from_secs(1))?.try_into().ok()
}

/// Returns a line break and a question with the closest of `names`, or nothing if none is close. Under one of etcd's
/// names there is no suggestion.
pub(crate) fn did_you_mean<'a>(typed: &str, prefix: &str, names: impl Iterator<Item = &'a str>) -> String {
    let edits_max = (typed.chars().count() / 3).clamp(1, 3);
    let shares_start =
        |name: &str| typed.len().min(name.len()) >= 3 && (name.starts_with(typed) || typed.starts_with(name));
    let closest = names
        .map(|name| (strsim::osa_distance(typed, name), name))
        .filter(|(edits, name)| *edits <= edits_max || shares_start(name))
        .min();
    match closest {
        Some((_, name)) if !stands_in() => format!("\nDid you mean {prefix}{name}?"),
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FLAGS: &[FlagSpec] = &[
        text("write-out", "simple", "").short('w'),
        switch("hex", ""),
        switch("interactive", "").short('i'),
        number("limit", "0", ""),
        FlagSpec::new("endpoints", FlagKind::List, "a:1", ""),
        FlagSpec::new("dial-timeout", FlagKind::Duration, "2s", ""),
    ];

    fn read(line: &str) -> Result<(FlagValues, Vec<String>), String> {
        let arguments: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let mut values = FlagValues::new(&[FLAGS]);
        let rest = values.take(&arguments).map_err(|failure| failure.text)?;
        Ok((values, rest))
    }

    // rule: CV-3
    #[test]
    fn flags_stand_anywhere_and_end_with_two_dashes() {
        let (values, rest) = read("get --hex k -w json --limit=3 end -- --hex").expect("right");
        assert_eq!(rest, ["get", "k", "end", "--hex"]);
        assert!(values.switch("hex") && !values.switch("interactive"));
        assert_eq!((values.text("write-out"), values.number("limit")), ("json", 3));
        let (values, _) = read("-iwfields --endpoints b:2 --endpoints=c:3,d:4").expect("right");
        assert!(values.switch("interactive"));
        assert_eq!(
            (values.text("write-out"), values.list("endpoints").join(" ")),
            ("fields", "b:2 c:3 d:4".into())
        );
        assert_eq!(values.duration("dial-timeout"), Duration::from_secs(2));
    }

    // rule: CV-2
    #[test]
    fn a_wrong_flag_is_told_in_the_words_that_scripts_know() {
        for (line, wanted) in [
            ("--what", "unknown flag: --what"),
            ("-x", "unknown shorthand flag: 'x' in -x"),
            ("--limit", "flag needs an argument: --limit"),
            (
                "--limit=a",
                "invalid argument \"a\" for \"--limit\" flag: strconv.ParseInt: parsing \"a\": invalid syntax",
            ),
            (
                "--dial-timeout=5",
                "invalid argument \"5\" for \"--dial-timeout\" flag: time: missing unit in duration \"5\"\n\
                 Write a number and a unit, such as 90s, 1h30m or 7d.",
            ),
        ] {
            assert_eq!(read(line).err().as_deref(), Some(wanted));
        }
    }

    // rule: GF-2
    #[test]
    fn a_variable_sets_a_flag_that_was_not_given() {
        let (mut values, _) = read("--hex").expect("right");
        let variable = |name: &str, value: &str| [(name.to_owned(), value.to_owned())].into_iter();
        values.take_variables("ETCDCTL", variable("ETCDCTL_DIAL_TIMEOUT", "1m2s")).expect("right");
        assert_eq!(values.duration("dial-timeout"), Duration::from_secs(62));
        values.take_variables("ETCDCTL", variable("ETCDCTL_API", "3")).expect("unknown ones do not matter");
        let refused =
            values.take_variables("ETCDCTL", variable("ETCDCTL_HEX", "true")).expect_err("given twice");
        assert!(refused.text.contains("is shadowed by corresponding command-line flag"));
    }
}

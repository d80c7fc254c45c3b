// SPDX-License-Identifier: Apache-2.0
//! The table of commands that released programs read.
//!
//! Owns      `commands::COMMANDS`, and the fields of its entries.
//! Holds     all but the names comes from the parser, so the table cannot differ from it.
//! Never     parses a command line.

use std::ops::Deref;
use std::sync::LazyLock;

use clap::CommandFactory as _;

use crate::cli::BenchCommand;

macro_rules! entries {
    ($($name:literal)*) => { &[$(CommandEntry { name: $name }),*] };
}

#[doc(hidden)]
#[deprecated(note = "read the output of `cairn-bench --help`")]
pub static COMMANDS: &[CommandEntry] = entries!["put" "get" "get-serializable" "txn" "range" "mixed"
    "compare" "scale" "compaction" "guards" "cluster" "catch-up" "matrix" "kubernetes"];

#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct CommandEntry {
    pub name: &'static str,
}

#[non_exhaustive]
pub struct CommandDetails {
    pub about: &'static str,
    pub flags: &'static [&'static [FlagEntry]],
    pub notes: &'static str,
    name: String,
    help: String,
}

#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct FlagEntry {
    pub name: &'static str,
    /// Empty for a switch.
    pub value: &'static str,
    pub default: &'static str,
    pub help: &'static str,
}

impl CommandEntry {
    pub fn help(&self) -> String {
        self.help.clone()
    }
}

impl Deref for CommandEntry {
    type Target = CommandDetails;

    fn deref(&self) -> &CommandDetails {
        static DETAILS: LazyLock<Vec<CommandDetails>> = LazyLock::new(|| {
            let mut tool = BenchCommand::command();
            tool.build();
            tool.get_subcommands_mut().map(describe_command).collect()
        });
        DETAILS.iter().find(|details| details.name == self.name).expect("the parser has each command")
    }
}

fn describe_command(command: &mut clap::Command) -> CommandDetails {
    let describe_flag = |arg: &clap::Arg| {
        let with_value = Some(arg).filter(|arg| arg.get_action().takes_values());
        FlagEntry {
            name: leak(arg.get_long()),
            value: leak(with_value.and_then(|arg| arg.get_value_names()?.first())),
            default: leak(with_value.and_then(|arg| arg.get_default_values().first()?.to_str())),
            help: leak(arg.get_help()),
        }
    };
    let flags: Vec<_> =
        command.get_arguments().filter(|arg| arg.get_id() != "help").map(describe_flag).collect();
    CommandDetails {
        about: leak(command.get_about()),
        flags: vec![&*flags.leak()].leak(),
        notes: leak(command.get_after_help()),
        name: command.get_name().to_owned(),
        help: command.render_help().to_string(),
    }
}

fn leak(text: Option<impl ToString>) -> &'static str {
    text.map(|text| text.to_string()).unwrap_or_default().leak()
}

#[cfg(test)]
#[allow(deprecated)]
mod tests {
    use super::*;

    #[test]
    fn each_entry_has_its_texts_and_flags() {
        assert_eq!(COMMANDS.len(), BenchCommand::command().get_subcommands().count());
        for command in COMMANDS {
            assert!(command.help().contains(command.about) && !command.notes.is_empty(), "{command:?}");
        }
        let flag = |name| COMMANDS[0].flags.concat().into_iter().find(|flag| flag.name == name);
        let values = ["keys", "json"].map(|name| flag(name).map(|flag| (flag.value, flag.default)));
        assert_eq!(values, [Some(("N", "100000")), Some(("", ""))]);
    }
}

// SPDX-License-Identifier: Apache-2.0
//! `--help`, `help` and `options`.
//!
//! Owns      the layout of the pages.
//! Holds     a page shows only what the program has under its present name.
//! Never     names a command itself: it reads the tables.

use super::{CommandAction, CommandMatch, CommandSpec, global};
use crate::{
    flags::{FlagKind, FlagSpec, switch},
    print,
    program::{ProgramName, stands_in},
};

pub const FLAG: FlagSpec = switch("help", "describe the command").short('h');

pub const HELP: CommandSpec = CommandSpec {
    name: "help",
    arguments: "[command]",
    about: "Describes a command",
    flags: &[],
    run: CommandAction::Leaf(|call| {
        Box::pin(async move { print::write(page(&CommandMatch::find(&call.arguments)).as_bytes()) })
    }),
};

pub const OPTIONS: CommandSpec = CommandSpec {
    name: "options",
    arguments: "",
    about: "Lists the flags of all commands",
    flags: &[],
    run: CommandAction::Leaf(|_| Box::pin(async { print::write(options().as_bytes()) })),
};

pub(super) fn page(found: &CommandMatch) -> String {
    let path = found.path.join(" ");
    let below = found.below();
    let width = below.iter().map(|command| command.name.len()).max().unwrap_or_default();
    let commands: String =
        below.iter().map(|command| format!("  {:width$}  {}\n", command.name, command.about)).collect();
    let mut parts = vec![
        match found.command {
            Some(command) => format!("Usage: {path} {}\n\n{}\n", command.arguments, command.about),
            None if stands_in() => format!("Usage: {path} <command>\n"),
            None => format!("Usage: {path} <command>\n       {path} --version\n"),
        },
        if below.is_empty() { flags(found.flags()) } else { format!("Commands:\n{commands}") },
        if found.command.is_none() { options() } else { String::new() },
    ];
    parts.retain(|part| !part.is_empty());
    parts.join("\n")
}

fn options() -> String {
    let variables = if ProgramName::called() == ProgramName::Etcdutl {
        ""
    } else {
        ", each also as a variable ETCDCTL_NAME"
    };
    format!("Global flags{variables}:\n{}", flags(global()))
}

fn flags(flags: &[FlagSpec]) -> String {
    let named = |flag: &FlagSpec| {
        let short = flag.short.map_or("    ".to_owned(), |short| format!("-{short}, "));
        let value = match flag.kind {
            FlagKind::Switch => "",
            FlagKind::Text => "=TEXT",
            FlagKind::List => "=LIST",
            FlagKind::Number => flag.number_placeholder(),
            FlagKind::Duration => "=TIME",
        };
        format!("  {short}--{}{value}", flag.name)
    };
    let width =
        flags.iter().filter(|flag| flag.is_offered()).map(|flag| named(flag).len()).max().unwrap_or_default();
    let line = |flag: &FlagSpec| {
        let default = match flag.default {
            "" | "false" | "0" => String::new(),
            default => format!(" (default {default})"),
        };
        format!("{:width$}  {}{default}\n", named(flag), flag.help)
    };
    flags.iter().filter(|flag| flag.is_offered()).map(line).collect()
}

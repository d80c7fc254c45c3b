// SPDX-License-Identifier: Apache-2.0
//! `--help`, `help` and `options`.
//!
//! Owns      the layout of the pages.
//! Holds     a page shows only what the binary has under its present name.
//! Never     names a command itself: it reads the tables.

use super::{CommandAction, CommandMatch, CommandSpec, SECTIONS, global};
use crate::{
    failure::FailureCode,
    flags::{FlagKind, FlagSpec, switch},
    print,
    program::{ProgramName, stands_in},
};

pub(crate) const FLAG: FlagSpec = switch("help", "describe the command").short('h');

pub(crate) const HELP: CommandSpec = CommandSpec {
    name: "help",
    arguments: "[command]",
    about: "Describes a command",
    flags: &[],
    run: CommandAction::Leaf(|call| {
        Box::pin(async move { print::write(page(&CommandMatch::find(&call.arguments)).as_bytes()) })
    }),
};

pub(super) const OPTIONS: CommandSpec = CommandSpec {
    name: "options",
    arguments: "",
    about: "Lists the global flags",
    flags: &[],
    run: CommandAction::Leaf(|_| Box::pin(async { print::write(options().as_bytes()) })),
};

pub(super) fn page(found: &CommandMatch) -> String {
    let path = found.path.join(" ");
    let below = found.below();
    // Under the names of etcd's tools, the first page has no sections and no exit statuses.
    let is_own_first_page = found.command.is_none() && !stands_in();
    let mut parts = vec![match found.command {
        Some(command) => format!("Usage: {path} {}\n\n{}\n", command.arguments, command.about),
        None if stands_in() => format!("Usage: {path} <command>\n"),
        None => format!("Usage: {path} <command>\n       {path} --version\n"),
    }];
    let width = below.iter().map(|command| command.name.len()).max().unwrap_or_default();
    if below.is_empty() {
        parts.push(flags(found.flags()));
    } else if is_own_first_page {
        for (heading, names) in SECTIONS {
            let find = |name: &&str| below.iter().copied().find(|command| command.name == *name);
            let commands: Vec<&CommandSpec> = names.iter().filter_map(find).collect();
            parts.push(section(heading, &commands, width));
        }
    } else {
        parts.push(section("Commands:", &below, width));
    }
    if found.command.is_none() {
        parts.push(options());
    }
    if is_own_first_page {
        parts.push(exit_statuses());
    }
    parts.retain(|part| !part.is_empty());
    parts.join("\n")
}

/// Lists commands below a heading. Their names are padded to `width`.
fn section(heading: &str, commands: &[&CommandSpec], width: usize) -> String {
    let mut text = format!("{heading}\n");
    for command in commands {
        text += &format!("  {:width$}  {}\n", command.name, command.about);
    }
    text
}

fn exit_statuses() -> String {
    let mut text = "Exit codes:\n    0  success\n".to_owned();
    for code in FailureCode::ALL {
        text += &format!("  {:3}  {}\n", code as u8, code.meaning());
    }
    text + "If the command that lock runs fails, lock exits with that command's exit code.\n"
}

fn options() -> String {
    let variables = if ProgramName::called() == ProgramName::Etcdutl {
        ""
    } else {
        " (or environment variables ETCDCTL_NAME)"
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

#[cfg(test)]
mod tests {
    use super::*;

    fn page_of(words: &[&str]) -> String {
        let words: Vec<String> = words.iter().map(|&word| word.to_owned()).collect();
        page(&CommandMatch::find(&words))
    }

    #[test]
    fn only_the_first_page_has_sections_and_exit_statuses() {
        let first = page_of(&[]);
        assert!(first.contains("\n\nKey commands:\n  get "), "{first}");
        assert!(first.ends_with(&exit_statuses()), "{first}");
        let lease = page_of(&["lease"]);
        assert!(lease.contains("\n\nCommands:\n  "), "{lease}");
        assert!(!lease.contains("Exit codes"), "{lease}");
    }

    #[test]
    fn the_exit_statuses_are_the_released_ones_and_fit_a_screen() {
        let text = exit_statuses();
        let statuses: Vec<u8> =
            text.lines().filter_map(|line| line.split_whitespace().next()?.parse().ok()).collect();
        assert_eq!(statuses, [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 128, 130, 143]);
        assert!(text.lines().all(|line| line.len() <= print::COLUMNS), "{text}");
    }
}

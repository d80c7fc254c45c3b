// SPDX-License-Identifier: Apache-2.0
//! The released types of a parsed command line.
//!
//! Owns      `Cli`, `Command`, `WalCommand`, `SurgeryCommand` and `DefragArgs` of `cli`, and how each is read from
//!           clap's matches.
//!           The build script compiles this file too.
//! Holds     the grammar and the help are those of `command_line`. A command that these types lack is a usage error.
//! Never     gains a variant or a field.

use std::path::PathBuf;

use clap::error::{Error, ErrorKind};
use clap::{ArgMatches, Args, CommandFactory, FromArgMatches, Parser, Subcommand};

use crate::cli::{
    BackupArgs, BenchArgs, CheckArgs, DumpArgs, ExportArgs, GetArgs, ImportArgs, MapArgs, MemberArgs,
    PageArgs, PagesArgs, RestoreArgs, ScrubArgs, StatsArgs, SurgeryArgs, WalDump,
};
use crate::command_line;

/// A parsed command line of `engine`.
#[derive(Debug)]
pub struct Cli {
    pub command: Command,
    /// Whether to print JSON.
    pub json: bool,
}

impl Parser for Cli {}

impl CommandFactory for Cli {
    fn command() -> clap::Command {
        command_line::Cli::command()
    }

    fn command_for_update() -> clap::Command {
        command_line::Cli::command_for_update()
    }
}

impl Args for Cli {
    fn group_id() -> Option<clap::Id> {
        command_line::Cli::group_id()
    }

    fn augment_args(command: clap::Command) -> clap::Command {
        command_line::Cli::augment_args(command)
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        command_line::Cli::augment_args_for_update(command)
    }
}

impl FromArgMatches for Cli {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Cli, Error> {
        Ok(Cli { command: Command::from_arg_matches(matches)?, json: matches.get_flag("json") })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        self.command.update_from_arg_matches(matches)?;
        self.json = matches.get_flag("json");
        Ok(())
    }
}

/// Declares an enum that is parsed as by `derive(Subcommand)`, with the grammar of its namesake in `command_line`.
macro_rules! released_subcommands {
    ($(#[$doc:meta])* $name:ident { $($word:literal => $variant:ident($args:ty),)* }) => {
        $(#[$doc])*
        #[derive(Debug)]
        pub enum $name {
            $($variant($args),)*
        }

        impl Subcommand for $name {
            fn augment_subcommands(command: clap::Command) -> clap::Command {
                command_line::$name::augment_subcommands(command)
            }

            fn augment_subcommands_for_update(command: clap::Command) -> clap::Command {
                command_line::$name::augment_subcommands_for_update(command)
            }

            fn has_subcommand(word: &str) -> bool {
                matches!(word, $($word)|*)
            }
        }

        impl FromArgMatches for $name {
            fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
                match matches.subcommand() {
                    $(Some(($word, inner)) => <$args>::from_arg_matches(inner).map(Self::$variant),)*
                    Some((word, _)) => Err(unknown_subcommand(word)),
                    None => Err(missing_subcommand()),
                }
            }

            fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
                match (self, matches.subcommand()) {
                    $((Self::$variant(args), Some(($word, inner))) => args.update_from_arg_matches(inner)?,)*
                    (other, Some(_)) => *other = Self::from_arg_matches(matches)?,
                    (_, None) => {}
                }
                Ok(())
            }
        }
    };
}

released_subcommands! {
    /// A command of `engine`.
    Command {
        "info" => Info(MemberArgs),
        "check" => Check(CheckArgs),
        "dump" => Dump(DumpArgs),
        "get" => Get(GetArgs),
        "stats" => Stats(StatsArgs),
        "pages" => Pages(PagesArgs),
        "page" => Page(PageArgs),
        "map" => Map(MapArgs),
        "wal" => Wal(WalCommand),
        "backup" => Backup(BackupArgs),
        "restore" => Restore(RestoreArgs),
        "scrub" => Scrub(ScrubArgs),
        "defrag" => Defrag(DefragArgs),
        "export" => Export(ExportArgs),
        "import" => Import(ImportArgs),
        "bench" => Bench(BenchArgs),
        "surgery" => Surgery(SurgeryCommand),
    }
}

released_subcommands! {
    /// A command of `engine wal`.
    WalCommand {
        "dump" => Dump(WalDump),
        "verify" => Verify(MemberArgs),
    }
}

released_subcommands! {
    /// A command of `engine surgery`.
    SurgeryCommand {
        "previous-slot" => PreviousSlot(SurgeryArgs),
        "rebuild-space-map" => RebuildSpaceMap(SurgeryArgs),
        "cut-wal" => CutWal(SurgeryArgs),
    }
}

#[derive(Args, Debug)]
pub struct DefragArgs {
    #[command(flatten)]
    pub place: MemberArgs,

    /// The data directory to create; it may exist if it has no member
    pub to: PathBuf,
}

fn unknown_subcommand(word: &str) -> Error {
    Error::raw(ErrorKind::InvalidSubcommand, format!("the subcommand '{word}' wasn't recognized"))
}

fn missing_subcommand() -> Error {
    Error::raw(ErrorKind::MissingSubcommand, "a subcommand is required but one was not provided")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> impl Iterator<Item = &str> {
        ["engine"].into_iter().chain(line.split(' '))
    }

    #[test]
    fn each_released_command_is_parsed_into_its_variant() {
        for (line, variant) in [
            ("info d", "Info("),
            ("check d", "Check("),
            ("dump d", "Dump("),
            ("get d k", "Get("),
            ("stats d", "Stats("),
            ("pages d", "Pages("),
            ("page d 1", "Page("),
            ("map d", "Map("),
            ("wal verify d", "Wal("),
            ("backup d f", "Backup("),
            ("restore f d", "Restore("),
            ("scrub d", "Scrub("),
            ("defrag d t --format 1", "Defrag("),
            ("export d", "Export("),
            ("import f d", "Import("),
            ("bench d", "Bench("),
            ("surgery previous-slot d t --i-accept-data-loss", "Surgery(PreviousSlot("),
            ("surgery rebuild-space-map d t --i-accept-data-loss", "Surgery(RebuildSpaceMap("),
            ("surgery cut-wal d t --i-accept-data-loss", "Surgery(CutWal("),
        ] {
            let cli = Cli::try_parse_from(words(line)).expect(line);
            assert!(format!("{:?}", cli.command).starts_with(variant), "{line}: {cli:?}");
        }
    }

    #[test]
    fn an_update_keeps_the_arguments_of_the_same_command_and_replaces_another() {
        let mut cli = Cli::try_parse_from(words("scrub d --rate 5")).expect("a valid line");
        cli.try_update_from(words("scrub other --json")).expect("a valid line");
        assert!(matches!(cli, Cli { command: Command::Scrub(ScrubArgs { rate: Some(5), .. }), json: true }));
        cli.try_update_from(words("info d")).expect("a valid line");
        assert!(matches!(cli.command, Command::Info(_)));
    }
}

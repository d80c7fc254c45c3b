// SPDX-License-Identifier: Apache-2.0
//! The tool `engine` as a library: takes a command line, returns an exit code.
//!
//! Owns      the choice of the command, and the exit code for its outcome.
//! Holds     1. the exit code is 0 for intact, 1 for corruption found, 2 for "could not read", 64 for an invalid
//!              command line, and never anything else unless a signal ends the command;
//!           2. results go to standard output, all else to standard error.
//! Never     writes below a directory that it only looks at.

pub mod bytes;
pub mod cli;
mod commands;
mod copy;
mod interrupt;
mod member_paths;
mod outcome;
mod output;
mod owner;
mod partial;
mod spool;
mod store_kind;
mod target;
pub mod tasks;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use clap::Parser as _;
use clap::error::ErrorKind;

use cli::{Cli, Command, SurgeryCommand, WalCommand};
use commands::restore::RestoreRequest;
use outcome::{Failure, Outcome, Soundness};
use output::Output;

/// Runs the command in `words`. The first word is the binary's own name.
pub fn run(words: impl IntoIterator<Item = OsString>) -> ExitCode {
    let cli = match Cli::try_parse_from(words) {
        Ok(cli) => cli,
        Err(error) => return print_usage_error(&error),
    };
    let mut output = Output::new(cli.json);
    let makes_files = makes_files(&cli.command);
    let ready = if makes_files { interrupt::handle_signals() } else { Ok(()) };
    let done = ready.and_then(|()| command(&cli.command, &mut output));
    // Flush first, so that earlier output comes before an error.
    let failure = match (done, output.flush()) {
        (Ok(soundness), Ok(())) => return soundness.exit_code(),
        (_, Err(Failure::OutputClosed)) => Failure::OutputClosed,
        (Err(failure), _) | (Ok(_), Err(failure)) => failure,
    };
    failure.print();
    if makes_files && matches!(failure, Failure::Damage(_) | Failure::Unable(_) | Failure::Backup(_)) {
        eprintln!("engine: {}", interrupt::line_after_failure());
    }
    failure.exit_code()
}

fn makes_files(command: &Command) -> bool {
    match command {
        Command::Backup(_) | Command::Restore(_) | Command::Defrag(_) => true,
        Command::Import(_) | Command::Surgery(_) => true,
        Command::Export(args) => commands::export::file_of(args).is_some(),
        _ => false,
    }
}

/// Returns the store of a command that walks trees without reading keys.
fn walked_store(command: &Command) -> Option<&Path> {
    match command {
        Command::Check(args) => Some(&args.place.dir),
        Command::Pages(args) => Some(&args.store.dir),
        Command::Page(args) => Some(&args.store.dir),
        Command::Map(args) => Some(&args.store.dir),
        _ => None,
    }
}

fn command(command: &Command, output: &mut Output) -> Outcome {
    if let Some(dir) = walked_store(command) {
        commands::check::refuse_unknown_trees(dir)?;
    }
    match command {
        Command::Info(paths) => commands::info::run(paths, output),
        Command::Check(args) => commands::check::run(args, output),
        Command::Dump(args) => commands::dump::run(args, output),
        Command::Get(args) => commands::get::run(args, output),
        Command::Stats(args) => commands::stats::run(args, output),
        Command::Pages(args) => commands::pages::run(args, output),
        Command::Page(args) => commands::page::run(args, output),
        Command::Map(args) => commands::map::run(args, output),
        Command::Wal(WalCommand::Dump(args)) => commands::wal::dump(args, output),
        Command::Wal(WalCommand::Verify(paths)) => commands::wal::verify(paths, output),
        Command::Backup(args) => commands::backup::run(args, output),
        Command::Restore(args) => restore(args, output),
        Command::Scrub(args) => commands::scrub::run(args, output),
        Command::Defrag(args) => commands::defrag::run(args, output),
        Command::Export(args) => commands::export::run(args, output),
        Command::Import(args) => commands::import::run(args, output),
        Command::Bench(args) => commands::bench::run(args, output),
        Command::Surgery(SurgeryCommand::PreviousSlot(args)) => {
            commands::surgery::previous_slot(args, output)
        }
        Command::Surgery(SurgeryCommand::RebuildSpaceMap(args)) => {
            commands::surgery::rebuild_map(args, output)
        }
        Command::Surgery(SurgeryCommand::CutWal(args)) => commands::surgery::cut_wal(args, output),
        Command::Surgery(SurgeryCommand::Salvage(args)) => commands::salvage::run(args, output),
    }
}

fn restore(args: &cli::RestoreCommandArgs, output: &mut Output) -> Outcome {
    let accepted = commands::restore::loss_names(&args.accept_loss)?;
    let request = RestoreRequest { accepted, ..RestoreRequest::of_backup(args.member.clone()) };
    commands::restore::restore(request)?.print(output)?;
    Ok(Soundness::Sound)
}

/// Prints help and version as results. Everything else is a wrong command line.
fn print_usage_error(error: &clap::Error) -> ExitCode {
    let is_help = matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion);
    let printed = error.print();
    match (is_help, printed) {
        (true, Ok(())) => ExitCode::SUCCESS,
        (true, Err(error)) => {
            let failure = output::write_failure(&error);
            failure.print();
            failure.exit_code()
        }
        (false, _) => ExitCode::from(outcome::WRONG_USAGE),
    }
}

// SPDX-License-Identifier: Apache-2.0
//! `cairn init`, `join`, `token` and `dev`: a cluster with one command on each machine.
//!
//! Holds     each step finds out whether it is done already, so the same command continues an interrupted one.
//! Never     is the member: that is another process, which keeps running after `init` and `join`.

mod address;
mod admission;
mod backups;
mod ca_choice;
mod cluster;
mod config_file;
mod dev;
mod error;
mod flags;
mod init;
mod join;
mod machine;
mod old_cluster;
mod rebuild;
mod relocate;
mod service;
mod settings;
mod source;
mod stores;
mod summary;
mod tokens;
mod trust;

use cairn_host::process::exit::ExitStatus;
use clap::Parser as _;
use error::SetupError;
use flags::SetupCommand;

/// Returns whether this first argument of `cairn` names one of these commands.
pub fn is_command(word: &str) -> bool {
    matches!(
        word,
        "init" | "join" | "token" | "dev" | flags::DEV_MEMBER_COMMAND | flags::BACKGROUND_MEMBER_COMMAND
    )
}

/// Runs a command. `arguments` begin with its name.
pub fn run(arguments: &[String]) -> ExitStatus {
    let command =
        match SetupCommand::try_parse_from(["cairn"].into_iter().chain(arguments.iter().map(String::as_str)))
        {
            Ok(command) => command,
            Err(error) => {
                // Nobody hears of a closed output.
                drop(error.print());
                return if error.use_stderr() { ExitStatus::Usage } else { ExitStatus::Done };
            }
        };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(SetupError::io("start"));
    match runtime.and_then(|runtime| runtime.block_on(execute(command))) {
        Ok(()) => ExitStatus::Done,
        Err(error) => {
            eprintln!("cairn {}: {error}", arguments.first().map_or("", String::as_str));
            ExitStatus::Refused
        }
    }
}

async fn execute(command: SetupCommand) -> Result<(), SetupError> {
    match command {
        SetupCommand::Init(flags) => init::run(&flags).await,
        SetupCommand::Join(flags) => join::run(&flags).await,
        SetupCommand::Token(flags) => tokens::run(&flags),
        SetupCommand::Dev { members, json } => dev::run(members.into(), json).await,
        SetupCommand::DevMember { parent, arguments } => Err(dev::become_member(parent, &arguments)),
        SetupCommand::BackgroundMember { dir } => {
            Err(SetupError::io("start the member")(service::become_member(&dir)))
        }
    }
}

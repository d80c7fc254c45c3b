// SPDX-License-Identifier: Apache-2.0
//! `backup`: saves snapshots or a continuous backup, and lists or verifies either.
//!
//! Owns      which of these a command line means, and which flags fit each.
//! Holds     `backup verify $EMPTY` saves nothing. With a flag for saving, or a directory of that name, one argument
//!           is the target, as in the first release.
//! Never     ignores a flag that does not fit.

mod content;
mod continuous;
mod directory;
mod list;
mod metrics;
mod retention;
mod snapshots;
pub(super) mod source;
mod verify;

use super::{CommandAction, CommandSpec, Invocation};
use crate::{
    failure::{Failure, Outcome},
    flags::{FlagSpec, duration, joined, number, switch, text},
    json::Object,
    report::{EventReporter, JSON},
};
use cairn_backup::storage::is_url;
use cairn_insight::ChangesRequest;
use source::READ_FLAGS;
use std::path::Path;

const SAVE_FLAGS: &[FlagSpec] = &[
    switch("continuous", "Keep running, and back up every change within seconds"),
    number("keep", "0", "Backups to retain; continuous: daily base backups (default: all)"),
    duration("keep-for", "0", "Retention period, such as 7d: delete older backups (default: none)"),
    text("listen-metrics", "", "With --every or --continuous: serve /metrics at this HOST:PORT"),
    text("metrics-file", "", "Write the metrics to this file after each attempt"),
];
const SNAPSHOT_FLAGS: &[FlagSpec] =
    &[duration("every", "0", "Keep running, and save a snapshot at this interval")];
const FORGET: FlagSpec = switch("forget", "Make the cluster stop expecting a continuous backup");
const VERIFY_FLAGS: &[FlagSpec] = &joined::<5>(verify::FLAGS, READ_FLAGS);

pub(super) const COMMAND: CommandSpec = CommandSpec {
    name: "backup",
    arguments: "<directory> [options]
       cairnctl backup <directory or s3://BUCKET/PREFIX> --continuous [options]
       cairnctl backup list|verify <file, directory or s3://BUCKET/PREFIX> [options]
       cairnctl backup --forget",
    about: "Saves verified snapshots to a directory, or a continuous backup there or to S3",
    flags: &joined::<20>(
        &joined::<6>(SNAPSHOT_FLAGS, SAVE_FLAGS),
        &joined::<14>(&joined::<12>(continuous::FLAGS, VERIFY_FLAGS), &[FORGET, JSON]),
    ),
    run: CommandAction::Leaf(|call| Box::pin(backup(call))),
};

async fn backup(call: Invocation) -> Outcome {
    let check_flags = |usage: &str, fitting: &[&[FlagSpec]]| {
        let fits = |name: &str| name == JSON.name || fitting.concat().iter().any(|flag| flag.name == name);
        match COMMAND.flags.iter().find(|flag| call.values.is_set(flag.name) && !fits(flag.name)) {
            Some(flag) => Err(Failure::arguments(format!("--{} is no flag of {usage}", flag.name))),
            None => Ok(()),
        }
    };
    match call.arguments.as_slice() {
        [] if call.values.switch(FORGET.name) => {
            check_flags("`backup --forget`", &[&[FORGET]])?;
            forget(&call).await
        }
        [verb, address] if verb == "list" => {
            check_flags("`backup list`", &[])?;
            list::run(&call, address).await
        }
        [verb, address] if verb == "verify" => {
            check_flags("`backup verify`", &[VERIFY_FLAGS])?;
            verify::run(&call, address).await
        }
        [address] if call.values.switch("continuous") => {
            check_flags("a backup with --continuous", &[SAVE_FLAGS, continuous::FLAGS])?;
            continuous::run(&call, address).await
        }
        [word] if is_forgotten_target(&call, word) => Err(Failure::arguments(format!(
            "name a target, as in `backup list TARGET` or `backup verify TARGET`; to save to a directory of this \
             name, write ./{word}"
        ))),
        [address] if is_url(address) => {
            Err(Failure::arguments(format!("a backup to {address} needs --continuous")))
        }
        _ => {
            check_flags("a backup without --continuous", &[SAVE_FLAGS, SNAPSHOT_FLAGS])?;
            snapshots::run(&call).await
        }
    }
}

/// Returns whether the only argument is more likely a subcommand than a directory.
fn is_forgotten_target(call: &Invocation, word: &str) -> bool {
    let saves = SAVE_FLAGS.iter().chain(SNAPSHOT_FLAGS).any(|flag| call.values.is_set(flag.name));
    ["list", "verify", "status"].contains(&word) && !saves && !Path::new(word).is_dir()
}

async fn forget(call: &Invocation) -> Outcome {
    let report = EventReporter::new(&call.values)?;
    let client = call.client().await?;
    let response = client
        .soon(client.history().changes(ChangesRequest { forgets_backup: true, ..Default::default() }))
        .await?;
    if response.history_id.is_none() {
        return Err(Failure::error(
            "this server is an older Cairn: it forgets a backup by itself, after a day",
        ));
    }
    report.event(
        "forgotten",
        Object::new(),
        "The cluster expects no continuous backup, until one calls again.",
    )
}

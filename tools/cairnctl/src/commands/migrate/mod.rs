// SPDX-License-Identifier: Apache-2.0
//! `migrate`: moves the data of etcd to Cairn.
//!
//! Owns      the commands and their flags.
//! Never     does their work.

mod audit;
mod copy;
mod cut_over;
mod ending;
mod fence;
mod follow;
mod live;
mod sides;
mod spool;
mod target;
mod verify;

use super::{Command, Run, restore};
use crate::{
    flags::{Flag, duration, joined, number, switch, text},
    report::JSON,
};

const LIVE: &[Flag] = &[
    switch("cut-over", "Fence the source, compare both sides, and open Cairn for writes"),
    switch("writers-stopped", "With --cut-over: raise no fence, because you have stopped all writers"),
    duration(
        "quiet-for",
        "500ms",
        "With --cut-over: first wait until the source has had no write for this long",
    ),
    switch("fence", "With --cut-over: fence the source by its alarm CORRUPT, as is the default"),
    switch("compare-keys", "With --cut-over: compare key by key instead of by HashKV"),
    switch(
        "compare-after",
        "With --cut-over: shorten the pause by making the last comparison after the opening",
    ),
    duration("retry-for", "10m", "Give up after one side has failed for this long"),
    text("work-dir", ".", "Directory with room for one snapshot and the writes during its copy"),
];

const VERIFY: &[Flag] = &[
    number("rev", "0", "Compare only keys and history, at this revision (default: everything, as it is now)"),
    number("limit", "10", "How many differences to name"),
    switch("skip-passwords", "Do not compare passwords, which takes a snapshot of each side"),
    text("work-dir", ".", "Directory with room for one snapshot"),
];

pub const COMMANDS: &[Command] = &[
    restore::FROM_DATA_DIR,
    super::offline::STORAGE,
    Command {
        name: "live",
        arguments: "--from {etcd} --to {Cairn} [--cut-over] [options]",
        about: "Copies a running etcd into an empty Cairn cluster, and follows it until the cut-over",
        flags: &joined::<17>(sides::FLAGS, LIVE),
        run: Run::Leaf(|call| Box::pin(live::live(call))),
    },
    Command {
        name: "verify",
        arguments: "--from {endpoints} --to {endpoints} [options]",
        about: "Compares two clusters, and names the first differences (exit status 7)",
        flags: &joined::<13>(sides::FLAGS, VERIFY),
        run: Run::Leaf(|call| Box::pin(verify::verify(call))),
    },
    Command {
        name: "force-open",
        arguments: "",
        about: "Opens Cairn for writes without a comparison, when the source is lost for good",
        flags: &[JSON],
        run: Run::Leaf(|call| Box::pin(live::force_open(call))),
    },
];

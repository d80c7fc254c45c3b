// SPDX-License-Identifier: Apache-2.0
//! `migrate`: moves the data of etcd to Cairn.
//!
//! Owns      the commands and their flags.
//! Never     does their work.

mod copy;
mod cut_over;
mod follow;
mod live;
mod sides;
mod target;
mod verify;

use super::{Command, Run, restore};
use crate::{
    flags::{Flag, duration, joined, number, switch, text},
    report::JSON,
};

const LIVE: &[Flag] = &[
    switch("cut-over", "Wait until the source is quiet, compare both sides, and open Cairn for writes"),
    duration("quiet-for", "500ms", "With --cut-over: how long the source must have had no write"),
    switch(
        "fence",
        "With --cut-over: do not wait, but stop the source's writes by raising its alarm CORRUPT",
    ),
    switch("compare-keys", "With --cut-over: compare key by key instead of by HashKV"),
    switch(
        "compare-after",
        "With --cut-over: shorten the pause by making the last comparison after the opening",
    ),
    duration("retry-for", "10m", "Give up after one side has failed for this long"),
    text("work-dir", ".", "Directory with room for one snapshot of the source"),
];

const VERIFY: &[Flag] = &[
    number("rev", "0", "Compare only keys and history, at this revision (default: everything, as it is now)"),
    number("limit", "10", "How many differences to name"),
];

pub const COMMANDS: &[Command] = &[
    restore::FROM_DATA_DIR,
    super::offline::STORAGE,
    Command {
        name: "live",
        arguments: "--from {etcd} --to {Cairn} [--cut-over] [options]",
        about: "Copies a running etcd into an empty Cairn cluster, and follows it until the cut-over",
        flags: &joined::<16>(sides::FLAGS, LIVE),
        run: Run::Leaf(|call| Box::pin(live::live(call))),
    },
    Command {
        name: "verify",
        arguments: "--from {endpoints} --to {endpoints} [options]",
        about: "Compares two clusters, and names the first differences (exit status 7)",
        flags: &joined::<11>(sides::FLAGS, VERIFY),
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

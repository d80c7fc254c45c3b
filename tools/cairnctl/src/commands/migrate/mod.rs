// SPDX-License-Identifier: Apache-2.0
//! `migrate`: moves the data of etcd to Cairn, and back.

mod abort;
mod audit;
mod copy;
mod cut_over;
mod fence;
mod follow;
mod live;
mod sides;
mod spool;
mod target;
mod to_etcd;
mod verify;

use super::{CommandAction, CommandSpec};
use crate::{
    flags::{FlagSpec, duration, joined, number, switch, text},
    report::JSON,
};

const LIVE: &[FlagSpec] = &[
    switch("cut-over", "Fence the source, compare both sides, and open Cairn for writes"),
    switch("writers-stopped", "With --cut-over: do not fence the source; you have stopped all writers"),
    duration(
        "quiet-for",
        "500ms",
        "With --cut-over: first wait until the source has had no write for this long",
    ),
    switch("fence", "With --cut-over: fence the source with a CORRUPT alarm (the default)"),
    switch("compare-keys", "With --cut-over: compare key by key instead of by HashKV"),
    switch(
        "compare-after",
        "With --cut-over: shorten the write pause by comparing again only after Cairn opens",
    ),
    duration("retry-for", "10m", "Give up after retrying the source or the target for this long"),
    text("work-dir", ".", "Scratch directory for one snapshot and the writes made while it is copied"),
];

const VERIFY: &[FlagSpec] = &[
    number("rev", "0", "Compare only keys and history, at this revision (default: everything, as it is now)"),
    number("limit", "10", "Maximum number of differences to list"),
    switch("skip-passwords", "Skip the password comparison, which needs a snapshot of each cluster"),
    text("work-dir", ".", "Scratch directory with space for one snapshot"),
];

pub(super) const COMMANDS: &[CommandSpec] = &[
    super::offline::STORAGE,
    CommandSpec {
        name: "live",
        arguments: "--from {etcd} --to {Cairn} [--cut-over] [options]",
        about: "Copies a running etcd into an empty Cairn cluster, and follows it until the cut-over",
        flags: &joined::<17>(sides::FLAGS, LIVE),
        run: CommandAction::Leaf(|call| Box::pin(live::live(call))),
    },
    CommandSpec {
        name: "verify",
        arguments: "--from {endpoints} --to {endpoints} [options]",
        about: "Compares two clusters, and lists the first differences (exit code 7)",
        flags: &joined::<13>(sides::FLAGS, VERIFY),
        run: CommandAction::Leaf(|call| Box::pin(verify::verify(call))),
    },
    CommandSpec {
        name: "force-open",
        arguments: "",
        about: "Opens Cairn for writes without a comparison, if the source is permanently lost",
        flags: &[JSON],
        run: CommandAction::Leaf(|call| Box::pin(live::force_open(call))),
    },
    CommandSpec {
        name: "to-etcd",
        arguments: "<new directory>",
        about: "Stops writes to Cairn, and creates an etcd data directory for each member",
        flags: &[JSON],
        run: CommandAction::Leaf(|call| Box::pin(to_etcd::to_etcd(call))),
    },
];

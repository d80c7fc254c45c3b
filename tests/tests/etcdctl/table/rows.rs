// SPDX-License-Identifier: Apache-2.0
//! The rows of the table, and the list of commands that a tool's help gives.
//!
//! Owns      which commands talk to a cluster, and when each one runs.
//! Holds     a command of the help has a row, or stands in [`LOCAL`].

use std::collections::BTreeSet;
use std::path::Path;
use std::pin::Pin;
use std::time::Instant;

use cairn_tests::cluster::HUNG;

use super::attempt::Attempt;
use super::{lasting, operator, short, users};
use crate::etcdctl::process::{Outcome, Process};

/// Commands that talk to no cluster.
const LOCAL: &[&str] = &["completion", "help", "options", "snapshot restore", "snapshot status", "version"];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    /// Runs during the fault, beside other tries.
    Short,
    /// Like `Short`, but only one try of this kind runs at a time.
    InTurn,
    /// Begins before the fault, and must go on through it.
    Lasting,
    /// Runs during the fault, with no other try beside it. Only the full run has the time for that.
    Alone,
    /// Like `Lasting`, but its load would disturb other rows. It gets another cluster, in the full run only.
    Load,
}

type Steps<'a> = Pin<Box<dyn Future<Output = Outcome> + Send + 'a>>;

pub(super) struct Row {
    /// The command. Words after a comma tell rows of one command apart.
    pub name: &'static str,
    pub kind: Kind,
    pub run: fn(&mut Attempt) -> Steps<'_>,
}

impl Row {
    pub(super) fn command(&self) -> &'static str {
        self.name.split_once(',').map_or(self.name, |(command, _)| command)
    }
}

macro_rules! row {
    ($name:literal, $kind:ident, $run:path) => {
        Row { name: $name, kind: Kind::$kind, run: |attempt| Box::pin($run(attempt)) }
    };
}

pub(super) const ROWS: &[Row] = &[
    row!("get", Short, short::get),
    row!("put", Short, short::put),
    row!("del", Short, short::del),
    row!("txn", Short, short::txn),
    row!("txn, slow input", Lasting, lasting::txn),
    row!("compaction", InTurn, short::compaction),
    row!("watch", Lasting, lasting::watch),
    row!("lease grant", Short, short::lease_grant),
    row!("lease revoke", Short, short::lease_revoke),
    row!("lease timetolive", Short, short::lease_time_to_live),
    row!("lease list", Short, short::lease_list),
    row!("lease keep-alive", Lasting, lasting::keep_alive),
    row!("lease keep-alive, once", Short, short::keep_alive_once),
    row!("lock, free", Short, short::lock),
    row!("lock, holder", Lasting, lasting::lock_holder),
    row!("lock, waiter", Lasting, lasting::lock_waiter),
    row!("elect, two candidates", Lasting, lasting::elect),
    row!("elect, listener", Lasting, lasting::listen),
    row!("make-mirror", Lasting, lasting::mirror),
    row!("member list", Short, operator::member_list),
    row!("member add", InTurn, operator::member_add),
    row!("member update", InTurn, operator::member_update),
    row!("member remove", InTurn, operator::member_remove),
    row!("member promote", Alone, operator::member_promote),
    row!("move-leader", Alone, operator::move_leader),
    row!("endpoint health", Short, operator::endpoint_health),
    row!("endpoint status", Short, operator::endpoint_status),
    row!("endpoint hashkv", Short, operator::endpoint_hash),
    row!("defrag", Short, operator::defrag),
    row!("snapshot save", Short, operator::snapshot_save),
    row!("alarm list", Alone, operator::alarm_list),
    row!("alarm disarm", Alone, operator::alarm_disarm),
    row!("downgrade validate", Short, operator::downgrade_validate),
    row!("downgrade enable", Alone, operator::downgrade_enable),
    row!("downgrade cancel", Alone, operator::downgrade_cancel),
    row!("auth status", Short, users::auth_status),
    row!("auth enable", Alone, users::auth_enable),
    row!("auth disable", Alone, users::auth_disable),
    row!("user add", Short, users::user_add),
    row!("user delete", Short, users::user_delete),
    row!("user get", Short, users::user_get),
    row!("user list", Short, users::user_list),
    row!("user passwd", Short, users::user_passwd),
    row!("user grant-role", Short, users::user_grant_role),
    row!("user revoke-role", Short, users::user_revoke_role),
    row!("role add", Short, users::role_add),
    row!("role delete", Short, users::role_delete),
    row!("role get", Short, users::role_get),
    row!("role list", Short, users::role_list),
    row!("role grant-permission", Short, users::role_grant_permission),
    row!("role revoke-permission", Short, users::role_revoke_permission),
    row!("check perf", Load, lasting::check_perf),
    row!("check datascale", Load, lasting::check_data_scale),
];

/// Returns the commands of a tool's help that talk to a cluster.
///
/// # Panics
/// If one of them has no row.
pub(super) async fn commands_of(tool: &Path) -> BTreeSet<String> {
    let mut commands = BTreeSet::new();
    let mut pending = vec![String::new()];
    while let Some(command) = pending.pop() {
        if ROWS.iter().any(|row| row.command() == command) {
            commands.insert(command);
        } else if !LOCAL.contains(&command.as_str()) {
            let help = Process::start(tool, command.split_whitespace().chain(["--help"]));
            let help = help.succeeded(Instant::now() + HUNG).await.expect("the tool prints its help");
            let below = subcommands(&help);
            assert!(!below.is_empty(), "`{command}` of {} has no row:\n{help}", tool.display());
            pending.extend(below.iter().map(|name| format!("{command} {name}").trim().to_owned()));
        }
    }
    commands
}

/// Returns the names in those sections of a help text whose heading ends with "commands".
fn subcommands(help: &str) -> Vec<&str> {
    let mut names = Vec::new();
    let mut listed = false;
    for line in help.lines().filter(|line| !line.trim().is_empty()) {
        if !line.starts_with([' ', '\t']) {
            listed = line.trim_end_matches(':').to_lowercase().ends_with("commands");
        } else if listed && !line.starts_with("   ") {
            let line = line.trim_start();
            // Version 3.5 prints whole commands before a tab. Others print one word.
            names.extend(line.split(if line.contains('\t') { '\t' } else { ' ' }).next());
        }
    }
    names
}

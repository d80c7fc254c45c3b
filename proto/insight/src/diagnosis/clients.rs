// SPDX-License-Identifier: Apache-2.0
//! Findings about clients: a flood, a watcher that lags, and requests that the audit log has missed.
//!
//! Holds     a client is not blamed only because it is the largest: many clusters have just one.

use super::{Finding, Severity};
use crate::{ClusterFacts, LoadRow, MemberFacts};
use cairn_common::{
    syntax::format_size,
    text::{counted, grouped, rounded, span},
};

/// A client floods if it has this share of the load, and passes one of the three limits below.
const FLOOD_PERCENT_MIN: u32 = 50;
const FLOOD_IN_FLIGHT: f64 = 100.0;
const FLOOD_REQUESTS_PER_SECOND: f64 = 20_000.0;
const FLOOD_BYTES_PER_SECOND: f64 = 100e6;
/// A watcher must have lagged at the end of this many periods in a row.
const LAGGING_PERIODS_MIN: usize = 2;
/// A watcher whose client reads may be this far behind.
const LAG_REVISIONS_MAX: u64 = 10_000;

// finding: flooding-client | Warning | One user or address causes at least half of the load, and has 100 requests in
//     flight, 20,000 requests per second or 100 MB per second.
/// `is_held_up` says that requests wait for another reason.
pub(super) fn flood(facts: &ClusterFacts, is_held_up: bool) -> Option<Finding> {
    let load = facts.load.as_ref()?;
    let dominates = |row: &&LoadRow| load.percent_of(row) >= FLOOD_PERCENT_MIN;
    let floods = |row: &&LoadRow| {
        let piles_up = row.in_flight >= FLOOD_IN_FLIGHT && !is_held_up;
        piles_up
            || row.requests_per_second >= FLOOD_REQUESTS_PER_SECOND
            || row.bytes_per_second >= FLOOD_BYTES_PER_SECOND
    };
    let [user, address] =
        [&load.users, &load.addresses].map(|rows| rows.first().filter(dominates).filter(floods));
    let user = user.filter(|user| !user.name.is_empty());
    let row = user.or(address)?;
    let (who, step) = match user {
        Some(user) => {
            (format!("user {}", user.name), "Slow that client down, or see `cairnctl limit --help`.")
        }
        None => {
            (format!("a client at {}", row.name), "Slow that client down. `cairnctl top` shows what it does.")
        }
    };
    let cause = format!("{who} floods the cluster with {} % of the load.", load.percent_of(row));
    let finding = Finding::new("flooding-client", Severity::Warning, cause).then(step).measured(format!(
        "{} requests and {} a second, {} at a time, over {}",
        rounded(row.requests_per_second),
        format_size(row.bytes_per_second as u64),
        rounded(row.in_flight),
        span(load.seconds * 1000.0)
    ));
    let prefixes = load.telling_prefixes();
    let heaviest = [("address", &load.addresses), ("method", &load.methods), ("prefix", &prefixes)];
    Some(heaviest.into_iter().fold(finding, |finding, (what, rows)| {
        match rows.first().filter(dominates).filter(|other| *other != row) {
            Some(row) => finding.measured(format!(
                "{} % of the load has the {what} {}",
                load.percent_of(row),
                row.name
            )),
            None => finding,
        }
    }))
}

// finding: lagging-watcher | Warning | Watchers have lagged for 4 s, and one of them is not being read or is over
//     10,000 revisions behind.
pub(super) fn lagging_watcher(member: &MemberFacts) -> Option<Finding> {
    let periods = member.history.iter().rev().take_while(|sample| sample.lagging_watchers > 0);
    let lagging = periods.clone().next()?.lagging_watchers;
    let lagged_ms = periods.clone().map(|sample| sample.seconds * 1000.0).sum();
    if periods.count() < LAGGING_PERIODS_MIN {
        return None;
    }
    let mut watchers = member.lagging_watchers.iter();
    let watcher = watchers.find(|watcher| watcher.is_unread || watcher.lag_revisions > LAG_REVISIONS_MAX)?;
    let who = match watcher.user.as_str() {
        "" => format!("the client at {}", watcher.address),
        user => format!("user {user} at {}", watcher.address),
    };
    let (reason, step) = match watcher.is_unread {
        true => (format!("{who} reads too slowly"), format!("Mend or restart {who}.")),
        false => (format!("{} is reading the history for {who}", member.name), "Let it catch up.".to_owned()),
    };
    let cause =
        format!("a watcher of {} is {} behind.", watcher.key, counted(watcher.lag_revisions, "revision"));
    let finding = Finding::new("lagging-watcher", Severity::Warning, cause).measured(reason).measured(
        format!("watchers have lagged on {} for {}, now {}", member.name, span(lagged_ms), grouped(lagging)),
    );
    Some(finding.then(format!("{step} A compaction past its revision ends its watch.")))
}

// finding: audit-drops | Warning | The [audit log](audit.md#slow-or-full-disk) has dropped records in the last 30 s.
pub(super) fn dropped_audit_lines(member: &MemberFacts) -> Option<Finding> {
    let recent = member.recent();
    (recent.dropped_audit_lines > 0).then(|| {
        Finding::new(
            "audit-drops",
            Severity::Warning,
            format!("the audit log of {} loses lines.", member.name),
        )
        .measured(format!(
            "{} in {}",
            counted(recent.dropped_audit_lines, "line"),
            span(recent.seconds * 1000.0)
        ))
        .then("Give the file a faster disk with room, log less, or set --audit-log-blocking.")
    })
}

// finding: audit-closed | Warning | A member cannot open the audit log that the cluster setting names.
pub(super) fn closed_audit_log(member: &MemberFacts) -> Option<Finding> {
    if member.audit_error.is_empty() {
        return None;
    }
    let cause = format!("{} serves without the audit log that the cluster asks for.", member.name);
    let finding = Finding::new("audit-closed", Severity::Warning, cause).measured(&member.audit_error);
    Some(finding.then("Fix the cause and restart that member, or set audit-log to another name."))
}

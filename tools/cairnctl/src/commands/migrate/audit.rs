// SPDX-License-Identifier: Apache-2.0
//! Finds out whether an open Cairn lacks anything that the source has acknowledged.
//!
//! Owns      the comparisons after the opening, when Cairn has writes and compactions of its own.
//! Holds     1. nothing is missing if Cairn's history contains the source's, up to the source's last write;
//!           2. the end of a lease at the source is no write: Cairn has the lease, and ends it by itself;
//!           3. what cannot be compared any more is named.
//! Never     changes either side.

use super::{
    copy,
    fence::{self, fence_id},
    live::MigrationContext,
    sides::{at_source, at_target},
    target::TargetCluster,
};
use crate::{
    connect::Client,
    failure::{Failure, FailureCode, Outcome},
    json::Object,
    pairs::{PairPager, everything},
    source,
};
use cairn_proto::errors;
use std::collections::BTreeSet;

/// What Cairn had when it opened.
pub(crate) struct StateAtOpen {
    pub revision: i64,
    /// Whether authentication was on, and its revision.
    pub auth: (bool, u64),
    pub leases: BTreeSet<i64>,
    pub fenced: bool,
}

/// How both sides were found equal.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum EqualityProof {
    Hashes,
    Keys,
    /// Cairn has compacted the revision. All keys are equal, apart from these many that it has changed or lacks.
    OldKeys {
        others: u64,
    },
}

impl EqualityProof {
    pub(super) fn subject(self) -> &'static str {
        match self {
            EqualityProof::Hashes => "hashes",
            EqualityProof::Keys | EqualityProof::OldKeys { others: 0 } => "keys",
            EqualityProof::OldKeys { .. } => "keys that Cairn has not changed since",
        }
    }
}

fn different(text: impl Into<String>) -> Failure {
    Failure::new(FailureCode::Different, text)
}

fn late_writes(revision: i64) -> Failure {
    different(format!("the source took writes after revision {revision}, and Cairn lacks them"))
}

fn late_users() -> Failure {
    different("users or roles changed at the source, and Cairn lacks that change")
}

/// Checks that the source has taken no write since the opening.
pub(crate) async fn check_source(
    context: &MigrationContext<'_>,
    source: &Client,
    opening: &StateAtOpen,
) -> Outcome {
    if source::last_write(source, opening.revision).await? > opening.revision {
        return Err(late_writes(opening.revision));
    }
    if !source::lease_ids(source).await?.is_subset(&opening.leases) {
        return Err(different("the source granted a lease after the opening, and Cairn lacks it"));
    }
    if auth_state(context, source).await?.is_some_and(|auth| auth != opening.auth) {
        return Err(late_users());
    }
    if opening.fenced && !fence::holds(source).await? {
        return Err(Failure::error("somebody has lifted the fence, so the source takes writes again"));
    }
    Ok(())
}

/// Returns whether authentication is on at the source, and its revision. etcd 3.4 exposes that only in a snapshot,
/// which is not worth fetching if it has no users or roles.
async fn auth_state(context: &MigrationContext<'_>, source: &Client) -> Outcome<Option<(bool, u64)>> {
    match source::auth_state(source).await? {
        None if source::has_users_or_roles(source).await? => {
            let users = copy::users(source, context.work_dir).await?;
            Ok(Some((users.enabled, users.revision)))
        }
        state => Ok(state),
    }
}

/// Compares both sides at a revision that Cairn may have passed, or even compacted.
pub(super) async fn compare(
    source: &Client,
    target: &Client,
    revision: i64,
    by_keys: bool,
) -> Outcome<EqualityProof> {
    let differ = || different(format!("source and target differ at revision {revision}"));
    if !by_keys {
        let (from, to) =
            tokio::join!(source::readable_hash(source, revision), source::readable_hash(target, revision));
        let from = from.map_err(at_source)?;
        let to = to.map_err(at_target)?;
        // Hashes with different compact revisions cover different changes (HASH-17).
        if let Some((from_hash, from_compacted)) = from
            && let Some((to_hash, to_compacted)) = to
            && from_compacted == to_compacted
        {
            return if from_hash == to_hash { Ok(EqualityProof::Hashes) } else { Err(differ()) };
        }
    }
    let mut from = PairPager::new(source, everything(revision));
    let mut to = PairPager::new(target, everything(revision));
    match from.next_difference(&mut to).await {
        Ok(None) => return Ok(EqualityProof::Keys),
        Ok(Some(_)) => return Err(differ()),
        Err(failure) if failure.is(errors::COMPACTED) => {}
        Err(failure) => return Err(failure),
    }
    let mut from = PairPager::new(source, everything(revision));
    let mut to = PairPager::new(target, everything(0));
    let mut others = 0;
    while let Some([from, to]) = from.next_difference(&mut to).await? {
        if to.is_some_and(|pair| pair.mod_revision <= revision) {
            return Err(differ());
        }
        others += u64::from(from.is_some());
    }
    Ok(EqualityProof::OldKeys { others })
}

/// Compares the source with a Cairn that an earlier run has opened. Returns what Cairn is known to have.
pub(crate) async fn repeat_comparison(
    context: &MigrationContext<'_>,
    source: &Client,
    target: &TargetCluster,
    by_keys: bool,
) -> Outcome<(StateAtOpen, EqualityProof)> {
    let alarm_ids = fence::corrupt_ids(source).await.map_err(at_source)?;
    // This id is raised only before the opening. While its fence holds, the source cannot have newer keys or leases.
    let fenced = alarm_ids.contains(&fence_id(target.cluster_id().await?))
        && fence::holds(source).await.map_err(at_source)?;
    let revision = source::last_write(source, 1).await.map_err(at_source)?;
    if revision > target.mirror_status.revision {
        return Err(different(format!(
            "the source has writes up to revision {revision} that Cairn lacks: it is at {}",
            target.mirror_status.revision
        )));
    }
    let equality =
        compare(source, &target.client, revision, by_keys).await.map_err(|failure| match failure.code {
            FailureCode::Different => different(format!("{failure}: Cairn lacks writes of the source")),
            _ => failure,
        })?;
    if let EqualityProof::OldKeys { others: others @ 1.. } = equality
        && !fenced
    {
        return Err(different(format!(
            "{others} keys of the source are missing or newer in Cairn, which has compacted\n\
             revision {revision}: either Cairn's clients changed them, or Cairn lacks writes"
        )));
    }
    let leases = source::lease_ids(source).await.map_err(at_source)?;
    let gone = leases.difference(&source::lease_ids(&target.client).await.map_err(at_target)?).count();
    if gone > 0 && !fenced {
        context
            .skip("leases", &format!("{gone} of the source are not in Cairn, which may have ended them"))?;
    }
    let auth = compare_users(context, source, target).await?;
    Ok((StateAtOpen { revision, auth, leases, fenced: false }, equality))
}

/// Checks that Cairn has the source's users and roles, or later ones. Returns the source's state of authentication.
async fn compare_users(
    context: &MigrationContext<'_>,
    source: &Client,
    target: &TargetCluster,
) -> Outcome<(bool, u64)> {
    let own = target.mirror_status;
    let Some((enabled, revision)) = auth_state(context, source).await.map_err(at_source)? else {
        return Ok((false, 1));
    };
    // Switching authentication on does not raise the revision.
    let was_switched_on = revision == own.auth_revision && enabled && !own.auth_enabled;
    if revision > own.auth_revision || was_switched_on {
        return Err(late_users());
    }
    if revision < own.auth_revision {
        context.skip("users and roles", "Cairn's have changed since its opening")?;
    } else if revision > 1 {
        let from = copy::users(source, context.work_dir).await.map_err(at_source)?;
        let to = copy::users(&target.client, context.work_dir).await.map_err(at_target)?;
        if to.revision == revision && !copy::same_users(&from, &to) {
            return Err(late_users());
        }
    }
    Ok((enabled, revision))
}

pub(crate) fn report_over(context: &MigrationContext<'_>, revision: i64, equality: EqualityProof) -> Outcome {
    let fields = || Object::new().field("revision", revision);
    let text = format!("the {} are equal at revision {revision}", equality.subject());
    context.report.event("equal", fields(), &text)?;
    context.report.event("over", fields(), "the migration is over: Cairn is open")
}

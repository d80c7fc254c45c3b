// SPDX-License-Identifier: Apache-2.0
//! Joins the directories of members that are damaged in different places, for `cairnctl recover`.
//!
//! Owns      the choice of one checkpoint, its repair from the others, and each member's WAL after it.
//! Holds     1. the result lacks no live key and no entry. Whatever has no copy is named instead;
//!           2. files of clusters with different ids are never mixed.
//! Never     changes those directories, or accepts a loss: `surgery salvage` does that.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use cairn_backup::load;
use cairn_core::state::CLUSTER_ID;
use cairn_engine::inspect::{Findings, Store};
use cairn_engine::wal::{EntryPool, JoinError, LogBase, LogPart, LogSurvey};
use cairn_engine::{Db, InstallId};
use cairn_mvcc::{InspectedStore, SCHEMA, SalvagePlan, SmallTree, StoreLoss};
use cairn_proto::membershippb::Member;
use prost::Message as _;
use tempfile::TempDir;

use super::{PAGE, vfs};
use crate::bytes::escaped;
use crate::member_paths::{MemberPaths, STORE_FILE};
use crate::outcome::{Failure, Outcome};
use crate::target;
use cairn_cli::progress::{Progress, ProgressUnit};
use cairn_common::text::counted;

/// An intact checkpoint, and what each member's WAL has after it.
pub(super) struct JoinedMembers {
    pub store_file: PathBuf,
    /// The directory of that store, if it had to be rebuilt. It has no history then.
    pub rebuilt: Option<TempDir>,
    /// In the order of the members. An error says what that WAL lacks.
    pub logs: Vec<Outcome<LogPart>>,
}

/// Joins the members. A rebuilt store goes below `scratch`.
pub(super) fn join(members: &[MemberPaths], scratch: &Path) -> Outcome<JoinedMembers> {
    let mut own_stores = Vec::new();
    for member in members {
        let file = member.store_or_quarantined();
        let is_missing = !file.exists();
        own_stores.push(match Store::open_damaged(&vfs(), file, SCHEMA) {
            Err(error) if is_missing || error.is_corrupt() => None,
            opened => Some(opened?),
        });
    }
    let mut stores = Vec::from_iter(own_stores.iter().flatten());
    refuse_mixed_clusters(&stores)?;
    stores.sort_by_key(|store| std::cmp::Reverse(base_of(store).index));
    let mut pool = EntryPool::after(stores.last().map_or(0, |oldest| base_of(oldest).index));
    let read =
        |member: &MemberPaths| Ok(pool.add(&*vfs(), member.log.as_deref().expect("the caller has checked"))?);
    let surveys: Vec<Outcome<LogSurvey>> = members.iter().map(read).collect();
    if pool.has_conflict() {
        return Err(Failure::Unable(
            "the WALs have different entries in one place: name the members of one cluster".into(),
        ));
    }
    for ((member, survey), own) in members.iter().zip(&surveys).zip(&own_stores) {
        let (Ok(log), Some(dir)) = (survey, &member.log) else { continue };
        match own {
            Some(own) => refuse_foreign_log(own, log, dir)?,
            None => refuse_unknown_member(&stores, log, dir)?,
        }
    }

    // An older checkpoint is as good as the newest if it leads to the ends of as many logs.
    let ends_reached = |store: &Store| {
        surveys.iter().flatten().filter(|log| pool.complete(log, base_of(store)).is_ok()).count()
    };
    let bases =
        Vec::from_iter(stores.iter().copied().filter(|store| ends_reached(store) == ends_reached(stores[0])));
    let (store_file, base, rebuilt) = choose_store(&bases, &stores, scratch)?;
    let complete = |(survey, own): (Outcome<LogSurvey>, &Option<Store>)| {
        let part = pool.complete(&survey?, base).map_err(|error| unjoinable(error, &pool, base))?;
        match own.as_ref().map(|own| base_of(own).index) {
            Some(applied) if applied > part.last_index() => {
                Err(Failure::Damage(format!("only its damaged store has entry {applied}")))
            }
            _ => Ok(part),
        }
    };
    Ok(JoinedMembers {
        store_file,
        rebuilt,
        logs: surveys.into_iter().zip(&own_stores).map(complete).collect(),
    })
}

/// Names the newest entry that a WAL lacks, and the earlier ones that no WAL has either.
fn unjoinable(error: JoinError, pool: &EntryPool, base: LogBase) -> Failure {
    let JoinError::Missing { index, .. } = error else { return Failure::Damage(error.to_string()) };
    let describe = |run: RangeInclusive<u64>| match run.into_inner() {
        (first, last) if first == last => format!(", nor of entry {first}"),
        (first, last) => format!(", nor of the entries {first} to {last}"),
    };
    let earlier = String::from_iter(pool.missing_runs(base.index, index).into_iter().map(describe));
    Failure::Damage(format!("{error}{earlier}"))
}

/// Returns the first of `bases` that is intact, or else the first that all `stores` together can rebuild.
fn choose_store(
    bases: &[&Store],
    stores: &[&Store],
    scratch: &Path,
) -> Outcome<(PathBuf, LogBase, Option<TempDir>)> {
    for base in bases {
        match verify(base) {
            Ok(()) => return Ok((base.path().to_path_buf(), base_of(base), None)),
            Err(Failure::Damage(_)) => {}
            Err(other) => return Err(other),
        }
    }
    let mut missing = None;
    for base in bases {
        let donors = Vec::from_iter(stores.iter().copied().filter(|store| store.path() != base.path()));
        let plan = SalvagePlan::new(base, &donors)?;
        if plan.loss.is_nothing() {
            let dir = target::private_dir("joined-", scratch)?;
            load_plan(&plan, base, dir.path(), target::install()?)?;
            return Ok((dir.path().join(STORE_FILE), base_of(base), Some(dir)));
        }
        missing.get_or_insert_with(|| describe(&plan.loss));
    }
    let missing = missing.unwrap_or_else(|| "a commit slot".to_owned());
    Err(Failure::Damage(format!("no store has a readable copy of {missing}")))
}

fn describe(loss: &StoreLoss) -> String {
    let count = counted(loss.keys.len() as u64, "key");
    let keys = loss.keys.keys().take(1).map(|first| format!("{count}, from \"{}\" on", escaped(first)));
    let ranges =
        loss.key_ranges.iter().take(1).map(|keys| format!("the index from \"{}\" on", escaped(&keys.low)));
    let trees = loss.small_trees.iter().map(|tree| format!("some {}", records_of(*tree)));
    Vec::from_iter(keys.chain(ranges).chain(trees)).join(", and ")
}

/// Names the content of a small tree.
pub(crate) fn records_of(tree: SmallTree) -> &'static str {
    match tree {
        SmallTree::Lease => "leases",
        SmallTree::Alarm => "alarms",
        SmallTree::Member => "members",
        SmallTree::Auth => "users and roles",
        SmallTree::Meta => "settings, limits and revocations",
    }
}

/// Indexes and terms repeat between clusters, so only the install id shows that a WAL continues a store.
pub(crate) fn refuse_foreign_log(store: &Store, log: &LogSurvey, dir: &Path) -> Outcome<()> {
    if log.end.base.install == base_of(store).install {
        return Ok(());
    }
    Err(Failure::Unable(format!(
        "the WAL in {} was not written for {}: name that member's own WAL directory",
        dir.display(),
        store.path().display()
    )))
}

/// Checks a WAL whose own store cannot be opened.
fn refuse_unknown_member(stores: &[&Store], log: &LogSurvey, dir: &Path) -> Outcome<()> {
    let members_of =
        |store: &&Store| InspectedStore::new(store.view()).ok()?.small_scan(SmallTree::Member).ok();
    let records = stores.iter().filter_map(members_of).flatten();
    let members = Vec::from_iter(records.filter_map(|(_, value)| Member::decode(&value[..]).ok()));
    if members.is_empty() || members.iter().any(|member| member.id == log.member_id) {
        return Ok(());
    }
    Err(Failure::Unable(format!(
        "no store knows member {:x}, which wrote the WAL in {}: name the members of one cluster",
        log.member_id,
        dir.display()
    )))
}

fn refuse_mixed_clusters(stores: &[&Store]) -> Outcome<()> {
    let cluster_of = |store: &&Store| {
        let values = InspectedStore::new(store.view()).ok()?.small_scan(SmallTree::Meta).ok()?;
        values.into_iter().find(|(key, _)| key == CLUSTER_ID)
    };
    if BTreeSet::from_iter(stores.iter().filter_map(cluster_of)).len() > 1 {
        return Err(Failure::Unable(
            "the directories are of several clusters: name the members of one cluster".into(),
        ));
    }
    Ok(())
}

/// Returns the last entry that a checkpoint has.
pub(super) fn base_of(store: &Store) -> LogBase {
    let meta = &store.slot().meta;
    LogBase { index: meta.applied_index, term: meta.applied_term, install: store.superblock().install }
}

/// Reads all trees of a checkpoint, and fails with their first damage.
pub(super) fn verify(store: &Store) -> Outcome<()> {
    let mut findings = Findings::default();
    let mut progress = Progress::new("checking", ProgressUnit::Bytes, store.file_pages() * PAGE);
    for tree in store.schema() {
        store.check_tree(tree, &mut findings, &mut |extent| {
            progress.tick(u64::from(extent.npages) * PAGE);
            Ok(())
        })?;
    }
    findings.damage.first().map_or(Ok(()), |(error, _)| Err(Failure::Damage(error.to_string())))
}

/// Makes the store that `plan` has read of `base` in `dir`. Returns the leases that its keys have.
pub(crate) fn load_plan(
    plan: &SalvagePlan<'_>,
    base: &Store,
    dir: &Path,
    install: InstallId,
) -> Outcome<BTreeSet<i64>> {
    let db = Db::create(dir, SCHEMA, install, target::store_options())?;
    let total = InspectedStore::new(base.view())?.live_bytes().unsigned_abs();
    let mut progress = Progress::new("copying the keys", ProgressUnit::Bytes, total);
    let leases = plan.load(&db, &mut |bytes| {
        progress.tick(bytes);
        load::fold(&db)
    });
    let leases = leases.map_err(|error| Failure::Unable(error.to_string()))?;
    load::finish(&db)?;
    Ok(leases)
}

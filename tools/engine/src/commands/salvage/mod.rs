// SPDX-License-Identifier: Apache-2.0
//! `engine surgery salvage`: makes a new cluster from all that can be read of a damaged member, or a new `Database`
//! from a damaged one.
//!
//! Owns      the choice of the checkpoint, the use of the WAL after it, and what replaces lost records.
//! Holds     1. the result has other ids and a bumped revision, so no member or client takes it for the old cluster;
//!           2. the exit code is 0 only if nothing but history is lost;
//!           3. the result is verified, and has the report beside it, before it gets its name.
//! Never     changes the damaged member.

mod lockout;
mod report;

use std::collections::BTreeSet;
use std::path::Path;

use cairn_core::Command;
use cairn_core::founders::name_of;
use cairn_core::lessor::StoredLease;
use cairn_core::registry::REPLACED_FILE;
use cairn_core::state::lease_entry;
use cairn_engine::embedded::EmbeddedKind;
use cairn_engine::inspect::Store;
use cairn_engine::io::{ReplaceOptions, replace_file};
use cairn_engine::wal::{self, EntryPool, LogPart, Salvage};
use cairn_mvcc::{Batch, SCHEMA, SalvagePlan, SmallTree};
use cairn_proto::membershippb::Member;
use cairn_restore::BUMP_STEP;
use prost::Message as _;

use self::report::SalvageReport;
use super::founding::{ClusterPlan, REQUEST, apply_log, refound};
use super::join::{base_of, load_plan, refuse_foreign_log, verify};
use super::peers::has_other_members;
use super::requests::{RequestRow, earlier_leases, rows_of};
use super::start_flags::start_flags;
use super::surgery::LostEntries;
use super::{embedded_kind_of, vfs};
use crate::cli;
use crate::cli::SalvageArgs;
use crate::copy::StoppedMemberLock;
use crate::member_paths::MemberPaths;
use crate::outcome::{Failure, Outcome};
use crate::output::Output;
use crate::target::{self, NewDataDir, edit_store};

/// The TTL of a lease whose own record is lost. Its holder has this long to renew it.
const LOST_LEASE_TTL_S: i64 = 3_600;
const REPORT_FILE: &str = "salvage.json";

pub(crate) fn run(args: &SalvageArgs, output: &mut Output) -> Outcome {
    let paths = MemberPaths::find_damaged(&args.surgery.place)?;
    let log_dir = paths.log.clone().ok_or_else(|| {
        Failure::Unable(format!(
            "{} has no WAL: name its directory with --wal-dir, or an empty one if it is lost",
            paths.store.display()
        ))
    })?;
    if log_dir.join("wal").is_dir() || log_dir.join("member").is_dir() {
        return Err(Failure::Unable(format!(
            "{} is no WAL directory: name the one that has the .wal files",
            log_dir.display()
        )));
    }
    let _at_rest = StoppedMemberLock::acquire(&paths.store)?;
    let target = NewDataDir::begin(&args.surgery.to)?;
    let checkpoints = checkpoints(&paths)?;
    let (base, mut plan) = choose_checkpoint(&checkpoints, &log_dir)?;
    let ReadableLog { mut part, lost: lost_entries, skipped } = read_log(base, &log_dir)?;
    if plan.loss.small_trees.contains(&SmallTree::Meta) {
        // These records depend on each other.
        plan.small_records.retain(|(tree, ..)| *tree != SmallTree::Meta);
    }
    let old_members = members_in(&plan);
    let old_ids = Vec::from_iter(old_members.iter().map(|member| member.id));
    let was_replaced = paths.store.join(REPLACED_FILE).exists();
    let may_be_behind = was_replaced
        || plan.loss.small_trees.contains(&SmallTree::Member)
        || has_other_members(&old_ids, &log_dir, base)?;
    let new = new_member(args, old_members.iter().find(|member| member.id == part.member_id));
    let founding = ClusterPlan::from_args(&new)?;
    let kind = match part.member_id {
        0 if !may_be_behind => embedded_kind_of(base, &old_ids),
        owner => EmbeddedKind::of_log_owner(owner),
    };
    let names_member = args.name.is_some() || args.initial_advertise_peer_urls.is_some();
    let stays_embedded = kind == Some(EmbeddedKind::Database) && !names_member;

    let install = target::install()?;
    let mut leases = load_plan(&plan, base, target.store(), install)?;
    if plan.loss.small_trees.contains(&SmallTree::Lease) {
        leases.extend(earlier_leases(&part.entries));
    }
    let regranted = edit_store(target.store(), |batch| grant_missing(batch, leases))?;
    let applied_entries = part.entries.len() as u64;
    part.append(REQUEST, Command::Skip { by: BUMP_STEP.get() }.encode(0));
    let cluster = if stays_embedded {
        apply_log(&target, LogPart { member_id: EmbeddedKind::Database as u64, ..part }, None, install)?;
        None
    } else {
        Some(refound(&target, part, &founding, install)?)
    };
    // A lost entry may have been a revocation too.
    let may_lack_rules = lost_entries.is_some()
        || may_be_behind
        || [SmallTree::Auth, SmallTree::Meta].iter().any(|tree| plan.loss.small_trees.contains(tree));
    let lockout = edit_store(target.store(), |batch| {
        for (alarm, _) in batch.small_scan(SmallTree::Alarm)? {
            batch.small_delete(SmallTree::Alarm, &alarm)?;
        }
        (may_lack_rules && !stays_embedded).then(|| lockout::lock_out(batch, target.store())).transpose()
    })?;
    verify(&Store::open(&vfs(), target.store(), SCHEMA)?)?;

    let report = SalvageReport {
        applied_entries,
        lost: lost_entries,
        may_be_behind,
        skipped_requests: skipped,
        regranted_leases: regranted,
        lockout,
        start_flags: cluster.as_ref().map(|made| start_flags(&new, made, &old_members)).unwrap_or_default(),
        ..SalvageReport::new(&args.surgery, base, plan.loss, cluster)?
    };
    write_private(
        &target.store().join(REPORT_FILE),
        &serde_json::to_vec(&report).expect("its keys are texts"),
    )?;
    target.finish()?;
    report.print(output)
}

/// Returns the checkpoints that the file still has, the newest first.
fn checkpoints(paths: &MemberPaths) -> Outcome<Vec<Store>> {
    let newest = Store::open_damaged(&vfs(), paths.store_or_quarantined(), SCHEMA);
    // The exit code for damage would say that there is a result.
    let newest = newest.map_err(|error| Failure::Unable(format!("nothing can be salvaged: {error}")))?;
    let mut all = Vec::new();
    for seq in newest.seqs_before() {
        all.extend(newest.before(seq)?);
    }
    all.insert(0, newest);
    Ok(all)
}

/// Returns the newest checkpoint, unless it has a loss that an older one and the WAL together avoid.
fn choose_checkpoint<'s>(all: &'s [Store], log_dir: &Path) -> Outcome<(&'s Store, SalvagePlan<'s>)> {
    let plan_of =
        |at: usize| SalvagePlan::new(&all[at], &Vec::from_iter(all[..at].iter().chain(&all[at + 1..])));
    let newest = plan_of(0)?;
    if !newest.loss.is_nothing() {
        for (at, older) in all.iter().enumerate().skip(1) {
            let ReadableLog { part, lost, .. } = read_log(older, log_dir)?;
            let plan = plan_of(at)?;
            if lost.is_none() && part.last_index() >= base_of(&all[0]).index && plan.loss.is_nothing() {
                return Ok((older, plan));
            }
        }
    }
    Ok((&all[0], newest))
}

/// What a WAL still has after a checkpoint.
struct ReadableLog {
    /// The entries up to the first one that is lost.
    part: LogPart,
    lost: Option<LostEntries>,
    /// The readable requests after the lost entry. They may depend on that entry, so the salvage applies none.
    skipped: Vec<RequestRow>,
}

fn read_log(checkpoint: &Store, dir: &Path) -> Outcome<ReadableLog> {
    let base = base_of(checkpoint);
    let mut pool = EntryPool::after(base.index);
    let survey = match pool.add(&*vfs(), dir) {
        Err(error) if error.is_corrupt() => None,
        read => Some(read?),
    };
    if let Some(log) = &survey {
        refuse_foreign_log(checkpoint, log, dir)?;
    }
    // A log that ends before its own checkpoint has lost its end.
    let survey = survey.filter(|log| log.end.last_index >= base.index);
    if let Some(log) = &survey
        && let Ok(part) = pool.complete(log, base)
    {
        let lost = log.lost_end.as_ref().map(|end| LostEntries::after(&part, end.last_index));
        return Ok(ReadableLog { part, lost, skipped: Vec::new() });
    }
    let Salvage { part, known_index, .. } = wal::salvage(&*vfs(), dir, base)?;
    let last_known = survey.map_or(known_index, |log| log.end.last_index.max(known_index));
    let lost = LostEntries::after(&part, last_known);
    let later = pool.entries_after(part.last_index()).flat_map(|entry| rows_of(entry, false));
    let skipped = later.filter(RequestRow::is_change).collect();
    Ok(ReadableLog { part, lost: Some(lost), skipped })
}

fn members_in(plan: &SalvagePlan<'_>) -> Vec<Member> {
    let records = plan.small_records.iter().filter(|(tree, ..)| *tree == SmallTree::Member);
    records.filter_map(|(.., value)| Member::decode(&value[..]).ok()).collect()
}

/// Describes the new member. It has the name and the URLs of the `old` one, unless flags give others.
fn new_member(args: &SalvageArgs, old: Option<&Member>) -> cli::RestoreArgs {
    let old_name = old.map(name_of).filter(|name| !name.is_empty()).map(str::to_owned);
    let old_urls = old.and_then(|old| old.raft_attributes.as_ref()).map(|raft| raft.peer_urls.join(","));
    cli::RestoreArgs {
        dir: args.surgery.to.clone(),
        name: args.name.clone().or(old_name),
        initial_advertise_peer_urls: args.initial_advertise_peer_urls.clone().or(old_urls),
        bump_revision: Some(BUMP_STEP),
        ..cli::RestoreArgs::default()
    }
}

/// Grants those of `leases` that have no record, and returns them. Their keys would otherwise never expire.
fn grant_missing(batch: &mut Batch<'_>, leases: BTreeSet<i64>) -> Outcome<Vec<String>> {
    let mut granted = Vec::new();
    for id in leases {
        let (key, value) =
            lease_entry(StoredLease { id, ttl_s: LOST_LEASE_TTL_S, remaining_s: 0, granted_index: 1 });
        if batch.small_get(SmallTree::Lease, &key)?.is_none() {
            batch.small_put(SmallTree::Lease, &key, value)?;
            granted.push(format!("{id:x}"));
        }
    }
    Ok(granted)
}

fn write_private(path: &Path, content: &[u8]) -> Outcome<()> {
    replace_file(path, content, ReplaceOptions::default()).map_err(|error| Failure::io("write", path, &error))
}

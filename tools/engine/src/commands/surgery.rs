// SPDX-License-Identifier: Apache-2.0
//! `engine surgery`: repairs a copy of a damaged store, and says what is lost.
//!
//! Owns      the copy, the reports of the operations, and the check of the result.
//! Holds     1. the damaged store is only read, and no member runs on it;
//!           2. the result is checked like any other store, and the command returns that verdict.
//! Never     reports data as saved unless the check of the copy saw it.

use std::path::Path;

use cairn_core::replay::replay;
use cairn_engine::embedded::EmbeddedKind;
use cairn_engine::inspect::Store;
use cairn_engine::wal::{
    END_MARKER_FILE, HardState, LogBase, LogPart, LogSurvey, Salvage, salvage_with_install,
};
use cairn_engine::{Error, Options, surgery, without_advice};
use cairn_mvcc::SCHEMA;
use serde::Serialize;

use super::damage::{self, DamageReport};
use super::peers::{has_other_members, refuse_incomplete_copy};
use super::{
    CheckpointReport, PAGE, check, embedded_kind_of, log, members_of, refuse_one_of_several, skipped_index,
    vfs,
};
use crate::cli;
use crate::copy::{self, StoppedMemberLock};
use crate::member_paths::{MemberPaths, STORE_FILE};
use crate::outcome::{Failure, Outcome, Soundness};
use crate::output::{FactList, Output, TextStyle};
use crate::store_kind::StoreKind;
use crate::target::NewDataDir;
use cairn_common::text::{counted, grouped, size};

#[derive(Serialize)]
struct SurgeryReport {
    operation: &'static str,
    from: String,
    to: String,
    /// The newest checkpoint of the repaired copy.
    checkpoint: CheckpointReport,
    /// The damaged checkpoint that the copy no longer has.
    #[serde(skip_serializing_if = "Option::is_none")]
    left: Option<CheckpointReport>,
    /// Pages in use by the old map, if its slot confirmed that map. `used_pages` is the count in the new map.
    #[serde(skip_serializing_if = "Option::is_none")]
    used_pages_before: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    used_pages: Option<u64>,
    /// How many entries the WAL still has after the checkpoint.
    kept_entries: u64,
    /// The lost entries, as far as known.
    #[serde(skip_serializing_if = "Option::is_none")]
    lost: Option<LostEntries>,
    /// The loss in words.
    what_is_lost: String,
    has_log: bool,
    /// The corruption that the WAL was truncated for.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    repaired: Vec<DamageReport>,
    /// Damage that the repaired copy still has.
    damage: Vec<DamageReport>,
    damages: u64,
    verdict: &'static str,
}

/// Entries of the WAL from one index on.
#[derive(Serialize, Clone, Copy)]
pub(super) struct LostEntries {
    pub from_index: u64,
    /// The last lost entry that is known.
    pub to_index: Option<u64>,
}

impl LostEntries {
    /// Returns the loss of all entries after `part`. The WAL is known to have reached `last_known`.
    pub(super) fn after(part: &LogPart, last_known: u64) -> LostEntries {
        let from_index = part.last_index() + 1;
        LostEntries { from_index, to_index: (last_known >= from_index).then_some(last_known) }
    }

    pub(super) fn describe(self) -> String {
        let LostEntries { from_index, to_index } = self;
        match to_index {
            Some(to) if to == from_index => format!("entry {to} of the log, and any behind it"),
            Some(to) => format!("entries {from_index} to {to} of the log, and any behind them"),
            None => format!("any entry of the log from {from_index} on: whether there was one is not known"),
        }
    }
}

/// The damaged store, and the directory for its copy.
struct SurgeryJob<'c> {
    args: &'c cli::SurgeryArgs,
    paths: MemberPaths,
    target: NewDataDir,
    _at_rest: StoppedMemberLock,
}

/// The part of the report that differs between operations.
#[derive(Default)]
struct SurgeryResult {
    left: Option<CheckpointReport>,
    used_pages_before: Option<u64>,
    used_pages: Option<u64>,
    lost: Option<LostEntries>,
    repaired: Vec<DamageReport>,
}

impl SurgeryJob<'_> {
    fn begin(args: &cli::SurgeryArgs) -> Outcome<SurgeryJob<'_>> {
        let paths = MemberPaths::find(&args.place)?;
        let at_rest = StoppedMemberLock::acquire(&paths.store)?;
        Ok(SurgeryJob { args, target: NewDataDir::begin(&args.to)?, paths, _at_rest: at_rest })
    }

    fn copy_store(&self) -> Outcome<()> {
        copy::file(&self.paths.store_file(), &self.target.store().join(STORE_FILE))
    }

    fn copy_log(&self) -> Outcome<()> {
        let Some(log) = &self.paths.log else { return Ok(()) };
        // The check of the copy could not tell such a loss from a copy of a running member.
        if let Some(refusal) = LogSurvey::read(&*vfs(), log).ok().and_then(|log| log.lost_end?.refusal()) {
            return Err(Failure::Damage(format!(
                "{}; run surgery cut-wal or salvage",
                without_advice(&refusal)
            )));
        }
        refuse_incomplete_copy(&self.paths)?;
        let to = self.target.log();
        vfs().create_dir(&to).map_err(|e| Failure::io("make", &to, &e))?;
        let files = vfs().list(log).map_err(|e| Failure::io("list", log, &e))?;
        let is_of_log =
            |path: &Path| path.extension().is_some_and(|end| end == "wal") || path.ends_with(END_MARKER_FILE);
        for file in files.iter().filter(|path| is_of_log(path)) {
            copy::file(file, &to.join(file.file_name().expect("a file that is listed has a name")))?;
        }
        vfs().sync_dir(&to).map_err(|e| Failure::io("sync", &to, &e))
    }

    /// Checks the repaired copy, gives it its name, and reports.
    fn finish(self, operation: &'static str, done: SurgeryResult, output: &mut Output) -> Outcome {
        let log = Some(self.target.log()).filter(|log| log.is_dir());
        let made = MemberPaths::in_dirs(self.target.store(), log);
        let store = Store::open(&vfs(), &made.store, SCHEMA)?;
        let checkpoint = CheckpointReport::from_store(&store)?;
        drop(store);
        let found = check::examine(&made, false)?;
        let log = found.log.as_ref().filter(|log| !log.void);
        let kept_entries = log.map_or(0, |log| log.last_index.saturating_sub(checkpoint.applied_index));
        let report = SurgeryReport {
            operation,
            from: self.args.place.dir.display().to_string(),
            to: self.args.to.display().to_string(),
            what_is_lost: what_is_lost(&done, kept_entries, &checkpoint, log.is_some()),
            has_log: made.log.is_some(),
            checkpoint,
            left: done.left,
            used_pages_before: done.used_pages_before,
            used_pages: done.used_pages,
            kept_entries,
            lost: done.lost,
            repaired: done.repaired,
            damage: found.damage,
            damages: found.damages,
            verdict: found.verdict,
        };
        self.target.finish()?;
        if output.json {
            output.json(&report)?;
        } else {
            print(&report, output)?;
        }
        Ok(Soundness::from_damages(report.damages))
    }
}

fn what_is_lost(done: &SurgeryResult, entry_count: u64, now: &CheckpointReport, has_log: bool) -> String {
    if let Some(lost) = done.lost {
        return lost.describe();
    }
    match &done.left {
        None if has_log => "nothing".to_owned(),
        Some(left) if !has_log && left.revision > now.revision => format!(
            "revisions {} to {}, as the log does not bring them back, and any later write",
            now.revision + 1,
            left.revision
        ),
        None => lost_without_log(now),
        Some(_) if !has_log => lost_without_log(now),
        Some(left) if now.applied_index + entry_count >= left.applied_index => {
            let between = left.applied_index - now.applied_index;
            if between == 0 {
                return "nothing: both checkpoints are of the same state".to_owned();
            }
            format!("nothing: the log has the {} between the two checkpoints", entries(between))
        }
        Some(left) if left.revision == now.revision => {
            "no revision, but changes of leases, users or members that the log does not bring back".to_owned()
        }
        Some(left) => format!(
            "revisions {} to {}, as the log does not bring them back",
            now.revision + 1,
            left.revision
        ),
    }
}

fn lost_without_log(now: &CheckpointReport) -> String {
    format!("any write after revision {}, because there is no sound log", now.revision)
}

fn entries(n: u64) -> String {
    if n == 1 { "1 entry".into() } else { format!("{} entries", grouped(n)) }
}

pub(crate) fn previous_slot(args: &cli::SurgeryArgs, output: &mut Output) -> Outcome {
    let case = SurgeryJob::begin(args)?;
    let left = CheckpointReport::from_store(&Store::open(&vfs(), &case.paths.store, SCHEMA)?)?;
    case.copy_store()?;
    case.copy_log()?;
    surgery::previous_slot(case.target.store(), &Options::default())?;
    case.finish("previous-slot", SurgeryResult { left: Some(left), ..SurgeryResult::default() }, output)
}

pub(crate) fn rebuild_map(args: &cli::SurgeryArgs, output: &mut Output) -> Outcome {
    let case = SurgeryJob::begin(args)?;
    case.copy_store()?;
    case.copy_log()?;
    let schema = case.paths.kind().map_or(SCHEMA, StoreKind::schema);
    let rebuilt = surgery::rebuild_space_map(case.target.store(), schema, &Options::default());
    let rebuilt = rebuilt.map_err(|error| match error {
        Error::Corrupt(damage) => Failure::Damage(format!(
            "the space map can only be made of whole trees: {damage}; go back with surgery previous-slot, or to a backup"
        )),
        other => other.into(),
    })?;
    let used_pages_before = rebuilt.used_before;
    let used_pages = Some(rebuilt.used);
    case.finish(
        "rebuild-space-map",
        SurgeryResult { used_pages_before, used_pages, ..SurgeryResult::default() },
        output,
    )
}

pub(crate) fn cut_wal(args: &cli::SurgeryArgs, output: &mut Output) -> Outcome {
    let case = SurgeryJob::begin(args)?;
    let store = Store::open(&vfs(), &case.paths.store, SCHEMA)?;
    let meta = store.slot().meta.clone();
    let install = store.superblock().install;
    let base = LogBase { index: meta.applied_index, term: meta.applied_term, install };
    let members = members_of(&store)?;
    refuse_one_of_several(members.len(), "cut its log")?;
    let (mut salvaged, reason) = match &case.paths.log {
        None => (None, None),
        Some(dir) => {
            let Some(reason) = log::check(dir, Some(&case.paths))?.1.into_iter().next() else {
                let dir = dir.display();
                return Err(Failure::Unable(format!("the log in {dir} is sound: there is nothing to cut")));
            };
            (salvage_own(dir, base)?, Some(reason))
        }
    };
    let mut repaired: Vec<DamageReport> = reason.into_iter().collect();
    for damage in salvaged.iter_mut().flat_map(|salvage| salvage.damage.drain(..)) {
        let damage = DamageReport::new(&damage.into(), None, SCHEMA);
        if !repaired.iter().any(|known| (known.offset, &known.file) == (damage.offset, &damage.file)) {
            repaired.push(damage);
        }
    }
    let nothing = || LogPart { member_id: 0, base, hard_state: HardState::default(), entries: Vec::new() };
    let (mut part, known, complete) = match salvaged {
        Some(Salvage { part, known_index, complete, .. }) => (part, Some(known_index), complete),
        None => (nothing(), None, false),
    };
    if part.member_id == 0 {
        part.member_id = embedded_kind_of(&store, &members).map_or(0, |kind| kind as u64);
    }
    let is_member = EmbeddedKind::of_log_owner(part.member_id).is_none();
    if is_member {
        refuse_later_members(&case, &store, &members, &part)?;
    }
    if part.member_id == 0 {
        part.member_id = members.first().copied().ok_or_else(|| {
            let reason = "the log does not name its member, and the store has no member: restore a backup";
            Failure::Unable(reason.into())
        })?;
    }
    case.copy_store()?;
    case.target.make_log(&part, install)?;
    let skipped = skipped_index(&store).filter(|skipped| *skipped > part.last_index());
    let last_known = known.max(skipped).unwrap_or(0);
    let lost = (!complete || skipped.is_some()).then(|| LostEntries::after(&part, last_known));
    if skipped.is_some() {
        eprintln!("warning: the newest checkpoint is damaged, and this copy has an older one");
        eprintln!("warning: surgery salvage also recovers what is readable in the newest");
    }
    if lost.is_some() && is_member {
        eprintln!("warning: a lost entry may have revoked access, or turned authentication on");
        eprintln!("warning: repeat such changes, or use surgery salvage, which closes all access");
        eprintln!("warning: if a lost entry has added a member, never start this one: use cairnctl recover");
    }
    case.finish("cut-wal", SurgeryResult { lost, repaired, ..SurgeryResult::default() }, output)
}

/// No snapshot voids the WAL of an embedded store. One with another install id is another store's, and proves nothing.
fn salvage_own(dir: &Path, base: LogBase) -> Outcome<Option<Salvage>> {
    let (salvage, install) = salvage_with_install(&*vfs(), dir, base)?;
    let is_embedded = EmbeddedKind::of_log_owner(salvage.part.member_id).is_some();
    let is_foreign = is_embedded && install.is_some_and(|install| install != base.install);
    Ok((!is_foreign).then_some(salvage))
}

fn refuse_later_members(
    case: &SurgeryJob<'_>,
    store: &Store,
    members: &[u64],
    part: &LogPart,
) -> Outcome<()> {
    // Before its first checkpoint, only the log of a member names the others.
    let state = replay(&store.in_memory()?, part.entries.clone(), |_| Ok(()))?;
    let member_count = state.cluster().members.iter().count();
    refuse_one_of_several(member_count, "cut its log")?;
    // The entries and votes after the cut may name members too.
    let has_voted_for_another = ![0, part.member_id].contains(&part.hard_state.vote);
    let has_later_members =
        case.paths.log.as_ref().map(|log| has_other_members(members, log, store)).transpose()?;
    let are_founders_lost = member_count == 0 && part.base.index == 0;
    if are_founders_lost || has_voted_for_another || has_later_members == Some(true) {
        return Err(Failure::Unable(
            "it may be one of several members, and could forget its votes and the entries that it acknowledged: do not \
             cut its log, but replace the member, or run cairnctl recover or surgery salvage"
                .into(),
        ));
    }
    Ok(())
}

fn print(report: &SurgeryReport, output: &mut Output) -> Outcome<()> {
    let mut facts = FactList::default();
    facts.add("operation", format!("{} of {}", report.operation, report.from));
    let describe = |checkpoint: &CheckpointReport| {
        let CheckpointReport { seq, applied_index, revision, .. } = checkpoint;
        format!("{seq}, at index {applied_index} and revision {revision}")
    };
    if let Some(left) = &report.left {
        facts.add("went back from", describe(left));
    }
    facts.add("checkpoint", describe(&report.checkpoint));
    if let Some(used) = report.used_pages {
        let before = match report.used_pages_before {
            None => "no map that its slot confirms".to_owned(),
            Some(before) => size(before * PAGE),
        };
        facts.add("pages in use", format!("{}, before {before}", size(used * PAGE)));
    }
    let log = match report.has_log {
        true => format!("{} behind the checkpoint", entries(report.kept_entries)),
        false => "none".to_owned(),
    };
    facts.add("log", log);
    facts.add("lost", &report.what_is_lost);
    facts.print(output)?;
    output.line("")?;
    damage::print(output, &report.repaired, report.repaired.len() as u64)?;
    if !report.repaired.is_empty() {
        output.line("")?;
    }
    damage::print(output, &report.damage, report.damages)?;
    let verdict = match report.damages {
        0 if report.has_log => {
            output.paint(TextStyle::Good, &format!("sound: {}; {}", report.to, super::next_step(&report.to)))
        }
        0 => output
            .paint(TextStyle::Good, &format!("sound: {}; surgery cut-wal begins a log for it", report.to)),
        n => {
            output.paint(TextStyle::Bad, &format!("still damaged: {} in {}", counted(n, "damage"), report.to))
        }
    };
    output.line(&verdict)
}

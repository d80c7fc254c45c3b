// SPDX-License-Identifier: Apache-2.0
//! The data directories of stopped members as the source of a restore: compares them, and continues from the newest.
//!
//! Owns      the ranking of the Raft logs, and the statement of what may be lost.
//! Holds     1. the newest Raft log is the one that Raft would elect: the highest last term, then the highest index;
//!           2. it says that nothing is lost only if every quorum contains a member that it has read;
//!           3. the new cluster has another id, so a lost member that returns cannot join it;
//!           4. members that begin with different states get different cluster ids, and so refuse each other;
//!           5. if damage may have taken an acknowledged revocation, only root keeps its roles.
//! Never     changes the directories that it compares.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use cairn_common::alarms::revert_alarm_id;
use cairn_core::Command;
use cairn_core::auth::{Auth, ROOT};
use cairn_core::founders::name_of;
use cairn_core::registry::{REPLACED_FILE, Registry};
use cairn_core::replay::replay;
use cairn_core::state::{stored_auth, stored_registry};
use cairn_engine::Options;
use cairn_engine::inspect::Store;
use cairn_engine::snapshot::{RestoreTo, Snapshot, clone_store};
use cairn_engine::wal::{Entry, LogBase, LogInspector, LogPart, LogSurvey};
use cairn_mvcc::{InspectedStore, SCHEMA, SmallTree};
use cairn_proto::etcdserverpb::AlarmType;
use cairn_proto::membershippb::Member;
use cairn_restore::{Accepted, Loss, Plan, SourceEnd};
use serde::Serialize;
use tempfile::TempDir;

use super::comparison::{Comparison, Position, compare, term_at};
use super::report::{RestoreReport, to_json};
use super::{DamagedDir, Source};
use crate::cli;
use crate::commands::backup::{CopyReporter, read_newest};
use crate::commands::founding::{ClusterPlan, NewCluster, REQUEST, found};
use crate::commands::root_password::{PasswordReset, is_root_administrator};
use crate::commands::start_flags::start_flags;
use crate::commands::suspension::{SuspendedUser, Suspension};
use crate::commands::{join, vfs};
use crate::copy::StoppedMemberLock;
use crate::member_paths::MemberPaths;
use crate::outcome::{Failure, Outcome};
use crate::output::FactList;
use crate::target::{self, NewDataDir};
use cairn_cli::progress::{Progress, ProgressUnit};

/// Two histories are compared at this many entries before a commit index. One would do, unless it is an empty entry.
const ENTRIES_COMPARED: u64 = 64;

/// A member as its files show it, with its whole WAL applied.
#[derive(Serialize)]
struct Survivor {
    dir: String,
    name: String,
    member_id: String,
    cluster_id: String,
    /// The term and index of the last entry.
    term: u64,
    index: u64,
    revision: i64,
    /// The index that its WAL had reached, if it has lost its tail. It then counts as a missing voter.
    #[serde(skip_serializing_if = "Option::is_none")]
    lost_to_index: Option<u64>,
    /// The ids of the voters at the commit index, and at the end of the WAL.
    #[serde(skip)]
    voters: [Vec<u64>; 2],
    #[serde(skip)]
    members: Vec<Member>,
    /// The ids of the members for which its cluster has stopped, because they have entries that it lacks.
    #[serde(skip)]
    stopped_for: Vec<u64>,
    #[serde(skip)]
    auth: Auth,
    #[serde(skip)]
    registry: Registry,
    #[serde(skip)]
    store_file: PathBuf,
    /// The entries after that store.
    #[serde(skip)]
    log: LogPart,
    #[serde(skip)]
    wal_dir: Option<PathBuf>,
    /// The first entry that it still has. The WAL keeps some from before the store's checkpoint.
    #[serde(skip)]
    first_index: u64,
}

#[derive(Serialize)]
pub(super) struct Survivors {
    /// The newest comes first.
    survivors: Vec<Survivor>,
    damaged: Vec<DamagedDir>,
    /// The damaged directories whose losses the others make up for. They are among the survivors.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    repaired: Vec<DamagedDir>,
    /// No store was intact, so the new cluster has only the newest value of each key.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    history_lost: bool,
    /// Keeps the store that was rebuilt.
    #[serde(skip)]
    _rebuilt: Option<TempDir>,
    /// The ids of the voters whose directories were not read.
    missing_voters: BTreeSet<String>,
    /// Whether the missing voters are a quorum, a member may have been outvoted, or the cluster was replaced.
    may_have_lost_writes: bool,
    #[serde(skip)]
    lacks_quorum: bool,
    /// A directory records that `cairn init --from` has made a successor, whose writes none of them has.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    was_replaced: bool,
    /// The ids of the members that reverted disks have outvoted.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    outvoted: BTreeSet<String>,
    /// The ids of the members that are too far behind to show whether they were outvoted.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    not_compared: BTreeSet<String>,
    /// Damage is among the reasons, and may have taken a revocation.
    #[serde(skip)]
    may_lack_revocations: bool,
    /// The users that lose their roles for that reason.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    suspended: Vec<SuspendedUser>,
    #[serde(skip)]
    root_password: Option<String>,
    /// No member starts between the comparison and the copy.
    #[serde(skip)]
    _locks: Vec<StoppedMemberLock>,
}

/// A store that must be rebuilt from several damaged ones goes into `scratch`.
pub(super) fn inspect(
    dirs: &[cli::MemberArgs],
    root_password: Option<String>,
    scratch: &Path,
) -> Outcome<Survivors> {
    let mut survivors = Vec::new();
    let mut damaged = Vec::new();
    let mut locks = Vec::new();
    let mut members = Vec::new();
    for member in dirs {
        let paths = MemberPaths::find_damaged(member)?;
        let dir = member.dir.display().to_string();
        locks.push(StoppedMemberLock::acquire(&paths.store)?);
        match Survivor::read(&paths, dir.clone()) {
            Ok(survivor) => survivors.push(survivor),
            Err(Failure::Damage(damage)) => damaged.push(DamagedDir { dir, damage }),
            Err(other) => return Err(other),
        }
        members.push(paths);
    }
    if members.iter().all(|member| !member.store_or_quarantined().exists()) {
        return Err(Failure::Unable("no directory has a store: bring one back, or restore a backup".into()));
    }
    let mut report = Survivors::from_survivors(survivors, damaged.clone());
    let may_gain = match &report {
        Ok(report) => report.may_have_lost_writes && !damaged.is_empty(),
        Err(failure) => matches!(failure, Failure::Damage(_)),
    };
    if may_gain {
        report = match (Survivors::from_joined(dirs, &members, damaged, scratch), report) {
            (Err(Failure::Damage(_)), Ok(unjoined)) => Ok(unjoined),
            (joined, _) => joined,
        };
    }
    let was_replaced = members.iter().any(|member| member.store.join(REPLACED_FILE).exists());
    let mut survivors = Survivors { was_replaced, root_password, _locks: locks, ..report? };
    survivors.may_have_lost_writes |= was_replaced;
    Ok(survivors)
}

impl Source for Survivors {
    fn plan(&self) -> Plan {
        let newest = &self.survivors[0];
        let name = |id: &String| {
            let member = newest.members.iter().find(|member| format!("{:x}", member.id) == *id);
            member.map(name_of).filter(|name| !name.is_empty()).unwrap_or(id).to_owned()
        };
        let mut losses = Vec::new();
        if self.lacks_quorum {
            let voters = self.missing_voters.iter().map(name).collect();
            losses.push(Loss::MissingVoters { voters, revision: Some(newest.revision) });
        }
        losses.extend(self.outvoted.iter().map(|id| Loss::Outvoted { member: name(id) }));
        losses.extend(self.not_compared.iter().map(|id| Loss::NotCompared { member: name(id) }));
        if self.was_replaced {
            losses.push(Loss::Replaced);
        }
        if self.may_lack_revocations {
            losses.push(Loss::DamagedRevocations { is_auth_enabled: newest.auth.enabled() });
        }
        if self.history_lost {
            losses.push(Loss::History);
        }
        let end = SourceEnd {
            cluster_id: u64::from_str_radix(&newest.cluster_id, 16).unwrap_or_default(),
            term: newest.term,
            index: newest.index,
            revision: newest.revision,
        };
        let highest_revision =
            self.survivors.iter().map(|survivor| survivor.revision).max().unwrap_or_default();
        let users = if self.suspended.is_empty() {
            (&newest.auth).into()
        } else {
            suspension_of(&newest.auth).result()
        };
        let registry = newest.registry.clone();
        Plan { facts: self.facts().0, end, highest_revision, losses, users, registry, ..Plan::default() }
    }

    fn fields(&self) -> serde_json::Value {
        to_json(self)
    }

    fn may_be_behind(&self) -> bool {
        self.may_have_lost_writes
    }

    fn execute(self: Box<Self>, _accepted: &Accepted, args: &cli::RestoreArgs) -> Outcome<RestoreReport> {
        let newest = &self.survivors[0];
        let position = |survivor: &Survivor| (survivor.term, survivor.index);
        assert!(
            self.survivors.iter().all(|other| position(other) <= position(newest)),
            "the new cluster begins with the log that Raft would elect"
        );
        let has_administrator = self.root_password.is_some() || is_root_administrator(&newest.auth);
        if !self.suspended.is_empty() && newest.auth.enabled() && !has_administrator {
            return Err(Failure::Unable(
                "root has no role since a salvage, so nobody could grant roles again: add --reset-root-password".into(),
            ));
        }
        let mut report = RestoreReport::new(self.facts(), &self);
        let cluster = newest.refound(args, &self)?;
        report.start_flags = start_flags(args, &cluster, &newest.members);
        report.cluster = Some(cluster);
        if self.root_password.is_some() {
            report.facts.add("root", "has the new password");
            report.add_field("root_password_reset", &true);
        }
        Ok(report)
    }
}

impl Survivor {
    fn read(paths: &MemberPaths, dir: String) -> Outcome<Survivor> {
        if paths.log.is_none() {
            return Err(Failure::Unable(format!(
                "there is no log in {dir}: say where it is with --from-wal-dir"
            )));
        }
        if !paths.store_or_quarantined().exists() {
            return Err(Failure::Damage("its store is missing".into()));
        }
        if !paths.store_file().exists() {
            return Err(Failure::Damage("the member has set its damaged store aside".into()));
        }
        let (store, log) = read_newest(paths)?;
        join::verify(&store)?;
        Survivor::new(&store, log, paths, dir)
    }

    fn new(store: &Store, log: LogPart, paths: &MemberPaths, dir: String) -> Outcome<Survivor> {
        let survey = paths.log.as_ref().and_then(|log| LogSurvey::read(&*paths.vfs, log).ok());
        let after_store = log.base.index + 1;
        let first_index = survey.as_ref().map_or(after_store, |survey| survey.first_index.min(after_store));
        let lost_end = survey.and_then(|survey| survey.lost_end);
        let mut part = log.clone();
        let mut progress =
            Progress::new("reading the log", ProgressUnit::Things("entries"), part.entries.len() as u64);
        let mut tick = |entries| {
            progress.tick(entries);
            Ok(())
        };
        let db = store.in_memory()?;
        // A change of the members may be undecided, so the voters before and after it both count.
        let committed = part.entries.partition_point(|entry| entry.index <= part.hard_state.commit);
        let undecided = part.entries.split_off(committed);
        let at_commit = replay(&db, part.entries, &mut tick)?;
        let (voters, _) = at_commit.cluster().members.voters_and_learners();
        drop(at_commit);
        let state = replay(&db, undecided, &mut tick)?;
        let cluster = state.cluster();
        let last = state.last_applied();
        let stored = InspectedStore::new(db.view())?;
        let is_intact = |id: &u64| cluster.alarms.is_on(revert_alarm_id(*id), AlarmType::Corrupt);
        Ok(Survivor {
            dir,
            name: cluster.members.get(part.member_id).map_or("", name_of).to_owned(),
            member_id: format!("{:x}", part.member_id),
            cluster_id: cluster.cluster_id.map(|id| id.to_string()).unwrap_or_default(),
            term: last.term.0,
            index: last.index.0,
            revision: stored.revision(),
            lost_to_index: lost_end.map(|lost| lost.last_index),
            voters: [voters, cluster.members.voters_and_learners().0],
            members: cluster.members.iter().cloned().collect(),
            stopped_for: cluster.members.iter().map(|member| member.id).filter(is_intact).collect(),
            auth: stored_auth(stored.small_scan(SmallTree::Auth)?)?,
            registry: stored_registry(&stored.small_scan(SmallTree::Meta)?)?,
            store_file: store.path().to_path_buf(),
            log,
            wal_dir: paths.log.clone(),
            first_index,
        })
    }

    fn compare_with(&self, newest: &Survivor) -> Comparison {
        // The WAL records its commit index late, but a checkpoint has only committed entries.
        let commit = self.log.hard_state.commit.max(self.log.base.index).min(self.index);
        if commit > newest.index {
            return Comparison::Outvoted;
        }
        let first = commit.saturating_sub(ENTRIES_COMPARED).max(self.first_index).max(newest.first_index);
        let term = term_at(commit, &self.log.entries, self.checkpoint()).unwrap_or(self.term);
        let commit = Position { index: commit, term };
        compare(commit, &self.entries_from(first), &newest.entries_from(first), newest.checkpoint())
    }

    fn checkpoint(&self) -> Position {
        Position { index: self.log.base.index, term: self.log.base.term }
    }

    /// Returns its entries from `first` on. If its WAL is damaged there, it returns those after its store, which are
    /// intact or were repaired from the other members.
    fn entries_from(&self, first: u64) -> Vec<Entry> {
        let base = LogBase { index: first.saturating_sub(1), ..self.log.base };
        let read = |dir: &PathBuf| {
            let wal = LogInspector::open_after(&*vfs(), dir, base.index, || Ok(None));
            wal.and_then(|wal| LogPart::behind(&wal, base)).ok()
        };
        self.wal_dir.as_ref().and_then(read).map_or_else(|| self.log.entries.clone(), |part| part.entries)
    }

    /// Returns true if it has every write that this member has acknowledged.
    fn is_whole(&self) -> bool {
        // A directory without any entry may be an empty disk in place of the one that acknowledged writes.
        self.index > 0 && self.lost_to_index.is_none()
    }

    /// Makes a member of a new cluster. The copy checks every page.
    fn refound(&self, args: &cli::RestoreArgs, report: &Survivors) -> Outcome<NewCluster> {
        let history_lost = report.history_lost;
        let suspends = !report.suspended.is_empty();
        let how = if history_lost { "rebuilt" } else { "recovered" };
        let access = if suspends { "-suspended" } else { "" };
        let state_id = format!("{how}{access}-{}-{}-{}", self.cluster_id, self.term, self.index);
        let reset = report
            .root_password
            .as_deref()
            .map(|password| PasswordReset::new(&self.auth, &state_id, password))
            .transpose()?;
        let mut founding = ClusterPlan::from_args(args)?;
        founding.bind_to_state(&format!("{state_id} {}", reset.as_ref().map_or("", PasswordReset::hash)));
        let target = NewDataDir::begin(&args.dir)?.with_log_in(args.wal_dir.as_deref())?;
        let mut part = self.log.clone();
        let snapshot = Snapshot::of_store(Store::open_file(&vfs(), self.store_file.clone(), SCHEMA)?)?;
        let dir = target.store().to_path_buf();
        let install = target::install()?;
        let to = RestoreTo { dir, schema: SCHEMA, options: Options::default(), install, log: None };
        let mut progress = CopyReporter::new("copying", snapshot.header().pages);
        clone_store(&snapshot, &to, &mut |step| progress.step(step))?;
        drop(progress);
        if let Some(by) = args.bump_revision {
            part.append(REQUEST, Command::Skip { by: by.get() }.encode(0));
        }
        // These changes come before the directory gets its name, so no member starts with the old password.
        found(target, part, &founding, install, |store, new| {
            if history_lost && new.compact_revision < self.revision {
                target::edit_store(store, |batch| Ok(batch.compact(self.revision)?))?;
                new.compact_revision = self.revision;
            }
            if let Some(reset) = reset {
                reset.apply(store)?;
            }
            if suspends {
                target::edit_store(store, |batch| {
                    let auth = stored_auth(batch.small_scan(SmallTree::Auth)?)?;
                    suspension_of(&auth).apply(batch, auth.enabled())
                })?;
            }
            Ok(())
        })
    }
}

/// Root keeps its roles, because somebody must grant the others again, and `cairn init` continues as root.
fn suspension_of(auth: &Auth) -> Suspension<'_> {
    Suspension { auth, spared: Some(ROOT.as_bytes()) }
}

fn every_directory_is_damaged(what: &str) -> Failure {
    Failure::Damage(format!(
        "every directory is damaged: {what}; restore a backup, or keep what can be read with engine surgery salvage"
    ))
}

impl Survivors {
    /// Compares the members after each has got from the others what its damage has taken.
    fn from_joined(
        dirs: &[cli::MemberArgs],
        members: &[MemberPaths],
        mut repaired: Vec<DamagedDir>,
        scratch: &Path,
    ) -> Outcome<Survivors> {
        let joined = join::join(members, scratch).map_err(|failure| match failure {
            Failure::Damage(missing) => every_directory_is_damaged(&missing),
            other => other,
        })?;
        let store = Store::open_file(&vfs(), joined.store_file, SCHEMA)?;
        let mut survivors = Vec::new();
        let mut damaged = Vec::new();
        for ((member, paths), log) in dirs.iter().zip(members).zip(joined.logs) {
            let dir = member.dir.display().to_string();
            match log {
                Ok(log) => survivors.push(Survivor::new(&store, log, paths, dir)?),
                Err(Failure::Damage(damage)) => damaged.push(DamagedDir { dir, damage }),
                Err(other) => return Err(other),
            }
        }
        let is_whole =
            |dir: &str| survivors.iter().any(|whole| whole.dir == dir && whole.lost_to_index.is_none());
        repaired.retain(|before| is_whole(&before.dir));
        let report = Survivors::from_survivors(survivors, damaged)?;
        Ok(Survivors { repaired, history_lost: joined.rebuilt.is_some(), _rebuilt: joined.rebuilt, ..report })
    }

    fn from_survivors(mut survivors: Vec<Survivor>, damaged: Vec<DamagedDir>) -> Outcome<Survivors> {
        // Of logs with the same end, the longest can be compared with the most others. Reverted disks can give two
        // histories the same end, and every run must then choose the same one, whatever the order of its arguments.
        survivors.sort_by_cached_key(|survivor| {
            (Reverse((survivor.term, survivor.index)), survivor.first_index, survivor.member_id.clone())
        });
        let Some(newest) = survivors.first() else {
            let all: Vec<&str> = damaged.iter().map(|damaged| damaged.damage.as_str()).collect();
            return Err(every_directory_is_damaged(&all.join("; ")));
        };
        // Without an entry it knows no voters, so it cannot tell what the others had.
        if newest.index == 0 {
            let cause = format!("{} has never received data from its cluster", newest.dir);
            return Err(match damaged.first() {
                Some(first) => every_directory_is_damaged(&format!("{}; {cause}", first.damage)),
                None => Failure::Unable(format!("{cause}: name another member, or restore a backup")),
            });
        }
        if let Some(other) =
            survivors.iter().find(|other| other.index > 0 && other.cluster_id != newest.cluster_id)
        {
            return Err(Failure::Unable(format!(
                "{} is of cluster {} and {} of cluster {}: name the members of one cluster",
                newest.dir, newest.cluster_id, other.dir, other.cluster_id
            )));
        }
        let missing = |voters: &Vec<u64>| -> Vec<String> {
            let ids = voters.iter().map(|id| format!("{id:x}"));
            ids.filter(|id| {
                !survivors.iter().any(|survivor| survivor.member_id == *id && survivor.is_whole())
            })
            .collect()
        };
        // An acknowledged write is on a majority. So it can be lost only if a majority is missing.
        let lacks_majority = newest.voters.iter().any(|voters| missing(voters).len() > voters.len() / 2);
        // A `Database` has no voters, so its own WAL is the only copy.
        let is_only_copy = newest.voters.iter().all(Vec::is_empty);
        let may_have_lost_writes = lacks_majority || (is_only_copy && newest.lost_to_index.is_some());
        let missing_voters = newest.voters.iter().flat_map(missing).collect();
        // No index shows that a lost end is harmless: it may have had a later term, and its marker may lag.
        let is_damage_a_reason =
            !damaged.is_empty() || survivors.iter().any(|survivor| survivor.lost_to_index.is_some());
        let may_lack_revocations = may_have_lost_writes && is_damage_a_reason;
        let suspended = if may_lack_revocations { suspension_of(&newest.auth).list() } else { Vec::new() };
        let mut outvoted = BTreeSet::from_iter(newest.stopped_for.iter().map(|id| format!("{id:x}")));
        let was_reverted = !outvoted.is_empty();
        // A member that has the alarm itself has caught up, because its disk was reverted too.
        let has_caught_up = |id: &String| {
            survivors.iter().any(|survivor| survivor.member_id == *id && !survivor.stopped_for.is_empty())
        };
        outvoted.retain(|id| !has_caught_up(id));
        let mut not_compared = BTreeSet::new();
        for survivor in &survivors[1..] {
            let ids = match survivor.compare_with(newest) {
                Comparison::Contained => continue,
                Comparison::Outvoted => &mut outvoted,
                Comparison::TooFarBehind => &mut not_compared,
            };
            ids.insert(survivor.member_id.clone());
        }
        let may_be_split = was_reverted || !outvoted.is_empty() || !not_compared.is_empty();
        Ok(Survivors {
            survivors,
            may_lack_revocations,
            suspended,
            damaged,
            repaired: Vec::new(),
            history_lost: false,
            _rebuilt: None,
            missing_voters,
            may_have_lost_writes: may_have_lost_writes || may_be_split,
            outvoted,
            not_compared,
            lacks_quorum: may_have_lost_writes,
            was_replaced: false,
            root_password: None,
            _locks: Vec::new(),
        })
    }

    fn facts(&self) -> FactList {
        let newest = &self.survivors[0];
        let mut facts = FactList::default();
        for Survivor { dir, name, member_id, term, index, revision, .. } in &self.survivors {
            let state = if (*term, *index) == (newest.term, newest.index) { "newest" } else { "behind" };
            facts.add(
                state,
                format!("{dir}: {name} ({member_id}), term {term}, index {index}, revision {revision}"),
            );
        }
        for DamagedDir { dir, damage } in &self.damaged {
            facts.add("damaged", format!("{dir}: {damage}"));
        }
        for DamagedDir { dir, damage } in &self.repaired {
            facts.add("repaired", format!("{dir}: {}", damage.split(';').next().unwrap_or_default()));
        }
        for Survivor { dir, lost_to_index, .. } in &self.survivors {
            if let Some(index) = lost_to_index {
                facts.add(
                    "incomplete",
                    format!("{dir}: its WAL had reached entry {index}, and has lost its end"),
                );
            }
        }
        if self.history_lost {
            facts.add("history", "compacted: the store was rebuilt from its live keys");
        }
        if !self.missing_voters.is_empty() {
            facts.add("missing voters", Vec::from_iter(self.missing_voters.iter().cloned()).join(", "));
        }
        if !self.may_have_lost_writes {
            facts.add("may be lost", "nothing: every acknowledged write reached one of these members");
            return facts;
        }
        facts.add("may be lost", format!("writes after revision {}", newest.revision));
        for user in &self.suspended {
            user.add_to(&mut facts);
        }
        if !self.damaged.is_empty() {
            facts.add("  advice", "a damaged directory may have later writes: see engine surgery salvage");
        }
        facts
    }
}

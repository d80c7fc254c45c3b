// SPDX-License-Identifier: Apache-2.0
//! Opens the WAL and the store of a member, or creates them.
//!
//! Owns      the order in which the WAL and the store are created and opened, and the first entries of a cluster.
//! Holds     1. a new member creates its WAL, and its first entries are durable, before it creates its store: a store
//!              without a WAL would say nothing of what its member promised to others;
//!           2. after a crash anywhere in between, the next start continues;
//!           3. a member keeps the id in its WAL, even if its configuration changes later.
//! Never     starts a thread, or touches a file except through the engine.

use super::{
    BootConfig, BootedMember, StartMode, draw, election_ticks, error::BootError, request_timeout_ms,
};
use crate::{
    force::{ForceError, ForcePlan, forcing},
    founders::{Founders, InitialCluster},
    ids::{ClusterId, EntryId, MemberId},
    lessor::{Lessor, min_ttl_s},
    marks::hit,
    mutants::planted,
    repair,
    replica::{
        Replica, ReplicaConfig, bootstrap_entries,
        conf::{ChangeKind, ConfChange},
        log::{EntryKind, Promise, RaftLog, append_whole},
    },
    state::State,
};
use cairn_engine::{
    Db, Error as EngineError, InstallId, RecoveryReport,
    wal::{END_MARKER_FILE, EntryPool, Evidence, HardState, LogBase, LogSurvey, LostEnd, Wal, WalOptions},
};
use cairn_mvcc::{SCHEMA, Store};
use cairn_proto::membershippb::{Attributes, Member as MemberRecord, RaftAttributes};
use std::{
    collections::BTreeSet,
    path::Path,
    sync::{Arc, Mutex},
};

struct MemberFiles {
    db: Db,
    wal: Wal,
    applied: EntryId,
}

/// Opens the files of a member, or makes a new member.
///
/// # Errors
/// See [`BootError`].
pub fn boot<A, R>(config: BootConfig) -> Result<BootedMember<A, R>, BootError> {
    let member_id = own_id(&config)?;
    let MemberFiles { db, wal, applied } = open_or_make(&config, member_id)?;
    let wal = Arc::new(wal);
    let lessor = Lessor::new(min_ttl_s(config.heartbeat_ms, config.election_ms), config.lease_checkpoints);
    let lessor = Arc::new(Mutex::new(lessor));
    let mut state = State::open(Store::open(db.clone())?, lessor.clone(), applied)?;
    state.issue_tokens_after(wal.last_index());
    state.issue_tokens_after_term(wal.term(wal.last_index()).unwrap_or(u64::MAX));
    let cluster_id = match (state.cluster().cluster_id, &config.start) {
        (Some(id), _) => id,
        (None, _) if config.force_new_cluster && wal.last_index() == 0 => {
            return Err(ForceError::Nothing(member_id).into());
        }
        // The leader has not sent anything yet.
        (None, StartMode::Join { cluster_id, .. }) if wal.last_index() == 0 => *cluster_id,
        (None, _) => cluster_in_log(&*wal)?,
    };
    let forced = if config.force_new_cluster { force(&config, &wal, &state, member_id)? } else { None };
    let (mut voters, learners) = state.cluster().members.voters_and_learners();
    if state.cluster().members.is_removed(member_id.0) {
        hit("removed-member-starts");
        // The member still votes until its peers confirm its removal, because they may not know of it yet.
        voters.push(member_id.0);
    }
    let promise = promise_of(&wal);
    let last_term = wal.term(wal.last_index()).unwrap_or(0);
    assert!(promise.term >= last_term, "a member starts in no term before that of its last entry");
    let replica_config = ReplicaConfig {
        id: member_id.0,
        election_ticks: election_ticks(config.heartbeat_ms, config.election_ms) as usize,
        heartbeat_ticks: 1,
        pre_vote: config.pre_vote,
        staggered: true,
        seed: draw(config.seed, 2),
        boot_nonce: draw(config.seed, 3),
        request_timeout_ms: request_timeout_ms(config.heartbeat_ms, config.election_ms),
        applied: applied.index.0,
        voters,
        learners,
        promise,
    };
    let log: Arc<dyn RaftLog> = wal.clone();
    let replica = Replica::new(replica_config, log)?;
    Ok(BootedMember { member_id, cluster_id, forced, db, wal, state, lessor, replica })
}

/// Returns the id in the WAL, or else the one that follows from the configuration (invariant 3).
fn own_id(config: &BootConfig) -> Result<MemberId, BootError> {
    let configured = match &config.start {
        StartMode::New { .. } => MemberId::at_bootstrap(&config.peer_urls, &config.cluster_token),
        StartMode::Join { member_id, .. } => *member_id,
    };
    let owner = Wal::owner(&*config.options.vfs, &config.wal_dir)
        .map_err(|error| if error.is_corrupt() { BootError::LogDamaged(error) } else { error.into() })?;
    let member_id = owner.map_or(configured, MemberId);
    if member_id.0 == 0 {
        return Err(BootError::IdZero);
    }
    Ok(member_id)
}

fn open_or_make(config: &BootConfig, member_id: MemberId) -> Result<MemberFiles, BootError> {
    let vfs = &*config.options.vfs;
    let mut wal_options = config.wal_options.clone();
    wal_options.member_id = member_id.0;
    wal_options.salt_seed = draw(config.seed, 1);

    let store = repair::store_file(&config.dir);
    let has_store = vfs.exists(&store).map_err(|e| EngineError::io("look for", &store, None, e))?;
    let has_log = Wal::exists(vfs, &config.wal_dir)?;
    let is_quarantined = !has_store && repair::is_quarantined(vfs, &config.dir)?;
    if !has_store && !is_quarantined {
        return make(config, wal_options, has_log);
    }
    if !has_log {
        return Err(BootError::LogMissing { dir: config.dir.clone(), wal_dir: config.wal_dir.clone() });
    }
    if is_quarantined {
        return Err(BootError::StoreAside {
            dir: config.dir.clone(),
            aside: repair::quarantine_file(&config.dir),
        });
    }
    open_both(config, wal_options)
}

/// Returns this member's promise. A store from a peer may end in a later term than the promise. This member never
/// voted in such a term.
fn promise_of(wal: &Wal) -> Promise {
    let (_, HardState { term, vote, commit }) = wal.state();
    match wal.term(wal.last_index()) {
        Some(newer) if newer > term && !planted("repair-keeps-an-old-term") => {
            hit("term-of-a-peers-store");
            Promise { term: newer, vote: 0, commit }
        }
        _ => Promise { term, vote, commit },
    }
}

/// Appends the entries that make this the only member, unless it is already alone. Returns the index up to which
/// everything is then committed.
fn force(
    config: &BootConfig,
    wal: &Wal,
    state: &State,
    member_id: MemberId,
) -> Result<Option<u64>, BootError> {
    let promise = promise_of(wal);
    let members = state.cluster().members.clone();
    let applied = state.last_applied().index.0;
    let forcing = forcing(wal, members, member_id, &config.peer_urls, applied, promise)?;
    let Some(ForcePlan { entries, promise }) = forcing else { return Ok(None) };
    append_whole(wal, &entries, promise)?;
    wal.sync()?;
    Ok(Some(promise.commit))
}

fn open_both(config: &BootConfig, wal_options: WalOptions) -> Result<MemberFiles, BootError> {
    let (db, recovered) = Db::open_if(&config.dir, SCHEMA, config.options.clone(), |found| {
        refuse_fallback_beyond_log(config, found)
    })?;
    let applied_index = recovered.meta.applied_index;
    let applied_term = recovered.meta.applied_term;
    if let Some(lost) = LogSurvey::lost_end_of_copy(&*config.options.vfs, &config.wal_dir) {
        judge_copy(config, wal_options.member_id, lost, applied_index, applied_term)?;
    }
    let evidence = Evidence { applied_index, applied_term, install: recovered.install_id };
    let (wal, _) = Wal::open(&config.wal_dir, wal_options, evidence).map_err(|error| {
        if error.is_corrupt() { classify_damage(config, applied_index, error) } else { error.into() }
    })?;
    Ok(MemberFiles { db, wal, applied: EntryId::from(&recovered.meta) })
}

/// Leaves the corrupt, newer checkpoints to a salvage if the WAL no longer has their entries.
fn refuse_fallback_beyond_log(config: &BootConfig, found: &RecoveryReport) -> Result<(), BootError> {
    let applied = found.meta.applied_index;
    match found.fell_back.then(|| LogSurvey::read_own(&*config.options.vfs, &config.wal_dir)) {
        Some(Ok(LogSurvey { first_index: first, gap: None, end, .. }))
            if end.base.install == found.install_id && applied + 1 < first =>
        {
            Err(BootError::StoreBehind { dir: config.dir.clone(), applied, first })
        }
        _ => Ok(()),
    }
}

/// Refuses a copy that would vote without what its original has acknowledged. A lone member has no other source.
fn judge_copy(
    config: &BootConfig,
    member_id: u64,
    lost: LostEnd,
    applied: u64,
    applied_term: u64,
) -> Result<(), BootError> {
    // A store of a later term has all of the lost entries that can ever be committed.
    let has_entries = lost.last_index <= applied || lost.last_term < applied_term;
    if has_entries && !lost.spans_election {
        // The log is about to continue from that store, and the marker would then no longer fit it.
        let marker = config.wal_dir.join(END_MARKER_FILE);
        let vfs = &config.options.vfs;
        let removed = vfs.remove(&marker).and_then(|()| vfs.sync_dir(&config.wal_dir));
        return removed.map_err(|error| EngineError::io("remove", &marker, None, error).into());
    }
    if config.force_new_cluster || !has_other_voter(config, member_id, applied)? {
        return Ok(());
    }
    let damage = lost.damage.into();
    if lost.spans_election {
        return Err(BootError::LogDamaged(damage));
    }
    Err(BootError::LogGap { damage, applied, first: lost.last_index + 1 })
}

/// Returns true if the cluster has another voter, by the store and by the changes in the WAL after it.
fn has_other_voter(config: &BootConfig, member_id: u64, applied: u64) -> Result<bool, EngineError> {
    let is_voter =
        |member: &&MemberRecord| member.raft_attributes.as_ref().is_none_or(|raft| !raft.is_learner);
    let stored = repair::recorded_members(&config.options.vfs, &config.dir);
    let mut voters = BTreeSet::from_iter(stored.iter().filter(is_voter).map(|member| member.id));
    let mut pool = EntryPool::after(applied);
    pool.add(&*config.options.vfs, &config.wal_dir)?;
    let changes = pool.entries_after(applied).filter(|entry| entry.kind != EntryKind::Normal as u8);
    for change in changes.filter_map(|entry| ConfChange::decode(&entry.data).ok()) {
        match change.kind {
            ChangeKind::AddVoter | ChangeKind::Promote => voters.insert(change.member_id),
            ChangeKind::Remove => voters.remove(&change.member_id),
            _ => continue,
        };
    }
    Ok(voters.iter().any(|id| *id != member_id))
}

/// Decides what is wrong when WAL and store do not fit. If the WAL is intact, no entry is lost, and the fault is in the
/// store.
fn classify_damage(config: &BootConfig, applied: u64, damage: EngineError) -> BootError {
    match LogSurvey::read_own(&*config.options.vfs, &config.wal_dir) {
        Ok(LogSurvey { first_index: first, gap, .. }) if applied + 1 < first => match gap {
            Some(gap) => BootError::LogGap { damage: gap.into(), applied, first },
            None => BootError::StoreBehind { dir: config.dir.clone(), applied, first },
        },
        _ => BootError::LogDamaged(damage),
    }
}

/// Makes a member, or finishes after a crash.
fn make(config: &BootConfig, wal_options: WalOptions, has_log: bool) -> Result<MemberFiles, BootError> {
    let member_id = MemberId(wal_options.member_id);
    // The number of the first store in this directory. A store from a snapshot gets another number.
    let install = InstallId(member_id.0);
    let store_missing =
        || BootError::StoreMissing { dir: config.dir.clone(), wal_dir: config.wal_dir.clone() };
    let wal = if has_log {
        let evidence = Evidence { applied_index: 0, applied_term: 0, install };
        match Wal::open(&config.wal_dir, wal_options, evidence) {
            // The log is sound, and continues a store that had entries.
            Err(error) if error.is_corrupt() && begins_late(config) => return Err(store_missing()),
            opened => opened?.0,
        }
    } else {
        Wal::create(&config.wal_dir, wal_options, LogBase { index: 0, term: 0, install })?
    };
    let (entries, promise) = match &config.start {
        StartMode::New { others } => {
            let all: Vec<&[String]> = others.iter().chain([&config.peer_urls]).map(Vec::as_slice).collect();
            bootstrap_entries(&founders(&all, &config.cluster_token)?)
        }
        StartMode::Join { .. } => (Vec::new(), Promise::default()),
    };
    if wal.last_index() > entries.len() as u64 {
        return Err(store_missing());
    }
    if wal.last_index() == 0 && !entries.is_empty() {
        // With these entries the member would be missing from its own cluster, and wait for a leader for ever.
        if member_id != MemberId::at_bootstrap(&config.peer_urls, &config.cluster_token) {
            return Err(BootError::FirstEntry(format!(
                "missing, because a first start with other peer URLs or another cluster token was interrupted: give \
                 those flags again, or remove {}, which holds no data",
                config.wal_dir.display()
            )));
        }
        RaftLog::append(&wal, &entries, Some(promise))?;
        wal.sync()?;
    }
    // The store comes last, because a store without a log cannot start (invariant 1).
    let db = Db::create(&config.dir, SCHEMA, install, config.options.clone())?;
    Ok(MemberFiles { db, wal, applied: EntryId::default() })
}

fn begins_late(config: &BootConfig) -> bool {
    let survey = LogSurvey::read(&*config.options.vfs, &config.wal_dir);
    survey.is_ok_and(|log| log.first_index > 1 && log.gap.is_none())
}

impl Founders {
    /// Derives the ids and records of the first members.
    ///
    /// # Errors
    /// If two members have the same id, or one has the id 0 (ID-4).
    pub fn new(initial: &InitialCluster, cluster_token: &str) -> Result<Founders, BootError> {
        let urls: Vec<&[String]> = initial.values().map(Vec::as_slice).collect();
        let changes = founders(&urls, cluster_token)?;
        let cluster_id = ClusterId(changes.first().map_or(0, |change| change.cluster_id));
        let members = changes.into_iter().filter_map(|change| change.member).map(|member| {
            let urls = member.raft_attributes.as_ref().map_or(&[][..], |attributes| &attributes.peer_urls);
            let name = initial.iter().find(|(_, own)| own.as_slice() == urls).map(|(name, _)| name.clone());
            let attributes = Attributes { name: name.unwrap_or_default(), client_urls: Vec::new() };
            MemberRecord { member_attributes: Some(attributes), ..member }
        });
        Ok(Founders { cluster_id, members: members.collect() })
    }
}

/// Creates the WAL of a member that is its own cluster and has applied nothing. Its store was filled by other means,
/// and has the number `install`.
///
/// # Errors
/// If a WAL exists, or it cannot be written.
pub fn first_log(
    wal_dir: &Path,
    mut wal_options: WalOptions,
    peer_urls: &[String],
    cluster_token: &str,
    install: InstallId,
) -> Result<MemberId, BootError> {
    let (entries, promise) = bootstrap_entries(&founders(&[peer_urls], cluster_token)?);
    let member_id = MemberId::at_bootstrap(peer_urls, cluster_token);
    wal_options.member_id = member_id.0;
    let wal = Wal::create(wal_dir, wal_options, LogBase { index: 0, term: 0, install })?;
    RaftLog::append(&wal, &entries, Some(promise))?;
    wal.sync()?;
    Ok(member_id)
}

/// Returns the first changes of a cluster: one for each member, with its peer URLs, sorted by id (BO-4).
fn founders(all: &[&[String]], cluster_token: &str) -> Result<Vec<ConfChange>, BootError> {
    let mut members: Vec<(MemberId, &[String])> =
        all.iter().map(|urls| (MemberId::at_bootstrap(urls, cluster_token), *urls)).collect();
    members.sort_unstable();
    let ids: Vec<MemberId> = members.iter().map(|(id, _)| *id).collect();
    check_ids(&ids)?;
    let cluster_id = ClusterId::of_initial(&ids);
    let change = |(id, urls): (MemberId, &[String])| {
        let raft_attributes = RaftAttributes { peer_urls: urls.to_vec(), is_learner: false };
        // A running member publishes its name and client URLs itself (CL-13). They are absent here because the first
        // entries must be the same on all members.
        let member =
            MemberRecord { id: id.0, raft_attributes: Some(raft_attributes), member_attributes: None };
        ConfChange {
            request_id: 0,
            kind: ChangeKind::AddVoter,
            member_id: id.0,
            cluster_id: cluster_id.0,
            member: Some(member),
            learners_max: 0,
        }
    };
    Ok(members.into_iter().map(change).collect())
}

/// Checks sorted ids (ID-4).
fn check_ids(ids: &[MemberId]) -> Result<(), BootError> {
    if let Some(twice) = ids.windows(2).find(|pair| pair[0] == pair[1]) {
        return Err(BootError::IdTwice(twice[0]));
    }
    if ids.first() == Some(&MemberId(0)) {
        return Err(BootError::IdZero);
    }
    Ok(())
}

/// Reads the cluster's id from the first entry, which is not applied yet.
fn cluster_in_log(log: &dyn RaftLog) -> Result<ClusterId, BootError> {
    let missing = || BootError::FirstEntry("missing".to_owned());
    if log.last_index() == 0 {
        return Err(missing());
    }
    let entries = log.entries(1, 2, usize::MAX)?;
    let first = entries.first().ok_or_else(missing)?;
    let change = ConfChange::decode(&first.data).map_err(|e| BootError::FirstEntry(e.to_string()))?;
    Ok(ClusterId(change.cluster_id))
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule: ID-4
    #[test]
    fn initial_members_have_ids_of_their_own_and_none_is_zero() {
        let check = |ids: &[u64]| {
            let ids: Vec<MemberId> = ids.iter().copied().map(MemberId).collect();
            check_ids(&ids).map_err(|refused| refused.to_string())
        };
        assert_eq!(check(&[1, 2, 3]), Ok(()));
        assert_eq!(check(&[0, 2]), Err("cannot use 0 as member id: change a peer URL".to_owned()));
        let twice = "member exists with identical ID 2: two initial members have the same peer URLs";
        assert_eq!(check(&[1, 2, 2]), Err(twice.to_owned()));
        let urls = |host: &str| vec![format!("http://{host}:2380")];
        assert!(founders(&[&urls("a"), &urls("b")], "t").is_ok());
        assert!(matches!(founders(&[&urls("a"), &urls("a")], "t"), Err(BootError::IdTwice(_))));
    }
}

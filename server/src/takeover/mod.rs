// SPDX-License-Identifier: Apache-2.0
//! Takes a member over from etcd, while the other members may still run etcd.
//!
//! `steps.rs` has the order of the steps, and `server/takeover/README.md` the protocol.
//!
//! Owns      what this member knows of the takeover, and the seal's content.
//! Holds     no peer learns of a promise or a decision before the seal has it.
//! Never     decides a rule of the agreement: `cairn_takeover` does.

mod auth_digest;
mod compare;
mod convergence;
mod decision;
mod early_hashes;
mod etcd_peer;
mod facts;
mod forward;
mod give_way;
mod mirror;
mod prerequisites;
mod progress;
mod propose;
#[allow(clippy::disallowed_methods, reason = "a command serves nobody")]
pub(crate) mod rehearsal;
mod serve;
mod skips;
mod source;
mod steps;
mod survey;
mod swap_plan;
#[allow(clippy::disallowed_methods, reason = "a command serves nobody")]
pub(crate) mod undo;
mod wire;

pub(crate) use etcd_peer::runs_etcd;
pub(crate) use forward::{CallRoute, FORWARDED_HEADER};
pub(crate) use serve::is_peer_path;
pub(crate) use steps::{
    EtcdVersionError, MemberSetup, SwapEnd, SwapError, SwapFailure, accompany, check_flags,
    check_unused_volume, convert_if_restored, hurry_election, open, swap, warn_of_store_off_its_volume,
};
pub(crate) use wire::Stage;

use crate::config::DaemonOptions;
use auth_digest::AuthDigest;
use cairn_core::{MemberId, state::members::peer_urls_of};
use cairn_member::{Member, MemberOptions, peer::transport::dialer::PeerDialer, settings::flags::FlagValues};
use cairn_proto::etcdserverpb as pb;
use cairn_takeover::{
    Attempt, DataDirs, EtcdFiles, FinishedStore, Layout, Result, ScopedHash, Seal, TakeoverError,
    TakeoverRecord,
    agreement::{LogSummary, Origin},
    check_space,
};
use compare::Verdict;
use forward::Forwarder;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};
use survey::ClusterSurvey;
use tokio::sync::{Notify, oneshot, watch};
use tracing::{info, warn};

/// Any disk reads and converts a smaller database in a moment.
const LARGE_DATABASE_BYTES: u64 = 64 << 20;

pub(crate) struct Takeover {
    pub dirs: DataDirs,
    pub forwarder: Forwarder,
    options: MemberOptions,
    member_id: u64,
    cluster_id: u64,
    /// The names in `--take-over-without`.
    abandoned_voters: Vec<String>,
    /// They are closed once no member can need them.
    files: Mutex<Option<Arc<EtcdFiles>>>,
    /// `None` until the directory is sealed. The seal is written under `writing`.
    record: watch::Sender<Option<TakeoverRecord>>,
    writing: tokio::sync::Mutex<()>,
    /// It becomes durable with the next change of `record`.
    attempt: Mutex<Attempt>,
    is_log_checked: AtomicBool,
    /// The changes that the copy has taken from etcd since its last proof.
    followed: Mutex<Option<ScopedHash>>,
    /// How this member's database compares with the store at each peer URL. A hash reads that whole store.
    store_verdicts: Mutex<BTreeMap<String, Verdict>>,
    /// This member's store at the revision of each etcd that is left, by that member's id.
    early_hashes: Mutex<BTreeMap<u64, wire::EarlyHash>>,
    auth_digest: Option<AuthDigest>,
    stage: watch::Sender<Stage>,
    survey: watch::Sender<ClusterSurvey>,
    /// Makes this member ask the others at once.
    survey_wanted: Notify,
    witness: Mutex<Option<Member>>,
}

/// Runs work that waits for the disk. The process does not wait for it when it ends or starts anew.
async fn in_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let (done, result) = oneshot::channel();
    std::thread::spawn(move || done.send(work()).ok());
    result.await.expect("the work of a takeover does not panic")
}

pub(crate) fn data_dirs(options: &DaemonOptions) -> DataDirs {
    DataDirs {
        data: options.data_dir.clone(),
        wal: options.wal_dir.clone(),
        options: options.boot.options.clone(),
    }
}

/// Lists where etcd's files are after the swap.
fn kept_paths(dirs: &DataDirs) -> String {
    join_paths(&Layout::of(dirs).kept_paths())
}

fn join_paths(paths: &[PathBuf]) -> String {
    Vec::from_iter(paths.iter().map(|path| path.to_string_lossy())).join(",")
}

impl Takeover {
    /// Looks at the data directory. Returns `None` if it has nothing to do with a takeover, or if the flags refuse one.
    pub(crate) fn open(options: &DaemonOptions, dialer: &PeerDialer) -> Result<Option<Takeover>> {
        let dirs = data_dirs(options);
        let is_of_etcd = dirs.is_of_etcd();
        if !(dirs.is_of_cairn() || is_of_etcd && options.flags.take_over_etcd) {
            return Ok(None);
        }
        let record = dirs.read_seal()?;
        let (files, stage) = match &record {
            _ if is_of_etcd => {
                (Some(open_for_conversion(&dirs, record.as_ref(), &options.flags)?), Stage::Copying)
            }
            Some(record) => reopen(&dirs, record)?,
            None => return refuse_witness_without_seal(&dirs, options).map(|()| None),
        };
        if is_of_etcd && options.force_new_cluster {
            let advice =
                "if this member was a standby, another member's files have the writes since its swap";
            warn!(advice, "the forced cluster has only the writes that etcd stored in this directory");
        }
        let seal = Seal::read(&dirs)?;
        let takeover = Takeover::new(options, dialer, dirs, files, seal, stage);
        if takeover.origin().is_none() {
            takeover.load_positions()?;
        }
        Ok(Some(takeover))
    }

    fn new(
        options: &DaemonOptions,
        dialer: &PeerDialer,
        dirs: DataDirs,
        files: Option<EtcdFiles>,
        seal: Option<Seal>,
        stage: Stage,
    ) -> Takeover {
        let (record, attempt) = seal.map(|seal| (seal.record, seal.attempt)).unzip();
        let log = files.as_ref().map(|files| &files.summary);
        let ids = record.as_ref().map(|record| (record.member_id, record.cluster_id));
        let (member_id, cluster_id) =
            ids.or(log.map(|log| (log.member_id, log.cluster_id))).expect("one exists");
        let origin = record.as_ref().and_then(|record| record.origin.as_ref());
        let members = origin.map(|origin| &origin.source).or(log).map(members_of).unwrap_or_default();
        let auth_enabled = files.as_ref().is_some_and(|files| files.tables().is_auth_enabled);
        let etcd_term = log.map_or(0, |log| log.current_term);
        let mut attempt =
            attempt.unwrap_or_else(|| Attempt { id: fastrand::u64(1..), etcd_term, ..Attempt::default() });
        if attempt.release.is_empty() {
            attempt.release.clone_from(&options.flags.etcd_version);
        }
        Takeover {
            dirs,
            attempt: Mutex::new(attempt),
            is_log_checked: AtomicBool::new(record.is_some()),
            followed: Mutex::default(),
            store_verdicts: Mutex::default(),
            early_hashes: Mutex::default(),
            auth_digest: files.as_ref().and_then(AuthDigest::of),
            forwarder: Forwarder::new(options, dialer, cluster_id, auth_enabled),
            options: MemberOptions {
                dialer: dialer.clone(),
                named_peers: options.others_named.clone(),
                ..options.member.clone()
            },
            member_id,
            cluster_id,
            abandoned_voters: options.flags.take_over_without.clone(),
            files: Mutex::new(files.map(Arc::new)),
            record: watch::Sender::new(record),
            writing: tokio::sync::Mutex::default(),
            stage: watch::Sender::new(stage),
            survey: watch::Sender::new(ClusterSurvey::new(members)),
            survey_wanted: Notify::new(),
            witness: Mutex::default(),
        }
    }

    pub(crate) fn is_sealed(&self) -> bool {
        self.record.borrow().is_some()
    }

    fn is_log_checked(&self) -> bool {
        self.is_log_checked.load(Ordering::Acquire)
    }

    /// Returns the paths of etcd's files that the operator has not removed yet.
    #[allow(clippy::disallowed_methods, reason = "it runs on a blocking thread")]
    async fn remaining_etcd_paths(&self) -> Vec<PathBuf> {
        let dirs = self.dirs.clone();
        in_thread(move || Layout::of(&dirs).kept_paths().into_iter().filter(|path| path.exists()).collect())
            .await
    }

    fn log_completion(&self, etcd_paths: &[PathBuf]) {
        let paths = join_paths(etcd_paths);
        if self.attempt.lock().is_proven {
            info!("etcd-files" = paths, "takeover from etcd is complete: its files may be removed");
        } else {
            let advice = "this member's store was not proven against them, and they may have writes that it lacks: keep them until you have checked the data";
            warn!("etcd-files" = paths, advice, "takeover from etcd is complete");
        }
    }

    /// Returns the paths of this member's etcd files, if those contradict the origin.
    pub(crate) async fn diverged_paths(&self) -> Vec<PathBuf> {
        let has_diverged = self.attempt.lock().has_diverged;
        if has_diverged { self.remaining_etcd_paths().await } else { Vec::new() }
    }

    /// Records durably how this member's data compare with the origin. A peer's store will hide that.
    async fn note(&self, change: impl FnOnce(&mut Attempt)) -> Result<()> {
        let _writing = self.writing.lock().await;
        let record = self.record.borrow().clone().expect("the seal has the origin");
        change(&mut self.attempt.lock());
        let attempt = self.attempt.lock().clone();
        Seal { record, attempt, is_aborted: false }.write(&self.dirs)
    }

    pub(crate) fn stage(&self) -> Stage {
        *self.stage.borrow()
    }

    pub(crate) fn set_stage(&self, stage: Stage) {
        self.stage.send_replace(stage);
        self.survey_wanted.notify_one();
    }

    pub(crate) fn member_id(&self) -> u64 {
        self.member_id
    }

    pub(crate) fn origin(&self) -> Option<Origin> {
        self.record.borrow().as_ref()?.origin.clone()
    }

    /// Returns a number that is the same on all members of this takeover, and distinguishes them from those of another
    /// one.
    pub(crate) fn origin_tag(&self) -> Option<u32> {
        let Origin { source, term } = self.origin()?;
        let numbers = [source.member_id, source.last_index, source.last_term, term];
        Some(crc32fast::hash(numbers.map(u64::to_le_bytes).as_flattened()))
    }

    async fn wait_for_origin(&self) -> Origin {
        let has_origin =
            |record: &Option<TakeoverRecord>| record.as_ref().is_some_and(|r| r.origin.is_some());
        drop(self.record.subscribe().wait_for(has_origin).await);
        self.origin().expect("a decision stays")
    }

    fn files(&self) -> Option<Arc<EtcdFiles>> {
        self.files.lock().clone()
    }

    pub(crate) fn has_large_database(&self) -> bool {
        self.files().is_some_and(|files| files.database.bytes() >= LARGE_DATABASE_BYTES)
    }

    /// Returns the origin of a member that needs no other one for it.
    pub(crate) fn origin_if_alone(&self) -> Option<Origin> {
        let files = self.files()?;
        let log = &files.summary;
        match self.origin() {
            Some(origin) => Some(origin)
                .filter(|origin| origin.source.member_id == self.member_id && origin.source.is_alone()),
            None if self.options.force_new_cluster => Some(Origin::forced(log)),
            None => log.is_alone().then(|| own_origin(&files)),
        }
    }

    /// Changes the seal durably, and creates it if there is none. Returns what `change` returns.
    async fn update<T>(&self, change: impl FnOnce(&mut TakeoverRecord) -> T) -> Result<T> {
        let _writing = self.writing.lock().await;
        let before = self.record.borrow().clone();
        let blank =
            TakeoverRecord { member_id: self.member_id, cluster_id: self.cluster_id, ..Default::default() };
        let mut record = before.clone().unwrap_or(blank);
        let result = change(&mut record);
        if before.as_ref() == Some(&record) {
            return Ok(result);
        }
        // No await follows, so a caller that is dropped cannot leave a write behind that races with the next one.
        let attempt = self.attempt.lock().clone();
        Seal { record: record.clone(), attempt, is_aborted: false }.write(&self.dirs)?;
        if before.is_none() {
            warn!("data-dir" = %self.dirs.data.display(), "sealed etcd's files: etcd cannot start on them again");
        }
        self.record.send_replace(Some(record));
        self.survey_wanted.notify_one();
        Ok(result)
    }

    /// Records the decision, unless this member's files show that it cannot be right.
    pub(crate) async fn decide(&self, origin: &Origin) -> Result<()> {
        if self.origin().is_some() {
            return Ok(());
        }
        let source = &origin.source;
        let committed = self.files().map_or(0, |files| files.summary.committed);
        if committed > source.last_index {
            return Err(TakeoverError::Split { origin: source.last_index, committed });
        }
        if source.members.iter().all(|member| member.id != self.member_id) {
            return Err(TakeoverError::NoMember);
        }
        self.update(|record| record.origin = Some(origin.clone())).await?;
        self.survey.send_modify(|survey| survey.members = members_of(source));
        self.forwarder.leave_etcd();
        info!(
            "source-member-id" = %MemberId(source.member_id),
            "last-index" = source.last_index,
            "last-term" = source.last_term,
            "agreed on the newest log of etcd"
        );
        Ok(())
    }

    /// Puts Cairn's files in the place of etcd's. Without `store`, the member becomes a witness.
    pub(crate) async fn install(&self, store: Option<FinishedStore>) -> Result<()> {
        let origin = self.origin().expect("no file moves before the decision");
        let dirs = self.dirs.clone();
        let member_id = self.member_id;
        in_thread(move || dirs.install(member_id, &origin, store, fastrand::u64(..))).await?;
        self.update(|record| record.is_installed = true).await?;
        info!("kept-as" = kept_paths(&self.dirs), "took the data directory over from etcd");
        Ok(())
    }

    pub(crate) fn witness(&self) -> Option<Member> {
        self.witness.lock().clone()
    }

    pub(crate) fn set_witness(&self, witness: Option<Member>) {
        *self.witness.lock() = witness;
    }

    /// Returns the peer URLs of the other members.
    pub(crate) fn other_peer_urls(&self) -> Vec<String> {
        let survey = self.survey.borrow();
        let others = survey.members.iter().filter(|member| member.id != self.member_id);
        others.flat_map(|member| member.peer_urls.clone()).collect()
    }
}

/// It would start as an ordinary member, without keys and without authentication.
#[allow(clippy::disallowed_methods, reason = "no member runs yet")]
fn refuse_witness_without_seal(dirs: &DataDirs, options: &DaemonOptions) -> Result<()> {
    let has_etcd_files = Layout::of(dirs).kept_paths().iter().any(|dir| dir.exists());
    if (has_etcd_files || options.force_new_cluster) && dirs.has_witness_store() {
        let cause = "this seal is missing, and the member does not have etcd's data yet: put the file back, or \
                     replace the member";
        return Err(TakeoverError::io(&dirs.data.join("proxy"))(std::io::Error::other(cause)));
    }
    Ok(())
}

/// Opens etcd's files, and refuses what cannot end well while etcd can still be put back.
fn open_for_conversion(
    dirs: &DataDirs,
    record: Option<&TakeoverRecord>,
    flags: &FlagValues,
) -> Result<EtcdFiles> {
    match record {
        None => dirs.check_layout()?,
        Some(record) if record.is_installed => return Err(TakeoverError::RolledBack),
        Some(_) => {}
    }
    let files = dirs.open_etcd_files()?;
    let ids = (files.summary.member_id, files.summary.cluster_id);
    if record.is_some_and(|record| (record.member_id, record.cluster_id) != ids) {
        return Err(TakeoverError::InTheWay(dirs.data.join("proxy")));
    }
    dirs.remove_copy()?;
    check_files(dirs, &files, flags)?;
    Ok(files)
}

fn check_files(dirs: &DataDirs, files: &EtcdFiles, flags: &FlagValues) -> Result<()> {
    let drops_v2_keys = matches!(flags.v2_deprecation.as_str(), "write-only-drop-data" | "gone");
    if files.has_v2_keys && !drops_v2_keys {
        return Err(TakeoverError::V2Keys);
    }
    // A seal of 0.3.0 cannot be taken back by a refusal.
    if dirs.read_seal()?.is_none() {
        prerequisites::check_listed_members(&files.summary)?;
    }
    dirs.check_wal_space()?;
    check_space(&Layout::of(dirs).base, &files.database, &dirs.options)
}

/// Returns the origin that this member's own Raft log would be.
fn own_origin(files: &EtcdFiles) -> Origin {
    Origin { source: files.summary.clone(), term: files.summary.current_term + 1 }
}

/// Continues in a directory that is Cairn's. The operator may have removed etcd's files.
fn reopen(dirs: &DataDirs, record: &TakeoverRecord) -> Result<(Option<EtcdFiles>, Stage)> {
    if !record.is_installed {
        dirs.write_seal(&TakeoverRecord { is_installed: true, ..record.clone() })?;
    }
    let stage = if dirs.has_witness_store() { Stage::Witness } else { Stage::Open };
    let source = record.origin.as_ref().map(|origin| &origin.source);
    let is_awaited = |id: u64| id != record.member_id && !record.arrived_ids.contains(&id);
    let may_be_asked = source.is_some_and(|source| {
        source.member_id == record.member_id && source.members.iter().any(|member| is_awaited(member.id))
    });
    dirs.remove_working_files()?;
    let files = (stage == Stage::Witness || may_be_asked).then(|| dirs.open_etcd_files().ok());
    Ok((files.flatten(), stage))
}

fn members_of(log: &LogSummary) -> Vec<pb::Member> {
    let member = |member: &cairn_proto::membershippb::Member| {
        let attributes = member.member_attributes.clone().unwrap_or_default();
        pb::Member {
            id: member.id,
            name: attributes.name,
            peer_urls: peer_urls_of(member),
            client_urls: attributes.client_urls,
            is_learner: cairn_core::state::members::is_learner(member),
        }
    };
    log.members.iter().map(member).collect()
}

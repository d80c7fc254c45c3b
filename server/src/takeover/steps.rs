// SPDX-License-Identifier: Apache-2.0
//! The part of a start that turns an etcd member into a Cairn member.
//!
//! Owns      the order: agree, swap the directories, and vote as a witness until the store is built.
//! Holds     1. a member that is alone builds its store before it seals, so etcd can return after any failure;
//!           2. a member whose store takes long votes as a witness meanwhile, so writes do not wait for it.
//! Never     serves a client from the store of a witness.

use super::{
    CallRoute, Stage, Takeover, data_dirs, kept_paths,
    prerequisites::{DisputedVoters, OutdatedFiles, check_token_keys},
};
use crate::config::DaemonOptions;
use cairn_etcd::{ParseReleaseError, Release};
use cairn_host::process::systemd;
use cairn_member::{
    AtStart, EndReason, Member, MemberOptions, Observer, StartError, offline,
    peer::{replication::repair::StoreReceiver, transport::dialer::PeerDialer},
};
use cairn_takeover::{
    DataDirs, EtcdFiles, FinishedStore, TakeoverError, check_database_is_current, is_beside_volume,
    is_member_missing, lock_file,
};
use futures_util::{FutureExt as _, future::BoxFuture};
use std::{
    fs,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

/// After the decision a member waits this long for its store before it becomes a witness: if its copy was ready, and if
/// it still converts a small database.
const READY_WAIT_MAX: Duration = Duration::from_secs(10);
const COPYING_WAIT_MAX: Duration = Duration::from_millis(200);
/// The time for a witness to stop, and then to let go of its directory.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The first member with a store campaigns this often, and for this long. Clients wait for that election.
const CAMPAIGN_INTERVAL: Duration = Duration::from_millis(50);
const CAMPAIGN_ROUND_TRIPS: u32 = 4;
const CAMPAIGN_TIME: Duration = Duration::from_secs(3);

type Building = BoxFuture<'static, Result<FinishedStore, TakeoverError>>;

/// What it takes to open this member.
pub(crate) struct MemberSetup<'a> {
    pub options: MemberOptions,
    pub observer: Arc<dyn Observer>,
    /// Lets the peer port pass a peer's store to this receiver.
    pub take_store: &'a (dyn Fn(Arc<StoreReceiver>) + Sync),
}

/// How the swap of this member has ended.
pub(crate) enum SwapEnd {
    /// The data directory has a store of Cairn with all data. `campaigns` says that the member should campaign at once.
    Open { campaigns: bool },
    /// The witness has ended by itself, for example because a leader has sent it a whole store.
    WitnessEnded(Member, EndReason),
    /// The stopped witness still holds the directory, so the process must restart.
    Restart,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum SwapError {
    #[error(transparent)]
    Files(#[from] TakeoverError),
    #[error(transparent)]
    Member(#[from] StartError),
    #[error(transparent)]
    Voters(#[from] DisputedVoters),
    #[error(transparent)]
    Outdated(#[from] OutdatedFiles),
    #[error(
        "--force-new-cluster needs the data of a member, and this one still waits for etcd's: use another member"
    )]
    ForcedWitness,
}

/// Why the swap has failed, and how an operator gets a serving cluster again.
#[derive(Debug, thiserror::Error)]
#[error("{cause}{way_out}")]
pub(crate) struct SwapFailure {
    pub cause: Box<SwapError>,
    way_out: &'static str,
}

impl SwapFailure {
    fn new(cause: impl Into<SwapError>, dirs: &DataDirs) -> SwapFailure {
        let has_current_files = dirs.is_of_etcd() && check_database_is_current(&dirs.etcd_database()).is_ok();
        let way_out = match dirs.read_seal() {
            Ok(None) if has_current_files => ". Nothing is sealed here, so etcd can start on this directory",
            Ok(Some(record)) if record.is_installed && dirs.is_of_etcd() => "",
            Ok(Some(_)) => {
                ". This directory is sealed: fix that and start again, or go back with `cairn takeover undo`"
            }
            _ => "",
        };
        SwapFailure { cause: Box::new(cause.into()), way_out }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("--etcd-version is {text}: {source}")]
pub(crate) struct EtcdVersionError {
    text: String,
    source: ParseReleaseError,
}

pub(crate) fn check_flags(options: &DaemonOptions) -> Result<(), EtcdVersionError> {
    let text = &options.flags.etcd_version;
    match text.parse::<Release>() {
        Err(source) if !text.is_empty() => Err(EtcdVersionError { text: text.clone(), source }),
        _ => Ok(()),
    }
}

/// Completes a conversion that a crash has interrupted, and converts a directory that `etcdutl snapshot restore`
/// created.
pub(crate) fn convert_if_restored(options: &DaemonOptions, seed: u64) -> Result<(), TakeoverError> {
    let dirs = data_dirs(options);
    dirs.recover()?;
    let begins = || info!("kept-as" = kept_paths(&dirs), "converting a data directory that etcdutl restored");
    cairn_takeover::convert_if_restored(&dirs, seed, begins)
}

/// The operator may have moved or copied the store, so this is no reason to refuse it.
pub(crate) fn warn_of_store_off_its_volume(options: &DaemonOptions) {
    if data_dirs(options).is_of_cairn() && is_member_missing(&options.data_dir) {
        let advice =
            "unless you have moved the store, it may be an old copy: stop this member, and mount the volume";
        warn!("data-dir" = %options.data_dir.display(), advice, "member is no longer on the volume of the last start");
    }
}

/// Warns about a store beside a `member/snap` volume. Released builds put it there, so it must keep opening.
pub(crate) fn check_unused_volume(options: &DaemonOptions) -> Result<(), TakeoverError> {
    if !is_beside_volume(&options.data_dir) {
        return Ok(());
    }
    let member = options.data_dir.join("member");
    let wal = options.wal_dir.clone().unwrap_or_else(|| member.join("wal"));
    // A start without the volumes has left that store, and the mounted WAL would look damaged to it.
    if EtcdFiles::open(&member, &[wal]).is_ok() {
        return Err(TakeoverError::StoreBesideEtcd(member));
    }
    let advice = "keep the whole data directory on a lasting disk, or replace this member with an empty one";
    let message = "member/snap is a volume, but this member's store is outside it";
    warn!("data-dir" = %options.data_dir.display(), advice, "{message}");
    Ok(())
}

/// Returns the takeover that this data directory is part of, if any.
pub(crate) fn open(
    options: &DaemonOptions,
    dialer: &PeerDialer,
) -> Result<Option<Arc<Takeover>>, SwapFailure> {
    let dirs = data_dirs(options);
    let takeover = Takeover::open(options, dialer).map_err(|error| SwapFailure::new(error, &dirs))?;
    if takeover.as_ref().is_some_and(|takeover| takeover.stage() != Stage::Open) {
        check_token_keys(options).map_err(|error| SwapFailure::new(error, &dirs))?;
    }
    Ok(takeover.map(Arc::new))
}

/// Takes this member from etcd's files to a store of Cairn with all data.
pub(crate) async fn swap(takeover: &Arc<Takeover>, setup: MemberSetup<'_>) -> Result<SwapEnd, SwapFailure> {
    let end = tokio::select! {
        end = take_over(takeover, setup) => end.map_err(|error| SwapFailure::new(error, &takeover.dirs))?,
        () = notify_when_ready(takeover) => unreachable!("it never ends"),
    };
    if let SwapEnd::Open { .. } = end {
        // The store is in place, so the operator needs no way out.
        let failure = |error: TakeoverError| SwapFailure { cause: Box::new(error.into()), way_out: "" };
        takeover.dirs.remove_working_files().map_err(failure)?;
        takeover.set_stage(Stage::Open);
    }
    Ok(end)
}

/// systemd, and the tool above it, swap the next member when this one says that it is ready.
async fn notify_when_ready(takeover: &Takeover) {
    while takeover.unreadiness().is_some() {
        sleep(CAMPAIGN_INTERVAL).await;
    }
    info!("ready to serve client requests");
    systemd::notify_ready();
    std::future::pending().await
}

async fn take_over(takeover: &Arc<Takeover>, setup: MemberSetup<'_>) -> Result<SwapEnd, SwapError> {
    if takeover.stage() != Stage::Witness
        && let Some(origin) = takeover.origin_if_alone()
    {
        let store = takeover.build_alone(&origin).await?;
        // No other member has a say in this decision, so a voter that its files miss would go on beside it.
        if !takeover.is_sealed() && !setup.options.force_new_cluster {
            takeover.check_voters().await?;
            takeover.check_learners().await?;
        }
        takeover.decide(&origin).await?;
        takeover.install(Some(store)).await?;
        return Ok(SwapEnd::Open { campaigns: false });
    }
    let task = tokio::spawn(takeover.clone().build());
    let mut building: Building = task.map(|built| built.expect("building a store does not panic")).boxed();
    if takeover.stage() != Stage::Witness {
        let mut built = tokio::select! {
            biased;
            origin = takeover.agree() => origin.map(|_| None)?,
            // Before the decision, only a failure ends the building.
            built = &mut building => Some(built),
        };
        if takeover.origin().is_none() {
            return Err(built.and_then(Result::err).expect("no store is finished without an origin").into());
        }
        let wait_max = match takeover.stage() {
            Stage::Ready => READY_WAIT_MAX,
            _ if takeover.has_large_database() => Duration::ZERO,
            _ => COPYING_WAIT_MAX,
        };
        let campaigns = takeover.campaigns_first();
        if built.is_none() {
            built = timeout(wait_max, &mut building).await.ok();
        }
        match built {
            Some(Ok(store)) => {
                takeover.install(Some(store)).await?;
                return Ok(SwapEnd::Open { campaigns });
            }
            Some(misfit @ Err(TakeoverError::Misfit)) => building = std::future::ready(misfit).boxed(),
            Some(Err(error)) => return Err(error.into()),
            None => {}
        }
        takeover.install(None).await?;
    }
    serve_as_witness(takeover, &setup, building).await
}

async fn serve_as_witness(
    takeover: &Takeover,
    setup: &MemberSetup<'_>,
    building: Building,
) -> Result<SwapEnd, SwapError> {
    if setup.options.force_new_cluster {
        return Err(SwapError::ForcedWitness);
    }
    let mut options = setup.options.clone();
    options.pre_vote = true;
    options.compare.at_start = AtStart::Never;
    options.is_witness = true;
    options.takeover_tag = takeover.origin_tag();
    let witness = Member::open(options, setup.observer.clone()).await?;
    takeover.set_witness(Some(witness.clone()));
    takeover.set_stage(Stage::Witness);
    info!("this member votes, and passes its clients on until it has the data");
    let built = async {
        let built = building.await;
        if matches!(built, Err(TakeoverError::Misfit)) {
            takeover.wait_for_open_peer().await;
        }
        built
    };
    let built = tokio::select! {
        built = built => built,
        // A leader whose log has moved on sends a whole store.
        reason = witness.ended() => return Ok(SwapEnd::WitnessEnded(witness, reason)),
    };
    takeover.set_witness(None);
    witness.stop_by(Instant::now() + STOP_TIMEOUT).await;
    drop(witness);
    let is_released = wait_for_release(&setup.options).await;
    match built {
        Ok(store) => takeover.dirs.replace_witness_store(store)?,
        Err(TakeoverError::Misfit) if is_released => fetch_store(takeover, setup).await?,
        Err(TakeoverError::Misfit) => {}
        Err(error) => return Err(error.into()),
    }
    Ok(if is_released { SwapEnd::Open { campaigns: false } } else { SwapEnd::Restart })
}

/// Waits until the last tasks of a stopped member have let go of its directory. Returns whether they have.
#[allow(clippy::disallowed_methods, reason = "no member runs")]
async fn wait_for_release(options: &MemberOptions) -> bool {
    let is_free = || lock_file(&options.data_dir.join("member/CAIRN")).is_ok();
    let released = async {
        while !is_free() {
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(STOP_TIMEOUT, released).await.is_ok()
}

/// Gets a whole store from a peer, as a member with a corrupt store does.
#[allow(clippy::disallowed_methods, reason = "no member runs")]
async fn fetch_store(takeover: &Takeover, setup: &MemberSetup<'_>) -> Result<(), SwapError> {
    warn!("this member's data do not lead to the newest log of etcd: it gets the store of a peer");
    takeover.dirs.remove_copy()?;
    let placeholder = offline::quarantine_store(&setup.options)?;
    let urls = takeover.other_peer_urls();
    offline::fetch_store(&setup.options, &urls, setup.take_store).await?;
    // The file would tell of a damage that has never been.
    fs::remove_file(&placeholder).map_err(|source| StartError::Access { dir: placeholder, source })?;
    Ok(())
}

/// Lets a member campaign without the usual wait, until there is a leader.
pub(crate) async fn hurry_election(member: Member) {
    let hurry = async {
        while !member.has_leader() {
            member.advance_ticks(true, true).await;
            sleep(CAMPAIGN_INTERVAL + CAMPAIGN_ROUND_TRIPS * member.round_trip()).await;
        }
    };
    // After that time, the member campaigns as every member does.
    timeout(CAMPAIGN_TIME, hurry).await.ok();
}

/// Runs what a takeover needs in the background. It returns when every member has a store of Cairn.
///
/// `ready_member` is called once the member serves its clients, with the paths of etcd's files if those contradict the
/// origin.
pub(crate) async fn accompany(
    takeover: Arc<Takeover>,
    converts: bool,
    ready_member: impl FnOnce(Vec<PathBuf>) -> Member,
) {
    let finished = async {
        let mut routes = takeover.forwarder.routes();
        drop(routes.wait_for(|route| *route == CallRoute::Local).await);
        let member = &ready_member(takeover.diverged_paths().await);
        tokio::select! {
            () = takeover.await_members(member, converts) => {}
            never = takeover.keep_hashing_ahead(member) => match never {},
        }
    };
    tokio::select! {
        () = finished => {}
        () = takeover.clone().keep_surveying() => {}
        () = takeover.forwarder.keep_probing() => {}
        () = takeover.keep_logging() => {}
    }
}

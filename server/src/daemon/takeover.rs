// SPDX-License-Identifier: Apache-2.0
//! The part of a start that turns an etcd member into a Cairn member.
//!
//! Owns      the order: agree, swap the directories, and vote as a witness until the store is built.
//! Holds     1. a member that is alone builds its store before it seals, so etcd can return after any failure;
//!           2. a member whose store takes long votes as a witness meanwhile, so writes do not wait for it.
//! Never     serves a client from the store of a witness.

use super::{start::StartAbort, stop::exit_after_member};
use crate::{
    api::ApiState,
    config::DaemonOptions,
    takeover::{CallRoute, Stage, Takeover},
};
use cairn_etcd::Release;
use cairn_host::process::{
    exit::{DaemonExit, ExitStatus},
    systemd,
};
use cairn_member::{AtStart, Member, MemberOptions, Observer, StartError, offline};
use cairn_takeover::{DataDirs, FinishedStore, TakeoverError, check_database_is_current};
use futures_util::{FutureExt as _, future::BoxFuture};
use std::{
    fs::{self, File},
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

impl From<TakeoverError> for StartAbort {
    fn from(error: TakeoverError) -> StartAbort {
        let status = match error {
            TakeoverError::InUse(_) => ExitStatus::DataInUse,
            TakeoverError::NoSpace { .. } => ExitStatus::DiskFull,
            TakeoverError::Io { .. } => ExitStatus::DataUnreadable,
            _ => ExitStatus::DataForeign,
        };
        StartAbort::Failed(status, error.to_string())
    }
}

impl StartAbort {
    /// Adds how an operator gets a serving cluster again.
    pub(super) fn with_way_out(self, dirs: &DataDirs) -> StartAbort {
        let StartAbort::Failed(status, text) = self else { return self };
        let has_current_files = dirs.is_of_etcd() && check_database_is_current(&dirs.etcd_database()).is_ok();
        let way_out = match dirs.read_seal() {
            Ok(None) if has_current_files => ". Nothing is sealed here, so etcd can start on this directory",
            Ok(Some(record)) if record.is_installed && dirs.is_of_etcd() => "",
            Ok(Some(_)) => {
                ". This directory is sealed: fix that and start again, or go back with `cairn takeover undo`"
            }
            _ => "",
        };
        StartAbort::Failed(status, text + way_out)
    }
}

pub(crate) fn check_flags(options: &DaemonOptions) -> Result<(), String> {
    match options.flags.etcd_version.as_str() {
        "" => Ok(()),
        text => {
            text.parse::<Release>().map(drop).map_err(|error| format!("--etcd-version is {text}: {error}"))
        }
    }
}

/// What it takes to open this member.
pub(super) struct MemberSetup {
    pub options: MemberOptions,
    pub observer: Arc<dyn Observer>,
}

/// Returns when the data directory has a store of Cairn with all data. Returns whether this member should campaign
/// at once.
pub(super) async fn run(
    api: &ApiState,
    takeover: &Arc<Takeover>,
    setup: MemberSetup,
) -> Result<bool, StartAbort> {
    let campaigns = tokio::select! {
        result = take_over(api, takeover, setup) => result.map_err(|abort| abort.with_way_out(&takeover.dirs))?,
        () = notify_when_ready(takeover) => unreachable!("it never ends"),
    };
    takeover.dirs.remove_working_files()?;
    takeover.set_stage(Stage::Open);
    Ok(campaigns)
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

async fn take_over(api: &ApiState, takeover: &Arc<Takeover>, setup: MemberSetup) -> Result<bool, StartAbort> {
    if takeover.stage() != Stage::Witness
        && let Some(origin) = takeover.origin_if_alone()
    {
        let store = takeover.build_alone(&origin).await?;
        // No other member has a say in this decision, so a voter that its files miss would go on beside it.
        if !takeover.is_sealed()
            && !setup.options.force_new_cluster
            && let Some(obstacle) = takeover.voter_obstacle().await
        {
            return Err(StartAbort::Failed(ExitStatus::DataForeign, obstacle));
        }
        takeover.decide(&origin).await?;
        takeover.install(Some(store)).await?;
        return Ok(false);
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
                return takeover.install(Some(store)).await.map(|()| campaigns).map_err(Into::into);
            }
            Some(misfit @ Err(TakeoverError::Misfit)) => building = std::future::ready(misfit).boxed(),
            Some(Err(error)) => return Err(error.into()),
            None => {}
        }
        takeover.install(None).await?;
    }
    serve_as_witness(api, takeover, &setup, building).await?;
    Ok(false)
}

async fn serve_as_witness(
    api: &ApiState,
    takeover: &Takeover,
    setup: &MemberSetup,
    building: Building,
) -> Result<(), StartAbort> {
    if setup.options.force_new_cluster {
        let text = "--force-new-cluster needs the data of a member, and this one still waits for etcd's: use another \
                    member";
        return Err(StartAbort::Failed(ExitStatus::Refused, text.to_owned()));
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
        reason = witness.ended() => return Err(StartAbort::Exit(exit_after_member(api, witness, &reason).await)),
    };
    takeover.set_witness(None);
    witness.stop_by(Instant::now() + STOP_TIMEOUT).await;
    drop(witness);
    let is_released = wait_for_release(&setup.options).await;
    match built {
        Ok(store) => takeover.dirs.replace_witness_store(store)?,
        Err(TakeoverError::Misfit) if is_released => return fetch_store(api, takeover, setup).await,
        Err(TakeoverError::Misfit) => {}
        Err(error) => return Err(error.into()),
    }
    if is_released { Ok(()) } else { Err(StartAbort::Exit(DaemonExit::Again)) }
}

/// Waits until the last tasks of a stopped member have let go of its directory. Returns whether they have.
#[allow(clippy::disallowed_methods, reason = "no member runs")]
async fn wait_for_release(options: &MemberOptions) -> bool {
    let is_free =
        || File::open(options.data_dir.join("member/CAIRN")).is_ok_and(|mark| mark.try_lock().is_ok());
    let released = async {
        while !is_free() {
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(STOP_TIMEOUT, released).await.is_ok()
}

/// Gets a whole store from a peer, as a member with a corrupt store does.
#[allow(clippy::disallowed_methods, reason = "no member runs")]
async fn fetch_store(api: &ApiState, takeover: &Takeover, setup: &MemberSetup) -> Result<(), StartAbort> {
    warn!("this member's data do not lead to the newest log of etcd: it gets the store of a peer");
    takeover.dirs.remove_copy()?;
    let placeholder = offline::quarantine_store(&setup.options)?;
    let urls = takeover.other_peer_urls();
    offline::fetch_store(&setup.options, &urls, |receiver| api.take_store(receiver)).await?;
    // The file would tell of a damage that has never been.
    fs::remove_file(&placeholder).map_err(|source| StartError::Access { dir: placeholder, source })?;
    Ok(())
}

/// Lets a member campaign without the usual wait, until there is a leader.
pub(super) async fn hurry_election(member: Member) {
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
pub(super) async fn accompany(api: Arc<ApiState>, takeover: Arc<Takeover>) {
    let converts = api.forwarding().is_some();
    let finished = async {
        let mut routes = takeover.forwarder.routes();
        drop(routes.wait_for(|route| *route == CallRoute::Local).await);
        let member = api.member().expect("calls are served here once the member is ready");
        api.insight.note_diverged_paths(takeover.diverged_paths().await);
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

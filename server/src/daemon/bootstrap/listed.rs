// SPDX-License-Identifier: Apache-2.0
//! How a member with `--members-file` begins if it has no data, or none that it can use.
//!
//! Owns      the choice between bootstrapping the cluster and asking it for admission.
//! Holds     1. only the first listed member bootstraps a cluster, alone, and only after every other listed member has
//!              said that it has no data, no surplus pod may have any, and Kubernetes has no record of an earlier
//!              cluster. So a member that has lost its data never bootstraps a second one;
//!           2. two bootstraps never share a cluster id;
//!           3. a member gives its files up only after a quorum has removed its id, and it keeps those that may have
//!              writes which the cluster lacks.
//! Never     gives up: a member that does not answer may have the data.

use super::BootstrapPlan;
use crate::{
    api::ApiState,
    config::{DaemonOptions, has_same_urls, position_by_urls},
    daemon::{data_dir, failure::StartAbort},
    enrollment::{
        member_list::MemberList,
        members_file::{ADMISSION_PATH, MembersFile},
    },
};
use cairn_engine::io::{ReplaceOptions, replace_file};
use cairn_host::{
    process::{RecoveryDir, exit::DaemonExit},
    run_blocking,
};
use cairn_member::{
    ClusterId, FailureKind, Member, MemberFailure, MemberId, MemberOptions, StartMode, offline,
    peer::{
        client::members::{CLUSTER_ID, parse},
        transport::{
            dialer::PeerDialer,
            http::{PeerResponse, request_peer},
        },
    },
    printable,
};
use http::{Method, StatusCode};
use std::{
    fs, io,
    os::unix::fs::DirBuilderExt as _,
    path::Path,
    time::{Duration, Instant},
};
use tracing::{info, warn};

const RETRY: Duration = Duration::from_millis(500);
/// How often the member logs what it waits for.
const REMINDER_INTERVAL: Duration = Duration::from_secs(10);

/// How long a member with a corrupt or outdated WAL asks for a new id, before it ends.
const READMISSION_TIMEOUT: Duration = Duration::from_secs(10);
/// It has the random part of the cluster token, from the first attempt to bootstrap a cluster until that has succeeded.
const FOUNDING_FILE: &str = "member/founding";

pub(super) fn open(list: MemberList, options: &DaemonOptions, dialer: &PeerDialer) -> MembersFile {
    let has_old_store = data_dir::has_old_store(&options.data_dir);
    let successions = RecoveryDir::of(&options.data_dir).successions();
    MembersFile::new(list, !options.has_member(), has_old_store, successions, dialer.clone())
}

/// Returns the peer URLs of the other listed members. A member with data also starts without the file.
pub(in crate::daemon) async fn other_urls(file: &MembersFile, options: &DaemonOptions) -> Vec<String> {
    let listed = file.list.read().await.unwrap_or_default();
    let others = listed.into_iter().filter(|(name, _)| *name != options.name);
    others.flat_map(|(_, urls)| urls).collect()
}

/// Waits until this member may bootstrap the cluster, or has been admitted to it.
pub(in crate::daemon) async fn plan(api: &ApiState) -> Result<BootstrapPlan, StartAbort> {
    let file = api.members_file.as_ref().expect("only a listed member postpones its plan");
    let options = api.options();
    // The file may be late. If the API server does not respond, `keep_current` reports that.
    file.list.refresh().await.ok();
    let mut logged_at = None::<Instant>;
    let plan = loop {
        match try_once(file, options).await {
            Ok(plan) => break plan,
            Err(causes) if logged_at.is_none_or(|at| at.elapsed() > REMINDER_INTERVAL) => {
                warn!(error = causes.join("; "), "this member has no data, and waits for the listed members");
                logged_at = Some(Instant::now());
            }
            Err(_) => {}
        }
        tokio::time::sleep(RETRY).await;
    };
    file.leave_empty();
    if plan.fresh {
        info!("no listed member has data: founding the cluster");
    } else {
        // An earlier start may have left a log under another id.
        offline::clear_data_dir(&options.member)?;
        finish_founding(&options.member).await;
    }
    Ok(plan)
}

/// Asks each other listed member. The error says why each has not admitted this one.
async fn try_once(file: &MembersFile, options: &DaemonOptions) -> Result<BootstrapPlan, Vec<String>> {
    let listed = file.list.read_with(&options.name).await.map_err(|error| vec![error.to_string()])?;
    let own_urls = &listed[&options.name];
    if !has_same_urls(&options.advertise_peer, own_urls).await {
        return Err(vec![format!(
            "--members-file gives {} another URL than --initial-advertise-peer-urls",
            options.name
        )]);
    }
    let mut causes = Vec::new();
    let timeout = 2 * options.peer_timeouts().silence();
    let surplus = file.list.surplus_pods(&listed);
    for (name, urls) in listed.iter().chain(&surplus).filter(|(name, _)| **name != options.name) {
        let body = options.name.clone().into();
        match request_peer(&file.dialer, &urls[0], Method::POST, ADMISSION_PATH, &[], body, timeout).await {
            Ok(response) if response.status == StatusCode::NO_CONTENT => {}
            Ok(response) => match admitted(&response, own_urls).await {
                Some(plan) => return Ok(plan),
                None => causes.push(format!("{name}: {}", printable(response.body.trim_ascii()))),
            },
            // Most of those pods do not exist.
            Err(_) if surplus.contains_key(name) => {}
            Err(error) => causes.push(format!("{name}: {error}")),
        }
    }
    let first = listed.keys().next().expect("this member is listed");
    match causes.is_empty() {
        false => Err(causes),
        true if !options.found_cluster => {
            Err(vec!["none has data, and --initial-cluster-state is existing".to_owned()])
        }
        true if file.has_old_store => Err(vec![format!(
            "none has data, and {} has a store that was set aside: recover from it, or remove it",
            options.data_dir.display()
        )]),
        true if *first != options.name => Err(vec![format!("none has data, and {first} founds the cluster")]),
        true => {
            file.check_founding().await.map_err(|error| vec![error.to_string()])?;
            if !file.list.read().await.is_ok_and(|now| now == listed) {
                return Err(vec!["the list has changed".to_owned()]);
            }
            Ok(BootstrapPlan { start: StartMode::New { others: Vec::new() }, fresh: true, peers: [].into() })
        }
    }
}

async fn admitted(response: &PeerResponse, own_urls: &[String]) -> Option<BootstrapPlan> {
    if response.status != StatusCode::OK {
        return None;
    }
    let cluster_id = u64::from_str_radix(response.headers.get(CLUSTER_ID)?.to_str().ok()?, 16).ok()?;
    let mut members = parse(&response.body)?;
    let position = position_by_urls(&members, own_urls).await?;
    let own = members.remove(position);
    Some(BootstrapPlan {
        start: StartMode::Join { member_id: MemberId(own.id), cluster_id: ClusterId(cluster_id) },
        fresh: false,
        peers: members.into_iter().map(|member| (member.id, member.peer_urls)).collect(),
    })
}

/// Empties the directory of a member that never got anything from its cluster. The process then restarts, and asks for
/// another admission.
pub(in crate::daemon) fn restart_empty(options: &MemberOptions) -> DaemonExit {
    if let Err(error) = offline::clear_data_dir(options) {
        // The next start comes to the same end, and tries again.
        warn!(%error, "cannot empty the data directory");
    }
    DaemonExit::Again
}

/// Returns a token that no other bootstrap has. An interrupted start has derived the ids in its WAL from it, so it
/// stays the same until [`finish_founding`].
#[allow(clippy::disallowed_methods, reason = "no member runs yet")]
pub(in crate::daemon) fn founding_token(options: &MemberOptions) -> io::Result<String> {
    let file = options.data_dir.join(FOUNDING_FILE);
    if !file.exists() {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(options.data_dir.join("member"))?;
        replace_file(&file, format!("{:016x}", fastrand::u64(..)).as_bytes(), ReplaceOptions::default())?;
    }
    Ok(format!("{}-{}", options.boot.cluster_token, fs::read_to_string(file)?))
}

/// Returns whether this member has bootstrapped its cluster, in this start or an interrupted one, and not served yet.
#[allow(clippy::disallowed_methods, reason = "it runs on a blocking thread")]
pub(in crate::daemon) async fn is_founding(options: &MemberOptions) -> bool {
    let file = options.data_dir.join(FOUNDING_FILE);
    run_blocking(move || file.exists()).await
}

#[allow(clippy::disallowed_methods, reason = "it runs on a blocking thread")]
pub(in crate::daemon) async fn finish_founding(options: &MemberOptions) {
    let file = options.data_dir.join(FOUNDING_FILE);
    match run_blocking(move || fs::remove_file(file)).await {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            warn!(%error, "cannot remove {FOUNDING_FILE}")
        }
        _ => {}
    }
}

/// Asks a quorum to replace this member's id, which cannot vote with what is left of its WAL. Returns whether it has.
pub(in crate::daemon) async fn give_up_id(file: &MembersFile, options: &DaemonOptions) -> bool {
    if options.force_new_cluster || other_urls(file, options).await.is_empty() {
        return false;
    }
    let admission = async {
        while !try_once(file, options).await.is_ok_and(|plan| !plan.fresh) {
            tokio::time::sleep(RETRY).await;
        }
    };
    tokio::time::timeout(READMISSION_TIMEOUT, admission).await.is_ok()
}

fn log_old_store(kept: &Path, error: &str) {
    let path = kept.display();
    warn!(%path, error, "set the data aside, and joins again if it is listed; they may have writes that the cluster lacks");
}

/// Sets aside the files of a member that could not be opened, after [`give_up_id`].
pub(in crate::daemon) fn set_aside(options: &MemberOptions, reason: &str) -> StartAbort {
    match data_dir::keep_old_store(options) {
        Ok(kept) => log_old_store(&kept, reason),
        Err(error) => return error.into(),
    }
    match offline::clear_data_dir(options) {
        Ok(()) => StartAbort::Exit(DaemonExit::Again),
        Err(error) => error.into(),
    }
}

/// Empties the directory of a stopped member whose id the cluster has removed.
pub(in crate::daemon) async fn leave(
    member: Member,
    file: &MembersFile,
    options: &MemberOptions,
    reason: &str,
) -> Result<(), MemberFailure> {
    // A member that has proposed or applied its own removal has the cluster's log, so the cluster has all its writes.
    let has_applied_removal = member.cluster_view().members.get(member.member_id().0).is_none();
    if !has_applied_removal && !file.list.last_departure.is_recent() {
        let kept = data_dir::keep_old_store(options)
            .map_err(|error| MemberFailure { kind: FailureKind::Other, text: error.to_string() })?;
        log_old_store(&kept, reason);
    } else {
        warn!(
            "the cluster has removed this member: it empties its directory, and joins again if it is listed"
        );
    }
    member.abandon_own_data().await
}

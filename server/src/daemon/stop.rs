// SPDX-License-Identifier: Apache-2.0
//! The shutdown of the daemon.
//!
//! Owns      the order of a stop, and what follows when a member has ended by itself.
//! Holds     the process ends within [`STOP_LIMIT`] after the signal.
//! Never     ends the process: `main` does.

use super::{RunningDaemon, bootstrap::listed};
use crate::{
    api::{ApiState, UnhealthyReason},
    daemon::failure::{SALVAGE_ADVICE, report_failure, status_of_failure},
    enrollment::members_file::MembersFile,
};
use cairn_host::process::exit::{DaemonExit, ExitStatus};
use cairn_member::{EndReason, FailureKind, Member, MemberFailure};
use futures_util::FutureExt as _;
use std::{path::Path, time::Duration};
use tokio::time::{Instant, timeout, timeout_at};
use tracing::{info, warn};

/// The longest time from a signal to the end of the process.
pub const STOP_LIMIT: Duration = Duration::from_secs(7);
/// The part of it that is reserved for the member to close its WAL cleanly.
const SEAL_LIMIT: Duration = Duration::from_secs(2);
/// Clients stay this long for a leadership transfer. A watcher that moves during the election finds no leader.
const HAND_OVER_LIMIT: Duration = Duration::from_secs(1);
/// They also stay for these round trips: the last entries, the order to campaign, the votes, and the first append.
const HAND_OVER_ROUND_TRIPS: u32 = 3;
/// The time for the refusals of the calls that still waited when the member ended.
const REFUSALS_LIMIT: Duration = Duration::from_millis(250);
/// The time for the connections of peers to end.
const PEERS_LIMIT: Duration = Duration::from_secs(1);
/// The time for the last spans, which are sent meanwhile.
const TRACES_LIMIT: Duration = PEERS_LIMIT;

/// Stops the daemon (SD-3): active requests are answered, streams end, and the WAL is closed cleanly, all within the
/// limit.
pub(super) async fn stop(daemon: &mut RunningDaemon) {
    let RunningDaemon { api, member, listeners, tasks, .. } = daemon;
    tasks.abort_all();
    let deadline = Instant::now() + STOP_LIMIT;
    info!(name = api.options().name, "closing etcd server");
    api.set_unhealthy(UnhealthyReason::Stopping, true);
    let handed_over = hand_over(member, deadline - SEAL_LIMIT).shared();
    let clients = async {
        // After the limit, the hand-over goes on beside the end of the calls.
        let limit = HAND_OVER_LIMIT + HAND_OVER_ROUND_TRIPS * member.round_trip();
        timeout(limit, handed_over.clone()).await.ok();
        api.stop();
        timeout_at(deadline - SEAL_LIMIT, listeners.others.close()).await
    };
    if tokio::join!(handed_over.clone(), clients).1.is_err() {
        warn!("connections did not end in time and are closed");
    }
    if timeout_at(deadline, member.stop_by(deadline.into_std())).await.is_err() {
        warn!("the log could not be sealed in time; the next start recovers from it");
    }
    // The log has the warning about connections of clients already.
    let (_clients, peers, traces) = tokio::join!(
        timeout(REFUSALS_LIMIT, listeners.others.close()),
        timeout(PEERS_LIMIT, listeners.peers.close()),
        timeout(TRACES_LIMIT, api.flush_traces())
    );
    if peers.is_err() {
        info!("connections of peers are closed");
    }
    if let Some(audit) = api.insight.audit()
        && !audit.close(deadline).await
    {
        warn!("the audit log did not take its last lines in time: they are lost");
    }
    if traces.is_err() {
        warn!("the collector did not take the last spans in time: they are lost");
    }
    info!(name = api.options().name, "closed etcd server");
}

async fn hand_over(member: &Member, deadline: Instant) {
    match timeout_at(deadline, member.hand_over()).await {
        // The member has logged how.
        Ok(Ok(())) => {}
        Ok(Err(error)) => info!("{error}"),
        Err(_) => warn!(error = "it took too long", "leadership transfer failed"),
    }
}

pub(super) async fn exit_after_member(api: &ApiState, member: Member, ended: &EndReason) -> DaemonExit {
    let log = &api.log;
    if let Some(file) = &api.members_file
        && let Some(reason) = reason_to_rejoin(api, file, ended).await
    {
        return match listed::leave(member, file, &api.options().member, reason).await {
            Ok(()) => DaemonExit::Again,
            Err(MemberFailure { kind, text }) => report_failure(log, status_of_failure(kind), &text),
        };
    }
    match ended {
        EndReason::Stopped if api.members_file.as_ref().is_some_and(MembersFile::is_recovering) => {
            DaemonExit::Again
        }
        EndReason::Stopped => DaemonExit::Status(ExitStatus::Done),
        // The cluster has removed the member (CL-4).
        EndReason::Removed => {
            let error = "the member has been permanently removed from the cluster";
            warn!(error, "server error");
            warn!("data-dir used by this member must be removed");
            match api.pki().map(|pki| pki.give_up_authority()) {
                Some(Ok(())) => info!("removed the key of the authority from --pki-dir"),
                Some(Err(error)) => {
                    warn!(%error, "cannot remove the key of the authority: remove it by hand")
                }
                None => {}
            }
            DaemonExit::Status(ExitStatus::Done)
        }
        EndReason::Replaced => match member.install().await {
            Ok(()) => {
                info!("applied snapshot; the member starts anew from it");
                DaemonExit::Again
            }
            Err(MemberFailure { kind, text }) => report_failure(
                log,
                status_of_failure(kind),
                &format!("the snapshot cannot be installed: {text}"),
            ),
        },
        EndReason::Damaged(MemberFailure { text, .. }) => match member.quarantine_own_store().await {
            Ok(moved_to) => {
                log_quarantine(&moved_to, text);
                DaemonExit::Again
            }
            Err(MemberFailure { kind, text }) => report_failure(
                log,
                status_of_failure(kind),
                &format!("the damaged store cannot be set aside: {text}"),
            ),
        },
        EndReason::Failed(MemberFailure { kind, text }) => {
            let advice = match kind {
                // The error's own text has the advice.
                FailureKind::DiskFull | FailureKind::Damaged | FailureKind::FilesGone => "",
                FailureKind::StoreDamaged => SALVAGE_ADVICE,
                FailureKind::Other => ": start it again to recover from its log",
            };
            report_failure(log, status_of_failure(*kind), &format!("the member stopped: {text}{advice}"))
        }
    }
}

/// Returns why a listed member has lost its id, if it has.
async fn reason_to_rejoin<'e>(api: &ApiState, file: &MembersFile, ended: &'e EndReason) -> Option<&'e str> {
    match ended {
        EndReason::Removed => Some("the cluster has removed this member"),
        EndReason::Failed(MemberFailure { kind: FailureKind::Damaged, text }) => {
            listed::give_up_id(file, api.options()).await.then_some(text)
        }
        _ => None,
    }
}

pub(super) fn log_quarantine(moved_to: &Path, error: &str) {
    let file = moved_to.display();
    let error = cairn_engine::without_advice(&error);
    warn!(%file, error, "the store is damaged and set aside; the member gets another one from a peer");
}

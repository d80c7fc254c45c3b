// SPDX-License-Identifier: Apache-2.0
//! The daemon while it serves clients.
//!
//! Owns      the moment at which it is ready, and the tasks that run in the background from then on.
//! Holds     the init system is notified that the daemon is ready only after the listeners for clients have started.

use super::{RunningDaemon, bootstrap::listed, replaced};
use crate::{
    api::{
        ApiState, UnhealthyReason,
        listen::{Listener, ListenerSecurity},
        watch_leader, watch_progress,
    },
    enrollment::{departure, members_file::MembersFile, pod_stop},
    telemetry::metrics,
};
use cairn_core::auth::ROOT;
use cairn_host::{
    process::{
        signals::{self, StopSignal},
        systemd,
    },
    run_blocking,
    security::pki::token::random_secret,
};
use cairn_member::{Caller, DiskShortage, EndReason, HungWrite, Member, RpcError};
use cairn_proto::{errors, etcdserverpb as pb};
use std::{io, sync::Arc, time::Duration};
use tokio::sync::{oneshot, watch};
use tracing::{info, warn};

/// How often the number of open files is compared with its limit.
const DESCRIPTORS_INTERVAL: Duration = Duration::from_secs(600);
/// How often the key files for tokens are checked for changes.
const KEYS_INTERVAL: Duration = Duration::from_secs(1);

/// How long a signal waits for the end of the process, after the member has ended by itself.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);
const AUTH_RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Why the daemon stops serving.
pub(super) enum StopCause {
    Signal(StopSignal),
    Member(EndReason),
    ClusterReplaced(replaced::ClusterReplaced),
}

/// Serves clients until a signal comes or the member ends. Fails if it cannot handle signals.
pub(super) async fn serve(daemon: &mut RunningDaemon, clients: Vec<Listener>) -> io::Result<StopCause> {
    let api = &daemon.api.clone();
    let member = &daemon.member.clone();
    let metrics = api.metrics.clone();
    let data_dir = api.options().data_dir.clone();
    if let Err(error) = run_blocking(move || metrics.read_repair_time(&data_dir)).await {
        warn!(%error, "cannot read the time of the last repair");
    }
    tokio::select! {
        biased;
        stop = replaced::check_at_start(api, member) => if let Some(cause) = stop {
            return Ok(StopCause::ClusterReplaced(cause));
        },
        ended = member.ended() => return Ok(StopCause::Member(ended)),
    }
    tokio::select! {
        biased;
        () = secure_cluster(api, member) => {},
        ended = member.ended() => return Ok(StopCause::Member(ended)),
    }
    let signalled = daemon.signalled.take().map_or_else(signals::install, Ok)?;
    open_to_clients(daemon, clients);
    systemd::notify_ready();
    tokio::select! {
        Ok(signal) = signalled => {
            info!(signal = signal.name(), "received signal; shutting down");
            Ok(StopCause::Signal(signal))
        }
        ended = member.ended() => Ok(StopCause::Member(ended)),
        cause = replaced::wait_for_proof(api, member) => Ok(StopCause::ClusterReplaced(cause)),
    }
}

/// Handles signals for a listed member, which may have to leave its cluster first. Returns the signal after that.
pub(super) fn hold_signal(api: Arc<ApiState>) -> io::Result<oneshot::Receiver<StopSignal>> {
    let signalled = cairn_host::process::signals::install_across_reexec()?;
    let (sender, released) = oneshot::channel();
    tokio::spawn(async move {
        let Ok(signal) = signalled.await else { return };
        let has_cluster_to_keep = |file: &&MembersFile| !file.is_empty() && !file.clusters.is_superseded();
        if let Some(file) = api.members_file.as_ref().filter(has_cluster_to_keep) {
            departure::leave_if_excluded(&file.list, || api.running()).await;
            if let Some(member) = api.running().filter(|member| !member.has_ended()) {
                pod_stop::wait_until_spare(file, member).await;
            }
        }
        if api.running().is_some_and(Member::has_ended) {
            // The daemon now empties its data directory or installs a snapshot. The restarted process gets the signal.
            tokio::time::sleep(CLEANUP_TIMEOUT).await;
            signal.end_process();
        }
        if api.member().is_none() {
            signal.end_process();
        }
        sender.send(signal).ok();
    });
    Ok(released)
}

/// Starts the listeners for clients, and the background tasks.
pub(super) fn open_to_clients(daemon: &mut RunningDaemon, clients: Vec<Listener>) {
    let RunningDaemon { api, member, listeners, tasks, .. } = daemon;
    api.open(member.clone());
    for client in &clients {
        info!("ready to serve client requests");
        log_listener(client);
    }
    if clients.is_empty() {
        // The listeners have run since the beginning of a takeover.
        info!("ready to serve client requests");
    }
    listeners.start(clients);
    let observed = member.clone();
    tasks.spawn(watch_leader(api.clone(), move || observed.has_leader()));
    tasks.spawn(watch_progress(api.clone(), member.subscribe_health()));
    tasks.spawn(watch_descriptors());
    tasks.spawn(watch_log(api.clone(), member.hung_write()));
    tasks.spawn(watch_disk_space(api.clone(), member.shortage()));
    tasks.spawn(member.clone().monitor_disk_space());
    tasks.spawn(watch_keys(member.clone()));
    tasks.spawn(member.clone().compare_with_peers());
    tasks.spawn(member.clone().follow_priorities());
    tasks.spawn(keep_listed_members(api.clone(), member.clone()));
}

pub(super) fn log_listener(client: &Listener) {
    let traffic = client.role.traffic();
    let address = &client.address;
    if client.protection() != ListenerSecurity::Plain {
        info!(traffic, address, "serving client traffic securely");
    }
    if client.protection() != ListenerSecurity::Tls {
        info!(traffic, address, "serving client traffic insecurely; this is strongly discouraged!");
    }
}

/// Reports to the health service when a write to the WAL hangs, until the member is gone.
pub async fn watch_log(api: Arc<ApiState>, mut hung: watch::Receiver<Option<HungWrite>>) {
    hung.mark_changed();
    while hung.changed().await.is_ok() {
        let hangs = hung.borrow_and_update().is_some();
        api.set_unhealthy(UnhealthyReason::HungWrite, hangs);
    }
}

/// Reports to the health service when the disk is full, until the member is gone.
pub(crate) async fn watch_disk_space(
    api: Arc<ApiState>,
    mut shortage: watch::Receiver<Option<DiskShortage>>,
) {
    shortage.mark_changed();
    while shortage.changed().await.is_ok() {
        let short = shortage.borrow_and_update().is_some();
        api.set_unhealthy(UnhealthyReason::NoRoom, short);
    }
}

async fn keep_listed_members(api: Arc<ApiState>, member: Member) {
    if let Some(file) = &api.members_file {
        tokio::join!(file.keep_members(member.clone()), departure::leave_when_surplus(&file.list, &member));
    }
}

pub(super) async fn watch_listed_clusters(api: Arc<ApiState>, member: Member) {
    if let Some(file) = &api.members_file {
        file.clusters.watch(file, &member, &api.options().data_dir, || api.member().is_some()).await;
    }
}

/// Reloads the JWT keys when their files change.
async fn watch_keys(member: Member) {
    let mut interval = tokio::time::interval(KEYS_INTERVAL);
    loop {
        interval.tick().await;
        let member = member.clone();
        match tokio::task::spawn_blocking(move || member.reload_keys()).await {
            Ok(Ok(false)) => {}
            Ok(Ok(true)) => info!("loaded changed keys of tokens"),
            Ok(Err(error)) => {
                warn!(%error, "cannot load changed keys of tokens; those loaded before stay in force")
            }
            Err(_) => return,
        }
    }
}

/// Warns when most file descriptors are used (SD-9).
async fn watch_descriptors() {
    let mut interval = tokio::time::interval(DESCRIPTORS_INTERVAL);
    loop {
        interval.tick().await;
        if let (Some(limit), Some(used)) = (metrics::descriptor_limit(), metrics::descriptors_used())
            && used > limit / 5 * 4
        {
            warn!(used, limit, "80% of file descriptors are used");
        }
    }
}

/// Enables authentication before the first client, if the flags ask for it. So a cluster that starts empty, or with
/// `--enable-auth` from a backup without authentication, is never open to every client.
pub(super) async fn secure_cluster(api: &ApiState, member: &Member) {
    let options = api.options();
    let is_founding = api.members_file.is_some() && listed::is_founding(options).await;
    if options.flags.enable_auth || (is_founding && options.founds_with_auth) {
        enable_auth(member).await;
    }
    // The founding ends only now, so that a crash cannot leave the new cluster without authentication.
    if is_founding {
        listed::finish_founding(options).await;
    }
}

/// Returns once authentication is on, and creates the user and the role `root` if they are missing. The password of an
/// existing user stays as it is.
async fn enable_auth(member: &Member) {
    let member = member.called_by(Caller::Itself);
    while !member.auth_enabled() {
        match try_to_enable_auth(&member).await {
            Ok(()) => return info!("enabled authentication"),
            // Another member has been faster, and this one has no user to continue as.
            Err(_) if member.auth_enabled() => return,
            Err(error) => warn!(%error, "cannot enable authentication, so the member serves no clients yet"),
        }
        tokio::time::sleep(AUTH_RETRY_PAUSE).await;
    }
}

async fn try_to_enable_auth(member: &Member) -> Result<(), RpcError> {
    // Nobody learns this password. But a user that is created without one can never get one.
    let password = format!("{:032x}", u128::from_le_bytes(random_secret()));
    let user = pb::AuthUserAddRequest { name: ROOT.to_owned(), password, ..Default::default() };
    unless_done(member.user_add(user).await, errors::USER_ALREADY_EXIST)?;
    let role = pb::AuthRoleAddRequest { name: ROOT.to_owned() };
    unless_done(member.role_add(role).await, errors::ROLE_ALREADY_EXIST)?;
    let grant = pb::AuthUserGrantRoleRequest { user: ROOT.to_owned(), role: ROOT.to_owned() };
    member.user_grant_role(grant).await?;
    member.auth_enable(pb::AuthEnableRequest {}).await.map(drop)
}

fn unless_done<T>(result: Result<T, RpcError>, done: RpcError) -> Result<(), RpcError> {
    match result {
        Err(error) if error != done => Err(error),
        _ => Ok(()),
    }
}

// SPDX-License-Identifier: Apache-2.0
//! The start of the daemon, up to a member that can serve clients.
//!
//! Owns      the order of the start: addresses, directory, certificates, cluster, member.
//! Holds     nothing is written to a data directory before every address is bound.

use super::{
    RunningDaemon,
    audit_log::{self, AuditFollower},
    bootstrap::{self, Bootstrap, BootstrapPlan, listed},
    data_dir, data_dir_owner,
    failure::{StartAbort, StartFailure, status_of_start},
    is_force_spent,
    keeper::{PkiKeeper, write_members},
    listeners::ListenerTasks,
    protections::ProtectionMonitor,
    recovery, replaced, serve, spend_force,
    stop::{exit_after_member, log_quarantine},
    tls,
};
use crate::{
    ETCD_VERSION,
    api::{
        ApiState, ListenerRole,
        listen::{self, Listener},
    },
    config::{DaemonOptions, help::go_arch},
    enrollment::membership::MemberPki,
    takeover::{self, MemberSetup, SwapEnd, Takeover},
    telemetry::{metrics::Metrics, observer::MetricsObserver},
};
use cairn_common::syntax::format_duration;
use cairn_core::boot::BootError;
use cairn_host::{
    log::{Log, json},
    memory::{self, request_memory_bytes_max},
    net::urls::ListenUrl,
    process::{
        exit::{DaemonExit, ExitStatus},
        signals::StopSignal,
        systemd,
    },
    run_blocking,
    security::pki::PkiDir,
};
use cairn_member::{
    AtStart, EndReason, FailureKind, Member, MemberOptions, StartError, TokenKind, offline,
    peer::transport::dialer::PeerDialer,
};
use cairn_takeover::{resolve_dirs, update_volume_notes};
use std::{
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tokio::{sync::oneshot, task::JoinSet};
use tracing::{info, warn};

/// Returns the running daemon, and its listeners for clients, which are bound and not served yet.
pub(super) async fn start(
    mut options: DaemonOptions,
    log: &Log,
    connections_max: usize,
) -> Result<(RunningDaemon, Vec<Listener>), StartAbort> {
    let budget_bytes = complete_options(&mut options)?;
    log_configuration(&options, budget_bytes);
    check_before_binding(&options)?;
    let bound = listen::bind_listeners(&options)?;
    let (callback_listener, callbacks) = listen::callback_listener(&options).unzip();
    options.member.callbacks = callbacks;
    let audit = audit_log::open(&options.flags, options.owns_process)?;
    let bootstrap = Bootstrap::of(&options)?;

    data_dir::prepare(&options)?;
    let renewal = tls::renew(&options)?;
    let (secure, dialer) = tls::open_tls(&options)?;
    let takeover = takeover::open(&options, &dialer)?;
    let options = data_dir_owner::check_owner(options, &dialer).await?;
    let (options, members_file) = bootstrap.find_members(options, &dialer).await?;
    let plan = bootstrap::plan(&options, members_file.as_ref(), &dialer).await?;

    let metrics = Arc::new(Metrics::new(options.metrics_extensive));
    let pki = options.flags.pki_dir.clone().map(PkiDir);
    let api = ApiState::new(options, log.clone(), metrics).with_tls(secure).with_budget(budget_bytes);
    let api = api.with_audit_log(audit).with_pki(pki);
    let api = Arc::new(api.with_takeover(takeover.clone()).with_members_file(members_file));
    tls::maintain_certificates(&api, &dialer, renewal);
    let mut listeners = ListenerTasks::new(api.clone(), connections_max);
    let clients = start_early_listeners(&api, &mut listeners, bound);
    listeners.start(Vec::from_iter(callback_listener));

    let mut tasks = JoinSet::new();
    let receiver = api.clone();
    let extending = tasks.spawn(systemd::extend_start(move || receiver.is_getting_store()));
    accompany_takeover(&api, takeover, &mut tasks);
    let signalled = accompany_listed(&api, &mut tasks).await?;
    let plan = match plan {
        Some(plan) => plan,
        None => listed::plan(&api).await?,
    };
    let member = start_member(&api, plan, dialer, &mut tasks).await?;
    extending.abort();
    Ok((RunningDaemon { api, member, listeners, tasks, signalled }, clients))
}

/// Adds what depends on this process and this machine. Returns the memory budget.
fn complete_options(options: &mut DaemonOptions) -> Result<usize, StartAbort> {
    options.member.boot.force_new_cluster &= !is_force_spent();
    let budget_bytes = memory::budget_bytes(options.flags.memory_budget_bytes)?;
    options.member.boot.options.overlay_bytes_max = memory::overlay_bytes_max(budget_bytes);
    options.member.request_memory_bytes_max = request_memory_bytes_max(options.flags.memory_budget_bytes);
    resolve_dirs(&mut options.member.data_dir, &mut options.member.wal_dir)?;
    Ok(budget_bytes)
}

/// Makes the checks that change no file.
fn check_before_binding(options: &DaemonOptions) -> Result<(), StartAbort> {
    let hides_console = options.rest_prefix.as_ref().is_some_and(|path| path.starts_with("/console/"));
    if options.flags.console && hides_console {
        return Err(StartFailure::ConsolePath.into());
    }
    data_dir::refuse_database(&options.data_dir)?;
    takeover::check_flags(options)?;
    replaced::check_not_stopped(&options.data_dir)?;
    Ok(())
}

/// Starts the listeners that cannot wait until the member is ready, and returns the others.
///
/// The member needs its peers for an election, and for a store if its own is damaged. One that takes over from etcd
/// also passes its clients on until it can serve them.
fn start_early_listeners(
    api: &ApiState,
    listeners: &mut ListenerTasks,
    bound: Vec<Listener>,
) -> Vec<Listener> {
    let converts = api.forwarding().is_some();
    let is_early =
        |listener: &Listener| converts || matches!(listener.role, ListenerRole::Peer | ListenerRole::Metrics);
    let (early, clients): (Vec<_>, Vec<_>) = bound.into_iter().partition(is_early);
    for listener in &early {
        match listener.role {
            ListenerRole::Peer => info!(address = listener.address, "serving peer traffic"),
            ListenerRole::Metrics => info!(address = listener.address, "serving metrics"),
            _ => serve::log_listener(listener),
        }
    }
    listeners.start(early);
    clients
}

fn accompany_takeover(api: &Arc<ApiState>, takeover: Option<Arc<Takeover>>, tasks: &mut JoinSet<()>) {
    let Some(takeover) = takeover else { return };
    let converts = api.forwarding().is_some();
    let api = api.clone();
    tasks.spawn(takeover::accompany(takeover, converts, move |diverged_paths| {
        api.insight.note_diverged_paths(diverged_paths);
        api.member().expect("calls are served here once the member is ready").clone()
    }));
}

/// Starts what a listed member needs before it has a quorum. Returns its signal, if it owns the process.
async fn accompany_listed(
    api: &Arc<ApiState>,
    tasks: &mut JoinSet<()>,
) -> Result<Option<oneshot::Receiver<StopSignal>>, StartAbort> {
    let Some(file) = &api.members_file else { return Ok(None) };
    if recovery::pause_if_asked(api, file).await {
        return Err(StartAbort::Exit(DaemonExit::Again));
    }
    let polling = api.clone();
    tasks.spawn(async move {
        let file = polling.members_file.as_ref().expect("it is listed");
        file.keep_current(|| polling.member()).await;
    });
    let signalled = api.options().owns_process.then(|| serve::hold_signal(api.clone())).transpose();
    Ok(signalled.map_err(StartFailure::Signals)?)
}

/// Opens the member, and waits until it has a leader and has published its name.
async fn start_member(
    api: &Arc<ApiState>,
    plan: BootstrapPlan,
    dialer: PeerDialer,
    tasks: &mut JoinSet<()>,
) -> Result<Member, StartAbort> {
    let options = api.options();
    let fresh = plan.fresh;
    warn_of_unsafe_flags(options);
    let observer = Arc::new(MetricsObserver { metrics: api.metrics.clone(), warn_apply: options.warn_apply });
    let mut member = member_options(options, plan, dialer.clone());
    if let Some(file) = &api.members_file {
        member.named_peers = listed::other_urls(file, options).await;
        if fresh {
            member.boot.cluster_token =
                listed::founding_token(&member).map_err(StartFailure::FoundingToken)?;
        }
    }
    let campaigns = swap_if_converting(api, &mut member, observer.clone()).await?;
    member.takeover_tag = api.takeover_tag();
    let member = open(api, member, dialer, observer).await?;
    connect_member(api, &member, tasks).await;

    let ticking = member.clone();
    let tick_advance = options.flags.tick_advance;
    if campaigns {
        tokio::spawn(takeover::hurry_election(ticking));
    } else {
        tokio::spawn(async move { ticking.advance_ticks(tick_advance, fresh).await });
    }
    tasks.spawn(member.clone().watch_versions());
    tasks.spawn(ProtectionMonitor::start(member.clone()).await.run());
    let member = publish(api, member).await?;
    prepare_for_clients(api, &member, tasks).await?;
    Ok(member)
}

fn warn_of_unsafe_flags(options: &DaemonOptions) {
    if options.auth.tokens == TokenKind::Simple {
        warn!("simple token is not cryptographically signed");
    }
    if options.flags.skips_syncs {
        warn!(
            "--unsafe-no-fsync is set: a crash of this machine loses acknowledged writes, and may destroy the data"
        );
    }
}

/// Turns etcd's files into a store, if the member has none yet. Returns whether it should campaign at once.
async fn swap_if_converting(
    api: &ApiState,
    member: &mut MemberOptions,
    observer: Arc<MetricsObserver>,
) -> Result<bool, StartAbort> {
    let Some(takeover) = api.forwarding() else { return Ok(false) };
    // Clients wait while a comparison reads the store. The leader's first round makes up for it.
    member.compare.at_start = AtStart::Never;
    let take_store = &|receiver| api.take_store(receiver);
    let setup = MemberSetup { options: member.clone(), observer, take_store };
    match takeover::swap(takeover, setup).await? {
        SwapEnd::Open { campaigns } => Ok(campaigns),
        SwapEnd::WitnessEnded(witness, reason) => {
            Err(StartAbort::Exit(exit_after_member(api, witness, &reason).await))
        }
        SwapEnd::Restart => Err(StartAbort::Exit(DaemonExit::Again)),
    }
}

/// Lets the peers reach a member that has just opened, and starts the tasks that need no leader.
async fn connect_member(api: &Arc<ApiState>, member: &Member, tasks: &mut JoinSet<()>) {
    let data_dir = api.options().data_dir.clone();
    if let Err(error) = run_blocking(move || update_volume_notes(&data_dir)).await {
        warn!(%error, "cannot record where the store is; a start without its volumes would not be refused");
    }
    if let Some(audit) = api.insight.audit() {
        audit_log::record_lease_ends(audit.clone(), member);
    }
    if let Some(dir) = api.pki() {
        tasks.spawn(write_members(MemberPki { dir: dir.clone(), member: member.clone() }));
    }
    tasks.spawn(api.insight.clone().take_samples(member.clone()));
    api.admit_peers(member.clone());
    tasks.spawn(recovery::serve_requests(api.clone(), member.clone()));
    tasks.spawn(serve::watch_listed_clusters(api.clone(), member.clone()));
}

/// Returns the member once the cluster has its name and its client URLs.
async fn publish(api: &ApiState, member: Member) -> Result<Member, StartAbort> {
    let reason = match member.publish_itself().await {
        Ok(()) => return Ok(member),
        Err(StartError::Again(reason)) => reason,
        Err(StartError::Ended(failure)) if failure.kind == FailureKind::StoreDamaged => {
            return Err(StartFailure::StoreDamaged(failure).into());
        }
        Err(StartError::Ended(failure)) if api.members_file.is_some() => EndReason::Failed(failure),
        Err(error) => return Err(error.into()),
    };
    Err(StartAbort::Exit(exit_after_member(api, member, &reason).await))
}

/// Does what needs a leader, and must come before the first client.
async fn prepare_for_clients(
    api: &Arc<ApiState>,
    member: &Member,
    tasks: &mut JoinSet<()>,
) -> Result<(), StartAbort> {
    let options = api.options();
    spend_force();
    if let Some(file) = &api.members_file {
        // A member with data must serve without the API server. `keep_current` tries again, and reports a failure.
        file.update_record(member).await.ok();
    }
    // A forced member forgets its old peers before it takes a write that they lack.
    if let Err(error) = data_dir::write_peers_file(member, options.data_dir.clone()).await
        && options.force_new_cluster
    {
        return Err(StartFailure::PeersFile(error).into());
    }
    tasks.spawn(data_dir::keep_peers_file_current(member.clone(), options.data_dir.clone()));
    AuditFollower { api: api.clone(), member: member.clone() }.start(tasks).await;
    if let Some(dir) = api.pki() {
        let keeper = PkiKeeper::new(dir.clone(), member.clone(), api.insight.clone(), options);
        keeper.begin().await;
        tasks.spawn(keeper.run());
    }
    defragment_if_worth_it(options, member).await;
    member.set_watch_gathering(options.flags.gather_revisions);
    member.set_event_bytes_max(api.budget().event_bytes());
    Ok(())
}

async fn open(
    api: &ApiState,
    member: MemberOptions,
    dialer: PeerDialer,
    observer: Arc<MetricsObserver>,
) -> Result<Member, StartAbort> {
    let options = api.options();
    match Member::open(member.clone(), observer.clone()).await {
        // The member was joining a cluster, and stopped before it received anything from it.
        Err(StartError::Boot(BootError::FirstEntry(_))) if api.members_file.is_some() => {
            return Err(StartAbort::Exit(listed::restart_empty(&member)));
        }
        Err(StartError::Boot(BootError::FirstEntry(_))) if !options.found_cluster => {}
        Err(StartError::Boot(error)) if needs_peer_store(&error) && !options.force_new_cluster => {
            repair(api, &member, error).await?;
            return Err(StartAbort::Exit(DaemonExit::Again));
        }
        Err(error) if status_of_start(&error) == ExitStatus::DataDamaged => {
            return Err(match &api.members_file {
                Some(file) if listed::give_up_id(file, options).await => {
                    listed::set_aside(&member, &error.to_string())
                }
                _ => error.into(),
            });
        }
        opened => return Ok(opened?),
    }
    let plan = bootstrap::join(options, &dialer).await?;
    Ok(Member::open(member_options(options, plan, dialer), observer).await?)
}

/// Completes the member's settings with what the start has found out.
fn member_options(options: &DaemonOptions, plan: BootstrapPlan, dialer: PeerDialer) -> MemberOptions {
    let mut member = options.member.clone();
    member.start = plan.start;
    member.known_peers = plan.peers;
    member.named_peers =
        bootstrap::other_peer_urls(options).flatten().chain(&options.others_named).cloned().collect();
    member.names = bootstrap::names_by_url(options);
    member.peer_urls = bootstrap::founder_urls(options).to_vec();
    member.dialer = dialer;
    member.seed = seed();
    member
}

/// Returns the daemon's only random number. All others are derived from it.
pub(super) fn seed() -> u64 {
    use std::hash::{BuildHasher as _, RandomState};
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    RandomState::new().hash_one((now.as_nanos(), std::process::id()))
}

fn needs_peer_store(error: &BootError) -> bool {
    error.is_of_store() || matches!(error, BootError::LogGap { .. })
}

/// Replaces the store by a peer's. The process must then restart. A single member has no peer to ask.
async fn repair(api: &ApiState, member: &MemberOptions, error: BootError) -> Result<(), StartAbort> {
    // After --force-new-cluster, the flags and an earlier checkpoint name the old cluster, which has another history.
    let mut urls = offline::recorded_peers(member)
        .map(|record| record.urls)
        .unwrap_or_else(|| [offline::peer_urls_in_store(member), member.named_peers.clone()].concat());
    urls.sort_unstable();
    urls.dedup();
    if urls.is_empty() {
        return Err(StartFailure::NoPeerForRepair(error).into());
    }
    if error.is_of_store() {
        log_quarantine(&offline::quarantine_store(member)?, &error.to_string());
    } else {
        warn!(%error, "the WAL has a gap; this member takes no part until it has a later checkpoint of a peer");
    }
    offline::fetch_store(member, &urls, |receiver| api.take_store(receiver)).await?;
    info!("the member starts anew from the store of a peer");
    Ok(())
}

/// Defragments the store at start if that frees enough space (DD-8).
async fn defragment_if_worth_it(options: &DaemonOptions, member: &Member) {
    let status = member.status();
    let threshold =
        i64::try_from(options.flags.defrag_threshold_mb.saturating_mul(1 << 20)).unwrap_or(i64::MAX);
    let free = status.db_size - status.db_size_in_use;
    if threshold == 0 {
        return;
    }
    let message = if free < threshold { "Skipping defragmentation" } else { "starting defragment" };
    info!(
        "current-db-size-bytes" = status.db_size,
        "current-db-size-in-use-bytes" = status.db_size_in_use,
        "bootstrap-defrag-threshold-bytes" = threshold,
        "{message}"
    );
    if free >= threshold {
        match member.defragment_store().await {
            Ok(()) => info!("finished defragment"),
            Err(error) => warn!(%error, "failed to defragment"),
        }
    }
}

/// Logs the configuration in the line that tools look for at the start of a log (LG-6).
fn log_configuration(options: &DaemonOptions, budget_bytes: usize) {
    let urls = |urls: &[ListenUrl]| json(Vec::from_iter(urls.iter().map(ListenUrl::to_string)));
    info!(
        "etcd-version" = ETCD_VERSION,
        "cairn-version" = env!("CARGO_PKG_VERSION"),
        "go-os" = "linux",
        "go-arch" = go_arch(),
        "name" = options.name,
        "data-dir" = %options.data_dir.display(),
        "wal-dir" = %options.wal_dir.clone().unwrap_or_default().display(),
        "heartbeat-interval" = format_duration(Duration::from_millis(options.heartbeat_ms)),
        "election-timeout" = format_duration(Duration::from_millis(options.election_ms)),
        "listen-peer-urls" = urls(&options.listen_peer),
        "listen-client-urls" = urls(&options.listen_client),
        "listen-client-http-urls" = urls(&options.listen_client_http),
        "listen-metrics-urls" = urls(&options.listen_metrics),
        "initial-advertise-peer-urls" = json(options.advertise_peer.clone()),
        "advertise-client-urls" = json(options.advertise_client.clone()),
        "initial-cluster-token" = options.cluster_token,
        "quota-backend-bytes" = options.effective_quota(),
        "max-request-bytes" = options.max_request_bytes,
        "max-txn-ops" = options.max_txn_ops,
        // The stage of etcd 3.7. The flag --v2-deprecation does not change it.
        "v2-deprecation" = "write-only",
        "memory-budget-bytes" = budget_bytes,
        "scrub-rate" = options.flags.scrub_bytes_s,
        "max-concurrent-streams" = options.max_concurrent_streams,
        "lease-checkpoint" = options.gates.lease_checkpoint,
        "starting an etcd server"
    );
}

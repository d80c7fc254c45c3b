// SPDX-License-Identifier: Apache-2.0
//! The start of the daemon, up to a member that can serve clients.
//!
//! Owns      the order of the start: addresses, directory, certificates, cluster, member.
//! Holds     nothing is written to a data directory before every address is bound.
//! Never     accepts a client: `serve` does.

use super::{
    RunningDaemon,
    audit_log::{self, AuditFollower},
    bootstrap::listed,
    data_dir, is_force_spent,
    keeper::{PkiKeeper, write_members},
    listeners::ListenerTasks,
    protections::ProtectionMonitor,
    recovery, replaced, serve, spend_force,
    stop::{exit_after_member, log_quarantine},
    takeover::{self, MemberSetup},
    tls::{keep_renewing, open_tls, renew, watch_certificates},
};
use crate::{
    ETCD_VERSION,
    api::{
        ApiState, ListenerRole,
        listen::{self, Listener},
    },
    config::{DaemonOptions, help::go_arch},
    daemon::{
        bootstrap::{self, BootstrapPlan, discovery},
        data_dir_owner,
        failure::{SALVAGE_ADVICE, status_of_start},
    },
    enrollment::{member_list::MemberList, members_file::MembersFile, membership::MemberPki},
    takeover::{Stage, Takeover, check_token_keys, data_dirs, kept_paths},
    telemetry::{
        cert_expiry,
        metrics::{CertificateRole, Metrics},
        observer::MetricsObserver,
    },
};
use cairn_common::syntax::format_duration;
use cairn_core::{boot::BootError, data_dir_owner::UNFINISHED_DIR};
use cairn_engine::{embedded::EmbeddedKind, io::StdVfs, without_advice};
use cairn_host::{
    log::{Log, json},
    memory::{self, request_memory_bytes_max},
    net::urls::ListenUrl,
    process::{
        RecoveryDir,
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
use cairn_takeover::{
    EtcdFiles, TakeoverError, is_beside_volume, is_member_missing, resolve_dirs, update_volume_notes,
};
use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tokio::{sync::oneshot, task::JoinSet};
use tracing::{info, warn};

/// Why a start does not lead to a running daemon.
pub(super) enum StartAbort {
    /// This cause has not been logged yet.
    Failed(ExitStatus, String),
    Exit(DaemonExit),
}

impl From<StartError> for StartAbort {
    fn from(error: StartError) -> StartAbort {
        StartAbort::Failed(status_of_start(&error), error.to_string())
    }
}

fn refused(error: impl ToString) -> StartAbort {
    StartAbort::Failed(ExitStatus::Refused, error.to_string())
}

/// Returns the running daemon, and its listeners for clients, which are bound and not served yet.
pub(super) async fn start(
    mut options: DaemonOptions,
    log: &Log,
    connections_max: usize,
) -> Result<(RunningDaemon, Vec<Listener>), StartAbort> {
    options.member.boot.force_new_cluster &= !is_force_spent();
    let budget_bytes = memory::budget_bytes(options.flags.memory_budget_bytes).map_err(refused)?;
    options.member.boot.options.overlay_bytes_max = memory::overlay_bytes_max(budget_bytes);
    options.member.request_memory_bytes_max = request_memory_bytes_max(options.flags.memory_budget_bytes);
    resolve_dirs(&mut options.member.data_dir, &mut options.member.wal_dir)?;
    log_configuration(&options, budget_bytes);
    if options.flags.console && options.rest_prefix.as_ref().is_some_and(|path| path.starts_with("/console/"))
    {
        return Err(refused("--enable-console needs the path /console: choose another --rest-prefix"));
    }
    refuse_database(&options.data_dir)?;
    takeover::check_flags(&options).map_err(refused)?;
    replaced::check_not_stopped(&options.data_dir)
        .map_err(|text| StartAbort::Failed(ExitStatus::DataForeign, text))?;
    let bound = listen::bind_listeners(&options)
        .map_err(|error| StartAbort::Failed(ExitStatus::Listen, error.to_string()))?;
    let (callback_listener, callbacks) = listen::callback_listener(&options).unzip();
    options.member.callbacks = callbacks;
    let audit = audit_log::open(&options.flags, options.owns_process).map_err(refused)?;
    let list = MemberList::of(&options).map_err(refused)?;
    RecoveryDir::of(&options.data_dir).settle().map_err(|error| {
        StartAbort::Failed(
            ExitStatus::DataUnreadable,
            format!("cannot finish an interrupted recovery: {error}"),
        )
    })?;
    convert_if_restored(&options)?;
    if !data_dirs(&options).is_of_etcd() {
        offline::check_owner(&options.member)?;
        restrict_permissions(&options)?;
    } else if !options.flags.take_over_etcd {
        return Err(StartError::MadeByEtcd(options.data_dir.clone()).into());
    }
    warn_of_leftover(&options);
    warn_of_store_off_its_volume(&options);
    check_unused_volume(&options)?;
    let pki = options.flags.pki_dir.clone().map(PkiDir);
    let renewal = pki.as_ref().map(|pki| renew(pki, &options)).transpose().map_err(refused)?;
    let (secure, dialer) = open_tls(&options).map_err(refused)?;
    let explain = |error| StartAbort::from(error).with_way_out(&data_dirs(&options));
    let takeover = Takeover::open(&options, &dialer).map_err(explain)?.map(Arc::new);
    let converts = takeover.as_ref().is_some_and(|takeover| takeover.stage() != Stage::Open);
    if converts {
        check_token_keys(&options)
            .map_err(|error| StartAbort::from(error).with_way_out(&data_dirs(&options)))?;
    }
    let options = data_dir_owner::check_owner(options, &dialer).await.map_err(refused)?;
    let members_file = list.map(|list| {
        let has_old_store = data_dir::has_old_store(&options.data_dir);
        let successions = RecoveryDir::of(&options.data_dir).successions();
        MembersFile::new(list, !options.has_member(), has_old_store, successions, dialer.clone())
    });
    if members_file.is_some() {
        listed::check_flags(&options, pki.is_some())?;
    }
    let options = discovery::add_members(options).await.map_err(refused)?;
    // A listed member without data must answer the others while it asks them.
    let plan = match members_file.as_ref().is_some_and(MembersFile::is_empty) && !options.force_new_cluster {
        true => None,
        false => Some(bootstrap::plan(&options, &dialer).await.map_err(refused)?),
    };

    let metrics = Arc::new(Metrics::new(options.metrics_extensive));
    watch_certificates(&secure, &metrics);
    if options.dials_with_another()
        && let Some(dial) = &dialer.tls
    {
        tokio::spawn(cert_expiry::monitor(dial.clone(), CertificateRole::Dialled, metrics.clone()));
    }
    let api = ApiState::new(options, log.clone(), metrics).with_tls(secure).with_budget(budget_bytes);
    let api = api.with_audit_log(audit).with_pki(pki);
    let api = Arc::new(api.with_takeover(takeover.clone(), converts).with_members_file(members_file));
    if let Some(renewal) = renewal {
        keep_renewing(renewal, api.insight.clone());
    }
    let mut listeners = ListenerTasks::new(api.clone(), connections_max);
    // A member that takes over from etcd passes its clients on until it can serve them.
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
    // The member needs its peers before it is ready: for an election, and for a store if its own is damaged.
    listeners.start(early);
    listeners.start(Vec::from_iter(callback_listener));
    let mut tasks = JoinSet::new();
    let receiver = api.clone();
    let extending = tasks.spawn(systemd::extend_start(move || receiver.is_getting_store()));
    if let Some(takeover) = takeover {
        tasks.spawn(takeover::accompany(api.clone(), takeover));
    }
    let signalled = match &api.members_file {
        Some(file) => accompany_listed(&api, file, &mut tasks).await?,
        None => None,
    };
    let plan = match (plan, &api.members_file) {
        (Some(plan), _) => plan,
        (None, file) => {
            listed::plan(file.as_ref().expect("only it postpones the plan"), api.options()).await?
        }
    };
    let member = start_member(&api, plan, dialer, &mut tasks).await?;
    extending.abort();
    let flags = &api.options().flags;
    member.set_watch_gathering(flags.gather_revisions);
    member.set_write_gathering(flags.gather_writes);
    member.set_event_bytes_max(api.budget().event_bytes());
    Ok((RunningDaemon { api, member, listeners, tasks, signalled }, clients))
}

/// Starts what a listed member needs before it has a quorum. Returns its signal, if it owns the process.
async fn accompany_listed(
    api: &Arc<ApiState>,
    file: &MembersFile,
    tasks: &mut JoinSet<()>,
) -> Result<Option<oneshot::Receiver<StopSignal>>, StartAbort> {
    if recovery::pause_if_asked(api, file).await {
        return Err(StartAbort::Exit(DaemonExit::Again));
    }
    let polling = api.clone();
    tasks
        .spawn(async move { polling.members_file.as_ref().expect("it is listed").list.keep_current().await });
    let signalled = api.options().owns_process.then(|| serve::hold_signal(api.clone())).transpose();
    signalled
        .map_err(|error| StartAbort::Failed(ExitStatus::Failed, format!("cannot handle signals: {error}")))
}

/// The daemon would otherwise start an empty member beside it.
#[allow(clippy::disallowed_methods, reason = "no member runs yet")]
fn refuse_database(dir: &Path) -> Result<(), StartAbort> {
    // A Database whose WAL is missing or damaged has no known kind.
    let has_only_other_store =
        dir.join("engine.db").exists() && !dir.join("member").exists() && !dir.ends_with("member");
    let kind = EmbeddedKind::of_dir(&StdVfs, dir);
    if kind != Some(EmbeddedKind::Database) && !(kind.is_none() && has_only_other_store) {
        return Ok(());
    }
    let text = format!(
        "{} is an embedded Database: make a member from it with `engine backup` and `engine restore --name`",
        dir.display()
    );
    Err(StartAbort::Failed(ExitStatus::DataForeign, text))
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
    let observer = MetricsObserver { metrics: api.metrics.clone(), warn_apply: options.warn_apply };
    if options.auth.tokens == TokenKind::Simple {
        warn!("simple token is not cryptographically signed");
    }
    if options.flags.skips_syncs {
        warn!(
            "--unsafe-no-fsync is set: a crash of this machine loses acknowledged writes, and may destroy the data"
        );
    }
    let observer = Arc::new(observer);
    let mut member = member_options(options, plan, dialer.clone());
    if let Some(file) = &api.members_file {
        member.named_peers = listed::other_urls(file, options).await;
        if fresh {
            let unwritable = |error| {
                StartAbort::Failed(
                    ExitStatus::DataUnreadable,
                    format!("cannot write the data directory: {error}"),
                )
            };
            member.boot.cluster_token = listed::founding_token(&member).map_err(unwritable)?;
        }
    }
    let mut campaigns = false;
    if let Some(takeover) = api.forwarding() {
        // Clients wait while a comparison reads the store. The leader's first round makes up for it.
        member.compare.at_start = AtStart::Never;
        let setup = MemberSetup { options: member.clone(), observer: observer.clone() };
        campaigns = takeover::run(api, takeover, setup).await?;
    }
    member.takeover_tag = api.takeover_tag();
    let member = open(api, member, dialer, observer).await?;
    let data_dir = options.data_dir.clone();
    if let Err(error) = run_blocking(move || update_volume_notes(&data_dir)).await {
        warn!(%error, "cannot record where the store is; a start without its volumes would not be refused");
    }
    if let Some(audit) = api.insight.audit() {
        audit_log::record_lease_ends(audit.clone(), &member);
    }
    if let Some(dir) = api.pki() {
        tasks.spawn(write_members(MemberPki { dir: dir.clone(), member: member.clone() }));
    }
    tasks.spawn(api.insight.clone().take_samples(member.clone()));
    api.admit_peers(member.clone());
    tasks.spawn(recovery::serve_requests(api.clone(), member.clone()));
    tasks.spawn(serve::watch_listed_clusters(api.clone(), member.clone()));
    let ticking = member.clone();
    let tick_advance = options.flags.tick_advance;
    if campaigns {
        tokio::spawn(takeover::hurry_election(ticking));
    } else {
        tokio::spawn(async move { ticking.advance_ticks(tick_advance, fresh).await });
    }
    tasks.spawn(member.clone().watch_versions());
    tasks.spawn(ProtectionMonitor::start(member.clone()).await.run());
    match member.publish_itself().await {
        Ok(()) => {}
        Err(StartError::Again(reason)) => {
            return Err(StartAbort::Exit(exit_after_member(api, member, &reason).await));
        }
        Err(StartError::Ended(failure)) if failure.kind == FailureKind::StoreDamaged => {
            return Err(StartAbort::Failed(
                ExitStatus::DataDamaged,
                without_advice(&failure.text) + SALVAGE_ADVICE,
            ));
        }
        Err(StartError::Ended(failure)) if api.members_file.is_some() => {
            return Err(StartAbort::Exit(exit_after_member(api, member, &EndReason::Failed(failure)).await));
        }
        Err(error) => return Err(error.into()),
    }
    spend_force();
    if api.members_file.is_some() {
        listed::finish_founding(&options.member).await;
    }
    // A forced member forgets its old peers before it takes a write that they lack.
    if let Err(error) = data_dir::write_peers_file(&member, options.data_dir.clone()).await
        && options.force_new_cluster
    {
        return Err(refused(format!(
            "cannot write member/peers: {error}: check the disk, and start with the same flags again"
        )));
    }
    tasks.spawn(data_dir::keep_peers_file_current(member.clone(), options.data_dir.clone()));
    AuditFollower { api: api.clone(), member: member.clone() }.start(tasks).await;
    if let Some(dir) = api.pki() {
        let keeper = PkiKeeper::new(dir.clone(), member.clone(), api.insight.clone(), options);
        keeper.begin().await;
        tasks.spawn(keeper.run());
    }
    defragment_if_worth_it(options, &member).await;
    Ok(member)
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
            repair(api, &member, &error).await?;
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
    let plan = bootstrap::join(options, &dialer).await.map_err(refused)?;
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
fn seed() -> u64 {
    use std::hash::{BuildHasher as _, RandomState};
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    RandomState::new().hash_one((now.as_nanos(), std::process::id()))
}

fn needs_peer_store(error: &BootError) -> bool {
    error.is_of_store() || matches!(error, BootError::LogGap { .. })
}

/// Replaces the store by a peer's. The process must then restart. A single member has no peer to ask.
async fn repair(api: &ApiState, member: &MemberOptions, error: &BootError) -> Result<(), StartAbort> {
    // After --force-new-cluster, the flags and an earlier checkpoint name the old cluster, which has another history.
    let mut urls = offline::recorded_peers(member)
        .map(|record| record.urls)
        .unwrap_or_else(|| [offline::peer_urls_in_store(member), member.named_peers.clone()].concat());
    urls.sort_unstable();
    urls.dedup();
    if urls.is_empty() {
        let error = without_advice(error);
        let text = format!(
            "{error}{SALVAGE_ADVICE}. If it does have peers, add their peer URLs to member/peers instead"
        );
        return Err(StartAbort::Failed(ExitStatus::DataDamaged, text));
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

/// Completes a conversion that a crash has interrupted, and converts a directory that `etcdutl snapshot restore`
/// created.
fn convert_if_restored(options: &DaemonOptions) -> Result<(), StartAbort> {
    let dirs = data_dirs(options);
    dirs.recover()?;
    let begins = || info!("kept-as" = kept_paths(&dirs), "converting a data directory that etcdutl restored");
    Ok(cairn_takeover::convert_if_restored(&dirs, seed(), begins)?)
}

/// Warns about directories that other users can read (DD-1), and closes the directory `member` to them (S06).
#[allow(clippy::disallowed_methods, reason = "no member runs yet")]
fn restrict_permissions(options: &DaemonOptions) -> Result<(), StartAbort> {
    let wide = |dir: &Path| {
        fs::metadata(dir)
            .ok()
            .map(|found| found.permissions().mode() & 0o777)
            .filter(|mode| mode & 0o077 != 0)
    };
    let member = options.data_dir.join("member");
    let checked = [Some(&options.data_dir), Some(&member), options.wal_dir.as_ref()];
    for dir in checked.into_iter().flatten() {
        let Some(mode) = wide(dir) else { continue };
        warn!(path = %dir.display(), mode = format!("{mode:04o}"), expected = "0700", "check file permission");
    }
    if wide(&member).is_none() {
        return Ok(());
    }
    let restricted = fs::set_permissions(&member, fs::Permissions::from_mode(0o700));
    // etcd also runs on a volume that belongs to root and that its group may write, and a takeover keeps that volume.
    if matches!(data_dirs(options).read_seal(), Ok(Some(_))) {
        if let Err(error) = restricted {
            warn!(path = %member.display(), %error, "cannot close the directory to other users");
        }
        return Ok(());
    }
    restricted.map_err(|error| {
        let text = format!(
            "{} can be read by others, and that cannot be changed: {error}: give it to the user that runs this member",
            member.display()
        );
        StartAbort::Failed(ExitStatus::DataUnreadable, text)
    })
}

/// Warns about an interrupted restore beside a member. Without a member, the start is refused.
#[allow(clippy::disallowed_methods, reason = "no member runs yet")]
fn warn_of_leftover(options: &DaemonOptions) {
    let partial = options.data_dir.join(UNFINISHED_DIR);
    if partial.exists() {
        let message = "an interrupted restore has left a directory; this member does not have its data";
        warn!(path = %partial.display(), "{message}");
    }
}

/// The operator may have moved or copied the store, so this is no reason to refuse it.
fn warn_of_store_off_its_volume(options: &DaemonOptions) {
    if data_dirs(options).is_of_cairn() && is_member_missing(&options.data_dir) {
        let advice =
            "unless you have moved the store, it may be an old copy: stop this member, and mount the volume";
        warn!("data-dir" = %options.data_dir.display(), advice, "member is no longer on the volume of the last start");
    }
}

/// Warns about a store beside a `member/snap` volume. Released builds put it there, so it must keep opening.
fn check_unused_volume(options: &DaemonOptions) -> Result<(), TakeoverError> {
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

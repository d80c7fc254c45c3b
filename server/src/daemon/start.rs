// SPDX-License-Identifier: Apache-2.0
//! The start of the daemon, up to a member that can serve clients.
//!
//! Owns      the order of the start: addresses, directory, certificates, cluster, member.
//! Holds     nothing is written to a data directory before every address is bound.
//! Never     accepts a client: `serve` does.

use super::{
    RunningDaemon,
    listeners::ListenerTasks,
    stop::{exit_after_member, log_quarantine},
    tls::{open_tls, watch_certificates},
};
use crate::{
    ETCD_VERSION,
    api::listen::{self, Listener},
    api::{ApiState, ListenerRole},
    config::{Config, ExtraConfig, help::go_arch},
    daemon::bootstrap::{self, BootstrapPlan},
    daemon::data_dir_owner,
    daemon::discovery,
    daemon::failure::{report_start_failure, status_of},
    log::{Log, Value},
    member::{Member, StartError, TokenKind, config::MemberConfig, peers::dialer::PeerDialer},
    memory,
    process::exit::{DaemonExit, ExitStatus},
    telemetry::cert_expiry,
    telemetry::metrics::{CertificateRole, Metrics},
    telemetry::observer::MetricsObserver,
    value::format_duration,
};
use cairn_core::{boot::BootError, data_dir_owner::UNFINISHED_DIR};
use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tokio::task::JoinSet;

/// Returns the running daemon, and its listeners for clients, which are bound and not served yet.
pub(super) async fn start(
    config: Config,
    extra: &ExtraConfig,
    log: &Log,
    connections_max: usize,
) -> Result<(RunningDaemon, Vec<Listener>), DaemonExit> {
    let budget_bytes = memory::budget_bytes(extra.memory_budget_bytes)
        .map_err(|error| report_start_failure(log, ExitStatus::Refused, &error.to_string()))?;
    log_configuration(log, &config, budget_bytes);
    let bound = listen::bind_all(&config)
        .map_err(|error| report_start_failure(log, ExitStatus::Listen, &error.to_string()))?;
    super::adopt::convert_if_restored(&config.member, log)
        .map_err(|text| report_start_failure(log, ExitStatus::DataForeign, &text))?;
    restrict_permissions(&config, log)?;
    warn_of_leftover(&config, log);
    let (secure, dialer) = open_tls(&config, log)?;
    let refused = |text: String| report_start_failure(log, ExitStatus::Refused, &text);
    let config = data_dir_owner::check_owner(config, &dialer, log).await.map_err(refused)?;
    let config = discovery::complete(config, log).await.map_err(|error| refused(error.to_string()))?;
    let plan = bootstrap::plan(&config, &dialer).await.map_err(refused)?;
    let metrics = Arc::new(Metrics::new(config.metrics_extensive));
    watch_certificates(&secure, &metrics, log);
    if let Some(dial) = dialer.tls.as_ref().filter(|_| config.dials_with_another()) {
        tokio::spawn(cert_expiry::watch(
            dial.clone(),
            CertificateRole::Dialled,
            metrics.clone(),
            log.clone(),
        ));
    }
    let api =
        Arc::new(ApiState::new(config, log.clone(), metrics).with_tls(secure).with_budget(budget_bytes));
    let mut listeners = ListenerTasks::new(api.clone(), connections_max);
    let (early, clients): (Vec<_>, Vec<_>) = bound
        .into_iter()
        .partition(|listener| matches!(listener.role, ListenerRole::Peer | ListenerRole::Metrics));
    for listener in &early {
        let message =
            if listener.role == ListenerRole::Peer { "serving peer traffic" } else { "serving metrics" };
        log.info(message, &[("address", listener.address.as_str().into())]);
    }
    listeners.start(early);
    let mut tasks = JoinSet::new();
    let member = start_member(&api, plan, dialer, &mut tasks).await?;
    Ok((RunningDaemon { api, member, listeners, tasks }, clients))
}

/// Opens the member, and waits until it has a leader and has published its name.
async fn start_member(
    api: &ApiState,
    plan: BootstrapPlan,
    dialer: PeerDialer,
    tasks: &mut JoinSet<()>,
) -> Result<Member, DaemonExit> {
    let (log, config, fresh) = (&api.log, &api.config, plan.fresh);
    let observer =
        MetricsObserver { log: log.clone(), metrics: api.metrics.clone(), warn_apply: config.warn_apply };
    if config.auth.tokens == TokenKind::Simple {
        log.warn("simple token is not cryptographically signed", &[]);
    }
    let member = open(api, plan, dialer, Arc::new(observer), log).await?;
    api.admit_peers(member.clone());
    let (advanced, wanted) = (member.clone(), config.tick_advance);
    tokio::spawn(async move { advanced.advance_ticks(wanted, fresh).await });
    tasks.spawn(member.clone().watch_versions());
    match member.publish_itself().await {
        Ok(()) => {}
        Err(StartError::Again(error)) => return Err(exit_after_member(log, member, &error).await),
        Err(error) => return Err(report_start_failure(log, status_of(&error), &error.to_string())),
    }
    defragment_if_worth_it(log, config, &member).await;
    Ok(member)
}

async fn open(
    api: &ApiState,
    plan: BootstrapPlan,
    dialer: PeerDialer,
    observer: Arc<MetricsObserver>,
    log: &Log,
) -> Result<Member, DaemonExit> {
    let config = &api.config;
    let refused = |error: StartError| report_start_failure(log, status_of(&error), &error.to_string());
    let member = member_config(config, plan, dialer.clone());
    match Member::open(member.clone(), observer.clone()).await {
        // The member was joining a cluster, and stopped before it received anything from it.
        Err(StartError::Boot(BootError::FirstEntry(_))) if !config.found_cluster => {}
        Err(StartError::Boot(error)) if error.is_of_store() && !config.force_new_cluster => {
            return Err(repair(api, &member, &error, &observer, log).await);
        }
        opened => return opened.map_err(refused),
    }
    let plan = bootstrap::join(config, &dialer)
        .await
        .map_err(|text| report_start_failure(log, ExitStatus::Refused, &text))?;
    Member::open(member_config(config, plan, dialer), observer).await.map_err(refused)
}

/// Completes the member's settings with what the start has found out.
fn member_config(config: &Config, plan: BootstrapPlan, dialer: PeerDialer) -> MemberConfig {
    let mut member = config.member.clone();
    member.start = plan.start;
    member.known_peers = plan.peers;
    member.named_peers =
        bootstrap::other_peer_urls(config).flatten().chain(&config.others_named).cloned().collect();
    member.names = bootstrap::names_by_url(config);
    member.peer_urls = bootstrap::founder_urls(config).to_vec();
    member.reach = dialer;
    member.seed = seed();
    member
}

/// Returns the daemon's only random number. All others are derived from it.
fn seed() -> u64 {
    use std::hash::{BuildHasher as _, RandomState};
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    RandomState::new().hash_one((now.as_nanos(), std::process::id()))
}

/// Replaces a damaged store by a peer's, and then starts the process again. A single member has no peer to ask.
async fn repair(
    api: &ApiState,
    member: &MemberConfig,
    error: &BootError,
    observer: &MetricsObserver,
    log: &Log,
) -> DaemonExit {
    let mut urls = member.named_peers.clone();
    urls.extend(Member::peer_urls_in_store(member));
    urls.sort_unstable();
    urls.dedup();
    let refused = |error: &StartError| report_start_failure(log, status_of(error), &error.to_string());
    if urls.is_empty() {
        return report_start_failure(log, ExitStatus::DataDamaged, &error.to_string());
    }
    match Member::quarantine_store(member) {
        Ok(moved_to) => log_quarantine(log, &moved_to, &error.to_string()),
        Err(error) => return refused(&error),
    }
    match Member::repair(member, &urls, observer, |receiver| api.take_store(receiver)).await {
        Ok(()) => {
            log.info("the member starts anew from the store of a peer", &[]);
            DaemonExit::Again
        }
        Err(error) => refused(&error),
    }
}

/// Warns about directories that other users can read (DD-1), and closes the directory `member` to them (S06).
fn restrict_permissions(config: &Config, log: &Log) -> Result<(), DaemonExit> {
    Member::check_owner(&config.member)
        .map_err(|error| report_start_failure(log, status_of(&error), &error.to_string()))?;
    let wide = |dir: &Path| {
        fs::metadata(dir)
            .ok()
            .map(|found| found.permissions().mode() & 0o777)
            .filter(|mode| mode & 0o077 != 0)
    };
    let member = config.data_dir.join("member");
    let checked = [Some(&config.data_dir), Some(&member), config.wal_dir.as_ref()];
    for dir in checked.into_iter().flatten() {
        let Some(mode) = wide(dir) else { continue };
        log.warn(
            "check file permission",
            &[
                ("path", dir.display().to_string().into()),
                ("mode", format!("{mode:04o}").into()),
                ("expected", "0700".into()),
            ],
        );
    }
    if wide(&member).is_none() {
        return Ok(());
    }
    fs::set_permissions(&member, fs::Permissions::from_mode(0o700)).map_err(|error| {
        let text = format!(
            "{} can be read by others, and that cannot be changed: {error}: give it to the user that runs this member",
            member.display()
        );
        report_start_failure(log, ExitStatus::DataUnreadable, &text)
    })
}

/// Warns about an interrupted restore beside a member. Without a member, the start is refused.
fn warn_of_leftover(config: &Config, log: &Log) {
    let partial = config.data_dir.join(UNFINISHED_DIR);
    if partial.exists() {
        let message = "an interrupted restore has left a directory; this member does not have its data";
        log.warn(message, &[("path", partial.display().to_string().into())]);
    }
}

/// Defragments the store at start if that frees enough space (DD-8).
async fn defragment_if_worth_it(log: &Log, config: &Config, member: &Member) {
    let status = member.status();
    let threshold = i64::try_from(config.defrag_threshold_mb.saturating_mul(1 << 20)).unwrap_or(i64::MAX);
    let free = status.db_size - status.db_size_in_use;
    if threshold == 0 {
        return;
    }
    let fields = [
        ("current-db-size-bytes", Value::from(status.db_size)),
        ("current-db-size-in-use-bytes", status.db_size_in_use.into()),
        ("bootstrap-defrag-threshold-bytes", threshold.into()),
    ];
    if free < threshold {
        return log.info("Skipping defragmentation", &fields);
    }
    log.info("starting defragment", &fields);
    match member.defragment().await {
        Ok(()) => log.info("finished defragment", &[]),
        Err(error) => log.warn("failed to defragment", &[("error", error.into())]),
    }
}

/// Logs the configuration in the line that tools look for at the start of a log (LG-6).
fn log_configuration(log: &Log, config: &Config, budget_bytes: usize) {
    let urls = |urls: &[crate::net::urls::ListenUrl]| -> Value {
        urls.iter().map(|url| Value::from(url.text.as_str())).collect()
    };
    log.info(
        "starting an etcd server",
        &[
            ("etcd-version", ETCD_VERSION.into()),
            ("cairn-version", env!("CARGO_PKG_VERSION").into()),
            ("go-os", "linux".into()),
            ("go-arch", go_arch().into()),
            ("name", config.name.as_str().into()),
            ("data-dir", config.data_dir.display().to_string().into()),
            (
                "wal-dir",
                config.wal_dir.as_ref().map(|dir| dir.display().to_string()).unwrap_or_default().into(),
            ),
            ("heartbeat-interval", format_duration(Duration::from_millis(config.heartbeat_ms)).into()),
            ("election-timeout", format_duration(Duration::from_millis(config.election_ms)).into()),
            ("listen-peer-urls", urls(&config.listen_peer)),
            ("listen-client-urls", urls(&config.listen_client)),
            ("listen-client-http-urls", urls(&config.listen_client_http)),
            ("listen-metrics-urls", urls(&config.listen_metrics)),
            ("initial-advertise-peer-urls", config.advertise_peer.clone().into()),
            ("advertise-client-urls", config.advertise_client.clone().into()),
            ("initial-cluster-token", config.cluster_token.as_str().into()),
            ("quota-backend-bytes", config.effective_quota().into()),
            ("max-request-bytes", config.max_request_bytes.into()),
            ("max-txn-ops", config.max_txn_ops.into()),
            // The stage of etcd 3.7. The flag --v2-deprecation does not change it.
            ("v2-deprecation", "write-only".into()),
            ("memory-budget-bytes", budget_bytes.into()),
            ("scrub-rate", config.scrub_bytes_s.into()),
            ("max-concurrent-streams", config.max_concurrent_streams.into()),
            ("lease-checkpoint", config.gates.lease_checkpoint.into()),
        ],
    );
}

// SPDX-License-Identifier: Apache-2.0
//! The API for clients and peers: the state that all listeners share.
//!
//! Owns      [`ApiState`], the state for serving requests.
//! Holds     no request reaches the member before it is ready. Liveness checks and metrics already work before.

pub(crate) mod gate;
pub mod grpc;
pub mod listen;
mod router;
pub mod web;

use crate::takeover::{Stage, Takeover, undo::Undo};
use crate::telemetry::metrics::Metrics;
use crate::{
    audit::AuditLog,
    config::DaemonOptions,
    enrollment::{join::JoinServer, members_file::MembersFile},
    insight::Insight,
};
use cairn_core::replica::Health;
pub use cairn_host::net::transport::{buckets, connection};
use cairn_host::security::{pki::PkiDir, tls::ListenerTls};
use cairn_host::{
    log::Log,
    memory::{Account, MemoryBudget, default_budget_bytes},
    net::transport::buckets::AbuseLimiter,
};
use cairn_member::{Member, peer::replication::repair::StoreReceiver};
use gate::CertificateGate;
use grpc::logins::LoginLimiter;
use parking_lot::Mutex;
pub(crate) use router::Router;
pub use router::serve;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::watch;

/// How many abusive connections of one address have no consequence, and how many are forgotten per second.
const ABUSES_BURST: u32 = 8;
const ABUSES_FORGIVEN_S: u32 = 4;

/// The protocols that a listener serves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ListenerRole {
    /// gRPC and plain HTTP on one port.
    Client,
    /// Only gRPC: the plain HTTP paths have listeners of their own.
    ClientGrpc,
    ClientHttp,
    Metrics,
    Peer,
}

impl ListenerRole {
    pub(crate) fn serves_grpc(self) -> bool {
        matches!(self, ListenerRole::Client | ListenerRole::ClientGrpc)
    }

    pub(crate) fn serves_client_http(self) -> bool {
        matches!(self, ListenerRole::Client | ListenerRole::ClientHttp)
    }

    /// Returns the name for the log line `serving client traffic`.
    pub fn traffic(self) -> &'static str {
        match self {
            ListenerRole::Client => "grpc+http",
            ListenerRole::ClientGrpc => "grpc",
            ListenerRole::ClientHttp | ListenerRole::Metrics | ListenerRole::Peer => "http",
        }
    }
}

/// The other end of a connection.
#[derive(Clone, Debug)]
pub struct RemoteClient {
    pub address: Arc<str>,
    /// The user that its certificate names (AU-31).
    pub user: Option<Arc<str>>,
    /// True for a connection over TLS.
    pub secure: bool,
    pub(crate) forwarded_revision: grpc::ForwardedRevision,
}

impl RemoteClient {
    fn new(address: Arc<str>, user: Option<Arc<str>>, secure: bool) -> RemoteClient {
        RemoteClient { address, user, secure, forwarded_revision: grpc::ForwardedRevision::default() }
    }
}

/// The TLS settings of the secure listeners.
#[derive(Default)]
pub struct TlsByRole {
    pub client: Option<Arc<ListenerTls>>,
    pub peer: Option<Arc<ListenerTls>>,
}

/// The state for serving requests.
pub struct ApiState {
    options: Box<DaemonOptions>,
    tls: TlsByRole,
    pub log: Log,
    pub metrics: Arc<Metrics>,
    #[cfg(feature = "traces")]
    tracer: Option<crate::telemetry::traces::Tracer>,
    /// The active logins, and the rate limit on password guesses by address.
    pub logins: LoginLimiter,
    /// Counts abusive connections by address.
    pub abuses: AbuseLimiter,
    budget: Arc<MemoryBudget>,
    /// The budget's pool for responses, without the share of a client.
    shared_account: Account,
    http_calls: web::HttpCallLimiter,
    console_sessions: web::ConsoleSessions,
    pub(crate) insight: Arc<Insight>,
    /// Both are `None` without `--pki-dir`.
    join: Option<Arc<JoinServer>>,
    gate: Option<CertificateGate>,
    /// Set if the data directory is etcd's, or has been. `converts` says that it has no store with data at the start.
    takeover: Option<Arc<Takeover>>,
    undo: Option<Arc<Undo>>,
    converts: bool,
    /// `None` without `--members-file`.
    pub(crate) members_file: Option<MembersFile>,
    /// The member, set once its peers may talk to it.
    running: OnceLock<Member>,
    member: OnceLock<Member>,
    /// Serves peers while the member receives another store.
    store_receiver: OnceLock<Arc<StoreReceiver>>,
    /// True once the process is stopping: streams end, and waiting calls give up.
    stopping: watch::Sender<bool>,
    /// True if no leader has been known for three election timeouts (LIMIT-12).
    leaderless: watch::Sender<bool>,
    /// The member has got no new entries for a while, although it may know a leader.
    stalled: watch::Sender<bool>,
    /// The reasons why the gRPC health service reports NOT_SERVING, as bits of [`UnhealthyReason`].
    unhealthy: Mutex<u8>,
    healthy: watch::Sender<bool>,
}

/// A reason why the member should not get requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub(crate) enum UnhealthyReason {
    Starting = 1,
    Defragmenting = 2,
    /// A write to the WAL hangs.
    HungWrite = 4,
    Stopping = 8,
    /// The disk is full.
    NoRoom = 16,
}

impl ApiState {
    /// Makes `log` the target of the process's events.
    ///
    /// With traces on, this must be called on a runtime, which then sends the spans.
    pub fn new(options: DaemonOptions, log: Log, metrics: Arc<Metrics>) -> ApiState {
        log.install();
        let budget = MemoryBudget::new(default_budget_bytes());
        ApiState {
            logins: LoginLimiter::new(options.flags.auth_failures_s),
            abuses: AbuseLimiter::new(ABUSES_BURST, ABUSES_FORGIVEN_S),
            shared_account: Account::unlimited(&budget),
            budget,
            #[cfg(feature = "traces")]
            tracer: options.traces.as_ref().map(crate::telemetry::traces::Tracer::start),
            http_calls: web::HttpCallLimiter::new(options.max_concurrent_streams as usize),
            console_sessions: web::ConsoleSessions::default(),
            insight: Arc::new(Insight::new(&options, metrics.clone(), None)),
            join: None,
            gate: None,
            takeover: None,
            undo: None,
            converts: false,
            members_file: None,
            options: Box::new(options),
            tls: TlsByRole::default(),
            log,
            metrics,
            running: OnceLock::new(),
            member: OnceLock::new(),
            store_receiver: OnceLock::new(),
            stopping: watch::Sender::new(false),
            leaderless: watch::Sender::new(false),
            stalled: watch::Sender::new(false),
            unhealthy: Mutex::new(UnhealthyReason::Starting as u8),
            healthy: watch::Sender::new(false),
        }
    }

    #[inline]
    pub(crate) fn options(&self) -> &DaemonOptions {
        &self.options
    }

    /// Sets the size of the memory budget.
    #[must_use]
    pub(crate) fn with_budget(self, bytes: usize) -> ApiState {
        let budget = MemoryBudget::new(bytes);
        ApiState { shared_account: Account::unlimited(&budget), budget, ..self }
    }

    #[must_use]
    pub(crate) fn with_audit_log(self, audit: Option<Arc<AuditLog>>) -> ApiState {
        ApiState { insight: Arc::new(Insight::new(self.options(), self.metrics.clone(), audit)), ..self }
    }

    pub(crate) fn with_pki(self, pki: Option<PkiDir>) -> ApiState {
        let gate = pki.clone().map(CertificateGate::new);
        ApiState { join: pki.map(|pki| Arc::new(JoinServer::new(pki))), gate, ..self }
    }

    pub(crate) fn with_takeover(self, takeover: Option<Arc<Takeover>>) -> ApiState {
        let converts = takeover.as_ref().is_some_and(|takeover| takeover.stage() != Stage::Open);
        ApiState { takeover, converts, ..self }
    }

    pub(crate) fn with_undo(self, undo: Arc<Undo>) -> ApiState {
        ApiState { undo: Some(undo), ..self }
    }

    pub(crate) fn with_members_file(self, members_file: Option<MembersFile>) -> ApiState {
        ApiState { members_file, ..self }
    }

    /// Returns the takeover that answers clients until the member is ready.
    #[inline]
    pub(crate) fn forwarding(&self) -> Option<&Arc<Takeover>> {
        if self.converts && self.member().is_none() { self.takeover.as_ref() } else { None }
    }

    pub(crate) fn pki(&self) -> Option<&PkiDir> {
        self.gate.as_ref().map(|gate| &gate.pki)
    }

    /// Returns `--max-request-bytes`, or the cluster's setting.
    pub(crate) fn request_bytes_max(&self) -> usize {
        self.running().map_or_else(|| self.options().max_request_bytes, Member::request_bytes_max)
    }

    pub(crate) fn budget(&self) -> &MemoryBudget {
        &self.budget
    }

    /// Returns the account that the connections of peers share. A program can replace it through the field `room`.
    pub(crate) fn unlimited_account(&self) -> &Account {
        &self.shared_account
    }

    /// Opens the account of a new connection.
    pub(crate) fn open_account(&self, remote: &RemoteClient) -> Account {
        Account::new(&self.budget, buckets::address(&remote.address))
    }

    /// Returns the account of a connection. One that another program runs gets a new account for each request.
    pub(crate) fn account_of(
        &self,
        connection: &connection::ConnectionState,
        remote: &RemoteClient,
    ) -> Account {
        connection.account().cloned().unwrap_or_else(|| self.open_account(remote))
    }

    /// Waits until the spans of all finished calls are sent.
    pub(crate) async fn flush_traces(&self) {
        #[cfg(feature = "traces")]
        if let Some(tracer) = &self.tracer {
            tracer.flush().await;
        }
    }

    /// Lets peers talk to the member, which now runs.
    pub(crate) fn admit_peers(&self, member: Member) {
        assert!(self.running.set(member).is_ok(), "a member begins to run once");
        if let Some(gate) = &self.gate {
            gate.open();
        }
    }

    /// Sets the object that serves peers while the member receives another store.
    pub(crate) fn take_store(&self, store_receiver: Arc<StoreReceiver>) {
        assert!(self.store_receiver.set(store_receiver).is_ok(), "a process gets one store at most");
    }

    /// Returns whether a restart would not bring the member's data any sooner: it converts them, receives them, or
    /// waits for its admission or its recovery. A transfer that stands still ends by itself.
    pub(crate) fn is_getting_store(&self) -> bool {
        self.forwarding().is_some()
            || self.members_file.as_ref().is_some_and(|file| file.is_empty() || file.is_recovering())
            || self.running().is_some_and(Member::receives_snapshot)
            || self.store_receiver.get().is_some_and(|receiver| receiver.is_receiving())
    }

    /// Returns the member once it runs.
    pub fn running(&self) -> Option<&Member> {
        self.running.get()
    }

    /// Adds the TLS settings of the secure listeners.
    #[must_use]
    pub fn with_tls(self, tls: TlsByRole) -> ApiState {
        ApiState { tls, ..self }
    }

    /// Returns the TLS settings of a listener.
    pub(crate) fn tls_of(&self, role: ListenerRole) -> Option<&Arc<ListenerTls>> {
        if role == ListenerRole::Peer { self.tls.peer.as_ref() } else { self.tls.client.as_ref() }
    }

    /// Lets requests reach the member, which is now ready.
    pub fn open(&self, member: Member) {
        assert!(self.member.set(member).is_ok(), "a member becomes ready once");
        if let Some(takeover) = &self.takeover {
            takeover.forwarder.serve_locally();
        }
        self.insight.note_ready();
        self.set_unhealthy(UnhealthyReason::Starting, false);
    }

    pub(crate) fn takeover_tag(&self) -> Option<u32> {
        self.takeover.as_ref()?.origin_tag()
    }

    /// Returns the member once it is ready.
    pub fn member(&self) -> Option<&Member> {
        self.member.get()
    }

    /// Returns whether the cluster that executes calls has authentication on. During a takeover that may be etcd.
    pub(crate) fn auth_enabled(&self) -> bool {
        match self.member() {
            Some(member) => member.auth_enabled(),
            None => self.takeover.as_ref().is_some_and(|takeover| takeover.forwarder.auth_enabled()),
        }
    }

    /// Ends all streams and all calls that wait without a limit.
    pub fn stop(&self) {
        self.stopping.send_replace(true);
        self.set_unhealthy(UnhealthyReason::Stopping, true);
    }

    pub fn stopping(&self) -> watch::Receiver<bool> {
        self.stopping.subscribe()
    }

    pub fn leaderless(&self) -> watch::Receiver<bool> {
        self.leaderless.subscribe()
    }

    #[cfg(test)]
    pub(crate) fn set_leaderless(&self, leaderless: bool) {
        send_if_changed(&self.leaderless, leaderless);
    }

    pub fn healthy(&self) -> watch::Receiver<bool> {
        self.healthy.subscribe()
    }

    /// Sets or clears a reason. A single reason is enough to make the member unhealthy.
    pub(crate) fn set_unhealthy(&self, reason: UnhealthyReason, is_set: bool) {
        let mut reasons = self.unhealthy.lock();
        *reasons = if is_set { *reasons | reason as u8 } else { *reasons & !(reason as u8) };
        // This happens under the lock, so two callers cannot send their results in the wrong order.
        send_if_changed(&self.healthy, *reasons == 0);
    }
}

/// Wakes the receivers only if the value differs.
fn send_if_changed(sender: &watch::Sender<bool>, value: bool) {
    sender.send_if_modified(|current| {
        let is_changed = *current != value;
        *current = value;
        is_changed
    });
}

/// Waits until a switch is on or its sender is gone.
pub(crate) async fn wait_until_true(switch: &mut watch::Receiver<bool>) {
    // The result borrows the switch, so it must be dropped before the caller's next await.
    drop(switch.wait_for(|on| *on).await);
}

/// After this many checks in a row without a leader, streams that require one end (LIMIT-12).
const LEADERLESS_CHECKS: u32 = 3;

/// Checks once in each election timeout whether a leader is known, and counts the failures in a row (LIMIT-12).
pub(crate) async fn watch_leader(api: Arc<ApiState>, has_leader: impl Fn() -> bool) {
    let mut checks = tokio::time::interval(Duration::from_millis(api.options().election_ms));
    let mut failures = 0;
    loop {
        checks.tick().await;
        failures = if has_leader() { 0 } else { failures + 1 };
        send_if_changed(&api.leaderless, failures >= LEADERLESS_CHECKS);
    }
}

/// Does the same for a member whose disk hangs, or that gets no entries. It still knows its leader, but its watchers get
/// no event. The checks allow for an election, so an isolated member does not wait for them.
pub(crate) async fn watch_progress(api: Arc<ApiState>, mut health: watch::Receiver<Health>) {
    let mut checks = tokio::time::interval(Duration::from_millis(api.options().election_ms));
    let mut failures = 0;
    loop {
        let is_check_due = tokio::select! {
            _ = checks.tick() => true,
            Ok(()) = health.changed() => false,
        };
        let current = *health.borrow();
        if is_check_due {
            failures = if current.follows_leader() { 0 } else { failures + 1 };
        }
        send_if_changed(&api.stalled, failures >= LEADERLESS_CHECKS || current == Health::Isolated);
    }
}

// SPDX-License-Identifier: Apache-2.0
//! Forwards calls from a member that cannot serve yet to the members that can: first etcd's, and later Cairn's.
//!
//! Owns      the channel, the certificate that it presents, and whether the members behind it work.
//! Holds     1. a client never gets the permissions of this member's certificate;
//!           2. no call goes to a URL before that has answered with this cluster's id.

use crate::config::DaemonOptions;
use cairn_client::{Channel, ConnectionOptions, Dialer, Endpoint, Io};
use cairn_core::{RETRY_ELSEWHERE, RpcError};
use cairn_host::security::tls::{
    DialTls,
    settings::{AllowedSubjects, DialTlsSettings, ServerTrust},
};
use cairn_member::peer::transport::{
    dialer::PeerDialer,
    http::{PeerResponse, request_peer},
};
use cairn_proto::{
    errors,
    etcdserverpb::{
        self as pb, kv_client::KvClient, maintenance_client::MaintenanceClient, watch_client::WatchClient,
        watch_request::RequestUnion,
    },
};
use futures_util::{
    StreamExt as _,
    future::{BoxFuture, join_all},
    stream,
};
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tonic::{Extensions, Request, Status, metadata::MetadataMap};

/// Cairn takes no user from the certificate of a call with this header, and does not pass the call on again.
pub(crate) const FORWARDED_HEADER: &str = "cairn-forwarded";
/// etcd takes none from that of a call with this one. Each call has it, because authentication can begin at any time.
const GATEWAY_HEADER: &str = "grpcgateway-accept";
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_RETRY: Duration = Duration::from_millis(200);
/// A watch through an unresponsive member moves on after about twice this time. etcd allows a ping every five seconds.
const PING_INTERVAL: Duration = Duration::from_secs(10);
const NO_UPSTREAM: &str = "no other member can serve";

/// Where the calls of clients go.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CallRoute {
    /// They wait.
    Hold,
    Forward,
    /// This member serves them.
    Local,
}

pub(crate) struct Forwarder {
    channel: Channel,
    dialer: Arc<ClientDialer>,
    route: watch::Sender<CallRoute>,
    /// It changes when the calls under way must end, because their members will never answer or are not needed.
    epoch: watch::Sender<()>,
    auth_enabled: AtomicBool,
    cluster_id: u64,
    /// Both grow with the election timeout, because the members may be far apart.
    probe_timeout: Duration,
    page_timeout: Duration,
    /// The client URLs of the members that can serve.
    candidates: watch::Sender<Vec<String>>,
    /// For each candidate that was tried: the id of the member that answers there, or why it is unusable.
    identities: Mutex<BTreeMap<String, Result<u64, UnusableUrl>>>,
    /// Why the last probe has failed.
    failure: Mutex<Option<String>>,
}

#[derive(Debug, thiserror::Error)]
enum UnusableUrl {
    #[error("it is of cluster {0:x}")]
    OtherCluster(u64),
    #[error("{}", .0.message())]
    Refused(Status),
    #[error("it does not answer in time")]
    TimedOut,
}

/// No flag names a certificate for calls to the client port. So this tries the member's own, and then the peers'.
struct ClientDialer {
    dialers: Vec<PeerDialer>,
    chosen: AtomicUsize,
}

impl ClientDialer {
    fn current(&self) -> &PeerDialer {
        &self.dialers[self.chosen.load(Relaxed) % self.dialers.len()]
    }
}

impl Dialer for ClientDialer {
    fn dial<'a>(
        &'a self,
        endpoint: &'a Endpoint,
        address: Option<SocketAddr>,
        protocol: &'a str,
    ) -> BoxFuture<'a, io::Result<Box<dyn Io>>> {
        self.current().dial(endpoint, address, protocol)
    }
}

pub(super) fn client_dialers(options: &DaemonOptions, peers: &PeerDialer) -> Vec<PeerDialer> {
    own_certificate_dialer(options).into_iter().chain([peers.clone()]).collect()
}

fn own_certificate_dialer(options: &DaemonOptions) -> Option<PeerDialer> {
    let tls = options.client_tls.as_ref()?;
    let trust = match tls.settings.authorities.clone() {
        Some(file) => ServerTrust::Authorities { file, revoked: None, allowed: AllowedSubjects::Any },
        None => tls.make.as_ref().map(|_| ServerTrust::Anyone)?,
    };
    let shown = Some((tls.settings.cert.clone(), tls.settings.key.clone()));
    let settings = DialTlsSettings { shown, trust, protocol: tls.settings.protocol.clone() };
    Some(PeerDialer::new(Some(Arc::new(DialTls::new(settings).ok()?))))
}

impl Forwarder {
    pub(super) fn new(
        options: &DaemonOptions,
        peers: &PeerDialer,
        cluster_id: u64,
        auth_enabled: bool,
    ) -> Forwarder {
        let dialers = client_dialers(options, peers);
        let dialer = Arc::new(ClientDialer { dialers, chosen: AtomicUsize::new(0) });
        let mut connection_options = ConnectionOptions::default();
        connection_options.keep_alive_interval = Some(PING_INTERVAL);
        connection_options.keep_alive_timeout = PING_INTERVAL;
        // A client that does not read must not hold up the others, nor cost much memory.
        connection_options.stream_window_bytes = 256 << 10;
        connection_options.connection_window_bytes = 1 << 30;
        connection_options.prefetch_bytes = 16 << 10;
        Forwarder {
            channel: Channel::new(Vec::new(), dialer.clone(), connection_options),
            dialer,
            route: watch::Sender::new(CallRoute::Hold),
            epoch: watch::Sender::new(()),
            auth_enabled: AtomicBool::new(auth_enabled),
            cluster_id,
            probe_timeout: options.peer_timeouts().handshake(),
            page_timeout: options.peer_timeouts().election(),
            candidates: watch::Sender::default(),
            identities: Mutex::default(),
            failure: Mutex::new(Some(NO_UPSTREAM.to_owned())),
        }
    }

    pub(crate) fn channel(&self) -> Channel {
        self.channel.clone()
    }

    /// Returns a channel to one member, with a connection of its own.
    pub(super) fn channel_to(&self, url: &str) -> Channel {
        self.channel.to_endpoint(&Endpoint::new(url))
    }

    pub(crate) fn routes(&self) -> watch::Receiver<CallRoute> {
        self.route.subscribe()
    }

    pub(crate) fn epochs(&self) -> watch::Receiver<()> {
        self.epoch.subscribe()
    }

    pub(crate) fn auth_enabled(&self) -> bool {
        self.auth_enabled.load(Relaxed)
    }

    /// Marks the headers of a client's call as passed on.
    pub(crate) fn mark(&self, headers: &mut HeaderMap) {
        headers.insert(FORWARDED_HEADER, HeaderValue::from_static("true"));
        headers.insert(GATEWAY_HEADER, HeaderValue::from_static("*/*"));
    }

    fn marked<M>(&self, message: M) -> Request<M> {
        let mut headers = HeaderMap::new();
        self.mark(&mut headers);
        Request::from_parts(MetadataMap::from_headers(headers), Extensions::new(), message)
    }

    /// Requires a login if authentication is on, as etcd does for its member list. Only the other members know the
    /// tokens. They check one in a serializable read, which needs no quorum.
    pub(crate) async fn check_login(
        &self,
        headers: &HeaderMap,
        certified_user: Option<&str>,
    ) -> Result<(), RpcError> {
        if !self.auth_enabled() {
            return Ok(());
        }
        let Some(token) = headers.get("token").or_else(|| headers.get("authorization")) else {
            let is_certified = certified_user.is_some_and(|user| !user.is_empty());
            return if is_certified { Ok(()) } else { Err(errors::USER_EMPTY) };
        };
        let token = token.as_bytes().try_into().map_err(|_| errors::INVALID_AUTH_TOKEN)?;
        let mut read =
            self.marked(pb::RangeRequest { key: vec![0].into(), serializable: true, ..Default::default() });
        read.metadata_mut().insert("token", token);
        let response = timeout(self.probe_timeout, KvClient::new(self.channel()).range(read)).await;
        match response.map_err(|_| RETRY_ELSEWHERE)? {
            Ok(_) => Ok(()),
            Err(status) if status.message() == errors::PERMISSION_DENIED.text => Ok(()),
            Err(status) => {
                let refusals = [errors::INVALID_AUTH_TOKEN, errors::AUTH_OLD_REVISION, errors::USER_EMPTY];
                Err(refusals
                    .into_iter()
                    .find(|error| error.text == status.message())
                    .unwrap_or(RETRY_ELSEWHERE))
            }
        }
    }

    pub(super) fn is_holding(&self) -> bool {
        *self.route.borrow() == CallRoute::Hold
    }

    /// Returns why a client's call would fail.
    pub(super) fn failure(&self) -> Option<String> {
        if self.is_holding() { Some(NO_UPSTREAM.to_owned()) } else { self.failure.lock().clone() }
    }

    /// Returns whether a member other than this one answers at a client URL.
    pub(super) fn reaches_other_than(&self, own_id: u64) -> bool {
        self.identities.lock().values().flatten().any(|id| *id != own_id)
    }

    /// Describes the candidates if all were tried, and none leads to another member.
    pub(super) fn obstacle(&self, own_id: u64) -> Option<String> {
        let candidates = self.candidates.borrow().clone();
        let identities = self.identities.lock();
        let describe = |url: &String| match identities.get(url)? {
            Ok(id) => (*id == own_id).then(|| format!("{url}: it leads to this member")),
            Err(cause) => Some(format!("{url}: {cause}")),
        };
        let causes: Vec<String> = candidates.iter().map(describe).collect::<Option<_>>()?;
        (!causes.is_empty()).then(|| {
            format!(
                "it cannot pass clients on to etcd ({}): fix --advertise-client-urls or the certificates, or stop all \
                 members and start Cairn on them",
                causes.join("; ")
            )
        })
    }

    /// Returns why etcd fails `/health` with this query. Its HTTP may have a port of its own, so silence is no failure.
    pub(crate) async fn etcd_health_reason(&self, query: &str) -> Option<String> {
        let url = self.usable_urls().into_iter().next()?;
        let response = self.fetch_page(&url, &format!("/health?{query}")).await;
        let response = response.filter(|response| response.status == StatusCode::SERVICE_UNAVAILABLE)?;
        let health: serde_json::Value = serde_json::from_slice(&response.body).ok()?;
        Some(health["reason"].as_str().unwrap_or_default().to_owned())
    }

    pub(super) async fn fetch_page(&self, url: &str, path: &str) -> Option<PeerResponse> {
        let dialer = self.dialer.current();
        request_peer(dialer, url, Method::GET, path, &[], Default::default(), self.page_timeout).await.ok()
    }

    pub(super) async fn fetch_status(&self, member: &Channel) -> Result<pb::StatusResponse, Status> {
        let mut client = MaintenanceClient::new(member.clone());
        Ok(client.status(self.marked(pb::StatusRequest {})).await?.into_inner())
    }

    /// Returns the id and the client URL of each member that calls can go to. It is empty until all have been tried.
    pub(super) fn usable_members(&self) -> Vec<(u64, String)> {
        let candidates = self.candidates.borrow().clone();
        let identities = self.identities.lock();
        if !candidates.iter().all(|url| identities.contains_key(url)) {
            return Vec::new();
        }
        identities.iter().filter_map(|(url, id)| Some((*id.as_ref().ok()?, url.clone()))).collect()
    }

    pub(super) fn set_upstreams(&self, urls: Vec<String>) {
        if *self.candidates.borrow() == urls {
            return;
        }
        self.identities.lock().retain(|url, _| urls.contains(url));
        self.candidates.send_replace(urls);
        self.update_route();
    }

    fn usable_urls(&self) -> Vec<String> {
        let mut urls = self.candidates.borrow().clone();
        urls.retain(|url| matches!(self.identities.lock().get(url), Some(Ok(_))));
        urls
    }

    fn update_route(&self) {
        let urls = self.usable_urls();
        let route = if urls.is_empty() { CallRoute::Hold } else { CallRoute::Forward };
        self.channel.set_endpoints(urls.iter().map(|url| Endpoint::new(url)).collect());
        self.route.send_if_modified(|current| {
            if *current == CallRoute::Local || *current == route {
                return false;
            }
            *current = route;
            true
        });
    }

    pub(super) fn leave_etcd(&self) {
        self.set_upstreams(Vec::new());
        self.epoch.send_replace(());
    }

    /// Stops forwarding, because this member serves.
    pub(crate) fn serve_locally(&self) {
        self.route.send_replace(CallRoute::Local);
        self.epoch.send_replace(());
    }

    /// Probes the other members periodically, until the caller drops this future.
    pub(crate) async fn keep_probing(&self) {
        tokio::join!(self.keep_identifying(), self.keep_reading());
    }

    async fn keep_identifying(&self) {
        let mut candidates = self.candidates.subscribe();
        let mut has_connected = false;
        while *self.route.borrow() != CallRoute::Local {
            let mut urls = candidates.borrow_and_update().clone();
            let usable = self.usable_urls();
            urls.retain(|url| !usable.contains(url));
            let round = async {
                join_all(urls.iter().map(|url| self.identify(url))).await;
                has_connected |= !self.usable_urls().is_empty();
                if !has_connected && !urls.is_empty() {
                    self.dialer.chosen.fetch_add(1, Relaxed);
                }
                sleep(if self.is_holding() { PROBE_RETRY } else { PROBE_INTERVAL }).await;
            };
            tokio::select! {
                biased;
                _ = candidates.changed() => {}
                () = round => {}
            }
        }
    }

    async fn identify(&self, url: &str) {
        let identity = match timeout(self.probe_timeout, self.fetch_header(&self.channel_to(url))).await {
            Ok(Ok(header)) if header.cluster_id == self.cluster_id => Ok(header.member_id),
            Ok(Ok(header)) => Err(UnusableUrl::OtherCluster(header.cluster_id)),
            Ok(Err(status)) => Err(UnusableUrl::Refused(status)),
            Err(_) => Err(UnusableUrl::TimedOut),
        };
        self.identities.lock().insert(url.to_owned(), identity);
        self.update_route();
    }

    /// Only a watch reveals the ids to a caller without a user, in every version: its refusal has a header.
    pub(super) async fn fetch_header(&self, member: &Channel) -> Result<pb::ResponseHeader, Status> {
        let create = pb::WatchCreateRequest { key: vec![0].into(), ..Default::default() };
        let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = self.marked(stream::iter([request]).chain(stream::pending()));
        let mut client = WatchClient::new(member.clone());
        let response = client.watch(requests).await?.into_inner().message().await?;
        response.and_then(|response| response.header).ok_or_else(|| Status::unknown("it names no cluster"))
    }

    async fn keep_reading(&self) {
        loop {
            drop(self.routes().wait_for(|route| *route == CallRoute::Forward).await);
            let late = || Err(Status::deadline_exceeded("the other members do not answer in time"));
            let failure = timeout(self.probe_timeout, self.probe()).await.unwrap_or_else(|_| late()).err();
            let pause = if failure.is_some() { PROBE_RETRY } else { PROBE_INTERVAL };
            *self.failure.lock() = failure.map(|status| status.message().to_owned());
            sleep(pause).await;
        }
    }

    /// Makes a read that needs a quorum. It has no user, so it also shows whether authentication is on.
    async fn probe(&self) -> Result<(), Status> {
        self.auth_enabled.store(self.requires_user(self.channel(), false).await?, Relaxed);
        Ok(())
    }

    pub(super) async fn requires_user(&self, channel: Channel, serializable: bool) -> Result<bool, Status> {
        let read = pb::RangeRequest { key: vec![0].into(), serializable, ..Default::default() };
        match KvClient::new(channel).range(self.marked(read)).await {
            Ok(_) => Ok(false),
            Err(status) if status.message() == errors::USER_EMPTY.text => Ok(true),
            Err(status) => Err(status),
        }
    }
}

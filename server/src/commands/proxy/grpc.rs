// SPDX-License-Identifier: Apache-2.0
//! Starts the gRPC proxy, and serves its connections.
//!
//! Owns      the conversion of its flags to its settings, and TLS on both of its sides.
//! Holds     1. it does not start with a certificate that names a user: all its clients would be that user (AU-32);
//!           2. its listeners have the same bounds on frames and on memory as a member's.
//! Never     starts without the protection that a flag asks for.

use super::{
    ProxyStartError, accept, bind, endpoints,
    flags::{GrpcProxyFlags, ListenerFlags, UpstreamFlags},
    metered, refused,
};
use crate::{config, telemetry::metrics::render_clients};
use cairn_client::{Dialer, Endpoint, Io};
use cairn_host::{
    log::json,
    memory::{self, Account, MemoryBudget},
    net::{
        stream::{MaybeTlsStream, RawSocket},
        transport::{
            body::ResponseBody,
            connection::ConnectionState,
            http1,
            http2::{self, Http2Acceptor},
            path, protocol,
            slow_reader::until_abandoned,
            upload::IncomingBody,
        },
        urls::PeerUrl,
    },
    security::tls::{
        self, DialTls, ListenerTls, TlsSource as _,
        gather::BatchingTlsStream,
        self_signed,
        settings::{self, AllowedSubjects, DialTlsSettings, ServerTrust},
    },
};
use cairn_http2::{KeepAlive, PREFACE, PingPolicy, RequestHead};
use cairn_member::peer::transport::dialer::{ConnectError, PeerDialer};
use cairn_proto::policy::Rpc;
use cairn_proxy::{DialSettings, Proxy, ProxyRegistration, ProxySettings};
use futures_util::{FutureExt as _, future::BoxFuture};
use http::{Request, Response};
use http_body_util::BodyExt as _;
use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tower::service_fn;
use tracing::{debug, info, warn};

/// What the connections of one listener share.
#[derive(Clone)]
struct ProxyListener {
    proxy: Arc<Proxy>,
    tls: Option<Arc<ListenerTls>>,
    serves_calls: bool,
    http2: Http2Acceptor,
    budget: Arc<MemoryBudget>,
    request_bytes_max: usize,
}

pub(super) async fn start(flags: &GrpcProxyFlags) -> Result<(), ProxyStartError> {
    check(flags)?;
    let budget = MemoryBudget::new(memory::budget_bytes(flags.clients.memory_budget_bytes).map_err(refused)?);
    let (listener, address) = bind(&flags.common.listen_addr).await?;
    let dial = upstream_tls(&flags.members)?;
    let tls = listener_tls(&flags.clients, address)?;
    let targets = endpoints::find(&flags.common, address, dial.as_ref(), "--cacert").await?;
    let urls: Vec<String> = targets.into_iter().map(|target| target.url).collect();
    if let Some(url) =
        urls.iter().find(|url| dial.is_none() && PeerUrl::try_from(url.as_str()).is_ok_and(|url| url.secure))
    {
        return Err(refused(endpoints::explain(ConnectError::Untrusted(url.clone()))));
    }
    let dialer = Arc::new(NamelessDialer(PeerDialer::new(dial)));
    // Shared watches count as one more client, so that no client pays for another that is slow.
    let shared_memory = metered::ClientMemory::new(Account::new(&budget, "shared watches"), None);
    let port = ProxyListener {
        proxy: Proxy::spawn(settings(flags, address, urls.clone()), dialer, shared_memory),
        tls,
        serves_calls: true,
        http2: http2_acceptor(&flags.clients),
        budget,
        request_bytes_max: flags.members.max_send_bytes.get(),
    };
    if let Some(url) = &flags.metrics_addr {
        let url =
            PeerUrl::try_from(url.as_str()).map_err(|error| refused(format!("--metrics-addr: {error}")))?;
        if url.secure && port.tls.is_none() {
            return Err(refused("--metrics-addr with https needs --cert-file or --auto-tls"));
        }
        let (listener, address) = bind(url.authority).await?;
        let tls = if url.secure { port.tls.clone() } else { None };
        ProxyListener { serves_calls: false, tls, ..port.clone() }.open(listener);
        info!(%address, "serving metrics");
    }
    port.open(listener);
    info!(%address, endpoints = json(urls), "started gRPC proxy");
    Ok(())
}

fn check(flags: &GrpcProxyFlags) -> Result<(), ProxyStartError> {
    if flags.enable_pprof {
        return Err(refused("--enable-pprof is refused: there is no Go runtime to profile"));
    }
    if flags.experimental_leasing_prefix.as_ref().is_some_and(|prefix| !prefix.is_empty()) {
        return Err(refused(
            "--experimental-leasing-prefix is refused: the proxy passes every read on to a member",
        ));
    }
    if flags.resolver_prefix.is_some() && flags.advertise_client_url.as_deref() == Some("") {
        return Err(refused("--resolver-prefix needs an --advertise-client-url to register"));
    }
    Ok(())
}

#[allow(clippy::disallowed_methods, reason = "/proc is in memory")]
fn settings(flags: &GrpcProxyFlags, address: SocketAddr, endpoints: Vec<String>) -> ProxySettings {
    let url = flags.advertise_client_url.clone().unwrap_or_else(|| address.to_string());
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_owned();
    let shared = flags.resolver_prefix.clone().zip(flags.resolver_ttl);
    let members = &flags.members;
    ProxySettings {
        endpoints,
        sync_every: unless_zero(flags.endpoints_auto_sync_interval),
        dialling: DialSettings {
            ping_every: unless_zero(members.dial_keepalive_timeout)
                .and(unless_zero(members.dial_keepalive_time)),
            ping_timeout: members.dial_keepalive_timeout,
            pings_while_idle: members.permit_without_stream,
            response_bytes_max: members.max_recv_bytes.get(),
        },
        namespace: flags.namespace.clone().unwrap_or_default().into(),
        registration: (!url.is_empty()).then_some(ProxyRegistration { name, url, shared }),
        request_bytes_max: members.max_send_bytes.get(),
        ordered_reads: flags.experimental_serializable_ordering,
        logs_calls: flags.experimental_enable_grpc_logging,
    }
}

fn unless_zero(time: Duration) -> Option<Duration> {
    Some(time).filter(|time| !time.is_zero())
}

fn http2_acceptor(flags: &ListenerFlags) -> Http2Acceptor {
    let keep_alive =
        unless_zero(flags.grpc_keepalive_interval).zip(unless_zero(flags.grpc_keepalive_timeout));
    let settings = cairn_http2::Settings {
        streams_max: flags.max_concurrent_streams,
        pings: PingPolicy::Apart(flags.grpc_keepalive_min_time),
        keep_alive: keep_alive.map(|(after, timeout)| KeepAlive { after, timeout }),
    };
    Http2Acceptor { settings, debts: Some(Arc::default()) }
}

fn upstream_tls(flags: &UpstreamFlags) -> Result<Option<Arc<DialTls>>, ProxyStartError> {
    let trust = match &flags.cacert {
        _ if flags.insecure_skip_tls_verify => {
            warn!("--insecure-skip-tls-verify is set: anybody can pose as a member");
            ServerTrust::Anyone
        }
        Some(file) => endpoints::trust_file(file),
        None if flags.cert.is_some() => {
            return Err(refused("--cert needs --cacert, the authorities of the members' certificates"));
        }
        None => return Ok(None),
    };
    let dial = endpoints::dial(trust, flags.cert.clone().zip(flags.key.clone()))?;
    check_nameless(&dial).map_err(refused)?;
    Ok(Some(dial))
}

/// Dials only while the certificate names no user. Its file may change, so each new connection checks it again.
struct NamelessDialer(PeerDialer);

impl Dialer for NamelessDialer {
    fn dial<'a>(
        &'a self,
        endpoint: &'a Endpoint,
        address: Option<SocketAddr>,
        protocol: &'a str,
    ) -> BoxFuture<'a, io::Result<Box<dyn Io>>> {
        Box::pin(async move {
            if let Some(dial) = &self.0.tls {
                tokio::task::block_in_place(|| check_nameless(dial))?;
            }
            let connection = self.0.connect_at(endpoint.name(), address, protocol).await;
            let connection = connection.map_err(|error| io::Error::other(endpoints::explain(error)))?;
            Ok(Box::new(connection.stream) as _)
        })
    }
}

/// Refuses a certificate that names a user.
fn check_nameless(dial: &DialTls) -> io::Result<()> {
    match (DialTlsSettings::own(&dial.current()), &dial.settings().shown) {
        (Some(own), Some((file, _))) if !own.common_name.is_empty() => Err(io::Error::other(format!(
            "cert has non empty Common Name ({}): {}: every client of the proxy would act as that user",
            own.common_name,
            file.display()
        ))),
        _ => Ok(()),
    }
}

fn listener_tls(
    flags: &ListenerFlags,
    address: SocketAddr,
) -> Result<Option<Arc<ListenerTls>>, ProxyStartError> {
    let mut warnings = Vec::new();
    let protocol = config::tls::protocol_of(
        &flags.tls_min_version,
        &flags.tls_max_version,
        &flags.listen_cipher_suites,
        &mut warnings,
    )
    .map_err(refused)?;
    for suite in warnings {
        warn!("cipher-suite" = suite.value, "{}", suite.message);
    }
    let (cert, key) = match flags.cert_file.clone().zip(flags.key_file.clone()) {
        Some(files) => files,
        None if flags.auto_tls => {
            let dir = flags.data_dir.join("fixtures/proxy");
            self_signed::ensure(&dir, &[address.ip().to_string()], flags.self_signed_cert_validity)
                .map_err(refused)?;
            self_signed::paths(&dir)
        }
        None if flags.trusted_ca_file.is_some() => {
            return Err(refused("--trusted-ca-file needs --cert-file or --auto-tls"));
        }
        None => return Ok(None),
    };
    let settings = settings::ListenerTlsSettings {
        cert,
        key,
        authorities: flags.trusted_ca_file.clone(),
        revoked: flags.client_crl_file.clone(),
        allowed: AllowedSubjects::Any,
        names_users: false,
        protocol,
    };
    Ok(Some(Arc::new(ListenerTls::new(settings).map_err(refused)?)))
}

impl ProxyListener {
    fn open(self, listener: TcpListener) {
        let port = Arc::new(self);
        tokio::spawn(accept(listener, move |stream, remote| port.clone().serve(stream, remote)));
    }

    async fn serve(self: Arc<Self>, stream: TcpStream, remote: SocketAddr) {
        let stream = match &self.tls {
            None => MaybeTlsStream::Plain(RawSocket::Tcp(stream)),
            Some(tls) => match tls::accept::accept(tls, RawSocket::Tcp(stream), None).await {
                Ok(accepted) => MaybeTlsStream::Tls(Box::new(BatchingTlsStream::new(accepted.stream.into()))),
                Err(refused) => return refused.log_rejection(false, &remote.to_string()),
            },
        };
        let account = Account::new(&self.budget, &remote.ip().to_string());
        if let Err(error) = self.clone().serve_http(stream, account).await {
            debug!(%remote, %error, "a connection ended early");
        }
    }

    async fn serve_http(self: Arc<Self>, mut stream: MaybeTlsStream, account: Account) -> io::Result<()> {
        let first = protocol::first_bytes(&mut stream).await?;
        let never = Box::pin(pending());
        let acceptor = self.http2.clone();
        let request_account = account.clone();
        let respond =
            move |request: Request<IncomingBody>| self.clone().respond(request_account.clone(), request);
        if first != PREFACE {
            let handler = Box::new(move |request| respond(request).boxed());
            let served = http1::serve(stream, first, Arc::default(), handler, never);
            return until_abandoned(served, &account).await.unwrap_or(Ok(()));
        }
        let service = service_fn(move |request| respond(request).map(Ok));
        let handler = |head: &RequestHead, upload| http2::adapt(service.clone(), head, upload);
        acceptor.serve(stream, &first, &account, &ConnectionState::default(), handler, never).await
    }

    async fn respond(
        self: Arc<Self>,
        account: Account,
        mut request: Request<IncomingBody>,
    ) -> Response<ResponseBody> {
        if !http1::is_grpc(&request) {
            if let Some(uri) = path::decoded(request.uri()) {
                *request.uri_mut() = uri;
            }
            if let Some(clean) = path::cleaned(request.uri().path()) {
                return path::redirect(request.uri(), &clean);
            }
        }
        if !(self.serves_calls && http1::is_grpc(&request)) {
            return self.page(account, request.uri().path()).await;
        }
        let Some(rpc) = Rpc::of_etcd(request.uri().path()) else {
            // The proxy refuses the call without reading it.
            return self
                .proxy
                .serve(request.map(|_| tonic::body::Body::empty()))
                .await
                .map(ResponseBody::from);
        };
        let served = metered::call(&self.proxy, account, rpc, self.request_bytes_max, request).await;
        served.unwrap_or_else(|status| status.into_http::<tonic::body::Body>().map(ResponseBody::from))
    }

    async fn page(&self, account: Account, path: &str) -> Response<ResponseBody> {
        match path {
            "/metrics" => metered::member_page(&self.proxy, account, path).await,
            "/proxy/metrics" => {
                let (head, own) = self.proxy.page(path).await.into_parts();
                let own = own.collect().await.expect("the page is in memory").to_bytes();
                Response::from_parts(
                    head,
                    ResponseBody::plain([&own, render_clients(&self.budget, None).as_bytes()].concat()),
                )
            }
            _ => self.proxy.page(path).await.map(ResponseBody::from),
        }
    }
}

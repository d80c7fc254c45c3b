// SPDX-License-Identifier: Apache-2.0
//! Takes an accepted connection to the router.

use super::ListenerSecurity;
use crate::api::gate::{CallerCertificate, GatedConnection};
use crate::api::{ApiState, ListenerRole, RemoteClient, Router, wait_until_true};
use crate::config::{CONCURRENT_STREAMS_DEFAULT, DaemonOptions};
use crate::enrollment::join;
use cairn_host::{
    net::{
        dormant::Dormant,
        stream::{MaybeTlsStream, RawSocket},
        transport::{
            buckets, connection::ConnectionState, http1, http2::Http2Acceptor, protocol,
            slow_reader::until_abandoned,
        },
    },
    process::protections,
    security::tls::{
        accept::{self, AcceptedTls, HANDSHAKE_LIMIT},
        gather::BatchingTlsStream,
        handshake_error::HandshakeError,
        revocation_of,
    },
};
use cairn_http2::budget::ListenerDebt;
use cairn_http2::{KeepAlive, PREFACE, PingPolicy, RequestHead, Settings};
use cairn_insight::ShownCertificate;
use cairn_member::{CALLBACK_PREFACE, printable};
use futures_util::future::{BoxFuture, OptionFuture};
use rustix::net::sockopt;
use std::{io, net::SocketAddr, os::unix::net::UnixStream as StdUnixStream, sync::Arc, time::Duration};
use tokio::{
    net::{TcpStream, UnixStream},
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tracing::debug;

const KEEPALIVE: Duration = Duration::from_secs(30);
/// The kernel keeps about this much that it has not sent yet. With its own limit, megabytes of a list could lie before
/// the next event of a watch.
const KERNEL_UNSENT_BYTES: u32 = 256 << 10;
/// A member may send this many pings in ten seconds. It normally sends one every second, and more on the
/// separate connection for a snapshot.
const PEER_PINGS_MAX: u32 = 100;
/// A new connection waits at most this long because of earlier abusive connections from its address.
const ABUSE_WAIT_MAX: Duration = Duration::from_secs(1);
/// The first byte of a TLS connection.
const TLS_HANDSHAKE: u8 = 22;

/// A connection on its way to the worker thread that will serve it.
pub(super) enum AcceptedSocket {
    Tcp(std::net::TcpStream, Arc<str>),
    Unix(StdUnixStream, Arc<str>),
}

impl AcceptedSocket {
    pub(super) fn tcp(stream: std::net::TcpStream, remote: SocketAddr) -> AcceptedSocket {
        // A socket for both families shows an IPv4 client as `::ffff:10.0.0.1`.
        let remote = SocketAddr::new(remote.ip().to_canonical(), remote.port());
        AcceptedSocket::Tcp(stream, remote.to_string().into())
    }

    pub(super) async fn serve(
        self,
        api: Arc<ApiState>,
        (role, protection): (ListenerRole, ListenerSecurity),
        debts: Option<Arc<ListenerDebt>>,
        mut closing: watch::Receiver<bool>,
    ) {
        let prepared = match self {
            AcceptedSocket::Tcp(stream, remote) => prepare_tcp(&stream)
                .and_then(|()| TcpStream::from_std(stream))
                .map(|stream| (RawSocket::Tcp(stream), remote)),
            AcceptedSocket::Unix(stream, remote) => {
                UnixStream::from_std(stream).map(|stream| (RawSocket::Unix(stream), remote))
            }
        };
        let (socket, address) = match prepared {
            Ok(prepared) => prepared,
            Err(error) => {
                return debug!(%error, "cannot serve a connection");
            }
        };
        let wait = if role == ListenerRole::Peer {
            Duration::ZERO
        } else {
            api.abuses.owed(&address, Instant::now())
        };
        let begun = async {
            sleep(wait.min(ABUSE_WAIT_MAX)).await;
            negotiate(socket, address, &api, role, protection).await
        };
        let begun = tokio::select! {
            begun = begun => begun,
            () = wait_until_true(&mut closing) => return,
        };
        if let Some(negotiated) = begun {
            serve_stream(negotiated, api, role, debts, closing).await;
        }
    }
}

/// A connection that is ready for HTTP.
struct NegotiatedStream {
    stream: MaybeTlsStream,
    remote: RemoteClient,
    certificate: Option<CallerCertificate>,
    /// It ends when a CRL names the caller's certificate.
    revocation: Option<BoxFuture<'static, ()>>,
}

/// Waits for the first byte, and does the TLS handshake if the connection needs one. Returns `None` if that fails or
/// takes too long, and for a callback, whose client is this member.
async fn negotiate(
    socket: RawSocket,
    address: Arc<str>,
    api: &ApiState,
    role: ListenerRole,
    protection: ListenerSecurity,
) -> Option<NegotiatedStream> {
    let Ok(first) = timeout(HANDSHAKE_LIMIT, socket.first_byte()).await else {
        debug!(remote = %address, "a connection said nothing in time");
        return None;
    };
    let first =
        first.inspect_err(|error| debug!(remote = %address, %error, "a connection ended early")).ok()??;
    if role == ListenerRole::Peer && first == CALLBACK_PREFACE[0] {
        if let RawSocket::Tcp(stream) = socket
            && let Some(member) = api.running().cloned().or_else(|| api.takeover.as_ref()?.witness())
            && let Ok(Err(error)) = timeout(HANDSHAKE_LIMIT, member.dialer().accept_callback(stream)).await
        {
            debug!(remote = %address, %error, "a connection ended early");
        }
        return None;
    }
    let plain = match protection {
        ListenerSecurity::Plain => true,
        ListenerSecurity::Tls => false,
        ListenerSecurity::Either => first != TLS_HANDSHAKE,
    };
    if plain {
        let remote = RemoteClient::new(address, None, false);
        let stream = MaybeTlsStream::Plain(socket);
        return Some(NegotiatedStream { stream, remote, certificate: None, revocation: None });
    }
    match accept::in_time(Box::pin(handshake(socket, api, role))).await.transpose()? {
        Ok(accepted) => {
            let chain = accepted.stream.get_ref().1.peer_certificates();
            Some(NegotiatedStream {
                certificate: chain.and_then(CallerCertificate::of),
                revocation: api.tls_of(role).zip(chain).map(|(tls, chain)| revocation_of(tls, chain)),
                stream: MaybeTlsStream::Tls(Box::new(BatchingTlsStream::new(accepted.stream.into()))),
                remote: RemoteClient::new(address, accepted.user, true),
            })
        }
        Err(refused) => {
            refused.log_rejection(role == ListenerRole::Peer, &address);
            None
        }
    }
}

/// Returns `None` for a caller of `cairn join`, which is served here.
async fn handshake(
    socket: RawSocket,
    api: &ApiState,
    role: ListenerRole,
) -> Result<Option<AcceptedTls<RawSocket>>, HandshakeError> {
    let tls = api.tls_of(role).expect("a secure listener has what it shows");
    let address = socket.peer_address();
    let start = accept::read_hello(socket).await?;
    if role == ListenerRole::Peer
        && let Some(server) = api.join.clone()
        && join::is_requested(&start)
    {
        let record = |is_granted| {
            if let Some(audit) = api.insight.audit() {
                audit.record_join(address, is_granted);
            }
        };
        server.serve(start, address, api.member().cloned(), record).await;
        return Ok(None);
    }
    let checked = match role {
        ListenerRole::Metrics if !api.options().flags.client_skip_address => address,
        ListenerRole::Peer if !api.options().flags.peer_skip_address => address,
        _ => None,
    };
    accept::finish(tls, start, checked).await.map(Some)
}

pub(crate) fn prepare_tcp(stream: &impl std::os::fd::AsFd) -> io::Result<()> {
    sockopt::set_tcp_nodelay(stream, true)?;
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, KEEPALIVE)?;
    sockopt::set_tcp_keepintvl(stream, KEEPALIVE)?;
    // Some sandboxes lack this option. The connection works without it.
    if let Err(error) = socket2::SockRef::from(stream).set_tcp_notsent_lowat(KERNEL_UNSENT_BYTES) {
        protections::report(
            protections::Protection::SOCKET_OPTIONS,
            format_args!("TCP_NOTSENT_LOWAT: {error}"),
        );
    }
    Ok(())
}

async fn serve_stream(
    NegotiatedStream { stream, remote, certificate, revocation }: NegotiatedStream,
    api: Arc<ApiState>,
    role: ListenerRole,
    debts: Option<Arc<ListenerDebt>>,
    mut closing: watch::Receiver<bool>,
) {
    let traffic = Arc::new(match role {
        ListenerRole::Peer => ConnectionState::default(),
        _ => ConnectionState::with_account(api.open_account(&remote)),
    });
    if stream.shows_certificate() {
        traffic.certify();
    }
    let router = Router { front: api.clone(), role, remote: remote.clone(), connection: traffic.clone() };
    let (retire, mut retired) = watch::channel(false);
    if api.gate.is_some() {
        traffic.set_retirement(retired.clone());
    }
    let closing = Box::pin(async move {
        tokio::select! {
            () = wait_until_true(&mut closing) => {}
            () = wait_until_true(&mut retired) => {}
        }
    });
    let is_at_peer_port = role == ListenerRole::Peer;
    let gated = api.gate.as_ref().zip(certificate.as_ref()).map(|(gate, certificate)| GatedConnection {
        api: &api,
        gate,
        certificate,
        is_at_peer_port,
        state: &traffic,
        retire: &retire,
    });
    let mut _counted = None;
    if let Some(certificate) = &certificate
        && !is_at_peer_port
    {
        if let Some(gated) = &gated {
            Box::pin(gated.admit_client()).await;
        }
        _counted = api.insight.clients.count(describe_certificate(&api, certificate, &remote));
    }
    let supervised = gated.as_ref().map(|gated| Dormant::new(Box::pin(gated.supervise())));
    let served = async {
        let result = serve_http(stream, router, debts, closing).await;
        traffic.run_sequel().await;
        result
    };
    let result = tokio::select! {
        // So a request that arrives after a revocation finds its refusal.
        biased;
        Some(()) = OptionFuture::from(supervised) => Ok(()),
        Some(()) = OptionFuture::from(revocation.map(Dormant::new)) => Ok(()),
        result = served => result,
    };
    if role != ListenerRole::Peer && traffic.was_abused(result.is_err()) {
        count_abuse(&api, &remote);
    }
    if let Err(error) = result {
        debug!(remote = %remote.address, %error, "a connection ended early");
    }
}

fn count_abuse(api: &ApiState, remote: &RemoteClient) {
    let now = Instant::now();
    // No connection waits longer than `ABUSE_WAIT_MAX`, so further abuse need not be counted.
    if api.abuses.owed(&remote.address, now) < ABUSE_WAIT_MAX {
        api.abuses.count(&remote.address, now);
    }
}

fn describe_certificate(
    api: &ApiState,
    certificate: &CallerCertificate,
    remote: &RemoteClient,
) -> ShownCertificate {
    let registry = api.running().map(|member| member.registry()).unwrap_or_default();
    ShownCertificate {
        user: printable(&certificate.name),
        address: buckets::address(&remote.address).to_string(),
        key_id: certificate.key_id.clone(),
        authority_id: certificate.issuer().to_owned(),
        not_before_s: certificate.not_before_s,
        not_after_s: certificate.not_after_s,
        is_of_machine: registry.keys.get(&certificate.key_id).is_some_and(|record| record.is_of_machine()),
        ..Default::default()
    }
}

async fn serve_http(
    mut stream: MaybeTlsStream,
    router: Router,
    debts: Option<Arc<ListenerDebt>>,
    mut closing: BoxFuture<'static, ()>,
) -> io::Result<()> {
    let first = tokio::select! {
        first = protocol::first_bytes(&mut stream) => first?,
        () = &mut closing => return Ok(()),
    };
    let traffic = router.connection.clone();
    let account = traffic.account().unwrap_or(router.front.unlimited_account()).clone();
    if first == PREFACE || router.role == ListenerRole::ClientGrpc {
        let acceptor = Http2Acceptor {
            settings: settings(router.front.options(), router.role, router.remote.secure),
            debts,
        };
        let handler = |head: &RequestHead, upload| router.route_http2(head, upload);
        return acceptor.serve(stream, &first, &account, &traffic, handler, closing).await;
    }
    let handler = Box::new(move |request| router.clone().route(request));
    let served = Box::pin(http1::serve(stream, first, traffic, handler, closing));
    until_abandoned(served, &account).await.unwrap_or(Ok(()))
}

fn settings(options: &DaemonOptions, role: ListenerRole, is_secure: bool) -> Settings {
    Settings {
        // A peer's heartbeats take one stream for good, and its renewals need others.
        streams_max: match role {
            ListenerRole::Peer => options.max_concurrent_streams.max(CONCURRENT_STREAMS_DEFAULT),
            _ => options.max_concurrent_streams,
        },
        pings: match role {
            ListenerRole::Peer => PingPolicy::Counted(PEER_PINGS_MAX),
            // etcd serves these through Go's HTTP server, which has no policy for pings. The budget slows a flood.
            ListenerRole::Client | ListenerRole::ClientHttp | ListenerRole::Metrics if is_secure => {
                PingPolicy::Counted(u32::MAX)
            }
            _ => PingPolicy::Apart(options.ping_min),
        },
        keep_alive: options.ping_interval.map(|after| KeepAlive { after, timeout: options.ping_timeout }),
    }
}

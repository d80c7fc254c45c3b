// SPDX-License-Identifier: Apache-2.0
//! Listeners: bound before the member starts, and served after.
//!
//! Owns      the sockets, the limit on connections, the choice between plain and TLS, and the settings of HTTP/2.
//! Holds     1. an address in use is found before the data directory is touched;
//!           2. a socket file is never removed while a process still answers on it.
//! Never     reads a request.

pub use crate::compat::entry_points::bind_all;

#[doc(hidden)]
pub use crate::compat::aliases::api_listen::*;

use crate::api::gate::{CallerCertificate, GatedConnection};
use crate::api::{ApiState, ListenerRole, RemoteClient, wait_until_true};
use crate::enrollment::join;
use crate::log::LogThrottle;
use crate::member::printable;
use crate::net::inline::InlineTask;
use crate::net::stream::{MaybeTlsStream, RawSocket};
use crate::net::transport::connection::ConnectionState;
use crate::net::transport::slow_reader::until_abandoned;
use crate::net::transport::{buckets, http1, protocol};
use crate::net::urls::{ListenAddress, ListenHost, ListenUrl};
use crate::process::protections;
use crate::security::tls::accept;
use crate::security::tls::accept::{AcceptedTls, HANDSHAKE_LIMIT};
use crate::security::tls::gather::BatchingTlsStream;
use crate::security::tls::handshake_error::HandshakeError;
use crate::{
    api::Router,
    config::{CONCURRENT_STREAMS_DEFAULT, DaemonOptions},
};
use cairn_host::internal::Http2Acceptor;
use cairn_host::net::dormant::Dormant;
use cairn_http2::budget::ListenerDebt;
use cairn_http2::{KeepAlive, PREFACE, PingPolicy, RequestHead, Settings};
use cairn_insight::{ShownCertificate, message};
use cairn_member::internal::{CALLBACK_PREFACE, CallbackQueue, accept_callback};
use futures_util::future::{BoxFuture, OptionFuture};
use rustix::{io::Errno, net::sockopt};
use std::{
    fs, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    os::unix::{fs::FileTypeExt as _, net::UnixStream as StdUnixStream},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::{
    net::{TcpListener, TcpSocket, TcpStream, UnixListener, UnixStream},
    runtime::Handle,
    sync::{Mutex, mpsc, watch},
    task::JoinSet,
    time::{Instant, sleep, timeout},
};
use tracing::{debug, warn};

/// The same as Go's listeners have.
const BACKLOG: u32 = 4096;
const KEEPALIVE: Duration = Duration::from_secs(30);
/// The kernel keeps about this much that it has not sent yet. With its own limit, megabytes of a list could lie before
/// the next event of a watch.
const KERNEL_UNSENT_BYTES: u32 = 256 << 10;
/// A member may send this many pings in ten seconds. It normally sends one every two seconds, and more on the
/// separate connection for a snapshot.
const PEER_PINGS_MAX: u32 = 100;
/// A new connection waits at most this long because of earlier abusive connections from its address.
const ABUSE_WAIT_MAX: Duration = Duration::from_secs(1);
/// The first byte of a TLS connection.
const TLS_HANDSHAKE: u8 = 22;
/// A full listener logs a line at most this often.
const FULL_WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// The pause after a failed accept. The usual cause is that the process has no free file descriptor.
pub(crate) const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// One bound socket.
pub struct Listener {
    pub role: ListenerRole,
    /// The address in log lines: host and port, or the path of the socket.
    pub address: String,
    socket: ListenSocket,
    protection: ListenerSecurity,
    /// The summed debt of its connections.
    debts: Arc<ListenerDebt>,
}

/// Whether connections of a listener use TLS.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ListenerSecurity {
    Plain,
    Tls,
    /// The first byte decides: the address has both an `http` and an `https` URL (TL-4).
    Either,
}

enum ListenSocket {
    Tcp(TcpListener),
    Unix {
        listener: UnixListener,
        _file: UnixFile,
    },
    /// The connections that this member has opened for peers that cannot dial it.
    Callbacks(Mutex<mpsc::Receiver<std::net::TcpStream>>),
}

/// The file of a socket, removed when this is dropped.
struct UnixFile(PathBuf);

impl Drop for UnixFile {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_file(&self.0) {
            debug!(path = %self.0.display(), %error, "cannot remove the file of a socket");
        }
    }
}

/// An address that cannot be bound.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ListenError(String);

/// Binds every listener of the configuration, peers first.
pub(crate) fn bind_listeners(options: &DaemonOptions) -> Result<Vec<Listener>, ListenError> {
    let client =
        if options.listen_client_http.is_empty() { ListenerRole::Client } else { ListenerRole::ClientGrpc };
    let groups = [
        (ListenerRole::Peer, &options.listen_peer),
        (ListenerRole::Metrics, &options.listen_metrics),
        (client, &options.listen_client),
        (ListenerRole::ClientHttp, &options.listen_client_http),
    ];
    let mut listeners = Vec::new();
    for (role, urls) in groups {
        let mut bound: Vec<(&ListenUrl, usize)> = Vec::new();
        for url in urls {
            let same = |(other, _): &&(&ListenUrl, usize)| is_one_socket(&url.place, &other.place);
            match bound.iter().find(same) {
                Some((other, at)) if other.secure != url.secure => {
                    let listener: &mut Listener = &mut listeners[*at];
                    listener.protection = ListenerSecurity::Either;
                }
                _ => {
                    listeners.push(bind(role, url, options.flags.reuse_port)?);
                    bound.push((url, listeners.len() - 1));
                }
            }
        }
    }
    Ok(listeners)
}

/// Returns the listener for callbacks, which is as strict as the strictest peer port. Returns `None` if another program
/// guards that port, because a callback would bypass it.
pub(crate) fn callback_listener(options: &DaemonOptions) -> Option<(Listener, CallbackQueue)> {
    let is_secure = options.listen_peer.iter().any(|url| url.secure);
    if !is_secure && options.peer_urls.iter().any(|url| !url.starts_with("http://")) {
        return None;
    }
    let (queue, sockets) = CallbackQueue::channel();
    let listener = Listener {
        role: ListenerRole::Peer,
        address: "callbacks".to_owned(),
        socket: ListenSocket::Callbacks(Mutex::new(sockets)),
        protection: if is_secure { ListenerSecurity::Tls } else { ListenerSecurity::Plain },
        debts: Arc::default(),
    };
    Some((listener, queue))
}

/// Returns true if two URLs with a fixed port share one socket. All addresses of IPv4 and all of IPv6 are the same
/// socket.
fn is_one_socket(a: &ListenAddress, b: &ListenAddress) -> bool {
    let is_any = |host: &ListenHost| matches!(host, ListenHost::Address(ip) if ip.is_unspecified());
    match (a, b) {
        (ListenAddress::Tcp { host: a, port }, ListenAddress::Tcp { host: b, port: other }) => {
            let is_same_host = a == b || (is_any(a) && is_any(b));
            *port != 0 && port == other && is_same_host
        }
        _ => false,
    }
}

fn bind(role: ListenerRole, url: &ListenUrl, reuse_port: bool) -> Result<Listener, ListenError> {
    let protection = if url.secure { ListenerSecurity::Tls } else { ListenerSecurity::Plain };
    match &url.place {
        ListenAddress::Tcp { host, port } => {
            let address = match host {
                ListenHost::Address(ip) => *ip,
                ListenHost::Localhost => localhost(),
            };
            let address = SocketAddr::new(address, *port);
            let listener = bind_tcp(address, reuse_port).map_err(|error| {
                let cause = match error.kind() {
                    io::ErrorKind::AddrInUse => "address already in use".to_owned(),
                    _ => error.to_string(),
                };
                ListenError(format!(
                    "listen tcp {address}: bind: {cause}: stop the program that listens there, or change the URL {url}"
                ))
            })?;
            let address = listener.local_addr().unwrap_or(address).to_string();
            Ok(Listener {
                role,
                address,
                socket: ListenSocket::Tcp(listener),
                protection,
                debts: Arc::default(),
            })
        }
        ListenAddress::Unix(path) => {
            let listener = bind_unix(path)
                .map_err(|error| ListenError(format!("listen unix {}: bind: {error}", path.display())))?;
            let file = UnixFile(path.clone());
            Ok(Listener {
                role,
                address: path.display().to_string(),
                socket: ListenSocket::Unix { listener, _file: file },
                protection,
                debts: Arc::default(),
            })
        }
    }
}

/// Resolves `localhost` as Go does: to the IPv4 loopback address if the machine has one.
fn localhost() -> IpAddr {
    let v4 = IpAddr::V4(Ipv4Addr::LOCALHOST);
    let usable = std::net::UdpSocket::bind((v4, 0)).is_ok();
    if usable { v4 } else { IpAddr::V6(Ipv6Addr::LOCALHOST) }
}

/// Binds a TCP address. "All addresses" of IPv4 or IPv6 means those of both.
fn bind_tcp(address: SocketAddr, reuse_port: bool) -> io::Result<TcpListener> {
    if !address.ip().is_unspecified() {
        return bind_one(address, reuse_port);
    }
    let any = |ip: IpAddr| SocketAddr::new(ip, address.port());
    match bind_one(any(Ipv6Addr::UNSPECIFIED.into()), reuse_port) {
        // The machine has no IPv6.
        Err(error) if error.raw_os_error() == Some(Errno::AFNOSUPPORT.raw_os_error()) => {
            bind_one(any(Ipv4Addr::UNSPECIFIED.into()), reuse_port)
        }
        bound => bound,
    }
}

fn bind_one(address: SocketAddr, reuse_port: bool) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if address.is_ipv6() && address.ip().is_unspecified() {
        // The system's default depends on a kernel setting.
        sockopt::set_ipv6_v6only(&socket, false)?;
    }
    socket.set_reuseaddr(true)?;
    socket.set_reuseport(reuse_port)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Binds a Unix socket. Removes an old socket file without a process, and no other file.
fn bind_unix(path: &Path) -> io::Result<UnixListener> {
    if let Ok(found) = fs::symlink_metadata(path) {
        if !found.file_type().is_socket() {
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, "the path is a file and not a socket"));
        }
        if StdUnixStream::connect(path).is_ok() {
            return Err(io::Error::new(io::ErrorKind::AddrInUse, "address already in use"));
        }
        fs::remove_file(path)?;
    }
    UnixListener::bind(path)
}

impl Listener {
    pub fn protection(&self) -> ListenerSecurity {
        self.protection
    }

    /// Accepts connections until `closing`. Then waits for them to end.
    pub async fn serve(
        self,
        api: Arc<ApiState>,
        workers: Arc<[Handle]>,
        connections_max: usize,
        mut closing: watch::Receiver<bool>,
    ) {
        let mut connections = JoinSet::new();
        let mut next_worker = 0;
        let mut full = LogThrottle::new(FULL_WARNING_INTERVAL);
        loop {
            // Removes finished connections first, so that only live ones count.
            while connections.try_join_next().is_some() {}
            if connections.len() >= connections_max && full.is_due(Instant::now()) {
                let address = &self.address;
                let advice = "raise the limit of open files (ulimit -n)";
                warn!(
                    address,
                    connections = connections.len(),
                    advice,
                    "the listener is full: new connections wait"
                );
            }
            let accepted = tokio::select! {
                biased;
                () = wait_until_true(&mut closing) => break,
                Some(_) = connections.join_next(), if connections.len() >= connections_max => continue,
                accepted = self.accept(), if connections.len() < connections_max => accepted,
            };
            let connection = match accepted {
                Ok(connection) => connection,
                Err(error) => {
                    warn!(address = self.address, %error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_RETRY).await;
                    continue;
                }
            };
            let worker = &workers[next_worker % workers.len()];
            next_worker += 1;
            let api = api.clone();
            let closing = closing.clone();
            let begins = (self.role, self.protection);
            let debts = (self.role != ListenerRole::Peer).then(|| self.debts.clone());
            let serving = async move { connection.serve(api, begins, debts, closing).await };
            connections.spawn_on(InlineTask::new(serving), worker);
        }
        drop(self.socket);
        while connections.join_next().await.is_some() {}
    }

    async fn accept(&self) -> io::Result<AcceptedSocket> {
        match &self.socket {
            ListenSocket::Tcp(listener) => {
                let (stream, remote) = listener.accept().await?;
                Ok(AcceptedSocket::tcp(stream.into_std()?, remote))
            }
            ListenSocket::Callbacks(sockets) => {
                let Some(stream) = sockets.lock().await.recv().await else {
                    return std::future::pending().await;
                };
                let remote = stream.peer_addr()?;
                Ok(AcceptedSocket::tcp(stream, remote))
            }
            ListenSocket::Unix { listener, .. } => {
                let (stream, _) = listener.accept().await?;
                Ok(AcceptedSocket::Unix(stream.into_std()?, "@".into()))
            }
        }
    }
}

/// A connection on its way to the worker thread that will serve it.
enum AcceptedSocket {
    Tcp(std::net::TcpStream, Arc<str>),
    Unix(StdUnixStream, Arc<str>),
}

impl AcceptedSocket {
    fn tcp(stream: std::net::TcpStream, remote: SocketAddr) -> AcceptedSocket {
        // A socket for both families shows an IPv4 client as `::ffff:10.0.0.1`.
        let remote = SocketAddr::new(remote.ip().to_canonical(), remote.port());
        AcceptedSocket::Tcp(stream, remote.to_string().into())
    }

    async fn serve(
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
            && let Ok(Err(error)) = timeout(HANDSHAKE_LIMIT, accept_callback(stream)).await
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
        let remote = RemoteClient { address, user: None, secure: false };
        return Some(NegotiatedStream { stream: MaybeTlsStream::Plain(socket), remote, certificate: None });
    }
    match accept::in_time(Box::pin(handshake(socket, api, role))).await.transpose()? {
        Ok(accepted) => Some(NegotiatedStream {
            certificate: accepted.stream.get_ref().1.peer_certificates().and_then(CallerCertificate::of),
            stream: MaybeTlsStream::Tls(Box::new(BatchingTlsStream::new(accepted.stream.into()))),
            remote: RemoteClient { address, user: accepted.user, secure: true },
        }),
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
    NegotiatedStream { stream, remote, certificate }: NegotiatedStream,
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
    message!(ShownCertificate {
        user: printable(&certificate.name),
        address: buckets::address(&remote.address).to_string(),
        key_id: certificate.key_id.clone(),
        authority_id: certificate.issuer().to_owned(),
        not_before_s: certificate.not_before_s,
        not_after_s: certificate.not_after_s,
        is_of_machine: registry.keys.get(&certificate.key_id).is_some_and(|record| record.is_of_machine()),
    })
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        config::{
            Config, LogConfig, LogOutput,
            raw::{Invocation, RawConfig},
        },
        log::{Log, LogLevel},
        telemetry::metrics::Metrics,
    };
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    #[tokio::test]
    async fn a_stale_socket_file_is_replaced_and_nothing_else_is() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("s:1");
        // A closed listener leaves its file, as a killed process does.
        drop(std::os::unix::net::UnixListener::bind(&path).expect("bound"));
        let live = bind_unix(&path).expect("the stale file is replaced");
        assert_eq!(bind_unix(&path).expect_err("someone answers").kind(), io::ErrorKind::AddrInUse);
        drop(live);
        let file = dir.path().join("f");
        fs::write(&file, "data").expect("written");
        assert!(bind_unix(&file).is_err());
        assert_eq!(fs::read(&file).expect("still there"), b"data");
    }

    #[tokio::test]
    async fn a_listener_that_is_full_says_so_once() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("log");
        let outputs = vec![LogOutput::File(file.clone())];
        let log = Log::new(&LogConfig { level: LogLevel::Info, console: false, outputs }).expect("open");
        let _guard = log.install_on_thread();
        let Ok(Invocation::Serve(given)) = RawConfig::read(&[], std::iter::empty()) else {
            panic!("no flags")
        };
        let (config, _) = Config::new(&given).expect("the defaults are served");
        let api = Arc::new(ApiState::new(config, log, Arc::new(Metrics::new(false))));
        let url = "http://127.0.0.1:0".parse::<ListenUrl>().expect("a URL");
        let listener = bind(ListenerRole::Client, &url, false).expect("a port");
        let address = listener.address.clone();
        let closing = watch::Sender::new(false);
        let served = tokio::spawn(listener.serve(api, [Handle::current()].into(), 2, closing.subscribe()));
        let lines = || {
            let text = fs::read_to_string(&file).expect("the log is there");
            text.lines().filter(|line| line.contains("the listener is full")).count()
        };
        let mut connections = Vec::new();
        for _ in 0..2 {
            assert_eq!(lines(), 0, "there is room");
            connections.push(TcpStream::connect(&address).await.expect("it listens"));
        }
        let full = async {
            while lines() == 0 {
                tokio::task::yield_now().await
            }
        };
        timeout(Duration::from_secs(60), full).await.expect("it says so");
        // One connection ends and another one begins, so the listener is full again.
        drop(connections.pop());
        let mut other = TcpStream::connect(&address).await.expect("it listens");
        other.write_all(b"GET /version HTTP/1.1\r\nhost: x\r\n\r\n").await.expect("sent");
        other.read_exact(&mut [0; 9]).await.expect("served");
        assert_eq!(lines(), 1);
        drop((connections, other));
        closing.send_replace(true);
        served.await.expect("it ends");
    }

    #[tokio::test]
    async fn all_addresses_are_those_of_both_families() {
        for text in ["http://0.0.0.0:0", "http://[::]:0"] {
            let url = text.parse::<ListenUrl>().expect("a URL");
            let listener = bind(ListenerRole::Client, &url, false).expect("bound");
            let port = listener.address.rsplit_once(':').expect("a port").1.parse().expect("a number");
            std::net::TcpStream::connect((Ipv4Addr::LOCALHOST, port)).expect("by IPv4");
            let accepted = listener.accept().await.expect("a connection");
            assert!(
                matches!(&accepted, AcceptedSocket::Tcp(_, remote) if remote.starts_with("127.0.0.1:")),
                "{text}"
            );
            if std::net::UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).is_ok() {
                std::net::TcpStream::connect((Ipv6Addr::LOCALHOST, port)).expect("by IPv6");
            }
        }
        let place = |text: &str| text.parse::<ListenUrl>().expect("a URL").place;
        for (a, b, one) in [
            ("http://0.0.0.0:1", "https://[::]:1", true),
            ("http://127.0.0.1:1", "https://127.0.0.1:1", true),
            ("http://0.0.0.0:1", "http://127.0.0.1:1", false),
            ("http://0.0.0.0:0", "http://0.0.0.0:0", false),
            ("unix://a", "unix://a", false),
        ] {
            assert_eq!(is_one_socket(&place(a), &place(b)), one, "{a} {b}");
        }
    }

    // rule: SD-11
    #[tokio::test]
    async fn a_port_in_use_is_told_with_its_address() {
        let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let port = taken.local_addr().expect("bound").port();
        let url = format!("http://127.0.0.1:{port}").parse::<ListenUrl>().expect("a URL");
        let error = bind(ListenerRole::Client, &url, false).err().expect("in use").to_string();
        assert!(
            error.contains(&format!("listen tcp 127.0.0.1:{port}: bind: address already in use")),
            "{error}"
        );
    }
}

// SPDX-License-Identifier: Apache-2.0
//! Listeners: bound before the member starts, and served after.
//!
//! Owns      the listening sockets, and the limit on their connections.
//! Holds     1. an address in use is found before the data directory is touched;
//!           2. a socket file is never removed while a process still answers on it.

mod connection;

pub(crate) use connection::prepare_tcp;

use crate::api::{ApiState, ListenerRole, wait_until_true};
use crate::config::DaemonOptions;
use cairn_host::{
    log::LogThrottle,
    net::{
        inline::InlineTask,
        urls::{ListenAddress, ListenHost, ListenUrl},
    },
};
use cairn_http2::budget::ListenerDebt;
use cairn_member::CallbackQueue;
use connection::AcceptedSocket;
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
    net::{TcpListener, TcpSocket, UnixListener},
    runtime::Handle,
    sync::{Mutex, mpsc, watch},
    task::JoinSet,
    time::Instant,
};
use tracing::{debug, warn};

/// The same as Go's listeners have.
const BACKLOG: u32 = 4096;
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

#[allow(clippy::disallowed_methods, reason = "the listener has ended")]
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
pub fn bind_listeners(options: &DaemonOptions) -> Result<Vec<Listener>, ListenError> {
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

/// Returns the listener for callbacks, which is as strict as the strictest peer port. Returns `None` if another process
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
#[allow(clippy::disallowed_methods, reason = "no member runs yet")]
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        config::{
            DaemonOptions,
            raw::{Invocation, RawConfig},
        },
        telemetry::metrics::Metrics,
    };
    use cairn_host::log::{Log, LogConfig, LogLevel, LogOutput};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::{net::TcpStream, time::timeout};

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
        let (config, _) = DaemonOptions::new(&given).expect("the defaults are served");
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

// SPDX-License-Identifier: Apache-2.0
//! One HTTP/2 connection to a member, and whether the member still answers on it.
//!
//! A member that is silent gets a probe: a call of gRPC's health service, to which any answer will do. A ping would be
//! cheaper, but servers close a connection that pings more often than every few seconds.
//!
//! Owns      the handshake, the task that drives the connection, the count of its streams, pings and probes.
//! Holds     1. a connection exists only once the member has sent its SETTINGS;
//!           2. a connection that has missed a probe takes no new call, and its writes may still end well for a while.
//! Never     chooses a member, or retries a call.

use crate::{
    Dialer, Endpoint, EndpointAddress, EndpointEvent,
    dialer::EndpointReporter,
    error::timed_out,
    link::LinkStats,
    race,
    single_flight::SingleFlight,
    socket::{LastRead, TrackedSocket},
};
use bytes::Bytes;
use h2::{Ping, PingPong, client::SendRequest};
use http::{HeaderValue, Method, Request, Uri, Version, header, uri::PathAndQuery};
use parking_lot::Mutex;
use std::{
    future::{pending, poll_fn},
    io,
    net::SocketAddr,
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    task::Poll,
    time::Duration,
};
use tokio::{
    sync::watch,
    task::AbortHandle,
    time::{Instant, sleep, timeout},
};

/// A member that has been silent this long gets a probe before a write, and while a read waits.
pub(crate) const SILENCE_MAX: Duration = Duration::from_millis(500);
/// A member that sends no byte in this time after a probe has stopped answering.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1500);
/// A probe and a ping get this many round trips beyond their timeout. That covers a lost packet each way.
const PROBE_ROUND_TRIPS: u32 = 4;
/// How often a silent connection with open streams, or with an unanswered call, gets a probe.
const PROBE_INTERVAL: Duration = Duration::from_secs(3);
/// A connection that has missed a probe is closed once it has been silent this long, and for the time that its
/// requests may need. Its writes then fail.
const UNRESPONSIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// The largest HTTP/2 flow-control window. It reserves no memory.
const WINDOW_BYTES_MAX: u32 = (1 << 31) - 1;
/// A connection whose window has room for fewer streams lets them share it.
const INDEPENDENT_STREAMS_MIN: u32 = 32;
const PROBE_PATH: &str = "/grpc.health.v1.Health/Check";
/// An empty gRPC message.
const PROBE_BODY: &[u8] = &[0; 5];

/// The settings of connections.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct ConnectionOptions {
    /// The timeout for the socket connection and the TLS handshake.
    pub dial_timeout: Duration,
    /// The timeout after that for the member's SETTINGS.
    pub handshake_timeout: Duration,
    /// A connection that is silent this long gets a ping. `None` for no pings.
    pub keep_alive_interval: Option<Duration>,
    /// A connection that does not answer its ping in this time is closed.
    pub keep_alive_timeout: Duration,
    /// True for pings also while no stream is open.
    pub keep_alive_while_idle: bool,
    pub stream_window_bytes: u32,
    /// If this is at least 32 windows of a stream, streams that are not read hold up no others: further calls then use
    /// another connection.
    pub connection_window_bytes: u32,
    /// A unary call can be retried until this much of its response has arrived. The channel holds that much.
    pub prefetch_bytes: usize,
    pub frame_bytes_max: u32,
    pub reporter: EndpointReporter,
    /// An endpoint may stand for several members, so a new connection to it may reach a better one.
    pub(crate) is_balanced: bool,
    /// A connection without streams is closed once it has been silent this long.
    pub(crate) idle_timeout: Option<Duration>,
}

impl Default for ConnectionOptions {
    fn default() -> ConnectionOptions {
        ConnectionOptions {
            dial_timeout: Duration::from_secs(5),
            handshake_timeout: Duration::from_secs(5),
            keep_alive_interval: None,
            keep_alive_timeout: Duration::from_secs(20),
            keep_alive_while_idle: false,
            stream_window_bytes: 2 << 20,
            connection_window_bytes: WINDOW_BYTES_MAX,
            prefetch_bytes: 4 << 20,
            frame_bytes_max: 16 << 10,
            reporter: |_, _| {},
            is_balanced: false,
            idle_timeout: None,
        }
    }
}

impl ConnectionOptions {
    /// Returns how many streams can fill their windows at once.
    fn streams_max(&self) -> usize {
        match self.connection_window_bytes / self.stream_window_bytes.max(1) {
            streams @ INDEPENDENT_STREAMS_MIN.. => streams as usize,
            _ => usize::MAX,
        }
    }

    /// Returns options for endpoints that may be load balancers, or names of several members.
    pub fn with_balanced_endpoints(self) -> ConnectionOptions {
        ConnectionOptions { is_balanced: true, ..self }
    }
}

/// An open connection. A task of its own drives it until this value is dropped.
pub struct Connection {
    shared: Arc<ConnectionState>,
    task: AbortHandle,
    streams_max: usize,
    opened_at: Instant,
}

struct ConnectionState {
    endpoint: Endpoint,
    reporter: EndpointReporter,
    origin: Uri,
    sender: SendRequest<Bytes>,
    last_read: LastRead,
    last_request: Mutex<Option<Instant>>,
    link: LinkStats,
    streams: AtomicUsize,
    /// True once the connection takes no new call.
    retired: AtomicBool,
    /// True if calls could go to another member. Only then is a probe of any use.
    has_alternative: AtomicBool,
    probing: SingleFlight<()>,
    unresponsive: watch::Sender<bool>,
}

type Driver = h2::client::Connection<TrackedSocket, Bytes>;

impl Connection {
    /// Connects to the first address of `endpoint` that sends its SETTINGS.
    ///
    /// # Errors
    /// If none does.
    pub async fn open(
        endpoint: &Endpoint,
        dialer: Arc<dyn Dialer>,
        options: ConnectionOptions,
    ) -> io::Result<Connection> {
        Connection::open_on(LinkStats::default(), endpoint, dialer, options).await
    }

    /// Like [`Connection::open`], and records its measurements in `link`.
    pub(crate) async fn open_on(
        link: LinkStats,
        endpoint: &Endpoint,
        dialer: Arc<dyn Dialer>,
        options: ConnectionOptions,
    ) -> io::Result<Connection> {
        let mut addresses =
            timeout(options.dial_timeout, addresses(endpoint)).await.map_err(|_| timed_out())?;
        if options.is_balanced {
            fastrand::shuffle(&mut addresses);
        }
        let attempts: Vec<_> = addresses
            .into_iter()
            .map(|address| handshake(endpoint, address, &*dialer, &options, &link))
            .collect();
        let (sender, mut driver, last_read) = race::first_ok(attempts).await.map_err(|errors| {
            errors.into_iter().min_by_key(is_connection_refused).expect("each attempt has an error")
        })?;
        let scheme = if dialer.uses_tls(endpoint) { "https" } else { "http" };
        let origin = format!("{scheme}://{}", endpoint.authority()).parse();
        let shared = Arc::new(ConnectionState {
            origin: origin.unwrap_or_else(|_| Uri::from_static("http://localhost")),
            endpoint: endpoint.clone(),
            reporter: options.reporter,
            sender,
            last_read,
            last_request: Mutex::new(None),
            link,
            streams: AtomicUsize::new(0),
            retired: AtomicBool::new(false),
            has_alternative: AtomicBool::new(false),
            probing: SingleFlight::default(),
            unresponsive: watch::Sender::new(false),
        });
        let pings = driver.ping_pong().expect("nothing else has taken it");
        let task = tokio::spawn(shared.clone().drive(driver, pings, options)).abort_handle();
        Ok(Connection { shared, task, streams_max: options.streams_max(), opened_at: Instant::now() })
    }

    /// Returns a handle for raw requests. A load generator uses it, because it must neither repeat nor move a call.
    pub fn sender(&self) -> SendRequest<Bytes> {
        self.shared.sender.clone()
    }

    /// Returns the head of a call.
    pub fn request(&self, path: PathAndQuery) -> Request<()> {
        *self.shared.last_request.lock() = Some(Instant::now());
        self.shared.request(path)
    }

    /// Returns whether a wait that began at `start` has seen no progress for `limit`, by the rules of
    /// [`Channel::idle_timeout`](crate::Channel::idle_timeout).
    pub fn is_idle(&self, start: std::time::Instant, limit: Duration) -> bool {
        self.shared.link.idle_deadline(start.into(), limit) <= Instant::now()
    }

    pub(crate) fn link(&self) -> &LinkStats {
        &self.shared.link
    }

    pub(crate) fn age(&self) -> Duration {
        self.opened_at.elapsed()
    }

    pub(crate) fn is_retired(&self) -> bool {
        // The task also ends with its runtime.
        self.shared.retired.load(Relaxed) || self.task.is_finished()
    }

    pub(crate) fn streams(&self) -> usize {
        self.shared.streams.load(Relaxed)
    }

    /// Returns whether a call would be sent at once. The last stream is left for a probe.
    pub(crate) fn has_free_stream(&self) -> bool {
        let streams_max = self.shared.sender.current_max_send_streams().min(self.streams_max);
        self.streams() < streams_max.saturating_sub(1).max(1)
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Returns true for the error that says least: nothing listens at this one of several addresses.
pub(crate) fn is_connection_refused(error: &io::Error) -> bool {
    use io::ErrorKind::{AddrNotAvailable, ConnectionRefused, NetworkUnreachable};
    matches!(error.kind(), ConnectionRefused | AddrNotAvailable | NetworkUnreachable)
}

/// Returns the addresses of a name that has several. In every other case the dialer resolves the endpoint.
async fn addresses(endpoint: &Endpoint) -> Vec<Option<SocketAddr>> {
    if let EndpointAddress::Tcp(authority) = endpoint.address()
        && let Ok(found) = race::resolve(authority).await
        && found.len() > 1
    {
        return found.into_iter().map(Some).collect();
    }
    vec![None]
}

async fn handshake(
    endpoint: &Endpoint,
    address: Option<SocketAddr>,
    dialer: &dyn Dialer,
    options: &ConnectionOptions,
    link: &LinkStats,
) -> io::Result<(SendRequest<Bytes>, Driver, LastRead)> {
    let start = Instant::now();
    let io = timeout(options.dial_timeout, dialer.dial(endpoint, address, "h2"))
        .await
        .map_err(|_| timed_out())??;
    link.record_setup(start.elapsed());
    let (socket, last_read) = TrackedSocket::new(io, link.clone());
    let mut builder = h2::client::Builder::new();
    builder
        .initial_window_size(options.stream_window_bytes)
        .initial_connection_window_size(options.connection_window_bytes)
        .max_frame_size(options.frame_bytes_max)
        .enable_push(false)
        // Late frames of cancelled calls count as errors of the member. They must not end the other calls.
        .max_local_error_reset_streams(None)
        // The member's SETTINGS raise this limit, which shows that they have arrived.
        .initial_max_send_streams(0);
    let settled = async {
        let (sender, mut driver) = builder.handshake(socket).await.map_err(io::Error::other)?;
        poll_fn(|cx| match Pin::new(&mut driver).poll(cx) {
            Poll::Ready(Ok(())) => Poll::Ready(Err(io::Error::other("closed without an answer"))),
            Poll::Ready(Err(error)) => Poll::Ready(Err(io::Error::other(error))),
            Poll::Pending if driver.max_concurrent_send_streams() > 0 => Poll::Ready(Ok(())),
            Poll::Pending => Poll::Pending,
        })
        .await?;
        link.record_setup(start.elapsed());
        Ok((sender, driver, last_read))
    };
    timeout(options.handshake_timeout, settled).await.map_err(|_| timed_out())?
}

impl ConnectionState {
    async fn drive(self: Arc<Self>, driver: Driver, pings: PingPong, options: ConnectionOptions) {
        tokio::select! {
            biased;
            // Each call gets the connection's error as its own.
            _ = driver => {}
            () = self.keep_alive(pings, options) => {}
            () = self.probe_open_streams() => {}
            () = self.until_idle(options.idle_timeout) => {}
        }
        self.retired.store(true, Relaxed);
    }

    async fn until_idle(&self, idle_timeout: Option<Duration>) {
        let Some(idle_timeout) = idle_timeout else { return pending().await };
        while self.streams.load(Relaxed) > 0 || self.last_read.get().elapsed() < idle_timeout {
            sleep(PROBE_INTERVAL).await;
        }
    }

    /// Returns when a ping has got no answer.
    async fn keep_alive(&self, mut pings: PingPong, options: ConnectionOptions) {
        let Some(interval) = options.keep_alive_interval else { return pending().await };
        let mut pause = interval;
        loop {
            sleep(pause).await;
            let last_read = self.last_read.get();
            pause = interval.saturating_sub(last_read.elapsed());
            if !pause.is_zero() {
                continue;
            }
            pause = interval;
            if options.keep_alive_while_idle || self.is_awaited() {
                // A ping waits behind the requests that are on their way.
                let limit = options.keep_alive_timeout + self.probe_allowance() + self.link.sending_time();
                if !self.answers_ping(&mut pings, limit).await {
                    return;
                }
            }
        }
    }

    /// Waits for as long as other bytes arrive, because no second ping can leave before this one is answered.
    async fn answers_ping(&self, pings: &mut PingPong, silence_max: Duration) -> bool {
        let mut pong = pin!(pings.ping(Ping::opaque()));
        loop {
            let last_read = self.last_read.get();
            match timeout(silence_max, &mut pong).await {
                Ok(pong) => return pong.is_ok(),
                Err(_) if self.last_read.get() == last_read => return false,
                Err(_) => {}
            }
        }
    }

    /// Returns true if a stream is open, or if nothing has arrived since a call whose caller has given up.
    fn is_awaited(&self) -> bool {
        self.streams.load(Relaxed) > 0 || *self.last_request.lock() > Some(self.last_read.get())
    }

    /// Returns when the member has missed a probe, and has stayed silent.
    async fn probe_open_streams(self: &Arc<Self>) {
        loop {
            sleep(PROBE_INTERVAL).await;
            if self.is_awaited()
                && !self.is_responsive().await
                && self.last_read.get().elapsed() >= UNRESPONSIVE_TIMEOUT + self.link.sending_time()
            {
                return;
            }
        }
    }

    fn probe_allowance(&self) -> Duration {
        PROBE_ROUND_TRIPS * self.link.round_trip()
    }

    /// Probes a member that has been silent. Callers that come meanwhile share the result.
    async fn is_responsive(self: &Arc<Self>) -> bool {
        let is_settled = !self.has_alternative.load(Relaxed)
            || *self.unresponsive.borrow()
            || self.last_read.get().elapsed() < SILENCE_MAX + self.link.round_trip()
            // Without a free stream the probe would not leave.
            || self.streams.load(Relaxed) >= self.sender.current_max_send_streams();
        if !is_settled {
            let (probe, _) = self.probing.join(|| Box::pin(self.clone().retire_unless_it_answers()));
            probe.await;
        }
        !*self.unresponsive.borrow()
    }

    async fn retire_unless_it_answers(self: Arc<Self>) {
        let last_read = self.last_read.get();
        let answer = timeout(PROBE_TIMEOUT + self.probe_allowance(), self.probe()).await;
        if answer.is_err() && self.last_read.get() == last_read {
            self.retired.store(true, Relaxed);
            self.unresponsive.send_replace(true);
            (self.reporter)(&self.endpoint, EndpointEvent::Failed(&timed_out()));
        }
    }

    async fn probe(&self) -> Result<(), h2::Error> {
        let request = self.request(PathAndQuery::from_static(PROBE_PATH));
        let (response, mut body) = self.sender.clone().send_request(request, false)?;
        body.send_data(Bytes::from_static(PROBE_BODY), true)?;
        // Without its trailers the member would count the call as cancelled.
        let mut response = response.await?.into_body();
        while response.data().await.transpose()?.is_some() {}
        response.trailers().await.map(drop)
    }

    fn request(&self, path: PathAndQuery) -> Request<()> {
        let mut uri = self.origin.clone().into_parts();
        uri.path_and_query = Some(path);
        let mut request = Request::new(());
        *request.method_mut() = Method::POST;
        *request.version_mut() = Version::HTTP_2;
        *request.uri_mut() = Uri::from_parts(uri).expect("the origin has a scheme and an authority");
        request.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        request.headers_mut().insert(header::TE, HeaderValue::from_static("trailers"));
        request
    }
}

/// A permit for one stream of a connection. It keeps the connection open.
pub(crate) struct StreamPermit(Arc<Connection>);

impl StreamPermit {
    pub(crate) fn new(connection: Arc<Connection>, has_alternative: bool) -> StreamPermit {
        connection.shared.streams.fetch_add(1, Relaxed);
        connection.shared.has_alternative.store(has_alternative, Relaxed);
        StreamPermit(connection)
    }

    pub(crate) fn connection(&self) -> &Connection {
        &self.0
    }

    pub(crate) fn endpoint(&self) -> &Endpoint {
        &self.0.shared.endpoint
    }

    /// Keeps new calls from the connection.
    pub(crate) fn retire(&self) {
        self.0.shared.retired.store(true, Relaxed);
    }

    /// Returns false if the member is silent and misses a probe.
    pub(crate) async fn is_responsive(&self) -> bool {
        self.0.shared.is_responsive().await
    }

    /// Returns a future that ends once the member has missed a probe.
    pub(crate) fn unresponsive(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut unresponsive = self.0.shared.unresponsive.subscribe();
        async move {
            // An error means that the connection is gone, which counts too.
            unresponsive.wait_for(|is_so| *is_so).await.ok();
        }
    }
}

impl Drop for StreamPermit {
    fn drop(&mut self) {
        self.0.shared.streams.fetch_sub(1, Relaxed);
    }
}

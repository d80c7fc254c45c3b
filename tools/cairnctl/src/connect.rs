// SPDX-License-Identifier: Apache-2.0
//! The way to a member: which of the endpoints answers, under TLS or not, and as which user.
//!
//! Owns      the connection of a command.
//! Holds     1. endpoints are tried in the order in which they are named, each for `--dial-timeout`;
//!           2. a password or a token is sent only to the endpoints that the user names, and to their cluster's
//!              members;
//!           3. each new connection uses the certificates that are in the files then.
//! Never     decides to repeat a write that a member may have executed.

mod greeting;
pub mod srv;
mod tls;

use crate::{
    failure::{Code, Failure, Outcome, root_cause},
    flags::Values,
    program::stands_in,
    prompt,
};
use cairn_proto::{
    errors,
    etcdserverpb::{
        AuthenticateRequest, RangeRequest, ResponseHeader, auth_client::AuthClient,
        cluster_client::ClusterClient, kv_client::KvClient, lease_client::LeaseClient,
        maintenance_client::MaintenanceClient, watch_client::WatchClient,
    },
    v3electionpb::election_client::ElectionClient,
    v3lockpb::lock_client::LockClient,
};
use greeting::GreetedSocket;
use http_body_util::{BodyExt as _, Limited};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use std::{future::Future, io, path::PathBuf, sync::Arc, time::Duration};
use tokio::{
    net::{TcpStream, UnixStream},
    sync::mpsc,
    time::{Instant, sleep, timeout, timeout_at},
};
use tokio_rustls::TlsConnector;
use tonic::{
    Request, Status,
    metadata::{Ascii, MetadataValue},
    service::{Interceptor, interceptor::InterceptedService},
    transport::{Channel, Endpoint as Dialled, Uri},
};

/// The version of the API that this client announces to members.
const API_VERSION: &str = "3.7";
/// h2 ends a connection that has more unread small frames than its window allows for. With this window, a watch that
/// is not read for a while fills its own window first, and the member waits.
const CONNECTION_WINDOW_BYTES: u32 = 64 << 20;
/// The lowest key that can exist.
pub const FIRST_KEY: &[u8] = &[0];
/// How long a member may be silent while it reads its whole store.
pub const PATIENCE: Duration = Duration::from_secs(600);
/// The pause before a member is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How long a new connection waits to hear whether the member refuses it.
const GREETING_TIMEOUT: Duration = Duration::from_millis(500);
/// Servers close a connection that pings more often. etcd's client has the same floor.
const PING_PAUSE_MIN: Duration = Duration::from_secs(10);
const REQUEST_BYTES_DEFAULT: usize = 2 << 20;
const METRICS_BYTES_MAX: usize = 64 << 20;

/// The global flags that count for one cluster only, where a command talks to two.
pub const ACCESS_FLAGS: [&str; 9] = [
    "discovery-srv",
    "user",
    "password",
    "auth-jwt-token",
    "cacert",
    "cert",
    "key",
    "insecure-transport",
    "insecure-skip-tls-verify",
];

/// An endpoint as it is written.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Endpoint {
    pub name: String,
    address: Address,
    secure: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Address {
    /// `HOST:PORT`.
    Tcp(String),
    Unix(PathBuf),
}

impl Endpoint {
    pub fn parse(name: &str) -> Endpoint {
        let socket = name.split_once(':').filter(|(scheme, _)| matches!(*scheme, "unix" | "unixs"));
        let (scheme, rest) = name.split_once("://").or(socket).unwrap_or(("", name));
        let secure = matches!(scheme, "https" | "unixs");
        let address = match scheme {
            "unix" | "unixs" => Address::Unix(PathBuf::from(rest)),
            _ => Address::Tcp(rest.trim_end_matches('/').to_owned()),
        };
        Endpoint { name: name.to_owned(), address, secure }
    }

    fn authority(&self) -> &str {
        match &self.address {
            Address::Tcp(address) => address,
            Address::Unix(_) => "localhost",
        }
    }

    /// The host that its certificate has to name.
    fn host(&self) -> &str {
        match &self.address {
            Address::Tcp(address) => {
                let host = address.rsplit_once(':').map_or(address.as_str(), |(host, _)| host);
                host.trim_start_matches('[').trim_end_matches(']')
            }
            Address::Unix(_) => "localhost",
        }
    }
}

/// Puts what a member wants to know of a caller into the head of each request.
#[derive(Clone)]
pub struct Head {
    token: Option<MetadataValue<Ascii>>,
    requires_leader: bool,
}

impl Interceptor for Head {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let metadata = request.metadata_mut();
        metadata.insert("client-api-version", MetadataValue::from_static(API_VERSION));
        if let Some(token) = &self.token {
            metadata.insert("token", token.clone());
        }
        if self.requires_leader {
            metadata.insert("hasleader", MetadataValue::from_static("true"));
        }
        Ok(request)
    }
}

type Answer<T> = Result<tonic::Response<T>, Status>;
pub type Caller = InterceptedService<Channel, Head>;

/// A connection to one member.
#[derive(Clone)]
pub struct Client {
    channel: Channel,
    head: Head,
    timeout: Duration,
    /// Makes the next connection, and tries this member last.
    connector: Arc<Connector>,
}

/// A client of a service.
macro_rules! service {
    ($($name:ident: $client:ident,)*) => {
        $(pub fn $name(&self) -> $client<Caller> {
            $client::with_interceptor(self.channel.clone(), self.head.clone())
                .max_encoding_message_size(self.connector.request_bytes_max)
                .max_decoding_message_size(self.connector.answer_bytes_max)
        })*
    };
}

impl Client {
    service! {
        kv: KvClient,
        watch: WatchClient,
        lease: LeaseClient,
        cluster: ClusterClient,
        maintenance: MaintenanceClient,
        auth: AuthClient,
        lock: LockClient,
        election: ElectionClient,
    }

    /// A client for methods that have no generated one.
    pub fn grpc(&self) -> tonic::client::Grpc<Caller> {
        tonic::client::Grpc::new(InterceptedService::new(self.channel.clone(), self.head.clone()))
    }

    /// The same, for requests that read a whole store.
    pub fn patient(&self) -> Client {
        Client { timeout: self.timeout.max(PATIENCE), ..self.clone() }
    }

    /// Returns the header of a linearizable read. The member has then applied everything that was acknowledged.
    ///
    /// # Errors
    /// If the member has no quorum.
    pub async fn now(&self) -> Outcome<ResponseHeader> {
        self.read_at(FIRST_KEY, 0).await
    }

    /// Makes the cheapest linearizable read at a revision.
    ///
    /// # Errors
    /// Also if the revision is compacted.
    pub async fn read_at(&self, key: &[u8], revision: i64) -> Outcome<ResponseHeader> {
        let request =
            RangeRequest { key: key.to_vec().into(), revision, count_only: true, ..Default::default() };
        Ok(self.soon(self.kv().range(request)).await?.header.unwrap_or_default())
    }

    /// The same, whose streams end when the member has had no leader for long.
    pub fn requiring_leader(&self) -> Client {
        Client { head: Head { requires_leader: true, ..self.head.clone() }, ..self.clone() }
    }

    /// Connects to another member of the cluster with this client's token. A learner takes no login of its own.
    ///
    /// # Errors
    /// If it does not answer in time.
    pub async fn redirected_to(&self, endpoint: &Endpoint) -> Outcome<Client> {
        Ok(Client { channel: self.connector.channel(endpoint).await?, ..self.clone() })
    }

    /// Waits for an answer for `--command-timeout` (GF-7).
    ///
    /// # Errors
    /// The member's refusal, or that it took too long.
    pub async fn soon<T>(
        &self,
        answer: impl Future<Output = Result<tonic::Response<T>, Status>>,
    ) -> Outcome<T> {
        match timeout(self.timeout, answer).await {
            Ok(answer) => Ok(answer?.into_inner()),
            Err(_) => Err(Failure::deadline()),
        }
    }

    /// Connects and logs in again after a failure that may pass. It waits up to [`PATIENCE`] for any endpoint.
    pub async fn renew(&mut self) -> Outcome {
        sleep(RETRY_PAUSE).await;
        let fresh = self.connector.wait_for(PATIENCE).await?;
        (self.channel, self.head.token, self.connector) = (fresh.channel, fresh.head.token, fresh.connector);
        Ok(())
    }

    /// Sends a request that may be repeated. If a member cannot serve it, the next gets it, until `--command-timeout`.
    pub async fn read<T>(&self, ask: impl AsyncFn(&Client) -> Answer<T>) -> Outcome<T> {
        self.insist(|status| status.code() == tonic::Code::Unavailable, ask).await
    }

    /// Like [`Client::change`], for a request whose size the user chooses.
    pub async fn write<T>(&self, bytes: usize, ask: impl AsyncFn(&Client) -> Answer<T>) -> Outcome<T> {
        let most = self.connector.request_bytes_max;
        if bytes > most {
            let why = format!("trying to send message larger than max ({bytes} vs. {most})");
            return Err(Status::resource_exhausted(why).into());
        }
        self.change(ask).await
    }

    /// Sends a write. It repeats only one that was refused: by a learner, or because the users changed meanwhile.
    pub async fn change<T>(&self, ask: impl AsyncFn(&Client) -> Answer<T>) -> Outcome<T> {
        self.insist(|_| false, ask).await
    }

    async fn insist<T>(
        &self,
        may_pass: fn(&Status) -> bool,
        ask: impl AsyncFn(&Client) -> Answer<T>,
    ) -> Outcome<T> {
        let again = |status: &Status| match status.message() {
            text if text == errors::NOT_SUPPORTED_FOR_LEARNER.text => self.connector.endpoints.len() > 1,
            text if text == errors::AUTH_OLD_REVISION.text => {
                !matches!(self.connector.login, Login::Token(_))
            }
            _ => may_pass(status),
        };
        let mut client = self.clone();
        let tries = async {
            loop {
                match ask(&client).await {
                    Err(status) if again(&status) => client.renew().await?,
                    answer => return Ok(answer?.into_inner()),
                }
            }
        };
        timeout(self.timeout, tries).await.unwrap_or_else(|_| Err(Failure::deadline()))
    }
}

/// How to reach members: what the global flags say.
#[derive(Clone)]
pub struct Connector {
    pub endpoints: Vec<Endpoint>,
    dial_timeout: Duration,
    timeout: Duration,
    tls: Option<Arc<tls::Credentials>>,
    /// TLS also where the endpoint does not say so.
    always_secure: bool,
    /// The name that every certificate must have, in place of its endpoint's host.
    server_name: Option<String>,
    /// Zero for no pings.
    ping_pause: Duration,
    ping_timeout: Duration,
    request_bytes_max: usize,
    answer_bytes_max: usize,
    debug: bool,
    login: Login,
}

#[derive(Clone)]
enum Login {
    Nobody,
    Token(String),
    User { name: String, password: String },
}

impl Connector {
    /// # Errors
    /// If a file of certificates cannot be used.
    pub fn new(values: &Values) -> Outcome<Connector> {
        let endpoints: Vec<Endpoint> =
            values.list("endpoints").iter().map(|name| Endpoint::parse(name)).collect();
        let limit = |name: &str| usize::try_from(values.number(name)).ok().filter(|bytes| *bytes > 0);
        let (send, receive) = (limit("max-request-bytes"), limit("max-recv-bytes"));
        if let Some((send, receive)) = send.zip(receive).filter(|(send, receive)| send > receive) {
            let why = format!(
                "gRPC message recv limit ({receive} bytes) must be greater than send limit ({send} bytes)"
            );
            return Err(Failure::new(Code::BadConnection, why));
        }
        let server_name = values.given("discovery-srv").filter(|_| !values.switch("insecure-discovery"));
        let always_secure = !values.switch("insecure-transport")
            || values.switch("insecure-skip-tls-verify")
            || server_name.is_some()
            || ["cert", "key", "cacert"].iter().any(|name| values.is_set(name));
        let tls = if always_secure || endpoints.iter().any(|endpoint| endpoint.secure) {
            Some(Arc::new(tls::Credentials::load(values)?))
        } else {
            None
        };
        Ok(Connector {
            endpoints,
            dial_timeout: Some(values.duration("dial-timeout"))
                .filter(|time| !time.is_zero())
                .unwrap_or(PATIENCE),
            timeout: values.duration("command-timeout"),
            tls,
            always_secure,
            server_name,
            ping_pause: values.duration("keepalive-time"),
            ping_timeout: values.duration("keepalive-timeout"),
            request_bytes_max: send.unwrap_or(REQUEST_BYTES_DEFAULT),
            answer_bytes_max: receive.unwrap_or(usize::MAX),
            debug: values.switch("debug"),
            login: login(values)?,
        })
    }

    /// Logs in as `other` does, unless this one has its own user or token.
    pub fn or_login_of(mut self, other: &Connector) -> Connector {
        if matches!(self.login, Login::Nobody) {
            self.login = other.login.clone();
        }
        self
    }

    /// Makes the next endpoint the first that is tried.
    pub fn rotate(&mut self) {
        let by = self.endpoints.len().min(1);
        self.endpoints.rotate_left(by);
    }

    /// A connection to the first endpoint that answers.
    ///
    /// # Errors
    /// If none does.
    pub async fn connect(&self) -> Outcome<Client> {
        // A person learns at once that nobody listens. Scripts for `etcdctl` need a wait for a member that starts.
        match self.login {
            _ if !stands_in() => self.log_in(self.first_that_answers().await?).await,
            Login::User { .. } => {
                self.wait_for(self.dial_timeout).await.map_err(|why| why.with_code(Code::BadConnection))
            }
            _ => self.wait_for(self.timeout).await,
        }
    }

    /// A connection to one endpoint.
    ///
    /// # Errors
    /// If it does not answer in time, or refuses the user.
    pub async fn connect_to(&self, endpoint: &Endpoint) -> Outcome<Client> {
        let alone = Connector { endpoints: vec![endpoint.clone()], ..self.clone() };
        alone.connect().await
    }

    /// Fetches `/metrics` from the first endpoint.
    pub async fn metrics(&self) -> Result<String, Box<dyn std::error::Error + Send + Sync>> {
        let endpoint = self.endpoints.first().ok_or("no endpoint is named")?;
        let tls = self.tls_for(endpoint).map(|tls| Tls { http2: false, ..tls });
        let fetch = async {
            let (mut sender, connection) =
                hyper::client::conn::http1::handshake(TokioIo::new(dial(endpoint.clone(), tls).await?))
                    .await?;
            tokio::spawn(connection);
            let request =
                hyper::Request::get("/metrics").header("host", endpoint.authority()).body(String::new())?;
            Limited::new(sender.send_request(request).await?, METRICS_BYTES_MAX).collect().await
        };
        Ok(String::from_utf8(timeout(self.timeout, fetch).await??.to_bytes().into())?)
    }

    async fn wait_for(&self, patience: Duration) -> Outcome<Client> {
        let (end, mut last) = (Instant::now() + patience, Failure::deadline());
        let attempt = async || self.log_in(self.first_that_answers().await?).await;
        while Instant::now() < end
            && let Ok(tried) = timeout_at(end, attempt()).await
        {
            match tried {
                Err(failure) if failure.transient => last = failure,
                other => return other,
            }
            sleep(RETRY_PAUSE).await;
        }
        Err(last.unreachable())
    }

    async fn first_that_answers(&self) -> Outcome<Client> {
        let mut last = Failure::new(Code::BadConnection, "no endpoint is named: give --endpoints");
        let mut next = self.clone();
        for endpoint in &self.endpoints {
            next.rotate();
            let channel = self.channel(endpoint).await;
            if self.debug {
                eprintln!(
                    "{}",
                    channel
                        .as_ref()
                        .map_or_else(Failure::to_string, |_| format!("connected to {}", endpoint.name))
                );
            }
            let head = Head { token: None, requires_leader: false };
            match channel {
                Ok(channel) => {
                    return Ok(Client { channel, head, timeout: self.timeout, connector: Arc::new(next) });
                }
                Err(failure) => last = failure,
            }
        }
        Err(last)
    }

    fn tls_for(&self, endpoint: &Endpoint) -> Option<Tls> {
        let secure = endpoint.secure || self.always_secure && !endpoint.name.starts_with("http://");
        let name = self.server_name.as_deref().unwrap_or(endpoint.host());
        self.tls.clone().filter(|_| secure).map(|credentials| Tls {
            credentials,
            name: name.to_owned(),
            http2: true,
        })
    }

    async fn channel(&self, endpoint: &Endpoint) -> Outcome<Channel> {
        let (to, tls) = (endpoint.clone(), self.tls_for(endpoint));
        let mut dialled = Dialled::from_static("http://localhost")
            .connect_timeout(self.dial_timeout)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
        if let Ok(origin) =
            format!("{}://{}", if tls.is_some() { "https" } else { "http" }, to.authority()).parse()
        {
            dialled = dialled.origin(origin);
        }
        if !self.ping_pause.is_zero() {
            dialled = dialled
                .http2_keep_alive_interval(self.ping_pause.max(PING_PAUSE_MIN))
                .keep_alive_timeout(self.ping_timeout);
        }
        let (listener, mut greeting) = mpsc::channel(1);
        let dial = tower::service_fn(move |_: Uri| {
            let (socket, listener) = (dial(to.clone(), tls.clone()), listener.clone());
            async move { io::Result::Ok(TokioIo::new(GreetedSocket::new(socket.await?, listener))) }
        });
        let why = match timeout(self.dial_timeout, dialled.connect_with_connector(dial)).await {
            Ok(Ok(channel)) if stands_in() => return Ok(channel),
            Ok(Ok(channel)) => match timeout(GREETING_TIMEOUT, greeting.recv()).await {
                Ok(Some(Err(error))) => error.to_string(),
                _ => return Ok(channel),
            },
            Ok(Err(error)) => root_cause(&error),
            Err(_) => "no answer in time".to_owned(),
        };
        let step = diagnosis(&why).unwrap_or("is the member running?");
        Err(Failure::transient(format!("connect to {}: {why}: {step}", endpoint.name)))
    }

    async fn log_in(&self, client: Client) -> Outcome<Client> {
        let token = match &self.login {
            Login::Nobody => return Ok(client),
            Login::Token(token) => token.clone(),
            Login::User { name, password } => {
                let request = AuthenticateRequest { name: name.clone(), password: password.clone() };
                match client.soon(client.auth().authenticate(request)).await {
                    Ok(answer) => answer.token,
                    // Like etcd's client, ignores the user if the server has authentication off.
                    Err(failure) if failure.text.contains("authentication is not enabled") => {
                        return Ok(client);
                    }
                    Err(failure) => return Err(failure.with_code(Code::BadConnection)),
                }
            }
        };
        let token = token.parse().map_err(|_| Failure::new(Code::Error, "the token can be in no header"))?;
        Ok(Client { head: Head { token: Some(token), requires_leader: false }, ..client })
    }
}

/// Says what to do about a connection that failed for this reason. The first row that fits counts.
pub fn diagnosis(why: &str) -> Option<&'static str> {
    let steps = [
        ("alert: CertificateRequired", "the member wants a client certificate: give --cert and --key"),
        ("alert: CertificateExpired", "the certificate of --cert has ended or not begun: renew it"),
        ("alert: CertificateRevoked", "the certificate of --cert is revoked: issue a new one"),
        ("alert: UnknownCA", "the member does not trust the authority of --cert"),
        ("alert: DecryptError", "the member does not trust the authority of --cert"),
        ("alert: ProtocolVersion", "the member speaks neither TLS 1.2 nor 1.3"),
        ("received fatal alert", "the member refuses --cert, perhaps as revoked: see its log"),
        ("UnknownIssuer", "name the server's authority with --cacert"),
        ("BadSignature", "another authority of the same name signed it: check --cacert"),
        ("not valid for name", "use a name or address that the server's certificate has"),
        ("certificate expired", "renew the server's certificate, or check this machine's clock"),
        ("certificate not valid yet", "check the clocks of this machine and of the issuer"),
        ("invalid peer certificate", "check the server's certificate and --cacert"),
        ("InvalidContentType", "the member does not speak TLS there: use http://"),
        ("tls handshake eof", "the member closed the handshake: if it has no TLS there, use http://"),
        ("speaks TLS there", "use https://"),
        ("closed without an answer", "if the member speaks TLS there, use https://"),
        ("failed to lookup", "check the host's name in --endpoints"),
        ("invalid socket address", "write the endpoint as HOST:PORT"),
    ];
    steps.into_iter().find(|(words, _)| why.contains(words)).map(|(_, step)| step)
}

/// GF-4.
fn login(values: &Values) -> Outcome<Login> {
    if values.given("auth-jwt-token").is_some() {
        return Ok(Login::Token(values.text("auth-jwt-token").to_owned()));
    }
    let user = values.text("user");
    if user.is_empty() {
        return Ok(Login::Nobody);
    }
    let (name, password) = if values.given("password").is_some() {
        (user, values.text("password").to_owned())
    } else if let Some((name, password)) = user.split_once(':') {
        (name, password.to_owned())
    } else {
        (user, prompt::password("Password: ")?)
    };
    Ok(Login::User { name: name.to_owned(), password })
}

trait Socket: tokio::io::AsyncRead + tokio::io::AsyncWrite + Send + Unpin {}
impl<S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Send + Unpin> Socket for S {}

#[derive(Clone)]
struct Tls {
    credentials: Arc<tls::Credentials>,
    /// The name that the server's certificate must have.
    name: String,
    http2: bool,
}

async fn dial(to: Endpoint, tls: Option<Tls>) -> io::Result<Box<dyn Socket>> {
    let socket: Box<dyn Socket> = match &to.address {
        Address::Tcp(address) => {
            let stream = TcpStream::connect(address.as_str()).await?;
            stream.set_nodelay(true)?;
            Box::new(stream)
        }
        Address::Unix(path) => Box::new(UnixStream::connect(path).await?),
    };
    let Some(Tls { credentials, name, http2 }) = tls else { return Ok(socket) };
    let mut tls = credentials.current();
    if !http2 {
        Arc::make_mut(&mut tls).alpn_protocols.clear();
    }
    let name = ServerName::try_from(name).map_err(io::Error::other)?;
    Ok(Box::new(TlsConnector::from(tls).connect(name, socket).await?))
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule: GF-1
    #[test]
    fn endpoints_are_read_as_people_write_them() {
        let read = |name: &str| {
            let endpoint = Endpoint::parse(name);
            (endpoint.host().to_owned(), endpoint.secure)
        };
        assert_eq!(read("127.0.0.1:2379"), ("127.0.0.1".into(), false));
        assert_eq!(read("https://m1.example:2379/"), ("m1.example".into(), true));
        assert_eq!(read("http://[::1]:2379"), ("::1".into(), false));
        assert_eq!(read("unix://s.sock:1"), ("localhost".into(), false));
        assert_eq!(Endpoint::parse("unix:///run/s").address, Address::Unix("/run/s".into()));
    }
}

// SPDX-License-Identifier: Apache-2.0
//! The way to a member: which of the endpoints answers, under TLS or not, and as which user.
//!
//! Owns      the connection of a command.
//! Holds     1. endpoints are tried in the order in which they are named, each for `--dial-timeout`;
//!           2. a password or a token is sent only to the endpoints that the user names, and to their cluster's
//!              members.
//! Never     asks a request again: a write could happen twice.

mod tls;

use crate::{
    failure::{Code, Failure, Outcome},
    flags::Values,
    prompt,
};
use cairn_proto::{
    etcdserverpb::{
        AuthenticateRequest, RangeRequest, ResponseHeader, auth_client::AuthClient,
        cluster_client::ClusterClient, kv_client::KvClient, lease_client::LeaseClient,
        maintenance_client::MaintenanceClient, watch_client::WatchClient,
    },
    v3electionpb::election_client::ElectionClient,
    v3lockpb::lock_client::LockClient,
};
use hyper_util::rt::TokioIo;
use rustls::{ClientConfig, pki_types::ServerName};
use std::{future::Future, io, path::PathBuf, sync::Arc, time::Duration};
use tokio::net::{TcpStream, UnixStream};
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
        let (scheme, rest) = name.split_once("://").unwrap_or(("", name));
        let secure = matches!(scheme, "https" | "unixs");
        let address = match scheme {
            "unix" | "unixs" => Address::Unix(PathBuf::from(rest)),
            _ => Address::Tcp(rest.trim_end_matches('/').to_owned()),
        };
        Endpoint { name: name.to_owned(), address, secure }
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

pub type Caller = InterceptedService<Channel, Head>;

/// A connection to one member.
#[derive(Clone)]
pub struct Client {
    channel: Channel,
    head: Head,
    timeout: Duration,
}

/// A client of a service, without etcd's limit on the size of answers.
macro_rules! service {
    ($($name:ident: $client:ident,)*) => {
        $(pub fn $name(&self) -> $client<Caller> {
            $client::with_interceptor(self.channel.clone(), self.head.clone())
                .max_decoding_message_size(usize::MAX)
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

    /// Waits for an answer for `--command-timeout` (GF-7).
    ///
    /// # Errors
    /// The member's refusal, or that it took too long.
    pub async fn soon<T>(
        &self,
        answer: impl Future<Output = Result<tonic::Response<T>, Status>>,
    ) -> Outcome<T> {
        match tokio::time::timeout(self.timeout, answer).await {
            Ok(answer) => Ok(answer?.into_inner()),
            Err(_) => Err(Failure::transient("context deadline exceeded")),
        }
    }
}

/// How to reach members: what the global flags say.
pub struct Connector {
    pub endpoints: Vec<Endpoint>,
    dial_timeout: Duration,
    timeout: Duration,
    tls: Option<Arc<ClientConfig>>,
    /// TLS also where the endpoint does not say so.
    always_secure: bool,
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
        let always_secure = !values.switch("insecure-transport")
            || ["cert", "key", "cacert"].iter().any(|name| values.is_set(name));
        let tls = if always_secure || endpoints.iter().any(|endpoint| endpoint.secure) {
            Some(Arc::new(tls::config(values)?))
        } else {
            None
        };
        Ok(Connector {
            endpoints,
            dial_timeout: values.duration("dial-timeout"),
            timeout: values.duration("command-timeout"),
            tls,
            always_secure,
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
        let mut last = Failure::new(Code::BadConnection, "no endpoint is named: give --endpoints");
        for endpoint in &self.endpoints {
            match self.connect_to(endpoint).await {
                Ok(client) => return Ok(client),
                Err(failure) => last = failure,
            }
        }
        Err(last)
    }

    /// A connection to one endpoint.
    ///
    /// # Errors
    /// If it does not answer in time, or refuses the user.
    pub async fn connect_to(&self, endpoint: &Endpoint) -> Outcome<Client> {
        let tls = if endpoint.secure || self.always_secure { self.tls.clone() } else { None };
        let dialled = Dialled::from_static("http://localhost")
            .connect_timeout(self.dial_timeout)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
        let to = endpoint.clone();
        let dial = tower::service_fn(move |_: Uri| dial(to.clone(), tls.clone()));
        let unreachable = |why: String| {
            let name = &endpoint.name;
            Failure::transient(format!("connect to {name}: {why}: {}", next_step(&why)))
        };
        let connected = tokio::time::timeout(self.dial_timeout, dialled.connect_with_connector(dial)).await;
        let channel = match connected {
            Ok(Ok(channel)) => channel,
            Ok(Err(error)) => return Err(unreachable(root_cause(&error))),
            Err(_) => return Err(unreachable("no answer in time".to_owned())),
        };
        let head = Head { token: None, requires_leader: false };
        let client = Client { channel, head, timeout: self.timeout };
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
                    Err(failure) => return Err(failure),
                }
            }
        };
        let token = token.parse().map_err(|_| Failure::new(Code::Error, "the token can be in no header"))?;
        Ok(Client { head: Head { token: Some(token), requires_leader: false }, ..client })
    }
}

/// Says what to do about a connection that failed for this reason.
fn next_step(why: &str) -> &'static str {
    let steps = [
        ("UnknownIssuer", "name the server's authority with --cacert"),
        ("not valid for name", "use a name or address that the server's certificate has"),
        ("InvalidContentType", "the member does not speak TLS there: use http://"),
        ("failed to lookup", "check the host's name in --endpoints"),
        ("invalid socket address", "write the endpoint as HOST:PORT"),
    ];
    steps.iter().find(|(words, _)| why.contains(words)).map_or("is the member running?", |(_, step)| step)
}

/// The innermost cause of an error, which says what happened.
fn root_cause(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}

/// GF-4.
fn login(values: &Values) -> Outcome<Login> {
    if values.is_set("auth-jwt-token") {
        return Ok(Login::Token(values.text("auth-jwt-token").to_owned()));
    }
    let user = values.text("user");
    if user.is_empty() {
        return Ok(Login::Nobody);
    }
    let (name, password) = if values.is_set("password") {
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

async fn dial(to: Endpoint, tls: Option<Arc<ClientConfig>>) -> io::Result<TokioIo<Box<dyn Socket>>> {
    let socket: Box<dyn Socket> = match &to.address {
        Address::Tcp(address) => {
            let stream = TcpStream::connect(address.as_str()).await?;
            stream.set_nodelay(true)?;
            Box::new(stream)
        }
        Address::Unix(path) => Box::new(UnixStream::connect(path).await?),
    };
    let Some(tls) = tls else { return Ok(TokioIo::new(socket)) };
    let name = ServerName::try_from(to.host().to_owned()).map_err(io::Error::other)?;
    Ok(TokioIo::new(Box::new(TlsConnector::from(tls).connect(name, socket).await?)))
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

// SPDX-License-Identifier: Apache-2.0
//! The connection to a cluster, as the global flags describe it.
//!
//! Owns      the settings of `cairn-client`, and how long a command waits for its first member.
//! Holds     a password or a token is sent only to the endpoints that the user names, and to their cluster's members.

mod client;
pub(crate) mod srv;
mod tls;

pub(crate) use cairn_client::Endpoint;
pub(crate) use client::Client;
pub(crate) use tls::lock_directory_of;

use crate::{
    failure::{Failure, FailureCode, Outcome},
    flags::FlagValues,
    print,
    program::stands_in,
};
use cairn_client::{
    Channel, ConnectionOptions, Credentials, Dialer as _, EndpointEvent, TlsDialer, TransportError, race,
};
use cairn_host::net::one_shot::send_once;
use cairn_proto::{errors, etcdserverpb::AuthenticateRequest};
use client::CallLimits;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::{
    Request, Response,
    body::{Bytes, Incoming},
};
use std::{sync::Arc, time::Duration};
use tls::TlsCredentials;
use tokio::time::timeout;

/// The lowest key that can exist.
pub(crate) const FIRST_KEY: &[u8] = &[0];
/// The idle timeout while a member reads its whole store, and how long a command retries while all members are down.
pub(crate) const LONG_CALL_TIMEOUT: Duration = Duration::from_secs(600);
/// Servers close a connection that pings more often. etcd's client has the same floor.
const PING_INTERVAL_MIN: Duration = Duration::from_secs(10);
const REQUEST_BYTES_DEFAULT: usize = 2 << 20;
const METRICS_BYTES_MAX: usize = 64 << 20;

/// The global flags that count for one cluster only, where a command talks to two.
pub(crate) const ACCESS_FLAGS: [&str; 9] = [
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

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// How to reach members: what the global flags say.
#[derive(Clone)]
pub(crate) struct Connector {
    pub endpoints: Vec<Endpoint>,
    dialer: Arc<TlsDialer>,
    options: ConnectionOptions,
    limits: CallLimits,
    credentials: Credentials,
}

impl Connector {
    /// # Errors
    /// If a certificate file cannot be used.
    pub(crate) fn new(values: &FlagValues) -> Outcome<Connector> {
        let endpoints = Endpoint::list(values.text("endpoints"));
        let limits = limits(values)?;
        let dialer = Arc::new(dialer_from_flags(values, &endpoints)?);
        Ok(Connector {
            endpoints,
            dialer,
            options: options(values),
            limits,
            credentials: credentials(values)?,
        })
    }

    /// Logs in as `other` does, unless this one has its own user or token.
    pub(crate) fn or_login_of(mut self, other: &Connector) -> Connector {
        if !self.has_login() {
            self.credentials = other.credentials.clone();
        }
        self
    }

    /// Returns a connector for members that a command can do without. It leaves one that is silent for `timeout`: at
    /// the dial, at the handshake, or at a call. TLS needs up to three round trips, so the dial gets twice as long.
    pub(crate) fn with_idle_timeout(&self, timeout: Duration) -> Connector {
        let mut connector = self.clone();
        connector.options.dial_timeout = self.options.dial_timeout.min(2 * timeout);
        connector.options.handshake_timeout = timeout;
        connector.limits.timeout = timeout;
        connector.limits.is_timeout_total = false;
        connector
    }

    /// Makes the next endpoint the first that [`Connector::connect_to_one`] tries.
    pub(crate) fn rotate(&mut self) {
        let by = self.endpoints.len().min(1);
        self.endpoints.rotate_left(by);
    }

    /// Returns a client whose calls spread over all endpoints, and wait while none answers.
    ///
    /// # Errors
    /// If none answers now, the cluster refuses the user, or the endpoints belong to different clusters.
    pub(crate) async fn connect(&self) -> Outcome<Client> {
        let channel = self.open(self.endpoints.clone()).await?;
        if !stands_in() {
            channel.check_one_cluster().await.map_err(|status| Failure::arguments(status.message()))?;
        }
        Ok(Client { channel: channel.with_retry_timeout(LONG_CALL_TIMEOUT), limits: self.limits })
    }

    /// Returns a client of one endpoint. Its calls fail when that member does.
    ///
    /// # Errors
    /// If it does not answer in time, or refuses the user.
    pub(crate) async fn connect_to(&self, endpoint: &Endpoint) -> Outcome<Client> {
        Ok(Client { channel: self.open(vec![endpoint.clone()]).await?, limits: self.limits })
    }

    /// Like [`Connector::connect_to`], with the first endpoint that answers. It is for commands whose calls must all
    /// see the same member.
    pub(crate) async fn connect_to_one(&self) -> Outcome<Client> {
        let attempts: Vec<_> = self.endpoints.iter().map(|endpoint| self.connect_to(endpoint)).collect();
        race::first_ok(attempts).await.map_err(|failures| {
            // A member that refuses the user says more than one that is down.
            let failure = failures.into_iter().rev().min_by_key(|failure| failure.transient);
            failure.unwrap_or_else(|| TransportError::NoEndpoint.into())
        })
    }

    /// Fetches `/metrics` from the first endpoint that answers.
    pub(crate) async fn metrics(&self) -> Result<String, BoxError> {
        // Figures from before and after a load must come from the same member, so no endpoint overtakes another.
        let mut page = Err("no endpoint is named".into());
        for endpoint in &self.endpoints {
            if page.is_err() {
                page = self.fetch_metrics(endpoint).await;
            }
        }
        Ok(String::from_utf8(page?)?)
    }

    /// The timeout applies to each step, so that a far member or a long page does not exceed it.
    async fn fetch_metrics(&self, endpoint: &Endpoint) -> Result<Vec<u8>, BoxError> {
        let response = self.send_http(endpoint, Request::get("/metrics").body(Full::default())?).await?;
        let mut body = Limited::new(response, METRICS_BYTES_MAX);
        let mut page = Vec::new();
        while let Some(frame) = timeout(self.limits.timeout, body.frame()).await? {
            page.extend_from_slice(&frame?.into_data().unwrap_or_default());
        }
        Ok(page)
    }

    /// Sends one request over a connection of its own.
    pub(crate) async fn send_http(
        &self,
        endpoint: &Endpoint,
        request: Request<Full<Bytes>>,
    ) -> Result<Response<Incoming>, BoxError> {
        let socket =
            timeout(self.options.dial_timeout, self.dialer.dial(endpoint, None, "http/1.1")).await??;
        Ok(timeout(self.limits.timeout, send_once(socket, endpoint.authority(), request)).await??)
    }

    /// Returns a token for requests over HTTP, unless the certificate names the user or authentication is off.
    pub(crate) async fn token(&self) -> Outcome<Option<String>> {
        let request = match self.credentials.clone() {
            Credentials::Password { user, password } => AuthenticateRequest { name: user, password },
            Credentials::AuthToken(token) => return Ok(Some(token)),
            _ => return Ok(None),
        };
        let client = Connector { credentials: Credentials::None, ..self.clone() }.connect().await?;
        match client.soon(client.auth().authenticate(request)).await {
            Err(failure) if failure.is(errors::AUTH_NOT_ENABLED) => Ok(None),
            response => Ok(Some(response?.token)),
        }
    }

    pub(crate) fn has_login(&self) -> bool {
        !matches!(self.credentials, Credentials::None)
    }

    /// Returns a channel that has a connection and a token.
    async fn open(&self, endpoints: Vec<Endpoint>) -> Outcome<Channel> {
        let channel = Channel::new(endpoints, self.dialer.clone(), self.options);
        let channel = channel.with_credentials(self.credentials.clone());
        let patient = channel.with_retry_timeout(LONG_CALL_TIMEOUT);
        let has_password = matches!(self.credentials, Credentials::Password { .. });
        // A person learns at once that nobody listens. Scripts for `etcdctl` need a wait for a member that starts.
        if stands_in() {
            let (time, code) = match has_password {
                true => (self.options.dial_timeout, FailureCode::BadConnection),
                false => (self.limits.timeout, FailureCode::Error),
            };
            let late =
                |_| channel.last_failure().map_or_else(Failure::deadline, Failure::from).with_code(code);
            timeout(time, patient.connect()).await.map_err(late)??;
        } else {
            channel.connect().await?;
        }
        let logged_in = match self.limits.wait(&channel, patient.log_in()).await {
            Ok(logged_in) => logged_in.map_err(Failure::from),
            Err(_) => Err(Failure::deadline()),
        };
        logged_in.map_err(|failure| {
            failure.with_code(if has_password { FailureCode::BadConnection } else { FailureCode::Error })
        })?;
        Ok(channel)
    }
}

fn limits(values: &FlagValues) -> Outcome<CallLimits> {
    let limit = |name: &str| usize::try_from(values.number(name)).ok().filter(|bytes| *bytes > 0);
    let send = limit("max-request-bytes");
    let receive = limit("max-recv-bytes");
    if let Some((send, receive)) = send.zip(receive).filter(|(send, receive)| send > receive) {
        let reason = format!(
            "gRPC message recv limit ({receive} bytes) must be greater than send limit ({send} bytes)"
        );
        return Err(Failure::new(FailureCode::BadConnection, reason));
    }
    Ok(CallLimits {
        timeout: values.duration("command-timeout"),
        is_timeout_total: values.is_set("command-timeout"),
        request_bytes_max: send.unwrap_or(REQUEST_BYTES_DEFAULT),
        response_bytes_max: receive.unwrap_or(usize::MAX),
    })
}

fn options(values: &FlagValues) -> ConnectionOptions {
    let unless_zero = |name: &str| Some(values.duration(name)).filter(|time| !time.is_zero());
    let mut options = ConnectionOptions::default();
    options.dial_timeout = unless_zero("dial-timeout").unwrap_or(LONG_CALL_TIMEOUT);
    if step_timeout(values).is_some() {
        // The dialer limits the socket and TLS one by one.
        options.dial_timeout *= 2;
    }
    // A member that starts accepts connections before it serves them.
    options.handshake_timeout = options.dial_timeout.max(values.duration("command-timeout"));
    options.keep_alive_interval = unless_zero("keepalive-time").map(|time| time.max(PING_INTERVAL_MIN));
    options.keep_alive_timeout = unless_zero("keepalive-timeout").unwrap_or(options.keep_alive_timeout);
    if values.switch("debug") {
        options.reporter = print_event;
    }
    options
}

/// GF-4.
fn credentials(values: &FlagValues) -> Outcome<Credentials> {
    if let Some(token) = values.explicit("auth-jwt-token") {
        return Ok(Credentials::AuthToken(token));
    }
    let user = values.text("user");
    if user.is_empty() {
        return Ok(Credentials::None);
    }
    let (name, password) = if values.explicit("password").is_some() {
        (user, values.text("password").to_owned())
    } else if let Some((name, password)) = user.split_once(':') {
        (name, password.to_owned())
    } else {
        (user, print::ask_password("Password: ")?)
    };
    Ok(Credentials::Password { user: name.to_owned(), password })
}

/// Returns the time for the socket, and again for TLS: over a far link both together may need more than the default of
/// `--dial-timeout`. `None` if the user has set that flag, which then limits their sum.
fn step_timeout(values: &FlagValues) -> Option<Duration> {
    (!values.is_set("dial-timeout")).then(|| values.duration("dial-timeout"))
}

/// Returns the dialer of a command. Each new connection uses the certificates that are in the files then.
///
/// # Errors
/// If a certificate file cannot be used.
fn dialer_from_flags(values: &FlagValues, endpoints: &[Endpoint]) -> Outcome<TlsDialer> {
    let server_name =
        if values.switch("insecure-discovery") { None } else { values.explicit("discovery-srv") };
    let tls_by_default = !values.switch("insecure-transport")
        || values.switch("insecure-skip-tls-verify")
        || server_name.is_some()
        || ["cert", "key", "cacert"].iter().any(|name| values.is_set(name));
    let needs_tls = tls_by_default || endpoints.iter().any(|endpoint| endpoint.uses_tls(false));
    let credentials = if needs_tls { Some(TlsCredentials::load(values)?) } else { None };
    Ok(TlsDialer {
        tls: credentials.map(|credentials| Box::new(move || credentials.current()) as _),
        requires_tls: false,
        tls_by_default,
        server_name,
        step_timeout: step_timeout(values),
    })
}

fn print_event(endpoint: &Endpoint, event: EndpointEvent<'_>) {
    match event {
        EndpointEvent::Connected => eprintln!("connected to {endpoint}"),
        EndpointEvent::Failed(cause) => eprintln!("connect to {endpoint}: {cause}"),
        _ => {}
    }
}

// SPDX-License-Identifier: Apache-2.0
//! A gRPC client with as little overhead as possible: calls and streams as raw frames, plain or under TLS.
//!
//! Owns      connections, their certificates and tokens, and the headers that all requests of a method share.
//! Holds     a call returns the body of a response whose grpc-status is 0, or says what went wrong.
//! Never     encodes a message, measures, or tries again. So it takes only the connections of `cairn-client`.

use std::fmt;
use std::future::poll_fn;
use std::str::FromStr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use cairn_client::{ConnectionOptions, TlsDialer};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::header::AUTHORIZATION;
use http::uri::{Authority, PathAndQuery};
use http::{HeaderMap, HeaderValue, Request};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};

use crate::error::{BenchError, CallError, ErrorContext as _, Result};
use crate::request::GRPC_HEAD_BYTES;

const WINDOW_BYTES: u32 = 16 << 20;
/// Large, so that a response of many pairs needs few frames.
const FRAME_BYTES_MAX: u32 = 1 << 20;

/// The address of a server, `http://HOST:PORT` or `HOST:PORT`, and what a client needs to get in.
#[derive(Clone, Debug)]
pub(crate) struct Endpoint {
    authority: String,
    port: u16,
    tls: Option<Arc<ClientConfig>>,
    token: Option<HeaderValue>,
}

impl Endpoint {
    pub(crate) fn local(port: u16) -> Endpoint {
        Endpoint { authority: format!("127.0.0.1:{port}"), port, tls: None, token: None }
    }

    /// Returns the same endpoint under TLS. The server must have a certificate from one of `cas`. The cipher suites
    /// are offered in the order of Go clients, short keys first, and include TLS 1.2, the newest version of etcd 3.5.
    pub(crate) fn with_tls(
        self,
        cas: Vec<CertificateDer<'static>>,
        identity: Option<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)>,
    ) -> Result<Endpoint> {
        let mut roots = RootCertStore::empty();
        cas.into_iter().try_for_each(|ca| roots.add(ca)).context(&self)?;
        let suites = [
            aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256,
            aws_lc_rs::cipher_suite::TLS13_AES_256_GCM_SHA384,
            aws_lc_rs::cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
            aws_lc_rs::cipher_suite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
            aws_lc_rs::cipher_suite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
        ];
        let provider = CryptoProvider { cipher_suites: suites.to_vec(), ..aws_lc_rs::default_provider() };
        let versions =
            ClientConfig::builder_with_provider(Arc::new(provider)).with_safe_default_protocol_versions();
        let builder = versions.context(&self)?.with_root_certificates(roots);
        let mut config = match identity {
            Some((chain, key)) => {
                builder.with_client_auth_cert(chain, key).context("the client certificate and its key")?
            }
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Endpoint { tls: Some(Arc::new(config)), ..self })
    }

    /// Returns the same endpoint with a token in each request.
    pub(crate) fn with_token(self, token: &str) -> Result<Endpoint> {
        let token = HeaderValue::from_str(token).context(format_args!("{self}: its token"))?;
        Ok(Endpoint { token: Some(token), ..self })
    }

    pub(crate) fn port(&self) -> u16 {
        self.port
    }

    fn scheme(&self) -> &'static str {
        if self.tls.is_some() { "https" } else { "http" }
    }

    fn dialer(&self) -> TlsDialer {
        let tls = self.tls.clone().map(|config| Box::new(move || Arc::clone(&config)) as _);
        TlsDialer { tls, tls_by_default: true, ..TlsDialer::default() }
    }
}

impl FromStr for Endpoint {
    type Err = BenchError;

    fn from_str(text: &str) -> Result<Endpoint> {
        let endpoint = cairn_client::Endpoint::new(text);
        if endpoint.uses_tls(false) {
            return Err(BenchError::TlsEndpoint);
        }
        let authority: Authority = endpoint.authority().parse().context("not an address")?;
        let port = authority.port_u16().ok_or(BenchError::EndpointWithoutPort)?;
        Ok(Endpoint { authority: authority.to_string(), port, tls: None, token: None })
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", self.scheme(), self.authority)
    }
}

/// One HTTP/2 connection. A task of its own drives it until this value is dropped.
pub(crate) struct Connection {
    connection: cairn_client::Connection,
    token: Option<HeaderValue>,
}

impl Connection {
    pub(crate) async fn open(endpoint: &Endpoint) -> Result<Connection> {
        let mut options = ConnectionOptions::default();
        options.stream_window_bytes = WINDOW_BYTES;
        options.connection_window_bytes = WINDOW_BYTES;
        options.frame_bytes_max = FRAME_BYTES_MAX;
        let url = cairn_client::Endpoint::new(&endpoint.to_string());
        let connection = cairn_client::Connection::open(&url, Arc::new(endpoint.dialer()), options).await;
        Ok(Connection { connection: connection.context(endpoint)?, token: endpoint.token.clone() })
    }

    /// Returns whether the server has been silent since `start` for `limit`, and for what its distance adds.
    pub(crate) fn is_idle(&self, start: Instant, limit: Duration) -> bool {
        self.connection.is_idle(start, limit)
    }

    /// Returns a caller of the method at `path`. Any number of callers can work at the same time.
    pub(crate) fn caller(&self, path: &'static str) -> RpcCaller {
        let mut head = self.connection.request(PathAndQuery::from_static(path));
        head.headers_mut().extend(self.token.clone().map(|token| (AUTHORIZATION, token)));
        RpcCaller { send: self.connection.sender(), head }
    }
}

pub(crate) struct RpcCaller {
    send: SendRequest<Bytes>,
    head: Request<()>,
}

impl RpcCaller {
    /// Begins a call with its first frames. `last` says that no other follows.
    async fn begin(
        &mut self,
        frames: Bytes,
        last: bool,
    ) -> Result<(SendStream<Bytes>, ResponseFuture), CallError> {
        poll_fn(|cx| self.send.poll_ready(cx)).await.map_err(connection_lost)?;
        let (response, mut body) =
            self.send.send_request(self.head.clone(), false).map_err(connection_lost)?;
        body.send_data(frames, last).map_err(connection_lost)?;
        Ok((body, response))
    }

    /// Opens a stream with its first frames. `last` says that no other follows.
    pub(crate) async fn stream(&mut self, frames: Bytes, last: bool) -> Result<RpcStream, CallError> {
        let (send, response) = self.begin(frames, last).await?;
        Ok(RpcStream { send, body: accepted_body(response).await?, unread: BytesMut::new() })
    }

    /// Sends one frame and waits for the whole response.
    pub(crate) async fn call(&mut self, frame: Bytes) -> Result<Bytes, CallError> {
        let (_, response) = self.begin(frame, true).await?;
        let mut body = accepted_body(response).await?;
        let mut response = Bytes::new();
        while let Some(chunk) = next_chunk(&mut body).await? {
            response = if response.is_empty() { chunk } else { join(response, &chunk) };
        }
        Ok(response)
    }

    /// Sends one frame and discards the response. Reports the size of each piece as it arrives, and returns their sum.
    pub(crate) async fn count_bytes(
        &mut self,
        frame: Bytes,
        arrived: impl Fn(u64),
    ) -> Result<u64, CallError> {
        let (_, response) = self.begin(frame, true).await?;
        let mut body = accepted_body(response).await?;
        let mut bytes = 0;
        while let Some(chunk) = next_chunk(&mut body).await? {
            arrived(chunk.len() as u64);
            bytes += chunk.len() as u64;
        }
        Ok(bytes)
    }
}

/// A call with many responses. Dropping it cancels the call.
pub(crate) struct RpcStream {
    send: SendStream<Bytes>,
    body: RecvStream,
    unread: BytesMut,
}

impl RpcStream {
    pub(crate) fn send(&mut self, frames: Bytes) -> Result<(), CallError> {
        self.send.send_data(frames, false).map_err(connection_lost)
    }

    /// Returns the next message without its gRPC head, or `None` after the last one.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, CallError> {
        loop {
            if let Some(([_, len @ ..], rest)) = self.unread.split_first_chunk::<GRPC_HEAD_BYTES>()
                && let Some(message) = rest.get(..u32::from_be_bytes(*len) as usize)
            {
                let end = GRPC_HEAD_BYTES + message.len();
                return Ok(Some(self.unread.split_to(end).freeze().slice(GRPC_HEAD_BYTES..)));
            }
            let Some(chunk) = next_chunk(&mut self.body).await? else { return Ok(None) };
            self.unread.extend_from_slice(&chunk);
        }
    }

    /// Returns the next message of a stream that must have one.
    pub(crate) async fn message(&mut self) -> Result<Bytes, CallError> {
        self.next().await?.ok_or_else(|| CallError::Lost("the server ended a stream".to_owned()))
    }
}

/// Returns the body of a response, unless its headers refuse the call.
async fn accepted_body(response: ResponseFuture) -> Result<RecvStream, CallError> {
    let (head, body) = response.await.map_err(connection_lost)?.into_parts();
    if head.headers.contains_key("grpc-status") || !head.status.is_success() {
        return Err(status(&head.headers, head.status));
    }
    Ok(body)
}

/// Returns the next bytes of a body, or `None` once it has ended with grpc-status 0.
async fn next_chunk(body: &mut RecvStream) -> Result<Option<Bytes>, CallError> {
    if let Some(chunk) = body.data().await {
        let chunk = chunk.map_err(connection_lost)?;
        body.flow_control().release_capacity(chunk.len()).map_err(connection_lost)?;
        return Ok(Some(chunk));
    }
    let trailers = body.trailers().await.map_err(connection_lost)?.unwrap_or_default();
    match trailers.get("grpc-status") {
        Some(code) if code == "0" => Ok(None),
        _ => Err(status(&trailers, http::StatusCode::OK)),
    }
}

fn join(begin: Bytes, more: &[u8]) -> Bytes {
    let mut joined = begin.try_into_mut().unwrap_or_else(|shared| BytesMut::from(shared.as_ref()));
    joined.extend_from_slice(more);
    joined.freeze()
}

fn connection_lost(error: h2::Error) -> CallError {
    CallError::Lost(error.to_string())
}

fn status(headers: &HeaderMap, http: http::StatusCode) -> CallError {
    match tonic::Status::from_header_map(headers) {
        Some(status) => CallError::Status {
            code: (status.code() as i32).to_string(),
            message: status.message().to_owned(),
        },
        None => {
            CallError::Status { code: format!("missing (HTTP {})", http.as_u16()), message: String::new() }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_is_a_host_and_a_port_with_or_without_http() {
        for text in ["127.0.0.1:2379", "http://127.0.0.1:2379", "http://127.0.0.1:2379/"] {
            let endpoint: Endpoint = text.parse().expect("it is well formed");
            assert_eq!(endpoint.to_string(), Endpoint::local(2379).to_string(), "{text}");
        }
        assert_eq!("http://[::1]:1".parse::<Endpoint>().map(|e| e.port()).ok(), Some(1));
        for text in ["https://h:1", "localhost", "", "http://a b:1", "h:x"] {
            assert!(text.parse::<Endpoint>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_response_in_many_pieces_is_joined() {
        let joined = join(join(Bytes::from_static(b"ab"), b"c"), b"de");
        assert_eq!(joined, "abcde");
    }
}

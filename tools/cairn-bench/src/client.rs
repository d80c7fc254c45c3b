// SPDX-License-Identifier: Apache-2.0
//! A gRPC client with as little overhead as possible: calls and streams over the `h2` crate, plain or under TLS.
//!
//! Owns      connections, their certificates and tokens, and the headers that all requests of a method share.
//! Holds     a call returns the body of an answer whose grpc-status is 0, or says what went wrong.
//! Never     encodes a message, measures, or tries again.

use std::fmt;
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::pin::Pin;
use std::str::FromStr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::header::{AUTHORIZATION, CONTENT_TYPE, TE};
use http::{HeaderMap, HeaderValue, Method, Request, Uri, Version};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio_rustls::TlsConnector;

use crate::request::GRPC_HEAD_BYTES;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const WINDOW_BYTES: u32 = 16 << 20;
/// Large, so that an answer of many pairs needs few frames.
const FRAME_BYTES_MAX: u32 = 1 << 20;

/// The address of a server, `http://HOST:PORT` or `HOST:PORT`, and what a client needs to get in.
#[derive(Clone, Debug)]
pub struct Endpoint {
    authority: String,
    port: u16,
    tls: Option<Arc<ClientConfig>>,
    token: Option<HeaderValue>,
}

impl Endpoint {
    pub fn local(port: u16) -> Endpoint {
        Endpoint { authority: format!("127.0.0.1:{port}"), port, tls: None, token: None }
    }

    /// Returns the same endpoint under TLS. The server must present this certificate for 127.0.0.1. The cipher suites
    /// are offered in the order of Go clients, short keys first, and include TLS 1.2, the newest version of etcd 3.5.
    ///
    /// # Errors
    /// If the certificate cannot be trusted.
    pub fn trusting(self, certificate: CertificateDer<'static>) -> Result<Endpoint, String> {
        let mut roots = RootCertStore::empty();
        roots.add(certificate).map_err(|e| format!("{self}: {e}"))?;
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
        let builder = versions.map_err(|e| format!("{self}: {e}"))?;
        let mut config = builder.with_root_certificates(roots).with_no_client_auth();
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Endpoint { tls: Some(Arc::new(config)), ..self })
    }

    /// Returns the same endpoint with a token in each request.
    ///
    /// # Errors
    /// If a header cannot hold the token.
    pub fn with_token(self, token: &str) -> Result<Endpoint, String> {
        let token = HeaderValue::from_str(token).map_err(|e| format!("{self}: its token: {e}"))?;
        Ok(Endpoint { token: Some(token), ..self })
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    fn scheme(&self) -> &'static str {
        if self.tls.is_some() { "https" } else { "http" }
    }

    fn uri(&self, path: &'static str) -> Uri {
        Uri::builder()
            .scheme(self.scheme())
            .authority(self.authority.as_str())
            .path_and_query(path)
            .build()
            .expect("the authority was parsed as one, and the path is ours")
    }
}

impl FromStr for Endpoint {
    type Err = String;

    fn from_str(text: &str) -> Result<Endpoint, String> {
        if text.starts_with("https://") {
            return Err(format!("endpoint {text}: TLS is not spoken here; give an http:// one"));
        }
        let rest = text.strip_prefix("http://").unwrap_or(text).trim_end_matches('/');
        let authority = rest.parse::<http::uri::Authority>().map_err(|e| format!("endpoint {text}: {e}"))?;
        let port = authority.port_u16().ok_or_else(|| format!("endpoint {text}: HOST:PORT is needed"))?;
        Ok(Endpoint { authority: authority.to_string(), port, tls: None, token: None })
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", self.scheme(), self.authority)
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CallError {
    /// The server answered with an error.
    Status { code: String, message: String },
    /// The connection can no longer be used.
    Lost(String),
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CallError::Status { code, message } => write!(f, "grpc-status {code}: {message}"),
            CallError::Lost(why) => write!(f, "connection lost: {why}"),
        }
    }
}

/// One HTTP/2 connection. A task of its own drives it until this value is dropped.
pub struct Connection {
    endpoint: Endpoint,
    send: SendRequest<Bytes>,
    driver: JoinHandle<()>,
}

impl Connection {
    pub async fn open(endpoint: &Endpoint) -> Result<Connection, String> {
        let connect = async {
            let stream = TcpStream::connect(&endpoint.authority).await?;
            stream.set_nodelay(true)?;
            let Some(tls) = &endpoint.tls else { return driven(stream).await };
            let name = ServerName::from(IpAddr::from(Ipv4Addr::LOCALHOST));
            driven(TlsConnector::from(Arc::clone(tls)).connect(name, stream).await?).await
        };
        let (send, driver) = tokio::time::timeout(CONNECT_TIMEOUT, connect)
            .await
            .map_err(|_| format!("{endpoint}: no answer in {} s", CONNECT_TIMEOUT.as_secs()))?
            .map_err(|e| format!("{endpoint}: {e}"))?;
        Ok(Connection { endpoint: endpoint.clone(), send, driver })
    }

    /// Returns a caller of the method at `path`. Any number of callers can work at the same time.
    pub fn caller(&self, path: &'static str) -> Caller {
        let mut headers = HeaderMap::with_capacity(3);
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        headers.insert(TE, HeaderValue::from_static("trailers"));
        headers.extend(self.endpoint.token.clone().map(|token| (AUTHORIZATION, token)));
        Caller { send: self.send.clone(), uri: self.endpoint.uri(path), headers }
    }
}

/// Does the HTTP/2 handshake over a stream, and drives the connection in a task of its own.
async fn driven<S>(stream: S) -> io::Result<(SendRequest<Bytes>, JoinHandle<()>)>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (send, connection) = h2::client::Builder::new()
        .initial_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES_MAX)
        .enable_push(false)
        .handshake::<_, Bytes>(Wire(stream))
        .await
        .map_err(io::Error::other)?;
    // The calls report this error themselves.
    let driver = tokio::spawn(async move { drop(connection.await) });
    Ok((send, driver))
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

pub struct Caller {
    send: SendRequest<Bytes>,
    uri: Uri,
    headers: HeaderMap,
}

impl Caller {
    /// Begins a call with its first frames. `last` says that no other follows.
    async fn begin(
        &mut self,
        frames: Bytes,
        last: bool,
    ) -> Result<(SendStream<Bytes>, ResponseFuture), CallError> {
        poll_fn(|cx| self.send.poll_ready(cx)).await.map_err(lost)?;
        let mut request = Request::new(());
        *request.method_mut() = Method::POST;
        *request.version_mut() = Version::HTTP_2;
        *request.uri_mut() = self.uri.clone();
        *request.headers_mut() = self.headers.clone();
        let (response, mut body) = self.send.send_request(request, false).map_err(lost)?;
        body.send_data(frames, last).map_err(lost)?;
        Ok((body, response))
    }

    /// Opens a stream with its first frames. `last` says that no other follows.
    pub async fn stream(&mut self, frames: Bytes, last: bool) -> Result<Stream, CallError> {
        let (send, response) = self.begin(frames, last).await?;
        Ok(Stream { send, body: accepted(response).await?, unread: BytesMut::new() })
    }

    /// Sends one frame and waits for the whole answer.
    pub async fn call(&mut self, frame: Bytes) -> Result<Bytes, CallError> {
        let (_, response) = self.begin(frame, true).await?;
        let mut body = accepted(response).await?;
        let mut answer = Bytes::new();
        while let Some(chunk) = next_chunk(&mut body).await? {
            answer = if answer.is_empty() { chunk } else { join(answer, &chunk) };
        }
        Ok(answer)
    }
}

/// A call with many answers. Dropping it cancels the call.
pub struct Stream {
    send: SendStream<Bytes>,
    body: RecvStream,
    unread: BytesMut,
}

impl Stream {
    pub fn send(&mut self, frames: Bytes) -> Result<(), CallError> {
        self.send.send_data(frames, false).map_err(lost)
    }

    /// Returns the next message without its gRPC head, or `None` after the last one.
    pub async fn next(&mut self) -> Result<Option<Bytes>, CallError> {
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
    pub async fn message(&mut self) -> Result<Bytes, CallError> {
        self.next().await?.ok_or_else(|| CallError::Lost("the server ended a stream".to_owned()))
    }
}

impl From<CallError> for String {
    fn from(error: CallError) -> String {
        error.to_string()
    }
}

/// Returns the body of a response, unless its headers refuse the call.
async fn accepted(response: ResponseFuture) -> Result<RecvStream, CallError> {
    let (head, body) = response.await.map_err(lost)?.into_parts();
    if head.headers.contains_key("grpc-status") || !head.status.is_success() {
        return Err(status(&head.headers, head.status));
    }
    Ok(body)
}

/// Returns the next bytes of a body, or `None` once it has ended with grpc-status 0.
async fn next_chunk(body: &mut RecvStream) -> Result<Option<Bytes>, CallError> {
    if let Some(chunk) = body.data().await {
        let chunk = chunk.map_err(lost)?;
        body.flow_control().release_capacity(chunk.len()).map_err(lost)?;
        return Ok(Some(chunk));
    }
    let trailers = body.trailers().await.map_err(lost)?.unwrap_or_default();
    match trailers.get("grpc-status") {
        Some(code) if code == "0" => Ok(None),
        _ => Err(status(&trailers, http::StatusCode::OK)),
    }
}

fn join(begin: Bytes, more: &[u8]) -> Bytes {
    let mut whole = begin.try_into_mut().unwrap_or_else(|shared| BytesMut::from(shared.as_ref()));
    whole.extend_from_slice(more);
    whole.freeze()
}

fn lost(error: h2::Error) -> CallError {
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

/// A stream that hides its support for vectored writes from `h2`. With vectored writes `h2` sends each message of 256
/// bytes or more in a system call of its own. Without them it gathers messages up to 1 KiB, as etcd's own client
/// does.
struct Wire<S>(S);

impl<S: AsyncRead + Unpin> AsyncRead for Wire<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Wire<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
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
        assert_eq!("http://[::1]:1".parse::<Endpoint>().map(|e| e.port()), Ok(1));
        for text in ["https://h:1", "localhost", "", "http://a b:1", "h:x"] {
            assert!(text.parse::<Endpoint>().is_err(), "{text}");
        }
    }

    #[test]
    fn an_answer_in_many_pieces_is_joined() {
        let whole = join(join(Bytes::from_static(b"ab"), b"c"), b"de");
        assert_eq!(whole, "abcde");
    }
}

// SPDX-License-Identifier: Apache-2.0
//! The exchange in which a new machine trades a token for the cluster's authority.
//!
//! It is one line of JSON each way, at the peer port, under a TLS 1.3 handshake that asks for [`PROTOCOL`].
//!
//! Owns      both ends, and the bounds on a caller.
//! Holds     1. the caller sends the token only to a server with a certificate of the authority that the token pins;
//!           2. the server sends the authority only for a token whose use is on its disk.
//! Never     changes the membership, or carries the key of a member.

use super::{
    AuthorityPem, PkiDir,
    token::{JoinRefusal, JoinToken, Secret},
};
use crate::security::tls::load::TlsError;
use cairn_tls::{AcceptAnyServer, ConnectionSide, TrustStore};
use rustls::{
    ClientConfig, ServerConfig,
    crypto::aws_lc_rs::default_provider,
    pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime},
    version::TLS13,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{
    collections::BTreeMap,
    io,
    net::IpAddr,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant, SystemTime},
};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader},
    net::TcpStream,
    task::spawn_blocking,
};
use tokio_rustls::{StartHandshake, TlsConnector};
use tracing::{info, warn};
use zeroize::Zeroizing;

const PROTOCOL: &[u8] = b"cairn-join/1";
const REQUEST_BYTES_MAX: u64 = 1 << 10;
const RESPONSE_BYTES_MAX: u64 = 64 << 10;
/// An address gets this many attempts in a period, and a period admits this many addresses.
const ATTEMPTS_MAX: u32 = 20;
const ADDRESSES_MAX: usize = 1024;
const PERIOD: Duration = Duration::from_secs(60);

#[derive(Serialize, Deserialize)]
struct JoinRequest {
    secret: Secret,
    /// The caller has this on its disk, so that it can ask again after an interruption.
    claim: Secret,
}

#[derive(Serialize, Deserialize)]
pub struct JoinGrant {
    pub authority: AuthorityPem,
    pub certificate_ttl_s: u64,
    /// The client URLs of the voters.
    pub endpoints: Vec<String>,
}

async fn send(stream: &mut (impl AsyncWrite + Unpin), message: &impl Serialize) -> io::Result<()> {
    stream.write_all(Zeroizing::new(serde_json::to_string(message)? + "\n").as_bytes()).await?;
    stream.flush().await
}

async fn receive<T: DeserializeOwned>(stream: impl AsyncRead + Unpin, bytes_max: u64) -> io::Result<T> {
    let mut line = Zeroizing::new(Vec::new());
    BufReader::new(stream.take(bytes_max)).read_until(b'\n', &mut line).await?;
    // The error of the parser may quote a secret.
    serde_json::from_slice(&line).map_err(|_| io::Error::other("the message is malformed or too long"))
}

struct AttemptCounts {
    since: Instant,
    by_address: BTreeMap<Option<IpAddr>, u32>,
}

impl AttemptCounts {
    /// Counts an attempt, and returns whether it may go on.
    fn admit(&mut self, address: Option<IpAddr>, now: Instant) -> bool {
        if now.duration_since(self.since) >= PERIOD {
            (self.since, self.by_address) = (now, BTreeMap::new());
        }
        if self.by_address.len() >= ADDRESSES_MAX && !self.by_address.contains_key(&address) {
            return false;
        }
        let count = self.by_address.entry(address).or_default();
        *count = count.saturating_add(1);
        *count <= ATTEMPTS_MAX
    }
}

/// The member's end.
pub struct JoinServer {
    pub pki: PkiDir,
    attempts: Mutex<AttemptCounts>,
    redeeming: Mutex<()>,
}

pub fn is_requested<S: AsyncRead + AsyncWrite + Unpin>(start: &StartHandshake<S>) -> bool {
    start.client_hello().alpn().is_some_and(|mut protocols| protocols.any(|protocol| protocol == PROTOCOL))
}

impl JoinServer {
    pub fn new(pki: PkiDir) -> JoinServer {
        let attempts = Mutex::new(AttemptCounts { since: Instant::now(), by_address: BTreeMap::new() });
        JoinServer { pki, attempts, redeeming: Mutex::default() }
    }

    /// Serves one caller. `endpoints` is empty while the member starts. The caller limits the time.
    ///
    /// `on_decision` learns whether the caller gets the authority, before the caller does.
    pub async fn serve<S>(
        self: Arc<Self>,
        start: StartHandshake<S>,
        address: Option<IpAddr>,
        endpoints: Vec<String>,
        on_decision: impl FnOnce(bool),
    ) where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let is_admitted =
            self.attempts.lock().unwrap_or_else(PoisonError::into_inner).admit(address, Instant::now());
        let exchange = async {
            let server = self.clone();
            let config = spawn_blocking(move || server.tls_config()).await?.map_err(io::Error::other)?;
            let mut stream = start.into_stream(Arc::new(config)).await?;
            let request = receive(&mut stream, REQUEST_BYTES_MAX).await?;
            let response = if is_admitted {
                spawn_blocking(move || self.grant(&request, endpoints)).await?
            } else {
                Err(JoinRefusal::TooManyAttempts)
            };
            // This comes first, because the key may reach the caller although the sending fails.
            if is_admitted {
                on_decision(response.is_ok());
            }
            send(&mut stream, &response).await?;
            Ok::<_, io::Error>(response.map(drop))
        };
        let (result, remote) = (exchange.await, address.map(|address| address.to_string()));
        match result {
            _ if !is_admitted => {}
            Ok(Ok(())) => info!(remote, "accepted a join token"),
            Ok(Err(refusal)) => warn!(remote, ?refusal, "refused a join token"),
            Err(error) => warn!(remote, %error, "a join ended early"),
        }
    }

    fn tls_config(&self) -> Result<ServerConfig, TlsError> {
        let chain = vec![self.pki.certificate("peer")?, self.pki.certificate("ca")?];
        let key = PrivatePkcs8KeyDer::from(self.pki.key("peer")?.serialize_der());
        let mut config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
            .with_protocol_versions(&[&TLS13])
            .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key.into()))
            .map_err(|error| TlsError::Unusable(error.to_string()))?;
        config.alpn_protocols = vec![PROTOCOL.to_vec()];
        Ok(config)
    }

    fn grant(&self, request: &JoinRequest, endpoints: Vec<String>) -> Result<JoinGrant, JoinRefusal> {
        if endpoints.is_empty() {
            return Err(JoinRefusal::Unavailable);
        }
        let _alone = self.redeeming.lock().unwrap_or_else(PoisonError::into_inner);
        let grant = || {
            let certificate_ttl_s = self.pki.settings()?.certificate_ttl_s;
            let grant = JoinGrant { authority: self.pki.authority()?, certificate_ttl_s, endpoints };
            Ok(self.pki.redeem(&request.secret, &request.claim, SystemTime::now())?.map(|()| grant))
        };
        grant().unwrap_or_else(|error: TlsError| {
            warn!(%error, "cannot use --pki-dir for a join");
            Err(JoinRefusal::Unavailable)
        })
    }
}

/// Why the caller got no grant. Each text follows the server's address.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    #[error("does not answer: {0}")]
    Io(#[from] io::Error),
    #[error("is not the peer port of a cluster that `cairn init` made")]
    NoRoute,
    #[error("has another authority than the token, so it did not get the token: check the address")]
    OtherAuthority,
    #[error("shows a certificate that is not valid ({0}): check the clocks of both machines")]
    Certificate(rustls::Error),
    #[error("refuses: {0}")]
    Refused(JoinRefusal),
}

/// The new machine's end. The caller limits the time.
pub async fn request_grant(
    stream: TcpStream,
    token: &JoinToken,
    claim: Secret,
) -> Result<JoinGrant, JoinError> {
    let provider = Arc::new(default_provider());
    // The handshake proves that the server has the key of its certificate. `check_chain` judges the certificate.
    let verifier = Arc::new(AcceptAnyServer(provider.signature_verification_algorithms));
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])
        .expect("it has TLS 1.3");
    let mut config = builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth();
    config.alpn_protocols = vec![PROTOCOL.to_vec()];
    let name = ServerName::from(stream.peer_addr()?.ip());
    let connected = TlsConnector::from(Arc::new(config)).connect(name, stream).await;
    let mut stream = connected.map_err(|_| JoinError::NoRoute)?;
    let connection = stream.get_ref().1;
    if connection.alpn_protocol() != Some(PROTOCOL) {
        return Err(JoinError::NoRoute);
    }
    check_chain(connection.peer_certificates().unwrap_or_default(), token)?;
    send(&mut stream, &JoinRequest { secret: token.secret, claim }).await?;
    receive::<Result<_, _>>(&mut stream, RESPONSE_BYTES_MAX).await?.map_err(JoinError::Refused)
}

fn check_chain(chain: &[CertificateDer<'_>], token: &JoinToken) -> Result<(), JoinError> {
    let [own, authority] = chain else { return Err(JoinError::OtherAuthority) };
    if !token.pins(authority) {
        return Err(JoinError::OtherAuthority);
    }
    TrustStore::new(vec![authority.clone().into_owned()], Arc::new(default_provider()))
        .and_then(|trust| trust.check(own, &[], ConnectionSide::Server, UnixTime::now()))
        .map_err(JoinError::Certificate)
}

#[cfg(test)]
mod tests {
    use super::{super::tests::founded, *};

    #[test]
    fn only_a_member_of_the_pinned_authority_gets_the_token() {
        let ((_ours, ours), (_theirs, theirs)) = (founded(), founded());
        let token = ours.create_token(PERIOD).expect("a token");
        let passes = |chain: [(&PkiDir, &str); 2]| {
            check_chain(&chain.map(|(pki, name)| pki.certificate(name).expect("there")), &token).is_ok()
        };
        assert!(passes([(&ours, "peer"), (&ours, "ca")]));
        assert!(!passes([(&theirs, "peer"), (&theirs, "ca")]));
        assert!(!passes([(&theirs, "peer"), (&ours, "ca")]), "the authority's certificate is public");
        assert!(!passes([(&ours, "root"), (&ours, "ca")]), "a client is no member");
    }

    #[test]
    fn attempts_are_bounded_for_each_address_and_addresses_for_each_period() {
        let now = Instant::now();
        let mut counts = AttemptCounts { since: now, by_address: BTreeMap::new() };
        let address = |number: u32| Some(IpAddr::from(number.to_be_bytes()));
        assert_eq!((0..100).filter(|_| counts.admit(address(0), now)).count(), ATTEMPTS_MAX as usize);
        assert_eq!((1..5000).filter(|number| counts.admit(address(*number), now)).count(), ADDRESSES_MAX - 1);
        assert!(counts.admit(address(0), now + PERIOD));
    }
}

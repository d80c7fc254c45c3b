// SPDX-License-Identifier: Apache-2.0
//! The exchange in which a new machine trades a token for the cluster's CA.
//!
//! It is one line of JSON each way, at the peer port, under a TLS 1.3 handshake that asks for [`PROTOCOL`].
//!
//! Owns      both ends, and the bounds on a caller.
//! Holds     1. the caller sends the token only to a server with a certificate of the CA that the token pins;
//!           2. the server sends the CA only for a token whose use is on its disk, and after the cluster has recorded
//!              the caller's public keys;
//!           3. the handshake does not depend on clocks, so the server can report clock skew.
//! Never     changes the membership, or carries the private key of a member.

use super::{
    membership::{MemberPki, PkiError, machine_key, now_s},
    replacement::{ReplacementProof, read_proofs_except},
};
use cairn_core::registry::{AuthorityRecord, KeyRecord};
use cairn_host::security::{
    pki::{
        PkiDir,
        authority::AuthorityPem,
        params,
        renewal::{OwnCertificate, new_key},
        token::{JoinRefusal, JoinToken, Secret},
    },
    tls::load::TlsError,
};
use cairn_member::Member;
use cairn_tls::{AcceptAnyServer, ConnectionSide, TrustStore};
use parking_lot::Mutex;
use rcgen::ExtendedKeyUsagePurpose::ServerAuth;
use rustls::{
    ClientConfig, ServerConfig,
    crypto::aws_lc_rs::default_provider,
    pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime, pem::PemObject as _},
    version::TLS13,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{
    collections::BTreeMap,
    io,
    net::IpAddr,
    sync::Arc,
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
/// A smaller clock skew may be just the latency of the exchange.
const CLOCK_OFFSET_S_MIN: u64 = 30;
const PERIOD: Duration = Duration::from_secs(60);

#[derive(Serialize, Deserialize)]
struct JoinRequest {
    secret: Secret,
    /// The caller has this on its disk, so that it can retry after an interruption.
    claim: Secret,
    /// An older version reports nothing about itself.
    #[serde(default)]
    machine: Option<JoiningMachine>,
}

/// What a new machine reports about itself.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct JoiningMachine {
    pub peer_url: String,
    /// The ids of its keys, in the order of [`OwnCertificate::CALLING`].
    pub key_ids: [String; 2],
    /// The id of the CA whose key it has already.
    pub authority_id: Option<String>,
    /// Unix time.
    pub time_s: i64,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct JoinGrant {
    pub authority: AuthorityPem,
    pub certificate_ttl_s: u64,
    /// The client URLs of the voters.
    pub endpoints: Vec<String>,
    /// The server has checked the caller's CA. An older version does not.
    #[serde(default)]
    pub knows_authority: bool,
    /// The ids of the cluster and its members, in hexadecimal.
    #[serde(default)]
    pub cluster_id: String,
    #[serde(default)]
    pub member_ids: Vec<String>,
    /// The setting `recovered-from`.
    #[serde(default)]
    pub recovered_from: String,
    #[serde(default)]
    pub(crate) replaces: Vec<ReplacementProof>,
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
    /// Counts an attempt, and returns whether it may proceed.
    fn admit(&mut self, address: Option<IpAddr>, now: Instant) -> bool {
        if now.duration_since(self.since) >= PERIOD {
            self.since = now;
            self.by_address = BTreeMap::new();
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
pub(crate) struct JoinServer {
    pub pki: PkiDir,
    attempts: Mutex<AttemptCounts>,
    redeeming: tokio::sync::Mutex<()>,
}

pub(crate) fn is_requested<S: AsyncRead + AsyncWrite + Unpin>(start: &StartHandshake<S>) -> bool {
    start.client_hello().alpn().is_some_and(|mut protocols| protocols.any(|protocol| protocol == PROTOCOL))
}

impl JoinServer {
    pub(crate) fn new(pki: PkiDir) -> JoinServer {
        let attempts = Mutex::new(AttemptCounts { since: Instant::now(), by_address: BTreeMap::new() });
        JoinServer { pki, attempts, redeeming: Default::default() }
    }

    /// Serves one caller. `member` is `None` while it starts. The caller sets the timeout.
    ///
    /// `on_decision` learns whether the caller gets the CA, before the caller does.
    pub(crate) async fn serve<S>(
        self: Arc<Self>,
        start: StartHandshake<S>,
        address: Option<IpAddr>,
        member: Option<Member>,
        on_decision: impl FnOnce(bool),
    ) where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let is_admitted = self.attempts.lock().admit(address, Instant::now());
        let exchange = async {
            let server = self.clone();
            let config = spawn_blocking(move || server.tls_config()).await?.map_err(io::Error::other)?;
            let mut stream = start.into_stream(Arc::new(config)).await?;
            let request = receive(&mut stream, REQUEST_BYTES_MAX).await?;
            let response = if is_admitted {
                self.grant(request, member).await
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
        let result = exchange.await;
        let remote = address.map(|address| address.to_string());
        match result {
            _ if !is_admitted => {}
            Ok(Ok(())) => info!(remote, "accepted a join token"),
            Ok(Err(refusal)) => warn!(remote, ?refusal, "refused a join token"),
            Err(error) => warn!(remote, %error, "a join ended early"),
        }
    }

    /// The certificate serves one handshake, and is valid at any time.
    fn tls_config(&self) -> Result<ServerConfig, TlsError> {
        let authority = self.pki.authorities()?.remove(0);
        let key = new_key()?;
        let mut params = params::leaf("join", vec![ServerAuth], &[])?;
        params::valid_always(&mut params);
        let own = CertificateDer::from_pem_slice(authority.sign(&params, &key)?.as_bytes());
        let chain = vec![own.expect("it was just made"), authority.certificate];
        let key = PrivatePkcs8KeyDer::from(key.serialize_der());
        let mut config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
            .with_protocol_versions(&[&TLS13])
            .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key.into()))
            .map_err(|error| TlsError::Unusable(error.to_string()))?;
        config.alpn_protocols = vec![PROTOCOL.to_vec()];
        Ok(config)
    }

    async fn grant(&self, request: JoinRequest, member: Option<Member>) -> Result<JoinGrant, JoinRefusal> {
        let pki = MemberPki { dir: self.pki.clone(), member: member.ok_or(JoinRefusal::Unavailable)? };
        let _alone = self.redeeming.lock().await;
        admit(&pki, request).await.unwrap_or_else(|error| {
            warn!(%error, "cannot admit a machine");
            Err(JoinRefusal::Unavailable)
        })
    }
}

async fn admit(pki: &MemberPki, request: JoinRequest) -> Result<Result<JoinGrant, JoinRefusal>, PkiError> {
    let JoinRequest { secret, claim, machine } = request;
    // A stranger gets no further than this, so it cannot make the member ask its cluster.
    let token = match pki.with_files(move |dir| dir.check_token(&secret, &claim, SystemTime::now())).await? {
        Ok(token) => token,
        Err(refusal) => return Ok(Err(refusal)),
    };
    pki.member.catch_up().await?;
    let authority = pki.authority_record().await?;
    let certificate_ttl_s = pki.with_files(PkiDir::settings).await?.certificate_ttl_s;
    let registry = pki.member.registry();
    let is_revoked = |id: &String| registry.keys.get(id).is_some_and(KeyRecord::is_revoked);
    if token.key_id.as_ref().is_some_and(is_revoked) {
        return Ok(Err(JoinRefusal::Used));
    }
    let held = pki.with_files(PkiDir::authorities).await?;
    // The token pins an authority that the cluster has dropped. This member is about to withdraw it.
    if authority.dropped.contains(&held[0].id) {
        return Ok(Err(JoinRefusal::Unknown));
    }
    if let Some(machine) = &machine {
        let mut known = Vec::from_iter(held.into_iter().map(|authority| authority.id));
        known.extend(authority.dropped.clone());
        if let Err(refusal) = check_machine(machine, &known, certificate_ttl_s) {
            return Ok(Err(refusal));
        }
        if machine.key_ids.iter().any(is_revoked) {
            return Ok(Err(JoinRefusal::KeysRevoked));
        }
    } else {
        warn!("a machine with an older version of Cairn cannot join this cluster: upgrade it");
        return Ok(Err(JoinRefusal::Unavailable));
    }

    let key_id = machine.as_ref().map(|machine| machine.key_ids[0].clone());
    let redeemed = pki.with_files(move |dir| dir.redeem(&secret, &claim, key_id, SystemTime::now())).await?;
    if let Err(refusal) = redeemed {
        return Ok(Err(refusal));
    }
    if let Some(machine) = machine {
        record_machine(pki, machine, &authority).await?;
    }
    let authority = pki.with_files(PkiDir::authority_pem).await?;
    let cluster_id = pki.member.cluster_id().to_string();
    let replaces = pki.with_files(move |dir| read_proofs_except(dir, &cluster_id)).await?;
    Ok(Ok(JoinGrant {
        authority,
        certificate_ttl_s,
        endpoints: pki.member.voter_client_urls(),
        knows_authority: true,
        replaces,
        recovered_from: pki.member.settings().recovered_from.clone(),
        cluster_id: pki.member.cluster_id().to_string(),
        member_ids: pki
            .member
            .cluster_view()
            .members
            .iter()
            .map(|member| format!("{:x}", member.id))
            .collect(),
    }))
}

fn check_machine(machine: &JoiningMachine, authorities: &[String], ttl_s: u64) -> Result<(), JoinRefusal> {
    if machine.authority_id.as_ref().is_some_and(|id| !authorities.contains(id)) {
        return Err(JoinRefusal::OtherCluster);
    }
    // Beyond this, each of the two would take the other's certificates for ended.
    let offset_s = machine.time_s.saturating_sub(now_s());
    if offset_s.unsigned_abs() > (ttl_s / 3).max(CLOCK_OFFSET_S_MIN) {
        return Err(JoinRefusal::ClockOff(offset_s));
    }
    Ok(())
}

async fn record_machine(
    pki: &MemberPki,
    machine: JoiningMachine,
    authority: &AuthorityRecord,
) -> Result<(), PkiError> {
    let records = OwnCertificate::CALLING.map(|own| machine_key(own, &authority.id, &machine.peer_url, 0));
    Ok(pki.record_keys(machine.key_ids.into_iter().zip(records)).await?)
}

/// Why the caller got no grant. Each text follows the server's address.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JoinError {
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

/// The new machine's end. The caller sets the timeout.
pub(crate) async fn request_grant(
    stream: TcpStream,
    token: &JoinToken,
    claim: Secret,
    machine: JoiningMachine,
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
    send(&mut stream, &JoinRequest { secret: token.secret, claim, machine: Some(machine) }).await?;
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
    use super::*;
    use cairn_host::security::pki::test_support::founded;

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

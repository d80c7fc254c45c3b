// SPDX-License-Identifier: Apache-2.0
//! The server's half of a TLS handshake.
//!
//! Owns      its timeout (TL-11), the choice of a protocol (TL-4), and the check of the address that a certificate
//!           comes from (TL-5).
//! Holds     a slow handshake delays no other, because each runs on its connection's own task.

use super::{ListenerTls, handshake_error::HandshakeError, settings};
use crate::dns::{names_of, resolve_peer};
use cairn_tls::x509::{self, CertificateInfo};
use futures_util::{StreamExt as _, stream};
use rustls::{pki_types::CertificateDer, server::Acceptor};
use std::{
    future::ready,
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    task::spawn_blocking,
    time::timeout,
};
use tokio_rustls::{LazyConfigAcceptor, StartHandshake, server::TlsStream};

/// The time from the accepted connection to the end of the handshake.
pub const HANDSHAKE_LIMIT: Duration = Duration::from_secs(10);
/// The maximum number of concurrent DNS lookups for one certificate.
const LOOKUPS_MAX: usize = 16;

/// A connection after its handshake.
pub struct AcceptedTls<S> {
    pub stream: TlsStream<S>,
    /// The user that the client's certificate names, if a certificate was verified (AU-31).
    pub user: Option<Arc<str>>,
}

/// Does the handshake. If `address` is given, the client's certificate must name it.
pub async fn accept<S>(
    tls: &Arc<ListenerTls>,
    stream: S,
    address: Option<IpAddr>,
) -> Result<AcceptedTls<S>, HandshakeError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    in_time(async { finish(tls, read_hello(stream).await?, address).await }).await
}

pub async fn in_time<T>(
    handshake: impl Future<Output = Result<T, HandshakeError>>,
) -> Result<T, HandshakeError> {
    timeout(HANDSHAKE_LIMIT, handshake).await.map_err(|_| HandshakeError::new("i/o timeout"))?
}

pub async fn read_hello<S>(stream: S) -> Result<StartHandshake<S>, HandshakeError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    LazyConfigAcceptor::new(Acceptor::default(), stream).await.map_err(|error| HandshakeError::from(&error))
}

pub async fn finish<S>(
    tls: &Arc<ListenerTls>,
    start: StartHandshake<S>,
    address: Option<IpAddr>,
) -> Result<AcceptedTls<S>, HandshakeError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let hello = start.client_hello();
    let server_name = hello.server_name().unwrap_or_default().to_owned();
    let speaks_http1_alone = hello.alpn().is_some_and(|protocols| {
        let offered: Vec<&[u8]> = protocols.collect();
        offered.contains(&b"http/1.1".as_slice()) && !offered.contains(&b"h2".as_slice())
    });
    let prefers_chacha = settings::prefers_chacha(hello.cipher_suites());
    let files = tls.clone();
    let loaded = spawn_blocking(move || files.current()).await.expect("loading does not panic");
    let mut config = if speaks_http1_alone { loaded.bare.clone() } else { loaded.h2.clone() };
    if prefers_chacha {
        Arc::make_mut(&mut config).ignore_client_order = false;
    }
    let refused = |refused: HandshakeError| refused.with_server_name(&server_name);
    let stream = start.into_stream(config).await.map_err(|error| refused(HandshakeError::from(&error)))?;
    let presented = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
    let Some(facts) = presented.and_then(|leaf: &CertificateDer<'_>| x509::read(leaf)) else {
        return Ok(AcceptedTls { stream, user: None });
    };
    if let Some(address) = address
        && let Err(error) = check_address(&facts, address).await
    {
        return Err(refused(HandshakeError::of_address(error.to_string(), facts)));
    }
    tls.record_client(&facts);
    let user = tls.settings.names_users.then(|| facts.common_name.into());
    Ok(AcceptedTls { stream, user })
}

#[derive(PartialEq, Debug, thiserror::Error)]
enum AddressMismatch {
    #[error("x509: certificate is valid for {}, not {address}", named.join(", "))]
    Addresses { address: IpAddr, named: Vec<String> },
    #[error("tls: \"{address}\" does not match any of DNSNames {named:?}")]
    Hosts { address: IpAddr, named: Vec<String> },
}

/// Checks the address that a certificate comes from (TL-5). If the certificate has IP or DNS SANs, one of them must
/// match. A host name matches if it resolves to the address, or if the address resolves to it. Names with a wildcard
/// are not looked up.
async fn check_address(facts: &CertificateInfo, address: IpAddr) -> Result<(), AddressMismatch> {
    if (facts.ip_addresses.is_empty() && facts.dns_names.is_empty()) || facts.ip_addresses.contains(&address)
    {
        return Ok(());
    }
    if facts.dns_names.is_empty() {
        let named: Vec<String> = facts.ip_addresses.iter().map(IpAddr::to_string).collect();
        return Err(AddressMismatch::Addresses { address, named });
    }
    let plain: Vec<&String> = facts.dns_names.iter().filter(|name| !name.starts_with('*')).collect();
    let authorities = Vec::from_iter(plain.iter().map(|name| format!("{name}:0")));
    if any_resolves_to(authorities, address, |authority| async move { resolve_peer(&authority).await }).await
    {
        return Ok(());
    }
    if !plain.is_empty() {
        let names = names_of(address).await;
        if plain.iter().any(|plain| names.iter().any(|name| name.eq_ignore_ascii_case(plain))) {
            return Ok(());
        }
    }
    Err(AddressMismatch::Hosts { address, named: facts.dns_names.clone() })
}

/// A peer gives up its handshake sooner than a lookup with a dead DNS server ends, so no name waits for another.
async fn any_resolves_to<F>(authorities: Vec<String>, address: IpAddr, resolve: impl Fn(String) -> F) -> bool
where
    F: Future<Output = io::Result<Vec<SocketAddr>>>,
{
    let lookups = stream::iter(authorities).map(resolve).buffer_unordered(LOOKUPS_MAX);
    let has_address = |found: Vec<SocketAddr>| found.iter().any(|found| found.ip().to_canonical() == address);
    lookups.any(|found| ready(found.is_ok_and(has_address))).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;

    #[test]
    fn a_name_whose_lookup_hangs_does_not_delay_the_next() {
        let peer = SocketAddr::from(([10, 0, 0, 1], 0));
        let resolve = |authority: String| async move {
            if authority == "unknown:0" { std::future::pending().await } else { Ok(vec![peer]) }
        };
        let authorities = vec!["unknown:0".to_owned(), "m1:0".to_owned()];
        assert_eq!(any_resolves_to(authorities, peer.ip(), resolve).now_or_never(), Some(true));
    }

    // rule: TL-5
    #[tokio::test]
    async fn a_certificate_comes_from_an_address_that_it_names() {
        let facts = |ips: &[&str], names: &[&str]| CertificateInfo {
            ip_addresses: ips.iter().map(|ip| ip.parse().expect("an address")).collect(),
            dns_names: names.iter().map(|name| (*name).to_owned()).collect(),
            ..CertificateInfo::default()
        };
        let from = |text: &str| text.parse::<IpAddr>().expect("an address");
        let local = from("127.0.0.1");
        assert_eq!(check_address(&facts(&[], &[]), local).await, Ok(()), "it names nothing");
        assert_eq!(check_address(&facts(&["10.0.0.1", "127.0.0.1"], &[]), local).await, Ok(()));
        assert_eq!(
            check_address(&facts(&["10.0.0.1"], &[]), local).await.map_err(|error| error.to_string()),
            Err("x509: certificate is valid for 10.0.0.1, not 127.0.0.1".into())
        );
        assert_eq!(check_address(&facts(&["10.0.0.1"], &["localhost"]), local).await, Ok(()));
        assert_eq!(
            check_address(&facts(&[], &["*.example.com"]), local).await.map_err(|error| error.to_string()),
            Err("tls: \"127.0.0.1\" does not match any of DNSNames [\"*.example.com\"]".into())
        );
    }
}

// SPDX-License-Identifier: Apache-2.0
//! Checks the certificates of callers at a listener, and of the members that this one dials.
//!
//! At the peer port, a caller's certificate must allow both server and client authentication. A member's certificate
//! does, and a client's does not (TL-14). The operator can turn this off.

use super::policy::{CertificatePolicy, PolicyViolation};
use cairn_tls::{ConnectionSide, TrustStore, check_tls12, check_tls13, x509};
use rustls::{
    DigitallySignedStruct, DistinguishedName, Error, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::danger::{ClientCertVerified, ClientCertVerifier},
};

/// The checks of one listener.
#[derive(Debug)]
pub(crate) struct ClientVerifier {
    pub authorities: TrustStore,
    pub policy: CertificatePolicy,
    /// True if certificates that are only for clients are refused.
    pub members_only: bool,
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.authorities.subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.authorities.check(end_entity, intermediates, ConnectionSide::Client, now)?;
        self.policy.check(end_entity, intermediates)?;
        if self.members_only
            && self.authorities.check(end_entity, intermediates, ConnectionSide::Server, now).is_err()
        {
            let holder = x509::read(end_entity).map(|facts| facts.common_name).unwrap_or_default();
            return Err(PolicyViolation::Client(holder).into());
        }
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        check_tls12(message, cert, dss, self.authorities.algorithms())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        check_tls13(message, cert, dss, self.authorities.algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.authorities.schemes()
    }
}

/// Accepts a certificate from a trusted CA for the dialled host. It checks the chain, the host, revocation and
/// the subject, in this order.
#[derive(Debug)]
pub(crate) struct ServerVerifier {
    pub authorities: TrustStore,
    pub policy: CertificatePolicy,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified = self.authorities.verify_server_cert(end_entity, intermediates, host, ocsp, now)?;
        self.policy.check(end_entity, intermediates)?;
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        check_tls12(message, cert, dss, self.authorities.algorithms())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        check_tls13(message, cert, dss, self.authorities.algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.authorities.schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::security::tls::{
        handshake_error::HandshakeError,
        settings::AllowedSubjects,
        table::{key_of, table},
    };
    use cairn_tls::AcceptAnyServer;
    use rustls::{
        ClientConfig, ServerConfig, SupportedProtocolVersion,
        crypto::{CryptoProvider, aws_lc_rs},
        pki_types::ServerName,
        sign::{CertifiedKey, SingleCertAndKey},
        time_provider::TimeProvider,
        version::{TLS12, TLS13},
    };
    use std::sync::Arc;
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    /// A clock that stands at the time of the test table.
    #[derive(Debug)]
    struct Then(UnixTime);

    impl TimeProvider for Then {
        fn current_time(&self) -> Option<UnixTime> {
            Some(self.0)
        }
    }

    /// Tries to connect with a certificate of the table, and the private key `key`.
    async fn enters(
        rule: &str,
        key: &str,
        version: &'static SupportedProtocolVersion,
        members_only: bool,
    ) -> Result<(), String> {
        let (now, rows) = table();
        let row = rows.into_iter().find(|row| row.rule == rule).expect("it is in the table");
        let provider = Arc::new(aws_lc_rs::default_provider());
        let authorities = TrustStore::new(row.file, provider.clone()).expect("read");
        let policy = CertificatePolicy { revoked: Default::default(), allowed: AllowedSubjects::Any };
        let own = rcgen::generate_simple_self_signed(vec!["a".into()]).expect("made");
        let own_key = own.signing_key.serialize_der().try_into().expect("a key");
        let server = ServerConfig::builder_with_details(provider.clone(), Arc::new(Then(now)))
            .with_protocol_versions(&[version])
            .expect("a version")
            .with_client_cert_verifier(Arc::new(ClientVerifier { authorities, policy, members_only }))
            .with_single_cert(vec![own.cert.der().clone()], own_key)
            .expect("they belong together");
        let identity = provider.key_provider.load_private_key(key_of(key)).expect("a key");
        let identity = SingleCertAndKey::from(CertifiedKey::new(row.presented, identity));
        let client = client(&provider, version, identity);
        let (near, far) = tokio::io::duplex(64 << 10);
        let name = ServerName::try_from("a").expect("a name");
        let (_, accepted) = tokio::join!(
            TlsConnector::from(Arc::new(client)).connect(name, near),
            TlsAcceptor::from(Arc::new(server)).accept(far)
        );
        accepted.map(|_| ()).map_err(|error| HandshakeError::from(&error).error)
    }

    fn client(
        provider: &Arc<CryptoProvider>,
        version: &'static SupportedProtocolVersion,
        identity: SingleCertAndKey,
    ) -> ClientConfig {
        ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[version])
            .expect("a version")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AcceptAnyServer(
                provider.signature_verification_algorithms,
            )))
            .with_client_cert_resolver(Arc::new(identity))
    }

    // rule: TL-14
    #[tokio::test]
    async fn who_shows_a_certificate_that_webpki_does_not_read_must_have_its_key() {
        for version in [&TLS12, &TLS13] {
            for (rule, key) in [("version 1", "v1"), ("critical policies, as a client's", "critical")] {
                assert_eq!(enters(rule, key, version, false).await, Ok(()), "{rule}");
                assert!(enters(rule, "another", version, false).await.is_err(), "{rule} without its key");
            }
        }
    }

    // rule: TL-14
    #[tokio::test]
    async fn a_member_is_told_from_a_client_by_what_its_certificate_is_for() {
        for (rule, key, is_member) in [
            ("one for both ends, as a client's", "member", true),
            ("one without a usage, as a client's", "bare", true),
            ("one for any usage, as a client's", "all", true),
            ("a certificate of an authority", "user", false),
        ] {
            assert_eq!(enters(rule, key, &TLS13, false).await, Ok(()), "{rule}");
            let entered = enters(rule, key, &TLS13, true).await;
            assert_eq!(entered.is_ok(), is_member, "{rule}: {entered:?}");
        }
        let refused = enters("a certificate of an authority", "user", &TLS12, true).await;
        assert!(refused.is_err_and(|why| why.contains("the certificate of \"user\" is for clients alone")));
    }
}

// SPDX-License-Identifier: Apache-2.0
//! The security setup of a server under test: its TLS certificate, and users with RBAC permissions.
//!
//! Owns      the certificate, in files of its own directory, and the calls that make users and turn authentication
//!           on.
//! Holds     the measuring user may read and write the keys under the bench's prefix and nothing else, so the server
//!           checks each of its requests against a range.
//! Never     measures, and never verifies less than a client would.

use std::fs;

use bytes::Bytes;
use cairn_proto::authpb::{Permission, permission};
use cairn_proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest,
    AuthUserGrantRoleRequest, AuthenticateRequest, AuthenticateResponse,
};
use rcgen::{BasicConstraints, Certificate, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};

use crate::client::{Connection, Endpoint};
use crate::error::{ErrorContext as _, Result};
use crate::request::{KEY_PREFIX, KEY_PREFIX_END, encode_frame};
use crate::response;

const USER: &str = "bench";
const ROLE: &str = "bench";
const ROOT: &str = "root";
/// A fixed password is enough: only this machine can reach the server, and it ends with the measurement.
const PASSWORD: &str = "of-the-bench-alone";

const CA_FILE: &str = "ca.pem";
const CERT_FILE: &str = "server.pem";
const KEY_FILE: &str = "server.key";

/// Who must present a certificate.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TlsMode {
    /// Only the server, on its client port.
    Server,
    /// Both ends, on the client port and on the peer port.
    Mutual,
}

/// A certificate for 127.0.0.1, from a CA of its own. With mTLS, the clients and the peers present it too.
pub(crate) struct ServerCertificate {
    dir: tempfile::TempDir,
    mode: TlsMode,
    ca: CertificateDer<'static>,
    certificate: CertificateDer<'static>,
    key: KeyPair,
}

impl ServerCertificate {
    /// Makes the certificate and writes its files.
    pub(crate) fn new(mode: TlsMode) -> Result<ServerCertificate> {
        let (ca, certificate, key) = issue().context("a certificate")?;
        let dir = tempfile::tempdir().context("a directory for a certificate")?;
        for (name, pem) in
            [(CA_FILE, ca.pem()), (CERT_FILE, certificate.pem()), (KEY_FILE, key.serialize_pem())]
        {
            let path = dir.path().join(name);
            fs::write(&path, pem).context(path.display())?;
        }
        Ok(ServerCertificate { dir, mode, ca: ca.into(), certificate: certificate.into(), key })
    }

    pub(crate) fn is_mutual(&self) -> bool {
        self.mode == TlsMode::Mutual
    }

    /// Returns the flags of a server that uses the certificate.
    pub(crate) fn flags(&self) -> Vec<String> {
        let file = |flag: String, name| format!("--{flag}={}", self.dir.path().join(name).display());
        let ports: &[&str] = if self.is_mutual() { &["", "peer-"] } else { &[""] };
        let mut flags = Vec::new();
        for port in ports {
            flags.push(file(format!("{port}cert-file"), CERT_FILE));
            flags.push(file(format!("{port}key-file"), KEY_FILE));
            if self.is_mutual() {
                flags.push(file(format!("{port}trusted-ca-file"), CA_FILE));
                flags.push(format!("--{port}client-cert-auth"));
            }
        }
        flags
    }

    /// Returns `endpoint` as a client of such a server must call it.
    pub(crate) fn secure(&self, endpoint: Endpoint) -> Result<Endpoint> {
        let identity =
            || (vec![self.certificate.clone()], PrivatePkcs8KeyDer::from(self.key.serialize_der()).into());
        endpoint.with_tls(vec![self.ca.clone()], self.is_mutual().then(identity))
    }
}

/// Returns a new CA, a certificate from it, and that certificate's key.
fn issue() -> Result<(Certificate, Certificate, KeyPair), rcgen::Error> {
    let ca_key = KeyPair::generate()?;
    let mut ca = CertificateParams::default();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    ca.distinguished_name.push(DnType::CommonName, "cairn-bench CA");
    let ca_certificate = ca.self_signed(&ca_key)?;

    let key = KeyPair::generate()?;
    let mut member = CertificateParams::new(["127.0.0.1".to_owned()])?;
    member.distinguished_name.push(DnType::CommonName, USER);
    let certificate = member.signed_by(&key, &Issuer::new(ca, ca_key))?;
    Ok((ca_certificate, certificate, key))
}

/// Turns authentication on, and logs in as the measuring user.
pub(crate) async fn log_in(endpoint: &Endpoint) -> Result<Endpoint> {
    let connection = Connection::open(endpoint).await?;
    let call = async |method: &'static str, frame: Bytes| {
        let response = connection.caller(method).call(frame).await;
        response.context(format_args!("{endpoint}{method}"))
    };
    let user = |name: &str| {
        encode_frame(&AuthUserAddRequest {
            name: name.into(),
            password: PASSWORD.into(),
            ..Default::default()
        })
    };
    let grant = |user: &str, role: &str| {
        encode_frame(&AuthUserGrantRoleRequest { user: user.into(), role: role.into() })
    };
    let permission = Permission {
        perm_type: permission::Type::Readwrite.into(),
        key: Bytes::from_static(KEY_PREFIX),
        range_end: Bytes::from_static(KEY_PREFIX_END),
    };
    let allow = AuthRoleGrantPermissionRequest { name: ROLE.into(), perm: Some(permission) };
    call("/etcdserverpb.Auth/UserAdd", user(ROOT)).await?;
    call("/etcdserverpb.Auth/UserGrantRole", grant(ROOT, ROOT)).await?;
    call("/etcdserverpb.Auth/RoleAdd", encode_frame(&AuthRoleAddRequest { name: ROLE.into() })).await?;
    call("/etcdserverpb.Auth/RoleGrantPermission", encode_frame(&allow)).await?;
    call("/etcdserverpb.Auth/UserAdd", user(USER)).await?;
    call("/etcdserverpb.Auth/UserGrantRole", grant(USER, ROLE)).await?;
    call("/etcdserverpb.Auth/AuthEnable", encode_frame(&AuthEnableRequest {})).await?;
    let log_in = AuthenticateRequest { name: USER.into(), password: PASSWORD.into() };
    let response = call("/etcdserverpb.Auth/Authenticate", encode_frame(&log_in)).await?;
    let response: AuthenticateResponse =
        response::decode(&response).context(format_args!("{endpoint}: log in"))?;
    endpoint.clone().with_token(&response.token)
}

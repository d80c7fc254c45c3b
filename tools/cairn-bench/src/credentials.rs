// SPDX-License-Identifier: Apache-2.0
//! The security setup of a server under test: its TLS certificate, and users with RBAC permissions.
//!
//! Owns      the certificate, in files of its own directory, and the calls that make users and turn authentication
//!           on.
//! Holds     the measuring user may read and write the keys under the bench's prefix and nothing else, so the server
//!           checks each of its requests against a range.
//! Never     measures, and never verifies less than a client would.

use std::fs;
use std::path::PathBuf;

use bytes::Bytes;
use cairn_proto::authpb::{Permission, permission};
use cairn_proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest,
    AuthUserGrantRoleRequest, AuthenticateRequest, AuthenticateResponse,
};
use rcgen::CertifiedKey;
use rustls::pki_types::CertificateDer;

use crate::client::{Connection, Endpoint};
use crate::error::{ErrorContext as _, Result};
use crate::request::{KEY_PREFIX, KEY_PREFIX_END, encode_frame};
use crate::response;

const USER: &str = "bench";
const ROLE: &str = "bench";
const ROOT: &str = "root";
/// A fixed password is enough: only this machine can reach the server, and it ends with the measurement.
const PASSWORD: &str = "of-the-bench-alone";

/// A self-signed certificate for 127.0.0.1.
pub struct ServerCertificate {
    dir: tempfile::TempDir,
    der: CertificateDer<'static>,
}

impl ServerCertificate {
    /// Makes the certificate and writes its files.
    pub fn new() -> Result<ServerCertificate> {
        let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]);
        let CertifiedKey { cert, signing_key } = made.context("a certificate")?;
        let dir = tempfile::tempdir().context("a directory for a certificate")?;
        let certificate = ServerCertificate { dir, der: cert.der().clone() };
        let files = [(certificate.path(), cert.pem()), (certificate.key_path(), signing_key.serialize_pem())];
        for (path, pem) in files {
            fs::write(&path, pem).context(path.display())?;
        }
        Ok(certificate)
    }

    fn path(&self) -> PathBuf {
        self.dir.path().join("server.pem")
    }

    fn key_path(&self) -> PathBuf {
        self.dir.path().join("server.key")
    }

    /// Returns the flags of a server that uses the certificate.
    pub fn flags(&self) -> [String; 2] {
        [
            format!("--cert-file={}", self.path().display()),
            format!("--key-file={}", self.key_path().display()),
        ]
    }

    /// Returns the certificate for a client that trusts it.
    pub fn der(&self) -> CertificateDer<'static> {
        self.der.clone()
    }
}

/// Turns authentication on, and logs in as the measuring user.
pub async fn log_in(endpoint: &Endpoint) -> Result<Endpoint> {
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

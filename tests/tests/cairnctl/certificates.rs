// SPDX-License-Identifier: Apache-2.0
//! Which certificates `cairnctl` trusts, and which it can show.
//!
//! Holds     `cairnctl` comes to the verdicts of the daemon and of Go.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use cairn_tests::{
    server::{Program, Server},
    tools,
};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, PublicKeyData as _, SigningKey as _,
    date_time_ymd,
};
use std::{fs, ops::Range, process::Command};
use tempfile::TempDir;

const VALID: Range<i32> = 2000..2200;
const EXPIRED: Range<i32> = 2000..2001;

/// A directory with the files `NAME.pem` and `NAME.key`.
struct Files(TempDir);

fn params(name: &str, years: Range<i32>) -> CertificateParams {
    let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).expect("an address");
    params.distinguished_name = Default::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = date_time_ymd(years.start, 1, 1);
    params.not_after = date_time_ymd(years.end, 1, 1);
    params
}

/// Encodes one value in DER.
fn der(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let head = match u16::try_from(content.len()).expect("a short value").to_be_bytes() {
        [0, length @ ..0x80] => vec![tag, length],
        [0, length] => vec![tag, 0x81, length],
        [high, low] => vec![tag, 0x82, high, low],
    };
    [head, content].concat()
}

impl Files {
    fn new() -> Files {
        Files(tempfile::tempdir().expect("a directory"))
    }

    fn write(&self, name: &str, certificate: &str, key: &KeyPair) {
        fs::write(self.0.path().join(format!("{name}.pem")), certificate).expect("ours");
        fs::write(self.0.path().join(format!("{name}.key")), key.serialize_pem()).expect("ours");
    }

    /// Makes a certificate that has signed itself and may sign others, as `openssl req -x509` does.
    fn authority(&self, name: &str, years: Range<i32>) -> Issuer<'static, KeyPair> {
        let mut params = params(name, years);
        let key = KeyPair::generate().expect("a key");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        self.write(name, &params.self_signed(&key).expect("signed").pem(), &key);
        Issuer::new(params, key)
    }

    fn issue(&self, name: &str, years: Range<i32>, issuer: &Issuer<'_, KeyPair>) {
        let key = KeyPair::generate().expect("a key");
        self.write(name, &params(name, years).signed_by(&key, issuer).expect("signed").pem(), &key);
    }

    /// Makes a certificate of version 1, signed by the authority `ca`. rcgen makes only version 3.
    fn issue_version_1(&self, name: &str, issuer: &Issuer<'_, KeyPair>) {
        const ECDSA_WITH_SHA256: &[u8] = b"\x30\x0a\x06\x08\x2a\x86\x48\xce\x3d\x04\x03\x02";
        const COMMON_NAME: &[u8] = b"\x06\x03\x55\x04\x03";
        let named = |name: &str| {
            der(0x30, &[&der(0x31, &[&der(0x30, &[COMMON_NAME, &der(0x0c, &[name.as_bytes()])])])])
        };
        let serial = der(0x02, &[&[1]]);
        let key = KeyPair::generate().expect("a key");
        let dates = der(0x30, &[&der(0x17, &[b"000101000000Z"]), &der(0x18, &[b"22000101000000Z"])]);
        let public = key.subject_public_key_info();
        let signed = der(0x30, &[&serial, ECDSA_WITH_SHA256, &named("ca"), &dates, &named(name), &public]);
        let signature = der(0x03, &[&[0], &issuer.key().sign(&signed).expect("signed")]);
        let body = STANDARD.encode(der(0x30, &[&signed, ECDSA_WITH_SHA256, &signature]));
        self.write(name, &format!("-----BEGIN CERTIFICATE-----\n{body}\n-----END CERTIFICATE-----\n"), &key);
    }

    /// Starts a member that shows the certificate `shown`, and asks clients for one of the authority `trusted`.
    async fn serve(&self, shown: &str, trusted: Option<&str>) -> Server {
        let dir = self.0.path().display();
        let mut program = Program::cairn()
            .secure()
            .arg(format!("--cert-file={dir}/{shown}.pem"))
            .arg(format!("--key-file={dir}/{shown}.key"));
        program.args.extend(trusted.map(|name| format!("--trusted-ca-file={dir}/{name}.pem")));
        Server::start(program).await
    }

    /// Puts a key, and returns all that `cairnctl` prints. Words without a dash are variables.
    fn put(&self, server: &Server, words: &str) -> String {
        let (flags, variables): (Vec<_>, Vec<_>) = words.split(' ').partition(|word| word.starts_with('-'));
        let output = Command::new(tools::cairnctl())
            .current_dir(&self.0)
            .env_clear()
            .envs(variables.iter().filter_map(|variable| variable.split_once('=')))
            .args(["--endpoints", &server.secure_url(), "put", "k", "v"])
            .args(flags)
            .output()
            .expect("the program runs");
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    }

    #[track_caller]
    fn assert_refused(&self, server: &Server, words: &str, cause: &str) {
        let said = self.put(server, words);
        assert!(said.contains("Error: ") && said.contains(cause), "{words}: {said}");
    }
}

#[tokio::test]
async fn a_client_certificate_of_version_1_is_shown_but_only_with_its_own_key() {
    let files = Files::new();
    let authority = files.authority("ca", VALID);
    files.issue("server", VALID, &authority);
    files.issue_version_1("old", &authority);
    let server = files.serve("server", Some("ca")).await;
    assert_eq!(files.put(&server, "--cacert=ca.pem --cert=old.pem --key=old.key"), "OK\n");
    files.assert_refused(
        &server,
        "--cacert=ca.pem --cert=old.pem --key=ca.key",
        "ca.key is not the key of old.pem",
    );
    files.assert_refused(&server, "--cacert=ca.pem --cert=old.pem --key=old.pem", "no private key in PEM");
}

#[tokio::test]
async fn a_server_certificate_of_version_1_names_no_host_and_serves_without_verification() {
    let files = Files::new();
    files.issue_version_1("old", &files.authority("ca", VALID));
    let server = files.serve("old", None).await;
    assert_eq!(files.put(&server, "--insecure-skip-tls-verify"), "OK\n");
    files.assert_refused(&server, "--cacert=ca.pem", "not valid for any names");
}

#[tokio::test]
async fn the_certificate_with_the_wrong_dates_is_named_also_if_it_is_the_authority() {
    for (of_authority, of_server, cause) in [
        (EXPIRED, VALID, "has expired or is not yet valid: that of its authority \"ca\""),
        (VALID, EXPIRED, "certificate expired"),
        (VALID, 2199..2200, "certificate not valid yet"),
    ] {
        let files = Files::new();
        files.issue("server", of_server, &files.authority("ca", of_authority));
        let server = files.serve("server", None).await;
        files.assert_refused(&server, "--cacert=ca.pem", cause);
        files.assert_refused(&server, "SSL_CERT_FILE=ca.pem", cause);
    }
}

#[tokio::test]
async fn a_self_signed_certificate_in_the_store_of_the_system_is_trusted() {
    let files = Files::new();
    files.authority("own", VALID);
    files.authority("other", VALID);
    let server = files.serve("own", None).await;
    let store = files.0.path().join("store");
    fs::create_dir(&store).expect("ours");
    fs::copy(files.0.path().join("own.pem"), store.join("own.pem")).expect("ours");
    fs::write(store.join("bad.pem"), "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n")
        .expect("ours");
    for trust in ["SSL_CERT_FILE=own.pem", "SSL_CERT_DIR=store", "--cacert=own.pem"] {
        assert_eq!(files.put(&server, trust), "OK\n", "{trust}");
    }
    for trust in ["SSL_CERT_FILE=other.pem", "SSL_CERT_FILE=own.pem --cacert=other.pem"] {
        files.assert_refused(&server, trust, "signed by unknown authority");
    }
}

// SPDX-License-Identifier: Apache-2.0
//! The findings about callers that have no token, or are no members.
//!
//! Owns      findings 1, 6, 8 and 11, and the peer port of finding 10.
//! Holds     each cost is a count: of answers, bytes, guesses or entries.
//! Never     fails because the machine is slow.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Instant;

use cairn_proto::errors;
use cairn_proto::etcdserverpb::{self as pb, request_op::Request as Op};
use cairn_tests::request::txn;
use cairn_tests::server::{Program, Server};
use cairn_tests::tools;
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use crate::findings::process::rests;
use crate::findings::support::{PASSWORD, connect, get, login, measure, until, with_users};

const OK: &str = "HTTP/1.1 200";

/// One authority issues all certificates, and no flag names the members, as in the README of 0.1.0.
///
/// In CI: `the_certificates_of_users_do_not_open_the_peer_port_that_the_page_sets_up`.
#[tokio::test]
#[ignore = "only `cargo xtask full` runs it"]
async fn a_clients_certificate_does_not_open_the_peer_port() {
    let admitted = measure("admitted users, by users", [1, 10], async |users| {
        let dir = tempfile::tempdir().expect("a directory");
        let certs = dir.path().join("certs");
        cert(&certs, &["init"]);
        cert(&certs, &["issue", "peer", "members", "--hosts=localhost,127.0.0.1"]);
        let mut server = Server::idle(Program::cairn().arg("--peer-client-cert-auth"));
        let url = server.peer_url().replace("http:", "https:");
        let files = [("cert", "members.pem"), ("key", "members.key"), ("trusted-ca", "ca.pem")];
        server.give(files.map(|(flag, file)| format!("--peer-{flag}-file={}", certs.join(file).display())));
        server.give([format!("--listen-peer-urls={url}")]);
        server.begin();
        server.begun().await;
        assert!(opens(&url, &certs, "members").await, "a member is admitted");
        let mut admitted = 0;
        for name in (0..users).map(|n| format!("user{n}")) {
            cert(&certs, &["issue", "client", &name]);
            admitted += u64::from(opens(&url, &certs, &name).await);
        }
        admitted
    });
    let admitted = admitted.await;
    assert_eq!(admitted, [0, 0], "users were admitted as members");
}

/// In CI: `the_line_of_a_slow_call_is_as_short_for_a_key_of_two_megabytes_as_for_one_of_a_kilobyte`.
#[tokio::test]
#[ignore = "only `cargo xtask full` runs it"]
async fn a_long_key_leaves_a_short_line_in_the_log() {
    const LINE_BYTES_MAX: u64 = 4 << 10;
    let lines =
        measure("bytes of the longest line, by bytes of the key", [100_000, 1_000_000], async |bytes| {
            // With this flag, every call is slow.
            let server = Server::start(Program::cairn().arg("--warning-unary-request-duration=1ns")).await;
            let delete = pb::DeleteRangeRequest { key: vec![1; bytes as usize].into(), ..Default::default() };
            server.client().await.kv.delete_range(delete).await.expect("answered");
            let is_whole = |line: &str| line.contains("KV/DeleteRange") && line.ends_with('\n');
            until(async || server.log().split_inclusive('\n').any(is_whole)).await;
            server.log().lines().map(str::len).max().expect("a line") as u64
        });
    let lines = lines.await;
    assert!(
        lines.iter().all(|bytes| *bytes <= LINE_BYTES_MAX),
        "a line has more than {LINE_BYTES_MAX} bytes"
    );
}

/// Each compared guess leaves a line in the log. The log drops equal lines after 100 a second, so no size is larger.
///
/// In CI: `as_many_guesses_are_compared_however_many_come_at_once_and_hang_up`.
#[tokio::test]
#[ignore = "only `cargo xtask full` runs it"]
async fn guesses_wait_before_they_are_compared() {
    const BURST: u64 = 50;
    let early = measure("guesses compared before their turn, by guesses", [60, 100], async |guesses| {
        let server = with_users(Program::cairn().arg("--auth-failure-rate=1"), &[]).await;
        let client = server.client().await;
        let begin = Instant::now();
        let guess = |n| {
            let mut auth = client.auth.clone();
            async move { auth.authenticate(login("root", &format!("wrong{n}"))).await }
        };
        let _waiting: JoinSet<_> = (0..guesses).map(guess).collect();
        let compared = || server.log().matches("invalid authentication was requested").count() as u64;
        until(async || compared() >= BURST).await;
        rests(&server).await;
        // After the burst, each second that has begun allows one more guess.
        let compared = compared();
        let allowed = BURST + begin.elapsed().as_secs() + 1;
        println!("{compared} of {guesses} guesses were compared, and the rate allows {allowed}");
        compared.saturating_sub(allowed)
    });
    let early = early.await;
    assert_eq!(early, [0, 0], "guesses were compared before their turn");
}

/// In CI: `the_peer_port_answers_as_etcds_does`.
#[tokio::test]
#[ignore = "only `cargo xtask full` runs it"]
async fn the_peer_port_gives_a_stranger_no_hash() {
    let hashes = measure("hashes given, by requests", [4, 40], async |requests| {
        let server = Server::start(Program::cairn()).await;
        let mut hashes = 0;
        for _ in 0..requests {
            let socket = connect(&server.peer_url()).await;
            let response = get(socket, "/members/hashkv", r#"{"remembered":false}"#).await.expect("answered");
            assert!(response.starts_with(OK) || response.starts_with("HTTP/1.1 403"), "{response}");
            hashes += u64::from(response.starts_with(OK));
        }
        hashes
    });
    let hashes = hashes.await;
    assert_eq!(hashes, [0, 0], "a stranger got hashes");
}

/// A nested transaction without operations needs no right to any key.
///
/// In CI: `who_has_no_identity_puts_nothing_into_the_log_however_much_is_asked`.
#[tokio::test]
#[ignore = "only `cargo xtask full` runs it"]
async fn a_caller_without_a_token_adds_no_entry_to_the_log() {
    let entries = measure("entries, by transactions", [10, 100], async |transactions| {
        let server = with_users(Program::cairn(), &[]).await;
        let mut client = server.client().await;
        let token =
            client.auth.authenticate(login("root", PASSWORD)).await.expect("a token").into_inner().token;
        let mut index = async || {
            rests(&server).await;
            let mut request = tonic::Request::new(pb::StatusRequest {});
            request.metadata_mut().insert("token", token.parse().expect("a token is text"));
            client.maintenance.status(request).await.expect("a status").into_inner().raft_index
        };
        let before = index().await;
        for _ in 0..transactions {
            if let Err(rejection) = client.kv.txn(txn([Op::RequestTxn(txn([]))])).await {
                assert_eq!(rejection.message(), errors::USER_EMPTY.text);
            }
        }
        index().await - before
    });
    let entries = entries.await;
    assert_eq!(entries, [0, 0], "a caller without a token added entries");
}

/// Runs `cairn cert`.
fn cert(certs: &Path, args: &[&str]) {
    let dir = format!("--dir={}", certs.display());
    let output = Command::new(tools::cairn()).arg("cert").args(args).arg(dir).output().expect("it runs");
    assert!(output.status.success(), "{output:?}");
}

/// Returns whether the port answers a caller that shows the certificate of `name`.
async fn opens(url: &str, certs: &Path, name: &str) -> bool {
    let read =
        |name| CertificateDer::from_pem_file(certs.join(format!("{name}.pem"))).expect("a certificate");
    let key = PrivateKeyDer::from_pem_file(certs.join(format!("{name}.key"))).expect("a key");
    let mut roots = RootCertStore::empty();
    roots.add(read("ca")).expect("an authority");
    let config = ClientConfig::builder().with_root_certificates(roots);
    let config = config.with_client_auth_cert(vec![read(name)], key).expect("the key fits");
    let host = "localhost".try_into().expect("a name");
    let handshake = TlsConnector::from(Arc::new(config)).connect(host, connect(url).await);
    let Ok(socket) = handshake.await else { return false };
    get(socket, "/version", "").await.is_ok_and(|response| response.starts_with(OK))
}

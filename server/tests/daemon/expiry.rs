// SPDX-License-Identifier: Apache-2.0
//! Tests the life of certificates from `cairn cert`: their ends, their revocation, and a change of authority.
//!
//! Owns      a member that uses the directory `certs`, and the commands that an operator types beside it.
//! Never     sleeps: it waits for the expected event.

use crate::{
    certs::Client,
    http,
    support::{idle_daemon, run, run_to_end, until},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use cairn_tests::server::{Listener, Server};
use std::{fs, path::Path};
use tempfile::TempDir;

fn try_cert(dir: &Path, line: &str) -> (Option<i32>, String, String) {
    run_to_end(&["cert"].into_iter().chain(line.split(' ')).collect::<Vec<_>>(), dir)
}

/// Runs `cairn cert`. Returns its output with single spaces.
fn cert(dir: &Path, line: &str) -> String {
    let (status, out, errors) = try_cert(dir, line);
    assert_eq!(status, Some(0), "{line}: {errors}");
    out.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn directory(lines: &[&str]) -> TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    for line in lines {
        cert(dir.path(), line);
    }
    dir
}

/// Returns a member that is not started yet, with the files that these commands make in its directory.
fn member(lines: &[&str]) -> Server {
    let flags = "--listen-client-urls=https://127.0.0.1:0 --listen-metrics-urls=http://127.0.0.1:0 \
                 --cert-file=certs/m.pem --key-file=certs/m.key --trusted-ca-file=certs/ca.pem \
                 --client-cert-auth";
    let daemon = idle_daemon(&flags.split(' ').collect::<Vec<_>>());
    for line in lines {
        cert(daemon.dir(), line);
    }
    daemon
}

/// Replaces a file by the content of others, in one step.
fn concatenate(dir: &Path, to: &str, from: &[&str]) {
    let parts: Vec<_> = from.iter().map(|name| fs::read(dir.join(name)).expect("a file")).collect();
    crate::certs::files(dir).put(to, parts.concat());
}

async fn enters(daemon: &Server, dir: &str, name: &str) -> bool {
    Client::of_files(&daemon.dir().join(dir), name).get(daemon.address(), "/version", &[]).await.is_ok()
}

async fn shows(daemon: &Server, sample: &str) {
    let has_sample = |page: String| page.lines().any(|line| line == sample).then_some(());
    until(|| async { has_sample(http::get(daemon.addresses(Listener::Metrics)[0], "/metrics").await.body) })
        .await;
}

const SERVER: &str = "issue server m --hosts=localhost";

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn the_end_of_an_authority_shows_in_a_metric_and_in_the_log_until_it_is_dropped() {
    let mut daemon = member(&["init", SERVER, "init --dir=old --name=old --days=2"]);
    run(daemon.restart());
    let days = |days| format!("cairn_tls_authority_expiry_days{{listeners=\"client\"}} {days}");
    run(async {
        shows(&daemon, &days(3650)).await;
        concatenate(daemon.dir(), "own.pem", &["certs/ca.pem"]);
        concatenate(daemon.dir(), "certs/ca.pem", &["own.pem", "old/ca.pem"]);
        shows(&daemon, &days(2)).await;
        concatenate(daemon.dir(), "certs/ca.pem", &["own.pem"]);
        shows(&daemon, &days(3650)).await;
        // An authority in the chain that the member shows counts too.
        concatenate(daemon.dir(), "certs/m.pem", &["certs/m.pem", "old/ca.pem"]);
        shows(&daemon, &days(2)).await;
    });
    run(daemon.wait_for_line("the warning", |line| {
        line["msg"] == "an authority ends soon"
            && line["common-name"] == "old"
            && line["cert"] == "certs/ca.pem"
    }));
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn the_metrics_follow_renewed_certificates_of_the_member_and_of_a_client() {
    let short = format!("{SERVER} --days=3");
    let mut daemon = member(&["init", &short, "issue client alice --days=5", "issue client bob --days=40"]);
    run(daemon.restart());
    run(async {
        for (own, client) in [(3, 5), (365, 40)] {
            shows(&daemon, &format!("cairn_tls_certificate_expiry_days{{listeners=\"client\"}} {own}")).await;
            assert!(enters(&daemon, "certs", "alice").await && enters(&daemon, "certs", "bob").await);
            shows(&daemon, &format!("cairn_tls_client_certificate_expiry_days {client}")).await;
            cert(daemon.dir(), "renew");
        }
    });
    run(daemon.wait_for_line("the warning", |line| {
        line["msg"] == "a client's certificate ends soon" && line["common-name"] == "alice"
    }));
}

#[test]
fn no_certificate_outlives_its_authority() {
    let dir = directory(&["init --days=20", "issue client alice --days=5"]);
    assert!(cert(dir.path(), SERVER).ends_with("m.pem server 20 made: ends with its authority localhost"));
    let rotated = cert(dir.path(), "renew");
    assert!(rotated.contains("alice.pem client 20 made: ends with its authority"), "{rotated}");
    assert!(rotated.contains("m.pem server 20 ends soon: cairn cert init"), "{rotated}");
}

#[test]
fn a_host_that_no_caller_can_match_is_refused_with_the_form_that_works() {
    let dir = directory(&["init"]);
    for (host, advice) in [
        ("127.0.0.1:2379", ": write 127.0.0.1"),
        ("https://localhost", ": write localhost"),
        ("https://db.example:2379/", ": write db.example"),
        ("[::1]:2379", ": write ::1"),
        ("db.example.", ": write db.example"),
        ("a*.example", ""),
    ] {
        let (status, _, errors) = try_cert(dir.path(), &format!("issue server m --hosts=a,{host}"));
        assert!(status == Some(2) && errors.contains(&format!("not {host:?}{advice}\n")), "{errors}");
    }
    cert(dir.path(), "issue server m --hosts=*.peers.svc,db_1,::1,10.0.0.1");
}

// rule: TL-3
#[test]
fn a_crl_that_arrives_beside_the_trusted_ca_applies_without_a_flag() {
    let mut daemon = member(&["init", SERVER, "issue client alice", "issue client bob"]);
    fs::remove_file(daemon.dir().join("certs/ca.crl")).expect("removed");
    run(daemon.restart());
    run(async {
        assert!(enters(&daemon, "certs", "alice").await);
        cert(daemon.dir(), "revoke alice");
        assert!(!enters(&daemon, "certs", "alice").await);
        assert!(enters(&daemon, "certs", "bob").await);
    });
}

#[test]
fn a_revocation_keeps_the_crl_readable_for_the_user_of_the_member() {
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
    let dir = directory(&["init", "issue client alice"]);
    let crl = dir.path().join("certs/ca.crl");
    // Only root can give a file away. Any other user must stay its owner.
    if rustix::process::geteuid().is_root() {
        chown(&crl, Some(65534), None).expect("given away");
    }
    fs::set_permissions(&crl, fs::Permissions::from_mode(0o640)).expect("it is ours");
    let access = || fs::metadata(&crl).map(|file| (file.uid(), file.gid(), file.mode())).expect("it exists");
    let before = access();
    cert(dir.path(), "revoke alice");
    assert_eq!(access(), before);
}

#[test]
fn a_directory_of_a_member_takes_no_revocation_that_the_cluster_would_miss() {
    let dir = directory(&["init", "issue client alice"]);
    fs::write(dir.path().join("certs").join(cairn_host::security::pki::SETTINGS_FILE), "{}")
        .expect("written");
    let (status, _, errors) = try_cert(dir.path(), "revoke alice");
    assert!(status == Some(1) && errors.contains("cairnctl certificate"), "{errors}");
}

// rule: TL-3
#[test]
fn every_revocation_list_in_a_file_counts() {
    let mut daemon = member(&["init", SERVER, "issue client alice", "issue client dan", "revoke alice"]);
    for line in ["init --name=second", "issue client bob", "issue client eve", "revoke bob"] {
        cert(daemon.dir(), &format!("{line} --dir=new"));
    }
    for (name, from) in [("1", "certs/ca.crl"), ("2", "new/ca.crl")] {
        let der = fs::read(daemon.dir().join(from)).expect("a list");
        let pem =
            format!("a note\n-----BEGIN X509 CRL-----\n{}\n-----END X509 CRL-----\n", STANDARD.encode(&der));
        for (form, bytes) in [("der", &der[..]), ("pem", pem.as_bytes()), ("cut", &der[..der.len() / 2])] {
            fs::write(daemon.dir().join(format!("{name}.{form}")), bytes).expect("written");
        }
    }
    concatenate(daemon.dir(), "certs/ca.pem", &["certs/ca.pem", "new/ca.pem"]);
    concatenate(daemon.dir(), "new/ca.pem", &["certs/ca.pem"]);
    run(daemon.restart());
    let accepted = async || {
        let mut names = Vec::new();
        for (dir, name) in [("certs", "alice"), ("new", "bob"), ("certs", "dan"), ("new", "eve")] {
            names.extend(enters(&daemon, dir, name).await.then_some(name));
        }
        names
    };
    run(async {
        for lists in [["1.pem", "2.pem"], ["2.pem", "1.der"], ["2.der", "1.pem"], ["1.der", "2.der"]] {
            concatenate(daemon.dir(), "certs/ca.crl", &["1.der"]);
            assert_eq!(accepted().await, ["bob", "dan", "eve"]);
            concatenate(daemon.dir(), "certs/ca.crl", &lists);
            assert_eq!(accepted().await, ["dan", "eve"], "{lists:?}");
        }
        cert(daemon.dir(), "revoke dan");
        assert_eq!(accepted().await, ["eve"], "the command keeps the list of the other authority");
        concatenate(daemon.dir(), "certs/ca.crl", &["1.der", "2.cut"]);
        assert_eq!(accepted().await, ["eve"], "a list that was cut is not passed over");
    });
    run(daemon.wait_for("nor several whole lists"));
}

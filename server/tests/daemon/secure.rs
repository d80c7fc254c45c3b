// SPDX-License-Identifier: Apache-2.0
//! Tests members that use TLS between each other, as operators set them up, and the errors that operators see.
//!
//! Owns      which members accept each other by their certificates, and what both ends log about a refused one.
//! Holds     files are changed while the members run, and no member is restarted to notice it.
//! Never     sleeps: it waits for the expected event.

use crate::{
    certs::{Authority, ClientOptions, Files, Issued, files, peer_certificate},
    cluster::{CATCH_UP, PASSWORD, check_follows, close_to_strangers, get, log_in, write_past_the_log},
    members::{MemberUrls, Members, run},
    support::{assert_hidden, everything, run_to_end, until},
};
use cairn_proto::etcdserverpb as pb;
use cairn_tests::request::{put, with_token};
use cairn_tests::server::Server;
use rustix::process::Signal;
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use std::{fs, path::Path};
use tempfile::TempDir;
use tonic::Code;

const MEMBERS: usize = 3;

fn all_urls() -> Vec<MemberUrls> {
    (0..MEMBERS).map(|i| MemberUrls::secure(format!("m{i}"))).collect()
}

/// Puts a key through each member, and reads all keys from each.
async fn check_one_store(members: &Members) {
    for i in members.live() {
        let done = members.urls(i).kv().await.put(put(format!("k{i}"), "v")).await;
        done.expect("any member takes writes");
    }
    for i in members.live() {
        let all = pb::RangeRequest { range_end: "l".into(), ..get("k", false) };
        let found = members.urls(i).kv().await.range(all).await.expect("read").into_inner();
        assert_eq!(found.count as usize, members.live().len(), "through member {i}");
    }
    assert_eq!(members.hashes().await.len(), 1, "the same everywhere");
}

/// Returns the term and its leader, as a member sees them.
async fn term(members: &Members, i: usize) -> (u64, u64) {
    let mut maintenance = members.urls(i).maintenance().await;
    let status = maintenance.status(pb::StatusRequest {}).await.expect("a status").into_inner();
    (status.raft_term, status.leader)
}

/// Waits until the member was connected to each peer. Returns how often it has connected.
async fn connections(daemon: &mut Server) -> usize {
    const CONNECTED: &str = "established connection to a peer";
    let count = |lines: &[serde_json::Value]| lines.iter().filter(|line| line["msg"] == CONNECTED).count();
    daemon.wait_for_lines(CONNECTED, |lines| count(lines) >= MEMBERS - 1).await;
    daemon.read_all();
    count(daemon.lines())
}

fn der(pem: &str) -> CertificateDer<'static> {
    CertificateDer::from_pem_slice(pem.as_bytes()).expect("PEM")
}

async fn certificate_at(urls: &MemberUrls) -> CertificateDer<'static> {
    let address = urls.peer.strip_prefix("https://").expect("a URL");
    peer_certificate(tokio::net::TcpStream::connect(address).await.expect("it listens")).await
}

/// Runs a `cairn cert` command in a directory.
fn cert(dir: &Path, line: &str) {
    let words: Vec<&str> = std::iter::once("cert").chain(line.split_whitespace()).collect();
    let (status, _, stderr) = run_to_end(&words, dir);
    assert_eq!(status, Some(0), "{line}: {stderr}");
}

/// Returns the flags of a member with certificates that `cairn cert` made in `dir`.
fn from_cairn_cert(dir: &Path, name: &str) -> Vec<String> {
    let file = |file: String| dir.join("certs").join(file).display().to_string();
    let mut flags = vec![
        format!("--peer-cert-file={}", file(format!("{name}.pem"))),
        format!("--peer-key-file={}", file(format!("{name}.key"))),
        format!("--peer-trusted-ca-file={}", file("ca.pem".into())),
        "--peer-client-cert-auth".into(),
    ];
    // The certificate of m2 is only for servers, so m2 uses another one when it dials, which is only for clients.
    // m2 therefore accepts such certificates from others, and the other members need a flag for it.
    if name == "m2" {
        flags.push(format!("--peer-client-cert-file={}", file("m2-dials.pem".into())));
        flags.push(format!("--peer-client-key-file={}", file("m2-dials.key".into())));
    } else {
        flags.push("--peer-allow-client-certs".into());
    }
    flags.extend(CATCH_UP.map(str::to_owned));
    flags
}

// rule: TL-3, TL-12
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn members_with_certificates_of_cairn_cert_elect_replicate_grow_and_rotate_and_tell_no_secret() {
    let dir = tempfile::tempdir().expect("a directory");
    for line in [
        "init",
        "issue peer m0 --hosts=127.0.0.1",
        "issue peer m1 --hosts=127.0.0.1",
        "issue server m2 --hosts=127.0.0.1",
        "issue client m2-dials",
        "issue peer m3 --hosts=127.0.0.1",
    ] {
        cert(dir.path(), line);
    }
    run(async {
        let mut members =
            Members::start_at(all_urls(), |_, urls| from_cairn_cert(dir.path(), &urls.name)).await;
        check_one_store(&members).await;
        // A follower asks the leader about the lease, over plain HTTP with TLS.
        let leader = members.leader().await;
        let follower = (leader + 1) % MEMBERS;
        let mut lease = members.urls(follower).lease().await;
        let granted = lease.lease_grant(pb::LeaseGrantRequest { ttl: 60, id: 0 }).await.expect("granted");
        let left = pb::LeaseTimeToLiveRequest { id: granted.into_inner().id, keys: false };
        let left = lease.lease_time_to_live(left).await.expect("an answer").into_inner();
        assert!((58..=60).contains(&left.ttl), "{left:?}");

        // Every certificate is rotated while the members run.
        let before = term(&members, leader).await;
        let mut connected = Vec::new();
        for i in 0..MEMBERS {
            connected.push(connections(members.member(i)).await);
        }
        cert(dir.path(), "renew --within=400");
        for i in 0..MEMBERS {
            let fresh = fs::read_to_string(dir.path().join(format!("certs/m{i}.pem"))).expect("it is there");
            assert_eq!(certificate_at(&members.urls(i)).await, der(&fresh), "member {i} shows the new one");
        }
        check_one_store(&members).await;
        for (i, connected) in connected.into_iter().enumerate() {
            assert_eq!(term(&members, i).await, before, "nobody was elected");
            let now = connections(members.member(i)).await;
            assert_eq!(now, connected, "a connection that stands is not touched");
        }
        // A new connection uses the new certificates at both ends.
        members.kill(follower);
        members.restart(follower).await;
        check_one_store(&members).await;

        // A member that joins receives a snapshot.
        let leader = members.leader().await;
        let others: Vec<usize> = (0..MEMBERS).collect();
        close_to_strangers(&members.urls(leader)).await;
        let token = log_in(&members.urls(follower)).await;
        let last = write_past_the_log(&members, &others).await;
        let urls = MemberUrls::secure("m3");
        let wanted = pb::MemberAddRequest { peer_urls: vec![urls.peer.clone()], is_learner: false };
        let mut cluster = members.urls(leader).cluster().await;
        let refused = cluster.member_add(wanted.clone()).await.expect_err("of nobody");
        assert_eq!(
            (refused.code(), refused.message()),
            (Code::InvalidArgument, "etcdserver: user name is empty")
        );
        until(|| {
            let (mut cluster, wanted) = (cluster.clone(), with_token(&token, wanted.clone()));
            async move { cluster.member_add(wanted).await.ok() }
        })
        .await;
        let joined = members.join(urls, &from_cairn_cert(dir.path(), "m3"));
        members.restart(joined).await;
        check_follows(&mut members, joined, last).await;

        let mut secrets = vec![PASSWORD.to_owned(), token[..16].to_owned()];
        for name in ["m0", "m1", "m2", "m2-dials", "m3", "ca"] {
            let key = fs::read_to_string(dir.path().join(format!("certs/{name}.key"))).expect("it is there");
            secrets.extend(key.lines().filter(|line| !line.starts_with('-')).map(str::to_owned));
        }
        let secrets: Vec<&str> = secrets.iter().map(String::as_str).filter(|line| line.len() >= 8).collect();
        assert!(secrets.len() >= 2 + 6 * 2, "keys have lines");
        for i in members.live() {
            let address = members.urls(i).client.replace("http://", "");
            let metrics = crate::http::get(&address, "/metrics").await.body;
            let daemon = members.member(i);
            daemon.signal(Signal::KILL);
            daemon.ended().await;
            assert_hidden(&everything(daemon, &[&metrics]), &secrets);
        }
    });
}

/// Three members with certificates of the test's own authority.
struct Trio {
    authority: Authority,
    dir: TempDir,
    members: Members,
}

/// The file that a test changes.
const LIST: &str = "list.crl";

impl Trio {
    async fn start() -> Trio {
        let (authority, dir) = (Authority::new("the authority"), tempfile::tempdir().expect("a directory"));
        let files = files(dir.path());
        let ca = files.put("ca.pem", authority.pem());
        let list = files.put(LIST, authority.revoke(&[]));
        let members = Members::start_at(all_urls(), |_, urls| {
            let serial = urls.name[1..].parse::<u64>().expect("a number") + 0xA0;
            let [cert, key] = show(&files, &urls.name, &issue(&authority, &urls.name, serial));
            vec![
                format!("--peer-cert-file={cert}"),
                format!("--peer-key-file={key}"),
                format!("--peer-trusted-ca-file={ca}"),
                format!("--peer-crl-file={list}"),
                "--peer-client-cert-auth".into(),
                "--peer-cert-allowed-cn=m0,m1,m2".into(),
            ]
        })
        .await;
        Trio { authority, dir, members }
    }

    fn files(&self) -> Files {
        files(self.dir.path())
    }

    /// Kills the last member and starts it again. Waits until the first member has refused it in both directions, and
    /// it has logged the refusal itself. Then calls `mend`, and waits until the member is accepted again.
    async fn refuse_the_last(&mut self, refused: &RejectionLines, mend: impl Fn(&Trio)) {
        let last = MEMBERS - 1;
        let url = self.members.urls(last).peer;
        self.members.kill(last);
        self.members.member(last).begin();
        let first = self.members.member(0);
        let dialled = |line: &serde_json::Value| {
            line["msg"] == "no connection to a peer"
                && line["url"] == url
                && line["error"] == refused.dialling
        };
        first.wait_for_line(refused.dialling, dialled).await;
        let listened = |line: &serde_json::Value| {
            line["msg"] == "rejected connection on peer endpoint" && line["error"] == refused.listening
        };
        first.wait_for_line(refused.listening, listened).await;
        let is_refusal = |line: &serde_json::Value| {
            line["msg"] == "no connection to a peer"
                && line["error"].as_str().is_some_and(|error| error.contains(refused.told))
        };
        let daemon = self.members.member(last);
        daemon.wait_for_line(refused.told, is_refusal).await;
        daemon.read_all();
        assert!(!daemon.has_logged("established connection to a peer"), "{:#?}", daemon.lines());
        mend(self);
        self.members.member(last).begun().await;
    }
}

fn issue(authority: &Authority, name: &str, serial: u64) -> Issued {
    authority.issue(ClientOptions { name, serial, hosts: &["127.0.0.1"], ..ClientOptions::default() })
}

fn show(files: &Files, name: &str, issued: &Issued) -> [String; 2] {
    [files.put(&format!("{name}.pem"), &issued.cert), files.put(&format!("{name}.key"), &issued.key)]
}

/// The log lines about a refused member.
struct RejectionLines {
    /// The error of a member that dials it.
    dialling: &'static str,
    /// The error of a member that it dials.
    listening: &'static str,
    /// Part of its own error.
    told: &'static str,
}

// rule: TL-6, TL-7
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_member_that_cannot_be_verified_is_refused_at_both_ends_until_its_files_are_mended() {
    run(async {
        let mut trio = Trio::start().await;
        let good = issue(&trio.authority, "m2", 0xB0);
        let elsewhere = ClientOptions { name: "m2", hosts: &["10.9.9.9"], ..ClientOptions::default() };
        let cases = [
            (
                issue(&Authority::new("a stranger"), "m2", 1),
                RejectionLines {
                    dialling: "tls: failed to verify certificate: x509: certificate signed by unknown authority: add its \
                               authority to --peer-trusted-ca-file, if it is a member",
                    listening: "tls: failed to verify certificate: x509: certificate signed by unknown authority",
                    told: "remote error: tls: unknown certificate authority: it does not take the certificate",
                },
            ),
            (
                issue(&trio.authority, "other", 2),
                RejectionLines {
                    dialling: "client certificate authentication failed: neither --peer-cert-allowed-cn nor \
                               --peer-cert-allowed-hostname names its holder",
                    listening: "client certificate authentication failed",
                    told: "remote error: tls: unknown certificate: it does not take the certificate",
                },
            ),
            (
                trio.authority.issue(elsewhere),
                RejectionLines {
                    dialling: "tls: failed to verify certificate: x509: certificate is valid for 10.9.9.9, not \
                               127.0.0.1: issue it for the host of its peer URL, or announce a host that it names",
                    listening: "x509: certificate is valid for 10.9.9.9, not 127.0.0.1",
                    told: "",
                },
            ),
        ];
        for (bad, refused) in cases {
            show(&trio.files(), "m2", &bad);
            let mend = |trio: &Trio| drop(show(&trio.files(), "m2", &good));
            trio.refuse_the_last(&refused, mend).await;
            check_one_store(&trio.members).await;
        }
    });
}

// rule: TL-3
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_revoked_member_is_refused_by_those_that_it_dials_and_those_that_dial_it() {
    run(async {
        let mut trio = Trio::start().await;
        check_one_store(&trio.members).await;
        trio.files().put(LIST, trio.authority.revoke(&[0xA2]));
        // It dials again, because the revocation has closed its connections.
        trio.members.member(0).wait_for("rejected connection on peer endpoint").await;
        let refused = RejectionLines {
            dialling: "transport: certificate serial a2 revoked: it is in the CRL for peers: issue another one, if its \
                       holder is a member",
            listening: "transport: certificate serial a2 revoked",
            told: "remote error: tls: unknown certificate: it does not take the certificate",
        };
        let fresh = issue(&trio.authority, "m2", 0xB2);
        let mend = |trio: &Trio| drop(show(&trio.files(), "m2", &fresh));
        trio.refuse_the_last(&refused, mend).await;
        check_one_store(&trio.members).await;
    });
}

// rule: TL-8
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn members_that_make_their_own_certificates_talk_under_tls_and_verify_nobody() {
    run(async {
        let mut members = Members::start_at(all_urls(), |_, _| vec!["--peer-auto-tls".into()]).await;
        check_one_store(&members).await;
        for i in 0..MEMBERS {
            let daemon = members.member(i);
            assert!(daemon.has_logged("peer auto TLS encrypts and verifies nobody"), "{:#?}", daemon.lines());
            let made = daemon.data_dir().join("fixtures/peer/cert.pem");
            let made = fs::read_to_string(made).expect("it was made");
            assert_eq!(certificate_at(&members.urls(i)).await, der(&made));
        }
    });
}

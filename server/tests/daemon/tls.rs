// SPDX-License-Identifier: Apache-2.0
//! Tests TLS as clients and operators use it.
//!
//! Owns      which clients a secure listener accepts, with which protocol, and as which user.
//! Holds     the test makes all certificates, with its own authorities.
//! Never     sleeps, except to see that a silent connection is ended.

use crate::{
    certs::{Authority, Client, ClientOptions, Issued, files},
    frames::{self, PING},
    gateway::KEY,
    support::{WAIT_MAX, idle_daemon, run, run_to_end, start_daemon, until},
    web::{self, Headers, Reply, UPGRADE},
};
use cairn_proto::{
    authpb::{Permission, UserAddOptions, permission::Type},
    etcdserverpb::{self as pb, auth_client::AuthClient, kv_client::KvClient},
};
use cairn_tests::server::{Listener, Server};
use rustls::{CipherSuite, HandshakeKind, ProtocolVersion};
use std::{fs, os::unix::fs::PermissionsExt as _, time::Instant};
use tonic::transport::Channel;

const HTTPS: &str = "--listen-client-urls=https://127.0.0.1:0";

/// A daemon, the authority of its certificate, and the directory of its files.
struct Secured {
    authority: Authority,
    dir: tempfile::TempDir,
    daemon: Server,
}

impl Secured {
    async fn start(flags: &[&str]) -> Secured {
        Self::start_showing(ClientOptions::default(), |_, _| Vec::new(), flags).await
    }

    /// Starts a daemon. `more` writes files and returns the flags for them.
    async fn start_showing(
        ask: ClientOptions<'_>,
        more: impl FnOnce(&Authority, &crate::certs::Files) -> Vec<String>,
        flags: &[&str],
    ) -> Secured {
        let (authority, dir) = (Authority::new("the authority"), tempfile::tempdir().expect("a directory"));
        let files = files(dir.path());
        let mut all: Vec<String> = vec![HTTPS.into()];
        all.extend(files.show(&authority.issue(ask)));
        all.extend(more(&authority, &files));
        all.extend(flags.iter().map(|flag| (*flag).to_owned()));
        let all: Vec<&str> = all.iter().map(String::as_str).collect();
        let daemon = start_daemon(&all).await;
        Secured { authority, dir, daemon }
    }

    fn address(&self) -> &str {
        self.daemon.address()
    }

    fn issue(&self, name: &str, serial: u64) -> Issued {
        self.authority.issue(ClientOptions { name, serial, ..ClientOptions::default() })
    }

    fn client(&self, shows: Option<&Issued>) -> Client {
        Client::new(&self.authority, shows)
    }
}

/// Returns the flags that require a client certificate from the authority.
fn trusting(authority: &Authority, files: &crate::certs::Files) -> Vec<String> {
    vec!["--client-cert-auth".into(), format!("--trusted-ca-file={}", files.put("ca.pem", authority.pem()))]
}

async fn put(channel: Channel, key: &str) -> Result<i64, tonic::Status> {
    let put = pb::PutRequest { key: key.to_owned().into(), value: "v".into(), ..Default::default() };
    let response = KvClient::new(channel).put(put).await?.into_inner();
    Ok(response.header.expect("a header").revision)
}

/// Returns true if the server accepts a client.
async fn enters(client: &Client, address: &str) -> bool {
    match client.channel(address).await {
        Ok(channel) => put(channel, "enters").await.is_ok(),
        Err(_) => false,
    }
}

// rule: TL-4
#[test]
fn one_secure_port_serves_grpc_and_http_1_to_clients_that_offer_it_or_nothing() {
    let secured = run(Secured::start(&[]));
    assert!(secured.daemon.has_logged("serving client traffic securely"));
    assert!(!secured.daemon.has_logged("insecurely"));
    run(async {
        let (client, address) = (secured.client(None), secured.address());
        let channel = client.channel(address).await.expect("it shakes hands");
        assert_eq!(put(channel, "k").await.expect("put"), 2);
        for protocols in [&[][..], &["http/1.1"]] {
            let response = client.get(address, "/version", protocols).await.expect("an answer");
            assert!(response.contains("\"etcdserver\":\"3.7.1\""), "{protocols:?}: {response}");
        }
        for (protocols, chosen) in [(&["h2", "http/1.1"][..], Some(&b"h2"[..])), (&["http/1.1"], None)] {
            let stream = client.connect(address, protocols).await.expect("it shakes hands");
            assert_eq!(stream.get_ref().1.alpn_protocol(), chosen, "{protocols:?}");
        }
        let plain = tonic::transport::Endpoint::from_shared(format!("http://{address}")).expect("a URL");
        let refused = match plain.connect().await {
            Ok(channel) => put(channel, "k").await.is_err(),
            Err(_) => true,
        };
        assert!(refused, "nothing is served without TLS");
        assert!(client.connect(address, &["spdy/1"]).await.is_err());
    });
    let mut daemon = secured.daemon;
    run(daemon.wait_for("rejected connection on client endpoint"));
}

// rule: TL-4
#[test]
fn http_and_https_urls_of_one_address_are_told_apart_by_the_first_byte() {
    let port =
        std::net::TcpListener::bind("127.0.0.1:0").and_then(|l| l.local_addr()).expect("a port").port();
    let both = format!("--listen-client-urls=http://127.0.0.1:{port},https://127.0.0.1:{port}");
    let secured = run(Secured::start(&[&both]));
    assert!(secured.daemon.has_logged("serving client traffic securely"));
    assert!(secured.daemon.has_logged("insecurely"));
    run(async {
        assert!(enters(&secured.client(None), secured.address()).await);
        assert_eq!(put(secured.daemon.client().await.channel, "plain").await.expect("put"), 3);
    });
}

// rule: LIMIT-15
#[test]
fn under_tls_pings_have_a_policy_only_on_a_port_that_serves_nothing_but_grpc() {
    const PINGS: usize = 200;
    for (flags, answered) in [(&[][..], PINGS), (&["--listen-client-http-urls=https://127.0.0.1:0"], 3)] {
        let secured = run(Secured::start(flags));
        let pings = frames::frame(PING, 0, 0, &[0; 8]).repeat(PINGS);
        let pongs = run(async {
            let stream = secured.client(None).connect(secured.address(), &["h2"]).await;
            let mut peer = frames::RawClient::open(stream.expect("it shakes hands"), &pings).await;
            let mut pongs = 0;
            while pongs < PINGS && peer.next_of(PING).await.is_some() {
                pongs += 1;
            }
            pongs
        });
        assert_eq!(pongs, answered, "{flags:?}");
    }
}

#[test]
fn a_client_that_stops_sending_under_tls_gets_its_answer() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let secured = run(Secured::start(&[]));
    run(async {
        for closes_tls in [true, false] {
            let mut stream = secured.client(None).connect(secured.address(), &[]).await.expect("a stream");
            stream.write_all(b"GET /health HTTP/1.1\r\nhost: x\r\n\r\n").await.expect("sent");
            stream.flush().await.expect("sent");
            let closed =
                if closes_tls { stream.shutdown().await } else { stream.get_mut().0.shutdown().await };
            closed.expect("half closed");
            let mut status = [0; 12];
            stream.read_exact(&mut status).await.expect("an answer");
            assert_eq!(&status, b"HTTP/1.1 200");
        }
    });
}

// rule: TL-13
#[test]
fn a_socket_of_a_file_can_be_secure() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("s:1");
    let url = format!("--listen-client-urls=unixs://{}", path.display());
    let secured = run(Secured::start(&[&url]));
    run(async {
        let stream = tokio::net::UnixStream::connect(&path).await.expect("it listens");
        let name = rustls::pki_types::ServerName::try_from("localhost").expect("a name");
        let connector = secured.client(None).connector();
        connector.connect(name, stream).await.expect("it shakes hands");
    });
}

// rule: TL-2
// rule: TL-7
#[test]
fn client_certificates_are_asked_for_and_verified_where_authorities_are_named() {
    let authorities = |authority: &Authority, files: &crate::certs::Files| {
        vec![format!("--trusted-ca-file={}", files.put("ca.pem", authority.pem()))]
    };
    let secured = run(Secured::start_showing(ClientOptions::default(), authorities, &[]));
    let stranger = Authority::new("a stranger").issue(ClientOptions::default());
    let late = secured.authority.issue(ClientOptions { days: 0, ..ClientOptions::default() });
    run(async {
        let address = secured.address();
        assert!(enters(&secured.client(Some(&secured.issue("alice", 7))), address).await);
        for (shows, reason) in [(None, "none"), (Some(&stranger), "a stranger's"), (Some(&late), "expired")] {
            assert!(!enters(&secured.client(shows), address).await, "{reason}");
        }
    });
    let mut daemon = secured.daemon;
    for expected in [
        "tls: client didn't provide a certificate",
        "tls: failed to verify certificate: x509: certificate signed by unknown authority",
        "tls: failed to verify certificate: x509: certificate has expired or is not yet valid",
    ] {
        let is_rejection = |line: &serde_json::Value| {
            line["msg"] == "rejected connection on client endpoint" && line["error"] == expected
        };
        run(daemon.wait_for_line(expected, is_rejection));
    }
    let line = daemon.lines().iter().find(|line| line["msg"] == "rejected connection on client endpoint");
    let line = line.expect("it was logged");
    assert!(line["remote-addr"].as_str().is_some_and(|from| from.starts_with("127.0.0.1:")), "{line}");
    assert_eq!(line["server-name"], "localhost");
}

// rule: TL-6
#[test]
fn a_certificate_must_be_valid_for_an_allowed_host() {
    let secured = run(Secured::start_showing(
        ClientOptions::default(),
        trusting,
        &["--client-cert-allowed-hostname=a.example.org,b.example.org"],
    ));
    run(async {
        for (hosts, expected) in [
            (&["a.example.org"][..], true),
            (&["c.example.org", "b.example.org"], true),
            (&["*.example.org"], true),
            (&["c.example.org"], false),
            (&[], false),
        ] {
            let shows = secured.authority.issue(ClientOptions {
                name: "a.example.org",
                hosts,
                ..ClientOptions::default()
            });
            let client = secured.client(Some(&shows));
            assert_eq!(enters(&client, secured.address()).await, expected, "{hosts:?}");
        }
    });
    let mut daemon = secured.daemon;
    run(daemon.wait_for("rejected connection on client endpoint"));
    let failed = |line: &serde_json::Value| line["error"] == "client certificate authentication failed";
    assert!(daemon.lines().iter().any(failed), "{:#?}", daemon.lines());
}

// rule: TL-6
#[test]
fn a_peer_must_have_an_allowed_common_name() {
    let peers = |authority: &Authority, files: &crate::certs::Files| {
        let issued = authority.issue(ClientOptions::default());
        vec![
            "--listen-peer-urls=https://127.0.0.1:0".into(),
            format!("--peer-cert-file={}", files.put("peer.pem", issued.cert)),
            format!("--peer-key-file={}", files.put("peer.key", issued.key)),
            format!("--peer-trusted-ca-file={}", files.put("ca.pem", authority.pem())),
            "--peer-cert-allowed-cn=m1,m2".into(),
        ]
    };
    let secured = run(Secured::start_showing(ClientOptions::default(), peers, &["--log-level=debug"]));
    let peer = secured.daemon.addresses(Listener::Peer)[0].to_owned();
    run(async {
        for (name, expected) in [("m1", true), ("m2", true), ("m3", false), ("", false)] {
            let client = secured.client(Some(&secured.issue(name, 9)));
            assert_eq!(client.get(&peer, "/version", &[]).await.is_ok(), expected, "{name}");
        }
    });
    let mut daemon = secured.daemon;
    run(daemon.wait_for("rejected connection on peer endpoint"));
}

const PAGE: &str = include_str!("../../../docs/security-setup.md");

// rule: TL-14
#[test]
fn the_certificates_of_users_do_not_open_the_peer_port_that_the_page_sets_up() {
    let mut daemon = idle_daemon(&[]);
    let (page, _) = PAGE.split_once("\n## ").expect("the setup comes first");
    let typed = page.lines().filter_map(|line| line.strip_prefix("$ cairn cert "));
    let typed = typed.map(|line| line.split(" | ").next().expect("a first part"));
    let typed: Vec<&str> = typed.chain(["issue client alice"]).collect();
    assert!(typed.contains(&"issue client root"), "{typed:?}");
    for line in typed {
        let words: Vec<&str> = std::iter::once("cert").chain(line.split_whitespace()).collect();
        let (status, _, stderr) = run_to_end(&words, daemon.dir());
        assert_eq!(status, Some(0), "{line}: {stderr}");
    }
    let is_ours = |word: &&str| word.starts_with("--peer-") && !word.starts_with("--peer-urls");
    let flags: Vec<&str> = page.split_whitespace().filter(is_ours).collect();
    assert!(flags.contains(&"--peer-client-cert-auth") && flags.len() == 5, "{flags:?}");

    // The flags on the page, without and with the one that names the members.
    let (named, as_before): (Vec<&str>, Vec<&str>) =
        flags.iter().partition(|flag| flag.starts_with("--peer-cert-allowed-cn="));
    let of_users = |name| {
        format!("the certificate of {name:?} is for clients alone, and does not open the port for members")
    };
    for (named, error) in [(vec![], None), (named, Some("client certificate authentication failed"))] {
        let listen = vec!["--listen-peer-urls=https://127.0.0.1:0"];
        daemon.begin_with(&[listen, as_before.clone(), named].concat());
        run(daemon.begun());
        let (certs, peer) = (daemon.dir().join("certs"), daemon.addresses(Listener::Peer)[0].to_owned());
        run(async {
            for (name, is_member) in [("members", true), ("root", false), ("alice", false)] {
                let client = Client::of_files(&certs, name);
                assert_eq!(client.get(&peer, "/version", &[]).await.is_ok(), is_member, "{name}");
            }
        });
        for name in ["root", "alice"] {
            let error = error.map_or_else(|| of_users(name), str::to_owned);
            let is = |line: &serde_json::Value| {
                let advice = line["advice"].as_str().unwrap_or_default();
                line["error"] == error && advice.contains("--peer-cert-allowed-cn")
            };
            run(daemon.wait_for_line(&error, is));
        }
        run(daemon.stop());
    }
}

/// The name in a certificate, and the error of a put, a read and a list of users with it.
const BY_NAME: [(&str, [Option<&str>; 3]); 4] = [
    ("writer", [None, None, Some("etcdserver: permission denied")]),
    ("root", [None, None, None]),
    (
        "nobody",
        [
            Some("etcdserver: permission denied"),
            Some("etcdserver: permission denied"),
            Some("etcdserver: user name not found"),
        ],
    ),
    (
        "",
        [
            Some("etcdserver: permission denied"),
            Some("etcdserver: permission denied"),
            Some("etcdserver: user name is empty"),
        ],
    ),
];

// rule: AU-31
#[test]
fn the_common_name_of_a_certificate_is_a_user() {
    let secured = run(Secured::start_showing(ClientOptions::default(), trusting, &["--bcrypt-cost=4"]));
    run(async {
        let address = secured.address();
        let channel = secured.client(Some(&secured.issue("root", 2))).channel(address).await.expect("let in");
        let mut auth = AuthClient::new(channel);
        for (name, no_password) in [("root", false), ("writer", true)] {
            let add = pb::AuthUserAddRequest {
                name: name.into(),
                password: if no_password { String::new() } else { "secret".into() },
                options: Some(UserAddOptions { no_password }),
                ..Default::default()
            };
            auth.user_add(add).await.expect("added");
            auth.role_add(pb::AuthRoleAddRequest { name: name.into() }).await.expect("added");
            auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: name.into(), role: name.into() })
                .await
                .expect("granted");
        }
        let perm = Permission { perm_type: Type::Readwrite as i32, key: "k".into(), range_end: "".into() };
        let grant = pb::AuthRoleGrantPermissionRequest { name: "writer".into(), perm: Some(perm) };
        auth.role_grant_permission(grant).await.expect("granted");
        auth.auth_enable(pb::AuthEnableRequest {}).await.expect("enabled");

        for (serial, (name, expected)) in BY_NAME.into_iter().enumerate() {
            let issued = secured.issue(name, 10 + serial as u64);
            let channel = secured.client(Some(&issued)).channel(address).await.expect("let in");
            let read = pb::RangeRequest { key: "k".into(), ..Default::default() };
            let told = [
                put(channel.clone(), "k").await.err(),
                KvClient::new(channel.clone()).range(read).await.err(),
                AuthClient::new(channel).user_list(pb::AuthUserListRequest {}).await.err(),
            ];
            let told = told.each_ref().map(|status| status.as_ref().map(|status| status.message()));
            assert_eq!(told, expected, "{name:?}");
        }

        // A token overrides the certificate, even if the token is invalid.
        let login = pb::AuthenticateRequest { name: "root".into(), password: "secret".into() };
        let token = auth.authenticate(login).await.expect("logged in").into_inner().token;
        let channel =
            secured.client(Some(&secured.issue("nobody", 20))).channel(address).await.expect("let in");
        for (token, expected) in [(token.as_str(), None), ("false.1", Some("etcdserver: invalid auth token"))]
        {
            let mut list = tonic::Request::new(pb::AuthUserListRequest {});
            list.metadata_mut().insert("token", token.parse().expect("a header"));
            let told = AuthClient::new(channel.clone()).user_list(list).await.err();
            assert_eq!(told.as_ref().map(|status| status.message()), expected);
        }
    });
}

// rule: AU-31
#[test]
fn authorities_alone_make_no_user_of_a_certificate() {
    let authorities = |authority: &Authority, files: &crate::certs::Files| {
        vec![format!("--trusted-ca-file={}", files.put("ca.pem", authority.pem()))]
    };
    let secured = run(Secured::start_showing(ClientOptions::default(), authorities, &["--bcrypt-cost=4"]));
    run(async {
        let channel =
            secured.client(Some(&secured.issue("root", 2))).channel(secured.address()).await.expect("let in");
        let mut auth = AuthClient::new(channel);
        let add = pb::AuthUserAddRequest { name: "root".into(), password: "p".into(), ..Default::default() };
        auth.user_add(add).await.expect("added");
        auth.role_add(pb::AuthRoleAddRequest { name: "root".into() }).await.expect("added");
        auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() })
            .await
            .expect("granted");
        auth.auth_enable(pb::AuthEnableRequest {}).await.expect("enabled");
        let told = auth.user_list(pb::AuthUserListRequest {}).await.expect_err("nobody asks");
        assert_eq!(told.message(), "etcdserver: user name is empty");
    });
}

// rule: TL-3
#[test]
fn a_revoked_certificate_is_refused_on_every_listener_from_the_change_of_the_list_on() {
    let revoking = |authority: &Authority, files: &crate::certs::Files| {
        let peer = authority.issue(ClientOptions::default());
        let ca = files.put("ca.pem", authority.pem());
        let list = files.put("list.crl", authority.revoke(&[]));
        vec![
            "--client-cert-auth".into(),
            format!("--trusted-ca-file={ca}"),
            format!("--client-crl-file={list}"),
            "--listen-client-http-urls=https://127.0.0.1:0".into(),
            "--listen-peer-urls=https://127.0.0.1:0".into(),
            format!("--peer-cert-file={}", files.put("peer.pem", peer.cert)),
            format!("--peer-key-file={}", files.put("peer.key", peer.key)),
            format!("--peer-trusted-ca-file={ca}"),
            format!("--peer-crl-file={list}"),
        ]
    };
    let secured = run(Secured::start_showing(ClientOptions::default(), revoking, &[]));
    let (grpc, http) =
        (secured.daemon.address().to_owned(), secured.daemon.addresses(Listener::Client)[1].to_owned());
    let peer = secured.daemon.addresses(Listener::Peer)[0].to_owned();
    let (good, bad) = (secured.issue("good", 0x1234), secured.issue("bad", 0xABCD));
    let (good, bad) = (secured.client(Some(&good)), secured.client(Some(&bad)));
    run(async {
        let stands = bad.channel(&grpc).await.expect("not revoked yet");
        put(stands.clone(), "k").await.expect("put");
        let kept = good.channel(&grpc).await.expect("never revoked");
        files(secured.dir.path()).put("list.crl", secured.authority.revoke(&[0x7777, 0xABCD]));
        for client in [&good, &bad] {
            let expected = std::ptr::eq(client, &good);
            assert_eq!(enters(client, &grpc).await, expected, "gRPC");
            assert_eq!(client.get(&http, "/version", &[]).await.is_ok(), expected, "HTTP/1.1");
            assert_eq!(client.get(&http, "/health", &["http/1.1"]).await.is_ok(), expected, "ALPN http/1.1");
            assert_eq!(client.get(&peer, "/version", &[]).await.is_ok(), expected, "peers");
        }
        put(stands, "k").await.expect_err("the revocation has closed its connection");
        put(kept, "k").await.expect("other connections stay");
        files(secured.dir.path()).put("list.crl", "not a list");
        assert!(!enters(&bad, &grpc).await, "the list that could be read stays in force");
        assert!(enters(&good, &grpc).await);
    });
    let mut daemon = secured.daemon;
    run(daemon.wait_for("cannot load changed TLS files"));
    let revoked = "transport: certificate serial abcd revoked";
    for endpoint in ["client", "peer"] {
        let message = format!("rejected connection on {endpoint} endpoint");
        let is_refusal = |line: &serde_json::Value| line["msg"] == message && line["error"] == revoked;
        assert!(daemon.lines().iter().any(is_refusal), "{endpoint}: {:#?}", daemon.lines());
    }
}

// rule: TL-3
#[test]
fn changed_files_are_shown_to_new_connections_and_do_not_touch_old_ones() {
    let secured =
        run(Secured::start_showing(ClientOptions { serial: 1, ..ClientOptions::default() }, trusting, &[]));
    let shown = async |client: &Client| -> Vec<u8> {
        let stream = client.connect(secured.address(), &["h2"]).await.expect("it shakes hands");
        stream.get_ref().1.peer_certificates().expect("it shows one")[0].to_vec()
    };
    let der = |issued: &Issued| {
        use rustls::pki_types::{CertificateDer, pem::PemObject as _};
        CertificateDer::from_pem_slice(issued.cert.as_bytes()).expect("PEM").to_vec()
    };
    let other = Authority::new("another authority");
    run(async {
        let user = secured.issue("user", 5);
        let client = secured.client(Some(&user));
        let stands = client.channel(secured.address()).await.expect("let in");
        let before = shown(&client).await;

        let files = files(secured.dir.path());
        let fresh = secured.issue("fresh", 2);
        files.put("server.pem", &fresh.cert);
        assert_eq!(shown(&client).await, before, "a certificate without its key is not shown");
        files.put("server.key", &fresh.key);
        assert_eq!(shown(&client).await, der(&fresh));

        let others = Client::new(&secured.authority, Some(&other.issue(ClientOptions::default())));
        assert!(!enters(&others, secured.address()).await);
        files.put("ca.pem", format!("{}{}", secured.authority.pem(), other.pem()));
        assert!(enters(&others, secured.address()).await, "a new authority");
        files.put("ca.pem", other.pem());
        assert!(!enters(&client, secured.address()).await, "one that is gone");
        put(stands, "k").await.expect("a connection that stands is not touched");
    });
    let mut daemon = secured.daemon;
    run(daemon.wait_for("loaded changed TLS files"));
    assert!(daemon.has_logged("cannot load changed TLS files; those loaded before stay in force"));
}

#[test]
fn no_handshake_is_resumed() {
    let secured = run(Secured::start_showing(ClientOptions::default(), trusting, &[]));
    run(async {
        for version in [ProtocolVersion::TLSv1_2, ProtocolVersion::TLSv1_3] {
            let user = secured.issue("user", 5);
            let client = Client::of_version(&secured.authority, Some(&user), Some(version), None);
            for _ in 0..2 {
                // The server sends session tickets with its answer.
                client.get(secured.address(), "/version", &[]).await.expect("an answer");
                let stream = client.connect(secured.address(), &[]).await.expect("it shakes hands");
                let kind = stream.get_ref().1.handshake_kind();
                assert!(!matches!(kind, Some(HandshakeKind::Resumed)), "{version:?}: {kind:?}");
            }
        }
    });
}

// rule: TL-8
#[test]
fn a_certificate_of_its_own_is_made_once_for_its_owner_alone() {
    let mut daemon = run(start_daemon(&[HTTPS, "--auto-tls"]));
    let fixtures = daemon.data_dir().join("fixtures/client");
    let mode = |path: &std::path::Path| fs::metadata(path).expect("it is there").permissions().mode() & 0o777;
    assert_eq!(
        [mode(&fixtures), mode(&fixtures.join("cert.pem")), mode(&fixtures.join("key.pem"))],
        [0o700, 0o600, 0o600]
    );
    let made = fs::read_to_string(fixtures.join("cert.pem")).expect("it is there");
    assert!(!daemon.data_dir().join("fixtures/peer").exists());
    run(daemon.stop());
    run(daemon.restart());
    assert_eq!(fs::read_to_string(fixtures.join("cert.pem")).ok(), Some(made.clone()));
    run(async {
        let stream = tokio::net::TcpStream::connect(daemon.address()).await.expect("it listens");
        let shown = crate::certs::peer_certificate(stream).await;
        use rustls::pki_types::{CertificateDer, pem::PemObject as _};
        assert_eq!(shown, CertificateDer::from_pem_slice(made.as_bytes()).expect("PEM"));
    });
}

// rule: TL-8
#[test]
fn files_win_over_a_certificate_to_be_made() {
    let secured = run(Secured::start(&["--auto-tls"]));
    assert!(secured.daemon.has_logged("ignoring client auto TLS since certs given"));
    assert!(!secured.daemon.data_dir().join("fixtures").exists());
}

// rule: TL-10
#[test]
fn versions_and_suites_are_those_of_the_flags() {
    const SUITE: CipherSuite = CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384;
    let secured = run(Secured::start(&[
        "--tls-max-version=TLS1.2",
        "--cipher-suites=TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,TLS_RSA_WITH_AES_128_CBC_SHA",
    ]));
    assert!(secured.daemon.has_logged("cipher suite is not offered"));
    run(async {
        let stream = secured.client(None).connect(secured.address(), &["h2"]).await.expect("it shakes hands");
        let session = stream.get_ref().1;
        assert_eq!(session.protocol_version(), Some(ProtocolVersion::TLSv1_2));
        assert_eq!(session.negotiated_cipher_suite().map(|suite| suite.suite()), Some(SUITE));
        for (version, suite) in [
            (ProtocolVersion::TLSv1_3, None),
            (ProtocolVersion::TLSv1_2, Some(CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256)),
        ] {
            let client = Client::of_version(&secured.authority, None, Some(version), suite);
            assert!(client.connect(secured.address(), &["h2"]).await.is_err(), "{version:?} {suite:?}");
        }
    });
    let mut daemon = secured.daemon;
    run(daemon.wait_for("rejected connection on client endpoint"));
    let secured = run(Secured::start(&["--tls-min-version=TLS1.3"]));
    run(async {
        let old = Client::of_version(&secured.authority, None, Some(ProtocolVersion::TLSv1_2), None);
        assert!(old.connect(secured.address(), &["h2"]).await.is_err());
        assert!(enters(&secured.client(None), secured.address()).await);
    });
}

// rule: TL-5
#[test]
fn metrics_are_told_to_certificates_that_name_where_they_come_from() {
    let secured = run(Secured::start_showing(
        ClientOptions::default(),
        trusting,
        &["--listen-metrics-urls=https://127.0.0.1:0"],
    ));
    let metrics = secured.daemon.addresses(Listener::Metrics)[0].to_owned();
    run(async {
        for (hosts, expected) in [
            (&["127.0.0.1"][..], true),
            (&["localhost"], true),
            (&[], true),
            (&["10.1.2.3"], false),
            (&["elsewhere.invalid"], false),
        ] {
            let issued = secured.authority.issue(ClientOptions { hosts, ..ClientOptions::default() });
            let client = secured.client(Some(&issued));
            let told = client.get(&metrics, "/metrics", &[]).await;
            assert_eq!(told.is_ok_and(|page| page.contains("etcd_server_id")), expected, "{hosts:?}");
            assert!(enters(&client, secured.address()).await, "clients may come from anywhere");
        }
    });
    let mut daemon = secured.daemon;
    run(daemon.wait_for("rejected connection on client endpoint"));
    let line = daemon.lines().iter().find(|line| line["msg"] == "rejected connection on client endpoint");
    assert_eq!(line.expect("it was logged")["ip-addresses"], serde_json::json!(["10.1.2.3"]));
}

#[test]
fn the_days_that_a_certificate_is_valid_are_told_and_warned_about() {
    let secured = run(Secured::start_showing(
        ClientOptions { days: 6, ..ClientOptions::default() },
        |_, _| Vec::new(),
        &[],
    ));
    run(async {
        let client = secured.client(None);
        let page = until(async || {
            let page = client.get(secured.address(), "/metrics", &[]).await.ok()?;
            let told = |days| {
                page.contains(&format!("cairn_tls_certificate_expiry_days{{listeners=\"client\"}} {days}\n"))
            };
            (told(5) || told(6)).then_some(page)
        })
        .await;
        assert!(!page.contains("listeners=\"peer\""), "{page}");
    });
    let mut daemon = secured.daemon;
    run(daemon.wait_for("a certificate ends soon"));
    let line =
        daemon.lines().iter().find(|line| line["msg"] == "a certificate ends soon").expect("it was logged");
    assert!(line["days"] == 5 || line["days"] == 6, "{line}");
    assert_eq!(line["listeners"], "client");
    let long = run(Secured::start(&[]));
    assert!(!long.daemon.has_logged("a certificate ends soon"), "a hundred days are left");
}

#[test]
fn files_that_cannot_be_used_stop_the_start_with_their_name() {
    let dir = tempfile::tempdir().expect("a directory");
    let files = files(dir.path());
    let (authority, other) = (Authority::new("a"), Authority::new("b"));
    let (one, two) = (authority.issue(ClientOptions::default()), other.issue(ClientOptions::default()));
    let (cert, key) = (files.put("1.pem", &one.cert), files.put("1.key", &one.key));
    let other_key = files.put("2.key", &two.key);
    let (empty, absent) = (files.put("empty", ""), dir.path().join("absent").display().to_string());
    let ca = files.put("ca.pem", authority.pem());
    for (flags, reason) in [
        (vec![("cert-file", &cert), ("key-file", &other_key)], "private key does not match public key"),
        (vec![("cert-file", &empty), ("key-file", &key)], "empty: no certificate in PEM"),
        (vec![("cert-file", &cert), ("key-file", &empty)], "empty: no private key in PEM"),
        (vec![("cert-file", &cert), ("key-file", &absent)], "absent: No such file"),
        (
            vec![("cert-file", &cert), ("key-file", &key), ("trusted-ca-file", &key)],
            "1.key: no certificate in PEM",
        ),
        (
            vec![
                ("cert-file", &cert),
                ("key-file", &key),
                ("trusted-ca-file", &ca),
                ("client-crl-file", &cert),
            ],
            "1.pem: not a list of revoked certificates in DER",
        ),
    ] {
        let flags = flags.iter().map(|(name, file)| format!("--{name}={file}"));
        let mut all: Vec<String> = vec![HTTPS.into(), "--advertise-client-urls=http://127.0.0.1:1".into()];
        all.push("--listen-peer-urls=http://127.0.0.1:0".into());
        all.extend(flags);
        let all: Vec<&str> = all.iter().map(String::as_str).collect();
        let (status, _, stderr) = run_to_end(&all, dir.path());
        assert_eq!(status, Some(1), "{stderr}");
        assert!(stderr.contains(reason), "{reason}: {stderr}");
        assert!(!stderr.contains("PRIVATE KEY"), "{stderr}");
    }
}

// rule: TL-11
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn connections_that_never_shake_hands_end_in_ten_seconds_and_hold_up_nobody() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    const SILENT: usize = 500;
    let secured = run(Secured::start(&["--listen-client-http-urls=http://127.0.0.1:0"]));
    let plain = secured.daemon.addresses(Listener::Client)[1].to_owned();
    run(async {
        let begin = Instant::now();
        let mut silent = Vec::new();
        for n in 0..SILENT {
            // Silent before the TLS handshake, stuck in the middle of a ClientHello, silent on a plain port, and
            // stuck there.
            let address = if n % 4 < 2 { secured.address() } else { plain.as_str() };
            let mut stream = tokio::net::TcpStream::connect(address).await.expect("it listens");
            match n % 4 {
                1 => stream.write_all(&[22, 3, 1, 2, 0, 1, 0]).await.expect("written"),
                3 => stream.write_all(b"PRI * HTTP/2").await.expect("written"),
                _ => {}
            }
            silent.push(stream);
        }
        assert!(enters(&secured.client(None), secured.address()).await, "nobody waits for the silent");
        for (n, mut stream) in silent.into_iter().enumerate() {
            let mut rest = Vec::new();
            // The connection may be reset or closed. Both are an end.
            let end = tokio::time::timeout(WAIT_MAX, stream.read_to_end(&mut rest)).await;
            assert!(end.is_ok(), "connection {n} was never ended");
        }
        let took = begin.elapsed().as_secs();
        assert!((9..20).contains(&took), "{took} s");
    });
}

/// Sends a request by HTTP/1.1. Returns `None` if the server refuses the connection.
async fn https(
    secured: &Secured,
    shows: &Issued,
    request: &str,
    headers: Headers<'_>,
    body: &str,
) -> Option<Reply> {
    let stream = secured.client(Some(shows)).connect(secured.address(), &[]).await.ok()?;
    web::send_over(stream, request, headers, body.as_bytes()).await.ok()
}

// rule: AU-32
#[test]
fn no_certificate_is_a_user_of_the_gateway_not_even_the_servers_own() {
    let secured = run(Secured::start_showing(
        ClientOptions { name: "root", ..ClientOptions::default() },
        trusting,
        &["--bcrypt-cost=4", "--rest-prefix=/kv"],
    ));
    let (root, nameless) = (secured.issue("root", 7), secured.issue("", 8));
    run(async {
        let login = r#"{"name":"root","user":"root","role":"root","password":"p"}"#;
        for path in ["user/add", "user/grant", "enable"] {
            assert_eq!(
                https(&secured, &root, &format!("POST /v3/auth/{path}"), &[], login)
                    .await
                    .expect("let in")
                    .status,
                200
            );
        }
        assert!(enters(&secured.client(Some(&root)), secured.address()).await, "over gRPC the name counts");
        let token = https(&secured, &nameless, "POST /v3/auth/authenticate", &[], login)
            .await
            .expect("let in")
            .json()
            .await;
        let token = [("authorization", token["token"].as_str().expect("a token"))];
        for request in ["POST /v3/kv/put", "POST /v3beta/kv/put", "PUT /kv/k"] {
            for (shows, reason) in
                [(&root, "CommonName of client sending"), (&nameless, "user name is empty")]
            {
                let response =
                    https(&secured, shows, request, &[], KEY).await.expect("let in").through("\n").await;
                assert!(response.contains(reason), "{request}: {response}");
            }
            assert!(https(&secured, &nameless, request, &token, KEY).await.expect("let in").status < 300);
        }
        assert_eq!(https(&secured, &root, "GET /v3/watch", UPGRADE, "").await.expect("let in").status, 400);
    });
}

// rule: AU-32
#[test]
fn with_enable_auth_a_named_certificate_is_let_in_and_lends_no_permission() {
    let flags = ["--enable-auth", "--bcrypt-cost=4", "--cors=*"];
    let secured = run(Secured::start_showing(ClientOptions::default(), trusting, &flags));
    let root = secured.issue("root", 7);
    let send = async |request, headers: Headers<'_>, body| {
        https(&secured, &root, request, headers, body).await.expect("let in")
    };
    run(async {
        let channel = secured.client(Some(&root)).channel(secured.address()).await.expect("connected");
        let mut auth = AuthClient::new(channel);
        let add = pb::AuthUserAddRequest { name: "app".into(), password: "p".into(), ..Default::default() };
        auth.user_add(add).await.expect("added");
        let grant = pb::AuthUserGrantRoleRequest { user: "app".into(), role: "root".into() };
        auth.user_grant_role(grant).await.expect("granted");

        let refusal = send("POST /v3/kv/put", &[], KEY).await.json().await;
        assert_eq!(refusal["message"], "etcdserver: user name is empty");
        let login =
            send("POST /v3/auth/authenticate", &[], r#"{"name":"app","password":"p"}"#).await.json().await;
        let token = [("authorization", login["token"].as_str().expect("a token"))];
        assert_eq!(send("POST /v3/kv/put", &token, KEY).await.status, 200);

        // The certificate counts for the log level and for gRPC, but not for a page that `--cors` allows.
        let origin = ("origin", "https://site.example");
        let level = r#"{"Level":"info"}"#;
        assert_eq!(send("PUT /config/local/log", &[], level).await.status, 204);
        assert_eq!(send("PUT /config/local/log", &[origin], level).await.status, 400);
        let mut of_page = tonic::Request::new(pb::AuthUserListRequest {});
        of_page.metadata_mut().insert(origin.0, origin.1.parse().expect("text"));
        let refusal = auth.user_list(of_page).await.expect_err("a page has no user");
        assert_eq!(refusal.message(), "etcdserver: user name is empty");
    });
}

#[test]
fn a_revoked_certificate_opens_no_websocket_and_no_json_call() {
    let revoking = |authority: &Authority, files: &crate::certs::Files| {
        [
            trusting(authority, files),
            vec![format!("--client-crl-file={}", files.put("list.crl", authority.revoke(&[])))],
        ]
        .concat()
    };
    let secured = run(Secured::start_showing(ClientOptions::default(), revoking, &[]));
    let (good, bad) = (secured.issue("good", 7), secured.issue("bad", 8));
    let statuses = async |shows| {
        [
            https(&secured, shows, "GET /v3/watch", UPGRADE, "").await,
            https(&secured, shows, "POST /v3/kv/put", &[], KEY).await,
        ]
        .map(|reply| Some(reply?.status))
    };
    run(async {
        assert_eq!(statuses(&bad).await, [Some(101), Some(200)]);
        files(secured.dir.path()).put("list.crl", secured.authority.revoke(&[8]));
        assert_eq!(statuses(&bad).await, [None, None]);
        assert_eq!(statuses(&good).await, [Some(101), Some(200)]);
    });
}

// SPDX-License-Identifier: Apache-2.0
//! Tests JSON web tokens as callers and operators use them.
//!
//! Never     knows how a token is signed: `cairn_host::security::jwt` tests that.

use crate::{
    certs::files,
    proxies::{self, Watch, create},
    support::{assert_hidden, everything, run, run_to_end, start_daemon, until},
};
use cairn_proto::etcdserverpb::{self as pb, auth_client::AuthClient};
use cairn_tests::request::with_token;
use cairn_tests::server::Server;
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};
use std::path::Path;
use tonic::{Code, transport::Channel};

/// Writes a key pair. Returns the options for the private and the public key.
fn keys(dir: &Path) -> (String, String) {
    let pair = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("a key");
    let files = files(dir);
    (
        format!("priv-key={}", files.put("jwt.key", pair.serialize_pem())),
        format!("pub-key={}", files.put("jwt.pub", pair.public_key_pem())),
    )
}

/// Creates root with a password, and turns authentication on.
async fn enable(auth: &mut AuthClient<Channel>) {
    let add = pb::AuthUserAddRequest { name: "root".into(), password: "p".into(), ..Default::default() };
    auth.user_add(add).await.expect("added");
    auth.role_add(pb::AuthRoleAddRequest { name: "root".into() }).await.expect("added");
    let grant = pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
    auth.user_grant_role(grant).await.expect("granted");
    auth.auth_enable(pb::AuthEnableRequest {}).await.expect("enabled");
}

async fn log_in(auth: &mut AuthClient<Channel>) -> Result<String, tonic::Status> {
    let login = pb::AuthenticateRequest { name: "root".into(), password: "p".into() };
    Ok(auth.authenticate(login).await?.into_inner().token)
}

/// Returns the result of a put with this token.
async fn put(daemon: &Server, token: &str) -> Result<(), (u32, String)> {
    let put = with_token(token, pb::PutRequest { key: "k".into(), ..Default::default() });
    let response = daemon.client().await.kv.put(put).await;
    response.map(|_| ()).map_err(|status| (status.code() as u32, status.message().to_owned()))
}

const OLD: &str = "etcdserver: revision of auth store is old";
const INVALID: &str = "etcdserver: invalid auth token";

// rule: AU-26
#[test]
fn a_token_is_good_until_rights_change_or_it_ends_and_over_a_restart() {
    let dir = tempfile::tempdir().expect("a directory");
    let (private, public) = keys(dir.path());
    let flag = |ttl: &str| format!("--auth-token=jwt,sign-method=ES256,{private},{public},ttl={ttl}");
    let mut daemon = run(start_daemon(&["--bcrypt-cost=4", &flag("5m")]));
    assert!(!daemon.has_logged("simple token is not cryptographically signed"));
    let token = run(async {
        let mut auth = daemon.client().await.auth;
        enable(&mut auth).await;
        let old = log_in(&mut auth).await.expect("logged in");
        assert_eq!(old.split('.').count(), 3, "{old}");
        assert_eq!(put(&daemon, &old).await, Ok(()));
        let add = pb::AuthUserAddRequest { name: "alice".into(), password: "p".into(), ..Default::default() };
        auth.user_add(with_token(&old, add)).await.expect("added");
        assert_eq!(put(&daemon, &old).await, Err((3, OLD.into())), "rights have changed");
        let token = log_in(&mut auth).await.expect("logged in again");
        assert_eq!(put(&daemon, &token).await, Ok(()));
        let mut false_one = token.clone();
        false_one.pop();
        assert_eq!(put(&daemon, &false_one).await, Err((16, INVALID.into())));
        token
    });
    run(async {
        daemon.stop().await;
        daemon.give([flag("1s")]);
        daemon.restart().await;
        assert_eq!(put(&daemon, &token).await, Ok(()), "nobody has to remember it");
        let short = log_in(&mut daemon.client().await.auth).await.expect("logged in");
        until(async || {
            let told = put(&daemon, &short).await;
            assert!(matches!(&told, Ok(()) | Err((16, _))), "{told:?}");
            told.is_err().then_some(())
        })
        .await;
    });
}

// rule: WATCH-11
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_watch_stream_whose_token_is_outdated_takes_new_watchers_or_ends_as_unavailable() {
    let dir = tempfile::tempdir().expect("a directory");
    let (private, _) = keys(dir.path());
    let daemon = run(start_daemon(&[
        "--bcrypt-cost=4",
        &format!("--auth-token=jwt,sign-method=ES256,{private},ttl=4s"),
    ]));
    let proxy = run(proxies::start("grpc-proxy", &["--endpoints", &daemon.url()]));
    run(async {
        let mut auth = daemon.client().await.auth;
        enable(&mut auth).await;
        let token = log_in(&mut auth).await.expect("logged in");
        let go_client = [("client-api-version", "3.7")];
        let mut direct = Watch::open_with(&daemon, &token, &go_client).await;
        let mut proxied = Watch::open_with(&proxy, &token, &go_client).await;
        let mut other_library = Watch::open(&daemon, &token).await;
        let mut other_proxied = Watch::open(&proxy, &token).await;
        for stream in [&mut direct, &mut proxied, &mut other_library, &mut other_proxied] {
            assert!(!stream.ask(create("first", 0)).await.canceled);
        }
        until(async || put(&daemon, &token).await.err()).await;
        assert!(!direct.ask(create("second", 0)).await.canceled);
        assert_eq!(proxied.ends_at(create("second", 0)).await, Code::Unavailable);
        for server in [&daemon, &proxy] {
            let refusal = Watch::open_with(server, &token, &go_client).await.ask(create("first", 0)).await;
            assert!(
                refusal.cancel_reason.ends_with(INVALID),
                "a new stream needs a valid token: {refusal:?}"
            );
        }

        let fresh = log_in(&mut auth).await.expect("logged in again");
        let change = pb::AuthUserChangePasswordRequest {
            name: "root".into(),
            password: "q".into(),
            ..Default::default()
        };
        auth.user_change_password(with_token(&fresh, change)).await.expect("changed");
        assert_eq!(direct.ends_at(create("third", 0)).await, Code::Unavailable);
        for stream in [&mut other_library, &mut other_proxied] {
            assert!(stream.ask(create("third", 0)).await.canceled, "it would not resume its first watcher");
        }
    });
}

// rule: AU-27
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn who_has_the_public_key_alone_takes_tokens_and_gives_none() {
    let dir = tempfile::tempdir().expect("a directory");
    let (private, public) = keys(dir.path());
    let signing = format!("--auth-token=jwt,sign-method=ES256,{private}");
    let mut daemon = run(start_daemon(&["--bcrypt-cost=4", &signing]));
    let token = run(async {
        let mut auth = daemon.client().await.auth;
        enable(&mut auth).await;
        log_in(&mut auth).await.expect("logged in")
    });
    let verifying = format!("--auth-token=jwt,sign-method=ES256,{public}");
    run(async {
        daemon.stop().await;
        daemon.give([verifying]);
        daemon.restart().await;
        assert_eq!(put(&daemon, &token).await, Ok(()));
        let refused = log_in(&mut daemon.client().await.auth).await.expect_err("it cannot sign");
        assert_eq!(
            (refused.code() as u32, refused.message()),
            (2, "auth: token signing attempted with verify-only key")
        );
        let mut lease = daemon.client().await.lease;
        let grant = with_token(&token, pb::LeaseGrantRequest { ttl: 1, id: 7 });
        lease.lease_grant(grant).await.expect("granted");
        until(async || {
            let leases =
                daemon.client().await.lease.lease_leases(with_token(&token, pb::LeaseLeasesRequest {})).await;
            leases.expect("listed").into_inner().leases.is_empty().then_some(())
        })
        .await;
    });
}

// rule: AU-28
#[test]
fn keys_that_cannot_be_used_stop_the_start() {
    let dir = tempfile::tempdir().expect("a directory");
    let (private, public) = keys(dir.path());
    let other = tempfile::tempdir().expect("a directory");
    let (_, foreign) = keys(other.path());
    for (options, reason) in [
        ("sign-method=ES256".to_owned(), "auth: missing key data"),
        (format!("sign-method=ES256,{private},{foreign}"), "auth: public and private keys don't match"),
        (format!("sign-method=RS256,{private}"), "no private key for RS256 in PEM"),
        (format!("sign-method=HS256,{public}"), "auth: missing key data"),
        ("sign-method=ES256,priv-key=absent".into(), "cannot read absent"),
    ] {
        let flag = format!("--auth-token=jwt,{options}");
        let flags = [
            &flag,
            "--listen-client-urls=http://127.0.0.1:0",
            "--advertise-client-urls=http://127.0.0.1:1",
            "--listen-peer-urls=http://127.0.0.1:0",
        ];
        let (status, _, said) = run_to_end(&flags, dir.path());
        assert_eq!(status, Some(1), "{said}");
        assert!(said.contains(reason), "{reason}: {said}");
    }
}

#[test]
fn changed_keys_are_taken_up() {
    let dir = tempfile::tempdir().expect("a directory");
    let (private, _) = keys(dir.path());
    let flag = format!("--auth-token=jwt,sign-method=ES256,{private}");
    let mut daemon = run(start_daemon(&["--bcrypt-cost=4", &flag]));
    run(async {
        let mut auth = daemon.client().await.auth;
        enable(&mut auth).await;
        let old = log_in(&mut auth).await.expect("logged in");
        keys(dir.path());
        until(async || put(&daemon, &old).await.is_err().then_some(())).await;
        let fresh = log_in(&mut auth).await.expect("logged in");
        assert_eq!(put(&daemon, &fresh).await, Ok(()));
    });
    run(daemon.wait_for("loaded changed keys of tokens"));
}

#[test]
fn tokens_and_keys_are_in_no_line_of_the_log_and_in_no_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let files = files(dir.path());
    let secret = "a key that is to be seen nowhere";
    let flag = format!("--auth-token=jwt,sign-method=HS256,priv-key={}", files.put("secret", secret));
    let mut daemon = run(start_daemon(&["--bcrypt-cost=4", "--log-level=debug", &flag]));
    let token = run(async {
        let mut auth = daemon.client().await.auth;
        enable(&mut auth).await;
        let token = log_in(&mut auth).await.expect("logged in");
        assert_eq!(put(&daemon, &token).await, Ok(()));
        assert!(put(&daemon, &format!("{token}x")).await.is_err());
        token
    });
    // A crash must not write the secrets either, so the limit for core dumps is too small for one.
    let limits =
        std::fs::read_to_string(format!("/proc/{}/limits", daemon.pid().as_raw_pid())).expect("it runs");
    let limit = limits.lines().find_map(|line| line.strip_prefix("Max core file size")).expect("a limit");
    assert!(["0", "1"].contains(&limit.split_whitespace().next().expect("a number")), "{limit}");
    run(daemon.stop());
    let signature = token.rsplit('.').next().expect("three parts");
    assert_hidden(&everything(&daemon, &[]), &[secret, &token, signature]);
}

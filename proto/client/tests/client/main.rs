// SPDX-License-Identifier: Apache-2.0
//! `Client` against a `TestServer`, and the programs of the last release's docs. It is one test, because it looks at the
//! whole process and changes its working directory.

mod released_docs;

use cairn::{TestServer, commands::cert};
use cairn_client::{Client, Endpoint, Transaction};
use cairn_proto::etcdserverpb::{self as pb, auth_client::AuthClient};
use futures_util::FutureExt as _;
use std::{
    fs,
    path::Path,
    time::{Duration, Instant},
};

type TestResult = Result<(), Box<dyn std::error::Error>>;

const TTL: Duration = Duration::from_secs(600);
const HUNG: Duration = Duration::from_secs(60);

/// Returns the handled signals, and the numbers of threads and of open files of members.
fn process_state() -> (Vec<String>, usize) {
    let status = fs::read_to_string("/proc/self/status").expect("Linux has it");
    let lines = status.lines().filter(|line| line.starts_with("SigCgt") || line.starts_with("Threads"));
    let is_of_member = |target: &Path| target.to_string_lossy().contains("/member");
    let files = fs::read_dir("/proc/self/fd").expect("Linux has it").flatten();
    let stores = files.filter(|file| fs::read_link(file.path()).is_ok_and(|target| is_of_member(&target)));
    (lines.map(str::to_owned).collect(), stores.count())
}

#[test]
fn servers_and_clients_work_and_leave_the_process_as_it_was() -> TestResult {
    released_docs::crash_if_child()?;
    // The C library handles a signal of its own from the first thread on.
    let _first_thread = std::thread::spawn(|| {
        loop {
            std::thread::park()
        }
    });
    let before = process_state();
    let dir = tempfile::tempdir()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        Box::pin(released_docs::programs_still_run()).await?;
        Box::pin(tls_and_a_login_admit_only_the_right_client(dir.path())).await?;
        let server = TestServer::start_with(&["-auto-tls=false"])?;
        Box::pin(a_later_endpoint_with_tls_is_never_dialled_without_it(&server)).await?;
        Box::pin(watchers_that_are_not_read_hold_up_no_call(&server)).await?;
        Box::pin(a_lock_whose_key_was_written_again_is_lost(&server)).await?;
        Box::pin(a_watch_and_a_lock_outlive_a_restart(dir.path())).await
    })?;
    drop(runtime);
    assert!(
        TestServer::start_with(&["--no-such-flag"]).is_err_and(|error| error.to_string().contains("no-such"))
    );
    let began = Instant::now();
    while process_state() != before {
        assert!(began.elapsed() < HUNG, "{:?}, and before {before:?}", process_state());
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}

async fn a_lock_whose_key_was_written_again_is_lost(server: &TestServer) -> TestResult {
    let client = Client::builder(server.url()).timeout(HUNG).connect().await?;
    let mut lock = client.lock("reloaded", HUNG).await?;
    let key = client.get_prefix("reloaded/").await?.0.remove(0).key;
    client.delete(&key).await?;
    client.put(&key, "").await?;
    tokio::time::timeout(HUNG, lock.lost()).await?;
    assert!(!lock.unlock().await?);
    Ok(())
}

async fn tls_and_a_login_admit_only_the_right_client(dir: &Path) -> TestResult {
    for line in ["init", "issue peer member --hosts=127.0.0.1", "issue client app"] {
        let words =
            Vec::from_iter(line.split(' ').map(str::to_owned).chain([format!("--dir={}", dir.display())]));
        assert!(matches!(cert::run(&words), cert::CertOutcome::Done(_)), "{line}");
    }
    let files = [
        ("cert-file", "member.pem"),
        ("key-file", "member.key"),
        ("trusted-ca-file", "ca.pem"),
        ("audit-log", "audit"),
    ];
    let flags = files.map(|(flag, file)| format!("--{flag}={}", dir.join(file).display()));
    let server =
        TestServer::start_with(&[&flags.each_ref().map(String::as_str)[..], &["--bcrypt-cost=4"]].concat())?;
    let certified =
        |url: &str| Client::builder(url).certificate_files(dir.join("app.pem"), dir.join("app.key"));
    let trusting = certified(server.url()).ca_file(dir.join("ca.pem")).timeout(HUNG);
    let anonymous = trusting.clone().connect().await?;
    let mut auth = AuthClient::new(anonymous.channel());
    auth.user_add(pb::AuthUserAddRequest {
        name: "root".into(),
        password: "right".into(),
        ..Default::default()
    })
    .await?;
    auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() }).await?;
    auth.auth_enable(pb::AuthEnableRequest {}).await?;

    assert_eq!(trusting.clone().login("root", "right").connect().await?.put("k", "v").await?, 2);
    assert!(trusting.login("root", "wrong").connect().await.is_err());
    assert!(anonymous.get("k").await.is_err() && anonymous.watch("k", None).await.is_err());
    assert!(
        certified(server.url()).timeout(Duration::from_secs(1)).connect().await.is_err(),
        "an unknown CA"
    );
    let plain = certified(&server.url().replace("https", "http")).connect().await;
    assert!(plain.is_err_and(|status| status.message().contains("would not use TLS")));
    let mixed = Client::connect(&format!("{},http://127.0.0.1:1", server.url())).await;
    assert!(mixed.is_err_and(|status| status.message().contains("would not use TLS")));
    let in_url = Client::connect(&server.url().replace("//", "//root:right@")).await;
    assert!(in_url.is_err_and(|status| !status.message().contains("right")));
    Ok(())
}

async fn a_later_endpoint_with_tls_is_never_dialled_without_it(server: &TestServer) -> TestResult {
    let client = Client::builder(server.url()).timeout(Duration::from_secs(1)).connect().await?;
    client.channel().set_endpoints(Endpoint::list(&server.url().replace("http", "https")));
    assert!(client.get("k").await.is_err_and(|status| status.message().contains("another scheme")));
    Ok(())
}

async fn watchers_that_are_not_read_hold_up_no_call(server: &TestServer) -> TestResult {
    let client = Client::builder(server.url()).timeout(HUNG).connect().await?;
    let _unread = futures_util::future::try_join_all((0..40).map(|_| client.watch("large", None))).await?;
    for _ in 0..4 {
        client.put("large", vec![7; 1 << 20]).await?;
        assert!(client.get("large").await?.is_some());
    }
    Ok(())
}

async fn a_watch_and_a_lock_outlive_a_restart(dir: &Path) -> TestResult {
    let data = format!("--data-dir={}/data", dir.display());
    // Another test's connection could take a port of 127.0.0.1 between the two starts.
    let server = TestServer::start_with(&[&data, "--listen-client-urls=http://127.0.63.1:0"])?;
    assert!(Client::connect(&server.url().replace("http", "htps")).await.is_err());
    let client = Client::builder(server.url()).timeout(Duration::MAX).connect().await?;
    let mut watcher = client.watch("k", None).await?;
    let first = client.lock("deploy", TTL).await?;
    let listen = format!("--listen-client-urls={}", server.url());
    drop(server);
    let _server = TestServer::start_with(&[&data, &listen])?;

    assert_eq!(client.get_prefix("deploy/").await?.0.len(), 1);
    let revision = client.put("k", "v").await?;
    assert_eq!(watcher.next_events().await?.events[0].kv.as_ref().map(|kv| kv.mod_revision), Some(revision));
    assert!(tokio::time::timeout(Duration::from_millis(200), client.lock("deploy", TTL)).await.is_err());
    // Neither the dropped lock nor the abandoned wait lasts for its TTL.
    let first_token = first.fencing_token();
    std::thread::spawn(|| drop(first)).join().expect("it needs no runtime");
    let second = tokio::time::timeout(HUNG, client.lock("deploy", TTL)).await??;
    assert!(second.fencing_token() > first_token && second.unlock().await?);
    let mut third = client.lock("deploy", TTL).await?;
    let key = client.get_prefix("deploy/").await?.0.remove(0).key;
    client.delete(&key).await?;
    let began = Instant::now();
    while third.lost().now_or_never().is_none() {
        assert!(began.elapsed() < HUNG, "each wait is cancelled at once");
        tokio::task::yield_now().await;
    }
    client.put(&key, "").await?;
    assert!(client.txn(Transaction::new().when(third.held_condition())).await.is_err());
    client.delete(&key).await?;
    assert!(!third.unlock().await?);
    assert!(client.delete("k").await? && !client.delete("k").await?);
    Ok(())
}

// SPDX-License-Identifier: Apache-2.0
//! The Rust programs that the docs of 0.4.0 show, word for word, and one use of each further name in them.
//!
//! If this file does not compile, a promise is broken: fix the library, and not the example. At a release, add the
//! examples and names that its docs have gained. The example of docs/clients.md needs `etcd-client`, so its copy is
//! `tests/clients/rust/src/bin/manual.rs`.

use super::{HUNG, TTL, TestResult};
use std::env;

pub(super) async fn programs_still_run() -> TestResult {
    // The examples create their stores in the working directory.
    let previous_dir = env::current_dir()?;
    let dir = tempfile::tempdir()?;
    env::set_current_dir(&dir)?;
    readme::run()?;
    store_example::run()?;
    embed_the_key_value_store()?;
    start_a_server_in_a_test().await?;
    names_of_the_database()?;
    names_of_the_engine()?;
    Box::pin(names_of_the_client()).await?;
    Ok(env::set_current_dir(previous_dir)?)
}

/// The store example starts its own program again, which is this test here. That child writes and exits.
pub(super) fn crash_if_child() -> TestResult {
    if env::var_os("WRITE_AND_CRASH").is_some() { store_example::run() } else { Ok(()) }
}

/// README.md and engine/mvcc/README.md.
#[rustfmt::skip]
mod readme {
    use cairn_mvcc::{Database, DatabaseError, Keys};

    fn main() -> Result<(), DatabaseError> {
        let db = Database::open("colors")?;
        let mut watcher = db.watch(Keys::prefix("color/"));
        let morning = db.put("color/sky", "red")?; // It is on disk now.
        db.put("color/sky", "blue")?;

        assert_eq!(db.get("color/sky")?, Some(b"blue".to_vec()));
        assert_eq!(db.snapshot_at(morning)?.get("color/sky")?, Some(b"red".to_vec()));
        println!("{:?}", watcher.next());
        Ok(())
    }

    pub(super) fn run() -> super::TestResult {
        Ok(main()?)
    }
}

/// engine/examples/store.rs.
#[rustfmt::skip]
mod store_example {
    use std::error::Error;
    use std::{env, process};

    use cairn_engine::embedded::RevisionStore;

    fn main() -> Result<(), Box<dyn Error>> {
        if let Some(dir) = env::var_os("WRITE_AND_CRASH") {
            let mut store = RevisionStore::open(dir)?;
            // Each write is on the disk when it returns.
            store.write(&["red"])?;
            store.write(&["green", "blue"])?;
            // The crash: no destructor runs, and nothing closes the store.
            process::exit(9);
        }

        // A second process writes and crashes. The next open recovers from the log.
        let dir = tempfile::tempdir()?;
        process::Command::new(env::current_exe()?).env("WRITE_AND_CRASH", dir.path()).status()?;
        let mut store = RevisionStore::open(dir.path())?;
        assert_eq!(store.write(&["yellow"])?, 4);

        // An old revision stays readable until a compaction drops it. A reader from before still has it.
        let before = store.read();
        store.compact(2)?;
        assert_eq!(before.get(1)?.as_deref(), Some(&b"red"[..]));
        assert!(store.read().get(1)?.is_none());

        let mut scan = store.read().scan(1);
        while let Some((revision, value)) = scan.next()? {
            println!("{revision}: {}", String::from_utf8_lossy(value));
        }
        Ok(())
    }

    pub(super) fn run() -> super::TestResult {
        main()
    }
}

/// proto/client/README.md.
#[expect(dead_code, reason = "its endpoint is not a server of this test")]
async fn client_readme() -> TestResult {
    let client = cairn_client::Client::connect("http://127.0.0.1:2379").await?;
    client.put("color", "red").await?;
    Ok(())
}

// The rest is from docs/embedding.md.

fn embed_the_key_value_store() -> TestResult {
    use cairn_mvcc::{Condition, Database, Transaction};

    let db = Database::open("data")?;
    let revision = db.put("queued/1", "build")?;

    let mut claim = Transaction::new();
    claim.when(Condition::mod_revision_is("queued/1", revision));
    claim.delete("queued/1").put("running/1", "build");
    db.commit(&claim)?;

    for job in db.prefix("running/") {
        println!("{:?}", job?);
    }
    Ok(())
}

#[rustfmt::skip]
#[expect(dead_code, reason = "its endpoints are not servers of this test")]
async fn connect_to_a_cluster() -> TestResult {
    use cairn_client::{Client, Transaction};

    let client = Client::builder("https://m1:2379,https://m2:2379").ca_file("ca.pem").login("app", "secret").connect().await?;

    let lock = client.lock("deploy", std::time::Duration::from_secs(10)).await?;
    client.txn(Transaction::new().when(lock.held_condition()).put("version", "2")).await?;
    lock.unlock().await?;
    Ok(())
}

#[expect(unused_variables, reason = "the example ends before it uses the client")]
async fn start_a_server_in_a_test() -> TestResult {
    let server = cairn::TestServer::start()?;
    let client = cairn_client::Client::connect(server.url()).await?;
    Ok(())
}

fn names_of_the_database() -> TestResult {
    use cairn_mvcc::{Condition, Database, DatabaseError, Keys, Transaction};

    let mut options = Database::default_options();
    options.overlay_bytes = 4 << 20;
    options.overlay_bytes_max = 4 << 20;
    options.page_source = cairn_engine::PageSourceKind::Pread;
    let db = Database::open_with("names", options)?;
    let first = db.put("a", "1")?;
    db.put("b", "2")?;
    db.put("c", "3")?;
    assert!(db.get_entry("a")?.is_some());
    assert_eq!(db.get_with("a", <[u8]>::len)?, Some(1));
    assert_eq!(db.range("a".."c").rev().count(), 2);
    assert_eq!(db.history("a")?.count(), 1);
    assert!(db.watch_from(Keys::prefix("a"), first)?.next().is_some());

    let snapshot = db.snapshot();
    assert!(db.delete("a")?);
    assert_eq!(db.delete_range("b".."c")?, 1);
    assert!(snapshot.get("a")?.is_some());

    let mut stale = Transaction::new();
    stale.when(Condition::mod_revision_is("a", first));
    match db.commit(&stale) {
        Err(DatabaseError::ConditionFailed) => {}
        Err(error @ (DatabaseError::DiskFull | DatabaseError::Storage(_))) => return Err(error.into()),
        other => panic!("the condition must fail: {other:?}"),
    }

    db.compact(db.revision())?;
    db.backup("names.backup")?;
    assert!(Database::restore("names.backup", "restored")?.get("c")?.is_some());
    Ok(())
}

fn names_of_the_engine() -> TestResult {
    use cairn_engine::{CommitMeta, Db, InstallId, Options, TreeDef, TreeKind};

    const TREE: TreeDef =
        TreeDef { id: 1, name: "colors", kind: TreeKind::Ordered, leaf_pages: 1, weight: |_, _| 1 };
    let db = Db::create(&env::current_dir()?.join("trees"), &[TREE], InstallId(1), Options::default())?;
    let mut txn = db.begin()?;
    txn.insert(&TREE, b"sky", b"blue")?;
    txn.commit(CommitMeta::default(), 1)?;
    db.checkpoint()?;
    db.confirm()?;
    db.verify()?;
    assert!(db.view().get(&TREE, b"sky")?.is_some());
    Ok(())
}

async fn names_of_the_client() -> TestResult {
    use cairn_client::{Client, LeaseSession, Lock, Transaction};
    use cairn_proto::etcdserverpb::{StatusRequest, maintenance_client::MaintenanceClient};
    use futures_util::FutureExt as _;

    // `main.rs` uses `ca_file`, `certificate_files` and `login` on a server with TLS.
    let server = cairn::TestServer::start_with(&["--name=documented"])?;
    let client = Client::builder(server.url()).timeout(HUNG).connect().await?;
    let revision = client.put("color", "red").await?;
    assert!(client.get("color").await?.is_some());
    assert_eq!(client.get_prefix("col").await?.0.len(), 1);
    client.watch("color", Some(revision)).await?.next_events().await?;
    client.watch_prefix("col", Some(revision)).await?.next_events().await?;
    assert!(client.delete("color").await?);

    let mut lease: LeaseSession = client.lease(TTL).await?;
    assert!(lease.lost().now_or_never().is_none());
    let mut lock: Lock = client.lock("deploy", TTL).await?;
    assert!(lock.lost().now_or_never().is_none());
    let mut deploy = Transaction::new();
    deploy.when(lock.held_condition()).put("version", "2");
    client.txn(&deploy).await?;
    lock.unlock().await?;
    let refusal: tonic::Status = client.txn(&deploy).await.expect_err("the lock is no longer held");
    assert_eq!(refusal.code(), tonic::Code::Aborted);

    let channel = client.channel();
    let one_member = channel.to_endpoint(&channel.endpoints()[0]);
    MaintenanceClient::new(one_member).status(StatusRequest {}).await?;
    Ok(())
}

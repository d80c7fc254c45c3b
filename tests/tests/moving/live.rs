// SPDX-License-Identifier: Apache-2.0
//! `migrate live` loses no revision, lease or watch, whatever interrupts it.

mod control;
mod troubles;

use std::sync::Arc;
use std::time::Duration;

use cairn_proto::etcdserverpb::{self as pb, request_op::Request, watch_request::RequestUnion};
use cairn_tests::client::Client;
use cairn_tests::cluster::{everything, leader};
use cairn_tests::history::Event;
use cairn_tests::request::txn;
use cairn_tests::server::{Program, Server};
use cairn_tests::{scale, tools};
use parking_lot::Mutex;
use rand::{Rng as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use tokio::task::JoinSet;
use tokio_stream::StreamExt as _;

use crate::moving::support::{
    Content, Running, cairnctl, etcdctl, etcds, fill, must, protect, put, refused, revision, until, write,
};

/// The lease that a client renews all the time.
const RENEWED: i64 = 4;
/// The pause of a writer between two requests.
const PACE: Duration = Duration::from_millis(10);

fn sides(from: &Server, to: &[Server]) -> String {
    format!("--from={} --to={}", from.url(), to.iter().map(Server::url).collect::<Vec<_>>().join(","))
}

async fn renew(client: &Client, id: i64) -> i64 {
    let request = tokio_stream::once(pb::LeaseKeepAliveRequest { id }).chain(tokio_stream::pending());
    let mut answers = client.lease.clone().lease_keep_alive(request).await.expect("a stream").into_inner();
    answers.message().await.expect("an answer").expect("one").ttl
}

/// Writes until the server refuses for another reason than a busy machine.
async fn writer(client: Client, seed: u64) -> tonic::Status {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    loop {
        match write_on(client.clone(), &mut rng).await {
            Err(status) if !status.message().contains("timed out") => return status,
            late => println!("a writer goes on after {late:?}"),
        }
    }
}

/// Puts, deletes, and grants, renews and revokes leases, until the server refuses.
async fn write_on(mut client: Client, rng: &mut ChaCha8Rng) -> Result<(), tonic::Status> {
    loop {
        let lease =
            client.lease.lease_grant(pb::LeaseGrantRequest { id: 0, ttl: 2_000 }).await?.into_inner().id;
        for _ in 0..rng.random_range(1..30) {
            let n = rng.random_range(0..300);
            let lease = [0, lease, RENEWED][rng.random_range(0..3)];
            let key = format!("k{:07}", n + 1).into();
            let range_end = format!("k{:07}", n + 4).into();
            let delete =
                Request::RequestDeleteRange(pb::DeleteRangeRequest { key, range_end, prev_kv: false });
            let put = Request::RequestPut(put(format!("k{n:07}"), rng.random_range(0..500), lease));
            client.kv.txn(txn(rng.random_ratio(1, 5).then_some(delete).into_iter().chain([put]))).await?;
            tokio::time::sleep(PACE).await;
        }
        assert!(renew(&client, RENEWED).await > 0);
        client.lease.lease_revoke(pb::LeaseRevokeRequest { id: lease }).await?;
    }
}

async fn watcher(mut client: Client, start_revision: i64, seen: Arc<Mutex<Vec<Event>>>) {
    let create = pb::WatchCreateRequest {
        key: "k".into(),
        range_end: "l".into(),
        start_revision,
        ..Default::default()
    };
    let create =
        tokio_stream::once(pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
    let mut answers =
        client.watch.watch(create.chain(tokio_stream::pending())).await.expect("a stream").into_inner();
    while let Ok(Some(response)) = answers.message().await {
        seen.lock().extend(response.events.iter().map(Event::from_wire));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_live_migration_under_load_loses_nothing_under_kill_9() {
    let Some(etcd) = tools::etcd() else { return };
    let seed = scale::seed();
    let keys = scale::count(10_000, 1_000_000);
    let old = Server::start(Program::etcd(&etcd)).await;
    fill(&old, keys).await;
    let mut new: Vec<Server> = (0..3).map(|_| Server::idle(Program::cairn())).collect();
    Server::found_cluster(&mut new).await;
    let source = old.client().await;
    let target = Client::lazy(&new[0].url());
    let first = revision(&source).await + 1;
    let seen = Arc::new(Mutex::new(Vec::new()));
    let watching = tokio::spawn(watcher(source.clone(), first, seen.clone()));
    let writers: JoinSet<_> = (0..4).map(|n| writer(source.clone(), seed + n)).collect();
    let live = format!("migrate live {}", sides(&old, &new));

    for words in ["copying a snapshot", "copying: revision", "following"] {
        Running::start(&live).says(words);
    }
    refused(&format!("--endpoints={} put early 1", new[1].url()), 1, "takes no writes");
    for kills_leader in [false, true] {
        let running = Running::start(&live);
        running.says("following");
        if kills_leader {
            let leader = leader(&new).await;
            new[leader].kill();
            new[leader].restart().await;
        } else {
            etcdctl(&old, &format!("compaction {}", first - 1));
        }
        let goal = revision(&source).await + 50 + (seed % 100) as i64;
        until("Cairn follows", async || revision(&target).await >= goal).await;
    }
    watching.abort();
    watching.await.expect_err("it watched until now");
    let goal = revision(&source).await + 50;
    until("the watcher has missed writes", async || revision(&source).await >= goal).await;

    let said = cairnctl(&format!("{live} --cut-over --fence --compare-after --json"));
    assert!(said.contains("the hashes are equal"));
    for ended in writers.join_all().await {
        assert!(ended.message().contains("corrupt"), "only the fence stops a writer: {ended}");
    }
    let mut seen = std::mem::take(&mut *seen.lock());
    seen.extend(everything(&target, seen.last().map_or(first, |last| last.revision + 1)).await);
    assert!(seen == everything(&source, first).await, "the watcher saw each event once");
    assert!(seen == everything(&new[2].client().await, first).await, "every revision is the same");
    Content::of(&old).is_served_by(&new[1]);
    assert_eq!(renew(&target, RENEWED).await, 6_000);
    etcdctl(&new[2], "put late 1");
    assert_eq!(revision(&target).await, revision(&source).await + 1);
    assert!(cairnctl(&live).contains("the migration is over"));

    let pause = said.split("\"pause_ms\":").nth(1).and_then(|rest| rest.split(',').next()?.parse().ok());
    scale::time(
        "cut-over-pause",
        Duration::from_millis(pause.expect("it is printed")),
        Duration::from_secs(1),
    );
    assert!(scale::score("events-across-the-cut-over", seen.len(), 150));
}

#[tokio::test]
async fn a_live_migration_goes_on_after_compactions_large_revisions_and_new_users() {
    let Some(etcd) = tools::etcd() else { return };
    for program in etcds(&etcd) {
        let old = Server::start(program).await;
        let mut new = [Server::start(Program::cairn()).await];
        fill(&old, 1_000).await;
        let source = old.client().await;
        let sides = sides(&old, &new) + " --from-user=root:secret";
        Running::start(&format!("migrate live {sides}")).says("following");
        // Keys are changed, deleted and made again in revisions that Cairn will never see.
        write(&source, 100..300, 10, 2).await;
        etcdctl(&old, "del k0000200 k0000600");
        write(&source, 250..400, 5_000, 0).await;
        etcdctl(&old, "lease revoke 1");
        etcdctl(&old, &format!("compaction --physical {}", revision(&source).await));
        write(&source, 0..100, 14_000, 0).await;
        Running::start(&format!("migrate live {sides}")).says("following");
        assert!(cairnctl(&format!("migrate verify {sides}")).contains("by HashKV"));

        protect(&old);
        refused(
            &format!("migrate live {sides} --from-user=ann:first"),
            1,
            "give --from-user with the role root",
        );
        assert!(cairnctl(&format!("migrate live {sides} --cut-over --fence")).contains("hashes are equal"));
        refused(
            &format!("migrate force-open --endpoints={} --user=ann:first", new[0].url()),
            1,
            "permission denied",
        );
        new[0].stop().await;
        must(&tools::engine(), &format!("check --deep {}", new[0].data_dir().display()));
        new[0].restart().await;
        Content::of(&old).is_served_by(&new[0]);
    }
}

#[tokio::test]
async fn a_cut_over_with_a_quiet_time_takes_the_writes_that_come_while_it_waits() {
    let Some(etcd) = tools::etcd() else { return };
    let old = Server::start(Program::etcd(&etcd)).await;
    let new = [Server::start(Program::cairn()).await];
    let live = format!("migrate live {} --cut-over", sides(&old, &new));
    let target = new[0].client().await;
    let running = Running::start(&format!("{live} --quiet-for=1h"));
    running.says("waiting until the source's writers stop");
    fill(&old, 500).await;
    let goal = revision(&old.client().await).await;
    until("Cairn follows", async || revision(&target).await == goal).await;
    refused(&format!("--endpoints={} put early 1", new[0].url()), 1, "takes no writes");
    drop(running);
    assert!(cairnctl(&live).contains("the hashes are equal"));
    Content::of(&old).is_served_by(&new[0]);
}

#[tokio::test]
async fn a_mirror_whose_source_is_lost_can_be_opened() {
    let mut old = Server::start(Program::cairn()).await;
    let new = [Server::start(Program::cairn()).await];
    write(&old.client().await, 0..10, 1, 0).await;
    let running = Running::start(&format!("migrate live {}", sides(&old, &new)));
    running.says("following");
    old.kill();
    running.says("trying again: source");
    refused(&format!("migrate live {}", sides(&new[0], &new)), 1, "the target has the data of cluster");
    assert!(
        cairnctl(&format!("migrate force-open --endpoints={}", new[0].url())).contains("open at revision 2")
    );
    write(&new[0].client().await, 0..10, 1, 0).await;
}

#[tokio::test]
async fn a_cut_over_compares_both_sides_and_stays_closed_if_they_differ() {
    let Some(etcd) = tools::etcd() else { return };
    let mut old = Server::start(Program::etcd(&etcd)).await;
    let new = [Server::start(Program::cairn()).await];
    let live = format!("migrate live {}", sides(&old, &new));
    etcdctl(&old, "put a right");
    Running::start(&live).says("following");
    // The source comes back with the same id and another history.
    old.kill();
    std::fs::remove_dir_all(old.data_dir()).expect("ours");
    old.restart().await;
    refused(&live, 1, "begin again with an empty cluster");
    etcdctl(&old, "put a wrong");
    refused(&format!("{live} --cut-over --fence"), 7, "differ at revision 2");
    refused(&format!("{live} --cut-over --compare-keys"), 7, "differ at revision 2");
    refused(&format!("--endpoints={} put b 1", new[0].url()), 1, "takes no writes");
    etcdctl(&old, "put a right");
    refused(&format!("{live} --cut-over"), 7, "differ at revision 3");
    refused(&format!("migrate verify {}", sides(&old, &new)), 7, "history: the keys are equal");
    assert!(cairnctl(&format!("{live} --cut-over --compare-keys")).contains("keys are equal"));
}

#[tokio::test]
async fn verify_names_the_first_differences_and_a_cluster_with_data_is_no_target() {
    let Some(etcd) = tools::etcd() else { return };
    let old = Server::start(Program::etcd(&etcd)).await;
    let new = [Server::start(Program::cairn()).await];
    for (server, lines) in [(&old, "put a 1;put x 1;role add r"), (&new[0], "put a 2;put y 1;role add s")] {
        write(&server.client().await, 0..100, 1, 0).await;
        lines.split(';').for_each(|line| drop(etcdctl(server, line)));
    }
    let wanted = "key \"a\": the values differ\nkey \"x\": only at the source\nkey \"y\": only at the target\n\
                  role \"r\": only at the source\ndifferences: 5; --limit names more\n";
    refused(&format!("migrate verify {} --limit=4", sides(&old, &new)), 7, wanted);
    cairnctl(&format!("migrate verify {} --rev=2", sides(&old, &new)));
    refused(&format!("migrate live {}", sides(&old, &new)), 1, "needs a new, empty cluster");
    refused(&format!("migrate live --from={} --to={}", new[0].url(), old.url()), 1, "--to must name Cairn");
}

#[tokio::test]
async fn a_copied_revision_has_no_time_and_the_next_write_has_one() {
    let Some(etcd) = tools::etcd() else { return };
    let old = Server::start(Program::etcd(&etcd)).await;
    let new = [Server::start(Program::cairn()).await];
    etcdctl(&old, "put copied v");
    cairnctl(&format!("migrate live {} --cut-over", sides(&old, &new)));
    etcdctl(&new[0], "put own v");
    let has_time = |key| {
        cairnctl(&format!("--endpoints={} history {key} --json", new[0].url())).contains("\"time\":\"2")
    };
    assert_eq!(["copied", "own"].map(has_time), [false, true]);
}

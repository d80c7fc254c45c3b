// SPDX-License-Identifier: Apache-2.0
//! A snapshot is whole beside writers, and costs them little.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_proto::etcdserverpb as pb;
use cairn_tests::client::Client;
use cairn_tests::process::anonymous_memory;
use cairn_tests::scale;
use cairn_tests::server::{Program, Server};
use parking_lot::Mutex;
use tokio::task::JoinSet;

use crate::moving::support::{cairnctl, into, put, revision, write};

const WRITERS: usize = 64;
const VALUE_BYTES: usize = 4000;
const SAMPLE_EVERY: Duration = Duration::from_millis(10);

type Latencies = Arc<Mutex<Vec<Duration>>>;

/// Writes one old key again and again, under changing leases.
async fn writer(mut client: Client, n: usize, latencies: Latencies) {
    loop {
        let id = client
            .lease
            .lease_grant(pb::LeaseGrantRequest { id: 0, ttl: 600 })
            .await
            .expect("a lease")
            .into_inner()
            .id;
        for _ in 0..100 + n {
            let begin = Instant::now();
            client.kv.put(put(format!("k{n:07}"), 256, id)).await.expect("a write");
            latencies.lock().push(begin.elapsed());
        }
        client.lease.lease_revoke(pb::LeaseRevokeRequest { id }).await.expect("a revoke");
    }
}

/// Returns the 99th percentile of the writes, and the peak of the server's memory, until `ended` holds for the number
/// of writes.
async fn measure(server: &Server, latencies: &Latencies, ended: impl Fn(usize) -> bool) -> (Duration, u64) {
    let all = || latencies.lock();
    let mut peak = 0;
    all().clear();
    while !ended(all().len()) {
        assert!(Arc::strong_count(latencies) > WRITERS, "a writer has failed");
        peak = peak.max(anonymous_memory(server.pid()));
        tokio::time::sleep(SAMPLE_EVERY).await;
    }
    let mut taken = std::mem::take(&mut *all());
    taken.sort_unstable();
    (taken[taken.len() * 99 / 100], peak)
}

#[tokio::test]
async fn a_snapshot_beside_64_writers_is_whole_and_costs_them_little() {
    let server = Server::start(Program::cairn().arg("--quota-backend-bytes=8589934592")).await;
    let mut client = server.client().await;
    write(&client, 0..scale::count(8 << 20, 2 << 30) / VALUE_BYTES, VALUE_BYTES, 0).await;
    let compacted = revision(&client).await;
    client.kv.compact(pb::CompactionRequest { revision: compacted, physical: true }).await.expect("compacts");
    let latencies = Latencies::default();
    let mut writers = JoinSet::new();
    for n in 0..WRITERS {
        writers.spawn(writer(server.client().await, n, latencies.clone()));
    }
    // The first round lets the server give back the memory of the filling.
    let writes = scale::count(2_500, 100_000);
    measure(&server, &latencies, |done| done >= writes).await;
    let (p99_alone, memory_alone) = measure(&server, &latencies, |done| done >= writes).await;

    let file = server.data_dir().with_file_name("saved.db").display().to_string();
    let before = revision(&client).await;
    let save = format!("--endpoints={} snapshot save {file}", server.url());
    let begin = Instant::now();
    let saving = std::thread::spawn(move || cairnctl(&save));
    let (p99, memory) = measure(&server, &latencies, |done| done > 0 && saving.is_finished()).await;
    saving.join().expect("it is saved");
    assert!(writers.try_join_next().is_none(), "no writer failed");
    writers.shutdown().await;
    println!(
        "saved in {:?}; p99 {p99:?}, alone {p99_alone:?}; {} MiB, alone {} MiB",
        begin.elapsed(),
        memory >> 20,
        memory_alone >> 20
    );
    scale::time("p99-beside-a-snapshot", p99, p99_alone * 3 / 2);
    let more = memory.saturating_sub(memory_alone) >> 20;
    println!("score: memory-of-a-snapshot {more} MiB <64 MiB {}", if more < 64 { "ok" } else { "miss" });

    let mut restored = Server::idle(Program::cairn());
    cairnctl(&format!("snapshot restore {file} {}", into(&restored)));
    restored.restart().await;
    let at = revision(&restored.client().await).await;
    let same =
        cairnctl(&format!("migrate verify --from={} --to={} --rev={at}", server.url(), restored.url()));
    assert!(at >= before && same.contains("by HashKV"));
    assert!(more < 64 || !scale::is_full(), "{more} MiB more memory");
}

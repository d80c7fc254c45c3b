// SPDX-License-Identifier: Apache-2.0
//! One member with 30 GB, half of it history, in 4 GB of memory.
//!
//! Owns      the steps: `fill`, `compaction`, `steady`, `lists`, `snapshot`, `restart`, `check`, `join` and `summary`.
//! Holds     the store keeps its size and its share of history through all of them.
//! Never     stores the snapshot: it counts and hashes it. Only `join` needs room for a second store.

use std::pin::pin;
use std::process::Command;
use std::time::Duration;

use cairn_proto::etcdserverpb as pb;
use cairn_tests::client::Client;
use cairn_tests::server::Server;
use cairn_tests::{scale, tools};
use sha2::{Digest as _, Sha256};
use tokio::time::{Instant, sleep, timeout};

use crate::large::cluster::add_member;
use crate::large::fixture::Fixture;
use crate::large::load::RunningLoad;
use crate::large::report::{StepRunner, figure, goal, progress, seconds};
use crate::large::requests::{self, POLL_INTERVAL};
use crate::large::settings::{MB, Settings};
use crate::large::tool::ToolProcess;
use crate::large::tree_file::unlisted_revisions;

const P99_MS_MAX: f64 = 50.0;
/// A snapshot may multiply the p99 by this.
const SNAPSHOT_P99_TIMES: f64 = 3.0;
const COMPACTION_LOSS_PERCENT_MAX: f64 = 10.0;
/// A measured compaction drops this part of the history. Of 15 GB, that is what 10,000 nodes leave in five minutes.
const SLICE_PART: u64 = 15;
/// The saturating writers fill the store, so they write beside purges for this long at most.
const PURGES_TIME_MAX: Duration = Duration::from_secs(120);
/// The time of each measurement without a purge.
const WINDOW: Duration = Duration::from_secs(24);
/// The objects of the fill have scattered keys, which end in hexadecimal digits. Each list takes those that begin with
/// one of these pairs of digits, which is a 256th of them.
const LISTED_DIGITS: [&str; 5] = ["10", "40", "70", "a0", "d0"];
/// As Kubernetes asks for them.
const PAGE_PAIRS: i64 = 500;

#[test]
fn one_large_member_serves_compacts_and_restarts_in_little_memory() {
    let tiny = Settings {
        store_bytes: 8 * MB,
        memory_bytes: 1000 * MB,
        nodes: 50,
        steady: Duration::from_millis(300),
        compact_every: Duration::from_millis(400),
        step_timeout: Duration::from_secs(120),
        skipped: Vec::new(),
    };
    let full = Settings {
        store_bytes: 30_000 * MB,
        memory_bytes: 4000 * MB,
        nodes: 10_000,
        steady: Duration::from_secs(30 * 60),
        compact_every: Duration::from_secs(5 * 60),
        step_timeout: Duration::from_secs(40 * 60),
        skipped: Vec::new(),
    };
    let settings = Settings::choose(tiny, full);
    let mut steps = StepRunner::new(&settings);
    let mut fixture = Fixture::new(&steps, settings.clone(), 2);
    let newcomer = fixture.members.pop().zip(fixture.clients.pop()).expect("the second member");
    if steps.run("fill", fixture.fill(settings.store_bytes / 2)).is_some() {
        steps.run("compaction", measure_compactions(&mut fixture));
        let p99_ms = steps.run_for("steady", settings.longest_step(), serve_steadily(&mut fixture));
        steps.run("lists", list_cold_objects(&mut fixture));
        steps.run("snapshot", take_snapshot(&mut fixture, p99_ms));
        steps.run("restart", kill_and_restart(&mut fixture));
        steps.run("check", check_store(&mut fixture));
        steps.run("join", join_member(&mut fixture, newcomer));
    }
    steps.run("summary", fixture.sum_up());
    steps.finish();
}

/// Writes, and the time that they took.
#[derive(Default)]
struct WriteRate {
    writes: i64,
    time: Duration,
}

impl WriteRate {
    /// Adds the writes of the time that `work` takes.
    async fn add<T>(&mut self, what: &str, fixture: &Fixture, work: impl Future<Output = T>) -> T {
        let first = requests::revision(&fixture.clients).await;
        let begin = Instant::now();
        let result = work.await;
        let writes = requests::revision(&fixture.clients).await - first;
        let time = begin.elapsed();
        progress(format_args!(
            "{what}: {:.0} writes/s for {time:.1?}",
            WriteRate { writes, time }.per_second()
        ));
        self.writes += writes;
        self.time += time;
        result
    }

    fn per_second(&self) -> f64 {
        self.writes as f64 / self.time.as_secs_f64()
    }
}

/// Measures saturating writers with and without a purge, in turn. A purge counts until its records have left the file.
/// That is much later than the answer to a physical compaction.
async fn measure_compactions(fixture: &mut Fixture) {
    fixture.start_members().await;
    let window = WINDOW.min(fixture.settings.steady / 3);
    let mut writers = start_saturating_writers(fixture, window).await;
    let mut without = WriteRate::default();
    let mut with = WriteRate::default();
    without.add("without a purge", fixture, sleep(window)).await;
    let mut rounds = 0;
    let slice_bytes = fixture.compactor.history.bytes / SLICE_PART;
    while rounds < scale::count(1, 3) && with.time < PURGES_TIME_MAX / 2 {
        rounds += 1;
        let mut purging = pin!(purge(fixture, slice_bytes));
        let time_left = PURGES_TIME_MAX - with.time;
        if with.add("beside a purge", fixture, timeout(time_left, &mut purging)).await.is_err() {
            drop(writers);
            let begin = Instant::now();
            purging.await;
            seconds("compaction.rest-of-the-purge-without-writers", begin.elapsed());
            writers = start_saturating_writers(fixture, window).await;
        }
        without.add("without a purge", fixture, sleep(window)).await;
    }
    assert_eq!(writers.exit_status(), None, "the writers have ended");
    let without_rate = without.per_second();
    let with_rate = with.per_second();
    figure(
        "compaction.writes-per-second",
        format_args!("{with_rate:.0} beside it, {without_rate:.0} without"),
    );
    goal("compaction.loss-percent", 100.0 * (1.0 - with_rate / without_rate), COMPACTION_LOSS_PERCENT_MAX);
    seconds(
        &format!("compaction.purge-of-{}-mb-beside-writers", slice_bytes / MB),
        with.time / rounds as u32,
    );
}

/// Starts puts of 256 bytes that do not pause, and warms up for a part of the `window`.
async fn start_saturating_writers(fixture: &Fixture, window: Duration) -> ToolProcess {
    let mut command = Command::new(tools::cairn_bench());
    command.args(["put", "--value-bytes=256", &format!("--endpoint={}", fixture.members[0].url())]);
    command.arg(format!("--in-flight={}", scale::count(4, 64)));
    command.arg(format!("--seconds={}", fixture.settings.step_timeout.as_secs()));
    let filled = requests::revision(&fixture.clients).await;
    let mut writers = ToolProcess::spawn(&mut command);
    while requests::revision(&fixture.clients).await == filled {
        assert_eq!(writers.exit_status(), None, "the writers have ended");
        sleep(POLL_INTERVAL).await;
    }
    sleep(window / 4).await;
    writers
}

/// Compacts a slice of the history, and waits until its purge has ended.
async fn purge(fixture: &Fixture, bytes: u64) {
    let slice = fixture.compactor.next_slice(bytes).expect("the fill has left history");
    let wanted = unlisted_revisions(&fixture.members[0]) + (slice.end - slice.start) / 2;
    fixture.compactor.compact(&fixture.clients, slice.end).await;
    while unlisted_revisions(&fixture.members[0]) <= wanted {
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the p99 in milliseconds.
async fn serve_steadily(fixture: &mut Fixture) -> f64 {
    let Settings { steady, compact_every, .. } = fixture.settings;
    let load = RunningLoad::start("steady", fixture, compact_every).await;
    fixture.while_alive(sleep(steady)).await;
    while load.compactions(fixture) == 0 {
        fixture.while_alive(sleep(POLL_INTERVAL)).await;
    }
    figure("steady.store", format_args!("{} MB at the end", fixture.size().await / MB));
    let result = load.finish(fixture).await;
    goal("steady.p99-ms", result.p99_ms, P99_MS_MAX);
    goal("steady.failed-requests", result.failed_requests, 0.0);
    goal("steady.elections", result.elections, 0.0);
    result.p99_ms
}

/// Lists parts of the objects in pages, beside the load. Their values lie all over the store.
async fn list_cold_objects(fixture: &mut Fixture) {
    let load = RunningLoad::start("lists", fixture, fixture.settings.step_timeout * 2).await;
    let begin = Instant::now();
    let mut bytes = 0;
    for digits in LISTED_DIGITS {
        bytes += list_in_pages(&fixture.clients, &format!("/registry/objects/{digits}")).await;
    }
    let time = begin.elapsed();
    let rate = bytes as f64 / MB as f64 / time.as_secs_f64();
    figure("lists.size", format_args!("{} MB in {time:.1?}, {rate:.0} MB/s", bytes / MB));
    load.finish(fixture).await;
    assert!(bytes > 0, "the lists have found objects");
}

/// Returns the bytes of the values.
async fn list_in_pages(members: &[Client], prefix: &str) -> u64 {
    let mut request = pb::RangeRequest {
        key: prefix.to_owned().into(),
        range_end: format!("{prefix}~").into(),
        limit: PAGE_PAIRS,
        ..Default::default()
    };
    let mut bytes = 0;
    loop {
        let read = |mut member: Client| {
            let request = request.clone();
            async move { member.kv.range(request).await }
        };
        let page = requests::accepted("a page", members, read).await;
        bytes += page.kvs.iter().map(|pair| pair.value.len() as u64).sum::<u64>();
        match page.kvs.last() {
            Some(last) if page.more => request.key = [&last.key[..], b"\0"].concat().into(),
            _ => return bytes,
        }
    }
}

/// Adds a second member beside the load. The two share the memory.
async fn join_member(fixture: &mut Fixture, (member, client): (Server, Client)) {
    let load = RunningLoad::start("join", fixture, fixture.settings.step_timeout * 2).await;
    fixture.members.push(member);
    fixture.clients.push(client);
    add_member(fixture, 1, "new", "join").await;
    fixture.assert_no_write_is_lost("join").await;
    load.finish(fixture).await;
}

async fn take_snapshot(fixture: &mut Fixture, steady_p99_ms: Option<f64>) {
    let load = RunningLoad::start("snapshot", fixture, fixture.settings.compact_every).await;
    let begin = Instant::now();
    let response = fixture.clients[0].maintenance.clone().snapshot(pb::SnapshotRequest {}).await;
    let mut stream = response.expect("a snapshot begins").into_inner();
    let mut last = stream.message().await.expect("the snapshot comes").expect("a first message");
    seconds("snapshot.first-byte", begin.elapsed());
    let announced = last.remaining_bytes + last.blob.len() as u64;
    let mut hash = Sha256::new();
    let mut bytes = 0;
    // The last message is the checksum of the others.
    while let Some(next) = stream.message().await.expect("the snapshot goes on") {
        let before = bytes;
        hash.update(&last.blob);
        bytes += last.blob.len() as u64;
        if bytes * 5 / announced > before * 5 / announced {
            progress(format_args!("the snapshot has {} of {} MB", bytes / MB, announced / MB));
        }
        last = next;
    }
    let time = begin.elapsed();
    seconds("snapshot.time", time);
    let rate = (bytes / MB) as f64 / time.as_secs_f64();
    figure("snapshot.size", format_args!("{} MB, {rate:.0} MB/s", bytes / MB));
    let result = load.finish(fixture).await;
    goal("snapshot.p99-ms", result.p99_ms, steady_p99_ms.map_or(P99_MS_MAX, |p99| p99 * SNAPSHOT_P99_TIMES));
    assert_eq!((bytes, &hash.finalize()[..]), (announced, &last.blob[..]), "the length and the checksum");
    assert!(bytes > fixture.settings.store_bytes / 3, "{bytes} bytes cannot hold the live objects");
}

async fn kill_and_restart(fixture: &mut Fixture) {
    // No compaction comes on a schedule: CI's short period could pass the revision from which a watcher resumes.
    let load = RunningLoad::start("restart", fixture, fixture.settings.step_timeout * 2).await;
    // The member is killed just after a compaction, so that it must also take up a purge again.
    let slice = fixture.compactor.next_slice(fixture.compactor.history.bytes / SLICE_PART);
    if let Some(slice) = slice {
        fixture.compactor.compact(&fixture.clients, slice.end).await;
    }
    fixture.ledger.set_hurried(true);
    fixture.ledger.wait_for_writes().await;
    fixture.members[0].kill();
    fixture.ledger.set_hurried(false);
    let begin = Instant::now();
    fixture.start_member(0).await;
    seconds("restart.until-a-read", begin.elapsed());
    fixture.assert_no_write_is_lost("restart").await;
    load.finish(fixture).await;
}

/// Stops the member, and runs `engine check` in its place.
async fn check_store(fixture: &mut Fixture) {
    fixture.start_members().await;
    let begin = Instant::now();
    fixture.members[0].stop().await;
    seconds("check.stop-of-the-member", begin.elapsed());
    let mut command = Command::new("env");
    command.args(fixture.cgroup.iter().flat_map(|cgroup| cgroup.command_prefix()));
    command.arg(tools::engine()).args(["check", "--json"]).arg(fixture.members[0].data_dir());
    let begin = Instant::now();
    let (status, report) = ToolProcess::spawn(&mut command).wait().await;
    seconds("check.time", begin.elapsed());
    let checked = report["pages"].as_u64().unwrap_or_default() * 4096;
    figure("check.verdict", format_args!("{} for {} MB", report["verdict"], checked / MB));
    assert!(status.success() && report["verdict"] == "sound", "{status}: {report}");

    let mut stats = Command::new(tools::engine());
    stats.args(["stats", "--json"]).arg(fixture.members[0].data_dir());
    let (_, stats) = ToolProcess::spawn(&mut stats).wait().await;
    let plain = checked + stats["saved_bytes"].as_u64().expect("a number");
    assert!(plain > fixture.settings.store_bytes / 3, "{plain} plain bytes cannot hold the live objects");
}

// SPDX-License-Identifier: Apache-2.0
//! Restores to many points from S3, and from a bucket that is large and throttles.
//!
//! Owns      a record of the times at which each revision was requested and acknowledged.
//! Holds     the expected keys come from the drills' model, and the expected times from this process's clock.
//! Never     damages an object: `faults` does.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use cairn_proto::etcdserverpb as pb;
use cairn_tests::scale;
use cairn_tests::server::{Program, Server};
use jiff::Timestamp;
use rand::{Rng as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use super::s3::{self, S3Server, TARGET};
use super::s3_proxy::{self, Treatment};
use super::{Cairnctl, new_age_key, next_second, until};
use crate::drills::record::{Operation, Record};
use crate::drills::{block_on, session::Session, workload::Workload};

const RESTORES: usize = 50;
const BUMP: i64 = 1_000_000_000;

/// Writes for some seconds, with pauses. Returns the revision after each operation, and when it was under way.
async fn write(
    workload: &Workload,
    session: &mut Session,
    rng: &mut ChaCha8Rng,
) -> Vec<(i64, [Timestamp; 2])> {
    let mut times = Vec::new();
    let end = Timestamp::now().as_second() + scale::count(10, 60) as i64;
    while Timestamp::now().as_second() < end {
        let operation = workload.draw_mixed();
        let sent = Timestamp::now();
        workload.send(session, operation).await;
        times.push((workload.record.borrow().state.revision, [sent, Timestamp::now()]));
        tokio::time::sleep(Duration::from_millis(if rng.random_ratio(1, 400) { 1500 } else { 5 })).await;
    }
    times
}

/// Compares the keys of a member with the model at `revision`, and the TTLs of their leases.
async fn compare(member: &Server, record: &Record, revision: i64, bump: i64) {
    let (_, state) = record.states_at(revision, 0).swap_remove(0);
    let mut client = member.client().await;
    let all = pb::RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..Default::default() };
    let found = client.kv.range(all.clone()).await.expect("a read").into_inner();
    assert_eq!(found.header.expect("a header").revision, revision + bump);
    assert!(found.kvs.iter().eq(state.pairs.values()), "other keys at revision {revision}");
    for (id, (ttl_s, keys)) in state.catalog.leases.into_iter().filter(|(_, (_, keys))| !keys.is_empty()) {
        let lease = client
            .lease
            .lease_time_to_live(pb::LeaseTimeToLiveRequest { id, keys: true })
            .await
            .expect("a lease");
        assert_eq!(
            (lease.get_ref().granted_ttl, lease.get_ref().keys.len()),
            (ttl_s, keys.len()),
            "at {revision}"
        );
    }
    let past = client.kv.range(pb::RangeRequest { revision, ..all }).await;
    assert_eq!(past.is_err(), bump > 0, "a bump compacts the past");
}

#[test]
fn restores_to_fifty_revisions_and_times_equal_the_record() {
    block_on(async {
        let seed = scale::seed();
        let Some(s3) = S3Server::start().await else { return };
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let member = Server::start(Program::cairn()).await;
        let workload = Workload::new(seed);
        let mut session = Session::new([&member]);
        let mut tool = Cairnctl::new([&member]);
        tool.variables = s3::variables(s3.port);
        workload.send_mixed(&mut session, 100).await;
        let flags = format!("--base-every=3s --recipient={}", new_age_key(&tool.path("key")));
        let _backup = tool.start_backup(TARGET, &flags).await;
        let first = workload.record.borrow().state.revision;
        let first_second = next_second().await.as_second();
        let times = write(&workload, &mut session, &mut rng).await;
        let last_second = next_second().await.as_second();
        workload.send(&mut session, Operation::Burst(1)).await;
        tool.wait_until_saved(TARGET).await;
        let record = workload.record.borrow().clone();
        let list = tool.json(&format!("backup list {TARGET}")).await;
        println!("{}", tool.ok(&format!("backup list {TARGET}")).await);
        assert!(list["lines"][0]["spans"][0]["bases"].as_u64() > Some(1), "{list}");
        assert_eq!(
            list["lines"][0]["spans"].as_array().map(Vec::len),
            Some(1),
            "no compaction overtakes the backup"
        );

        for number in 0..RESTORES {
            let (to, allowed) = if number % 2 == 0 {
                let revision = rng.random_range(first..=record.state.revision);
                (revision.to_string(), revision..=revision)
            } else {
                let time =
                    Timestamp::from_second(rng.random_range(first_second..=last_second)).expect("a time");
                let before = |end: usize| {
                    times.iter().rfind(|(_, at)| at[end] < time).map_or(first, |(revision, _)| *revision)
                };
                (time.to_string(), before(1)..=before(0))
            };
            let flag = if rng.random() { "" } else { "--bump-revision=0" };
            let (restored, report) =
                tool.restore(TARGET, &format!("--to={to} --identity-file=key {flag}")).await;
            let revision = report["revision"].as_i64().expect("a revision");
            assert!(allowed.contains(&revision), "--to={to} gave revision {revision}, not {allowed:?}");
            let bump = report["bump_revision"].as_i64().unwrap_or_default();
            assert!(if flag.is_empty() { bump >= BUMP } else { bump == 0 }, "{flag}: {report}");
            compare(&restored, &record, revision, bump).await;
        }
        scale::score("backup.restores-equal-to-the-record", RESTORES, RESTORES);
    });
}

/// What a proxy has seen.
#[derive(Default)]
struct ProxyCounts {
    requests: AtomicUsize,
    throttled: AtomicUsize,
    continued_listings: AtomicUsize,
}

/// Starts a proxy that answers every third request with `503 SlowDown`. Returns its port.
async fn throttle(server_port: u16, counts: Arc<ProxyCounts>) -> u16 {
    let treat = move |head: &str| {
        if counts.requests.fetch_add(1, Relaxed).is_multiple_of(3) {
            counts.throttled.fetch_add(1, Relaxed);
            return Treatment::Refuse(503, "SlowDown", "Please reduce your request rate.");
        }
        counts.continued_listings.fetch_add(usize::from(head.contains("continuation-token=")), Relaxed);
        Treatment::Pass
    };
    s3_proxy::start(server_port, treat).await
}

#[test]
fn a_bucket_that_throttles_and_has_over_a_thousand_objects_serves_backup_and_restore() {
    block_on(async {
        let Some(s3) = S3Server::start().await else { return };
        let member = Server::start(Program::cairn()).await;
        let mut tool = Cairnctl::new([&member]);
        let mut client = member.client().await;
        tool.variables = s3::variables(s3.port);
        let backup = tool.start_backup(TARGET, "--interval=1ms").await;
        let writer = tokio::task::spawn_local(async move {
            while client.kv.put(pb::PutRequest { key: "busy".into(), ..Default::default() }).await.is_ok() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        });
        let is_large = async || {
            tokio::time::sleep(Duration::from_secs(1)).await;
            (tool.json(&format!("backup list {TARGET}")).await["lines"][0]["segments"].as_u64() > Some(1100))
                .then_some(())
        };
        until(is_large, || "too few objects".to_owned()).await;
        writer.abort();
        drop(backup);

        let counts = Arc::new(ProxyCounts::default());
        tool.variables = s3::variables(throttle(s3.port, counts.clone()).await);
        tool.put("last written").await;
        let backup = tool.start_backup(TARGET, "").await;
        assert!(tool.ok(&format!("backup verify {TARGET}")).await.contains("as in the cluster"));
        backup.wait_for("joined 1,024 segments").await;
        assert_eq!(tool.json(&format!("backup list {TARGET}")).await["lines"][0]["spans"][0]["bases"], 1);
        assert!(counts.throttled.load(Relaxed) > 500 && counts.continued_listings.load(Relaxed) > 0);

        tool.variables = s3::variables(s3.port);
        tool.run("backup s3://backups/nothing --continuous --line=1")
            .await
            .fails(128, &["--line is no flag"]);
        tool.variables.push(("AWS_SECRET_ACCESS_KEY".to_owned(), "wrong".to_owned()));
        tool.run(&format!("backup {TARGET} --continuous"))
            .await
            .fails(6, &["cannot list", "SignatureDoesNotMatch"]);
    });
}

// SPDX-License-Identifier: Apache-2.0
//! The rows of commands that begin before the fault and must go on through it.
//!
//! Holds     each row sees its command work before the fault, and again after the fault has settled.

use std::fs::File;
use std::io::Write as _;
use std::time::Duration;

use cairn_proto::mvccpb::KeyValue;
use regex::Regex;

use super::Fault;
use super::admin::Admin;
use super::attempt::Attempt;
use super::cluster::MEMBERS;
use super::short::{CREATE, written_once};
use crate::etcdctl::process::{Failure, LIFE_S, Outcome, Process, ensure};

/// The default of `lock --ttl`.
const TTL_S: i64 = 10;
/// A member that is cut off takes up to five election timeouts to end its streams. A lease must outlast that.
const CUT_OFF_TTL_S: i64 = 30;

/// The clients of `check perf` and `check datascale` in their smallest size.
const CHECK_CLIENTS: usize = 50;
/// `check perf` writes for a minute.
const CHECK_TIME: Duration = Duration::from_secs(60);
/// A busy machine must not fail ours. etcd's cannot wait as long, because its proxy never leaves a frozen member.
const CHECK_TIME_MAX: Duration = Duration::from_secs(300);

pub(super) async fn txn(attempt: &mut Attempt) -> Outcome {
    let mut txn = attempt.start("txn --interactive");
    txn.printed("compares:", attempt.deadline).await?;
    attempt.fault_settled().await;
    txn.input(&attempt.fill(CREATE));
    ensure(txn.succeeded(attempt.deadline).await?.contains("SUCCESS\n"), "the comparison fails")?;
    written_once(attempt).await
}

pub(super) async fn watch(attempt: &mut Attempt) -> Outcome {
    let revision = attempt.admin.put(&attempt.name, "before").await;
    let watch = attempt.start(&format!("watch NAME --rev={revision}"));
    watch.printed("before", attempt.deadline).await?;
    attempt.fault_begun().await;
    attempt.admin.put(&attempt.name, "during").await;
    attempt.fault_settled().await;
    attempt.admin.put(&attempt.name, "after").await;
    watch.printed("after\n", attempt.deadline).await?;
    printed_exactly(attempt, &watch, "PUT\nNAME\nbefore\nPUT\nNAME\nduring\nPUT\nNAME\nafter\n")
}

pub(super) async fn keep_alive(attempt: &mut Attempt) -> Outcome {
    let lease = attempt.admin.grant_lease(ttl_s(attempt)).await;
    let keeper = attempt.start(&format!("lease keep-alive {lease:x}"));
    keeper.printed("keepalived", attempt.deadline).await?;
    attempt.fault_settled().await;
    renewed(attempt, &keeper, lease).await
}

pub(super) async fn lock_holder(attempt: &mut Attempt) -> Outcome {
    let script = format!("mkfifo pipe; echo held; exec timeout --foreground {LIFE_S} head -n 1 pipe");
    let holder = attempt.start(&format!("lock --ttl={} NAME -- sh -c \"{script}\"", ttl_s(attempt)));
    holder.printed("held", attempt.deadline).await?;
    let key = queued(attempt, &holder, 1).await?;
    attempt.fault_settled().await;
    renewed(attempt, &holder, key.lease).await?;
    ensure(attempt.admin.children(&attempt.name).await == [key], "the lock is lost")?;
    let mut pipe = File::options().read(true).write(true).open(holder.dir().join("pipe")).expect("the pipe");
    pipe.write_all(b"done\n").expect("the pipe takes a line");
    holder.succeeded(attempt.deadline).await?;
    printed_exactly(attempt, &holder, "held\ndone\n")?;
    released(attempt).await
}

pub(super) async fn lock_waiter(attempt: &mut Attempt) -> Outcome {
    let holder = attempt.fill("NAME/holder");
    attempt.admin.put(&holder, "").await;
    let waiter = attempt.start(&format!("lock --ttl={} NAME -- echo held", ttl_s(attempt)));
    let key = queued(attempt, &waiter, 2).await?;
    attempt.fault_settled().await;
    renewed(attempt, &waiter, key.lease).await?;
    ensure(attempt.admin.children(&attempt.name).await.contains(&key), "the waiter loses its place")?;
    printed_exactly(attempt, &waiter, "")?;
    attempt.admin.delete(&holder).await;
    waiter.succeeded(attempt.deadline).await?;
    printed_exactly(attempt, &waiter, "held\n")?;
    released(attempt).await
}

pub(super) async fn elect(attempt: &mut Attempt) -> Outcome {
    let leader = attempt.start("elect NAME first");
    leader.printed("first", attempt.deadline).await?;
    let lease = queued(attempt, &leader, 1).await?.lease;
    let candidate = attempt.start("elect NAME second");
    let key = queued(attempt, &candidate, 2).await?;
    attempt.fault_settled().await;
    tokio::try_join!(renewed(attempt, &leader, lease), renewed(attempt, &candidate, key.lease))?;
    ensure(attempt.admin.children(&attempt.name).await.contains(&key), "the candidate loses its place")?;
    printed_exactly(attempt, &candidate, "")?;
    leader.terminate();
    leader.succeeded(attempt.deadline).await?;
    candidate.printed("second", attempt.deadline).await?;
    candidate.terminate();
    candidate.succeeded(attempt.deadline).await?;
    released(attempt).await
}

pub(super) async fn listen(attempt: &mut Attempt) -> Outcome {
    let first = attempt.fill("NAME/1");
    let second = attempt.fill("NAME/2");
    attempt.admin.put(&first, "first").await;
    let listener = attempt.start("elect --listen NAME");
    listener.printed("first", attempt.deadline).await?;
    attempt.fault_settled().await;
    attempt.admin.put(&second, "second").await;
    attempt.admin.delete(&first).await;
    listener.printed("second\n", attempt.deadline).await?;
    printed_exactly(attempt, &listener, "NAME/1\nfirst\nNAME/2\nsecond\n")
}

pub(super) async fn mirror(attempt: &mut Attempt) -> Outcome {
    let destination = Admin::new(attempt.shared.destination.client().await);
    let mirror = attempt.start(&format!("make-mirror --prefix=NAME/ {}", attempt.shared.destination.url()));
    // The first key may come with the initial copy. The second one shows that the watch runs.
    for key in ["NAME/first", "NAME/second"] {
        attempt.admin.put(&attempt.fill(key), "").await;
        copied(attempt, &mirror, &destination).await?;
    }
    attempt.fault_begun().await;
    attempt.admin.put(&attempt.fill("NAME/during"), "").await;
    attempt.fault_settled().await;
    attempt.admin.delete(&attempt.fill("NAME/first")).await;
    attempt.admin.put(&attempt.fill("NAME/after"), "").await;
    copied(attempt, &mirror, &destination).await
}

pub(super) async fn check_perf(attempt: &mut Attempt) -> Outcome {
    check(attempt, "check perf --prefix=NAME/", "Throughput").await
}

pub(super) async fn check_data_scale(attempt: &mut Attempt) -> Outcome {
    // The command reads the memory of its first endpoint, so the sick member stands second if another one stays up.
    if !attempt.subject.is_proxy() && attempt.shared.fault != Fault::Rolling {
        attempt.endpoints.clone_from(&attempt.shared.addresses);
        let first = (attempt.sick() + MEMBERS - 1) % MEMBERS;
        attempt.endpoints.rotate_left(first);
    }
    check(attempt, "check datascale --prefix=NAME/", "PASS: Approximate").await
}

/// A check must come to its verdict and remove its keys. Each of its clients may lose the one write that is under way
/// when a member fails. The speed is the machine's, so it does not count.
async fn check(attempt: &mut Attempt, args: &str, verdict: &str) -> Outcome {
    let check = attempt.start(args);
    while attempt.admin.children(&attempt.name).await.is_empty() {
        check.pause_before(attempt.deadline, "writes nothing").await?;
    }
    attempt.hold_back(&check).await?;
    attempt.fault_settled().await;
    let time = if attempt.subject.is_reference() { CHECK_TIME } else { CHECK_TIME_MAX };
    check.ended(attempt.deadline + time).await?;
    let output = check.stdout();
    let counts = Regex::new(r"(?m)^FAIL: ERROR.* -> (\d+)$").expect("a pattern");
    let errors: usize = counts.captures_iter(&output).map(|n| n[1].parse::<usize>().expect("digits")).sum();
    let failed_members = match attempt.shared.fault {
        Fault::Token => 0,
        Fault::Rolling => MEMBERS,
        _ => 1,
    };
    ensure(errors <= failed_members * CHECK_CLIENTS, &format!("{errors} writes fail"))?;
    if errors == 0 && !output.contains(verdict) {
        return Err(check.failure(&format!("prints {output:?}")));
    }
    ensure(attempt.admin.children(&attempt.name).await.is_empty(), "the keys stay")
}

fn ttl_s(attempt: &Attempt) -> i64 {
    if attempt.shared.fault == Fault::CutOff { CUT_OFF_TTL_S } else { TTL_S }
}

/// Waits until the lock or election has `count` keys. Returns the newest.
async fn queued(attempt: &Attempt, process: &Process, count: usize) -> Outcome<KeyValue> {
    loop {
        let keys = attempt.admin.children(&attempt.name).await;
        if keys.len() == count {
            return Ok(keys.into_iter().max_by_key(|key| key.create_revision).expect("there are keys"));
        }
        process.pause_before(attempt.deadline, "does not queue").await?;
    }
}

/// Waits until the time that a lease has left goes up.
async fn renewed(attempt: &Attempt, process: &Process, lease: i64) -> Outcome {
    let mut before_s = i64::MAX;
    loop {
        match attempt.admin.time_to_live(lease).await {
            -1 => return Err(process.failure("the lease expires")),
            left_s if left_s > before_s => return Ok(()),
            left_s => before_s = left_s,
        }
        process.pause_before(attempt.deadline, "does not renew its lease").await?;
        // The time left is in whole seconds, so more questions would only cost CPU.
        tokio::time::sleep(Duration::from_millis(400)).await;
    }
}

async fn released(attempt: &Attempt) -> Outcome {
    ensure(attempt.admin.children(&attempt.name).await.is_empty(), "a key stays")
}

/// Waits until the destination has the same keys as the source.
async fn copied(attempt: &Attempt, mirror: &Process, destination: &Admin) -> Outcome {
    let keys = |pairs: Vec<KeyValue>| pairs.into_iter().map(|pair| pair.key).collect::<Vec<_>>();
    let source = keys(attempt.admin.children(&attempt.name).await);
    while keys(destination.children(&attempt.name).await) != source {
        mirror.pause_before(attempt.deadline, "does not copy").await?;
    }
    Ok(())
}

fn printed_exactly(attempt: &Attempt, process: &Process, text: &str) -> Outcome {
    let output = process.stdout();
    if output == attempt.fill(text) { Ok(()) } else { Err(Failure(format!("prints {output:?}"))) }
}

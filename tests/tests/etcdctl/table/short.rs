// SPDX-License-Identifier: Apache-2.0
//! The rows of short commands for keys, leases and locks.
//!
//! Holds     each row checks the output, and the effect if the command has one.

use std::sync::atomic::Ordering;

use super::attempt::Attempt;
use super::cluster::OLD_REVISIONS;
use crate::etcdctl::process::{Failure, Outcome, ensure};

/// A transaction that writes the key `NAME` if it does not exist. A repetition of it would print `FAILURE`.
pub(super) const CREATE: &str = "create(\"NAME\") = \"0\"\n\nput NAME written\n\n\n";

/// No lease of this length expires during the test.
const LONG_TTL_S: i64 = 3_600;

pub(super) async fn get(attempt: &Attempt) -> Outcome {
    attempt.admin.put(&attempt.name, "stored").await;
    attempt.expect("get NAME", "NAME\nstored\n").await.map(drop)
}

pub(super) async fn put(attempt: &Attempt) -> Outcome {
    attempt.expect("put NAME written", "OK\n").await?;
    written_once(attempt).await
}

pub(super) async fn del(attempt: &Attempt) -> Outcome {
    attempt.admin.put(&attempt.name, "stored").await;
    attempt.expect("del NAME", "1\n").await?;
    ensure(attempt.admin.value(&attempt.name).await.is_none(), "the key stays")
}

pub(super) async fn txn(attempt: &Attempt) -> Outcome {
    attempt.expect_with_input("txn", CREATE, "SUCCESS\n").await?;
    written_once(attempt).await
}

pub(super) async fn compaction(attempt: &Attempt) -> Outcome {
    let revision = attempt.shared.compacted.fetch_add(1, Ordering::Relaxed) + 1;
    assert!(revision <= OLD_REVISIONS, "each try has an old revision");
    attempt.expect(&format!("compaction {revision}"), &format!("compacted revision {revision}\n")).await?;
    let read = ask!(attempt.admin, kv.range, RangeRequest { key: "old".into(), revision: revision - 1 });
    ensure(read.is_err_and(|rejection| rejection.message().contains("compacted")), "the history stays")
}

pub(super) async fn lease_grant(attempt: &Attempt) -> Outcome {
    let output = attempt.expect("lease grant 600", "granted with TTL(600s)").await?;
    let lease = output.split(' ').nth(1).and_then(|id| i64::from_str_radix(id, 16).ok());
    let lease = lease.ok_or_else(|| Failure(format!("prints {output:?}")))?;
    ensure(attempt.admin.time_to_live(lease).await > 0, "there is no such lease")
}

pub(super) async fn lease_revoke(attempt: &Attempt) -> Outcome {
    let lease = attempt.admin.grant_lease(LONG_TTL_S).await;
    attempt.expect(&format!("lease revoke {lease:x}"), &format!("{lease:x} revoked")).await?;
    attempt.admin.catch_up().await;
    ensure(attempt.admin.time_to_live(lease).await == -1, "the lease stays")
}

pub(super) async fn lease_time_to_live(attempt: &Attempt) -> Outcome {
    let lease = attempt.admin.grant_lease(LONG_TTL_S).await;
    let expected = format!("{lease:x} granted with TTL({LONG_TTL_S}s)");
    attempt.expect(&format!("lease timetolive {lease:x}"), &expected).await.map(drop)
}

pub(super) async fn lease_list(attempt: &Attempt) -> Outcome {
    // A member answers from its own state, which may be old. So the lease is from before the fault.
    attempt.expect("lease list", &format!("{:x}\n", attempt.shared.old_lease)).await.map(drop)
}

pub(super) async fn keep_alive_once(attempt: &Attempt) -> Outcome {
    let lease = attempt.admin.grant_lease(LONG_TTL_S).await;
    // etcd's proxy answers with the time that is left.
    let expected = format!("{lease:x} keepalived with TTL(3");
    attempt.expect(&format!("lease keep-alive --once {lease:x}"), &expected).await.map(drop)
}

pub(super) async fn lock(attempt: &Attempt) -> Outcome {
    attempt.expect("lock NAME -- printenv ETCD_LOCK_KEY", "NAME/").await?;
    ensure(attempt.admin.children(&attempt.name).await.is_empty(), "the lock stays")
}

/// Checks that the key `NAME` has the value `written`, from exactly one write.
pub(super) async fn written_once(attempt: &Attempt) -> Outcome {
    let pairs = must!(attempt.admin, kv.range, RangeRequest { key: attempt.name.clone().into() }).kvs;
    ensure(pairs.first().is_some_and(|pair| pair.value == "written"), "the key is not written")?;
    ensure(pairs[0].version == 1, "the key is written twice")
}

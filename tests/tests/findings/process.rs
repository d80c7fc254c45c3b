// SPDX-License-Identifier: Apache-2.0
//! What Linux tells about the threads of a daemon.
//!
//! Owns      their CPU time, and the wait until they have no work left.
//! Never     counts the time in which a thread waits for a core.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use cairn_tests::server::Server;

use crate::findings::support::until;

/// A daemon rests if all its threads sleep at this many looks in a row.
const RESTING_LOOKS: u32 = 5;

/// Waits until the daemon has done all that it can do without its clients.
pub(super) async fn rests(server: &Server) {
    let mut looks = 0;
    until(async || {
        let sleeps = read(server, "", "stat").values().all(|stat| stat.contains(") S "));
        looks = if sleeps { looks + 1 } else { 0 };
        looks == RESTING_LOOKS
    })
    .await;
}

/// Returns the microseconds of CPU time that `work` costs the threads whose names begin with `prefix`.
pub(super) async fn cpu_us(server: &Server, prefix: &str, work: impl Future<Output = ()>) -> u64 {
    let ns = |line: &String| -> u64 { line.split(' ').next().and_then(|n| n.parse().ok()).expect("a time") };
    rests(server).await;
    let before = read(server, prefix, "schedstat");
    work.await;
    rests(server).await;
    let after = read(server, prefix, "schedstat");
    let spent: u64 = after.iter().map(|(thread, line)| ns(line) - before.get(thread).map_or(0, ns)).sum();
    assert!(spent > 0, "Linux reports no CPU time for the threads {prefix}*");
    spent / 1_000
}

/// Reads one file of each thread whose name begins with `prefix`. It leaves out threads that end meanwhile.
fn read(server: &Server, prefix: &str, file: &str) -> BTreeMap<PathBuf, String> {
    fs::read_dir(format!("/proc/{}/task", server.pid().as_raw_nonzero()))
        .expect("the daemon runs")
        .filter_map(|entry| Some(entry.ok()?.path()))
        .filter(|thread| fs::read_to_string(thread.join("comm")).is_ok_and(|name| name.starts_with(prefix)))
        .filter_map(|thread| fs::read_to_string(thread.join(file)).ok().map(|text| (thread, text)))
        .collect()
}

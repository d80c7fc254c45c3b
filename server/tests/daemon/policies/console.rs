// SPDX-License-Identifier: Apache-2.0
//! The memory of the console's pages.
//!
//! Never     looks at a page: `tests/http/console.py` does, in Chromium.

use crate::{
    greedy::clients::connect,
    members::run,
    support::{Daemon, memory_of, until},
    web::{metric, send_over},
};
use cairn_tests::request::put;
use tokio::io::AsyncWriteExt as _;

const BUDGET_MIB: u64 = 64;
/// The buffers of the connections, and freed memory that the allocator has not given back yet.
const OUTSIDE_MIB: u64 = 48;
const READERS: usize = 150;

#[test]
fn pages_that_nobody_reads_stay_within_the_budget() {
    run(async {
        let budget = format!("{BUDGET_MIB}MiB");
        let daemon = Daemon::start_with_env(&[
            ("ETCD_MEMORY_BUDGET_BYTES", &budget),
            ("ETCD_ENABLE_CONSOLE", "true"),
            ("MIMALLOC_PURGE_DELAY", "0"),
        ]);
        // Each byte needs markup of its own, and no line of the two values is equal.
        for control in [1, 2] {
            daemon.kv().await.put(put("k", [b'"', control].repeat(500_000))).await.expect("put");
        }
        let idle_bytes = memory_of(daemon.pid_number());
        let mut readers = Vec::new();
        for _ in 0..READERS {
            let mut reader = connect(&daemon.clients[0], [127, 0, 0, 1], Some(4096)).await;
            reader
                .write_all(b"GET /console/key?key=k HTTP/1.1\r\nhost: localhost\r\n\r\n")
                .await
                .expect("sent");
            readers.push(reader);
        }
        let check_memory = || {
            let grown_mib = memory_of(daemon.pid_number()).saturating_sub(idle_bytes) >> 20;
            assert!(grown_mib <= BUDGET_MIB + OUTSIDE_MIB, "the member has grown by {grown_mib} MiB");
        };
        until(|| async {
            check_memory();
            let waits = metric(&daemon, "cairn_memory_waits_total{pool=\"requests\"}").await;
            (waits >= (READERS / 2) as f64).then_some(())
        })
        .await;
        let other = connect(&daemon.clients[0], [127, 0, 0, 2], None).await;
        let page =
            send_over(other, "GET /console/key?key=k", &[], b"").await.expect("another address is served");
        assert!(page.bytes().await.expect("a whole page").len() > 2_000_000);
        check_memory();
    });
}

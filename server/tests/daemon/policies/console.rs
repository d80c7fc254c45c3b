// SPDX-License-Identifier: Apache-2.0
//! The sessions of the console, its masked values, and the memory of its pages.
//!
//! Never     looks at a page: `tests/http/console.py` does, in Chromium.

use crate::{
    auth::{FLAGS, PASSWORD, Users},
    gateway::KEY,
    greedy::clients::connect,
    members::run,
    support::{idle_daemon, start_daemon, until},
    web::{metric, send, send_over},
};
use cairn_tests::process::anonymous_memory;
use cairn_tests::request::put;
use tokio::io::AsyncWriteExt as _;

const BUDGET_MIB: u64 = 64;
/// The buffers of the connections, and freed memory that the allocator has not given back yet.
const OUTSIDE_MIB: u64 = 48;
const READERS: usize = 150;

#[test]
fn a_cookie_is_no_token_and_is_worthless_after_its_logout() {
    run(async {
        let daemon = start_daemon(&[FLAGS[0], "--enable-console"]).await;
        let users = Users::of(&daemon, &[]).await;
        let log_in = async |cookie: &str| {
            let form = format!("user=root&password={PASSWORD}");
            let reply = send(&daemon, "POST /console/login", &[("cookie", cookie)], form).await;
            let line = reply.headers["set-cookie"].to_str().expect("text");
            line.split_once(';').expect("attributes").0.to_owned()
        };
        let status_of =
            async |request, cookie: &str| send(&daemon, request, &[("cookie", cookie)], "").await.status;
        let replaced = log_in("").await;
        let cookie = log_in(&replaced).await;
        let of_other_browser = log_in("").await;
        assert_eq!(status_of("GET /console/keys", &cookie).await, 200);
        assert_eq!(status_of("GET /console/keys", &replaced).await, 303);
        let (name, value) = cookie.split_once('=').expect("a name");
        assert_eq!(send(&daemon, "POST /v3/kv/range", &[("authorization", value)], KEY).await.status, 401);
        assert_eq!(status_of("GET /console/keys", &format!("{name}={}", users.tokens["root"])).await, 303);

        let of_other_member = format!("{name}=1{value}");
        let refusal = send(&daemon, "POST /console/logout", &[("cookie", &of_other_member)], "").await;
        assert_eq!((refusal.status, refusal.headers.get("set-cookie")), (400, None));

        assert_eq!(status_of("POST /console/logout", &cookie).await, 303);
        assert_eq!(status_of("GET /console/keys", &cookie).await, 303);
        assert_eq!(status_of("GET /console/keys", &of_other_browser).await, 200);
    });
}

#[test]
fn further_masked_prefixes_leave_the_secrets_of_kubernetes_masked() {
    run(async {
        let daemon = start_daemon(&["--enable-console", "--console-masked-prefixes=/team-a/"]).await;
        for (key, is_shown) in [("/team-a/k", false), ("/registry/secrets/k", false), ("/team-b/k", true)] {
            daemon.client().await.kv.put(put(key, "hunter2")).await.expect("put");
            let mut page = send(&daemon, &format!("GET /console/key?key={key}"), &[], "").await;
            assert_eq!(page.status, 200);
            assert_eq!(page.through("</html>").await.contains("hunter2"), is_shown, "{key}");
        }
    });
}

#[test]
fn pages_that_nobody_reads_stay_within_the_budget() {
    run(async {
        let budget = format!("{BUDGET_MIB}MiB");
        let mut daemon = idle_daemon(&[]);
        daemon.set_env("ETCD_MEMORY_BUDGET_BYTES", Some(&budget));
        daemon.set_env("ETCD_ENABLE_CONSOLE", Some("true"));
        daemon.set_env("MIMALLOC_PURGE_DELAY", Some("0"));
        daemon.restart().await;
        // Each byte needs markup of its own, and no line of the two values is equal.
        for control in [1, 2] {
            daemon.client().await.kv.put(put("k", [b'"', control].repeat(500_000))).await.expect("put");
        }
        let idle_bytes = anonymous_memory(daemon.pid());
        let mut readers = Vec::new();
        for _ in 0..READERS {
            let mut reader = connect(daemon.address(), [127, 0, 0, 1], Some(4096)).await;
            reader
                .write_all(b"GET /console/key?key=k HTTP/1.1\r\nhost: localhost\r\n\r\n")
                .await
                .expect("sent");
            readers.push(reader);
        }
        let check_memory = || {
            let grown_mib = anonymous_memory(daemon.pid()).saturating_sub(idle_bytes) >> 20;
            assert!(grown_mib <= BUDGET_MIB + OUTSIDE_MIB, "the member has grown by {grown_mib} MiB");
        };
        until(|| async {
            check_memory();
            let waits = metric(&daemon, "cairn_memory_waits_total{pool=\"requests\"}").await;
            (waits >= (READERS / 2) as f64).then_some(())
        })
        .await;
        let other = connect(daemon.address(), [127, 0, 0, 2], None).await;
        let page =
            send_over(other, "GET /console/key?key=k", &[], b"").await.expect("another address is served");
        assert!(page.bytes().await.expect("a whole page").len() > 2_000_000);
        check_memory();
    });
}

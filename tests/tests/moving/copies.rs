// SPDX-License-Identifier: Apache-2.0
//! `kubeadm upgrade` copies the directory of a running member with `cp -r`, as its way back.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use cairn_tests::scale;
use cairn_tests::server::{Program, Server};

use crate::moving::support::{must, revision, write};

/// With these writes the log changes its segment several times a second.
const VALUE_BYTES: usize = 5_000;
const KEYS: usize = 100;
const WRITES_PER_LOOK: usize = 4;
/// Checkpoints wait for a copy only while the changes fit in memory. A slow machine must not exceed that.
const UNWRITTEN_BYTES_MAX: f64 = (48 << 20) as f64;

/// Returns the size of the changes that no checkpoint has written yet.
fn unwritten_bytes(server: &Server) -> f64 {
    let page = must(Path::new("curl"), &format!("-s {}/metrics", server.url()));
    let [held, used, pinned] = ["held", "used", "pinned"].map(|kind| {
        let name = format!("cairn_store_{kind}_bytes ");
        let value = page.lines().find_map(|line| line.strip_prefix(&name)).expect("the gauge exists");
        value.parse::<f64>().expect("a number")
    });
    held - used - pinned
}

#[tokio::test]
async fn a_copy_of_a_running_member_succeeds_and_starts_with_what_was_acknowledged_before() {
    let server = Server::start(Program::cairn()).await;
    let client = server.client().await;
    let is_done = AtomicBool::new(false);
    let load = async {
        while !is_done.load(Relaxed) {
            let writes = if unwritten_bytes(&server) < UNWRITTEN_BYTES_MAX { WRITES_PER_LOOK } else { 0 };
            for _ in 0..writes {
                write(&client, 0..KEYS, VALUE_BYTES, 0).await;
            }
            tokio::time::sleep(cairn_tests::cluster::RETRY).await;
        }
    };
    let copies = async {
        for _ in 0..scale::count(8, 40) {
            let before = revision(&client).await;
            let mut copy = Server::idle(Program::cairn());
            // The manual promises no good copy if the member overtakes `cp`, so other tests must not take its core.
            let line = format!("-n-20 cp -r {} {}", server.data_dir().display(), copy.data_dir().display());
            tokio::task::spawn_blocking(move || must(Path::new("nice"), &line))
                .await
                .expect("the copy succeeds");
            copy.restart().await;
            assert!(revision(&copy.client().await).await >= before);
        }
        is_done.store(true, Relaxed);
    };
    tokio::join!(load, copies);
}

// SPDX-License-Identifier: Apache-2.0
//! `kubeadm upgrade` copies the directory of a running member with `cp -r`, as its way back.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use cairn_tests::scale;
use cairn_tests::server::{Program, Server};

use crate::moving::support::{must, revision, write};

/// With these writes the log changes its segment several times a second.
const VALUE_BYTES: usize = 5_000;
const KEYS: usize = 100;
/// Checkpoints wait for a copy only while the changes fit in memory. A slow machine must not exceed that.
const WRITTEN_BYTES_PER_COPY_MAX: usize = 40 << 20;

#[tokio::test]
async fn a_copy_of_a_running_member_succeeds_and_starts_with_what_was_acknowledged_before() {
    let server = Server::start(Program::cairn()).await;
    let client = server.client().await;
    let is_done = AtomicBool::new(false);
    let written_bytes = AtomicUsize::new(0);
    let load = async {
        while !is_done.load(Relaxed) {
            if written_bytes.fetch_add(KEYS * VALUE_BYTES, Relaxed) < WRITTEN_BYTES_PER_COPY_MAX {
                write(&client, 0..KEYS, VALUE_BYTES, 0).await;
            }
            tokio::time::sleep(cairn_tests::cluster::RETRY).await;
        }
    };
    let copies = async {
        for _ in 0..scale::count(8, 40) {
            written_bytes.store(0, Relaxed);
            let before = revision(&client).await;
            let mut copy = Server::idle(Program::cairn());
            let line = format!("-r {} {}", server.data_dir().display(), copy.data_dir().display());
            tokio::task::spawn_blocking(move || must(Path::new("cp"), &line))
                .await
                .expect("the copy succeeds");
            copy.restart().await;
            assert!(revision(&copy.client().await).await >= before);
        }
        is_done.store(true, Relaxed);
    };
    tokio::join!(load, copies);
}

// SPDX-License-Identifier: Apache-2.0
//! Real members under huge requests, damaged files, restores and erasures.
//!
//! Never     waits for a checkpoint by the clock.

mod damage;
mod erasure;
mod memory;
mod size;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest, request_op::Request};
use cairn_tests::client::Client;
use cairn_tests::cluster::accepted;
use cairn_tests::request::{get, txn};
use cairn_tests::server::{Program, Server};

const TXN_PUTS_MAX: usize = 100;
const TXN_BYTES: usize = 300_000;

fn is_full_run() -> bool {
    std::env::var_os("CAIRN_FULL").is_some()
}

/// Starts three members with quick elections.
async fn three() -> Vec<Server> {
    let program = Program::cairn().arg("--heartbeat-interval=30").arg("--election-timeout=300");
    Server::start_cluster(&program, 3).await.into_iter().map(|(_, server)| server).collect()
}

async fn put_all(client: &Client, puts: impl IntoIterator<Item = PutRequest>) {
    let mut puts = puts.into_iter().peekable();
    while puts.peek().is_some() {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while let Some(put) = puts.next_if(|_| bytes < TXN_BYTES && batch.len() < TXN_PUTS_MAX) {
            bytes += put.key.len() + put.value.len();
            batch.push(Request::RequestPut(put));
        }
        accepted(async || client.clone().kv.txn(txn(batch.clone())).await).await;
    }
}

/// Returns the deletion of all keys below `/NAME/`.
fn delete_folder(name: &str) -> DeleteRangeRequest {
    DeleteRangeRequest {
        key: format!("/{name}/").into(),
        range_end: format!("/{name}0").into(),
        prev_kv: false,
    }
}

async fn revision(client: &Client) -> i64 {
    accepted(async || client.clone().kv.range(get("/")).await)
        .await
        .into_inner()
        .header
        .expect("a header")
        .revision
}

async fn compact(client: &Client) {
    let request = CompactionRequest { revision: revision(client).await, physical: false };
    client.clone().kv.compact(request).await.expect("compacts");
}

/// Runs a program that may fail. Returns its exit code, its output and its errors.
fn attempt(program: &Path, args: &[&str]) -> (i32, String, String) {
    let output = Command::new(program).args(args).output().expect("the program runs");
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    (output.status.code().expect("it ends by itself"), text(&output.stdout), text(&output.stderr))
}

/// Returns all files below `path`, in order, except the reserves of disk space.
fn files_below(path: &Path) -> Vec<PathBuf> {
    if !path.is_dir() {
        return Vec::from_iter((!path.ends_with("reserve")).then(|| path.to_path_buf()));
    }
    let entries = fs::read_dir(path).expect("a directory").map(|entry| entry.expect("an entry").path());
    let mut files = Vec::from_iter(entries.flat_map(|path| files_below(&path)));
    files.sort();
    files
}

/// Returns the offsets at which a file has `text`.
fn offsets_of(text: &str, file: &Path) -> Vec<u64> {
    // A running member may have removed it.
    let bytes = fs::read(file).unwrap_or_default();
    memchr::memmem::find_iter(&bytes, text).map(|at| at as u64).collect()
}

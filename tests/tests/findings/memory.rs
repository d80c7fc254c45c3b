// SPDX-License-Identifier: Apache-2.0
//! The findings that the daemon's memory shows.
//!
//! Owns      findings 2 and 5, and a client that does not read its answers.
//! Never     counts pages of the store's file.

use bytes::Bytes;
use cairn_proto::etcdserverpb::DefragmentRequest;
use cairn_tests::process::anonymous_memory;
use cairn_tests::server::Server;
use prost::Message;

use crate::findings::process::rests;
use crate::findings::support::{all, connect, filled, measure, watch_all};

/// SECURITY.md names this bound.
const MEMORY_MIB_MAX: u64 = 704;
/// The store has 10 MB.
const KEYS: u64 = 1_000;
const VALUE_BYTES: usize = 10_000;
/// The client takes this much of each answer. All streams together fit into the window of their connection.
const WINDOW_BYTES: u32 = 256;

/// In CI: `watchers_that_catch_up_are_given_no_more_than_their_stream_has_room_for` and
/// `streams_that_take_one_response_and_then_stall_share_a_bound`.
#[tokio::test]
#[ignore = "only `cargo xtask full` runs it"]
async fn watchers_that_catch_up_do_not_fill_the_memory() {
    check("MiB, by unread watch streams", async |streams| {
        let server = filled(KEYS, VALUE_BYTES).await;
        mib_while_unread(&server, "Watch/Watch", watch_all(2), streams).await
    })
    .await;
}

/// In CI: `a_response_without_memory_waits_until_others_were_read` and
/// `the_worst_requests_of_a_reader_stop_neither_the_member_nor_its_other_clients`.
#[tokio::test]
#[ignore = "only `cargo xtask full` runs it"]
async fn unread_lists_do_not_fill_the_memory() {
    check("MiB, by unread lists", async |lists| {
        let server = filled(KEYS, VALUE_BYTES).await;
        // A defragmentation moves the values into the store's file. An answer has to copy them from there.
        server.client().await.maintenance.defragment(DefragmentRequest {}).await.expect("done");
        mib_while_unread(&server, "KV/Range", all(), lists).await
    })
    .await;
}

async fn check(what: &str, cost: impl AsyncFn(u64) -> u64) {
    let mib = measure(what, [15, 150], cost).await;
    assert!(mib.iter().all(|mib| *mib <= MEMORY_MIB_MAX), "the daemon took more than {MEMORY_MIB_MAX} MiB");
}

/// Sends the request on many streams. Returns the daemon's memory when each answer has begun and the daemon rests.
async fn mib_while_unread(server: &Server, method: &str, request: impl Message, streams: u64) -> u64 {
    let socket = connect(&server.url()).await;
    let handshake = h2::client::Builder::new().initial_window_size(WINDOW_BYTES).handshake(socket);
    let (mut sender, connection) = handshake.await.expect("the daemon speaks HTTP/2");
    tokio::spawn(connection);
    let length = (request.encoded_len() as u32).to_be_bytes();
    let frame = Bytes::from([&[0][..], &length, &request.encode_to_vec()].concat());
    let mut unread = Vec::new();
    for _ in 0..streams {
        let head = http::Request::post(format!("{}/etcdserverpb.{method}", server.url()));
        let head = head.header("content-type", "application/grpc").body(()).expect("a request");
        sender = sender.ready().await.expect("the connection is open");
        let (response, mut body) = sender.send_request(head, false).expect("a stream opens");
        body.send_data(frame.clone(), true).expect("the stream is open");
        let mut response = response.await.expect("an answer").into_body();
        response.data().await.expect("no refusal").expect("the answer begins");
        unread.push(response);
    }
    rests(server).await;
    anonymous_memory(server.pid()) >> 20
}

// SPDX-License-Identifier: Apache-2.0
//! What a member believes of a forwarding peer that shows no certificate.

use crate::{
    auth::{FLAGS, Users},
    members::{Members, run},
};
use bytes::Bytes;
use cairn_member::{
    FORWARD_CALL, ForwardedCall, ForwardedCaller,
    peer::transport::wire::{frame, raw_frame},
};
use cairn_proto::{errors, etcdserverpb as pb};
use cairn_tests::request::{put, with_token};
use http::StatusCode;
use http_body_util::Full;
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::{Message, encoding};

/// The digest of an empty list of revoked keys.
const NO_REVOCATIONS: u64 = 0x141c_fc98_42c4_b0e3;

/// Sends a frame to the first member in the name of the second. Returns the HTTP status, and the gRPC error if any.
async fn forward(pair: &Members, ids: [u64; 2], path: &str, frame: Bytes) -> (StatusCode, Option<String>) {
    let url = pair.urls(0).peer;
    let stream = tokio::net::TcpStream::connect(url.replace("http://", "")).await.expect("it listens");
    let handshake = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
    let (mut sender, connection) = handshake.await.expect("it speaks HTTP/2");
    tokio::spawn(connection);
    let request = http::Request::post(format!("{url}{path}"))
        .header("x-raft-to", format!("{:x}", ids[0]))
        .header("x-server-from", format!("{:x}", ids[1]))
        .header("x-cairn-revocations", NO_REVOCATIONS);
    let response =
        sender.send_request(request.body(Full::new(frame)).expect("a request")).await.expect("a response");
    let error = tonic::Status::from_header_map(response.headers());
    (response.status(), error.map(|status| status.message().to_owned()))
}

/// Returns a message whose field `number` is `content`, and whose other fields are `others`.
fn with_field(mut others: Vec<u8>, number: u32, content: Vec<u8>) -> Vec<u8> {
    encoding::bytes::encode(number, &content, &mut others);
    others
}

/// Encodes a Watch stream that moves to a peer with one watcher of the key `k`.
fn moved_watch(caller: &ForwardedCaller, owner: Option<&str>) -> Bytes {
    let create = pb::WatchCreateRequest { key: "k".into(), ..Default::default() };
    let mut watcher = with_field(Vec::new(), 1, create.encode_to_vec());
    if let Some(owner) = owner {
        watcher = with_field(watcher, 3, owner.into());
    }
    let stream = with_field(Vec::new(), 3, watcher);
    let watchers = with_field(Vec::new(), 1, stream);
    let message = with_field(with_field(Vec::new(), 1, caller.encode_to_vec()), 2, watchers);
    raw_frame(&message)
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_peer_without_a_certificate_may_pass_a_token_but_no_user_name() {
    run(async {
        let mut pair = Members::start(2, FLAGS).await;
        pair.leader().await;
        let ids = [pair.id(0).await, pair.id(1).await];
        let users = Users::of(pair.member(0), &[("idle", &[])]).await;
        let (root, idle) = (&users.tokens["root"][..], &users.tokens["idle"][..]);
        let status = pair.urls(0).auth().await.auth_status(with_token(root, pb::AuthStatusRequest {})).await;
        let auth_revision = status.expect("a status").into_inner().auth_revision;
        let caller = |token: Option<&str>, user: Option<&str>| ForwardedCaller {
            address: "a client".into(),
            token: token.map(str::to_owned),
            user: user.map(str::to_owned),
            auth_revision,
        };

        let refused = (StatusCode::MISDIRECTED_REQUEST, None);
        let served = (StatusCode::OK, None);
        let failed = |error: errors::WireError| (StatusCode::OK, Some(error.text.to_owned()));
        for (caller, expected) in [
            (caller(Some(root), Some("root")), served.clone()),
            (caller(None, Some("root")), refused.clone()),
            (caller(Some("unknown.1"), Some("root")), failed(errors::INVALID_AUTH_TOKEN)),
            (caller(Some(idle), Some("root")), failed(errors::PERMISSION_DENIED)),
        ] {
            let path = "/etcdserverpb.KV/Put".to_owned();
            let message = put("k", "v").encode_to_vec().into();
            let call = ForwardedCall { caller, path, message, timeout_ms: None, is_audited: false };
            assert_eq!(forward(&pair, ids, FORWARD_CALL, frame(&call)).await, expected);
        }
        for (caller, owner, expected) in [
            (caller(Some(root), None), Some("root"), &served),
            (caller(None, None), Some("root"), &refused),
            (caller(None, None), None, &refused),
            (caller(Some(idle), None), Some("root"), &refused),
            (caller(Some(idle), None), Some("idle"), &refused),
        ] {
            let result = forward(&pair, ids, "/forward/watch", moved_watch(&caller, owner)).await;
            assert_eq!(&result, expected, "{owner:?}");
        }
    });
}

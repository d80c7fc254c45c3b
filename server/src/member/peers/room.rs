// SPDX-License-Identifier: Apache-2.0
//! Asks the peers whether they have room on their disks.
//!
//! Owns      the question and its answer.
//! Holds     a member of an earlier version does not know the question, and counts as having room.
//! Never     decides what follows.

use super::{
    callers::Names,
    hashes::Asked,
    http::{self, reply},
    reach::Reach,
};
use crate::{member::Member, transport::body::Body};
use ::http::{Method, Response, StatusCode};
use bytes::Bytes;
use cairn_core::{ClusterId, MemberId};
use futures_util::future::join_all;
use std::time::Duration;

/// The path of the question.
pub const ROOM: &str = "/members/room";
const FULL: &str = "full\n";

pub fn serve(member: &Member) -> Response<Body> {
    reply(StatusCode::OK, if member.shortage().borrow().is_some() { FULL } else { "room\n" })
}

/// Returns the peers that have room. `from` is the member that asks. A peer that does not answer within `patience` is
/// left out.
pub async fn with_room(
    reach: &Reach,
    cluster: ClusterId,
    from: MemberId,
    peers: &[Asked],
    patience: Duration,
) -> Vec<u64> {
    let has_room = async |peer: &Asked| {
        let names = Names { cluster, from, to: MemberId(peer.id) }.headers();
        for url in &peer.urls {
            let asked = http::ask(reach, url, Method::GET, ROOM, &names, Bytes::new(), patience);
            if let Ok(answer) = asked.await {
                return (answer.body != FULL).then_some(peer.id);
            }
        }
        None
    };
    join_all(peers.iter().map(has_room)).await.into_iter().flatten().collect()
}

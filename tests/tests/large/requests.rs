// SPDX-License-Identifier: Apache-2.0
//! Requests to members that may be busy, starting or gone.
//!
//! Owns      their repetition. The time limit of the step bounds it.
//! Never     repeats in silence for long: it prints why.

use std::time::{Duration, Instant};

use cairn_proto::{errors, etcdserverpb as pb};
use cairn_tests::client::Client;
use tokio::time::{sleep, timeout};
use tonic::{Response, Status};

use crate::large::report::progress;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between two attempts grows to this, because each refusal may leave a line in a log.
const RETRY_INTERVAL_MAX: Duration = Duration::from_millis(500);
const COMPLAINT_INTERVAL: Duration = Duration::from_secs(30);

/// Sends a request to these members in turn, until one accepts it.
pub(super) async fn accepted<T, F>(what: &str, members: &[Client], request: impl Fn(Client) -> F) -> T
where
    F: Future<Output = Result<Response<T>, Status>>,
{
    let begin = Instant::now();
    let mut complained = Instant::now();
    for member in members.iter().cycle() {
        let refusal = match request(member.clone()).await {
            Ok(response) => return response.into_inner(),
            Err(refusal) => refusal,
        };
        if complained.elapsed() > COMPLAINT_INTERVAL {
            progress(format_args!("{what} is still refused: {}", refusal.message()));
            complained = Instant::now();
        }
        sleep((begin.elapsed() / 20).clamp(POLL_INTERVAL, RETRY_INTERVAL_MAX)).await;
    }
    panic!("{what}: no member to ask");
}

/// Returns the revision of a linearizable read. The member that answers has applied everything before it.
pub(super) async fn revision(members: &[Client]) -> i64 {
    let read = |mut member: Client| async move {
        member.kv.range(pb::RangeRequest { key: "none".into(), ..Default::default() }).await
    };
    accepted("a read", members, read).await.header.expect("a header").revision
}

/// Returns the status of the first member that answers.
pub(super) async fn status(members: &[Client]) -> pb::StatusResponse {
    let ask = |mut member: Client| async move { member.maintenance.status(pb::StatusRequest {}).await };
    accepted("the status", members, ask).await
}

/// Returns `None` if the member does not answer soon.
pub(super) async fn try_status(member: &Client) -> Option<pb::StatusResponse> {
    let response = timeout(STATUS_TIMEOUT, member.maintenance.clone().status(pb::StatusRequest {})).await;
    response.ok()?.ok().map(Response::into_inner)
}

/// Repeats a change until it is made. The error `repeated` says that an attempt without an answer has made it.
pub(super) async fn change<T, F>(
    what: &str,
    members: &[Client],
    repeated: &str,
    request: impl Fn(Client) -> F,
) where
    F: Future<Output = Result<Response<T>, Status>>,
{
    let attempt = |member| {
        let response = request(member);
        async move {
            match response.await {
                Err(refusal) if refusal.message() != repeated => Err(refusal),
                _ => Ok(Response::new(())),
            }
        }
    };
    accepted(what, members, attempt).await;
}

/// Compacts, and waits until one member has found all that it must purge.
pub(super) async fn compact(members: &[Client], revision: i64) {
    let ask = |mut member: Client| async move {
        member.kv.compact(pb::CompactionRequest { revision, physical: true }).await
    };
    change("a compaction", members, errors::COMPACTED.text, ask).await;
}

/// Makes a member bring all that it has applied into its tree file.
pub(super) async fn defragment(member: &Client) {
    let ask =
        |mut member: Client| async move { member.maintenance.defragment(pb::DefragmentRequest {}).await };
    accepted("a defragmentation", std::slice::from_ref(member), ask).await;
}

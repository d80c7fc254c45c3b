// SPDX-License-Identifier: Apache-2.0
//! Collects facts and audit lines from all members.
//!
//! Owns      the paths of the peer port for that, and what a missing answer means.
//! Holds     1. all peers are asked at once, and nothing here needs a leader;
//!           2. callers that wait at the same time share one round of requests;
//!           3. a build that does not know a path answers 404, and counts as up;
//!           4. a member to which this one has no connection is also asked through the others. So one partitioned link
//!              does not change who seems to be up, or to lead.

use super::{Insight, unix_ms};
use bytes::Bytes;
use cairn_host::net::transport::{body::ResponseBody, upload::IncomingBody};
use cairn_insight::{AuditQuery, AuditResult, AuditResults, ClusterFacts, MemberFacts, Presence};
use cairn_member::{
    Member, MemberId, RpcError,
    peer::transport::{dialer::ConnectError, http::reply, timeouts::REQUEST_ROUND_TRIPS},
    printable,
};
use cairn_proto::errors;
use futures_util::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use prost::Message;
use std::{
    future::ready,
    time::{Duration, Instant},
};
use tokio::{sync::Mutex, time::timeout};

const FACTS_PATH: &str = "/members/facts";
/// Its body is the id of the member to ask.
const RELAY_PATH: &str = "/members/facts-of";
const AUDIT_PATH: &str = "/members/audit";
/// The time for a member to collect its facts. An operator waits for them, so only measured round trips are added.
const FACTS_TIMEOUT: Duration = Duration::from_millis(1500);
/// A member reads its whole audit log in this time.
const AUDIT_TIMEOUT: Duration = Duration::from_secs(300);
const QUERY_BYTES_MAX: usize = 16 << 10;

/// Why a member has reported nothing.
#[derive(Debug, thiserror::Error)]
enum PeerError {
    #[error("no answer in time")]
    Silent,
    #[error("it runs an older version")]
    Older,
    #[error("{0}")]
    Failed(String),
}

/// The newest facts, and when their collection ended.
#[derive(Default)]
pub(super) struct FactsCollector(Mutex<Option<(Instant, ClusterFacts)>>);

impl Insight {
    pub(crate) async fn cluster_facts(&self, member: &Member) -> ClusterFacts {
        let arrived = Instant::now();
        let mut newest = self.collector.0.lock().await;
        if newest.as_ref().is_none_or(|(ended, _)| *ended < arrived) {
            let mut facts = member.shared_facts();
            facts.members =
                join_all(facts.members.iter().map(|outline| self.member_facts(member, outline))).await;
            // After the wait for silent peers, this says whether their heartbeats have stopped too.
            if let Some(own) = facts.members.iter_mut().find(|facts| id_of(facts) == member.member_id()) {
                own.health = member.health().name().into();
            }
            facts.derive_from_members();
            facts.time_ms = unix_ms();
            *newest = Some((Instant::now(), facts));
        }
        newest.as_ref().expect("it was just set").1.clone()
    }

    async fn member_facts(&self, member: &Member, outline: &MemberFacts) -> MemberFacts {
        let id = id_of(outline);
        let requested_ms = unix_ms();
        let received = if id == member.member_id() {
            timeout(FACTS_TIMEOUT, self.own_facts(member)).await.ok().flatten().ok_or(PeerError::Silent)
        } else {
            peer_facts(member, id).await
        };
        let mut facts: MemberFacts = received.unwrap_or_else(|error| {
            let presence = match error {
                PeerError::Silent => Presence::Silent,
                PeerError::Older => Presence::Older,
                PeerError::Failed(_) => Presence::Down,
            };
            MemberFacts { presence: presence.into(), error: error.to_string(), ..Default::default() }
        });
        if facts.presence() == Presence::Up {
            // The member has read its clock at some moment between the question and the answer.
            facts.clock_offset_ms =
                facts.time_ms - facts.time_ms.clamp(requested_ms, unix_ms().max(requested_ms));
        }
        facts.id = outline.id.clone();
        facts.name = outline.name.clone();
        facts.role = outline.role;
        facts.client_urls.clone_from(&outline.client_urls);
        facts
    }

    async fn search_own_audit_log(&self, query: AuditQuery) -> AuditResult {
        match self.audit() {
            Some(audit) => audit.search(query).await,
            None => AuditResult { error: "it runs without --audit-log".into(), ..Default::default() },
        }
    }
}

fn facts_timeout(member: &Member) -> Duration {
    FACTS_TIMEOUT + REQUEST_ROUND_TRIPS * member.round_trip()
}

/// Returns the first facts that arrive, or else the error of the direct request.
async fn peer_facts(member: &Member, id: MemberId) -> Result<MemberFacts, PeerError> {
    let direct = request(member, id, FACTS_PATH, Bytes::new(), facts_timeout(member));
    if member.is_connected_to(id) {
        return direct.await;
    }
    let cluster = member.cluster_view();
    let relays =
        cluster.members.iter().map(|other| MemberId(other.id)).filter(|id| member.is_connected_to(*id));
    let relayed =
        relays.map(|relay| request(member, relay, RELAY_PATH, id.to_string().into(), facts_timeout(member)));
    let mut relayed = FuturesUnordered::from_iter(relayed).filter_map(|facts| ready(facts.ok()));
    tokio::select! {
        direct = direct => match direct {
            Err(error @ (PeerError::Silent | PeerError::Failed(_))) => relayed.next().await.ok_or(error),
            result => result,
        },
        Some(facts) = relayed.next() => Ok(facts),
    }
}

/// Asks a member for its facts, for one that cannot reach it.
async fn relay_facts(member: &Member, id: &[u8]) -> Option<MemberFacts> {
    let id = MemberId(u64::from_str_radix(str::from_utf8(id).ok()?, 16).ok()?);
    if !member.is_connected_to(id) {
        return None;
    }
    request(member, id, FACTS_PATH, Bytes::new(), facts_timeout(member)).await.ok()
}

/// Searches the audit logs of all members that answer.
pub(crate) async fn search_audit_logs(
    insight: &Insight,
    member: &Member,
    mut query: AuditQuery,
) -> Result<AuditResults, RpcError> {
    if query.key.is_empty() {
        return Err(errors::EMPTY_KEY);
    }
    query.key.truncate(cairn_insight::audit::KEY_BYTES_MAX);
    query.range_end.truncate(cairn_insight::audit::KEY_BYTES_MAX);
    let search = async |facts: &MemberFacts| {
        let found = match id_of(facts) {
            id if id == member.member_id() => Ok(insight.search_own_audit_log(query.clone()).await),
            // A frozen member would hold up the answer for the whole timeout.
            _ if facts.presence() != Presence::Up => Err(PeerError::Failed(facts.error.clone())),
            id => request(member, id, AUDIT_PATH, query.encode_to_vec().into(), AUDIT_TIMEOUT).await,
        };
        let mut found =
            found.unwrap_or_else(|error| AuditResult { error: error.to_string(), ..Default::default() });
        found.source.clone_from(&facts.name);
        found
    };
    let facts = insight.cluster_facts(member).await;
    Ok(AuditResults { members: join_all(facts.members.iter().map(search)).await })
}

fn id_of(member: &MemberFacts) -> MemberId {
    MemberId(u64::from_str_radix(&member.id, 16).expect("this member has written the id"))
}

async fn request<M: Message + Default>(
    member: &Member,
    id: MemberId,
    path: &str,
    body: Bytes,
    timeout: Duration,
) -> Result<M, PeerError> {
    let failed = |reason: &[u8]| PeerError::Failed(printable(reason.trim_ascii()));
    match member.request_peer(id, path, body, timeout).await {
        Ok(response) => match response.status {
            StatusCode::OK => M::decode(response.body).map_err(|_| failed(b"its answer cannot be read")),
            StatusCode::NOT_FOUND => Err(PeerError::Older),
            _ => Err(failed(&response.body)),
        },
        Err(ConnectError::TimedOut) => Err(PeerError::Silent),
        Err(error) => Err(failed(error.to_string().as_bytes())),
    }
}

pub(crate) fn is_peer_path(path: &str) -> bool {
    [FACTS_PATH, RELAY_PATH, AUDIT_PATH].contains(&path)
}

/// Serves a request of another member. `is_certified` says that the caller has presented a member's certificate.
pub(crate) async fn serve_peer(
    insight: &Insight,
    member: &Member,
    is_certified: bool,
    request: Request<IncomingBody>,
) -> Response<ResponseBody> {
    if let Some(rejection) = member.reject_stranger(is_certified, request.headers()) {
        return rejection;
    }
    let encoded = if request.uri().path() == FACTS_PATH {
        let Some(facts) = insight.own_facts(member).await else {
            return reply(StatusCode::SERVICE_UNAVAILABLE, "the member is stopping\n");
        };
        facts.encode_to_vec()
    } else if request.uri().path() == RELAY_PATH {
        let body = Limited::new(request.into_body(), QUERY_BYTES_MAX).collect().await;
        let id = body.map(|body| body.to_bytes()).unwrap_or_default();
        let Some(facts) = relay_facts(member, &id).await else {
            return reply(StatusCode::BAD_GATEWAY, "that member does not answer here either\n");
        };
        facts.encode_to_vec()
    } else {
        let body = Limited::new(request.into_body(), QUERY_BYTES_MAX).collect().await;
        let Some(query) = body.ok().and_then(|body| AuditQuery::decode(body.to_bytes()).ok()) else {
            return reply(StatusCode::BAD_REQUEST, "error unmarshalling request\n");
        };
        insight.search_own_audit_log(query).await.encode_to_vec()
    };
    Response::new(ResponseBody::plain(encoded))
}

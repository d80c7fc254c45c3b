// SPDX-License-Identifier: Apache-2.0
//! Gets a cluster's diagnostic data from whichever member still responds.
//!
//! Owns      the choice of the endpoint, and the three ways to ask: Cairn's own service, etcd's API, and `/metrics`.
//! Holds     1. a member that is down or unresponsive delays the answer only briefly if another one knows a leader;
//!           2. a cluster that cannot answer gives a diagnosis, and only a refusal gives an error.
//! Never     needs a quorum, except for a login with a password.

use crate::{
    connect::{Client, Connector},
    failure::{Failure, FailureCode, Outcome},
    flags::FlagValues,
};
use cairn_client::{Endpoint, race::HEAD_START};
use cairn_common::syntax::escape_bytes;
use cairn_insight::{
    Alarm, ClusterFacts, FactsRequest, MemberFacts, Presence, Role, StoreFacts, TakeoverPhase,
    diagnosis::{Diagnosis, Finding, Severity},
};
use cairn_proto::{errors, etcdserverpb as pb};
use futures_util::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use serde::Serialize;
use std::{cell::OnceCell, collections::BTreeSet, time::Duration};
use tokio::time::sleep;
use tonic::Code;

/// The timeout for a member's status, and for its metrics.
const MEMBER_TIMEOUT: Duration = Duration::from_millis(1500);
const ETCD_NOTE: &str =
    "This is what etcd's API tells. A current Cairn also tells disks, load, certificates and events.";

#[derive(Serialize)]
pub(crate) struct ClusterReport {
    #[serde(flatten)]
    pub diagnosis: Diagnosis,
    /// Why the facts are incomplete.
    pub note: Option<&'static str>,
    pub cluster: Option<ClusterFacts>,
}

pub(crate) struct FactsSource {
    connector: Connector,
    /// The client of each endpoint, once it has logged in.
    clients: Vec<OnceCell<Client>>,
}

impl FactsSource {
    pub(super) fn new(values: &FlagValues) -> Outcome<FactsSource> {
        let connector = Connector::new(values)?;
        Ok(FactsSource { clients: connector.endpoints.iter().map(|_| OnceCell::new()).collect(), connector })
    }

    /// # Errors
    /// If the cluster refuses the user, or the endpoints belong to different clusters.
    pub(super) async fn report(&self) -> Outcome<ClusterReport> {
        let mut responses: FuturesUnordered<_> =
            (0..self.clients.len()).map(async |at| (at, self.fetch_facts(at).await)).collect();
        let mut best = None::<(ClusterFacts, _)>;
        let mut failures = Vec::new();
        let mut cluster_ids = BTreeSet::new();
        // A member that is cut off takes the others for lost. So an answer with a leader counts, then the most voters.
        // Before both comes an answer of Cairn, because etcd knows nothing of a takeover.
        let rank = |(facts, note): &(ClusterFacts, Option<&str>)| {
            (*note != Some(ETCD_NOTE), facts.leader().is_some(), facts.spare_voters)
        };
        while best.as_ref().is_none_or(|best| rank(best) < (true, true, 0)) {
            let Some((at, outcome)) = responses.next().await else { break };
            cluster_ids.extend(outcome.iter().map(|(facts, _)| facts.cluster_id.clone()));
            match outcome {
                Ok(response) if best.as_ref().is_none_or(|best| rank(best) < rank(&response)) => {
                    best = Some(response)
                }
                Ok(_) => {}
                Err(failure) => failures.push((&self.connector.endpoints[at], failure)),
            }
        }
        if let Some((facts, note)) = best {
            let others: Vec<_> = responses.take_until(sleep(HEAD_START)).collect().await;
            cluster_ids
                .extend(others.into_iter().filter_map(|(_, outcome)| Some(outcome.ok()?.0.cluster_id)));
            // A member of a replaced cluster does no harm, so the client decides whether the endpoints conflict.
            if cluster_ids.len() > 1
                && let Err(failure) = self.connector.connect().await
                && failure.code == FailureCode::BadArguments
            {
                return Err(failure);
            }
            return Ok(ClusterReport { diagnosis: Diagnosis::of(&facts), note, cluster: Some(facts) });
        }
        if let Some((_, failure)) = failures.iter().find(|(_, failure)| is_rejection(failure)) {
            return Err(failure.clone());
        }
        let diagnosis = Diagnosis::new(vec![self.explain_silence(&failures).await], String::new());
        Ok(ClusterReport { diagnosis, note: None, cluster: None })
    }

    async fn fetch_facts(&self, at: usize) -> Outcome<(ClusterFacts, Option<&'static str>)> {
        let client = match self.clients[at].get() {
            Some(client) => client,
            None => {
                let client = self.connector.connect_to(&self.connector.endpoints[at]).await?;
                self.clients[at].get_or_init(|| client)
            }
        };
        let facts = async { Ok(tonic::Response::new(client.insight().facts(FactsRequest::default()).await)) };
        let sent_ms = jiff::Timestamp::now().as_millisecond();
        match client.soon(facts).await? {
            Ok(response) => {
                let mut facts = response.into_inner();
                // The member has read its clock at some time during the call, which is long over a far link.
                let received_ms = jiff::Timestamp::now().as_millisecond().max(sent_ms);
                facts.client_clock_offset_ms =
                    Some(facts.time_ms.clamp(sent_ms, received_ms) - facts.time_ms);
                Ok((facts, None))
            }
            Err(status) if status.code() == Code::Unimplemented => {
                let of_etcd = facts_by_etcd_api(client, |status| status.db_size);
                match tokio::join!(takeover_facts(client), of_etcd) {
                    (Some(facts), _) => Ok((facts, None)),
                    (None, of_etcd) => Ok((of_etcd?, Some(ETCD_NOTE))),
                }
            }
            Err(status) if status.code() == Code::PermissionDenied => {
                let note = "Only the role root sees disks, load, certificates and events.";
                Ok((facts_by_etcd_api(client, |status| status.db_size_in_use).await?, Some(note)))
            }
            Err(status) => Err(status.into()),
        }
    }

    // finding: no-answer | Critical | No member responds.
    /// A login with a password needs a quorum. Without one, only the metrics can show that it is lost.
    async fn explain_silence(&self, failures: &[(&Endpoint, Failure)]) -> Finding {
        let lacks_leader = async |(endpoint, _): &(&Endpoint, Failure)| {
            let mut connector = self.connector.with_idle_timeout(MEMBER_TIMEOUT);
            connector.endpoints = vec![(*endpoint).clone()];
            let metrics = connector.metrics().await;
            metrics.is_ok_and(|text| text.lines().any(|line| line == "etcd_server_has_leader 0"))
        };
        let leaderless = join_all(failures.iter().map(lacks_leader)).await;
        let finding = if leaderless.contains(&true) {
            Finding::new("no-quorum", Severity::Critical, "the quorum is lost, so no write and no login succeeds.")
                .then("Start the missing members, or mend the network. If their data are lost, see `cairnctl recover --help`.")
        } else {
            Finding::new("no-answer", Severity::Critical, "no member answers.")
                .then("Check --endpoints, and start the members. One that starts without a quorum waits, and its log says for whom.")
        };
        failures.iter().zip(leaderless).fold(finding, |finding, ((endpoint, failure), is_leaderless)| {
            let name = endpoint.name();
            let reason = failure.text.trim_end_matches(": is the member running?");
            let reason = reason.strip_prefix(&format!("connect to {name}: ")).unwrap_or(reason);
            let state = if is_leaderless { "it runs, and has no leader" } else { reason };
            finding.measured(escape_bytes(format!("{name}: {state}").as_bytes()))
        })
    }
}

fn is_rejection(failure: &Failure) -> bool {
    let refuses_certificate = failure.text.contains("received fatal alert");
    !failure.transient || refuses_certificate || failure.is(errors::INVALID_AUTH_TOKEN)
}

/// Asks the other members of an etcd whether one of them takes it over. Its `Status` looks like that of a voter.
async fn takeover_facts(client: &Client) -> Option<ClusterFacts> {
    let request = pb::MemberListRequest { linearizable: false };
    let list = client.soon(client.cluster().member_list(request)).await.ok()?;
    let header = list.header?;
    let others = list.members.iter().filter(|member| member.id != header.member_id);
    let responses = others.map(async |member| {
        let client = client.at_endpoint(&Endpoint::new(member.client_urls.first()?));
        let facts = async { client.insight().facts(FactsRequest::default()).await };
        Some(client.channel.idle_timeout(MEMBER_TIMEOUT, facts).await.ok()?.ok()?.into_inner())
    });
    let cluster_id = format!("{:x}", header.cluster_id);
    let is_of_takeover =
        |facts: &ClusterFacts| facts.cluster_id == cluster_id && facts.takeover() != TakeoverPhase::None;
    join_all(responses).await.into_iter().flatten().find(is_of_takeover)
}

/// Asks each member for its status. `quota_bytes` returns what its quota counts.
async fn facts_by_etcd_api(
    client: &Client,
    quota_bytes: fn(&pb::StatusResponse) -> i64,
) -> Outcome<ClusterFacts> {
    let list =
        client.soon(client.cluster().member_list(pb::MemberListRequest { linearizable: false })).await?;
    let header = list.header.unwrap_or_default();
    let statuses = list.members.iter().map(async |member| {
        let client = match member.client_urls.first() {
            _ if member.id == header.member_id => client.clone(),
            Some(url) => client.at_endpoint(&Endpoint::new(url)),
            None => return Some(Err(Failure::error("it has never started"))),
        };
        let status = async {
            client.channel.connect().await?;
            client.soon(client.maintenance().status(pb::StatusRequest {})).await
        };
        client.channel.idle_timeout(MEMBER_TIMEOUT, status).await.ok()
    });
    let mut facts = ClusterFacts { cluster_id: format!("{:x}", header.cluster_id), ..Default::default() };
    for (member, status) in list.members.iter().zip(join_all(statuses).await) {
        let mut member_facts = match status {
            // An advertised address such as `localhost` may lead to another member.
            Some(Ok(status)) if status.header.is_none_or(|header| header.member_id != member.id) => {
                absent(Presence::Older, "its client URL leads to another member")
            }
            Some(Ok(status)) => {
                facts.alarms = status.errors.iter().filter_map(|error| alarm_in(error)).collect();
                facts_in(&status, quota_bytes(&status) as u64)
            }
            Some(Err(failure)) => absent(Presence::Down, &failure.text),
            None => absent(Presence::Silent, "no answer in time"),
        };
        member_facts.id = format!("{:x}", member.id);
        member_facts.name = if member.name.is_empty() {
            member_facts.id.clone()
        } else {
            escape_bytes(member.name.as_bytes())
        };
        member_facts.set_role(if member.is_learner { Role::Learner } else { Role::Unknown });
        if member.id == header.member_id {
            facts.reported_by.clone_from(&member_facts.name);
        }
        facts.members.push(member_facts);
    }
    facts.derive_from_members();
    Ok(facts)
}

fn absent(presence: Presence, error: &str) -> MemberFacts {
    MemberFacts { presence: presence.into(), error: escape_bytes(error.as_bytes()), ..Default::default() }
}

fn facts_in(status: &pb::StatusResponse, used_bytes: u64) -> MemberFacts {
    MemberFacts {
        version: escape_bytes(status.version.as_bytes()),
        leader_id: if status.leader == 0 { String::new() } else { format!("{:x}", status.leader) },
        term: status.raft_term,
        applied_index: status.raft_applied_index,
        revision: status.header.unwrap_or_default().revision,
        store: Some(StoreFacts {
            used_bytes,
            quota_bytes: status.db_size_quota.max(0) as u64,
            ..Default::default()
        }),
        ..Default::default()
    }
}

/// Reads an alarm from an error of a status, such as `memberID:7 alarm:NOSPACE`.
fn alarm_in(error: &str) -> Option<Alarm> {
    let field = |name| error.split_whitespace().find_map(|word| word.strip_prefix(name));
    let member_id: u64 = field("memberID:").and_then(|id| id.parse().ok()).unwrap_or_default();
    Some(Alarm { kind: escape_bytes(field("alarm:")?.as_bytes()), member_id: format!("{member_id:x}") })
}

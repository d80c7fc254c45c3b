// SPDX-License-Identifier: Apache-2.0
//! The fence: an alarm CORRUPT at the source, under which it refuses every change of keys and leases.
//!
//! Owns      the member id that marks an alarm as a fence, and what this run has asked of the source.
//! Holds     1. an alarm is an entry of the source's Raft log, so each member applies it before any later write;
//!           2. a fence counts only if a probe is refused. etcd 3.4 and 3.5 keep listing the alarm, but stop
//!              enforcing it, when NOSPACE is raised or ended;
//!           3. only the fence of this migration is lifted: no real alarm, and no fence for another target.
//! Never     stops changes of users and roles: etcd takes them under any alarm.

use crate::{
    connect::{Client, Connector, Endpoint},
    failure::{Failure, Outcome},
};
use cairn_insight::diagnosis::FENCE_MARK;
use cairn_proto::{
    errors,
    etcdserverpb::{self as pb, AlarmType, alarm_request::AlarmAction},
};
use futures_util::future::join_all;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::task::JoinHandle;

/// The timeout for each further member. It must not hold up the cut-over.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the member id of the fence for the target cluster with this id.
pub(crate) fn fence_id(target: u64) -> u64 {
    (FENCE_MARK << 32) | (target & u64::from(u32::MAX))
}

pub(crate) fn is_fence_id(member_id: u64) -> bool {
    member_id >> 32 == FENCE_MARK
}

#[derive(Default)]
pub(super) struct Fence {
    /// The member ids of the alarms that this run has raised, or has tried to.
    raised: BTreeSet<u64>,
    /// A request that raises the alarm. It survives an interrupt, so that the request to lift it cannot overtake it.
    request: Option<JoinHandle<Outcome>>,
    /// Whether such a request got no answer. The source may still execute it.
    pub unanswered: bool,
    /// Whether this run relies on a fence that it has not lifted yet.
    pub in_use: bool,
}

impl Fence {
    /// Raises the alarm under this member id, and checks that the source refuses writes.
    pub(super) async fn raise(&mut self, source: &Client, id: u64) -> Outcome {
        let alarm_ids = corrupt_ids(source).await?;
        self.in_use = true;
        self.activate(source, id, &alarm_ids).await?;
        check(source).await
    }

    async fn activate(&mut self, source: &Client, id: u64, alarm_ids: &BTreeSet<u64>) -> Outcome {
        assert!(self.request.is_none(), "one request at a time raises the alarm");
        // The id is recorded before the request, which may succeed without a response. An alarm that stood before is
        // not this run's to lift.
        if !alarm_ids.contains(&id) {
            self.raised.insert(id);
        }
        self.request = Some(tokio::spawn(set_alarm(source.clone(), AlarmAction::Activate, id)));
        self.await_request().await
    }

    pub(crate) fn has_raised(&self, id: u64) -> bool {
        self.raised.contains(&id)
    }

    /// Waits for the answer to a request that raises the alarm, if one is under way.
    pub(crate) async fn await_request(&mut self) -> Outcome {
        let Some(request) = &mut self.request else { return Ok(()) };
        let response = request.await.unwrap_or_else(|error| Err(Failure::error(error.to_string())));
        self.request = None;
        self.unanswered |= response.as_ref().is_err_and(|failure| failure.transient);
        response
    }

    /// Ends the alarms that this run has raised, and the one that a killed run has `left`. Returns whether any stood.
    pub(crate) async fn lift(&mut self, source: &Client, left: Option<u64>) -> Outcome<bool> {
        assert!(
            self.request.is_none(),
            "the request to lift the fence must not overtake the one to raise it"
        );
        let mut own = corrupt_ids(source).await?;
        own.retain(|id| self.raised.contains(id) || left == Some(*id));
        for id in &own {
            set_alarm(source.clone(), AlarmAction::Deactivate, *id).await?;
        }
        self.in_use = false;
        Ok(!own.is_empty())
    }
}

async fn set_alarm(source: Client, action: AlarmAction, member_id: u64) -> Outcome {
    let request = pb::AlarmRequest { action: action as i32, member_id, alarm: AlarmType::Corrupt as i32 };
    source.soon(source.maintenance().alarm(request)).await.map(drop)
}

pub(super) async fn alarms(client: &Client) -> Outcome<Vec<pb::AlarmMember>> {
    Ok(client.soon(client.maintenance().alarm(pb::AlarmRequest::default())).await?.alarms)
}

/// Returns the member ids of all alarms CORRUPT.
pub(crate) async fn corrupt_ids(client: &Client) -> Outcome<BTreeSet<u64>> {
    let corrupt = alarms(client).await?.into_iter().filter(|alarm| alarm.alarm() == AlarmType::Corrupt);
    Ok(corrupt.map(|alarm| alarm.member_id).collect())
}

async fn member_list(source: &Client) -> Outcome<pb::MemberListResponse> {
    source.soon(source.cluster().member_list(pb::MemberListRequest::default())).await
}

pub(crate) async fn lowest_member_id(source: &Client) -> Outcome<u64> {
    Ok(member_list(source).await?.members.iter().map(|member| member.id).min().unwrap_or_default())
}

/// Returns whether the member refuses writes. The probe revokes the lease 0, which cannot exist.
pub(super) async fn holds(member: &Client) -> Outcome<bool> {
    match member.soon(member.lease().lease_revoke(pb::LeaseRevokeRequest { id: 0 })).await {
        Err(failure) if failure.is(errors::CORRUPT) => Ok(true),
        Err(failure) if !failure.is(errors::LEASE_NOT_FOUND) => Err(failure),
        _ => Ok(false),
    }
}

/// Fails unless the member refuses writes.
pub(super) async fn check(member: &Client) -> Outcome {
    if holds(member).await? { Ok(()) } else { Err(broken()) }
}

fn broken() -> Failure {
    Failure::transient("the fence does not hold: a member takes writes")
}

/// Connections to the voters of the source, apart from the one that the migration follows.
pub(super) struct OtherMembers {
    clients: BTreeMap<u64, Client>,
    /// The number of all voters.
    pub voters: usize,
}

impl OtherMembers {
    /// Connects through the endpoints of `--from`, and then through the URLs that the remaining members advertise.
    pub(super) async fn connect(connector: &Connector, source: &Client) -> Outcome<OtherMembers> {
        let own = source.now().await?;
        let mut members = member_list(source).await?.members;
        members.retain(|member| !member.is_learner);
        let mut others = OtherMembers { clients: BTreeMap::new(), voters: members.len() };
        members.retain(|member| member.id != own.member_id);
        if !members.is_empty() {
            others.add(connector, &connector.endpoints, &own).await;
        }
        members.retain(|member| !others.clients.contains_key(&member.id));
        let advertised = members.iter().flat_map(|member| &member.client_urls);
        others.add(connector, &advertised.map(|url| Endpoint::new(url)).collect::<Vec<_>>(), &own).await;
        Ok(others)
    }

    async fn add(&mut self, connector: &Connector, endpoints: &[Endpoint], own: &pb::ResponseHeader) {
        let connector = connector.with_idle_timeout(MEMBER_TIMEOUT);
        let connect = async |endpoint| {
            let client = connector.connect_to(endpoint).await?;
            Outcome::Ok((client.now().await?, client))
        };
        for (header, client) in join_all(endpoints.iter().map(connect)).await.into_iter().flatten() {
            if header.cluster_id == own.cluster_id && header.member_id != own.member_id {
                self.clients.insert(header.member_id, client);
            }
        }
    }

    /// Fails if one of them takes writes. Returns how many refused the probe; the others gave no answer.
    pub(super) async fn check(&self) -> Outcome<usize> {
        let responses = join_all(self.clients.values().map(holds)).await;
        let responses: Vec<bool> = responses.into_iter().flatten().collect();
        if responses.contains(&false) { Err(broken()) } else { Ok(responses.len()) }
    }
}

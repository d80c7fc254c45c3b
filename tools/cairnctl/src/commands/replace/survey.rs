// SPDX-License-Identifier: Apache-2.0
//! Asks the cluster who its members are, and which of them answer.
//!
//! Owns      the connections of `member replace`.
//! Holds     an endpoint that is unresponsive or refuses does not keep the next one from being asked.
//! Never     changes the cluster.

use super::plan::MemberProbe;
use crate::{
    connect::{Client, Connector, Endpoint},
    failure::{Failure, Outcome},
};
use cairn_proto::etcdserverpb as pb;
use futures_util::future::join_all;
use std::collections::BTreeMap;

pub(crate) struct MemberSurvey {
    connector: Connector,
    /// Connections to the voters that answer, by id.
    pub clients: BTreeMap<u64, Client>,
}

impl MemberSurvey {
    pub(super) fn new(connector: Connector) -> MemberSurvey {
        MemberSurvey { connector, clients: BTreeMap::new() }
    }

    /// Lists the members, and asks each for its status. Also returns a client for changes, if possible not of the
    /// member `leaving`.
    pub(super) async fn members(&mut self, leaving: Option<u64>) -> Outcome<(Client, Vec<MemberProbe>)> {
        let known = std::mem::take(&mut self.clients);
        let staying = |clients: &BTreeMap<u64, Client>| {
            clients.iter().find(|(id, _)| Some(**id) != leaving).map(|(_, client)| client.clone())
        };
        let listed = self.list(staying(&known)).await;
        let (lister, listed) =
            listed.map_err(|failure| failure.at("list the members (without a quorum, see `recover`)"))?;
        let responses =
            join_all(listed.iter().map(|member| self.probe(member, known.get(&member.id), &lister))).await;
        let mut members = Vec::new();
        for (member, response) in listed.into_iter().zip(responses) {
            let status = response.as_ref().map(|(_, status)| status);
            let responds = response.is_some();
            let leads = status.is_some_and(|status| status.leader == member.id);
            let applied_index = status.map_or(0, |status| status.raft_applied_index);
            // A promoted member refuses changes until it has applied its own promotion.
            let takes_changes = !member.is_learner && status.is_some_and(|status| !status.is_learner);
            if takes_changes && let Some((client, _)) = response {
                self.clients.insert(member.id, client);
                self.remember(&member);
            }
            members.push(MemberProbe { member, responds, leads, applied_index });
        }
        Ok((staying(&self.clients).unwrap_or(lister), members))
    }

    /// Asks the `known` client, and then each endpoint until one answers.
    async fn list(&mut self, known: Option<Client>) -> Outcome<(Client, Vec<pb::Member>)> {
        let list = async |client: Client| -> Outcome<(Client, Vec<pb::Member>)> {
            let request = pb::MemberListRequest { linearizable: true };
            let members = client.soon(client.cluster().member_list(request)).await?.members;
            Ok((client, members))
        };
        let mut failure = match known {
            Some(client) => match list(client).await {
                Err(failure) => Some(failure),
                listed => return listed,
            },
            None => None,
        };
        for endpoint in self.connector.endpoints.clone() {
            match async { list(self.connector.connect_to(&endpoint).await?).await }.await {
                // A learner or a removed member refuses for good, but another endpoint may come back.
                Err(next) => failure = failure.filter(|first| first.transient).or(Some(next)),
                listed => return listed,
            }
            self.connector.rotate();
        }
        Err(failure.unwrap_or_else(|| Failure::arguments("no endpoint is named: give --endpoints")))
    }

    /// Returns a connection to a member and its status, if it answers and has a leader.
    async fn probe(
        &self,
        member: &pb::Member,
        known: Option<&Client>,
        lister: &Client,
    ) -> Option<(Client, pb::StatusResponse)> {
        let status = async |client: Client| {
            let status = client.soon(client.maintenance().status(pb::StatusRequest {})).await.ok()?;
            (status.header?.member_id == member.id && status.leader != 0).then_some((client, status))
        };
        if let Some(client) = known
            && let Some(response) = status(client.clone()).await
        {
            return Some(response);
        }
        for endpoint in member.client_urls.iter().map(|url| Endpoint::new(url)) {
            let connected = if member.is_learner {
                lister.redirected_to(&endpoint).await
            } else {
                self.connector.connect_to(&endpoint).await
            };
            if let Ok(client) = connected
                && let Some(response) = status(client).await
            {
                return Some(response);
            }
        }
        None
    }

    /// The old member may be the only endpoint that the operator named.
    fn remember(&mut self, member: &pb::Member) {
        for endpoint in member.client_urls.iter().map(|url| Endpoint::new(url)) {
            if !self.connector.endpoints.contains(&endpoint) {
                self.connector.endpoints.push(endpoint);
            }
        }
    }
}

// SPDX-License-Identifier: Apache-2.0
//! `member replace`: puts a new member in the place of an old one.
//!
//! Owns      the loop that looks at the cluster and takes one step.
//! Holds     each step follows from the membership alone, so the same command continues after an interruption.
//! Never     starts or stops a process: it says how to start the new member, and waits.

mod plan;

use super::{Call, Command, Run};
use crate::{
    connect::{Client, Connector, Endpoint},
    failure::{Failure, Outcome},
    flags::{Flag, Kind, duration, switch},
    json::Object,
    report::{JSON, Report},
};
use cairn_core::urls::{check_announced, printed};
use cairn_proto::{errors, etcdserverpb as pb};
use plan::{Seen, Step};
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

pub const COMMAND: Command = Command {
    name: "replace",
    arguments: "<old name or ID> <new name> --peer-urls {URLs} [options]",
    about: "Adds a learner, promotes it once it has caught up, and removes the old member",
    flags: &[
        Flag::new("peer-urls", Kind::List, "", "Peer URLs of the new member"),
        duration("wait-for", "30m", "Give up after this time; the same command continues later"),
        switch("old-is-gone", "Go on although neither member is in the cluster"),
        JSON,
    ],
    run: Run::Leaf(|call| Box::pin(replace(call))),
};

/// The pause before another look, while the cluster is not ready for a step.
const LOOK_PAUSE: Duration = Duration::from_millis(250);

struct Replacing {
    connector: Connector,
    report: Report,
    /// Connections to the members that answer, by id.
    clients: BTreeMap<u64, Client>,
    old_id: Option<u64>,
    new_name: String,
    peer_urls: Vec<String>,
    /// The last step that succeeded.
    last: Option<Step>,
}

async fn replace(call: Call) -> Outcome {
    let (values, urls) = (&call.values, call.values.list("peer-urls"));
    let ([old, new], false) = (call.arguments.as_slice(), urls.is_empty()) else {
        return Err(Failure::arguments("member replace needs the old member, the new name, and --peer-urls"));
    };
    // The old member may be removed before the cluster sees these URLs.
    for url in &urls {
        check_announced(url).map_err(|why| Failure::arguments(format!("--peer-urls: {why}")))?;
    }
    let mut replacing = Replacing {
        connector: Connector::new(values)?,
        report: Report::new(values)?,
        clients: BTreeMap::new(),
        old_id: None,
        new_name: new.clone(),
        peer_urls: urls.iter().map(|url| printed(url)).collect(),
        last: None,
    };
    let (_, members) = replacing.look().await?;
    replacing.identify(&members, old, values.switch("old-is-gone")).map_err(Failure::error)?;
    let began = Instant::now();
    while replacing.last != Some(Step::Done) {
        let Err(failure) = replacing.step().await else { continue };
        let passing = [errors::LEARNER_NOT_READY, errors::NOT_LEADER, errors::MEMBER_NOT_LEARNER];
        if !failure.transient && !passing.into_iter().any(|error| failure.is(error)) {
            return Err(failure);
        }
        if began.elapsed() >= values.duration("wait-for") {
            return Err(Failure::error(format!(
                "gave up waiting: {failure}; the same command continues from here"
            )));
        }
        replacing.report.status("waiting", Object::new(), &format!("waiting: {failure}"))?;
        tokio::time::sleep(LOOK_PAUSE).await;
    }
    Ok(())
}

impl Replacing {
    /// Lists the members, and asks each voter for its status. Also returns the client that listed them.
    async fn look(&mut self) -> Outcome<(Client, Vec<Seen>)> {
        let mut known = std::mem::take(&mut self.clients);
        let client = match known.iter().find(|(id, _)| Some(**id) != self.old_id) {
            Some((_, client)) => client.clone(),
            None => self.connector.connect().await?,
        };
        let listed =
            client.soon(client.cluster().member_list(pb::MemberListRequest { linearizable: true })).await;
        self.connector.rotate();
        let mut members = Vec::new();
        for member in listed
            .map_err(|failure| failure.at("list the members (without a quorum, see `recover`)"))?
            .members
        {
            let answer =
                if member.is_learner { None } else { self.ask(&member, known.remove(&member.id)).await };
            let (answers, leads) =
                (answer.is_some(), answer.as_ref().is_some_and(|(_, leader)| *leader == member.id));
            self.clients.extend(answer.map(|(client, _)| (member.id, client)));
            members.push(Seen { member, answers, leads });
        }
        Ok((client, members))
    }

    /// Returns a connection to a member and its leader, if it answers and has one.
    async fn ask(&mut self, member: &pb::Member, known: Option<Client>) -> Option<(Client, u64)> {
        let status = async |client: Option<Client>| {
            let client = client?;
            let status = client.soon(client.maintenance().status(pb::StatusRequest {})).await.ok()?;
            (status.header?.member_id == member.id && status.leader != 0).then_some((client, status.leader))
        };
        if let Some(answer) = status(known).await {
            return Some(answer);
        }
        for endpoint in member.client_urls.iter().map(|url| Endpoint::parse(url)) {
            let Some(answer) = status(self.connector.connect_to(&endpoint).await.ok()).await else {
                continue;
            };
            // The old member may be the only endpoint that the operator named.
            if !self.connector.endpoints.contains(&endpoint) {
                self.connector.endpoints.push(endpoint);
            }
            return Some(answer);
        }
        None
    }

    fn has_new_urls(&self, seen: &Seen) -> bool {
        seen.member.peer_urls.iter().any(|url| self.peer_urls.contains(url))
    }

    /// Finds the old member. The new one may have its name, and also its URLs if the old one is silent.
    fn identify(&mut self, members: &[Seen], old: &str, is_gone: bool) -> Result<(), String> {
        let is_named =
            |seen: &&Seen| seen.member.name == old || u64::from_str_radix(old, 16) == Ok(seen.member.id);
        let holder = members.iter().find(|seen| self.has_new_urls(seen));
        let named: Vec<&Seen> =
            members.iter().filter(is_named).filter(|seen| !self.has_new_urls(seen)).collect();
        let found = match named[..] {
            [] => holder.filter(is_named).filter(|seen| !seen.member.is_learner),
            [one] => Some(one),
            _ => return Err(format!("several members are called {old}: give the ID")),
        };
        self.old_id = found.map(|seen| seen.member.id);
        match (found, holder) {
            (Some(found), _) if found.member.is_learner => {
                Err(format!("{old} is a learner: use `member remove` and `member add`"))
            }
            (Some(found), _) if self.has_new_urls(found) && found.answers => {
                Err(format!("{old} runs with these peer URLs: give other ones, or stop it first"))
            }
            (Some(found), _) if self.has_new_urls(found) => Ok(()),
            (_, Some(holder)) if !["", &self.new_name].contains(&holder.member.name.as_str()) => {
                Err(format!("{} has these peer URLs: give other ones", holder.label()))
            }
            (None, None) if !is_gone => Err(format!(
                "the cluster has no member {old}: if an earlier run removed it, add --old-is-gone"
            )),
            _ => self.check_name(members),
        }
    }

    /// `--initial-cluster` cannot name two members alike.
    fn check_name(&self, members: &[Seen]) -> Result<(), String> {
        let stays =
            |seen: &&Seen| !self.has_new_urls(seen) && (seen.answers || Some(seen.member.id) != self.old_id);
        match members.iter().filter(stays).any(|seen| seen.member.name == self.new_name) {
            true => {
                Err(format!("a member is called {} already: give the new one another name", self.new_name))
            }
            false => Ok(()),
        }
    }

    async fn step(&mut self) -> Outcome {
        let (client, members) = self.look().await?;
        let old = members.iter().find(|seen| Some(seen.member.id) == self.old_id);
        let new = members.iter().find(|seen| Some(seen.member.id) != self.old_id && self.has_new_urls(seen));
        // Once the work has begun, a member may be silent for a moment, so the command waits for it.
        let refuse = if self.last.is_some() { Failure::transient } else { Failure::error };
        let step = plan::next(&members, old, new).map_err(refuse)?;
        let (old, new) = (old.map(Seen::label).unwrap_or_default(), &self.new_name);
        let (event, text) = match step {
            Step::AddLearner => {
                let request = pb::MemberAddRequest { peer_urls: self.peer_urls.clone(), is_learner: true };
                client.soon(client.cluster().member_add(request)).await?;
                ("added", format!("added {new} as a learner"))
            }
            Step::AwaitStart if self.last == Some(step) => {
                return Err(Failure::transient(format!("{new} has not started")));
            }
            Step::AwaitStart => {
                ("start", format!("start it on an empty data directory with: {}", self.flags(&members)))
            }
            Step::Promote(id) => {
                client.soon(client.cluster().member_promote(pb::MemberPromoteRequest { id })).await?;
                ("promoted", format!("{new} has caught up, and votes"))
            }
            Step::MoveLeader { from, to } => {
                let leader = &self.clients[&from];
                leader
                    .soon(leader.maintenance().move_leader(pb::MoveLeaderRequest { target_id: to }))
                    .await?;
                ("moved", format!("{old} handed the lead to {new}"))
            }
            Step::Remove(id) => {
                client.soon(client.cluster().member_remove(pb::MemberRemoveRequest { id })).await?;
                ("removed", format!("removed {old}"))
            }
            Step::Done => ("done", format!("done: {new} is one of {} members", members.len())),
        };
        self.last = Some(step);
        let flags = if step == Step::AwaitStart { self.flags(&members) } else { String::new() };
        self.report.event(event, Object::new().text("flags", &flags), &text)
    }

    /// Returns the flags with which the new member joins.
    fn flags(&self, members: &[Seen]) -> String {
        let mut cluster = Vec::new();
        for seen in members {
            let name = if self.has_new_urls(seen) { self.new_name.clone() } else { seen.label() };
            cluster.extend(seen.member.peer_urls.iter().map(|url| format!("{name}={url}")));
        }
        let (name, cluster, urls) = (&self.new_name, cluster.join(","), self.peer_urls.join(","));
        format!(
            "--name={name} --initial-cluster-state=existing --initial-cluster={cluster} --initial-advertise-peer-urls={urls}"
        )
    }
}

// SPDX-License-Identifier: Apache-2.0
//! `member replace`: puts a new member in the place of an old one.
//!
//! Owns      the loop that surveys the cluster and takes one step, and the last line of a run that fails.
//! Holds     each step follows from what the cluster holds, so the same command continues after an interruption.
//! Never     starts or stops a process: it says how to start the new member, and waits.

mod intent;
mod plan;
mod request;
mod start;
mod survey;

use super::{CommandAction, CommandSpec, Invocation};
use crate::{
    connect::{Client, Connector},
    failure::{Failure, Outcome, until_signal},
    flags::{FlagKind, FlagSpec, duration, switch},
    json::Object,
    report::{EventReporter, JSON},
    text,
};
use cairn_proto::{errors, etcdserverpb as pb};
use intent::ReplaceIntent;
use plan::{MemberProbe, ReplaceStep};
use request::{ReplaceError, ReplaceRequest};
use std::time::{Duration, Instant};
use survey::MemberSurvey;

pub(super) const COMMAND: CommandSpec = CommandSpec {
    name: "replace",
    arguments: "<old name or ID> <new name> --peer-urls {URLs} [options]",
    about: "Adds a learner, promotes it once it has caught up, and removes the old member",
    flags: &[
        FlagSpec::new("peer-urls", FlagKind::List, "", "Peer URLs of the new member"),
        FlagSpec::new(
            "client-urls",
            FlagKind::List,
            "",
            "Client URLs of the new member, used in the printed flags",
        ),
        duration("wait-for", "30m", "Timeout; run the same command again to resume"),
        switch("old-is-gone", "Proceed even if the old member has already been removed"),
        JSON,
    ],
    run: CommandAction::Leaf(|call| Box::pin(replace(call))),
};

/// The pause before another survey, while the cluster is not ready for a step.
const SURVEY_PAUSE: Duration = Duration::from_millis(250);
/// Refusals that a later survey outdates.
const PASSING: [errors::WireError; 4] =
    [errors::LEARNER_NOT_READY, errors::NOT_LEADER, errors::MEMBER_NOT_LEARNER, errors::MEMBER_NOT_FOUND];

struct Replacement {
    request: ReplaceRequest,
    survey: MemberSurvey,
    report: EventReporter,
    old_id: Option<u64>,
    /// Whether this run or an earlier one has asked for a change.
    begun: bool,
    /// Whether the [`ReplaceIntent`] is written, or the cluster cannot take it.
    recorded: bool,
    /// The members after the last survey or change.
    members: Vec<pb::Member>,
    /// The last step that succeeded.
    last: Option<ReplaceStep>,
    /// What the operator does after a failure, if it is not to run the same command again.
    advice: Option<String>,
}

async fn replace(call: Invocation) -> Outcome {
    let mut replacement = Replacement::new(&call).map_err(|failure| {
        failure.and_line("This run changed nothing: run `cairnctl member replace --help` for the usage")
    })?;
    let outcome = until_signal(replacement.run(call.values.duration("wait-for"))).await;
    outcome.map_err(|failure| failure.and_line(replacement.last_lines()))
}

impl Replacement {
    fn new(call: &Invocation) -> Outcome<Replacement> {
        Ok(Replacement {
            request: ReplaceRequest::new(call)?,
            survey: MemberSurvey::new(Connector::new(&call.values)?),
            report: EventReporter::new(&call.values)?,
            old_id: None,
            begun: false,
            recorded: false,
            members: Vec::new(),
            last: None,
            advice: None,
        })
    }

    async fn run(&mut self, timeout: Duration) -> Outcome {
        let began = Instant::now();
        self.identify().await?;
        while self.last != Some(ReplaceStep::Done) {
            let Err(failure) = self.step().await else { continue };
            if !failure.transient && !PASSING.into_iter().any(|error| failure.is(error)) {
                return Err(failure);
            }
            if began.elapsed() >= timeout {
                return Err(Failure::error(format!("gave up waiting: {failure}")));
            }
            let waited_s = began.elapsed().as_secs();
            let sentence = format!("waiting: {failure} ({})", text::duration(Duration::from_secs(waited_s)));
            self.report.status("waiting", Object::new().field("waited_seconds", waited_s), &sentence)?;
            tokio::time::sleep(SURVEY_PAUSE).await;
        }
        Ok(())
    }

    /// Finds the old member, and how far an earlier run has come.
    async fn identify(&mut self) -> Outcome {
        let (client, members) = self.survey.members(None).await?;
        let intent = ReplaceIntent::read(&client, &self.request.new_name).await?;
        self.old_id = self.request.identify(&members, intent).map_err(|rejection| self.reject(rejection))?;
        self.begun = intent.is_some() || members.iter().any(|seen| self.is_new(&seen.member));
        self.members = members.into_iter().map(|seen| seen.member).collect();
        Ok(())
    }

    fn reject(&mut self, rejection: ReplaceError) -> Failure {
        self.advice = Some(rejection.advice);
        Failure::error(rejection.reason)
    }

    fn is_new(&self, member: &pb::Member) -> bool {
        Some(member.id) != self.old_id
            && member.peer_urls.iter().any(|url| self.request.peer_urls.contains(url))
    }

    async fn step(&mut self) -> Outcome {
        let (client, members) = self.survey.members(self.old_id).await?;
        self.members = members.iter().map(|seen| seen.member.clone()).collect();
        let old = members.iter().find(|seen| Some(seen.member.id) == self.old_id);
        let new = members.iter().find(|seen| self.is_new(&seen.member));
        // Once the work has begun, a member may be silent for a moment, so the command waits for it.
        let reject = if self.begun { Failure::transient } else { Failure::error };
        let step = plan::next(&members, old, new).map_err(|error| reject(error.to_string()))?;
        self.begun = true;
        if matches!(step, ReplaceStep::Promote(_) | ReplaceStep::Remove(_)) {
            self.record(&client).await?;
        }
        let old = old.map(MemberProbe::label).unwrap_or_default();
        let new = self.request.new_name.clone();
        match step {
            ReplaceStep::AddLearner => self.add(&client, &members).await?,
            ReplaceStep::AwaitStart if self.last == Some(step) => {
                return Err(Failure::transient(format!("{new} has not started, or still copies the data")));
            }
            ReplaceStep::AwaitStart => {
                self.explain_start(&members)?;
                if client.facts().await.is_ok_and(|facts| facts.is_from_init()) {
                    self.event(
                        "join",
                        &format!(
                            "or simpler: run `cairn token` here, and its command there with --name {new}"
                        ),
                    )?;
                }
            }
            ReplaceStep::Promote(id) => self.promote(&client, id, &members).await?,
            ReplaceStep::MoveLeader { from, to } => {
                let leader = &self.survey.clients[&from];
                leader
                    .soon(leader.maintenance().move_leader(pb::MoveLeaderRequest { target_id: to }))
                    .await?;
                self.event("moved", &format!("{old} handed the lead to {new}"))?;
            }
            ReplaceStep::Remove(id) => {
                let request = pb::MemberRemoveRequest { id };
                self.members = client.soon(client.cluster().member_remove(request)).await?.members;
                self.event("removed", &format!("removed {old}"))?;
            }
            ReplaceStep::Done => self.finish(&client).await?,
        }
        self.last = Some(step);
        Ok(())
    }

    fn event(&self, name: &str, sentence: &str) -> Outcome {
        self.report.event(name, Object::new(), sentence)
    }

    /// Writes the [`ReplaceIntent`] before a step after which the membership alone would mislead the next run.
    async fn record(&mut self, client: &Client) -> Outcome {
        if self.recorded {
            return Ok(());
        }
        let Some(old_id) = self.old_id else { return Ok(()) };
        match ReplaceIntent::to_replace(old_id).write(client, &self.request.new_name).await {
            // An alarm may be the very reason for the replacement.
            Err(failure) if failure.is(errors::NO_SPACE) || failure.is(errors::CORRUPT) => self.event(
                "unrecorded",
                "an alarm is on: after an interruption, you may have to finish by hand",
            )?,
            Err(failure) if failure.is(errors::LEASE_EXIST) => return Err(Failure::transient(failure.text)),
            written => written?,
        }
        self.recorded = true;
        Ok(())
    }

    async fn add(&mut self, client: &Client, members: &[MemberProbe]) -> Outcome {
        let request = pb::MemberAddRequest { peer_urls: self.request.peer_urls.clone(), is_learner: true };
        let added = client.soon(client.cluster().member_add(request)).await;
        // A learner that never started is the likelier mistake.
        let learner =
            members.iter().filter(|seen| seen.member.is_learner).min_by_key(|seen| &seen.member.name);
        self.members = match (added, learner) {
            (Err(failure), Some(learner)) if failure.is(errors::TOO_MANY_LEARNERS) => {
                return Err(self.reject(ReplaceError::of_learner(learner)).at(failure));
            }
            (Err(failure), _) if failure.is(errors::UNHEALTHY) => {
                return Err(Failure::transient("the voters have not all been connected for 5 s"));
            }
            (added, _) => added?.members,
        };
        self.event("added", &format!("added {} as a learner", self.request.new_name))
    }

    /// Scripts take every flag in the first line, and add their own addresses. So the addresses have another line.
    fn explain_start(&self, members: &[MemberProbe]) -> Outcome {
        let announce = |event: &str, words: &str, flags: String| {
            self.report.event(event, Object::new().optional("flags", &flags), &format!("{words}: {flags}"))
        };
        announce(
            "start",
            "start it on an empty data directory with",
            start::join_flags(&self.request, members),
        )?;
        let model = members.iter().find(|seen| !seen.member.client_urls.is_empty());
        let model = model.map(|seen| seen.member.clone()).unwrap_or_default();
        announce(
            "listen",
            "and with these addresses, or your own",
            start::listen_flags(&self.request, &model),
        )?;
        if start::needs_tls(&self.request, &model) {
            self.event("tls", "and with the TLS flags of the others, and certificates that name its host")?;
        }
        Ok(())
    }

    async fn promote(&mut self, client: &Client, id: u64, members: &[MemberProbe]) -> Outcome {
        let new = &self.request.new_name;
        self.members =
            match client.soon(client.cluster().member_promote(pb::MemberPromoteRequest { id })).await {
                Err(failure) if failure.is(errors::LEARNER_NOT_READY) => {
                    let goal = members.iter().map(|seen| seen.applied_index).max().unwrap_or_default();
                    return Err(Failure::transient(match members.iter().find(|seen| seen.member.id == id) {
                        Some(seen) if seen.responds => {
                            format!("{new} has {} of {goal} log entries", seen.applied_index)
                        }
                        _ => format!("{new} has not caught up, and does not answer"),
                    }));
                }
                promoted => promoted?.members,
            };
        self.event("promoted", &format!("{new} has caught up, and votes"))
    }

    async fn finish(&self, client: &Client) -> Outcome {
        let ReplaceRequest { old, new_name, .. } = &self.request;
        ReplaceIntent::clear(client, new_name).await?;
        if self.last.is_none() {
            self.event("unchanged", &format!("nothing to do: {old} is gone, and {new_name} votes"))?;
        }
        let endpoints = self.endpoints();
        let sentence = format!("give clients and contexts these endpoints: {endpoints}");
        self.report.event("endpoints", Object::new().optional("endpoints", &endpoints), &sentence)?;
        self.event("done", &format!("done: {new_name} is one of {} members", self.members.len()))
    }

    /// Returns the client URLs of the voters that stay.
    fn endpoints(&self) -> String {
        let staying =
            self.members.iter().filter(|member| !member.is_learner && Some(member.id) != self.old_id);
        staying.flat_map(|member| member.client_urls.clone()).collect::<Vec<_>>().join(",")
    }

    /// Says in which state a failed run leaves the cluster, and which command continues.
    fn last_lines(&self) -> String {
        let advice = self.advice.as_deref().unwrap_or("run the same command again");
        if !self.begun {
            return format!("This run changed nothing: {advice}");
        }
        let ReplaceRequest { old, new_name, .. } = &self.request;
        let new = match self.members.iter().find(|member| self.is_new(member)) {
            None => "is not added",
            Some(member) if member.is_learner => "is a learner",
            Some(_) => "votes",
        };
        let has_old = self.members.iter().any(|member| Some(member.id) == self.old_id);
        let state =
            format!("{old} {}, {new_name} {new}: {advice}", if has_old { "votes" } else { "is removed" });
        // The old member may be the only endpoint of the command, and its removal may be under way.
        match self.endpoints().as_str() {
            "" => state,
            endpoints => format!("Without {old}, the cluster is at --endpoints={endpoints}\n{state}"),
        }
    }
}

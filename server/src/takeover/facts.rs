// SPDX-License-Identifier: Apache-2.0
//! Reports the progress of a takeover: to probes, to `cairnctl status`, and in the log output.
//!
//! Owns      when a member that cannot serve by itself counts as ready, and the count of voters that may fail.
//! Holds     a member is ready only if the next one can be swapped.

use super::{
    Takeover,
    survey::{ClusterSurvey, name_of},
    wire::{CallError, Report, Stage},
};
use bytes::Bytes;
use cairn_core::Version;
use cairn_insight::{
    ClusterFacts, MemberFacts, Presence, Role, Standby, TakeoverPhase,
    diagnosis::{Finding, takeover_finding},
};
use cairn_member::{ClusterId, MemberId, printable};
use cairn_proto::etcdserverpb as pb;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

/// How often the phase is checked, and how often it is logged again.
const PHASE_INTERVAL: Duration = Duration::from_millis(500);
const REMINDER_INTERVAL: Duration = Duration::from_secs(30);

impl Takeover {
    /// Returns why a member that does not serve by itself is not ready, or `None` if it is.
    pub(crate) fn unreadiness(&self) -> Option<String> {
        let is_decided = self.origin().is_some();
        let is_alone = self.origin_if_alone().is_some();
        let obstacle = self.obstacle();
        let failure = self.forwarder.failure();
        let survey = self.survey.borrow();
        let converting = || "it converts the data of etcd".to_owned();
        if is_decided || is_alone {
            // An etcd that is left only holds up its clients, so its swap must not wait for this member's store.
            let frees_clients = self.stage() == Stage::Witness && survey.etcd_members().next().is_some();
            return (!frees_clients || failure.is_some()).then(|| obstacle.unwrap_or_else(converting));
        }
        if obstacle.is_some() || self.needs_next_swap(&survey) {
            return obstacle;
        }
        match failure {
            Some(cause) => Some(format!("it cannot pass clients on to etcd: {cause}")),
            None if self.stage() != Stage::Ready => Some(converting()),
            // The last verdict may have arrived after `obstacle` was read.
            None if survey.has_compared_all() && survey.foreign_logs.is_some() => {
                survey.comparison_obstacle()
            }
            None => Some("it compares the members of etcd".to_owned()),
        }
    }

    /// Returns what an operator must fix before the next swap.
    pub(super) fn obstacle(&self) -> Option<String> {
        if let Some(origin) = self.origin() {
            return self.survey.borrow().source_obstacle(origin.source.member_id);
        }
        let survey = self.survey.borrow();
        survey
            .removal_obstacle(self.member_id)
            .or_else(|| survey.version_obstacle())
            .or_else(|| survey.decision_obstacle.clone())
            .or_else(|| survey.space_obstacle.clone())
            .or_else(|| survey.transport_obstacle.clone())
            .or_else(|| survey.restore_obstacle())
            .or_else(|| survey.comparison_obstacle())
            .or_else(|| survey.accusation_obstacle(self.member_id))
            .or_else(|| self.forwarder.obstacle(self.member_id))
            .or_else(|| self.voter_obstacle(&survey))
    }

    /// Names the silent voters once the others are a quorum. Before that, giving them up would not help.
    fn voter_obstacle(&self, survey: &ClusterSurvey) -> Option<String> {
        let is_up = |member: &pb::Member| member.id == self.member_id || survey.is_up(member);
        if !survey.is_complete(self.member_id) || survey.spare_voters(is_up) < 0 {
            return None;
        }
        self.check_all_voters_heard(survey).err().map(|unheard| unheard.to_string())
    }

    /// With an even number of voters, or a dead one, etcd loses its quorum one swap before Cairn has one.
    fn needs_next_swap(&self, survey: &ClusterSurvey) -> bool {
        let is_swapped = |member: &pb::Member| self.stage_of(survey, member).is_some();
        let has_no_quorum = survey.spare_voters(is_swapped) < 0 && survey.spare_voters_of_etcd() < 0;
        let can_get_one = survey.spare_voters(|member| is_swapped(member) || survey.runs_etcd(member)) >= 0;
        let has_compared = |(_, report): (_, &Report)| report.position.is_some() && !report.is_comparing;
        let is_checked =
            self.is_log_checked() && (survey.has_compared_all() || survey.reports().any(has_compared));
        survey.is_complete(self.member_id) && has_no_quorum && can_get_one && is_checked
    }

    /// Returns etcd's own response to `/version`, while etcd serves.
    pub(crate) fn etcd_version(&self) -> Option<Bytes> {
        let json = self.survey.borrow().versions.values().next()?.json.clone();
        self.origin().is_none().then_some(json)
    }

    pub(crate) fn cluster_version(&self) -> Option<Version> {
        self.files()?.tables().cluster_version
    }

    fn stage_of(&self, survey: &ClusterSurvey, member: &pb::Member) -> Option<Stage> {
        if member.id == self.member_id { Some(self.stage()) } else { survey.stage_of(member) }
    }

    /// Returns the facts of a member that has no store to report on.
    pub(crate) fn facts(&self) -> ClusterFacts {
        let own = self.report();
        let survey = self.survey.borrow();
        let record = self.record.borrow().clone();
        let is_open = survey.members.iter().any(|member| self.stage_of(&survey, member) == Some(Stage::Open));
        let takes_part = |member: &pb::Member| {
            matches!(self.stage_of(&survey, member), Some(Stage::Witness | Stage::Open))
        };
        let of_etcd = survey.spare_voters_of_etcd();
        let (phase, spare_voters) = match record {
            None => (TakeoverPhase::Following, of_etcd),
            Some(record) if record.origin.is_none() => (TakeoverPhase::Agreeing, of_etcd),
            Some(_) if is_open => (TakeoverPhase::Open, survey.spare_voters(takes_part)),
            Some(_) => (TakeoverPhase::Agreeing, -1),
        };
        let mut members =
            Vec::from_iter(survey.members.iter().map(|member| self.member_facts(&survey, &own, member)));
        members.sort_by(|one, other| one.name.cmp(&other.name));
        ClusterFacts {
            cluster_id: ClusterId(self.cluster_id).to_string(),
            reported_by: printable(self.options.name.as_bytes()),
            time_ms: jiff::Timestamp::now().as_millisecond(),
            voters: survey.voters().count() as u32,
            takeover: phase.into(),
            spare_voters,
            members,
            ..Default::default()
        }
    }

    fn member_facts(&self, survey: &ClusterSurvey, own: &Report, member: &pb::Member) -> MemberFacts {
        let report = if member.id == self.member_id {
            Some(own)
        } else {
            survey.answer_of(member).and_then(|answer| answer.as_ref().ok())
        };
        let has_arrived = self.origin().is_some() && !self.awaited_ids().contains(&member.id);
        let is_source = self.origin().is_some_and(|origin| origin.source.member_id == member.id);
        let standby = match self.stage_of(survey, member) {
            Some(Stage::Copying) => Standby::Copying,
            Some(Stage::Ready) if report.is_some_and(|report| report.is_comparing) => Standby::Copying,
            Some(Stage::Ready) => Standby::Ready,
            Some(Stage::Witness) => Standby::Witness,
            None if is_source || survey.was_swapped(member) => Standby::None,
            None if !has_arrived => Standby::Etcd,
            Some(Stage::Open) | None => Standby::None,
        };
        let (presence, error) = match survey.answer_of(member) {
            Some(Err(CallError::Failed(error))) => (Presence::Down, error.clone()),
            None if member.id != self.member_id => (Presence::Silent, "no answer yet".to_owned()),
            _ => (Presence::Older, report.map(|report| report.obstacle.clone()).unwrap_or_default()),
        };
        let id = MemberId(member.id).to_string();
        MemberFacts {
            name: name_of(member),
            role: if member.is_learner { Role::Learner } else { Role::Follower }.into(),
            client_urls: member.client_urls.iter().map(|url| printable(url.as_bytes())).collect(),
            presence: presence.into(),
            standby: standby.into(),
            id,
            error,
            ..Default::default()
        }
    }

    /// Adds the takeover to the facts of a member that serves. An etcd that answers is no voter of Cairn.
    pub(crate) fn amend(&self, facts: &mut ClusterFacts) {
        let own = self.facts();
        if facts.cluster_id != own.cluster_id || self.awaited_ids().is_empty() {
            return;
        }
        for member in facts.members.iter_mut().filter(|member| member.presence() != Presence::Up) {
            let Some(known) = own.members.iter().find(|known| known.id == member.id) else { continue };
            member.set_standby(known.standby());
            match known.standby() {
                Standby::None => continue,
                Standby::Witness => member.set_presence(Presence::Older),
                _ => member.set_presence(Presence::Down),
            }
            // Such a member has no facts to give, so only the survey's error says anything about it.
            member.error.clone_from(&known.error);
            facts.takeover = TakeoverPhase::Open.into();
        }
        facts.derive_from_members();
    }

    /// Logs the phase when it changes, and repeats it, until the caller drops this future.
    pub(crate) async fn keep_logging(&self) {
        let mut logged_line = String::new();
        let mut logged_at = Instant::now();
        loop {
            sleep(PHASE_INTERVAL).await;
            // A member that has not been asked yet would count as down.
            if !self.survey.borrow().is_complete(self.member_id) {
                continue;
            }
            let facts = self.facts();
            let Some(finding) = takeover_finding(&facts) else { continue };
            let members = finding.measurements.join("; ");
            let line = format!("{} {members}", finding.cause);
            if line == logged_line && logged_at.elapsed() < REMINDER_INTERVAL {
                continue;
            }
            let spare = facts.spare_voters;
            let error = if self.stage() == Stage::Open { None } else { self.unreadiness() };
            let error = error.unwrap_or_default();
            let Finding { cause, next_step: advice, .. } = finding;
            if spare > 0 {
                info!("spare-voters" = spare, members, advice, error, "{cause}");
            } else {
                warn!("spare-voters" = spare, members, advice, error, "{cause}");
            }
            logged_line = line;
            logged_at = Instant::now();
        }
    }
}

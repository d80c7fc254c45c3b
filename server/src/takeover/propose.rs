// SPDX-License-Identifier: Apache-2.0
//! The proposer's side of the agreement.
//!
//! Owns      when this member begins a ballot, and the rounds of one.
//! Holds     1. it seals no member before it has just seen a quorum of swapped ones, and has compared each with itself;
//!           2. before its seal, it begins no ballot while a voter has never answered;
//!           3. a round ends with the first quorum, so an unresponsive member delays nothing.
//! Never     chooses the origin: `cairn_takeover::agreement` does.

use super::{
    Takeover,
    survey::ClusterSurvey,
    wire::{Report, Step},
};
use cairn_takeover::{
    Result,
    agreement::{self, Ballot, Origin, newest_of_quorum},
};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};

/// After a failed ballot, a member waits for a random part of this time, and as long again as the ballot took.
const BACKOFF: Duration = Duration::from_millis(200);
/// A member leaves a proposer that it has promised this many election timeouts.
const PROPOSER_ELECTIONS: u32 = 2;

/// How a round has ended.
enum RoundEnd<T> {
    Quorum(T),
    Decided(Origin),
    TooFew,
}

impl Takeover {
    /// Takes part in the agreement until this member knows the decision.
    pub(crate) async fn agree(self: &Arc<Takeover>) -> Result<Origin> {
        let mut surveys = self.survey.subscribe();
        let mut records = self.record.subscribe();
        let mut promised = self.report().acceptor.promised;
        // When this member has promised the ballot of another one.
        let mut promised_at = None;
        loop {
            surveys.mark_unchanged();
            let decision = match self.origin() {
                Some(origin) => Ok(Some(origin)),
                None => self.reported_decision().await,
            };
            let obstacle = decision.as_ref().err().map(ToString::to_string);
            self.note_quietly(|survey| survey.decision_obstacle = obstacle);
            if let Ok(Some(origin)) = decision {
                self.decide(&origin).await?;
                return Ok(origin);
            }
            let own = self.report();
            let others = Vec::from_iter(surveys.borrow().reports().map(|(_, report)| report.clone()));
            // A ballot would take any decision that it meets, so none begins while one is unchecked or refused.
            let hears_decision = others.iter().any(|report| report.origin.is_some());
            if own.acceptor.promised != promised {
                promised = own.acceptor.promised;
                promised_at = (promised.member_id != self.member_id).then(Instant::now);
            }
            let wait_max = PROPOSER_ELECTIONS * Duration::from_millis(self.options.election_ms);
            let gives_way = promised_at.is_some_and(|since| since.elapsed() < wait_max);
            let accepted =
                Vec::from_iter(others.iter().filter(|report| surveys.borrow().may_agree(&own, report)));
            let logs = [&own].into_iter().chain(accepted).filter_map(|report| report.log.as_ref());
            let has_quorum = own.log.is_some() && newest_of_quorum(logs).is_some();
            let awaits_voter = self.check_all_voters_heard(&surveys.borrow()).is_err();
            self.note_quietly(|survey| survey.awaits_voter = awaits_voter);
            if has_quorum && !gives_way && !hears_decision && !awaits_voter {
                self.try_ballot().await?;
                continue;
            }
            // Both senders live as long as `self`.
            tokio::select! {
                _ = surveys.changed() => {}
                _ = records.changed() => {}
            }
        }
    }

    fn note_quietly(&self, change: impl FnOnce(&mut ClusterSurvey)) {
        // This wakes nobody, or the agreement would wake itself.
        self.survey.send_if_modified(|survey| {
            change(survey);
            false
        });
    }

    async fn try_ballot(self: &Arc<Takeover>) -> Result<()> {
        let began = Instant::now();
        let Some(origin) = self.run_ballot().await? else {
            tokio::select! {
                () = sleep((BACKOFF + began.elapsed()).mul_f64(fastrand::f64())) => {}
                _ = self.wait_for_origin() => {}
            }
            return Ok(());
        };
        // The others must not wait for this member's disk. One that misses the decision learns it when it asks.
        for url in self.swapped_urls() {
            let takeover = self.clone();
            let step = Some(Step::Decide(origin.clone()));
            let timeout = self.options.peer_timeouts().request();
            tokio::spawn(async move { takeover.call::<Report>(&url, step, timeout).await.ok() });
        }
        self.decide(&origin).await
    }

    async fn run_ballot(&self) -> Result<Option<Origin>> {
        let has_quorum = |reports: &[Report]| {
            newest_of_quorum(reports.iter().filter_map(|report| report.log.as_ref()))?;
            reports.iter().map(|report| report.acceptor.promised.round).max()
        };
        let ballot = match self.run_round(None, has_quorum).await? {
            RoundEnd::Quorum(round) => Ballot { round: round + 1, member_id: self.member_id },
            RoundEnd::Decided(origin) => return Ok(Some(origin)),
            RoundEnd::TooFew => return Ok(None),
        };
        let propose = |reports: &[Report]| {
            let granted = reports.iter().filter(|report| report.is_granted);
            let promises = granted.filter_map(|report| Some((report.log.clone()?, report.acceptor.clone())));
            let promises = Vec::from_iter(promises);
            agreement::propose(ballot, &promises).map(|(proposal, newest)| (proposal, newest.clone()))
        };
        let (proposal, newest) = match self.run_round(Some(Step::Prepare(ballot)), propose).await? {
            RoundEnd::Quorum(proposed) => proposed,
            RoundEnd::Decided(origin) => return Ok(Some(origin)),
            RoundEnd::TooFew => return Ok(None),
        };
        let is_accepted = |reports: &[Report]| {
            let granted = reports.iter().filter(|report| report.is_granted);
            newest.has_quorum(&BTreeSet::from_iter(granted.map(|report| report.member_id))).then_some(())
        };
        Ok(match self.run_round(Some(Step::Accept(proposal.clone())), is_accepted).await? {
            RoundEnd::Quorum(()) => Some(proposal.origin),
            RoundEnd::Decided(origin) => Some(origin),
            RoundEnd::TooFew => None,
        })
    }

    /// Has this member and the swapped ones take a step, until `evaluate` finds enough in their reports.
    async fn run_round<T>(
        &self,
        step: Option<Step>,
        evaluate: impl Fn(&[Report]) -> Option<T>,
    ) -> Result<RoundEnd<T>> {
        let timeout = self.options.peer_timeouts().silence();
        let urls = self.swapped_urls();
        let mut calls =
            FuturesUnordered::from_iter(urls.iter().map(|url| self.call(url, step.clone(), timeout)));
        let mut reports = vec![self.take_step(step.clone()).await?];
        loop {
            if let Some(origin) = reports.iter().find_map(|report| report.origin.clone()) {
                return Ok(RoundEnd::Decided(origin));
            }
            if let Some(result) = evaluate(&reports) {
                return Ok(RoundEnd::Quorum(result));
            }
            match calls.next().await {
                Some(answer) => reports.extend(answer.ok()),
                None => return Ok(RoundEnd::TooFew),
            }
        }
    }

    /// Returns one URL of each other member that was last seen to run Cairn, and has passed the comparison.
    fn swapped_urls(&self) -> Vec<String> {
        let own = self.report();
        let mut seen = BTreeSet::from([self.member_id]);
        let survey = self.survey.borrow();
        survey
            .reports()
            .filter(|(_, report)| survey.may_agree(&own, report) && seen.insert(report.member_id))
            .map(|(url, _)| url.clone())
            .collect()
    }
}

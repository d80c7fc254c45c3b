// SPDX-License-Identifier: Apache-2.0
//! Checks a decision that this member only hears of.
//!
//! A restore and `migrate to-etcd` keep all ids. So a member that was left out of them still reports the decision of an
//! earlier takeover, whose origin lacks what etcd has acknowledged since.
//!
//! Owns      the evidence for and against such a decision.
//! Holds     a decision that no quorum confirms is taken only if nothing contradicts it, and a store that comes from it
//!           has the hash of this member's database.

use super::{
    Takeover,
    compare::Verdict,
    etcd_peer::{HashError, fetch_hash},
    members_of,
    survey::name_of,
    wire::{CallError, Report, Stage},
};
use cairn_proto::etcdserverpb as pb;
use cairn_takeover::{ScopedHash, agreement::Origin};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use std::collections::BTreeSet;

/// What the members have said about one decision, after it was made.
#[derive(Default)]
struct Evidence {
    /// These members have accepted it, or know it.
    confirming: BTreeSet<u64>,
    /// These were not in its quorum: they run etcd, or have not accepted it.
    outside: BTreeSet<u64>,
    /// A member that knows it shows that this member's files are from another history.
    has_conflict: bool,
}

/// Why a member does not take a decision.
#[derive(Debug)]
enum Objection {
    /// No quorum of these members can have made it.
    Foreign,
    /// It may be this cluster's, after etcd had diverged. Its members then have the only copies of later writes.
    OtherData,
    Unproven,
}

#[derive(Debug, thiserror::Error)]
#[error("{}", .objection.describe(.reporter))]
pub(super) struct RefusedDecision {
    objection: Objection,
    /// The name of the member that reports it.
    reporter: String,
}

impl Objection {
    fn describe(&self, reporter: &str) -> String {
        let removal =
            "stop it, and with etcd on the others, remove it and add it again with an empty directory";
        match self {
            Objection::Foreign => format!(
                "{reporter} is left from an earlier takeover, as after a restore or the way back: {removal}"
            ),
            Objection::OtherData => format!(
                "{reporter} has other data than this member, and may have the newest writes: keep its directory, and \
                 start the missing voters. Only if you have restored or rolled back the cluster without it, \
                 {reporter} is left from an earlier takeover: {removal}"
            ),
            Objection::Unproven => format!(
                "no quorum confirms the takeover that {reporter} reports, and their data cannot be compared: start \
                 the missing voters. If they are lost, see \"If a member fails\" in docs/replacing.md"
            ),
        }
    }
}

fn confirms(report: &Report, origin: &Origin) -> bool {
    let accepted = report.acceptor.accepted.as_ref().map(|proposal| &proposal.origin);
    accepted == Some(origin) || report.origin.as_ref() == Some(origin)
}

impl Evidence {
    fn note(&mut self, own: &Report, report: &Report, origin: &Origin) {
        if !confirms(report, origin) {
            self.outside.insert(report.member_id);
            return;
        }
        self.confirming.insert(report.member_id);
        // This member had a store of Cairn then, so its files of etcd are later ones.
        self.has_conflict |= report.arrived_ids.contains(&own.member_id);
        if let Some((own, other)) = own.position.zip(report.position) {
            self.has_conflict |= own.has_skipped_entry_of(other) || other.has_skipped_entry_of(own);
        }
    }

    fn is_confirmed(&self, origin: &Origin) -> bool {
        origin.source.has_quorum(&self.confirming)
    }

    fn check(&self, origin: &Origin) -> Result<(), Objection> {
        let voters = origin.source.voter_sets.iter().flat_map(|voters| voters.ids.iter().copied());
        let possible = voters.filter(|id| !self.outside.contains(id)).collect();
        if self.is_confirmed(origin) {
            Ok(())
        } else if !origin.source.has_quorum(&possible) {
            Err(Objection::Foreign)
        } else if self.has_conflict {
            Err(Objection::OtherData)
        } else {
            Ok(())
        }
    }
}

impl Takeover {
    /// Returns the decision that another member reports, if any.
    ///
    /// # Errors
    /// If that decision belongs to an earlier takeover.
    pub(super) async fn reported_decision(&self) -> Result<Option<Origin>, RefusedDecision> {
        let reports = Vec::from_iter(self.survey.borrow().reports().map(|(_, report)| report.clone()));
        let mut refused = None;
        for report in &reports {
            let Some(origin) = &report.origin else { continue };
            let Err(objection) = self.check_decision(origin, &reports).await else {
                return Ok(Some(origin.clone()));
            };
            let reporter =
                members_of(&origin.source).into_iter().find(|member| member.id == report.member_id);
            let reporter = reporter.as_ref().map_or("a member".to_owned(), name_of);
            refused = Some(RefusedDecision { objection, reporter });
        }
        refused.map_or(Ok(None), Err)
    }

    async fn check_decision(&self, origin: &Origin, known: &[Report]) -> Result<(), Objection> {
        let own = self.report();
        if confirms(&own, origin) {
            return Ok(());
        }
        let mut evidence = Evidence::default();
        evidence.outside.insert(self.member_id);
        // A confirmation stays true, but any other answer may be from before the decision.
        for report in known.iter().filter(|report| confirms(report, origin)) {
            evidence.note(&own, report, origin);
        }
        let others = Vec::from_iter(
            members_of(&origin.source).into_iter().filter(|member| member.id != self.member_id),
        );
        let mut answers = FuturesUnordered::new();
        for member in others.iter().filter(|member| !evidence.confirming.contains(&member.id)) {
            answers.extend(member.peer_urls.iter().map(|url| self.ask_again(member, url)));
        }
        while !evidence.is_confirmed(origin)
            && let Some((member, answer)) = answers.next().await
        {
            // A member that has joined after the takeover does not know the path either.
            let is_replaced = self.survey.borrow().is_unsealed(member);
            match answer {
                Ok(report) => evidence.note(&own, &report, origin),
                Err(CallError::Etcd) if !is_replaced => drop(evidence.outside.insert(member.id)),
                Err(_) => {}
            }
        }
        evidence.check(origin)?;
        // Nothing is lost if the origin is this member's own log.
        let is_own_log = self.files().is_some_and(|files| files.summary == origin.source);
        if evidence.is_confirmed(origin) || is_own_log {
            return Ok(());
        }
        self.prove_same_history(origin).await
    }

    /// A silent voter may have been restored together with this member, so its silence confirms nothing.
    async fn prove_same_history(&self, origin: &Origin) -> Result<(), Objection> {
        let has_store = |report: &Report| report.stage() == Stage::Open && confirms(report, origin);
        let stores = Vec::from_iter(
            self.survey
                .borrow()
                .reports()
                .filter(|(_, report)| has_store(report))
                .map(|(url, _)| url.clone()),
        );
        for url in stores {
            let known = self.store_verdicts.lock().get(&url).cloned();
            let verdict = match known {
                Some(verdict) => verdict,
                None => {
                    let Some(verdict) = self.compare_store(&url).await else { continue };
                    self.store_verdicts.lock().insert(url, verdict.clone());
                    verdict
                }
            };
            match verdict {
                Verdict::Same => return Ok(()),
                Verdict::Incomparable => {}
                _ => return Err(Objection::OtherData),
            }
        }
        Err(Objection::Unproven)
    }

    /// Compares this member's database with a store of Cairn. Returns `None` if a later try may succeed.
    async fn compare_store(&self, url: &str) -> Option<Verdict> {
        let revision = self.files()?.position().revision;
        let response = match self.early_hash_at(url, revision) {
            Some(early) => Ok(early),
            None => self.while_answering(url, fetch_hash(&self.options.dialer, url, revision)).await.ok()?,
        };
        let theirs = match response {
            Ok(theirs) => theirs,
            Err(HashError::Behind) => return Some(Verdict::Behind),
            Err(HashError::Compacted | HashError::Unsupported) => return Some(Verdict::Incomparable),
            Err(HashError::Failed(_)) => return None,
        };
        let Some(own) = self.hash_files(theirs.scope).await.ok()? else { return Some(Verdict::Incomparable) };
        let own = ScopedHash { scope: theirs.scope, hash: own.of_store };
        Some(Verdict::of_hashes(own, theirs.hash, &self.options.name))
    }

    async fn ask_again<'m>(
        &self,
        member: &'m pb::Member,
        url: &str,
    ) -> (&'m pb::Member, Result<Report, CallError>) {
        (member, self.call(url, None, self.options.peer_timeouts().request()).await)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_takeover::{
        DatabasePosition,
        agreement::{LogSummary, VoterSet},
    };

    /// Returns whether member 1 of three takes the decision that member 3 reports.
    fn is_taken(change: impl FnOnce(&mut Report, &mut Evidence)) -> bool {
        let source =
            LogSummary { voter_sets: vec![VoterSet { ids: vec![1, 2, 3] }], ..LogSummary::default() };
        let origin = Origin { source, term: 2 };
        let position = Some(DatabasePosition { revision: 20, index: 30, ..Default::default() });
        let own = Report { member_id: 1, position, ..Report::default() };
        let mut report = Report { member_id: 3, origin: Some(origin.clone()), ..Report::default() };
        let mut evidence = Evidence { outside: [1].into(), ..Evidence::default() };
        change(&mut report, &mut evidence);
        evidence.note(&own, &report, &origin);
        evidence.check(&origin).is_ok()
    }

    #[test]
    fn the_silence_of_the_other_member_of_its_quorum_does_not_contradict_a_decision() {
        assert!(is_taken(|_, _| {}));
    }

    #[test]
    fn a_decision_that_no_quorum_can_have_made_is_refused() {
        assert!(!is_taken(|_, evidence| evidence.outside.extend([2])));
    }

    #[test]
    fn only_a_quorum_outweighs_signs_of_another_history() {
        let restarted = Some(DatabasePosition { revision: 10, index: 90, ..Default::default() });
        assert!(!is_taken(|report, _| report.arrived_ids = vec![1]));
        assert!(!is_taken(|report, _| report.position = restarted));
        assert!(is_taken(|report, evidence| {
            report.arrived_ids = vec![1];
            evidence.confirming.insert(2);
        }));
    }
}

// SPDX-License-Identifier: Apache-2.0
//! Chooses the next step of `member replace` from what the cluster shows.
//!
//! Owns      the order of the steps, and the reasons to refuse one.
//! Holds     1. an old member that answers leaves only after the new one votes and answers;
//!           2. after each step, the voters that answer are a quorum.

use cairn_proto::etcdserverpb::Member;

/// A member, and what it said about itself.
#[derive(Clone, Debug)]
pub(super) struct MemberProbe {
    pub member: Member,
    pub responds: bool,
    pub leads: bool,
    /// Zero if it does not answer.
    pub applied_index: u64,
}

impl MemberProbe {
    /// Returns the name, or the id of a member that has never started.
    pub(super) fn label(&self) -> String {
        if self.member.name.is_empty() { format!("{:x}", self.member.id) } else { self.member.name.clone() }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ReplaceStep {
    AddLearner,
    /// The operator has to start the new member.
    AwaitStart,
    Promote(u64),
    MoveLeader {
        from: u64,
        to: u64,
    },
    Remove(u64),
    Done,
}

/// Why no step is safe now.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum UnsafeStep {
    #[error(
        "{silent} does not answer at its client URLs, so the quorum may need {old}: start or replace {silent} first"
    )]
    QuorumNeedsOld { silent: String, old: String },
    #[error("{0} does not answer at its client URLs")]
    SilentLearner(String),
}

/// Returns the next step, or why there is no safe one. `old` and `new` are those of the `members` that exist.
pub(super) fn next(
    members: &[MemberProbe],
    old: Option<&MemberProbe>,
    new: Option<&MemberProbe>,
) -> Result<ReplaceStep, UnsafeStep> {
    let is_old = |seen: &MemberProbe| old.is_some_and(|old| old.member.id == seen.member.id);
    let staying = members.iter().filter(|seen| !seen.member.is_learner && !is_old(seen));
    let (answering, silent): (Vec<&MemberProbe>, Vec<&MemberProbe>) = staying.partition(|seen| seen.responds);
    if let (Some(old), Some(first)) = (old, silent.first())
        && (old.responds || answering.len() <= silent.len())
    {
        return Err(UnsafeStep::QuorumNeedsOld { silent: first.label(), old: old.label() });
    }
    Ok(match (old, new) {
        // A silent voter adds nothing to the quorum, and a cluster of three refuses a learner while it has one.
        (Some(old), None) if !old.responds && !answering.is_empty() => ReplaceStep::Remove(old.member.id),
        (_, None) => ReplaceStep::AddLearner,
        (_, Some(new)) if new.member.name.is_empty() => ReplaceStep::AwaitStart,
        // The leader would promote a learner that froze after it had caught up, and the quorum would grow.
        (Some(_), Some(new)) if new.member.is_learner && !new.responds => {
            return Err(UnsafeStep::SilentLearner(new.label()));
        }
        (_, Some(new)) if new.member.is_learner => ReplaceStep::Promote(new.member.id),
        (Some(old), Some(new)) if old.leads => {
            ReplaceStep::MoveLeader { from: old.member.id, to: new.member.id }
        }
        (Some(old), Some(_)) => ReplaceStep::Remove(old.member.id),
        (None, Some(_)) => ReplaceStep::Done,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is a member: `*` leads, `-` is silent, `?` is a learner. Ids count from 1.
    fn step(cluster: &str) -> Result<ReplaceStep, UnsafeStep> {
        let seen = |(word, id): (&str, u64)| {
            let name = word.trim_matches(['*', '-', '?']).to_owned();
            let member = Member { id, name, is_learner: word.contains('?'), ..Member::default() };
            MemberProbe { member, responds: !word.contains('-'), leads: word.contains('*'), applied_index: 0 }
        };
        let members: Vec<MemberProbe> = cluster.split(' ').zip(1..).map(seen).collect();
        let named = |name: &str| members.iter().find(|seen| seen.member.name == name);
        next(&members, named("old"), named("new").or(named("")))
    }

    #[test]
    fn a_member_that_answers_leaves_last_and_a_silent_one_first() {
        for (cluster, wanted) in [
            ("old* a b", ReplaceStep::AddLearner),
            ("old* a b ?-", ReplaceStep::AwaitStart),
            ("old* a b new?", ReplaceStep::Promote(4)),
            ("old* a b new", ReplaceStep::MoveLeader { from: 1, to: 4 }),
            ("old a b new*", ReplaceStep::Remove(1)),
            ("a b new*", ReplaceStep::Done),
            ("old- a* b", ReplaceStep::Remove(1)),
            ("old- a* b c d-", ReplaceStep::Remove(1)),
            ("a* b", ReplaceStep::AddLearner),
            ("old*", ReplaceStep::AddLearner),
        ] {
            assert_eq!(step(cluster), Ok(wanted), "{cluster}");
        }
    }

    #[test]
    fn a_silent_learner_does_not_join_the_old_voters() {
        assert!(step("old* new?-").is_err_and(|error| error.to_string().contains("new does not answer")));
    }

    #[test]
    fn a_member_stays_while_the_quorum_may_need_it() {
        for cluster in ["old* a b-", "old* a b- new?", "old* a b new-", "old- a* b-"] {
            assert!(
                step(cluster).is_err_and(|error| error.to_string().contains("the quorum may need old")),
                "{cluster}"
            );
        }
    }
}

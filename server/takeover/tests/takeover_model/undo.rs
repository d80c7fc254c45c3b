// SPDX-License-Identifier: Apache-2.0
//! A model of the undo, in which `stateright` tries every order of events.
//!
//! At any time, the operator stops what runs on a member, and starts etcd, Cairn or the undo there. So an undo is
//! interrupted anywhere, and a second takeover may follow. The agreement is one step here: `agreement.rs` checks it.
//!
//! Owns      the invariants of the undo, and the mistakes that must break them.
//! Holds     the rule is that of the command: the model calls `next_undo_step`.
//! Never     lets two members remove their seals on the same answers.

use cairn_takeover::{UndoState, UndoStep, UndoVote, next_undo_step};
use stateright::{Checker as _, HasDiscoveries, Model, Property};

const MEMBERS: usize = 3;
const ATTEMPTS_MAX: u8 = 2;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Mistake {
    /// A witness applies nothing, so its store shows no write.
    OnlyStoresAreChecked,
    AbortedMemberRestarts,
    OneRoundSuffices,
    SilenceIsConsent,
}

/// Which binary runs is not part of the state, because the operator may change it before each event.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
struct Member {
    /// The attempt of its seal, or zero.
    attempt: u8,
    is_aborted: bool,
    has_logged_write: bool,
    has_applied_write: bool,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
struct Cluster {
    members: [Member; MEMBERS],
    attempts: u8,
    /// The member that asks, and the answers of its last two rounds.
    asker: usize,
    votes: Vec<Option<UndoVote>>,
    /// The attempts of which a seal was removed, as bits.
    undone: u8,
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Event {
    /// All members but this one agree on an origin.
    Decide(usize),
    Learn {
        from: usize,
        to: usize,
    },
    /// A write reaches the WAL of a member or a witness.
    Log(usize),
    Apply(usize),
    /// A member aborts on answers of any age, while another one asks.
    Abort(usize),
    BeginUndo(usize),
    Ask,
    Step,
}

struct UndoModel {
    mistake: Option<Mistake>,
}

impl UndoModel {
    fn takes_part(&self, member: Member) -> bool {
        member.attempt > 0 && (!member.is_aborted || self.mistake == Some(Mistake::AbortedMemberRestarts))
    }

    fn vote(&self, member: Member) -> Option<UndoVote> {
        let has_write = match self.mistake {
            Some(Mistake::OnlyStoresAreChecked) => member.has_applied_write,
            _ => member.has_logged_write,
        };
        let state = if member.attempt == 0 {
            UndoState::Unsealed
        } else if member.is_aborted {
            UndoState::Aborted
        } else if has_write {
            return None;
        } else {
            UndoState::Clean
        };
        Some(UndoVote { state: state.into(), attempt_id: member.attempt.into() })
    }

    fn ask(&self, cluster: &mut Cluster) -> Option<()> {
        let others = MEMBERS - 1;
        (cluster.votes.len() < 2 * others).then_some(())?;
        let mut vote =
            self.vote(cluster.members[(cluster.asker + 1 + cluster.votes.len() % others) % MEMBERS]);
        if self.mistake == Some(Mistake::SilenceIsConsent) {
            vote = vote.or(self.vote(Member::default()));
        }
        cluster.votes.push(vote);
        Some(())
    }

    fn step(&self, cluster: &mut Cluster) -> Option<()> {
        let votes = std::mem::take(&mut cluster.votes);
        (votes.len() == 2 * (MEMBERS - 1)).then_some(())?;
        let (earlier, later) = votes.split_at(MEMBERS - 1);
        let earlier = if self.mistake == Some(Mistake::OneRoundSuffices) { later } else { earlier };
        let member = &mut cluster.members[cluster.asker];
        match next_undo_step(self.vote(*member)?.state(), earlier, later)? {
            UndoStep::Abort => member.is_aborted = true,
            UndoStep::Unseal => {
                cluster.undone |= 1 << member.attempt;
                // A write that is lost here must still show.
                *member = Member { attempt: 0, is_aborted: false, ..*member };
            }
        }
        Some(())
    }
}

impl Model for UndoModel {
    type State = Cluster;
    type Action = Event;

    fn init_states(&self) -> Vec<Cluster> {
        vec![Cluster::default()]
    }

    fn actions(&self, _: &Cluster, events: &mut Vec<Event>) {
        events.extend([Event::Ask, Event::Step]);
        for from in 0..MEMBERS {
            events.extend(
                [Event::Decide, Event::Log, Event::Apply, Event::BeginUndo, Event::Abort]
                    .map(|event| event(from)),
            );
            events.extend((0..MEMBERS).map(|to| Event::Learn { from, to }));
        }
    }

    fn next_state(&self, before: &Cluster, event: Event) -> Option<Cluster> {
        let mut cluster = before.clone();
        let members = &mut cluster.members;
        match event {
            Event::Decide(absent) if before.attempts < ATTEMPTS_MAX => {
                cluster.attempts += 1;
                for place in (0..MEMBERS).filter(|place| *place != absent) {
                    (members[place].attempt == 0).then_some(())?;
                    members[place].attempt = cluster.attempts;
                }
            }
            Event::Learn { from, to } if self.takes_part(members[from]) && members[to].attempt == 0 => {
                members[to].attempt = members[from].attempt;
            }
            Event::Log(place) if self.takes_part(members[place]) => members[place].has_logged_write = true,
            Event::Apply(place) if members[place].has_logged_write => members[place].has_applied_write = true,
            Event::Abort(place) if self.vote(members[place])?.state() == UndoState::Clean => {
                members[place].is_aborted = true
            }
            Event::BeginUndo(place) => {
                cluster.asker = place;
                cluster.votes.clear();
            }
            Event::Ask => self.ask(&mut cluster)?,
            Event::Step => self.step(&mut cluster)?,
            _ => return None,
        }
        // Another program has run there, or the command begins its second phase.
        if cluster.members[cluster.asker] != before.members[cluster.asker] {
            cluster.votes.clear();
        }
        Some(cluster)
    }

    fn properties(&self) -> Vec<Property<UndoModel>> {
        vec![
            Property::always(NO_WRITE_LOST, |_, cluster: &Cluster| {
                let is_undone =
                    |member: &Member| member.attempt == 0 || cluster.undone >> member.attempt & 1 == 1;
                !cluster.members.iter().any(|member| member.has_logged_write && is_undone(member))
            }),
            Property::sometimes(
                "a second takeover writes beside an interrupted undo",
                |_, cluster: &Cluster| {
                    cluster.members.iter().any(|member| member.attempt == 1 && member.is_aborted)
                        && cluster
                            .members
                            .iter()
                            .any(|member| member.attempt == 2 && member.has_applied_write)
                },
            ),
            Property::sometimes("two takeovers are undone", |_, cluster: &Cluster| {
                cluster.attempts == ATTEMPTS_MAX && cluster.members == [Member::default(); MEMBERS]
            }),
        ]
    }
}

const NO_WRITE_LOST: &str = "an attempt that has lost a seal has no write, and never takes one";

#[test]
fn no_undo_loses_a_write_in_any_order_of_events() {
    let checker = UndoModel { mistake: None }.checker().spawn_bfs().join();
    checker.assert_properties();
    println!("{} states", checker.unique_state_count());
}

#[test]
fn each_mistake_of_the_undo_loses_a_write() {
    use Mistake::*;
    for mistake in [OnlyStoresAreChecked, AbortedMemberRestarts, OneRoundSuffices, SilenceIsConsent] {
        let checker = UndoModel { mistake: Some(mistake) }.checker();
        let checker = checker.finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
        assert!(checker.discovery(NO_WRITE_LOST).is_some(), "{mistake:?} is not noticed");
    }
}

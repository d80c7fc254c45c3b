// SPDX-License-Identifier: Apache-2.0
//! A model of the takeover, in which `stateright` tries every order of events.
//!
//! etcd appends, replicates, commits and elects. The operator swaps members, and puts etcd back wherever it starts. Any
//! member crashes. Two ballots compete, and each of their messages arrives at any time or never.
//!
//! Owns      the invariants of `README.md`, and the mistakes that must break them.
//! Holds     the rules of the agreement are those of the daemon: the model calls `agreement`.
//! Never     changes the membership. The tests of `agreement` cover the quorums during a change.

use cairn_takeover::agreement::{Acceptor, Ballot, LogSummary, Origin, Proposal, VoterSet, propose};
use stateright::{Checker as _, Model, Property};

const BALLOTS: usize = 2;
const TERMS_MAX: u8 = 2;

/// The terms of the entries. A zero is no entry.
type Log = [u8; 2];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Mistake {
    /// etcd starts on the files of a member that has promised.
    NoSeal,
    CrashForgetsPromise,
    ProposerIgnoresAccepted,
    LongestLogWins,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
struct Member {
    is_swapped: bool,
    leads: bool,
    term: u8,
    log: Log,
    /// The seal. Ballots count from 1.
    promised: u8,
    accepted: u8,
    /// The messages that it has sent for each ballot: its promise with its WAL and what it had accepted, and its vote.
    promises: [Option<(Log, u8)>; BALLOTS],
    votes: [bool; BALLOTS],
}

/// Members differ only by their state, so they are kept sorted.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct Cluster {
    members: Vec<Member>,
    /// The entries that a client may have seen acknowledged.
    committed: Log,
    proposals: [Option<Log>; BALLOTS],
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Event {
    /// With the set of its voters, as bits.
    Elect(usize, u8),
    Append(usize),
    Replicate {
        from: usize,
        to: usize,
    },
    Commit(usize),
    Swap(usize),
    PutBack(usize),
    Crash(usize),
    Prepare(u8, usize),
    /// With the set of the promises that have arrived.
    Propose(u8, u8),
    Accept(u8, usize),
}

struct TakeoverModel {
    size: usize,
    entries_max: usize,
    mistake: Option<Mistake>,
}

fn len(log: Log) -> usize {
    log.iter().filter(|term| **term != 0).count()
}

fn last_entry(log: Log) -> (u8, usize) {
    (log.into_iter().max().unwrap_or(0), len(log))
}

fn contains(log: Log, prefix: Log) -> bool {
    log[..len(prefix)] == prefix[..len(prefix)]
}

fn places(set: u8) -> impl Iterator<Item = usize> {
    (0..8).filter(move |place| set >> place & 1 == 1)
}

fn ballot(round: u8) -> Ballot {
    Ballot { round: round.into(), member_id: 0 }
}

impl Cluster {
    fn is_majority(&self, counts: impl Fn(&Member) -> bool) -> bool {
        self.members.iter().filter(|member| counts(member)).count() > self.members.len() / 2
    }

    /// Returns the WALs from which some member may open.
    fn decisions(&self) -> Vec<Log> {
        let is_chosen = |at: &usize| self.is_majority(|member| member.votes[*at]);
        (0..BALLOTS).filter(is_chosen).filter_map(|at| self.proposals[at]).collect()
    }

    fn elect(&mut self, candidate: usize, voters: u8) -> Option<()> {
        let Member { term, log, .. } = self.members[candidate];
        for voter in places(voters) {
            let voter = &mut self.members[voter];
            let grants = !voter.is_swapped && voter.term <= term && last_entry(voter.log) <= last_entry(log);
            (grants && term < TERMS_MAX).then_some(())?;
            voter.term = term + 1;
            voter.leads = false;
        }
        self.members[candidate].leads = true;
        Some(())
    }

    fn replicate(&mut self, from: usize, to: usize) -> Option<()> {
        let leader = self.members[from];
        let follower = &mut self.members[to];
        (!follower.is_swapped && follower.term <= leader.term).then_some(())?;
        if !contains(follower.log, leader.log) {
            follower.log = leader.log;
        }
        follower.term = leader.term;
        follower.leads = false;
        Some(())
    }

    /// An acknowledgement counts even if its sender has been swapped since.
    fn commit(&mut self, leader: usize) -> Option<()> {
        let Member { term, log, .. } = self.members[leader];
        let is_stored = self.is_majority(|member| contains(member.log, log));
        (is_stored && last_entry(log).0 == term && len(log) > len(self.committed))
            .then(|| self.committed = log)
    }
}

impl TakeoverModel {
    /// The WAL itself travels as the id of the cluster, so that it can be read from an origin.
    fn summary(&self, place: usize, log: Log) -> LogSummary {
        let (last_term, last_index) = last_entry(log);
        LogSummary {
            member_id: place as u64,
            cluster_id: u16::from_be_bytes(log).into(),
            last_index: last_index as u64,
            last_term: if self.mistake == Some(Mistake::LongestLogWins) { 0 } else { last_term.into() },
            voter_sets: vec![VoterSet { ids: (0..self.size as u64).collect() }],
            ..LogSummary::default()
        }
    }

    fn proposal(&self, cluster: &Cluster, round: u8) -> Option<Proposal> {
        let log = cluster.proposals[usize::from(round).checked_sub(1)?]?;
        Some(Proposal { ballot: ballot(round), origin: Origin { source: self.summary(0, log), term: 0 } })
    }

    fn prepare(&self, member: &mut Member, round: u8) -> Option<()> {
        let mut acceptor = Acceptor { promised: ballot(member.promised), accepted: None };
        acceptor.prepare(ballot(round)).then_some(())?;
        member.promised = acceptor.promised.round as u8;
        member.promises[usize::from(round) - 1] = Some((member.log, member.accepted));
        Some(())
    }

    fn propose(&self, cluster: &mut Cluster, round: u8, senders: u8) -> Option<()> {
        let at = usize::from(round) - 1;
        let mut promises = Vec::new();
        for place in places(senders) {
            let (log, accepted) = cluster.members[place].promises[at]?;
            let accepted = match self.mistake {
                Some(Mistake::ProposerIgnoresAccepted) => None,
                _ => self.proposal(cluster, accepted),
            };
            promises.push((self.summary(place, log), Acceptor { promised: ballot(round), accepted }));
        }
        let (proposal, _) = propose(ballot(round), &promises)?;
        cluster.proposals[at] = Some((proposal.origin.source.cluster_id as u16).to_be_bytes());
        // A ballot proposes once, so nobody reads its promises again.
        cluster.members.iter_mut().for_each(|member| member.promises[at] = None);
        Some(())
    }

    fn accept(&self, cluster: &mut Cluster, round: u8, place: usize) -> Option<()> {
        let proposal = self.proposal(cluster, round)?;
        let member = &mut cluster.members[place];
        let mut acceptor = Acceptor { promised: ballot(member.promised), accepted: None };
        acceptor.accept(&proposal).then_some(())?;
        member.promised = acceptor.promised.round as u8;
        member.accepted = acceptor.accepted?.ballot.round as u8;
        member.votes[usize::from(round) - 1] = true;
        Some(())
    }

    fn crash(&self, member: &mut Member) {
        member.leads = false;
        if self.mistake == Some(Mistake::CrashForgetsPromise) {
            member.promised = member.promised.min(1);
            member.accepted = 0;
        }
    }
}

impl Model for TakeoverModel {
    type State = Cluster;
    type Action = Event;

    fn init_states(&self) -> Vec<Cluster> {
        let members = vec![Member::default(); self.size];
        vec![Cluster { members, committed: Log::default(), proposals: [None; BALLOTS] }]
    }

    fn actions(&self, cluster: &Cluster, events: &mut Vec<Event>) {
        let sets = 1..1u8 << self.size;
        let rounds = 1..=BALLOTS as u8;
        for (place, member) in cluster.members.iter().enumerate() {
            // Equal members lead to equal states.
            if place > 0 && cluster.members[place - 1] == *member {
                continue;
            }
            events.push(Event::Crash(place));
            if member.is_swapped {
                let is_sealed = member.promised > 0 && self.mistake != Some(Mistake::NoSeal);
                events.extend((!is_sealed).then_some(Event::PutBack(place)));
                events.extend(
                    rounds
                        .clone()
                        .flat_map(|round| [Event::Prepare(round, place), Event::Accept(round, place)]),
                );
                continue;
            }
            let is_majority =
                |set: &u8| set >> place & 1 == 1 && set.count_ones() as usize == self.size / 2 + 1;
            events.push(Event::Swap(place));
            events.extend(sets.clone().filter(is_majority).map(|voters| Event::Elect(place, voters)));
            if member.leads {
                let followers = (0..self.size).filter(|to| *to != place);
                events.extend(followers.map(|to| Event::Replicate { from: place, to }));
                events.extend((len(member.log) < self.entries_max).then_some(Event::Append(place)));
                events.push(Event::Commit(place));
            }
        }
        for round in rounds.filter(|round| cluster.proposals[usize::from(*round) - 1].is_none()) {
            let has_promised =
                |place: usize| cluster.members[place].promises[usize::from(round) - 1].is_some();
            let senders = sets.clone().filter(|set| places(*set).all(has_promised));
            events.extend(senders.map(|senders| Event::Propose(round, senders)));
        }
    }

    fn next_state(&self, before: &Cluster, event: Event) -> Option<Cluster> {
        let mut cluster = before.clone();
        let members = &mut cluster.members;
        match event {
            Event::Elect(candidate, voters) => cluster.elect(candidate, voters)?,
            Event::Append(leader) => {
                let leader = &mut members[leader];
                leader.log[len(leader.log)] = leader.term;
            }
            Event::Replicate { from, to } => cluster.replicate(from, to)?,
            Event::Commit(leader) => cluster.commit(leader)?,
            Event::Swap(place) => {
                members[place] = Member { is_swapped: true, leads: false, ..members[place] }
            }
            Event::PutBack(place) => members[place].is_swapped = false,
            Event::Crash(place) => self.crash(&mut members[place]),
            Event::Prepare(round, place) => self.prepare(&mut members[place], round)?,
            Event::Propose(round, senders) => self.propose(&mut cluster, round, senders)?,
            Event::Accept(round, place) => self.accept(&mut cluster, round, place)?,
        }
        for member in &mut cluster.members {
            for at in (0..BALLOTS).filter(|at| cluster.proposals[*at].is_some()) {
                member.promises[at] = None;
            }
        }
        cluster.members.sort_unstable();
        (cluster != *before).then_some(cluster)
    }

    fn properties(&self) -> Vec<Property<TakeoverModel>> {
        vec![
            Property::always(ONE_ORIGIN, |_, cluster: &Cluster| {
                cluster.decisions().windows(2).all(|two| two[0] == two[1])
            }),
            // This also fails if etcd commits after the decision.
            Property::always(NOTHING_LOST, |_, cluster: &Cluster| {
                cluster.decisions().into_iter().all(|origin| contains(origin, cluster.committed))
            }),
            Property::sometimes(
                "both ballots decide, after a commit of the second leader",
                |_, cluster: &Cluster| {
                    cluster.decisions().len() == BALLOTS && last_entry(cluster.committed).0 == TERMS_MAX
                },
            ),
            Property::sometimes("an etcd leads beside a decision", |_, cluster: &Cluster| {
                !cluster.decisions().is_empty() && cluster.members.iter().any(|member| member.leads)
            }),
        ]
    }
}

const ONE_ORIGIN: &str = "all decisions are the same";
const NOTHING_LOST: &str = "the origin has every entry that etcd ever commits";

fn check(size: usize, entries_max: usize) {
    let model = TakeoverModel { size, entries_max, mistake: None };
    let checker = model.checker().threads(2).spawn_bfs().join();
    checker.assert_properties();
    println!("{size} members, {entries_max} entries: {} states", checker.unique_state_count());
}

#[test]
fn three_members_agree_and_lose_nothing_in_any_order_of_events() {
    check(3, 2);
}

#[test]
fn five_members_agree_and_lose_nothing_in_any_order_of_events() {
    check(5, 1);
}

#[test]
fn each_mistake_breaks_an_invariant_of_the_model() {
    for (mistake, broken) in [
        (Mistake::NoSeal, NOTHING_LOST),
        (Mistake::LongestLogWins, NOTHING_LOST),
        (Mistake::CrashForgetsPromise, ONE_ORIGIN),
        (Mistake::ProposerIgnoresAccepted, ONE_ORIGIN),
    ] {
        let model = TakeoverModel { size: 3, entries_max: 2, mistake: Some(mistake) };
        let checker = model.checker().finish_when(stateright::HasDiscoveries::AnyFailures).spawn_bfs().join();
        assert!(checker.discovery(broken).is_some(), "{mistake:?} is not noticed");
    }
}

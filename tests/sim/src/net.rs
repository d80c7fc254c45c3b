// SPDX-License-Identifier: Apache-2.0
//! The network between the members of one run.
//!
//! Owns      the messages on their way, and the cut links.
//! Holds     1. only the seed decides which messages are lost, duplicated or reordered;
//!           2. a proposal arrives at most once, because members send proposals over streams, which never duplicate.
//! Never     reads more of a message than these rules need.

use crate::swarm::NetworkOptions;
use cairn_core::replica::message::{MessageKind, PeerMessage};
use cairn_engine::sim::SplitMix;
use std::collections::{BTreeSet, VecDeque};

/// The most messages on their way. Beyond this, the oldest are lost.
const FLIGHTS_MAX: usize = 4_000;
const RELIABLE: NetworkOptions = NetworkOptions { lost: 0, doubled: 0, reordered: false, tells: true };

/// A message on its way between two members, which are given by their places.
pub struct InFlight {
    pub from: usize,
    pub to: usize,
    /// The box keeps a removal from the middle of the queue cheap.
    pub message: Box<PeerMessage>,
}

/// The messages on their way between members.
pub struct Network {
    options: NetworkOptions,
    flights: VecDeque<InFlight>,
    cut: BTreeSet<(usize, usize)>,
}

impl Network {
    pub fn new(options: NetworkOptions) -> Network {
        Network { options, flights: VecDeque::new(), cut: BTreeSet::new() }
    }

    /// Makes a network that loses messages only on cut links.
    pub fn reliable() -> Network {
        Network::new(RELIABLE)
    }

    /// Sends a message, which may be lost. Returns the message if it cannot leave and the sender learns of that.
    pub fn send(&mut self, rng: &mut SplitMix, flight: InFlight) -> Option<Box<PeerMessage>> {
        if self.is_cut(flight.from, flight.to) {
            return if self.options.tells { Some(flight.message) } else { None };
        }
        if self.options.lost > 0 && rng.one_in(self.options.lost) {
            return None;
        }
        let once = flight.message.kind() == Some(MessageKind::Propose);
        if !once && self.options.doubled > 0 && rng.one_in(self.options.doubled) {
            let InFlight { from, to, ref message } = flight;
            self.flights.push_back(InFlight { from, to, message: message.clone() });
        }
        self.flights.push_back(flight);
        if self.flights.len() > FLIGHTS_MAX {
            self.flights.pop_front();
        }
        None
    }

    /// Returns the next message that arrives. This is any message, or the oldest of any link if messages stay in
    /// order.
    pub fn next(&mut self, rng: &mut SplitMix) -> Option<InFlight> {
        while !self.flights.is_empty() {
            let mut at = rng.index(self.flights.len());
            if !self.options.reordered {
                let link = (self.flights[at].from, self.flights[at].to);
                let same = |flight: &InFlight| (flight.from, flight.to) == link;
                at = self.flights.iter().position(same).expect("one is of this link");
            }
            let flight = self.flights.remove(at).expect("it is there");
            if !self.is_cut(flight.from, flight.to) {
                return Some(flight);
            }
        }
        None
    }

    /// Drops all messages on their way to a member, because it went down.
    pub fn forget(&mut self, to: usize) {
        self.flights.retain(|flight| flight.to != to);
    }

    pub fn is_cut(&self, from: usize, to: usize) -> bool {
        self.cut.contains(&(from, to))
    }

    /// Cuts some links between `members` members, in one or both directions. Returns a description.
    pub fn partition(&mut self, rng: &mut SplitMix, members: usize) -> String {
        self.cut.clear();
        let all = |one: usize| (0..members).filter(move |other| *other != one);
        let one = rng.index(members);
        let what = match rng.below(7) {
            0 | 1 => "healed".to_owned(),
            2 => {
                self.cut.extend(all(one).flat_map(|other| [(one, other), (other, one)]));
                format!("{one} is alone")
            }
            3 => {
                self.cut.extend(all(one).map(|other| (one, other)));
                format!("nobody hears {one}")
            }
            4 => {
                self.cut.extend(all(one).map(|other| (other, one)));
                format!("{one} hears nobody")
            }
            5 => {
                // Each bit of a number puts one member on one of two sides.
                let sides = rng.next_u64();
                let differ = |a: usize, b: usize| (sides >> a ^ sides >> b) & 1 == 1;
                let pairs = (0..members).flat_map(|a| (0..members).map(move |b| (a, b)));
                self.cut.extend(pairs.filter(|(a, b)| differ(*a, *b)));
                "two sides".to_owned()
            }
            _ => {
                let other = (one + 1) % members;
                self.cut.extend([(one, other), (other, one)]);
                format!("{one} and {other} do not hear each other")
            }
        };
        let cut = &self.cut;
        self.flights.retain(|flight| !cut.contains(&(flight.from, flight.to)));
        what
    }

    /// Cuts these links, each in one direction, and restores all others.
    pub fn cut_only(&mut self, links: impl Iterator<Item = (usize, usize)>) {
        self.cut = links.collect();
    }

    /// Cuts all links between the members that are inside and the others.
    pub fn separate(&mut self, members: usize, is_inside: impl Fn(usize) -> bool) {
        let pairs = (0..members).flat_map(|a| (0..members).map(move |b| (a, b)));
        self.cut_only(pairs.filter(|(a, b)| is_inside(*a) != is_inside(*b)));
    }

    /// Removes all faults.
    pub fn heal(&mut self) {
        self.cut.clear();
        self.options = RELIABLE;
    }
}

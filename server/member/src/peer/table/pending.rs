// SPDX-License-Identifier: Apache-2.0
//! The members that this one has heard of and not applied.
//!
//! Owns      the callers that were confirmed, admitted as guests or denied, and the permits for lookups.
//! Holds     the number of lookups, and the memory for their results, are bounded.
//! Never     makes a caller a member: for Raft and for clients nothing changes.

use crate::{peer::transport::wire::Hello, scheduling::address_limiter::AddressLimiter};
use cairn_core::state::members::Members;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

/// The maximum number of callers of each kind that are remembered.
const CALLERS_MAX: usize = 64;
/// The maximum number of callers that members are asked about at a time. One address has at most
/// `LOOKUPS_OF_ADDRESS_MAX` of them.
const LOOKUPS_MAX: usize = 4;
const LOOKUPS_OF_ADDRESS_MAX: usize = 2;
/// A caller that no member confirmed is not asked about again for this long. The time is short, because the others
/// may only be late in applying its membership.
const DENIAL_TIME: Duration = Duration::from_millis(300);

/// The URLs of members, by id.
pub(crate) type PeerUrls = BTreeMap<u64, Vec<String>>;

/// The members that this one has heard of.
pub(crate) struct PendingPeers {
    /// Members given at the start. They count until this member has applied its own membership.
    known: PeerUrls,
    /// URLs that the operator named.
    named: Vec<String>,
    callers: Mutex<PendingCallers>,
    pub lookups: AddressLimiter,
}

#[derive(Default)]
struct PendingCallers {
    /// Callers that a member has confirmed.
    confirmed: PeerUrls,
    /// Callers that were admitted on their own word. They count until this member has applied its own membership.
    guests: PeerUrls,
    /// Callers that no member confirmed, and until when they are refused without a question.
    denied: BTreeMap<u64, Instant>,
}

impl PendingPeers {
    pub(crate) fn new(known: PeerUrls, named: Vec<String>) -> PendingPeers {
        let lookups = AddressLimiter::new(LOOKUPS_MAX, LOOKUPS_OF_ADDRESS_MAX);
        PendingPeers { known, named, callers: Mutex::default(), lookups }
    }

    /// Returns those of these URLs that the operator has named.
    pub(super) fn named_among(&self, urls: &[String]) -> Vec<String> {
        self.named.iter().filter(|url| urls.contains(url)).cloned().collect()
    }

    /// Returns the members to call that are not applied here.
    pub(crate) fn others(&self, members: &Members, own: u64) -> PeerUrls {
        let callers = self.callers.lock();
        let is_new = |id: u64| members.get(id).is_none() && !members.is_removed(id);
        let mut others = self.trusted(&callers, members, own);
        if members.get(own).is_none() {
            for (id, urls) in callers.guests.iter().filter(|(id, _)| is_new(**id)) {
                others.entry(*id).or_insert_with(|| urls.clone());
            }
        }
        others
    }

    /// Returns the same, but without callers that were admitted on their own word.
    fn trusted(&self, callers: &PendingCallers, members: &Members, own: u64) -> PeerUrls {
        // Until this member has applied its own membership, it has not applied the others either.
        let from_start = if members.get(own).is_none() { Some(&self.known) } else { None };
        let all = from_start.into_iter().flatten().chain(&callers.confirmed);
        let new = all.filter(|(id, _)| members.get(**id).is_none() && !members.is_removed(**id));
        new.map(|(id, urls)| (*id, urls.clone())).collect()
    }

    /// Returns the URLs of the members to ask about a caller.
    pub(crate) fn lookup_urls(&self, members: &Members, own: u64) -> BTreeSet<String> {
        let others = members.iter().filter(|member| member.id != own);
        let urls =
            others.filter_map(|member| member.raft_attributes.as_ref()).flat_map(|r| r.peer_urls.clone());
        let pending = self.trusted(&self.callers.lock(), members, own).into_values().flatten();
        urls.chain(pending).chain(self.named.iter().cloned()).collect()
    }

    pub(crate) fn admit_guest(&self, hello: &Hello) {
        let guests = &mut self.callers.lock().guests;
        if guests.len() < CALLERS_MAX && !hello.peer_urls.is_empty() {
            guests.insert(hello.from, hello.peer_urls.clone());
        }
    }

    /// Remembers a caller that a member has confirmed. Returns false if there are too many.
    pub(crate) fn confirm(&self, id: u64, urls: Vec<String>) -> bool {
        let confirmed = &mut self.callers.lock().confirmed;
        let fits = confirmed.len() < CALLERS_MAX || confirmed.contains_key(&id);
        if fits {
            confirmed.insert(id, urls);
        }
        fits
    }

    /// Refuses a caller for a short time. Calling again meanwhile does not prolong it.
    pub(crate) fn deny(&self, id: u64, now: Instant) {
        let denied = &mut self.callers.lock().denied;
        denied.retain(|_, until| *until > now);
        if denied.len() < CALLERS_MAX {
            denied.entry(id).or_insert(now + DENIAL_TIME);
        }
    }

    pub(crate) fn is_denied(&self, id: u64, now: Instant) -> bool {
        self.callers.lock().denied.get(&id).is_some_and(|until| *until > now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_core::replica::conf::{ChangeKind, ConfChange};
    use cairn_proto::membershippb::{Member, RaftAttributes};

    const OWN: u64 = 1;

    fn peer_urls(ids: &[u64]) -> PeerUrls {
        ids.iter().map(|id| (*id, vec![format!("http://told{id}")])).collect()
    }

    fn members(changes: &[(ChangeKind, u64)]) -> Members {
        let mut members = Members::default();
        for (kind, id) in changes {
            let raft_attributes =
                Some(RaftAttributes { peer_urls: vec![format!("http://applied{id}")], is_learner: false });
            let member = Some(Member { id: *id, raft_attributes, member_attributes: None });
            let (request_id, cluster_id, learners_max) = (0, 0, 0);
            members.apply(&ConfChange {
                request_id,
                kind: *kind,
                member_id: *id,
                cluster_id,
                member,
                learners_max,
            });
        }
        members
    }

    #[test]
    fn the_peers_to_dial_and_to_query_follow_what_is_applied() {
        use ChangeKind::*;
        let pending = PendingPeers::new(peer_urls(&[2, 3]), vec!["http://named".into()]);
        let hello =
            |from| Hello { from, peer_urls: vec![format!("http://guest{from}")], ..Default::default() };
        pending.admit_guest(&hello(4));
        assert!(pending.confirm(5, vec!["http://told5".into()]));
        let ids = |members: &Members| pending.others(members, OWN).into_keys().collect::<Vec<_>>();
        let lookup_urls =
            |members: &Members| pending.lookup_urls(members, OWN).into_iter().collect::<Vec<_>>().join(" ");

        let new = Members::default();
        assert_eq!(ids(&new), [2, 3, 4, 5], "it has applied nothing");
        assert_eq!(
            lookup_urls(&new),
            "http://named http://told2 http://told3 http://told5",
            "guests have no voice"
        );

        let founders = members(&[(AddVoter, 2), (AddVoter, 3), (Remove, 3)]);
        assert_eq!(ids(&founders), [4, 5], "one is a member, one is none any more");
        assert_eq!(lookup_urls(&founders), "http://applied2 http://named http://told5");

        let itself = members(&[(AddVoter, 2), (AddVoter, OWN)]);
        assert_eq!(ids(&itself), [5], "what was told at the start is over");
        assert_eq!(lookup_urls(&itself), "http://applied2 http://named http://told5");
        let all = members(&[(AddVoter, 2), (AddVoter, OWN), (AddVoter, 5)]);
        assert_eq!(
            (ids(&all), lookup_urls(&all)),
            (vec![], "http://applied2 http://applied5 http://named".into())
        );
        let gone = members(&[(AddVoter, 2), (AddVoter, OWN), (AddVoter, 5), (Remove, 5)]);
        assert_eq!((ids(&gone), lookup_urls(&gone)), (vec![], "http://applied2 http://named".into()));
    }

    #[test]
    fn the_record_of_callers_is_bounded_and_a_denial_is_forgotten_soon() {
        let pending = PendingPeers::new(PeerUrls::new(), Vec::new());
        let now = Instant::now();
        for id in 0..2 * CALLERS_MAX as u64 {
            pending.deny(id, now);
            let hello = Hello { from: id, peer_urls: vec!["http://a:1".into()], ..Default::default() };
            pending.admit_guest(&hello);
            assert_eq!(pending.confirm(id, Vec::new()), id < CALLERS_MAX as u64);
        }
        assert!(pending.confirm(0, Vec::new()), "one that is there may move");
        let callers = pending.callers.lock();
        assert_eq!((callers.guests.len(), callers.denied.len()), (CALLERS_MAX, CALLERS_MAX));
        drop(callers);
        pending.deny(0, now + DENIAL_TIME / 2);
        assert!(
            pending.is_denied(0, now) && !pending.is_denied(0, now + DENIAL_TIME),
            "also if it calls all the time"
        );
        pending.deny(7777, now + DENIAL_TIME);
        assert_eq!(pending.callers.lock().denied.len(), 1);
    }
}

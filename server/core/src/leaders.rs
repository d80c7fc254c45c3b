// SPDX-License-Identifier: Apache-2.0
//! Reports changes of leader to the operator: a member was elected, a leader was lost, or there has been no leader
//! for long.
//!
//! Owns      the last reported leader, and the time since when there is no leader.
//! Holds     1. each leader of each term is reported once when it is elected, and once when it is lost;
//!           2. a member without a leader reports this after each full `report_after_ms`, starting when the member
//!              starts.
//! Never     reads a clock or writes a log line: the caller does.

use crate::replica::Leadership;

/// An event to report.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LeaderEvent {
    Lost {
        leader: u64,
        /// The term in which this member noticed the loss.
        term: u64,
    },
    Elected {
        leader: u64,
        term: u64,
    },
    /// This member became the leader.
    Leads {
        term: u64,
    },
    /// This member is no longer the leader.
    Follows {
        term: u64,
    },
}

/// Turns changes of the leader into events for the operator.
#[derive(Debug)]
pub struct LeaderTracker {
    known: Leadership,
    /// The time without a leader until the first report, and between two reports.
    report_after_ms: u64,
    /// When the member lost its leader, or started.
    since_ms: u64,
    /// When the next report is due.
    due_ms: u64,
}

impl LeaderTracker {
    /// Starts at `now_ms` without a known leader.
    pub fn new(now_ms: u64, report_after_ms: u64) -> LeaderTracker {
        assert!(report_after_ms > 0, "a wait that is reported takes some time");
        LeaderTracker {
            known: Leadership::default(),
            report_after_ms,
            since_ms: now_ms,
            due_ms: now_ms + report_after_ms,
        }
    }

    /// Records the current leader, and returns the events to report, in order.
    pub fn follow(&mut self, now_ms: u64, now: Leadership) -> Vec<LeaderEvent> {
        let before = std::mem::replace(&mut self.known, now);
        // If the same member leads in a later term, it was elected again.
        let has_changed = before.leader != now.leader || before.term != now.term;
        let mut events = Vec::new();
        let lost = before.leader != 0 && has_changed;
        if lost {
            events.push(LeaderEvent::Lost { leader: before.leader, term: now.term });
            self.since_ms = now_ms;
            self.due_ms = now_ms + self.report_after_ms;
        }
        if before.leads && (lost || !now.leads) {
            events.push(LeaderEvent::Follows { term: now.term });
        }
        let elected = now.leader != 0 && has_changed;
        if elected {
            events.push(LeaderEvent::Elected { leader: now.leader, term: now.term });
        }
        if now.leads && (elected || !before.leads) {
            events.push(LeaderEvent::Leads { term: now.term });
        }
        events
    }

    /// Returns how long there has been no leader, if a report is due.
    pub fn overdue(&mut self, now_ms: u64) -> Option<u64> {
        if self.known.leader != 0 || now_ms < self.due_ms {
            return None;
        }
        self.due_ms = now_ms + self.report_after_ms;
        Some(now_ms - self.since_ms)
    }

    /// Returns when [`LeaderTracker::overdue`] next has work, or `None` while there is a leader.
    pub fn next_ms(&self) -> Option<u64> {
        (self.known.leader == 0).then_some(self.due_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn led_by(leader: u64, term: u64) -> Leadership {
        Leadership { term, leader, leads: leader == 1, alone: false }
    }

    #[test]
    fn each_leader_of_each_term_is_reported_once_when_it_comes_and_once_when_it_is_lost() {
        let mut leaders = LeaderTracker::new(0, 10_000);
        assert_eq!(leaders.follow(5, led_by(0, 1)), [], "there never was one");
        assert_eq!(leaders.follow(10, led_by(2, 2)), [LeaderEvent::Elected { leader: 2, term: 2 }]);
        let same = Leadership { alone: true, ..led_by(2, 2) };
        assert_eq!(leaders.follow(11, same), [], "something else changed");
        assert_eq!(leaders.follow(20, led_by(0, 2)), [LeaderEvent::Lost { leader: 2, term: 2 }]);
        assert_eq!(leaders.follow(21, led_by(0, 3)), [], "it is lost once");
        let own = [LeaderEvent::Elected { leader: 1, term: 3 }, LeaderEvent::Leads { term: 3 }];
        assert_eq!(leaders.follow(22, led_by(1, 3)), own);
        let again = [
            LeaderEvent::Lost { leader: 1, term: 5 },
            LeaderEvent::Follows { term: 5 },
            LeaderEvent::Elected { leader: 1, term: 5 },
            LeaderEvent::Leads { term: 5 },
        ];
        assert_eq!(leaders.follow(30, led_by(1, 5)), again, "nobody saw the time between the two terms");
        let next = [
            LeaderEvent::Lost { leader: 1, term: 6 },
            LeaderEvent::Follows { term: 6 },
            LeaderEvent::Elected { leader: 3, term: 6 },
        ];
        assert_eq!(leaders.follow(40, led_by(3, 6)), next);
    }

    #[test]
    fn a_member_without_a_leader_reports_it_at_each_interval_from_its_start_on() {
        let mut leaders = LeaderTracker::new(500, 10_000);
        assert_eq!((leaders.next_ms(), leaders.overdue(10_499)), (Some(10_500), None));
        assert_eq!(leaders.overdue(10_500), Some(10_000));
        assert_eq!(leaders.overdue(10_501), None, "it was just said");
        assert_eq!(leaders.overdue(20_600), Some(20_100));
        leaders.follow(21_000, led_by(2, 2));
        assert_eq!((leaders.next_ms(), leaders.overdue(90_000)), (None, None));
        leaders.follow(100_000, led_by(0, 2));
        assert_eq!((leaders.overdue(109_999), leaders.overdue(110_000)), (None, Some(10_000)));
    }
}

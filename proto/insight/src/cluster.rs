// SPDX-License-Identifier: Apache-2.0
//! What follows from the facts of all members together.
//!
//! Owns      roles, lags, the voters that may still fail, and the order of events.
//! Holds     the member with the highest term says who leads.
//! Never     calls a state good or bad: `diagnosis` does.

use crate::{
    BackupFacts, ClusterEvent, ClusterFacts, EventKind, LaggingWatcher, Load, MemberFacts, NAME_SETTING,
    Presence, Role, Sample, ShownCertificate, SlowRequest, Standby,
};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// "Recent" means this many seconds.
const RECENT_SECONDS: f64 = 30.0;

/// The sums of a member's newest samples.
#[derive(Clone, Copy, Default, Debug)]
pub struct RecentActivity {
    pub seconds: f64,
    pub syncs: u64,
    pub sync_ms: f64,
    pub slow_syncs: u64,
    pub stalled_syncs: u64,
    pub dropped_audit_lines: u64,
}

impl RecentActivity {
    pub fn mean_sync_ms(&self) -> Option<f64> {
        (self.syncs > 0).then(|| self.sync_ms / self.syncs as f64)
    }
}

impl MemberFacts {
    /// Returns whether its process answers.
    pub fn answers(&self) -> bool {
        matches!(self.presence(), Presence::Up | Presence::Older)
    }

    /// Returns its role, or why it has none.
    pub fn state(&self) -> &'static str {
        match self.standby() {
            Standby::None => {}
            // Once Cairn serves, a running etcd counts as absent, but has no error.
            Standby::Etcd if self.answers() || self.error.is_empty() => return "etcd",
            Standby::Etcd => return "etcd, down",
            Standby::Copying => return "copying",
            Standby::Ready => return "standby",
            Standby::Witness => return "witness",
        }
        match (self.presence(), self.role()) {
            (Presence::Down, _) => "down",
            (Presence::Silent, _) => "silent",
            (_, Role::Leader) => "leader",
            (_, Role::Learner) => "learner",
            (_, Role::Follower | Role::Unknown) => "follower",
        }
    }

    pub fn recent(&self) -> RecentActivity {
        let mut recent = RecentActivity::default();
        for sample in self.history.iter().rev() {
            if recent.seconds >= RECENT_SECONDS {
                break;
            }
            recent.seconds += sample.seconds;
            recent.syncs += sample.syncs;
            recent.sync_ms += sample.sync_ms;
            recent.slow_syncs += sample.slow_syncs;
            recent.stalled_syncs += sample.stalled_syncs;
            recent.dropped_audit_lines += sample.dropped_audit_lines;
        }
        recent
    }
}

impl ClusterFacts {
    /// Fills in the fields that follow from `members`. Only the role of learners must be set before.
    pub fn derive_from_members(&mut self) {
        self.members.sort_by(|one, other| (&one.name, &one.id).cmp(&(&other.name, &other.id)));
        let newest = self.members.iter().max_by_key(|member| (!member.leader_id.is_empty(), member.term));
        let leader_id = newest.map(|member| member.leader_id.clone()).unwrap_or_default();
        let applied_index = self.members.iter().map(|member| member.applied_index).max().unwrap_or_default();
        for member in &mut self.members {
            if member.presence() == Presence::Up {
                member.lag_entries = applied_index - member.applied_index;
            }
            if member.role() != Role::Learner {
                let leads = member.id == leader_id && member.answers();
                member.set_role(if leads { Role::Leader } else { Role::Follower });
            }
        }
        let voters = || self.members.iter().filter(|member| member.role() != Role::Learner);
        let all = voters().count();
        let answering = voters().filter(|voter| voter.answers()).count();
        self.voters = all as u32;
        self.spare_voters = answering as i32 - (all / 2 + 1) as i32;
        let loads = self.members.iter().filter_map(|member| member.load.as_ref());
        self.load = loads.clone().next().is_some().then(|| Load::sum(loads));
    }

    pub fn leader(&self) -> Option<&MemberFacts> {
        self.members.iter().find(|member| member.role() == Role::Leader)
    }

    /// Returns whether `cairn init` has made the cluster.
    pub fn is_from_init(&self) -> bool {
        self.authority.is_some() || self.members.iter().any(|member| member.renews_certificates)
    }

    /// Returns the certificate that each user has shown last from each address, at any member.
    pub(crate) fn newest_client_certificates(&self) -> Vec<&ShownCertificate> {
        let mut newest = BTreeMap::new();
        for certificate in self.members.iter().flat_map(|member| &member.client_certificates) {
            let known = newest
                .entry((&certificate.user, &certificate.address, certificate.is_of_machine))
                .or_insert(certificate);
            let is_same = known.key_id == certificate.key_id && known.not_after_s == certificate.not_after_s;
            let is_newer = if is_same {
                certificate.connections > known.connections
            } else {
                certificate.age_ms < known.age_ms
            };
            if is_newer {
                *known = certificate;
            }
        }
        newest.into_values().collect()
    }

    /// Returns the member whose store stands for the cluster's: the one that is farthest ahead.
    pub fn most_advanced(&self) -> Option<&MemberFacts> {
        let with_store = self.members.iter().filter(|member| member.store.is_some());
        with_store.max_by_key(|member| (member.applied_index, member.role() == Role::Leader))
    }

    /// Returns what the continuous backup with the newest point has said last, and the member's present time.
    pub fn backup(&self) -> Option<(&BackupFacts, i64)> {
        let reports =
            self.members.iter().filter_map(|member| Some((member.backup.as_ref()?, member.time_ms)));
        reports.max_by_key(|(backup, _)| (!backup.is_unheard, backup.point_ms, backup.reported_ms))
    }

    /// Returns the same for each target, in the order of their names.
    pub fn backups(&self) -> Vec<(&BackupFacts, i64)> {
        let mut reports = Vec::new();
        for member in &self.members {
            reports.extend(member.backups.iter().map(|backup| (backup, member.time_ms)));
        }
        let rank = |backup: &BackupFacts| Reverse((!backup.is_unheard, backup.point_ms, backup.reported_ms));
        reports.sort_by_key(|(backup, _)| (&backup.target, rank(backup)));
        reports.dedup_by_key(|(backup, _)| &backup.target);
        // With a single target, this also finds the report at a member that names no target.
        if reports.len() < 2 { Vec::from_iter(self.backup()) } else { reports }
    }

    /// Returns the name that an operator or `cairn init` has given the cluster.
    pub fn name(&self) -> Option<&str> {
        self.settings.get(NAME_SETTING).map(String::as_str)
    }

    /// Returns the events with their age in milliseconds, the newest first. All members notice most events, so only the
    /// one that remembers the most of them reports them.
    pub fn events(&self) -> Vec<(i64, &ClusterEvent)> {
        let witness = self.members.iter().max_by_key(|member| member.events.len()).map(|member| &member.id);
        let mut events = Vec::new();
        for member in &self.members {
            let is_listed =
                |event: &&ClusterEvent| Some(&member.id) == witness || event.kind() == EventKind::Snapshot;
            let listed = member.events.iter().rev().filter(is_listed);
            events.extend(listed.map(|event| (member.time_ms - event.time_ms, event)));
        }
        events.sort_by_key(|(age_ms, _)| *age_ms);
        events
    }

    /// Returns the slow requests of all members with their age in milliseconds, the newest first.
    pub fn slow_requests(&self) -> Vec<(i64, &SlowRequest)> {
        let mut requests = Vec::new();
        for member in &self.members {
            requests.extend(member.slow_requests.iter().map(|slow| (member.time_ms - slow.time_ms, slow)));
        }
        requests.sort_by_key(|(age_ms, _)| *age_ms);
        requests
    }

    /// Returns the watchers that lag, each with the name of its member.
    pub fn lagging_watchers(&self) -> Vec<(&str, &LaggingWatcher)> {
        let members = self.members.iter();
        members
            .flat_map(|member| member.lagging_watchers.iter().map(|watcher| (&*member.name, watcher)))
            .collect()
    }

    /// Returns the requests per second of all members in each period, the oldest first.
    pub fn request_rates(&self) -> Vec<f64> {
        self.series(|sum, sample| sum + sample.requests as f64 / sample.seconds)
    }

    /// Folds the samples of all members into one value for each period, the oldest first. Each value begins at 0.
    pub fn series(&self, fold: impl Fn(f64, &Sample) -> f64) -> Vec<f64> {
        let periods = self.members.iter().map(|member| member.history.len()).max().unwrap_or_default();
        let mut values = vec![0.0; periods];
        for member in &self.members {
            for (value, sample) in values.iter_mut().rev().zip(member.history.iter().rev()) {
                *value = fold(*value, sample);
            }
        }
        values
    }
}

impl SlowRequest {
    /// Returns the name of the stage in which it spent the most time.
    pub fn longest_stage(&self) -> &str {
        let longest = self.stages.iter().max_by(|one, other| one.took_ms.total_cmp(&other.took_ms));
        longest.map_or("", |stage| &stage.name)
    }
}

// SPDX-License-Identifier: Apache-2.0
//! The facts that a member knows about itself and its cluster. Names and keys have their hidden characters escaped.

use super::{history::mark, registry_facts};
use crate::{
    handle::Member,
    state::{LeaseListener, revert_alarm_ids, shared::SharedState},
    storage::disk::copy_on_write,
    types::printable,
};
use cairn_core::{MemberId, state::members::is_learner};
use cairn_engine::{
    io::{self, Fallback},
    without_advice,
};
use cairn_insight::{
    Alarm, ClusterFacts, DiskFacts, LaggingWatcher, MemberFacts, Role, StoreFacts, TimeMark,
};
use cairn_proto::etcdserverpb as pb;
use std::{path::Path, sync::atomic::Ordering, time::Instant};

const LAGGING_WATCHERS_MAX: usize = 8;
/// A cluster that has stopped for reverted disks reports this many of the last seconds with a write.
const TIME_MARKS_MAX: usize = 4096;

impl Member {
    /// Returns the alarms, and the members with only their ids, names, client URLs and the role of learners.
    pub fn cluster_outline(&self) -> ClusterFacts {
        let shared = &self.shared;
        let cluster = shared.cluster.view();
        let members = cluster.members.iter().map(|member| {
            let role = if is_learner(member) { Role::Learner } else { Role::Unknown };
            let id = MemberId(member.id).to_string();
            let name = printable(shared.label_of(member.id));
            let urls = member.member_attributes.iter().flat_map(|attributes| &attributes.client_urls);
            MemberFacts {
                id,
                name,
                role: role.into(),
                client_urls: urls.map(printable).collect(),
                ..Default::default()
            }
        });
        let alarms = cluster.alarms.list(pb::AlarmType::None as i32).into_iter().map(|alarm| Alarm {
            kind: alarm.alarm().as_str_name().into(),
            member_id: MemberId(alarm.member_id).to_string(),
        });
        ClusterFacts {
            cluster_id: shared.cluster_id.to_string(),
            reported_by: printable(shared.label_of(shared.member_id.0)),
            members: members.collect(),
            alarms: alarms.collect(),
            ..Default::default()
        }
    }

    /// Returns the outline, and all else that is the same on every member.
    pub fn shared_facts(&self) -> ClusterFacts {
        let mut facts = self.cluster_outline();
        registry_facts::add_to_cluster(&self.shared, &mut facts);
        facts.waives_backup = self.shared.backups.history_record().backups_forgotten > 0;
        facts
    }

    /// It may wait for the disk.
    pub fn own_facts(&self) -> MemberFacts {
        let shared = &self.shared;
        let raft = &shared.raft;
        let reader = &shared.reads.reader;
        let (hub, lags) = {
            let hub = shared.hub();
            (hub.stats(), hub.lags(LAGGING_WATCHERS_MAX))
        };
        let lagging = lags.into_iter().map(|lag| LaggingWatcher {
            user: printable(&*lag.user.unwrap_or_default()),
            address: printable(&*lag.address.unwrap_or_default()),
            key: printable(lag.key),
            lag_revisions: lag.revisions,
            is_unread: lag.is_unread,
        });
        let leader = raft.leader.load(Ordering::Relaxed);
        let leases = shared.leases.lessor().len() as u64;
        let upstream = shared.cluster.routing.upstream();
        let damage = shared.life.damage.reports().borrow().as_ref().map(|damage| without_advice(damage));
        let revision = reader.revision().unwrap_or_default();
        let revert_alarm_ids = revert_alarm_ids(&shared.cluster.view());
        let mut facts = MemberFacts {
            id: shared.member_id.to_string(),
            version: env!("CARGO_PKG_VERSION").into(),
            leader_id: if leader == 0 { String::new() } else { MemberId(leader).to_string() },
            term: raft.term.load(Ordering::Relaxed),
            applied_index: raft.applied_index.load(Ordering::Relaxed),
            revision,
            compact_revision: reader.compact_revision().unwrap_or_default(),
            store: Some(store_facts(shared)),
            disk: Some(disk_facts(shared)),
            leases,
            watchers: hub.watchers as u64,
            lagging_watchers: lagging.collect(),
            events: shared.journal.events(),
            health: raft.health().name().into(),
            forwards_to_id: upstream.map(|upstream| upstream.peer.to_string()).unwrap_or_default(),
            callback_peer_ids: shared.peers.calling_back().iter().map(MemberId::to_string).collect(),
            other_cluster_peers: shared
                .peers
                .other_clusters
                .list(Instant::now())
                .iter()
                .map(printable)
                .collect(),
            store_damage: printable(damage.unwrap_or_default()),
            uptime_s: shared.now_ms() / 1000,
            has_served_snapshot: shared.journal.has_served_snapshot.load(Ordering::Relaxed),
            backup: shared.backups.facts(),
            backups: shared.backups.facts_of_targets(),
            time_marks: time_marks(shared, revision, !revert_alarm_ids.is_empty()),
            revert_alarm_ids: revert_alarm_ids.into_iter().map(|id| MemberId(id).to_string()).collect(),
            ..Default::default()
        };
        registry_facts::add_to_member(shared, &mut facts);
        facts
    }

    /// Returns what the file systems of the store and the WAL cannot promise now. It may wait for the disk.
    pub fn inspect_files(&self) -> Vec<(Fallback, String)> {
        io::inspect_files(&copy_on_write::overwritten_files(&self.shared.disk.dir))
    }

    /// Makes the system calls that the engine needs only now and then. It may wait for the disk.
    pub fn probe_system_calls(&self) -> std::io::Result<()> {
        io::probe_calls(&self.shared.disk.dir.mark())
    }

    /// Sets the function that learns which keys the end of a lease has deleted, while this member leads.
    pub fn on_lease_end(&self, listener: LeaseListener) {
        assert!(self.shared.journal.lease_listener.set(listener).is_ok(), "a member has one listener");
    }
}

/// Returns the time of the newest revision, and those of the revisions before it if the member is reverted.
fn time_marks(shared: &SharedState, revision: i64, is_reverted: bool) -> Vec<TimeMark> {
    // The state holds this lock for a whole batch, in which it may hang.
    let Ok(timeline) = shared.timeline.try_lock() else { return Vec::new() };
    if !is_reverted {
        return timeline.from_revision(revision).take(1).map(mark).collect();
    }
    let older = timeline.from_revision(0).count().saturating_sub(TIME_MARKS_MAX);
    timeline.from_revision(0).skip(older).map(mark).collect()
}

fn store_facts(shared: &SharedState) -> StoreFacts {
    let reader = &shared.reads.reader;
    let used_bytes = shared.disk.db.held_bytes();
    let live_bytes = reader.live_bytes().ok().map(|bytes| bytes as u64);
    let saved_bytes = shared.disk.db.stats().saved_bytes;
    let others_bytes = (used_bytes + saved_bytes).saturating_sub(live_bytes.unwrap_or_default());
    StoreFacts {
        keys: reader.keys().unwrap_or_default() as u64,
        used_bytes,
        quota_bytes: shared.cluster.settings.quota().unwrap_or_default(),
        saved_bytes,
        live_bytes,
        history_bytes: reader.history_bytes().ok().map(|bytes| bytes.min(others_bytes)),
    }
}

fn disk_facts(shared: &SharedState) -> DiskFacts {
    let disk = &shared.disk;
    let space = |dir: &Path| Some((shared.options.boot.options.vfs.room(dir).ok()??, dir.to_owned()));
    let spaces = [&disk.dir.member, &disk.dir.wal].into_iter().filter_map(|dir| space(dir));
    let (space, dir) = spaces.min_by_key(|(space, _)| space.free_bytes).unzip();
    let shortage = disk.space.shortage().borrow().clone();
    let hung = disk.log_write.hung().borrow().clone();
    let path = shortage.as_ref().map(|shortage| shortage.file_system.clone()).or(dir).unwrap_or_default();
    DiskFacts {
        path: printable(path.as_os_str().as_encoded_bytes()),
        free_bytes: space.map_or(0, |space| space.free_bytes),
        total_bytes: space.map_or(0, |space| space.total_bytes),
        wanted_bytes: shortage.map_or(0, |shortage| shortage.wanted_bytes.max(1)),
        hung_ms: hung.map_or(0, |hung| hung.since.elapsed().as_millis() as u64),
    }
}

// SPDX-License-Identifier: Apache-2.0
//! Turns the state of one cluster into that of a new cluster, for a restored backup.
//!
//! Owns      everything that belongs to a cluster and not to its data.
//! Holds     1. keys, revisions, leases, users, limits and settings stay as they are;
//!           2. the same state and the same founders give the same new state on every member.
//! Never     touches the WAL: the code that creates the new members creates their WALs.

use super::{CLUSTER_ID, FatalError, RESTORE_ID, State, alarms::Alarms, members::Members, registering};
use crate::{EntryId, LogIndex, Term, founders::Founders, history::History, registry::Registry};
use bytes::Bytes;
use cairn_common::alarms::is_revert_alarm_id;
use cairn_engine::random::draw;
use cairn_mvcc::SmallTree;
use cairn_proto::etcdserverpb::AlarmType;
use prost::Message;

impl State {
    /// Replaces the cluster's id, the members and the removed members, and ends the history. Alarms for lack of space
    /// end, because the new members raise their own. Alarms for corruption stay, because the data is the same. A stop
    /// for reverted disks ends, because all new members have one history. Limits from a snapshot of etcd's format count
    /// their keys here, so that they apply from the first request.
    ///
    /// # Errors
    /// As for a batch of entries.
    pub fn refound(&mut self, founders: &Founders) -> Result<(), FatalError> {
        let EntryId { index: LogIndex(index), term: Term(term) } = self.last_applied();
        let mut batch = self.store.batch()?;
        for (key, _) in batch.small_scan(SmallTree::Member)? {
            batch.small_delete(SmallTree::Member, &key)?;
        }
        let mut members = Members::default();
        for member in &founders.members {
            batch.small_put(SmallTree::Member, &member.id.to_be_bytes(), member.encode_to_vec().into())?;
            members.restore(member.clone());
        }
        let id = Bytes::copy_from_slice(&founders.cluster_id.0.to_be_bytes());
        batch.small_put(SmallTree::Meta, CLUSTER_ID, id)?;
        // Members are restored one by one, so only their common state can give them a common id.
        let restore_id = draw(draw(index, term), batch.revision().cast_unsigned());
        batch.small_put(SmallTree::Meta, RESTORE_ID, Bytes::copy_from_slice(&restore_id.to_be_bytes()))?;
        let mut ended = self.cluster.alarms.list(AlarmType::None as i32);
        ended.retain(|alarm| alarm.alarm() == AlarmType::Nospace || is_revert_alarm_id(alarm.member_id));
        for alarm in ended {
            batch.small_delete(SmallTree::Alarm, &Alarms::key(alarm.member_id, alarm.alarm))?;
            self.cluster.alarms.clear(alarm.member_id, alarm.alarm);
        }
        History::lock(&self.history).fork(0, &mut batch)?;
        let mut registry = Registry::clone(&self.registry);
        registry.refound(founders.members.len());
        registering::replace(&mut self.registry, registry, &mut batch)?;
        History::lock(&self.history).registry = self.registry.clone();
        self.limits.begin(&mut batch);
        while self.limits.count_next(&mut batch)? {}
        self.limits.end(&mut batch)?;
        batch.commit(index, term)?;
        self.cluster.members = members;
        self.cluster.cluster_id = Some(founders.cluster_id);
        self.cluster.restore_id = restore_id;
        Ok(())
    }
}

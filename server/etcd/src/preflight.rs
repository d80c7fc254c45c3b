// SPDX-License-Identifier: Apache-2.0
//! Checks etcd's small tables and its WAL without a store, so that the time does not grow with the history.
//!
//! Owns      the cases in which a replay cannot fail.
//! Holds     in doubt it asks for a trial.

use super::{
    ALARM, CLUSTER, CLUSTER_VERSION, LEASE,
    lagging::TableUse,
    load::{EtcdDatabase, LoadError, decode},
    log::EtcdEntry,
    release::{ApplyRule, Release},
    requests::request,
    save::LeaseRecord,
};
use crate::bbolt::ReadAt;
use cairn_core::{Command, Version};
use cairn_proto::etcdserverpb::{AlarmMember, alarm_request::AlarmAction};
use std::collections::BTreeSet;

/// What the small tables of a database say.
#[derive(Clone, Copy, Debug)]
pub struct EtcdTables {
    pub cluster_version: Option<Version>,
    pub is_auth_enabled: bool,
    pub has_alarm: bool,
}

pub(super) fn cluster_version<R: ReadAt>(database: &EtcdDatabase<R>) -> Result<Option<Version>, LoadError> {
    let text = database.value(CLUSTER, CLUSTER_VERSION)?.unwrap_or_default();
    Ok(Version::parse(&String::from_utf8_lossy(&text)))
}

impl EtcdTables {
    /// # Errors
    /// If a record cannot be read, or the database is of a newer etcd.
    pub fn read<R: ReadAt>(database: &EtcdDatabase<R>) -> Result<EtcdTables, LoadError> {
        let cluster_version = cluster_version(database)?;
        if let Some(found) = cluster_version.max(database.storage_version())
            && found > Version::OWN
        {
            return Err(LoadError::Newer { found });
        }
        database.records(LEASE, |key, value| decode::<LeaseRecord>(LEASE, key, value).map(drop))?;
        let mut has_alarm = false;
        database.records(ALARM, |key, _| {
            has_alarm = true;
            decode::<AlarmMember>(ALARM, key, key).map(drop)
        })?;
        Ok(EtcdTables { cluster_version, is_auth_enabled: database.users()?.enabled, has_alarm })
    }

    /// Returns whether only a trial shows that the entries after the database can be replayed. The releases of etcd
    /// differ in how they check permissions and alarms, and etcd 3.4 may have a lease from a later entry.
    pub fn needs_trial_replay(self, entries: &[EtcdEntry], release: Option<Release>) -> bool {
        if release.zip(self.cluster_version).is_some_and(|(release, cluster)| !release.can_join(cluster)) {
            return true;
        }
        let knows_auth_rules = release.is_some_and(|release| release.has(ApplyRule::AuthAdvancesIndex));
        let oldest_writer = release.unwrap_or(Release::first_of(self.cluster_version));
        let may_have_later_leases = !oldest_writer.has(ApplyRule::TablesAdvanceIndex);
        let mut used_leases = BTreeSet::new();
        let mut grants_used_lease = |command: &Command| match TableUse::of(command) {
            TableUse::Leases(leases) => {
                used_leases.extend(leases);
                false
            }
            TableUse::Grant(lease) => used_leases.contains(&lease),
            TableUse::Disarm | TableUse::Auth => false,
        };
        entries.iter().any(|entry| match request(entry, &|_| Some(String::new())) {
            Err(_) => true,
            Ok(None) => false,
            Ok(Some((Command::Alarm(alarm), _))) => self.has_alarm || alarm.action() != AlarmAction::Get,
            Ok(Some((command, _))) if may_have_later_leases && grants_used_lease(&command) => true,
            Ok(Some((command, _))) => {
                let involves_auth = self.is_auth_enabled || matches!(command, Command::Auth(_));
                self.has_alarm || (involves_auth && !knows_auth_rules)
            }
        })
    }
}

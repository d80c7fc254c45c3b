// SPDX-License-Identifier: Apache-2.0
//! The facts that follow from the registry and from the limits. Names have their hidden characters escaped.

use crate::{
    handle::Member, settings::cluster::table::ClusterSetting, state::shared::SharedState, types::printable,
};
use cairn_core::{
    limits::LimitStatus,
    mirror::MirrorPhase,
    registry::{KeyRecord, Registry, Revocation},
};
use cairn_insight::{
    AuthorityFacts, CertificateList, CertifiedKey, ClusterFacts, FullPrefix, MemberFacts, MigrationFacts,
    diagnosis::{CERTIFICATE_DAYS_MIN, ENDED_DAYS_MAX},
};
use std::{collections::BTreeMap, sync::atomic::Ordering};

const ENDING_CERTIFICATES_MAX: usize = 64;
const FULL_PREFIXES_MAX: usize = 8;
const FULL_PERCENT_MIN: u128 = 90;
const DAY_S: i64 = 86_400;

impl Member {
    pub fn certificate_list(&self) -> CertificateList {
        let shared = &self.shared;
        let registry = shared.cluster.registry();
        let keys = registry.keys.iter().map(|(id, record)| certified_key(shared, id, record));
        CertificateList { authority: authority_facts(shared, &registry), keys: keys.collect() }
    }

    pub fn authority_facts(&self) -> Option<AuthorityFacts> {
        authority_facts(&self.shared, &self.registry())
    }
}

pub(crate) fn add_to_cluster(shared: &SharedState, facts: &mut ClusterFacts) {
    let registry = shared.cluster.registry();
    let mirror = shared.cluster.view().mirror;
    facts.settings =
        registry.settings.iter().map(|(name, value)| (printable(name), escaped(value))).collect();
    facts.authority = authority_facts(shared, &registry);
    facts.ending_certificates = ending_certificates(shared, &registry);
    facts.migration = (mirror.phase() != MirrorPhase::Unused).then(|| MigrationFacts {
        source_cluster_id: format!("{:x}", mirror.source),
        is_closed: mirror.is_active(),
        has_own_users: registry.mirrored_users.is_some(),
    });
    let limits = shared.limits.list(shared.clock.now_ns());
    facts.full_prefixes = limits.iter().filter_map(full_prefix).take(FULL_PREFIXES_MAX).collect();
}

/// The caller has read the applied index before, so that index is not newer than the version here.
pub(super) fn add_to_member(shared: &SharedState, facts: &mut MemberFacts) {
    facts.registry_version = Some(shared.cluster.registry().version);
    facts.registry_index = shared.cluster.registry_index.load(Ordering::Acquire);
    let settings = shared.cluster.settings.current();
    for setting in ClusterSetting::all() {
        if let Some(value) = settings.report(setting) {
            facts.settings.insert(setting.name().to_owned(), value);
        }
    }
    let own = ClusterSetting::names().filter(|name| shared.options.own_settings.contains(name));
    facts.own_settings = own.map(str::to_owned).collect();
}

fn escaped(value: &str) -> String {
    cairn_common::syntax::escape_bytes(value.as_bytes())
}

fn authority_facts(shared: &SharedState, registry: &Registry) -> Option<AuthorityFacts> {
    let authority = registry.authority.as_ref()?;
    let mut facts = AuthorityFacts {
        id: authority.id.clone(),
        admits_unrecorded: authority.admits_unrecorded,
        ..Default::default()
    };
    facts.dropped_ids.clone_from(&authority.dropped);
    facts.aborted_ids.clone_from(&authority.aborted);
    facts.is_exposed = authority.has_lost_holder || has_signed_for_departed_machine(registry, &authority.id);
    if let Some(next) = &authority.next {
        let done = if next.is_aborting {
            &next.returned
        } else if next.is_signing {
            &next.switched
        } else {
            &next.holders
        };
        let cluster = shared.cluster.view();
        let waiting = cluster.members.iter().filter(|member| !done.contains(&member.id));
        facts.waiting_for = waiting.map(|member| printable(shared.label_of(member.id))).collect();
        facts.next_id.clone_from(&next.id);
        facts.needs_restarts = next.cross_certificate.is_empty();
        facts.is_aborting = next.is_aborting;
        facts.is_next_exposed = next.has_lost_holder || has_signed_for_departed_machine(registry, &next.id);
        // Whoever had the key of the next CA also had the key of the present one.
        facts.is_exposed |= facts.is_next_exposed;
    }
    Some(facts)
}

/// The records of keys also show a machine that left under 0.3.0, or that a recovery has left behind.
fn has_signed_for_departed_machine(registry: &Registry, authority_id: &str) -> bool {
    let has_left =
        |key: &KeyRecord| matches!(key.revocation(), Revocation::MemberRemoved | Revocation::Refounded);
    registry.keys.values().any(|key| key.authority == authority_id && has_left(key))
}

fn certified_key(shared: &SharedState, id: &str, record: &KeyRecord) -> CertifiedKey {
    let is_of_member = shared.cluster.view().members.get(record.member_id).is_some();
    let revocation = match record.revocation() {
        _ if !record.is_revoked() => "",
        Revocation::UserDeleted => "user deleted",
        Revocation::MemberRemoved => "member removed",
        Revocation::Refounded => "cluster replaced",
        _ => "revoked",
    };
    CertifiedKey {
        id: printable(id),
        name: printable(&record.name),
        machine: if is_of_member {
            printable(shared.label_of(record.member_id))
        } else {
            printable(&record.machine)
        },
        authority_id: printable(record.signer()),
        successor_id: printable(record.successor().unwrap_or_default()),
        not_after_s: record.not_after_s,
        revocation: revocation.to_owned(),
    }
}

fn ending_certificates(shared: &SharedState, registry: &Registry) -> Vec<CertifiedKey> {
    let dropped = registry.authority.as_ref().map_or(&[][..], |authority| &authority.dropped);
    let mut last = BTreeMap::<&str, (&String, &KeyRecord)>::new();
    for (id, record) in &registry.keys {
        let is_usable = record.is_of_client() && !dropped.contains(&record.authority);
        if is_usable
            && last.get(&*record.name).is_none_or(|(_, known)| known.not_after_s < record.not_after_s)
        {
            last.insert(&record.name, (id, record));
        }
    }
    let now_s = jiff::Timestamp::now().as_second();
    let near = now_s - ENDED_DAYS_MAX * DAY_S..now_s + CERTIFICATE_DAYS_MIN * DAY_S;
    let mut ending =
        Vec::from_iter(last.into_values().filter(|(_, record)| near.contains(&record.not_after_s)));
    ending.sort_by_key(|(_, record)| record.not_after_s);
    ending.truncate(ENDING_CERTIFICATES_MAX);
    ending.into_iter().map(|(id, record)| certified_key(shared, id, record)).collect()
}

fn full_prefix(status: &LimitStatus) -> Option<FullPrefix> {
    let limit = &status.limit;
    if !limit.subject.is_prefix() || limit.only_reports || status.is_counting {
        return None;
    }
    let usages = [(true, status.count, limit.count_max), (false, status.bytes, limit.bytes_max)];
    let is_full =
        |used: u64, max: u64| max > 0 && u128::from(used) * 100 >= u128::from(max) * FULL_PERCENT_MIN;
    let (is_of_keys, used, max) = usages.into_iter().find(|(_, used, max)| is_full(*used, *max))?;
    Some(FullPrefix { prefix: printable(&limit.subject.name), is_of_keys, used, max })
}

// SPDX-License-Identifier: Apache-2.0
//! `migrate verify`: compares two clusters.
//!
//! Owns      the order of the comparisons, and the message for a difference.
//! Holds     1. keys are read only if the hashes do not show that they are equal;
//!           2. the output names whatever was not compared.
//! Never     writes, or prints a value: it may be a secret.

use super::{
    copy, fence,
    live::report_skipped,
    sides::{ClusterPair, at_source, at_target},
    target::TargetCluster,
};
use crate::{
    commands::Invocation,
    connect::{Client, FIRST_KEY},
    failure::{Failure, FailureCode, Outcome},
    json::Object,
    pairs::{PairPager, everything},
    report::EventReporter,
    source,
    text::quoted,
};
use cairn_core::mirror::{MirrorPhase, UsersStep};
use cairn_proto::{etcdserverpb as pb, mvccpb::KeyValue};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

/// What one cluster says about itself.
struct ClusterSummary {
    revision: i64,
    /// The hash and the compact revision. Old versions of etcd do not hash at the compact revision.
    hash: Option<(u32, i64)>,
    /// Leases, users and roles, each described in words.
    facts: BTreeMap<String, String>,
}

struct DifferenceReport {
    report: EventReporter,
    count: i64,
    named_max: i64,
}

pub(super) async fn verify(call: Invocation) -> Outcome {
    let requested = call.values.number("rev");
    let named_max = call.values.number("limit");
    if requested < 0 || named_max < 0 {
        return Err(Failure::arguments("--rev and --limit cannot be negative"));
    }
    let mut found = DifferenceReport { report: EventReporter::new(&call.values)?, count: 0, named_max };
    let (source, target) = ClusterPair::new(&call).await?.connect().await?;
    let (from, to) =
        tokio::join!(ClusterSummary::read(&source, requested), ClusterSummary::read(&target, requested));
    let mut from = from.map_err(at_source)?;
    let mut to = to.map_err(at_target)?;
    if from.revision != to.revision {
        found.add("revision", &both(from.revision, to.revision))?;
    }
    // Hashes with different compact revisions cover different changes (HASH-17).
    let same_hash = match (from.hash, to.hash) {
        (Some((from_hash, from_compacted)), Some((to_hash, to_compacted)))
            if from_compacted == to_compacted =>
        {
            Some(from_hash == to_hash)
        }
        _ => None,
    };
    if same_hash != Some(true) {
        let mut source_pairs = PairPager::new(&source, everything(from.revision));
        let mut target_pairs = PairPager::new(&target, everything(to.revision));
        while let Some(pairs) = source_pairs.next_difference(&mut target_pairs).await? {
            found.key(&pairs)?;
        }
    }
    if same_hash == Some(false) && found.count == 0 {
        found.add("history", "the keys are equal, but the hashes of their past are not")?;
    }
    let keys = if same_hash.is_some() {
        "keys and history (by HashKV)"
    } else {
        "keys (one by one, without their history)"
    };
    if requested != 0 {
        report_skipped(&found.report, "leases, users, roles and alarms", "they have no revisions")?;
        return found.end(from.revision, keys);
    }
    let mut compared = compare_facts(&call, &mut found, [&source, &target], [&mut from, &mut to]).await?;
    found.alarms(&source, &target).await?;
    compared.push("alarms");
    if found.count == 0 {
        found.report.event(
            "compared",
            Object::new(),
            &format!("no difference in {}", compared.join(", ")),
        )?;
    }
    found.end(from.revision, &format!("{keys}, leases, users and roles"))
}

/// Compares leases, users and roles, and then passwords and authentication. Returns which of these two it could.
async fn compare_facts(
    call: &Invocation,
    found: &mut DifferenceReport,
    [source, target]: [&Client; 2],
    [from, to]: [&mut ClusterSummary; 2],
) -> Outcome<Vec<&'static str>> {
    let mut compared = Vec::new();
    let work_dir = (!call.values.switch("skip-passwords")).then(|| Path::new(call.values.text("work-dir")));
    let users = match work_dir {
        _ if !from.has_users() && !to.has_users() => Ok(None),
        Some(dir) => stored_users(source, target, dir).await.map(Some).map_err(|failure| failure.text),
        None => Err("--skip-passwords is given".to_owned()),
    };
    if let Ok(Some([at_source, at_target])) = &users {
        from.facts.insert(AUTHENTICATION.into(), auth_words(at_source.enabled, at_source.revision));
        to.facts.insert(AUTHENTICATION.into(), auth_words(at_target.enabled, at_target.revision));
    }
    let has_own_users = to.has_users() && has_own_users(target).await;
    if has_own_users {
        from.facts.remove(AUTHENTICATION);
        to.facts.retain(|what, _| what.starts_with("lease ") || from.facts.contains_key(what));
    }
    found.facts(&from.facts, &to.facts)?;
    match &users {
        Ok(users) => {
            users.iter().try_for_each(|users| found.passwords(users))?;
            compared.push("passwords");
        }
        Err(reason) => report_skipped(&found.report, "passwords", reason)?,
    }
    if has_own_users {
        let what = "authentication, and users and roles that the source lacks";
        report_skipped(&found.report, what, "the target had its own before the migration")?;
        return Ok(compared);
    }
    // Without users, authentication is off.
    if users.is_ok() || [&from, &to].iter().all(|side| side.facts.contains_key(AUTHENTICATION)) {
        compared.push(AUTHENTICATION);
    } else {
        report_skipped(&found.report, AUTHENTICATION, "etcd 3.4 tells its state only in a snapshot")?;
    }
    Ok(compared)
}

async fn has_own_users(target: &Client) -> bool {
    let migration = target.facts().await.ok().and_then(|facts| facts.migration);
    migration.is_some_and(|migration| migration.has_own_users)
}

/// Returns the users of both sides as their snapshots have them: no request returns the hash of a password.
async fn stored_users(source: &Client, target: &Client, dir: &Path) -> Outcome<[UsersStep; 2]> {
    // The target comes first, because a half-copied mirror refuses at once.
    let at_target = copy::users(target, dir).await.map_err(at_target)?;
    Ok([copy::users(source, dir).await.map_err(at_source)?, at_target])
}

fn auth_words(enabled: bool, revision: u64) -> String {
    format!("{} with revision {revision}", if enabled { "on" } else { "off" })
}

/// Returns the source's alarms without the fence of a cut-over, and whether there is such a fence.
async fn source_alarms(source: &Client, target: &Client) -> Outcome<(Vec<pb::AlarmMember>, bool)> {
    let mut alarms = fence::alarms(source).await?;
    let count = alarms.len();
    let id = source.now().await?.cluster_id;
    // At a source that is Cairn, and from the first release of this program, a fence names the lowest member.
    // A target that does not report its status is no mirror.
    let is_cut_over = count > 0
        && TargetCluster::new(target.clone()).await.is_ok_and(|target| {
            target.mirror_status.mirror.phase() == MirrorPhase::Open
                && target.mirror_status.mirror.source == id
        });
    let is_marked = alarms.iter().any(|alarm| fence::is_fence_id(alarm.member_id));
    let lowest = if is_cut_over && !is_marked { Some(fence::lowest_member_id(source).await?) } else { None };
    alarms.retain(|alarm| {
        let names_fence = fence::is_fence_id(alarm.member_id) || Some(alarm.member_id) == lowest;
        alarm.alarm() != pb::AlarmType::Corrupt || !names_fence
    });
    let fenced = alarms.len() < count;
    Ok((alarms, fenced))
}

impl ClusterSummary {
    fn has_users(&self) -> bool {
        self.facts.keys().any(|what| what.starts_with("user "))
    }

    async fn read(client: &Client, requested: i64) -> Outcome<ClusterSummary> {
        let now = client.read_at(FIRST_KEY, requested).await?.revision;
        let hash = source::readable_hash(client, requested).await?;
        let (revision, facts) =
            if requested == 0 { (now, facts(client).await?) } else { (requested, BTreeMap::new()) };
        Ok(ClusterSummary { revision, hash, facts })
    }
}

const AUTHENTICATION: &str = "authentication";

async fn facts(client: &Client) -> Outcome<BTreeMap<String, String>> {
    let mut facts = BTreeMap::new();
    for (id, ttl_s) in source::lease_ttls(client, source::lease_ids(client).await?).await? {
        facts.insert(format!("lease {id:016x}"), format!("TTL {ttl_s} s"));
    }
    if let Some((enabled, revision)) = source::auth_state(client).await? {
        facts.insert(AUTHENTICATION.into(), auth_words(enabled, revision));
    }
    let mut auth = client.auth();
    for name in client.soon(auth.user_list(pb::AuthUserListRequest {})).await?.users {
        let user = client.soon(auth.user_get(pb::AuthUserGetRequest { name: name.clone() })).await?;
        facts.insert(format!("user {name:?}"), format!("roles {:?}", user.roles));
    }
    for name in client.soon(auth.role_list(pb::AuthRoleListRequest {})).await?.roles {
        let role = client.soon(auth.role_get(pb::AuthRoleGetRequest { role: name.clone() })).await?;
        // The role root may do everything, and versions of etcd describe that differently.
        let listed = if name == "root" { &[] } else { role.perm.as_slice() };
        let rights = listed.iter().map(|right| {
            format!(
                "{} {} to {}",
                right.perm_type().as_str_name(),
                quoted(&right.key),
                quoted(&right.range_end)
            )
        });
        facts.insert(format!("role {name:?}"), format!("[{}]", rights.collect::<Vec<_>>().join(", ")));
    }
    Ok(facts)
}

fn both(from: impl std::fmt::Display, to: impl std::fmt::Display) -> String {
    format!("{from} at the source, {to} at the target")
}

fn only(at_source: bool) -> &'static str {
    if at_source { "only at the source" } else { "only at the target" }
}

impl DifferenceReport {
    fn add(&mut self, what: &str, how: &str) -> Outcome {
        self.count += 1;
        if self.count > self.named_max {
            return Ok(());
        }
        self.report.event("difference", Object::new().optional("what", what), &format!("{what}: {how}"))
    }

    fn key(&mut self, pairs: &[Option<KeyValue>; 2]) -> Outcome {
        let what = format!("key {}", quoted(pairs.iter().flatten().next().map_or(&[], |pair| &pair.key)));
        let [Some(from), Some(to)] = pairs else { return self.add(&what, only(pairs[0].is_some())) };
        let numbers = [
            ("mod revision", from.mod_revision, to.mod_revision),
            ("create revision", from.create_revision, to.create_revision),
            ("version", from.version, to.version),
            ("lease", from.lease, to.lease),
        ];
        let numbers =
            numbers.iter().filter(|(_, a, b)| a != b).map(|(name, a, b)| format!("{name} {}", both(a, b)));
        let value = (from.value != to.value).then(|| "the values differ".to_owned());
        self.add(&what, &value.into_iter().chain(numbers).collect::<Vec<_>>().join("; "))
    }

    fn facts(&mut self, from: &BTreeMap<String, String>, to: &BTreeMap<String, String>) -> Outcome {
        for what in from.keys().chain(to.keys()).collect::<BTreeSet<_>>() {
            match (from.get(what), to.get(what)) {
                (Some(from), Some(to)) if from == to => {}
                (Some(from), Some(to)) => self.add(what, &both(from, to))?,
                // etcd 3.4 does not tell.
                _ if what == AUTHENTICATION => {}
                (from, _) => self.add(what, only(from.is_some()))?,
            }
        }
        Ok(())
    }

    /// A hash has a random salt. So two hashes are equal only if one is a copy of the other.
    fn passwords(&mut self, [from, to]: &[UsersStep; 2]) -> Outcome {
        let others: BTreeMap<_, _> = to.users.iter().map(|user| (&user.name, &user.password)).collect();
        for user in &from.users {
            if others.get(&user.name).is_some_and(|password| **password != user.password) {
                let what = format!("user {:?}", String::from_utf8_lossy(&user.name));
                self.add(&what, "the passwords differ, or were set separately")?;
            }
        }
        Ok(())
    }

    /// Compares the kinds of alarms. The members that they name differ between clusters.
    async fn alarms(&mut self, source: &Client, target: &Client) -> Outcome {
        let (from, fenced) = source_alarms(source, target).await.map_err(at_source)?;
        if fenced {
            self.report.event(
                "fenced",
                Object::new(),
                "the source has the fence of a cut-over, which is no difference",
            )?;
        }
        let to = fence::alarms(target).await.map_err(at_target)?;
        let [from, to] = [from, to]
            .map(|alarms| alarms.iter().map(|alarm| alarm.alarm().as_str_name()).collect::<BTreeSet<_>>());
        for kind in from.symmetric_difference(&to) {
            self.add(&format!("alarm {kind}"), only(from.contains(kind)))?;
        }
        Ok(())
    }

    fn end(&self, revision: i64, compared: &str) -> Outcome {
        let fields = Object::new().field("revision", revision).field("differences", self.count);
        if self.count == 0 {
            return self.report.event("same", fields, &format!("same at revision {revision}: {compared}"));
        }
        let more = if self.count > self.named_max { "; --limit names more" } else { "" };
        self.report.event("different", fields, &format!("differences: {}{more}", self.count))?;
        Err(Failure::new(FailureCode::Different, ""))
    }
}

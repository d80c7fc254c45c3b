// SPDX-License-Identifier: Apache-2.0
//! `migrate verify`: compares two clusters.
//!
//! Owns      the order of the comparisons, and the words for a difference.
//! Holds     keys are read only if the hashes do not show that they are equal.
//! Never     writes, or prints a value: it may be a secret.

use super::sides::{Sides, at_source, at_target};
use crate::{
    commands::Call,
    connect::{Client, FIRST_KEY},
    failure::{Code, Failure, Outcome},
    json::Object,
    pairs::{Pairs, everything},
    report::Report,
    source,
    text::quoted,
};
use cairn_proto::{errors, etcdserverpb as pb, mvccpb::KeyValue};
use std::collections::{BTreeMap, BTreeSet};

/// What one cluster says about itself.
struct Side {
    revision: i64,
    /// The hash and the compact revision. Old versions of etcd do not hash at the compact revision.
    hash: Option<(u32, i64)>,
    /// Leases, users and roles, each described in words.
    facts: BTreeMap<String, String>,
}

struct Differences {
    report: Report,
    count: i64,
    named_max: i64,
}

pub async fn verify(call: Call) -> Outcome {
    let (asked, named_max) = (call.values.number("rev"), call.values.number("limit"));
    if asked < 0 || named_max < 0 {
        return Err(Failure::arguments("--rev and --limit cannot be negative"));
    }
    let mut found = Differences { report: Report::new(&call.values)?, count: 0, named_max };
    let (source, target) = Sides::new(&call)?.connect().await?;
    let (from, to) = tokio::join!(Side::of(&source, asked), Side::of(&target, asked));
    let (from, to) = (from.map_err(at_source)?, to.map_err(at_target)?);
    if from.revision != to.revision {
        found.add("revision", &both(from.revision, to.revision))?;
    }
    // Hashes with different compact revisions cover different changes (HASH-17).
    let same_hash = from.hash.zip(to.hash).filter(|(a, b)| a.1 == b.1).map(|(a, b)| a.0 == b.0);
    if same_hash != Some(true) {
        let mut pairs =
            (Pairs::new(&source, everything(from.revision)), Pairs::new(&target, everything(to.revision)));
        while let Some(pairs) = pairs.0.next_difference(&mut pairs.1).await? {
            found.key(&pairs)?;
        }
    }
    if same_hash == Some(false) && found.count == 0 {
        found.add("history", "the keys are equal, but the hashes of their past are not")?;
    }
    found.facts(&from.facts, &to.facts)?;
    let keys = if same_hash.is_some() {
        "keys and history (by HashKV)"
    } else {
        "keys (one by one, without their history)"
    };
    found.end(from.revision, &format!("{keys}{}", if asked == 0 { ", leases, users and roles" } else { "" }))
}

impl Side {
    async fn of(client: &Client, asked: i64) -> Outcome<Side> {
        let now = client.read_at(FIRST_KEY, asked).await?.revision;
        let hash = match source::hash(client, asked).await {
            Ok(answer) => Some((answer.hash, answer.compact_revision.max(0))),
            Err(failure) if failure.is(errors::COMPACTED) => None,
            Err(failure) => return Err(failure),
        };
        let (revision, facts) =
            if asked == 0 { (now, facts(client).await?) } else { (asked, BTreeMap::new()) };
        Ok(Side { revision, hash, facts })
    }
}

const AUTHENTICATION: &str = "authentication";

async fn facts(client: &Client) -> Outcome<BTreeMap<String, String>> {
    let mut facts = BTreeMap::new();
    for (id, ttl_s) in source::lease_ttls(client, source::lease_ids(client).await?).await? {
        facts.insert(format!("lease {id:016x}"), format!("TTL {ttl_s} s"));
    }
    if let Some((enabled, revision)) = source::auth_state(client).await? {
        facts.insert(
            AUTHENTICATION.into(),
            format!("{} with revision {revision}", if enabled { "on" } else { "off" }),
        );
    }
    let mut auth = client.auth();
    for name in client.soon(auth.user_list(pb::AuthUserListRequest {})).await?.users {
        let user = client.soon(auth.user_get(pb::AuthUserGetRequest { name: name.clone() })).await?;
        facts.insert(format!("user {name:?}"), format!("roles {:?}", user.roles));
    }
    for name in client.soon(auth.role_list(pb::AuthRoleListRequest {})).await?.roles {
        let role = client.soon(auth.role_get(pb::AuthRoleGetRequest { role: name.clone() })).await?;
        // The role root may do everything, and versions of etcd describe that differently.
        let rights = role.perm.iter().filter(|_| name != "root").map(|right| {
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

impl Differences {
    fn add(&mut self, what: &str, how: &str) -> Outcome {
        self.count += 1;
        if self.count > self.named_max {
            return Ok(());
        }
        self.report.event("difference", Object::new().text("what", what), &format!("{what}: {how}"))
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

    fn end(&self, revision: i64, compared: &str) -> Outcome {
        let fields = Object::new().raw("revision", revision).raw("differences", self.count);
        if self.count == 0 {
            return self.report.event("same", fields, &format!("same at revision {revision}: {compared}"));
        }
        let more = if self.count > self.named_max { "; --limit names more" } else { "" };
        self.report.event("different", fields, &format!("differences: {}{more}", self.count))?;
        Err(Failure::new(Code::Different, ""))
    }
}

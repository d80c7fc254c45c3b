// SPDX-License-Identifier: Apache-2.0
//! `history` and `diff`: what changed between revisions.
//!
//! Owns      the words for a change.
//! Holds     both print as they read, and use only etcd's API.
//! Never     waits for a change that has not happened yet.

use super::{Call, Command, Run, end_of_prefix};
use crate::{
    failure::{Failure, Outcome},
    json::Object,
    pairs::{Pairs, everything},
    print::{self, Colour, Printer, paint},
    report::{JSON, Report},
    source::{Changes, compaction_between},
};
use cairn_proto::{etcdserverpb::RangeRequest, mvccpb::KeyValue};

pub const HISTORY: Command = Command {
    name: "history",
    arguments: "<key>",
    about: "Shows each revision of a key since the last compaction, and what changed",
    flags: &[JSON],
    run: Run::Leaf(|call| Box::pin(history(call))),
};

pub const DIFF: Command = Command {
    name: "diff",
    arguments: "<revision> <revision> [prefix]",
    about: "Shows the keys that differ between two revisions; 0 is the current one",
    flags: &[JSON],
    run: Run::Leaf(|call| Box::pin(diff(call))),
};

/// How many bytes of changes are read at a time.
const CHANGES_BYTES: usize = 1 << 20;

/// A key before and after a change.
struct Changed<'a> {
    word: &'static str,
    before: Option<&'a KeyValue>,
    after: Option<&'a KeyValue>,
}

impl<'a> Changed<'a> {
    fn of(before: Option<&'a KeyValue>, after: Option<&'a KeyValue>) -> Changed<'a> {
        let word = match (before, after) {
            (None, _) => "created",
            (_, None) => "deleted",
            _ => "changed",
        };
        Changed { word, before, after }
    }

    fn json(&self, head: Object) -> String {
        head.text("change", self.word)
            .object("prev_kv", self.before.map(print::pair))
            .object("kv", self.after.map(print::pair))
            .end()
    }

    fn word(&self) -> String {
        let colour = match (self.before, self.after) {
            (None, _) => Colour::Green,
            (_, None) => Colour::Red,
            _ => Colour::Yellow,
        };
        paint(colour, &format!("{:7}", self.word))
    }

    fn details(&self, printer: &Printer) -> String {
        let both = |show: &dyn Fn(&KeyValue) -> String| {
            let mut shown: Vec<String> = self.before.into_iter().chain(self.after).map(show).collect();
            shown.dedup();
            shown.join(" -> ")
        };
        let values = both(&|pair| printer.shown(&pair.value));
        match both(&|pair| if pair.lease == 0 { "none".into() } else { format!("{:016x}", pair.lease) })
            .as_str()
        {
            "none" => values,
            leases => format!("{values}, lease {leases}"),
        }
    }
}

async fn history(call: Call) -> Outcome {
    let [key] = call.arguments.as_slice() else { return Err(Failure::arguments("history needs one key")) };
    let (json, client) = (Report::new(&call.values)?.json, call.client().await?);
    let key = crate::raw::bytes(key);
    let at = |revision| RangeRequest { key: key.clone().into(), revision, ..Default::default() };
    let newest = client.soon(client.kv().range(at(0))).await?;
    let now = newest.header.unwrap_or_default().revision;
    let show = |revision: i64, changed: Changed<'_>| match json {
        true => print::line(changed.json(Object::new().raw("revision", revision))),
        false => print::line(format!(
            "{revision:>width$}  {}  {}",
            changed.word(),
            changed.details(&call.printer),
            width = now.to_string().len()
        )),
    };
    let mut revision = compaction_between(&client, &key, 1, now).await?.unwrap_or(1);
    let mut before = client.soon(client.kv().range(at(revision))).await?.kvs.pop();
    if let Some(oldest) = &before {
        show(oldest.mod_revision, Changed { word: "oldest", before: None, after: Some(oldest) })?;
    }
    // Nothing tells when a missing key changed last. Only a watch of all keys is sure to reach a known revision.
    let (watched, last) =
        newest.kvs.first().map_or((everything(revision), now), |pair| (at(revision), pair.mod_revision));
    let mut changes = Changes::after(&client, watched).await?;
    while revision < last {
        for change in changes.next(CHANGES_BYTES).await? {
            revision = change.kv.mod_revision;
            if change.kv.key == key {
                let after = (!change.delete).then_some(change.kv);
                show(revision, Changed::of(before.as_ref(), after.as_ref()))?;
                before = after;
            }
        }
    }
    Ok(())
}

async fn diff(call: Call) -> Outcome {
    let revision = |n: usize| call.arguments.get(n)?.parse::<i64>().ok().filter(|revision| *revision >= 0);
    let (Some(first), Some(second), ..=3) = (revision(0), revision(1), call.arguments.len()) else {
        return Err(Failure::arguments("diff needs two revisions, and takes a prefix"));
    };
    let (json, client) = (Report::new(&call.values)?.json, call.client().await?);
    let request = |revision| match call.arguments.get(2).filter(|prefix| !prefix.is_empty()) {
        Some(prefix) => RangeRequest {
            key: crate::raw::bytes(prefix).into(),
            range_end: end_of_prefix(&crate::raw::bytes(prefix)).into(),
            revision,
            ..Default::default()
        },
        None => everything(revision),
    };
    let [mut first, mut second] = [first, second].map(|revision| Pairs::new(&client, request(revision)));
    while let Some([before, after]) = first.next_difference(&mut second).await? {
        let changed = Changed::of(before.as_ref(), after.as_ref());
        let key = call.printer.shown(changed.before.or(changed.after).map_or(&[], |pair| &pair.key));
        print::line(if json {
            changed.json(Object::new())
        } else {
            format!("{}  {key}  {}", changed.word(), changed.details(&call.printer))
        })?;
    }
    Ok(())
}

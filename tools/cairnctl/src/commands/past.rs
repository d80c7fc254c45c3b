// SPDX-License-Identifier: Apache-2.0
//! `history` and `diff`: what changed between revisions.
//!
//! Owns      the words for a change.
//! Holds     both use only etcd's API, and a pipe gets every change whole, as it is read.
//! Never     waits for a change that has not happened yet.

use super::{CommandAction, CommandSpec, Invocation, end_of_prefix};
use crate::{
    failure::{Failure, Outcome},
    flags::{FlagSpec, switch},
    json::Object,
    pairs::{PairPager, everything},
    print::{self, COLUMNS, Colour, Printer, paint},
    report::{EventReporter, JSON},
    source::{ChangeWatcher, compaction_between},
    text::size,
};
use cairn_proto::{etcdserverpb::RangeRequest, mvccpb::KeyValue};
use std::collections::VecDeque;

const FULL: FlagSpec = switch("full", "Show everything also on a terminal");

pub const HISTORY: CommandSpec = CommandSpec {
    name: "history",
    arguments: "<key>",
    about: "Shows each revision of a key since the last compaction, and what changed",
    flags: &[JSON, FULL],
    run: CommandAction::Leaf(|call| Box::pin(history(call))),
};

pub const DIFF: CommandSpec = CommandSpec {
    name: "diff",
    arguments: "<revision> <revision> [prefix]",
    about: "Shows the keys that differ between two revisions; 0 is the current one",
    flags: &[JSON, FULL],
    run: CommandAction::Leaf(|call| Box::pin(diff(call))),
};

/// How many bytes of changes are read at a time.
const CHANGES_BYTES: usize = 1 << 20;

/// How many changes of a history a terminal gets.
const PRINTED_CHANGES_MAX: usize = 100;
/// The columns that a shortened value gets at least.
const VALUE_COLUMNS_MIN: usize = 20;
/// The columns of the word for a change, with the gaps beside it.
const WORD_COLUMNS: usize = 11;
/// How many equal bytes an excerpt has before the first difference.
const LEAD_BYTES: usize = 4;

/// A key before and after a change.
struct KeyChange<'a> {
    word: &'static str,
    before: Option<&'a KeyValue>,
    after: Option<&'a KeyValue>,
}

impl<'a> KeyChange<'a> {
    fn new(before: Option<&'a KeyValue>, after: Option<&'a KeyValue>) -> KeyChange<'a> {
        let word = match (before, after) {
            (None, _) => "created",
            (_, None) => "deleted",
            _ => "changed",
        };
        KeyChange { word, before, after }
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

    /// Shows the values and the leases. With `columns`, long values are shortened to fit.
    fn details(&self, printer: &Printer, columns: Option<usize>) -> String {
        let both = |show: &dyn Fn(&KeyValue) -> String| {
            let mut values: Vec<String> = self.before.into_iter().chain(self.after).map(show).collect();
            values.dedup();
            values.join(" -> ")
        };
        let leases =
            both(&|pair| if pair.lease == 0 { "none".into() } else { format!("{:016x}", pair.lease) });
        let leases = if leases == "none" { String::new() } else { format!(", lease {leases}") };
        let values = both(&|pair| printer.display(&pair.value));
        let columns = columns.map(|columns| columns.saturating_sub(leases.len()));
        let Some(columns) = columns.filter(|columns| values.chars().count() > *columns) else {
            return values + &leases;
        };
        let (from, columns) = match self.before.zip(self.after).filter(|(old, new)| old.value != new.value) {
            Some((old, new)) => {
                let equal = old.value.iter().zip(&new.value).take_while(|(old, new)| old == new).count();
                (equal.saturating_sub(LEAD_BYTES), columns.saturating_sub(" -> ".len()) / 2)
            }
            None => (0, columns),
        };
        both(&|pair| excerpt(printer, &pair.value, from, columns.max(VALUE_COLUMNS_MIN))) + &leases
    }
}

/// Shows a value that fits. Of a longer one it shows the size, and as much as fits from the byte `from` on.
fn excerpt(printer: &Printer, value: &[u8], from: usize, columns: usize) -> String {
    let fits = |text: &String| text.chars().count() <= columns;
    let part = |end: usize| {
        let dots = |cut: bool| if cut { "…" } else { "" };
        let (values, bytes) = (printer.display(&value[from..end]), size(value.len() as u64));
        format!("{}{values}{} ({bytes})", dots(from > 0), dots(end < value.len()))
    };
    let whole = (value.len() <= columns).then(|| printer.display(value));
    let parts = (from..=value.len().min(from + columns)).rev().map(part);
    whole.into_iter().chain(parts).find(fits).unwrap_or_else(|| part(from))
}

/// Returns the width that a line may have, if the output is shortened for a terminal.
fn line_columns(call: &Invocation) -> Option<usize> {
    let shortens = print::is_for_a_person(&call.values) && !call.values.switch("full");
    shortens.then_some(COLUMNS)
}

async fn history(call: Invocation) -> Outcome {
    let [key] = call.arguments.as_slice() else { return Err(Failure::arguments("history needs one key")) };
    let (json, client) = (EventReporter::new(&call.values)?.json, call.client().await?);
    let key = crate::raw::bytes(key);
    let at = |revision| RangeRequest { key: key.clone().into(), revision, ..Default::default() };
    let newest = client.soon(client.kv().range(at(0))).await?;
    let now = newest.header.unwrap_or_default().revision;
    let (width, columns) = (now.to_string().len(), line_columns(&call));
    let (mut newest_lines, mut left_out) = (VecDeque::new(), 0);
    let mut show = |revision: i64, changed: KeyChange<'_>| {
        if json {
            return print::line(changed.json(Object::new().raw("revision", revision)));
        }
        let details = changed.details(&call.printer, columns.map(|all| all - width - WORD_COLUMNS));
        let line = format!("{revision:>width$}  {}  {details}", changed.word());
        if columns.is_none() {
            return print::line(line);
        }
        if newest_lines.len() == PRINTED_CHANGES_MAX {
            newest_lines.pop_front();
            left_out += 1;
        }
        newest_lines.push_back(line);
        Ok(())
    };
    let mut revision = compaction_between(&client, &key, 1, now).await?.unwrap_or(1);
    let mut before = client.soon(client.kv().range(at(revision))).await?.kvs.pop();
    if let Some(oldest) = &before {
        show(oldest.mod_revision, KeyChange { word: "oldest", before: None, after: Some(oldest) })?;
    }
    // Nothing tells when a missing key changed last. Only a watch of all keys is sure to reach a known revision.
    let (watched, last) =
        newest.kvs.first().map_or((everything(revision), now), |pair| (at(revision), pair.mod_revision));
    let mut changes = ChangeWatcher::after(&client, watched).await?;
    while revision < last {
        for change in changes.next(CHANGES_BYTES).await? {
            revision = change.kv.mod_revision;
            if change.kv.key == key {
                let after = (!change.delete).then_some(change.kv);
                show(revision, KeyChange::new(before.as_ref(), after.as_ref()))?;
                before = after;
            }
        }
    }
    newest_lines.iter().try_for_each(print::line)?;
    if left_out > 0 {
        print::line(format!("{left_out} earlier changes are left out: --full shows them"))?;
    }
    Ok(())
}

async fn diff(call: Invocation) -> Outcome {
    let revision = |n: usize| call.arguments.get(n)?.parse::<i64>().ok().filter(|revision| *revision >= 0);
    let (Some(first), Some(second), ..=3) = (revision(0), revision(1), call.arguments.len()) else {
        return Err(Failure::arguments("diff needs two revisions, and takes a prefix"));
    };
    let (json, client) = (EventReporter::new(&call.values)?.json, call.client().await?);
    let request = |revision| match call.arguments.get(2).filter(|prefix| !prefix.is_empty()) {
        Some(prefix) => RangeRequest {
            key: crate::raw::bytes(prefix).into(),
            range_end: end_of_prefix(&crate::raw::bytes(prefix)).into(),
            revision,
            ..Default::default()
        },
        None => everything(revision),
    };
    let [mut first, mut second] = [first, second].map(|revision| PairPager::new(&client, request(revision)));
    while let Some([before, after]) = first.next_difference(&mut second).await? {
        let changed = KeyChange::new(before.as_ref(), after.as_ref());
        let key = call.printer.display(changed.before.or(changed.after).map_or(&[], |pair| &pair.key));
        print::line(if json {
            changed.json(Object::new())
        } else {
            let columns =
                line_columns(&call).map(|all| all.saturating_sub(key.chars().count() + WORD_COLUMNS));
            format!("{}  {key}  {}", changed.word(), changed.details(&call.printer, columns))
        })?;
    }
    Ok(())
}

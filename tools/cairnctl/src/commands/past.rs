// SPDX-License-Identifier: Apache-2.0
//! `diff`, and how it, `history` and `undo` show the change of a key.
//!
//! Owns      the display of a change.
//! Holds     a pipe gets every change whole, as it is read.
//! Never     needs more than etcd's API, except for a time.

use super::{CommandAction, CommandSpec, Invocation};
use crate::{
    failure::{Failure, Outcome},
    flags::{FlagSpec, switch},
    json::Object,
    moment::{self, AT},
    pairs::{PairPager, everything},
    print::{self, COLUMNS, Colour, Printer, paint},
    report::{EventReporter, JSON},
    text::size,
};
use cairn_backup::moment::Moment;
use cairn_proto::{etcdserverpb::RangeRequest, keys::end_of_prefix, mvccpb::KeyValue};

pub(super) const FULL: FlagSpec = switch("full", "Do not truncate the output on a terminal");

pub(crate) const DIFF: CommandSpec = CommandSpec {
    name: "diff",
    arguments: "<revision or time> <revision or time> [prefix]
       cairnctl diff --at <time> [prefix]",
    about: "Shows the keys that differ between two revisions; 0 is the current one",
    flags: &[AT, JSON, FULL],
    run: CommandAction::Leaf(|call| Box::pin(diff(call))),
};

/// The columns that a shortened value gets at least.
const VALUE_COLUMNS_MIN: usize = 20;
/// The columns of the word for a change, with the gaps beside it.
pub(super) const WORD_COLUMNS: usize = 11;
/// How many equal bytes an excerpt has before the first difference.
const LEAD_BYTES: usize = 4;

/// A key before and after a change.
pub(super) struct KeyChange<'a> {
    pub word: &'static str,
    pub before: Option<&'a KeyValue>,
    pub after: Option<&'a KeyValue>,
}

impl<'a> KeyChange<'a> {
    pub(super) fn new(before: Option<&'a KeyValue>, after: Option<&'a KeyValue>) -> KeyChange<'a> {
        let word = match (before, after) {
            (None, _) => "created",
            (_, None) => "deleted",
            _ => "changed",
        };
        KeyChange { word, before, after }
    }

    pub(super) fn key(&self) -> &'a [u8] {
        self.before.or(self.after).map_or(&[], |pair| &pair.key)
    }

    pub(super) fn json(&self, head: Object) -> Object {
        head.optional("change", self.word)
            .optional("prev_kv", self.before.map(print::pair))
            .optional("kv", self.after.map(print::pair))
    }

    pub(super) fn word(&self) -> String {
        let colour = match (self.before, self.after) {
            (None, _) => Colour::Green,
            (_, None) => Colour::Red,
            _ => Colour::Yellow,
        };
        paint(colour, &format!("{:7}", self.word))
    }

    /// Shows the values and the leases. With `columns`, long values are shortened to fit.
    pub(super) fn details(&self, printer: &Printer, columns: Option<usize>) -> String {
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
        let values = printer.display(&value[from..end]);
        let bytes = size(value.len() as u64);
        format!("{}{values}{} ({bytes})", dots(from > 0), dots(end < value.len()))
    };
    let whole = (value.len() <= columns).then(|| printer.display(value));
    let parts = (from..=value.len().min(from + columns)).rev().map(part);
    whole.into_iter().chain(parts).find(fits).unwrap_or_else(|| part(from))
}

/// Returns the width that a line may have, if the output is shortened for a terminal.
pub(super) fn line_columns(call: &Invocation) -> Option<usize> {
    let shortens = print::is_for_a_person(&call.values) && !call.values.switch("full");
    shortens.then_some(COLUMNS)
}

/// Returns a change with its key, as one line.
pub(super) fn key_line(call: &Invocation, json: bool, changed: &KeyChange<'_>) -> String {
    if json {
        return changed.json(Object::new()).to_string();
    }
    let key = call.printer.display(changed.key());
    let columns = line_columns(call).map(|all| all.saturating_sub(key.chars().count() + WORD_COLUMNS));
    format!("{}  {key}  {}", changed.word(), changed.details(&call.printer, columns))
}

/// Reads a side of a `diff`. `None` is the present.
fn side(argument: &str) -> Outcome<Option<Moment>> {
    if argument.parse() == Ok(0_i64) { Ok(None) } else { moment::parse(argument).map(Some) }
}

async fn diff(call: Invocation) -> Outcome {
    let usage = || Failure::arguments("diff needs two revisions, and takes a prefix");
    let (sides, prefix) = match (moment::of_flag(&call.values, AT.name)?, call.arguments.as_slice()) {
        (Some(at), prefix @ ([] | [_])) => ([Some(at), None], prefix.first()),
        (Some(_), _) => {
            return Err(Failure::arguments("diff --at compares with the present, and takes only a prefix"));
        }
        (None, [first, second, prefix @ ..]) if prefix.len() <= 1 => {
            let [first, second] =
                [first, second].map(|argument| side(argument).map_err(|failure| failure.at(usage())));
            ([first?, second?], prefix.first())
        }
        (None, _) => return Err(usage()),
    };
    let json = EventReporter::new(&call.values)?.json;
    let client = call.client().await?;
    let keys = match prefix.map(|prefix| crate::raw::bytes(prefix)).filter(|prefix| !prefix.is_empty()) {
        Some(prefix) => RangeRequest {
            range_end: end_of_prefix(&prefix).into(),
            key: prefix.into(),
            ..Default::default()
        },
        None => everything(0),
    };
    let pager = async |side: Option<Moment>| -> Outcome<PairPager> {
        let revision = if let Some(moment) = side { moment::revision_of(moment, &client).await? } else { 0 };
        Ok(PairPager::new(&client, RangeRequest { revision, ..keys.clone() }))
    };
    let mut first = pager(sides[0]).await?;
    let mut second = pager(sides[1]).await?;
    while let Some([before, after]) = first.next_difference(&mut second).await? {
        print::line(key_line(&call, json, &KeyChange::new(before.as_ref(), after.as_ref())))?;
    }
    Ok(())
}

// SPDX-License-Identifier: Apache-2.0
//! `history`: the changes of a key or a prefix since the last compaction, with their times.
//!
//! Owns      how the command knows that it has seen the last change, and the lines of a history.
//! Holds     it works with etcd too, there without times. A pipe gets every change whole, as it is read.
//! Never     waits for a change that has not happened yet.

use super::{
    CommandAction, CommandSpec, Invocation, RANGE,
    past::{FULL, KeyChange, WORD_COLUMNS, line_columns},
};
use crate::{
    connect::Client,
    failure::{Failure, Outcome},
    flags::switch,
    json::Object,
    moment::marks_between,
    pairs::everything,
    print, raw,
    report::{EventReporter, JSON},
    source::{ChangeWatcher, compaction_between, in_time},
};
use cairn_backup::moment::{short_time, utc_time, zone_name};
use cairn_insight::{TimeMark, times::second_of};
use cairn_proto::{
    etcdserverpb::{RangeRequest, WatchCreateRequest},
    keys::end_of_prefix,
    mvccpb::event::EventType,
};
use std::{collections::VecDeque, pin::pin, time::Duration};
use tokio::time::interval;

pub(super) const COMMAND: CommandSpec = CommandSpec {
    name: "history",
    arguments: "<key>",
    about: "Shows each revision of a key since the last compaction, and what changed",
    flags: &[RANGE[0], switch("times", "Show timestamps even if the output is not a terminal"), JSON, FULL],
    run: CommandAction::Leaf(|call| Box::pin(history(call))),
};

/// How many bytes of changes are read at a time.
const CHANGES_BYTES: usize = 1 << 20;
/// How many changes of a history a terminal gets.
const PRINTED_CHANGES_MAX: usize = 100;
const TIME_COLUMNS: usize = 19;
/// How often a member is asked whether it has sent all changes of a prefix.
const PROGRESS_EVERY: Duration = Duration::from_millis(20);

struct HistoryPrinter<'c> {
    call: &'c Invocation,
    is_json: bool,
    /// `None` from a server that keeps no times.
    marks: Option<Vec<TimeMark>>,
    shows_times: bool,
    revision_columns: usize,
    /// A terminal gets these at the end.
    newest_lines: VecDeque<String>,
    left_out: usize,
}

async fn history(call: Invocation) -> Outcome {
    let [key] = call.arguments.as_slice() else { return Err(Failure::arguments("history needs one key")) };
    let is_json = EventReporter::new(&call.values)?.json;
    let client = call.client().await?;
    let keys = match (raw::bytes(key), call.values.switch("prefix")) {
        (key, true) if key.is_empty() => everything(0),
        (key, true) => {
            RangeRequest { range_end: end_of_prefix(&key).into(), key: key.into(), ..Default::default() }
        }
        (key, false) => RangeRequest { key: key.into(), ..Default::default() },
    };
    let now = client.read_at(&keys.key, 0).await?.revision;
    let oldest = compaction_between(&client, &keys.key, 1, now).await?.unwrap_or(1);
    // The oldest pair of a key may be older than the compact revision.
    let marks = marks_between(&client, if keys.range_end.is_empty() { 1 } else { oldest }, now).await?;
    if marks.is_none() && call.values.switch("times") {
        return Err(Failure::error("this server is etcd or an older Cairn, and keeps no times"));
    }
    let shows_times =
        marks.is_some() && (call.values.switch("times") || print::is_for_a_person(&call.values));
    let mut printer = HistoryPrinter {
        call: &call,
        is_json,
        marks,
        shows_times,
        revision_columns: now.to_string().len(),
        newest_lines: VecDeque::new(),
        left_out: 0,
    };
    let keys = RangeRequest { revision: oldest, ..keys };
    if keys.range_end.is_empty() {
        of_key(&client, keys, now, &mut printer).await?;
    } else if oldest < now {
        of_prefix(&client, keys, now, &mut printer).await?;
    }
    printer.finish()
}

async fn of_key(client: &Client, read: RangeRequest, now: i64, printer: &mut HistoryPrinter<'_>) -> Outcome {
    let at = async |revision| {
        Outcome::Ok(
            client.soon(client.kv().range(RangeRequest { revision, ..read.clone() })).await?.kvs.pop(),
        )
    };
    let mut revision = read.revision;
    let mut before = at(read.revision).await?;
    if let Some(oldest) = &before {
        printer
            .show(oldest.mod_revision, &KeyChange { word: "oldest", before: None, after: Some(oldest) })?;
    }
    // Nothing tells when a missing key changed last. Cairn reports the progress of a watch. At etcd only a watch of all
    // keys is sure to reach a known revision, and that needs the right to read them.
    let (watched, last) = match at(now).await? {
        Some(pair) => (read.clone(), pair.mod_revision),
        None if printer.marks.is_some() => return of_prefix(client, read, now, printer).await,
        None => (everything(revision), now),
    };
    let mut changes = ChangeWatcher::after(client, watched).await?;
    while revision < last {
        for change in changes.next(CHANGES_BYTES).await? {
            revision = change.kv.mod_revision;
            if change.kv.key == read.key {
                let after = (!change.delete).then_some(change.kv);
                printer.show(revision, &KeyChange::new(before.as_ref(), after.as_ref()))?;
                before = after;
            }
        }
    }
    Ok(())
}

async fn of_prefix(
    client: &Client,
    read: RangeRequest,
    now: i64,
    printer: &mut HistoryPrinter<'_>,
) -> Outcome {
    // etcd before 3.5.13 reports progress before it has sent the changes. There only a watch of all keys is sure.
    let trusts_progress = printer.marks.is_some();
    let RangeRequest { key, range_end, .. } = if trusts_progress { read.clone() } else { everything(0) };
    let create = WatchCreateRequest {
        key,
        range_end,
        start_revision: read.revision + 1,
        prev_kv: true,
        ..Default::default()
    };
    let mut watcher = client.requiring_leader().watcher(create);
    let progress = watcher.progress_requests();
    let mut ticks = interval(PROGRESS_EVERY);
    let mut reached = read.revision;
    while reached < now {
        let mut next = pin!(in_time(&client.channel, async { Ok(watcher.next().await?) }));
        let response = loop {
            tokio::select! {
                response = &mut next => break response?,
                _ = ticks.tick(), if trusts_progress => progress.notify_one(),
            }
        };
        if response.canceled {
            let reason = if response.compact_revision > 0 {
                "a compaction overtook it"
            } else {
                &response.cancel_reason
            };
            return Err(Failure::transient(format!("the watch ended: {reason}")));
        }
        if response.events.is_empty() && !response.created {
            reached = response.header.unwrap_or_default().revision;
        }
        for event in &response.events {
            let Some(pair) = &event.kv else { continue };
            reached = pair.mod_revision;
            if reached <= now && (read.key == [0][..] || pair.key.starts_with(&read.key)) {
                let change = match (event.r#type(), event.prev_kv.as_ref()) {
                    (EventType::Delete, before) => KeyChange::new(before.or(Some(pair)), None),
                    (_, before) => KeyChange::new(before, Some(pair)),
                };
                printer.show(reached, &change)?;
            }
        }
    }
    Ok(())
}

impl HistoryPrinter<'_> {
    fn show(&mut self, revision: i64, change: &KeyChange<'_>) -> Outcome {
        let second = self.marks.as_deref().and_then(|marks| second_of(marks, revision));
        if self.is_json {
            let time = second.map(utc_time).unwrap_or_default();
            return print::line(
                change.json(Object::new().field("revision", revision).optional("time", &time)),
            );
        }
        let mut head = format!("{revision:>0$}", self.revision_columns);
        if self.shows_times {
            head += &format!("  {:TIME_COLUMNS$}", second.map_or("-".to_owned(), short_time));
        }
        let key = if self.call.values.switch("prefix") {
            self.call.printer.display(change.key()) + "  "
        } else {
            String::new()
        };
        let columns = line_columns(self.call)
            .map(|all| all.saturating_sub(head.len() + WORD_COLUMNS + key.chars().count()));
        let line = format!("{head}  {}  {key}{}", change.word(), change.details(&self.call.printer, columns));
        if columns.is_none() {
            return print::line(line);
        }
        if self.newest_lines.len() == PRINTED_CHANGES_MAX {
            self.newest_lines.pop_front();
            self.left_out += 1;
        }
        self.newest_lines.push_back(line);
        Ok(())
    }

    fn finish(self) -> Outcome {
        self.newest_lines.iter().try_for_each(print::line)?;
        if self.left_out > 0 {
            print::line(format!("{} earlier changes are left out: --full shows them", self.left_out))?;
        }
        if self.shows_times && !self.is_json {
            eprintln!("Times are in {}.", zone_name());
        }
        Ok(())
    }
}

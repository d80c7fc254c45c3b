// SPDX-License-Identifier: Apache-2.0
//! `engine wal`: the records of a WAL, and whether it is intact.
//!
//! Holds     if a WAL is damaged, the records that can still be placed are printed, and then the damage.
//! Never     interprets the data of an entry.

use cairn_engine::Error;
use cairn_engine::wal::{BatchInfo, Entry, HardState, LogBase, LogInspector, LogRecord, SegmentCarry};
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};

use super::damage::{self, DamageReport};
use super::{log, requests, vfs};
use crate::bytes::{escaped, put};
use crate::cli;
use crate::cli::WalDumpArgs;
use crate::member_paths::MemberPaths;
use crate::outcome::{Outcome, Soundness};
use crate::output::{Column, FactList, Output, StreamingTable, TextStyle, left, right};

/// How many characters of an entry's data a table shows without --data.
const DATA_BYTES_MAX: usize = 60;

const COLUMNS: &[Column] = &[
    right("SEGMENT"),
    right("OFFSET"),
    right("BATCH"),
    right("INDEX"),
    right("TERM"),
    left("RECORD"),
    right("BYTES"),
    left("DATA"),
];

/// One record and its place.
struct RecordRow<'r> {
    segment: u64,
    batch: &'r BatchInfo,
    /// `None` for a seal, which is a batch without records.
    record: Option<&'r LogRecord>,
    data: bool,
}

pub(crate) fn dump(args: &WalDumpArgs, output: &mut Output) -> Outcome {
    requests::check_kinds(args.requests.as_deref().unwrap_or_default())?;
    let (dir, paths) = MemberPaths::find_log(&args.place)?;
    let columns = if args.requests.is_some() { requests::COLUMNS } else { COLUMNS };
    let mut printer = RecordPrinter { args, table: StreamingTable::new(columns), output };
    let damage = match log::inspect_log(&dir, paths.as_ref()) {
        Ok((view, _)) => {
            view.batches(|segment, batch| printer.batch(segment.seq, batch))?;
            None
        }
        Err(Error::Corrupt(damage)) => {
            let vfs = paths.map_or_else(vfs, |paths| paths.vfs);
            match LogInspector::open_across_gaps(&*vfs, &dir) {
                Ok(view) => view.batches(|segment, batch| printer.batch(segment.seq, batch))?,
                Err(_) => {
                    LogInspector::whole_batches(&*vfs, &dir, |segment, batch| printer.batch(segment, batch))?;
                }
            }
            Some(damage)
        }
        Err(other) => return Err(other.into()),
    };
    if !printer.output.json {
        printer.table.end(printer.output)?;
    }
    damage.map_or(Ok(Soundness::Sound), |damage| Err(Error::Corrupt(damage).into()))
}

struct RecordPrinter<'s> {
    args: &'s WalDumpArgs,
    table: StreamingTable,
    output: &'s mut Output,
}

impl RecordPrinter<'_> {
    fn batch(&mut self, segment: u64, batch: &BatchInfo) -> Outcome<()> {
        let row = |record| RecordRow { segment, batch, record, data: self.args.data };
        let rows: Vec<RecordRow<'_>> = match &batch.records[..] {
            // A parity block is written with its batch, so that is not durable yet.
            [] if batch.durable_no + 1 < batch.batch_no => Vec::new(),
            [] => vec![row(None)],
            records => records.iter().map(|record| row(Some(record))).collect(),
        };
        for row in rows {
            match (self.wanted(&row), self.output.json) {
                (false, _) => {}
                (true, _) if self.args.requests.is_some() => self.request(row.record)?,
                (true, true) => self.output.json(&row)?,
                (true, false) => self.table.row(self.output, row.cells())?,
            }
        }
        Ok(())
    }

    fn request(&mut self, record: Option<&LogRecord>) -> Outcome<()> {
        let Some(LogRecord::Entry(entry)) = record else { return Ok(()) };
        let kinds = self.args.requests.as_deref().unwrap_or_default();
        let prefix = self.args.prefix.as_deref().unwrap_or_default().as_encoded_bytes();
        let rows = requests::rows_of(entry, self.args.data);
        for row in rows.iter().filter(|row| row.is_of(kinds) && row.touches(prefix)) {
            match self.output.json {
                true => self.output.json(row)?,
                false => self.table.row(self.output, row.cells())?,
            }
        }
        Ok(())
    }

    fn wanted(&self, row: &RecordRow<'_>) -> bool {
        let WalDumpArgs { from, to, .. } = self.args;
        match row.record {
            Some(LogRecord::Entry(entry)) => {
                from.is_none_or(|from| entry.index >= from) && to.is_none_or(|to| entry.index < to)
            }
            _ => from.is_none() && to.is_none(),
        }
    }
}

impl RecordRow<'_> {
    fn cells(&self) -> Vec<String> {
        let install = |base: &LogBase| format!("install {:016x}", base.install.0);
        let state = |state: &HardState| format!("vote {:x}, commit {}", state.vote, state.commit);
        let (index, term, record, bytes, data) = match self.record {
            None => (None, None, "seal", 0, format!("batch {} is durable", self.batch.durable_no)),
            Some(LogRecord::Entry(entry)) => {
                let mut data = escaped(&entry.data);
                if !self.data && data.chars().count() > DATA_BYTES_MAX {
                    data = data.chars().take(DATA_BYTES_MAX - 1).chain(['…']).collect();
                }
                (Some(entry.index), Some(entry.term), kind_name(entry.kind), entry.data.len(), data)
            }
            Some(LogRecord::HardState(it)) => (None, Some(it.term), "hard state", 0, state(it)),
            Some(LogRecord::Base(base)) => (Some(base.index), Some(base.term), "base", 0, install(base)),
            Some(LogRecord::Carry(carry)) => {
                let SegmentCarry { base, hard_state, last_index, last_term } = carry;
                let data = format!("base {}, {}, {}", base.index, install(base), state(hard_state));
                (Some(*last_index), Some(*last_term), "carried", 0, data)
            }
        };
        let number = |n: Option<u64>| n.map_or(String::new(), |n| n.to_string());
        let bytes = if bytes == 0 { String::new() } else { bytes.to_string() };
        vec![
            self.segment.to_string(),
            self.batch.offset.to_string(),
            self.batch.batch_no.to_string(),
            number(index),
            number(term),
            record.to_owned(),
            bytes,
            data,
        ]
    }
}

/// Names an entry by Raft's kinds.
fn kind_name(kind: u8) -> &'static str {
    match kind {
        0 => "entry",
        1 => "members",
        2 => "members v2",
        _ => "entry ?",
    }
}

impl Serialize for RecordRow<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("segment", &self.segment)?;
        map.serialize_entry("offset", &self.batch.offset)?;
        map.serialize_entry("batch", &self.batch.batch_no)?;
        map.serialize_entry("durable", &self.batch.durable_no)?;
        let state = |map: &mut S::SerializeMap, state: &HardState| {
            map.serialize_entry("vote", &format!("{:x}", state.vote))?;
            map.serialize_entry("commit", &state.commit)
        };
        match self.record {
            None => map.serialize_entry("record", "seal")?,
            Some(LogRecord::Entry(Entry { index, term, kind, data })) => {
                map.serialize_entry("record", "entry")?;
                map.serialize_entry("index", index)?;
                map.serialize_entry("term", term)?;
                map.serialize_entry("kind", kind)?;
                map.serialize_entry("bytes", &data.len())?;
                if self.data {
                    put(&mut map, "data", data)?;
                }
            }
            Some(LogRecord::HardState(it)) => {
                map.serialize_entry("record", "hard_state")?;
                map.serialize_entry("term", &it.term)?;
                state(&mut map, it)?;
            }
            Some(LogRecord::Base(base)) => {
                map.serialize_entry("record", "base")?;
                map.serialize_entry("index", &base.index)?;
                map.serialize_entry("term", &base.term)?;
                map.serialize_entry("install", &format!("{:016x}", base.install.0))?;
            }
            Some(LogRecord::Carry(SegmentCarry { base, hard_state, last_index, last_term })) => {
                map.serialize_entry("record", "carried")?;
                map.serialize_entry("index", last_index)?;
                map.serialize_entry("term", last_term)?;
                map.serialize_entry("base", &base.index)?;
                map.serialize_entry("install", &format!("{:016x}", base.install.0))?;
                state(&mut map, hard_state)?;
            }
        }
        map.end()
    }
}

pub(crate) fn verify(args: &cli::MemberArgs, output: &mut Output) -> Outcome {
    let (dir, paths) = MemberPaths::find_log(args)?;
    let (report, damage) = log::check(&dir, paths.as_ref())?;
    let verdict = Soundness::from_damages(damage.len() as u64);
    if output.json {
        output.json(&VerifyReport { log: report, damage, verdict: verdict.word() })?;
        return Ok(verdict);
    }
    if let Some(report) = report {
        let mut facts = FactList::default();
        report.facts(&mut facts);
        facts.print(output)?;
    }
    if damage.is_empty() {
        let against = if paths.is_some() { "itself and the store" } else { "itself" };
        output.line(&output.paint(TextStyle::Good, &format!("sound: held against {against}")))?;
    }
    damage::print(output, &damage, damage.len() as u64)?;
    Ok(verdict)
}

#[derive(Serialize)]
struct VerifyReport {
    log: Option<log::LogReport>,
    damage: Vec<DamageReport>,
    verdict: &'static str,
}

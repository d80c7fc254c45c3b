// SPDX-License-Identifier: Apache-2.0
//! `engine dump` and `engine get` for a `RevisionStore`, whose values have revisions and no keys.
//!
//! Owns      their output, and the replay of that store's WAL in memory.
//! Never     continues at a newer checkpoint: if a running program overtakes the read, the command fails.

use cairn_engine::embedded::RevisionView;
use cairn_engine::embedded::{REVISION_SCHEMA, replay_revisions};
use cairn_engine::inspect::Store;
use cairn_engine::{Error, View};
use serde::ser::SerializeMap as _;
use serde::{Serialize, Serializer};

use super::follow::log_behind;
use super::pair::format_value;
use crate::bytes::{escaped, put};
use crate::cli;
use crate::member_paths::MemberPaths;
use crate::outcome::{Failure, Outcome, Soundness};
use crate::output::{Column, FactList, Output, StreamingTable, left, right};
use crate::store_kind::StoreKind;
use cairn_common::text::{grouped, size};

const COLUMNS: &[Column] = &[right("REVISION"), right("BYTES"), left("VALUE")];

pub(crate) struct RevisionContents {
    store: Store,
    pub view: View,
}

struct RevisionJson<'v> {
    revision: u64,
    value: &'v [u8],
    has_value: bool,
}

impl Serialize for RevisionJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("revision", &self.revision)?;
        map.serialize_entry("value_bytes", &self.value.len())?;
        if self.has_value {
            put(&mut map, "value", self.value)?;
        }
        map.end()
    }
}

impl RevisionContents {
    /// Returns `None` for anything but a `RevisionStore`.
    pub(super) fn find(store: &cli::StoreDir, replay: &cli::ReplayArgs) -> Outcome<Option<RevisionContents>> {
        if MemberPaths::kind_at(&store.dir) != Some(StoreKind::Revisions) {
            return Ok(None);
        }
        let place = cli::MemberArgs { dir: store.dir.clone(), wal_dir: replay.wal_dir.clone() };
        let mut paths = MemberPaths::find_readable(&place)?;
        if replay.without_log {
            paths.log = None;
        } else if paths.log.is_none() {
            return Err(paths.without_log());
        }
        Ok(Some(RevisionContents::read(&paths)?))
    }

    pub(super) fn read(paths: &MemberPaths) -> Result<RevisionContents, Error> {
        let store = Store::open(&paths.vfs, &paths.store, REVISION_SCHEMA)?;
        let db = store.in_memory().map_err(|error| store.classify_error(error))?;
        if let Some(log) = &paths.log {
            replay_revisions(&db, log, &log_behind(paths, &store)?.entries)?;
        }
        Ok(RevisionContents { store, view: db.view() })
    }

    pub(super) fn dump(self, args: &cli::DumpArgs, output: &mut Output) -> Outcome {
        if args.tree || !args.prefix.is_empty() {
            return Err(Failure::Usage("a RevisionStore has no keys: leave out --tree and --prefix".into()));
        }
        let mut scan = RevisionView::new(self.view).scan(args.since.unwrap_or(0).max(0).unsigned_abs());
        let mut table = StreamingTable::new(&COLUMNS[..2 + usize::from(args.values)]);
        for _ in 0..args.limit.unwrap_or(u64::MAX) {
            let next = scan.next().map_err(|error| self.store.classify_error(error))?;
            let is_wanted = |(revision, _): &(u64, &[u8])| args.at.is_none_or(|at| *revision as i64 <= at);
            let Some((revision, value)) = next.filter(is_wanted) else { break };
            if output.json {
                output.json(&RevisionJson { revision, value, has_value: args.values })?;
            } else {
                let mut cells = vec![revision.to_string(), grouped(value.len() as u64)];
                cells.extend(args.values.then(|| format_value(value)));
                table.row(output, cells)?;
            }
        }
        if !output.json {
            table.end(output)?;
        }
        Ok(Soundness::Sound)
    }

    pub(super) fn get(self, args: &cli::GetArgs, output: &mut Output) -> Outcome {
        let Some(revision) = args.key.parse().ok().filter(|_| args.at.is_none() && !args.history) else {
            let text = "a RevisionStore has no keys: give a revision as the key, without --at and --history";
            return Err(Failure::Usage(text.into()));
        };
        let value =
            RevisionView::new(self.view).get(revision).map_err(|error| self.store.classify_error(error))?;
        match value.as_deref() {
            None => eprintln!("engine: there is no revision {revision}"),
            Some(value) if args.raw => output.raw(value)?,
            Some(value) if output.json => output.json(&RevisionJson { revision, value, has_value: true })?,
            Some(value) => {
                let mut facts = FactList::default();
                facts.add("revision", revision.to_string());
                facts.add("bytes", size(value.len() as u64));
                facts.add("value", escaped(value));
                facts.print(output)?;
            }
        }
        Ok(Soundness::Sound)
    }
}

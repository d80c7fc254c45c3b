// SPDX-License-Identifier: Apache-2.0
//! `engine import`: makes a data directory from an export.
//!
//! It works on files, not through a running server. A server would assign new revisions, versions and leases, and the
//! result would be a different store with the same values.
//!
//! Owns      the lines as they are read, and the new member: a cluster of one, like one that starts on an empty
//!           directory.
//! Holds     1. revisions, versions, leases, users and roles are those of the export;
//!           2. an incomplete export makes no member, and neither does one with a loss that was not accepted. The
//!              export may come through a pipe, so its plan is known only after its last line.
//! Never     skips a line that it does not understand.

use cairn_common::syntax::decoding_reader;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;

use cairn_backup::load;
use cairn_core::boot::first_log;
use cairn_core::lessor::StoredLease;
use cairn_core::state::lease_entry;
use cairn_engine::Db;
use cairn_engine::inspect::Store;
use cairn_mvcc::{KvRef, LoadError, Loader, Revision, SCHEMA, SmallTree, StoredChange};
use cairn_restore::{Loss, Plan};
use serde::Serialize;
use serde_json::{Map, Value};

use super::export::{EndLine, ExportHeader, ExportTotals, FORMAT, LeaseLine};
use super::restore::loss_names;
use super::users::{AuthJson, AuthSummary};
use super::{CheckpointReport, vfs};
use crate::bytes::unbase64;
use crate::cli;
use crate::outcome::{Failure, Outcome, Soundness};
use crate::output::{FactList, Output};
use crate::target::{self, NewDataDir};
use cairn_cli::progress::{Progress, ProgressUnit};
use cairn_common::text::{counted, grouped};

/// A transaction ends once it has this many bytes of keys and values, so it exceeds them by at most one change.
const TXN_BYTES: usize = 4 << 20;

/// A transaction has at most this many leases.
const TXN_LEASES: usize = 10_000;

/// A lease names the Raft log entry that granted it. No entry granted an imported lease, so it names the first one,
/// which grants none.
const GRANTED_INDEX: u64 = 1;

#[derive(Serialize)]
struct ImportReport {
    to: String,
    member_id: String,
    #[serde(flatten)]
    head: ExportHeader,
    leases: u64,
    changes: u64,
    #[serde(flatten)]
    auth: AuthSummary,
    /// Keys whose lease is not in the export, because it ended after the exported revision.
    keys_without_their_lease: u64,
    checkpoint: CheckpointReport,
}

/// A change that owns its bytes.
struct OwnedChange {
    revision: Revision,
    delete: bool,
    key: Vec<u8>,
    value: Vec<u8>,
    create: i64,
    version: i64,
    lease: i64,
}

struct Importer {
    loader: Loader,
    db: Db,
    leases: BTreeSet<i64>,
    /// Leases that were read and not loaded yet; `waiting` holds such changes.
    granted: Vec<(Vec<u8>, bytes::Bytes)>,
    waiting: Vec<OwnedChange>,
    waiting_bytes: usize,
    read: ExportTotals,
    /// The keys whose last change names a lease that the export lacks.
    without_lease: BTreeSet<Vec<u8>>,
}

/// The first line of an export.
struct FirstLine {
    head: ExportHeader,
    auth: Option<AuthJson>,
    omitted: Vec<String>,
}

pub(crate) fn run(args: &cli::ImportArgs, output: &mut Output) -> Outcome {
    let accepted = loss_names(&args.accept_loss)?;
    let stdin = args.file == Path::new("-");
    let input: Box<dyn Read> = if stdin {
        Box::new(std::io::stdin().lock())
    } else {
        Box::new(File::open(&args.file).map_err(|e| Failure::io("open", &args.file, &e))?)
    };
    // Another program may have saved the export with a byte-order mark, or in UTF-16.
    let decoded: Box<dyn Read> = Box::new(decoding_reader(input));
    let input = BufReader::with_capacity(1 << 16, decoded);
    let total = if stdin { 0 } else { std::fs::metadata(&args.file).map_or(0, |metadata| metadata.len()) };
    let mut lines = LineReader { input, line: 0, text: String::new(), name: args.file.display().to_string() };
    let FirstLine { head, auth, omitted } = lines.head()?;
    let summary = auth.as_ref().map(AuthJson::summary).unwrap_or_default();
    let auth =
        auth.map(AuthJson::into_records).transpose().map_err(|e| lines.wrong(&format!("auth: {e}")))?;
    let target = NewDataDir::begin(&args.dir)?;
    let install = target::install()?;
    let urls: Vec<String> = args.peer_urls.split(',').map(str::to_owned).collect();
    // The Raft term begins again, so the clients of the exported cluster must not take this one for theirs.
    let token = args.cluster_token.clone().unwrap_or(format!("cairn-{:016x}", target::random()?));
    let member_id = first_log(&target.log(), target::wal_options(0)?, &urls, &token, install)
        .map_err(|e| Failure::Unable(e.to_string()))?;
    let db = Db::create(target.store(), SCHEMA, install, target::store_options())?;
    let mut import = Importer {
        loader: Loader::new(db.clone(), head.compact_revision)?,
        db: db.clone(),
        leases: BTreeSet::new(),
        granted: Vec::new(),
        waiting: Vec::new(),
        waiting_bytes: 0,
        read: ExportTotals::default(),
        without_lease: BTreeSet::new(),
    };
    import.loader.small_put(SmallTree::Auth, auth.unwrap_or_default()).map_err(|e| lines.refused(e))?;
    import.all(&mut lines, total)?;
    let Importer { loader, read, without_lease, .. } = import;
    loader.finish(head.revision).map_err(|e| lines.refused(e))?;
    let without_lease = without_lease.len() as u64;
    let mut plan = Plan::default();
    if without_lease > 0 {
        plan.losses.push(Loss::EndedLeases { keys: without_lease });
    }
    if !omitted.is_empty() {
        plan.losses.push(Loss::Omitted { records: omitted });
    }
    plan.accept(&accepted, &target::own_command()).map_err(Failure::Refused)?;
    load::finish(&db)?;
    drop(db);
    let made = Store::open(&vfs(), target.store(), SCHEMA)?;
    let report = ImportReport {
        to: args.dir.display().to_string(),
        member_id: member_id.to_string(),
        head,
        leases: read.leases,
        changes: read.changes,
        auth: summary,
        keys_without_their_lease: without_lease,
        checkpoint: CheckpointReport::from_store(&made)?,
    };
    drop(made);
    target.finish()?;
    print(&report, output)?;
    Ok(Soundness::Sound)
}

fn print(report: &ImportReport, output: &mut Output) -> Outcome<()> {
    if output.json {
        return output.json(report);
    }
    let mut facts = FactList::default();
    facts.add("revision", report.head.revision.to_string());
    facts.add(if report.head.history { "changes" } else { "keys" }, grouped(report.changes));
    facts.add("leases", grouped(report.leases));
    if report.keys_without_their_lease > 0 {
        let keys = counted(report.keys_without_their_lease, "key");
        facts.add("no lease", format!("{keys} whose lease has ended since"));
    }
    facts.add("auth", report.auth.describe());
    facts.add("member", &report.member_id);
    facts.print(output)?;
    output.line("")?;
    output.line(&format!("imported into {}: start a member on it", report.to))
}

impl Importer {
    fn all(&mut self, lines: &mut LineReader, total: u64) -> Outcome<()> {
        let mut progress = Progress::new("importing", ProgressUnit::Bytes, total);
        let mut ended = false;
        while let Some(line) = lines.next()? {
            progress.tick(lines.text.len() as u64);
            if ended {
                return Err(lines.wrong("nothing follows the last line of an export"));
            }
            if line.contains_key("end") {
                self.flush(lines)?;
                let EndLine { end } = serde_json::from_value(Value::Object(line))
                    .map_err(|_| lines.wrong("the last line says how many leases and changes there were"))?;
                if end != self.read {
                    let ExportTotals { leases, changes } = self.read;
                    return Err(lines.wrong(&format!(
                        "there are other numbers of leases and changes than this line says: {leases} and \
                         {changes}; if you added or removed lines, write these numbers here"
                    )));
                }
                ended = true;
            } else if line.contains_key("ttl_s") {
                self.lease(lines, line)?;
            } else {
                self.change(lines, &line)?;
            }
        }
        if ended { Ok(()) } else { Err(lines.wrong("the export was cut short: its last line is missing")) }
    }

    fn lease(&mut self, lines: &LineReader, line: Map<String, Value>) -> Outcome<()> {
        let lease: LeaseLine = serde_json::from_value(Value::Object(line))
            .map_err(|_| lines.wrong("a lease has lease, ttl_s and remaining_s"))?;
        let LeaseLine { lease: id, ttl_s, remaining_s } = lease;
        let is_new = self.leases.insert(id);
        if !is_new || id == 0 || ttl_s <= 0 {
            return Err(lines.wrong("a lease has an id of its own and a time to live"));
        }
        let (key, value) = lease_entry(StoredLease { id, ttl_s, remaining_s, granted_index: GRANTED_INDEX });
        self.granted.push((key.to_vec(), value));
        self.read.leases += 1;
        if self.granted.len() == TXN_LEASES { self.flush(lines) } else { Ok(()) }
    }

    fn change(&mut self, lines: &LineReader, line: &Map<String, Value>) -> Outcome<()> {
        let mut change = lines.change(line)?;
        if change.lease != 0 && !self.leases.contains(&change.lease) {
            change.lease = 0;
            self.without_lease.insert(change.key.clone());
        } else {
            self.without_lease.remove(&change.key);
        }
        self.waiting_bytes += change.key.len() + change.value.len();
        self.waiting.push(change);
        self.read.changes += 1;
        if self.waiting_bytes >= TXN_BYTES { self.flush(lines) } else { Ok(()) }
    }

    fn flush(&mut self, lines: &LineReader) -> Outcome<()> {
        let granted = std::mem::take(&mut self.granted);
        self.loader.small_put(SmallTree::Lease, granted).map_err(|e| lines.refused(e))?;
        let changes = self.waiting.iter().map(|loaded| {
            let OwnedChange { revision, delete, key, value, create, version, lease } = loaded;
            let modified = revision.main;
            let kv = KvRef { key, create: *create, modified, version: *version, value, lease: *lease };
            StoredChange { revision: *revision, delete: *delete, kv }
        });
        self.loader.load(changes).map_err(|e| lines.refused(e))?;
        self.waiting.clear();
        self.waiting_bytes = 0;
        Ok(load::fold(&self.db)?)
    }
}

/// The lines of an export, and the current line number.
struct LineReader {
    input: BufReader<Box<dyn Read>>,
    line: u64,
    text: String,
    name: String,
}

impl LineReader {
    /// Reads the first line.
    fn head(&mut self) -> Outcome<FirstLine> {
        let mut line = self.next()?.ok_or_else(|| self.wrong("it is empty"))?;
        let auth = line.remove("auth");
        let omitted = line.remove("omitted");
        let head: ExportHeader = serde_json::from_value(Value::Object(line))
            .map_err(|e| self.wrong(&format!("an export begins with its revision: this is none ({e})")))?;
        if head.cairn_export != FORMAT {
            let name = &self.name;
            let found = head.cairn_export;
            return Err(Failure::Unable(format!(
                "{name}: the form of the export is {found}, this build reads {FORMAT}"
            )));
        }
        let auth = serde_json::from_value(auth.unwrap_or_default());
        let auth = auth.map_err(|e| self.wrong(&format!("auth: {e}")))?;
        let omitted = omitted.map(serde_json::from_value).transpose();
        let omitted = omitted.map_err(|e| self.wrong(&format!("omitted: {e}")))?;
        Ok(FirstLine { head, auth, omitted: omitted.unwrap_or_default() })
    }

    /// Returns the next line as an object.
    fn next(&mut self) -> Outcome<Option<Map<String, Value>>> {
        self.text.clear();
        // Empty lines are skipped.
        while self.text.trim().is_empty() {
            self.text.clear();
            self.line += 1;
            let read = self.input.read_line(&mut self.text);
            if read.map_err(|e| self.wrong(&format!("it cannot be read: {e}")))? == 0 {
                return Ok(None);
            }
        }
        let reason = match serde_json::from_str(self.text.trim_end()) {
            Ok(Value::Object(line)) => return Ok(Some(line)),
            Ok(_) => "this is another JSON value".to_owned(),
            Err(error) if error.is_eof() && !self.text.ends_with('\n') => {
                "the export was cut short".to_owned()
            }
            Err(error) if error.is_eof() => {
                "this one does not end on its line; `jq -c` joins lines".to_owned()
            }
            // The parser has seen only this line, so its line number would mislead.
            Err(error) => error.to_string().replace(" at line 1 column ", " at column "),
        };
        Err(self.wrong(&format!("a line of an export is an object: {reason}")))
    }

    /// Describes what is wrong with the current line.
    fn wrong(&self, what: &str) -> Failure {
        Failure::Damage(format!("{}, line {}: {what}", self.name, self.line))
    }

    fn refused(&self, error: LoadError) -> Failure {
        match error {
            LoadError::Refused { revision, why: reason } => {
                Failure::Damage(format!("{}, revision {revision}: {reason}", self.name))
            }
            LoadError::Engine(error) => error.into(),
        }
    }

    fn change(&self, line: &Map<String, Value>) -> Outcome<OwnedChange> {
        let number = |field: &str| line.get(field).and_then(Value::as_i64);
        let missing = |field: &str| self.wrong(&format!("a change has {field}"));
        let revision = line.get("revision").and_then(Value::as_str).and_then(|text| {
            let (main, sub) = text.split_once('.')?;
            Some(Revision::new(main.parse().ok()?, sub.parse().ok()?))
        });
        let revision = revision.ok_or_else(|| missing("a revision"))?;
        let key = self.bytes(line, "key")?.ok_or_else(|| missing("a key"))?;
        match line.get("change").and_then(Value::as_str) {
            Some("delete") => {
                let value = Vec::new();
                Ok(OwnedChange { revision, delete: true, key, value, create: 0, version: 0, lease: 0 })
            }
            Some("put") => Ok(OwnedChange {
                revision,
                delete: false,
                key,
                value: self.value(line)?,
                create: number("create_revision").ok_or_else(|| missing("a create revision"))?,
                version: number("version").ok_or_else(|| missing("a version"))?,
                lease: number("lease").ok_or_else(|| missing("a lease, 0 for none"))?,
            }),
            _ => Err(self.wrong("a change is a put or a delete")),
        }
    }

    /// Returns the value of a put, and checks its length against `value_bytes`.
    fn value(&self, line: &Map<String, Value>) -> Outcome<Vec<u8>> {
        let value = self.bytes(line, "value")?.ok_or_else(|| self.wrong("a change has a value"))?;
        match line.get("value_bytes").and_then(Value::as_u64) {
            Some(bytes) if bytes != value.len() as u64 => Err(self.wrong(&format!(
                "the value has {} bytes, and value_bytes says {bytes}: another program has changed its letters; \
                 if you edited the value, remove value_bytes from the line",
                value.len()
            ))),
            _ => Ok(value),
        }
    }

    /// Returns the bytes of `field`, written as text or as base64.
    fn bytes(&self, line: &Map<String, Value>, field: &str) -> Outcome<Option<Vec<u8>>> {
        let coded = line.get(&format!("{field}_base64")).and_then(Value::as_str);
        match (line.get(field).and_then(Value::as_str), coded) {
            (Some(text), _) => Ok(Some(text.as_bytes().to_vec())),
            (None, Some(coded)) => {
                unbase64(coded).map(Some).ok_or_else(|| self.wrong(&format!("{field}_base64 is no base64")))
            }
            (None, None) => Ok(None),
        }
    }
}

// SPDX-License-Identifier: Apache-2.0
//! `engine get`: one key.
//!
//! Holds     a missing key is a result and not a failure; standard error says so.

use std::cell::Cell;

use cairn_mvcc::{InspectedStore, KvRef};

use super::follow::{MemberContents, StepError, readable};
use super::pair::{ChangeJson, PairJson, format_lease, format_value, typed};
use super::revisions::RevisionContents;
use crate::bytes::escaped;
use crate::cli;
use crate::outcome::{Failure, Outcome, Soundness};
use crate::output::{Column, FactList, Output, StreamingTable, left, right};
use cairn_common::text::size;

const COLUMNS: &[Column] =
    &[right("REVISION"), left("CHANGE"), right("VERSION"), left("LEASE"), right("BYTES"), left("VALUE")];

pub(crate) fn run(args: &cli::GetArgs, output: &mut Output) -> Outcome {
    if let Some(revisions) = RevisionContents::find(&args.store, &args.replay)? {
        return revisions.get(args, output);
    }
    MemberContents::find(&args.store, &args.replay)?
        .complete(output, |contents, output| show(args, contents, output))
}

fn show(args: &cli::GetArgs, contents: &mut MemberContents, output: &mut Output) -> Outcome {
    let key = typed(&args.key, &args.typed)?;
    if args.history {
        return history(contents, &key, output);
    }
    let (message, at, newest) = contents.follow(&Cell::new(0), |stored: &InspectedStore| {
        let newest = stored.revision();
        let at = args.at.unwrap_or(newest);
        readable(stored, at)?;
        Ok((stored.get(&key, at)?, at, newest))
    })?;
    let Some(message) = message else {
        let alone = contents.is_checkpoint_alone() && at == newest;
        let newest = if alone { ", that of the newest checkpoint" } else { "" };
        eprintln!("engine: there is no key {} at revision {at}{newest}", escaped(&key));
        return Ok(Soundness::Sound);
    };
    let damaged = || Failure::Damage(format!("the record of key {} cannot be decoded", escaped(&key)));
    let kv = KvRef::decode(&message).ok_or_else(damaged)?;
    if args.raw {
        output.raw(kv.value)?;
    } else if output.json {
        output.json(&PairJson { listed: kv.into(), value: true })?;
    } else {
        let mut facts = FactList::default();
        facts.add("key", escaped(kv.key));
        facts.add("created", kv.create.to_string());
        facts.add("modified", kv.modified.to_string());
        facts.add("version", kv.version.to_string());
        let lease = format_lease(kv.lease);
        facts.add("lease", if lease.is_empty() { "none".to_owned() } else { lease });
        facts.add(
            "bytes",
            format!("{} of the key, {} of the value", kv.key.len(), size(kv.value.len() as u64)),
        );
        facts.add("value", escaped(kv.value));
        facts.print(output)?;
    }
    Ok(Soundness::Sound)
}

fn history(contents: &mut MemberContents, key: &[u8], output: &mut Output) -> Outcome {
    // A key has few changes, so if the checkpoint is overtaken, the whole list is read again.
    let rows = contents.follow(&Cell::new(0), |stored: &InspectedStore| {
        let mut rows = Vec::new();
        stored.changes_of::<StepError>(key, |change| {
            let kv = change.kv;
            rows.push(if output.json {
                vec![serde_json::to_string(&ChangeJson { change, value: true }).expect("fields have names")]
            } else if change.delete {
                let blank = String::new;
                vec![change.revision.to_string(), "delete".into(), blank(), blank(), blank(), blank()]
            } else {
                vec![
                    change.revision.to_string(),
                    "put".into(),
                    kv.version.to_string(),
                    format_lease(kv.lease),
                    kv.value.len().to_string(),
                    format_value(kv.value),
                ]
            });
            Ok(())
        })?;
        Ok(rows)
    })?;
    if rows.is_empty() {
        eprintln!("engine: there is no key {}", escaped(key));
        return Ok(Soundness::Sound);
    }
    let mut table = StreamingTable::new(COLUMNS);
    for row in rows {
        if output.json { output.line(&row[0])? } else { table.row(output, row)? }
    }
    if !output.json {
        table.end(output)?;
    }
    Ok(Soundness::Sound)
}

// SPDX-License-Identifier: Apache-2.0
//! `backup list`: the spans of a continuous backup that can be restored, and single snapshots.
//!
//! Holds     every time in the table can be given to `restore --to`.
//! Never     decrypts an object, so it needs no key. Of all damage it finds only an empty object.

use crate::{
    commands::Invocation,
    failure::{Failure, Outcome},
    json::{Array, Object},
    print,
    report::EventReporter,
    text::{quoted, size},
};
use cairn_backup::{
    archive::{
        catalog::{Catalog, LineCatalog, Span},
        cluster_name,
        name::{LineId, ObjectName},
    },
    files::folder::{self, BackupFile},
    moment::{short_time, utc_time, zone_name},
    storage::BackupStorage,
};
use cairn_common::text::{ago, counted};
use std::{collections::BTreeMap, ops::RangeInclusive, path::Path};

const FOREIGN_SHOWN_MAX: usize = 3;
const UNSAMPLED_SHOWN_MAX: usize = 5;

pub(super) async fn run(call: &Invocation, address: &str) -> Outcome {
    let is_json = EventReporter::new(&call.values)?.json;
    let path = Path::new(address);
    let mut names = BTreeMap::new();
    let (mut catalog, snapshots) = if path.is_file() {
        (Catalog::default(), vec![BackupFile::at(path)?])
    } else {
        let storage = BackupStorage::open(address, false)?;
        let catalog = storage.list_all().await?;
        for (line, objects) in &catalog.lines {
            // A caller may be allowed to list the bucket, and not to read it.
            names.insert(*line, cluster_name(&storage, *line, objects).await.unwrap_or_default());
        }
        (catalog, folder::list(path).unwrap_or_default())
    };
    let name_of = |line: &LineId| names[line].as_deref();
    // The note that holds a snapshot begins with its name.
    catalog.foreign.retain(|path| !snapshots.iter().any(|snapshot| path.starts_with(&snapshot.name)));
    let mut lines = Vec::from_iter(&catalog.lines);
    lines.sort_by_key(|(_, objects)| objects.newest().map(|newest| newest.time_ms));
    if is_json {
        let lines = Array(lines.iter().map(|(line, objects)| line_json(**line, name_of(line), objects)));
        let json = Object::new().field("lines", lines).field("foreign", &catalog.foreign);
        return print::line(json.field("snapshots", Array(snapshots.iter().map(snapshot_json))));
    }
    if lines.is_empty() && snapshots.is_empty() {
        return Err(Failure::error(format!(
            "{address} has no continuous backup: `backup --continuous` makes one"
        )));
    }
    let mut text = String::from_iter(
        lines.iter().map(|(line, objects)| line_table(**line, name_of(line), objects) + "\n"),
    );
    if !snapshots.is_empty() {
        text += &(snapshot_table(&snapshots) + "\n");
    }
    if !catalog.foreign.is_empty() {
        text += &format!("No backup has written {}:\n", counted(catalog.foreign.len() as u64, "object"));
        text.extend(
            catalog
                .foreign
                .iter()
                .take(FOREIGN_SHOWN_MAX)
                .map(|path| format!("  {}\n", quoted(path.as_bytes()))),
        );
    }
    print::line(format!("{text}Times are in {}.", zone_name()))
}

fn saved_second(snapshot: &BackupFile) -> i64 {
    jiff::Timestamp::try_from(snapshot.created_at).unwrap_or_default().as_second()
}

fn snapshot_table(snapshots: &[BackupFile]) -> String {
    let entry = |snapshot: &BackupFile| {
        let held = if snapshot.held { ", held because later ones lost data" } else { "" };
        let name = cairn_common::syntax::escape_bytes(snapshot.name.as_bytes());
        format!("{name}\n  saved {}, {}{held}\n", short_time(saved_second(snapshot)), size(snapshot.bytes))
    };
    snapshots.iter().rev().map(entry).collect()
}

fn snapshot_json(snapshot: &BackupFile) -> Object {
    Object::new()
        .optional("name", &snapshot.name)
        .optional("time", utc_time(saved_second(snapshot)))
        .field("bytes", snapshot.bytes)
        .field("held", snapshot.held)
}

/// Returns the spans that need no object that is too short to be whole.
fn sound_spans(objects: &LineCatalog) -> Vec<Span> {
    objects.without(objects.stumps.keys().copied()).spans()
}

/// Returns the first and the last whole second of a span. A span may have none.
fn seconds(span: &Span) -> (i64, i64) {
    ((span.from.time_ms + 999).div_euclid(1000), span.to.time_ms.div_euclid(1000))
}

fn line_table(line: LineId, cluster_name: Option<&str>, objects: &LineCatalog) -> String {
    let spans = sound_spans(objects);
    let row = |span: &Span| {
        let (from, to) = seconds(span);
        let (from, to) = if from <= to {
            (short_time(from), short_time(to))
        } else {
            (short_time(to), "only by revision".into())
        };
        vec![from, to, format!("{} to {}", span.from.revision, span.to.revision), span.bases.to_string()]
    };
    let mut text = format!("Line {line}, {}", size(objects.bytes()));
    let Some(last) = spans.last() else {
        return text + ": nothing can be restored, because no base is complete\n";
    };
    text += &format!(", newest point {}\n", ago(jiff::Timestamp::now().as_millisecond() - last.to.time_ms));
    text.extend(cluster_name.map(|name| format!("Cluster {name}\n")));
    text +=
        &print::fitted_table(&["from", "to", "revisions", "bases"], &Vec::from_iter(spans.iter().map(row)));
    if let Some(newest) = objects.newest().filter(|newest| !last.to.includes(*newest)) {
        text += &format!("The changes up to {}\nfollow a gap, and cannot be restored.\n", newest.describe());
    }
    text += &unsampled_note(line, &unsampled_revisions(objects, &spans));
    for id in objects.stumps.keys().rev().take(FOREIGN_SHOWN_MAX) {
        text += &format!("This object is truncated:\n  {}\n", ObjectName(line, *id));
    }
    text
}

/// Returns the revisions that can be restored, but without their exact leases, users, roles and limits.
fn unsampled_revisions(objects: &LineCatalog, spans: &[Span]) -> Vec<RangeInclusive<i64>> {
    let is_in_a_span = |revisions: &RangeInclusive<i64>| {
        spans
            .iter()
            .any(|span| span.from.revision < *revisions.end() && *revisions.start() <= span.to.revision)
    };
    objects.unsampled_revisions().into_iter().filter(is_in_a_span).collect()
}

fn unsampled_note(line: LineId, unsampled: &[RangeInclusive<i64>]) -> String {
    let mut text = String::new();
    if !line.is_named() {
        text += "If an older version wrote a point, its leases and users may be a second old.\n";
    }
    if !unsampled.is_empty() {
        text += "These revisions were saved late. Their leases, users and limits may be older:\n";
    }
    let left_out = unsampled.len().saturating_sub(UNSAMPLED_SHOWN_MAX);
    if left_out > 0 {
        text += &format!("  {}, which --json shows\n", counted(left_out as u64, "earlier range"));
    }
    for revisions in &unsampled[left_out..] {
        text += &format!("  {} to {}\n", revisions.start(), revisions.end());
    }
    text
}

fn line_json(line: LineId, cluster_name: Option<&str>, objects: &LineCatalog) -> Object {
    let span = |span: &Span| {
        let (from, to) = seconds(span);
        Object::new()
            .field("from_revision", span.from.revision)
            .field("to_revision", span.to.revision)
            .optional("from_time", utc_time(from))
            .optional("to_time", utc_time(to))
            .field("bases", span.bases)
    };
    let range = |revisions: RangeInclusive<i64>| {
        Object::new().field("from_revision", *revisions.start()).field("to_revision", *revisions.end())
    };
    let spans = sound_spans(objects);
    Object::new()
        .optional("line", line.to_string())
        .optional("cluster_name", cluster_name.unwrap_or_default())
        .field("bytes", objects.bytes())
        .field("segments", objects.segments.len())
        .field("newest_revision", objects.newest().unwrap_or_default().revision)
        .field("spans", Array(spans.iter().map(span)))
        .field("state_in_doubt", Array(unsampled_revisions(objects, &spans).into_iter().map(range)))
}

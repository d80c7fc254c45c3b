// SPDX-License-Identifier: Apache-2.0
//! `backup list`: the spans of a continuous backup that can be restored.
//!
//! Owns      their table and their JSON.
//! Holds     every time in the table can be given to `restore --to`.
//! Never     reads an object, so it needs no key and finds no damage: `backup verify` does.

use crate::{
    archive::{
        catalog::{LineCatalog, Span},
        name::LineId,
        reader::describe,
        storage::BackupStorage,
    },
    commands::Invocation,
    failure::{Failure, Outcome},
    json::{Array, Object},
    moment::{short_time, utc_time, zone_name},
    print,
    report::EventReporter,
    table,
    text::{quoted, size},
};
use cairn_insight::text::{ago, counted};

const FOREIGN_SHOWN_MAX: usize = 3;

pub async fn run(call: &Invocation, address: &str) -> Outcome {
    let is_json = EventReporter::new(&call.values)?.json;
    let catalog = BackupStorage::open(address, false)?.list(None).await?;
    let mut lines = Vec::from_iter(&catalog.lines);
    lines.sort_by_key(|(_, objects)| objects.newest().map(|newest| newest.time_ms));
    if is_json {
        let lines = Array(lines.iter().map(|(line, objects)| line_json(**line, objects)));
        return print::line(Object::new().field("lines", lines).field("foreign", &catalog.foreign));
    }
    if lines.is_empty() {
        return Err(Failure::error(format!(
            "{address} has no continuous backup: `backup --continuous` makes one"
        )));
    }
    let mut text = String::from_iter(lines.iter().map(|(line, objects)| line_table(**line, objects) + "\n"));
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

/// Returns the first and the last whole second of a span. A span may have none.
fn seconds(span: &Span) -> (i64, i64) {
    ((span.from.time_ms + 999).div_euclid(1000), span.to.time_ms.div_euclid(1000))
}

fn line_table(line: LineId, objects: &LineCatalog) -> String {
    let spans = objects.spans();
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
    text += &table::fit(&["from", "to", "revisions", "bases"], &Vec::from_iter(spans.iter().map(row)));
    if let Some(newest) = objects.newest().filter(|newest| !last.to.includes(*newest)) {
        text += &format!("The changes up to {}\nfollow a gap, and cannot be restored.\n", describe(newest));
    }
    text
}

fn line_json(line: LineId, objects: &LineCatalog) -> Object {
    let span = |span: &Span| {
        let (from, to) = seconds(span);
        Object::new()
            .field("from_revision", span.from.revision)
            .field("to_revision", span.to.revision)
            .optional("from_time", utc_time(from))
            .optional("to_time", utc_time(to))
            .field("bases", span.bases)
    };
    Object::new()
        .optional("line", line.to_string())
        .field("bytes", objects.bytes())
        .field("segments", objects.segments.len())
        .field("newest_revision", objects.newest().unwrap_or_default().revision)
        .field("spans", Array(objects.spans().iter().map(span)))
}

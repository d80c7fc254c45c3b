// SPDX-License-Identifier: Apache-2.0
//! Reads the objects of a timeline that its newest point does not need.
//!
//! Owns      the check that every kept point still has all its objects, and that they are intact.
//! Holds     an object that a running backup has joined or removed meanwhile is no fault.
//! Never     builds a store, or writes to the target.

use super::{
    catalog::{LineCatalog, Route, Span},
    chain::{ChainCheck, Fork},
    name::{ObjectId, ObjectName, Position},
    object::{ObjectContent, ObjectFault, ObjectHeader},
    reader::{BackupReader, ReadError},
    retention::{LiveBytes, lost_revisions},
};
use crate::error::Result;
use cairn_cli::progress::{Progress, ProgressUnit};
use futures_util::StreamExt as _;
use std::{collections::BTreeSet, iter, mem, ops::RangeInclusive, pin::pin};

/// The result of verifying the other objects of a timeline.
pub struct ScrubReport {
    /// A sentence for each object with a fault.
    pub faults: Vec<String>,
    /// The revisions that retention has not given up, and that cannot be restored.
    pub lost: Vec<RangeInclusive<i64>>,
    /// The first revision of which the timeline has two histories.
    pub forked_revision: Option<i64>,
    /// The objects that fit their checksums, but are encrypted for another key.
    pub undecrypted: u64,
    /// What can be restored without the objects that have a fault.
    pub spans: Vec<Span>,
}

/// Compares the segments of a whole timeline. It starts anew at each base, which bounds its memory.
struct ForkSearch {
    /// The bases that no segment has passed yet, the newest first.
    later_bases: Vec<Position>,
    chain: ChainCheck,
    fork: Option<Fork>,
}

impl ForkSearch {
    fn new(objects: &LineCatalog) -> ForkSearch {
        let later_bases = objects.whole_bases().rev().map(|(base, _)| base.at).collect();
        ForkSearch { later_bases, chain: ChainCheck::new(Position::default(), i64::MAX), fork: None }
    }

    /// The segments must come in the order of their names.
    fn note(&mut self, id: ObjectId, header: &ObjectHeader, content: &ObjectContent) {
        let ObjectId::Segment(segment) = id else { return };
        while let Some(base) = self.later_bases.pop_if(|base| *base < segment.from) {
            let before_base = mem::replace(&mut self.chain, ChainCheck::new(base, i64::MAX));
            self.fork = self.fork.or(before_base.finish());
        }
        self.chain.note(id, header, content);
    }

    fn finish(self) -> Option<Fork> {
        self.fork.or(self.chain.finish())
    }
}

/// Reads every object that is not on `verified`.
///
/// # Errors
/// If the target fails.
pub async fn scrub_line(reader: &BackupReader, verified: Option<&Route>) -> Result<ScrubReport> {
    let mut ids = BTreeSet::from_iter(reader.objects.segments.keys().copied().map(ObjectId::Segment));
    for (base, objects) in &reader.objects.bases {
        // A base without an end is unfinished, and no point needs it.
        let Some(parts) = objects.end else { continue };
        ids.insert(ObjectId::End(*base, parts));
        ids.extend(objects.parts.iter().map(|number| ObjectId::Part(*base, *number)));
        ids.extend(objects.missing_part().map(|number| ObjectId::Part(*base, number)));
    }
    for id in verified.into_iter().flat_map(Route::objects) {
        ids.remove(&id);
    }

    let mut progress =
        Progress::new("checking the earlier points", ProgressUnit::Things("objects"), ids.len() as u64);
    let mut objects = pin!(reader.read_each(Vec::from_iter(ids)));
    let mut faults = Vec::new();
    let mut undecrypted = 0;
    let mut forks = ForkSearch::new(&reader.objects);
    while let Some((id, result)) = objects.next().await {
        match result {
            Ok((header, content)) => forks.note(id, &header, &content),
            Err(ReadError::Object(_, ObjectFault::WrongKey(_))) => undecrypted += 1,
            Err(ReadError::Object(_, fault)) => faults.push((id, fault)),
            Err(ReadError::Other(error)) => return Err(error),
            Err(ReadError::BeforeRoute(_) | ReadError::Forked(_)) => unreachable!("no point was located"),
        }
        progress.tick_and_draw(1);
    }
    let sound = reader.objects.without(faults.iter().map(|(id, _)| *id));
    let mut lost = find_lost(reader, &sound).await?;
    if !faults.is_empty() || !lost.is_empty() {
        // Retention may have been at work during the first listing.
        let present = reader.storage.list_line(reader.line).await?;
        faults.retain(|(id, _)| match id {
            ObjectId::Segment(_) => present.contains(*id),
            ObjectId::Part(base, _) | ObjectId::End(base, _) => {
                present.bases.get(base).is_some_and(|objects| objects.end.is_some())
            }
        });
        let still_lost = find_lost(reader, &present.without(faults.iter().map(|(id, _)| *id))).await?;
        lost.retain(|revisions| still_lost.iter().any(|still| still.start() == revisions.start()));
    }
    Ok(ScrubReport {
        spans: reader.objects.without(faults.iter().map(|(id, _)| *id)).spans(),
        faults: faults
            .iter()
            .map(|(id, fault)| format!("{} {fault}", ObjectName(reader.line, *id)))
            .collect(),
        lost,
        forked_revision: forks.finish().map(|fork| fork.revision),
        undecrypted,
    })
}

async fn find_lost(reader: &BackupReader, objects: &LineCatalog) -> Result<Vec<RangeInclusive<i64>>> {
    let mut live_bytes = LiveBytes::new();
    for (base, parts) in objects.whole_bases() {
        let header = reader.first_sound_header(iter::once(ObjectId::End(base, parts))).await?;
        live_bytes.extend(header.and_then(|header| Some((base, header.live_bytes?.unsigned_abs()))));
    }
    Ok(lost_revisions(objects, &live_bytes))
}

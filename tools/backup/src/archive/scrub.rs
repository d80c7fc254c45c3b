// SPDX-License-Identifier: Apache-2.0
//! Reads the objects of a timeline that its newest point does not need.
//!
//! Owns      the check that every kept point still has intact objects.
//! Holds     an object that a running backup has joined or removed meanwhile is no fault.
//! Never     builds a store, or writes to the target.

use super::{
    catalog::{Route, Span},
    name::{ObjectId, ObjectName},
    object::ObjectFault,
    reader::{BackupReader, ReadError},
};
use crate::error::Result;
use cairn_cli::progress::{Progress, ProgressUnit};
use futures_util::StreamExt as _;
use std::{collections::BTreeSet, pin::pin};

/// The result of verifying the other objects of a timeline.
pub struct ScrubReport {
    /// A sentence for each object with a fault.
    pub faults: Vec<String>,
    /// The objects that fit their checksums, but are encrypted for another key.
    pub undecrypted: u64,
    /// What can be restored without the objects that have a fault.
    pub spans: Vec<Span>,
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
    while let Some((id, result)) = objects.next().await {
        match result {
            Ok(_) => {}
            Err(ReadError::Object(_, ObjectFault::WrongKey(_))) => undecrypted += 1,
            Err(ReadError::Object(_, fault)) => faults.push((id, fault)),
            Err(ReadError::Other(error)) => return Err(error),
            Err(ReadError::BeforeRoute(_) | ReadError::Forked(_)) => unreachable!("no point was located"),
        }
        progress.tick_and_draw(1);
    }
    if !faults.is_empty() {
        let present = reader.storage.list_line(reader.line).await?;
        faults.retain(|(id, _)| match id {
            ObjectId::Segment(_) => present.contains(*id),
            ObjectId::Part(base, _) | ObjectId::End(base, _) => {
                present.bases.get(base).is_some_and(|objects| objects.end.is_some())
            }
        });
    }
    Ok(ScrubReport {
        spans: reader.objects.without(faults.iter().map(|(id, _)| *id)).spans(),
        faults: faults
            .iter()
            .map(|(id, fault)| format!("{} {fault}", ObjectName(reader.line, *id)))
            .collect(),
        undecrypted,
    })
}

// SPDX-License-Identifier: Apache-2.0
//! The plan for restoring a point: what the target has beyond it.
//!
//! Holds     the operator who names a point gives up the later writes, and nothing else.

use super::{
    point::RestorePoint, reader::BackupReader, snapshots_beside::compare_with_snapshots, trust::RestoredTrust,
};
use crate::{
    error::{BackupError, Result},
    moment::local_time,
};
use bytes::Bytes;
use cairn_core::mirror::UsersStep;
use cairn_restore::{LaterUsers, Loss, Plan, Rivalry, SourceEnd};
use prost::Message as _;

/// # Errors
/// If the target fails, or the users cannot be decoded.
pub async fn plan_point(reader: &BackupReader, point: &RestorePoint) -> Result<Plan> {
    let mut losses = Vec::new();
    let snapshots = compare_with_snapshots(reader);
    let is_later = |loss: &Loss| {
        matches!(loss, Loss::OtherSnapshot { rivalry: Rivalry::HigherRevision(_) | Rivalry::SavedLater, .. })
    };
    let is_point_named = reader.goal().is_some();
    // Naming a point gives up the writes in such a snapshot, but not its changes of users.
    let skips_later_snapshot = is_point_named && snapshots.iter().any(is_later);
    if !is_point_named {
        losses.extend(snapshots);
        if reader.has_later_line && reader.highest_revision() > reader.listed_end.revision {
            losses.push(Loss::LaterTimeline { revision: reader.highest_revision() });
        }
    }
    let trust = RestoredTrust::read(reader, point).await?;
    // Even a cluster without authentication may have turned it on in those objects.
    if trust.has_unread_objects || skips_later_snapshot {
        losses.push(Loss::UnreadRevocations);
    }
    if point.is_in_doubt {
        losses.push(Loss::SavedLate);
    }
    let cluster_id = reader.line.cluster_id;
    // It counts even if it is the point, because no store of another cluster is then taken for the newest state.
    let at_end = LaterUsers {
        place: "the backup".to_owned(),
        cluster_id,
        users: decode_users(trust.newest_users.as_ref().unwrap_or(&point.access.users))?,
    };

    let revision = point.revision;
    let written = point.second.map(|second| format!(", written {}", local_time(second))).unwrap_or_default();
    let mut facts = vec![
        ("line".to_owned(), reader.line.to_string()),
        ("point".to_owned(), format!("revision {revision}{written}")),
    ];
    if reader.listed_end.revision > revision {
        let last = reader.listed_end.revision;
        facts.push(("left out".to_owned(), format!("the writes after revision {revision}, up to {last}")));
    }
    Ok(Plan {
        facts,
        end: SourceEnd { cluster_id, revision, ..SourceEnd::default() },
        highest_revision: reader.highest_revision(),
        losses,
        users: decode_users(&point.access.users)?,
        later_users: vec![at_end],
        registry: trust.registry,
        authority: trust.authority,
    })
}

fn decode_users(users: &Bytes) -> Result<UsersStep> {
    UsersStep::decode(users.clone())
        .map_err(|error| BackupError::other(format!("the users of the backup cannot be read: {error}")))
}

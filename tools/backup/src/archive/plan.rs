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
use cairn_restore::{Loss, LossName, Plan, SourceEnd, choose_users};
use prost::Message as _;

pub struct PointPlan {
    pub plan: Plan,
    /// The encoded users and roles that must take the place of those of the point.
    pub users: Option<Bytes>,
}

/// `accepted` decides between the users of the point and those at the end of its timeline.
///
/// # Errors
/// If the target fails, or the users cannot be decoded.
pub async fn plan_point(
    reader: &BackupReader,
    point: &RestorePoint,
    accepted: &[LossName],
) -> Result<PointPlan> {
    let mut losses = Vec::new();
    if reader.goal().is_none() {
        losses.extend(compare_with_snapshots(reader));
        if reader.has_later_line && reader.highest_revision > reader.listed_end.revision {
            losses.push(Loss::LaterTimeline { revision: reader.highest_revision });
        }
    }
    let trust = RestoredTrust::read(reader, point).await?;
    let of_point = decode_users(&point.access.users)?;
    let newest = decode_users(trust.newest_users.as_ref().unwrap_or(&point.access.users))?;
    // Even a cluster without authentication may have turned it on in those objects.
    if trust.has_unread_objects {
        losses.push(Loss::UnreadRevocations);
    }
    let mut users = None;
    if let Some(choice) = choose_users(&of_point, &newest, accepted) {
        losses.extend(choice.loss);
        users = Some(choice.users.encode_to_vec().into());
    }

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
    let end = SourceEnd { cluster_id: reader.line.cluster_id, revision, ..SourceEnd::default() };
    Ok(PointPlan { plan: Plan { facts, end, highest_revision: reader.highest_revision, losses }, users })
}

fn decode_users(users: &Bytes) -> Result<UsersStep> {
    UsersStep::decode(users.clone())
        .map_err(|error| BackupError::other(format!("the users of the backup cannot be read: {error}")))
}

// SPDX-License-Identifier: Apache-2.0
//! Joins the segments of a timeline into larger objects.
//!
//! Owns      the order of the steps, and how much one survey joins.
//! Holds     1. a segment goes only after its joined object was read back, and a survey later. So a reader that has
//!              just listed the timeline still finds it;
//!           2. a target that removes nothing gets no more joined objects.
//! Never     needs the key of an encrypted backup.

use super::{status::BackupEvent, survey::LineKeeper};
use crate::{
    archive::{
        catalog::LineCatalog,
        joining::{Group, groups, needless_segments},
        name::{ObjectId, ObjectName},
        object,
    },
    error::Result,
};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

/// That is 27 times what a backup writes between two surveys, so it catches up with an older version's segments.
const GROUPS_PER_SURVEY_MAX: usize = 16;
const SEGMENTS_AT_ONCE: usize = 8;

impl LineKeeper<'_> {
    /// Removes the segments that the last survey has joined, and joins the next ones.
    pub(super) async fn join(&mut self, objects: &LineCatalog) -> Result {
        let mut objects = objects.without(self.damaged.iter().copied());
        // If the removal fails, nothing is joined: each joined object would only be a second copy.
        self.remove_needless(&mut objects).await?;
        let mut segments = 0;
        let mut joined = 0;
        for group in groups(&objects, self.backup.options.join_count).iter().take(GROUPS_PER_SURVEY_MAX) {
            if self.join_group(group).await? {
                segments += group.segments.len();
                joined += 1;
            }
        }
        if joined == 0 {
            return Ok(());
        }
        self.backup.status.report(BackupEvent::Joined { segments, objects: joined })
    }

    async fn remove_needless(&mut self, objects: &mut LineCatalog) -> Result {
        for (joined, segments) in needless_segments(objects) {
            let joined = ObjectId::Segment(joined);
            let is_sound = objects.contains(joined) && self.read_checked(joined).await?.is_some();
            if !is_sound {
                // The segments will be joined again.
                objects.remove(joined);
                continue;
            }
            let ids = Vec::from_iter(segments.into_iter().map(ObjectId::Segment));
            let names = Vec::from_iter(ids.iter().map(|id| ObjectName(self.line, *id)));
            self.backup.storage.delete(&names).await?;
            for id in ids {
                objects.remove(id);
            }
        }
        Ok(())
    }

    /// Returns false if a segment is damaged or gone.
    async fn join_group(&mut self, group: &Group) -> Result<bool> {
        let storage = &self.backup.storage;
        let names =
            Vec::from_iter(group.segments.iter().map(|id| ObjectName(self.line, ObjectId::Segment(*id))));
        let fetching = stream::iter(&names).map(|name| storage.get(*name)).buffered(SEGMENTS_AT_ONCE);
        let fetched: Vec<_> = fetching.try_collect().await?;
        let Some(segments) = fetched.into_iter().collect::<Option<Vec<_>>>() else { return Ok(false) };
        let mut last = None;
        let mut is_sound = true;
        for (name, segment) in names.iter().zip(&segments) {
            match object::check(*name, segment) {
                Ok((header, _)) => last = Some(header),
                Err(fault) => {
                    self.note_damage(name.1, &fault)?;
                    is_sound = false;
                }
            }
        }
        if !is_sound {
            return Ok(false);
        }
        let name = ObjectName(self.line, ObjectId::Segment(group.joined));
        let joined = object::join(name, &segments, last.expect("a group has segments"));
        self.backup.put_with_retries(name, &joined).await?;
        self.damaged.remove(&name.1);
        Ok(true)
    }
}

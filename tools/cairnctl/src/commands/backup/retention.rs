// SPDX-License-Identifier: Apache-2.0
//! `--keep` and `--keep-for`: which old backups go, and which are held because later ones have lost data.
//!
//! Owns      that decision, and what is known about the content of each backup.
//! Holds     1. the backup that was just made is never removed, even if the clock is wrong;
//!           2. a backup is compared with the next one and with the newest before it is removed;
//!           3. every hold is durable before the first removal, and the oldest backup goes first. So a run that is
//!              killed leaves the next run the same pairs to compare.
//! Never     removes a held backup, or a file that does not have the name of a backup of the same history.

use super::{content::BackupContent, directory::BackupDir};
use crate::failure::{Failure, Outcome};
use cairn_backup::files::folder::{BackupFile, may_replace, same_cluster};
use std::{collections::BTreeMap, fs::File, io, time::Duration};

const OTHER_HISTORY: &str =
    "the next backup has another history: its cluster was emptied or restored, or is another one";

pub(crate) struct RetentionPolicy {
    /// Zero means no limit.
    count_max: usize,
    /// Zero means no limit.
    age_max: Duration,
    /// By the name of the backup. A schedule reads each file once. `None` stands for a damaged file.
    contents: BTreeMap<String, Option<BackupContent>>,
}

/// The outcome of the comparisons.
#[derive(Default)]
pub(crate) struct RetentionDecision {
    /// The backups to remove, the oldest first.
    pub expired: Vec<String>,
    /// The held backups, each with the reason.
    pub held: BTreeMap<String, String>,
}

impl RetentionPolicy {
    pub(super) fn new(count_max: usize, age_max: Duration) -> RetentionPolicy {
        RetentionPolicy { count_max, age_max, contents: BTreeMap::new() }
    }

    /// Holds the backups that `newest` cannot replace, and names those that may go.
    pub(super) async fn decide(
        &mut self,
        backup_dir: &BackupDir,
        newest: &str,
        content: BackupContent,
    ) -> Outcome<RetentionDecision> {
        let mut earlier = backup_dir.list()?;
        earlier.retain(|backup| backup.name != newest && same_cluster(&backup.name, newest));
        self.contents.retain(|name, _| earlier.iter().any(|backup| backup.name == *name));
        self.contents.insert(newest.to_owned(), Some(content));
        hold_other_history(backup_dir, newest, &earlier)?;
        let mut decision = RetentionDecision::default();
        let released = take_holds(backup_dir, newest, &earlier, &mut decision)?;
        earlier.retain(|backup| may_replace(newest, &backup.name));
        let mut retained = 1;
        let mut behind_hold = false;
        for (at, backup) in earlier.iter().enumerate() {
            if decision.held.contains_key(&backup.name) {
                behind_hold = true;
                continue;
            }
            let expired = self.is_expired(backup, retained);
            // The one before the newest is compared at once, so that the operator hears of a loss early.
            if (expired || at == 0) && released.as_ref().is_none_or(|released| backup.name > *released) {
                let mut loss = self.sudden_loss(backup_dir, backup, &earlier[..at], content).await;
                if loss.is_none() && !behind_hold {
                    loss = self.gradual_loss(backup_dir, backup, content, &earlier, &decision).await;
                }
                if let Some(reason) = loss {
                    backup_dir.hold(&backup.name, &reason)?;
                    decision.held.insert(backup.name.clone(), reason);
                    behind_hold = true;
                    continue;
                }
            }
            if expired { decision.expired.push(backup.name.clone()) } else { retained += 1 }
        }
        decision.expired.reverse();
        Ok(decision)
    }

    fn is_expired(&self, backup: &BackupFile, newer: usize) -> bool {
        let too_old =
            !self.age_max.is_zero() && backup.created_at.elapsed().is_ok_and(|age| age > self.age_max);
        let too_many = self.count_max > 0 && newer >= self.count_max;
        too_old || too_many
    }

    /// Compares a backup with the next intact one among the `newer` ones, or else with the newest.
    async fn sudden_loss(
        &mut self,
        backup_dir: &BackupDir,
        backup: &BackupFile,
        newer: &[BackupFile],
        newest: BackupContent,
    ) -> Option<String> {
        let own = match self.content(backup_dir, &backup.name).await {
            Ok(own) => own?,
            Err(failure) => return Some(format!("it cannot be compared: {failure}")),
        };
        for next in newer.iter().rev() {
            if let Ok(Some(next)) = self.content(backup_dir, &next.name).await {
                return own.loss_in(&next);
            }
        }
        own.loss_in(&newest)
    }

    /// Finds a store that shrank in small steps. One held backup of about that size is enough.
    async fn gradual_loss(
        &mut self,
        backup_dir: &BackupDir,
        backup: &BackupFile,
        newest: BackupContent,
        earlier: &[BackupFile],
        decision: &RetentionDecision,
    ) -> Option<String> {
        let own = self.contents.get(&backup.name).copied().flatten()?;
        let loss = own.loss_in(&newest)?;
        for backup in earlier.iter().filter(|backup| decision.held.contains_key(&backup.name)) {
            if let Ok(Some(held)) = self.content(backup_dir, &backup.name).await
                && own.shrinkage_in(&held).is_none()
            {
                return None;
            }
        }
        Some(loss)
    }

    /// Returns `None` for a damaged file, and an error for one that cannot be opened.
    async fn content(&mut self, backup_dir: &BackupDir, name: &str) -> Outcome<Option<BackupContent>> {
        if let Some(known) = self.contents.get(name) {
            return Ok(*known);
        }
        let file = File::open(backup_dir.dir.join(name))?;
        // The listener for metrics and the signals need this thread.
        let read = tokio::task::spawn_blocking(move || BackupContent::read(&file).ok()).await;
        let content = read.map_err(|error| Failure::error(error.to_string()))?;
        self.contents.insert(name.to_owned(), content);
        Ok(content)
    }
}

/// If `newest` is the first backup of its history, holds the one before it. A restore then does not pass over that.
fn hold_other_history(backup_dir: &BackupDir, newest: &str, earlier: &[BackupFile]) -> io::Result<()> {
    let has_same_history =
        |backup: &BackupFile| may_replace(newest, &backup.name) && may_replace(&backup.name, newest);
    let is_first = !earlier.iter().any(has_same_history);
    match earlier.first() {
        Some(last) if is_first && !last.held && !may_replace(newest, &last.name) => {
            backup_dir.hold(&last.name, OTHER_HISTORY)
        }
        _ => Ok(()),
    }
}

/// Puts the holds of this cluster into `decision`. Returns the newest held backup that the operator has taken away:
/// that decides for the older ones too, so its note stays as long as one of them does.
fn take_holds(
    backup_dir: &BackupDir,
    newest: &str,
    earlier: &[BackupFile],
    decision: &mut RetentionDecision,
) -> io::Result<Option<String>> {
    let mut released = None;
    let may_expire = |backup: &BackupFile| !backup.held && may_replace(newest, &backup.name);
    for (name, reason) in backup_dir.holds()?.into_iter().filter(|(name, _)| same_cluster(name, newest)) {
        if earlier.iter().any(|backup| backup.name == name) {
            decision.held.insert(name, reason);
        } else if earlier.iter().any(|backup| backup.name < name && may_expire(backup)) {
            released = Some(name);
        } else {
            backup_dir.forget_hold(&name)?;
        }
    }
    Ok(released)
}

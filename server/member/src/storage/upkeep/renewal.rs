// SPDX-License-Identifier: Apache-2.0
//! Replaces the store's dictionaries at intervals, because they keep pieces of values that may be deleted by now.
//!
//! Owns      the file whose time says when the last renewal began, and the pace of a renewal.
//! Holds     a renewal stays due until it has ended, also after a restart or with a clock that was set back.
//! Never     ends the member, or works while the disk or the quota is nearly full.

use super::compression::step_within_quota;
use crate::{state::shared::SharedState, types::ErasureError};
use cairn_engine::{
    DICTIONARIES_MAX, RecodingGoal,
    io::{PRIVATE_MODE, Progress},
};
use std::{
    error::Error,
    fs::File,
    io,
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
    time::{Duration, Instant, SystemTime},
};
use tracing::{info, warn};

const RENEWED_FILE: &str = "dictionaries.renewed";
const AGE_MAX: Duration = Duration::from_hours(30 * 24);
/// How often the age is checked, and a failed renewal is tried again.
const CHECK_EVERY: Duration = Duration::from_hours(1);
/// A rest is this many times as long as the step before it.
const REST_TIMES: u32 = 9;

pub(super) struct DictionaryRenewal {
    due: Instant,
    /// The start of the renewal under way.
    began: Option<SystemTime>,
}

impl DictionaryRenewal {
    pub(super) fn new() -> DictionaryRenewal {
        DictionaryRenewal { due: Instant::now(), began: None }
    }

    /// Does one step if it is due.
    pub(super) fn work(&mut self, shared: &SharedState) {
        let now = Instant::now();
        if now < self.due || shared.disk.db.stats().dictionaries == 0 || shared.disk.needs().is_tight() {
            return;
        }
        let progress = self.step(shared).unwrap_or_else(|error| {
            warn!(%error, "cannot replace the dictionaries of the store; the next try is in an hour");
            Progress::Done
        });
        let rest = if progress == Progress::More { now.elapsed() * REST_TIMES } else { CHECK_EVERY };
        self.due = Instant::now() + rest;
    }

    fn step(&mut self, shared: &SharedState) -> Result<Progress, Box<dyn Error>> {
        let db = &shared.disk.db;
        let file = open_or_create(&shared.disk.dir.member.join(RENEWED_FILE))?;
        let Some(began) = self.began else {
            let is_old = match file.metadata()?.modified()?.elapsed() {
                Ok(age) => age >= AGE_MAX,
                Err(ahead) => ahead.duration() >= CHECK_EVERY,
            };
            // A store with a full list could train no dictionary for a new kind of value.
            if !is_old && db.stats().dictionaries < DICTIONARIES_MAX as u64 {
                return Ok(Progress::Done);
            }
            db.begin_recoding(RecodingGoal::FreshDictionary)?;
            self.began = Some(SystemTime::now());
            return Ok(Progress::More);
        };
        let progress = db.recode(step_within_quota(shared).ok_or(ErasureError::NoQuota)?)?;
        if progress == Progress::Done {
            db.confirm()?;
            file.set_modified(began)?;
            self.began = None;
            info!("replaced the dictionaries of the store");
        }
        Ok(progress)
    }
}

fn open_or_create(path: &Path) -> io::Result<File> {
    File::options().append(true).create(true).mode(PRIVATE_MODE).open(path)
}

// SPDX-License-Identifier: Apache-2.0
//! Reads a member's newest checkpoint with its log applied, and moves to a newer checkpoint when the member overtakes
//! this one.
//!
//! A checkpoint is overtaken when the member writes over its pages while they are read.
//!
//! Owns      the pairing of a checkpoint with the log after it, the loop, and the ways in which a step ends.
//! Holds     1. the log is read after the checkpoint is chosen, so the command sees everything that the member
//!              acknowledged before it began;
//!           2. if a step is overtaken, it runs again over a newer checkpoint, and continues where it was;
//!           3. if a command cannot continue, because a compaction has taken its revision, it begins again on a
//!              private copy. Its output is held back until then, so nothing is printed twice.
//! Never     reports damage that is only the member's own writing.

use std::cell::Cell;
use std::fmt::Display;

use cairn_core::replay::replay;
use cairn_core::state::Fatal;
use cairn_core::{EntryId, LogIndex, Term};
use cairn_engine::Error;
use cairn_engine::inspect::{self, Store};
use cairn_engine::wal::{Base, LogLook, LogPart};
use cairn_mvcc::{InspectedStore, OpError, SCHEMA};

use super::log;
use super::private_copy::PrivateCopy;
use crate::outcome::{Failure, Outcome};
use crate::output::Output;
use crate::place::Place;
use crate::progress::{Progress, Unit};
use crate::{cli, copy};

/// The command fails if a step is overtaken this often without any progress.
const IDLE_MAX: u32 = 20;

/// Why a step ended early.
pub enum Stop {
    /// An error of the store. The cause may be that the checkpoint was overtaken.
    Store(Error),
    /// Anything else.
    Failure(Failure),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Stop {
        Stop::Store(error)
    }
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Stop {
        Stop::Failure(failure)
    }
}

impl From<OpError> for Stop {
    fn from(error: OpError) -> Stop {
        match error {
            OpError::Engine(error) => Stop::Store(error),
            other => Stop::Failure(Failure::Unable(other.to_string())),
        }
    }
}

impl From<Fatal> for Stop {
    fn from(fatal: Fatal) -> Stop {
        match fatal {
            Fatal::Engine(error) => Stop::Store(error),
            other => Stop::Failure(other.into()),
        }
    }
}

/// Checks that the store has `revision`: it is neither compacted nor in the future.
pub fn readable(stored: &InspectedStore, revision: i64) -> Result<(), Stop> {
    let (oldest, newest) = (stored.compact_revision().max(1), stored.revision());
    if (oldest..=newest).contains(&revision) {
        return Ok(());
    }
    let has = match newest - oldest {
        0 => format!("revision {newest} alone"),
        _ => format!("revisions {oldest} to {newest}"),
    };
    let text = format!("revision {revision} cannot be read: the store has {has}");
    Err(Stop::Failure(Failure::Unable(text)))
}

/// The data of a member, as its files show it.
pub struct Contents {
    pub place: Place,
    with_log: bool,
    looked: Option<Looked>,
    /// The last log entry that was applied.
    last: Option<EntryId>,
    /// The member has overtaken a step.
    overtaken: bool,
}

struct Looked {
    store: Store,
    stored: InspectedStore,
}

impl Contents {
    /// Finds the store and the log that the command line names. Warns on standard error if there is no log.
    pub fn find(store: &cli::StoreDir, args: &cli::Replay) -> Outcome<Contents> {
        let place = Place::look(&cli::Place { dir: store.dir.clone(), wal_dir: args.wal_dir.clone() })?;
        if place.log.is_none() && !args.without_log {
            eprintln!(
                "engine: there is no log in {}: the writes after the newest checkpoint are missing; say where the log is \
                 with --wal-dir",
                place.store.join("wal").display()
            );
        }
        Ok(Contents::of(place, !args.without_log))
    }

    pub fn of(place: Place, with_log: bool) -> Contents {
        let with_log = with_log && place.log.is_some();
        Contents { place, with_log, looked: None, last: None, overtaken: false }
    }

    /// Returns true if the log after the newest checkpoint is left out.
    pub fn is_checkpoint_alone(&self) -> bool {
        !self.with_log
    }

    /// Runs `command`. If it fails after the member has overtaken it, runs it again on a private copy.
    pub fn complete(
        mut self,
        output: &mut Output,
        mut command: impl FnMut(&mut Contents, &mut Output) -> Outcome,
    ) -> Outcome {
        if copy::is_running(&self.place.store) {
            output.hold();
        }
        match command(&mut self, output) {
            Err(Failure::Unable(why)) if self.overtaken && output.is_held() => {
                output.discard();
                let copy = self.create_copy(&why)?;
                self.switch_to(copy)?;
                command(&mut self, output)
            }
            Err(Failure::Unable(why)) if self.overtaken => {
                let hint = "with more free space in TMPDIR, the command can begin again by itself";
                Err(Failure::Unable(format!("{why}; {hint}")))
            }
            done => output.release().and(done),
        }
    }

    /// Calls `step` over the newest checkpoint alone. If it is overtaken, calls it again on a private copy, which
    /// then also serves all later steps.
    pub fn on_checkpoint<T>(&mut self, mut step: impl FnMut(&Store) -> Result<T, Error>) -> Outcome<T> {
        if let Some(looked) = &self.looked {
            return Ok(step(&looked.store)?);
        }
        let store = Store::open(&self.place.vfs, &self.place.store, SCHEMA)?;
        let why = match step(&store).map_err(|error| store.judge(error)) {
            Err(overtaken @ Error::Overtaken { .. }) => overtaken.to_string(),
            done => return Ok(done?),
        };
        match self.create_copy(&why) {
            Ok(copy) => Ok(step(self.switch_to(copy)?)?),
            Err(no_copy) => match inspect::look(&self.place.vfs, &self.place.store, SCHEMA, step) {
                Err(Error::Overtaken { .. }) => Err(no_copy),
                done => Ok(done?),
            },
        }
    }

    fn create_copy(&self, why: &str) -> Outcome<PrivateCopy> {
        PrivateCopy::create(&self.place, &std::env::temp_dir(), 1).map_err(|failure| {
            Failure::Unable(format!("{why}; {}: name another directory in TMPDIR", failure.into_text()))
        })
    }

    /// Fills `copy`, and reads only that from now on.
    fn switch_to(&mut self, copy: PrivateCopy) -> Outcome<&Store> {
        self.looked = None;
        let (store, part) = copy.fill(&self.place, self.with_log)?;
        let stored = match part {
            Some(part) => self.apply(&store, part)?,
            None => InspectedStore::new(store.view())?,
        };
        Ok(&self.looked.insert(Looked { store, stored }).store)
    }

    /// Calls `step` over the newest state, and again over a newer one each time it is overtaken. `step` counts its
    /// progress in `moved`, so that a retry that gets further does not count as idle.
    pub fn follow<T>(
        &mut self,
        moved: &Cell<u64>,
        mut step: impl FnMut(&InspectedStore) -> Result<T, Stop>,
    ) -> Outcome<T> {
        let (mut idle, mut at) = (0, moved.get());
        loop {
            let looked = self.looked.take().map_or_else(|| self.look(), Ok);
            let done = looked.and_then(|looked| {
                let done = step(&looked.stored).map_err(|stop| judged(&looked.store, stop));
                // After an error of the store the checkpoint may be overtaken, so it is not used again.
                if !matches!(done, Err(Stop::Store(_))) {
                    self.looked = Some(looked);
                }
                done
            });
            let error = match done {
                Ok(done) => return Ok(done),
                Err(Stop::Failure(failure)) => return Err(failure),
                Err(Stop::Store(error)) => error,
            };
            idle = if moved.get() > at { 0 } else { idle + 1 };
            at = moved.get();
            let overtaken = matches!(error, Error::Overtaken { .. });
            self.overtaken |= overtaken;
            if !overtaken || idle == IDLE_MAX {
                return Err(error.into());
            }
        }
    }

    fn look(&mut self) -> Result<Looked, Stop> {
        let store = Store::open(&self.place.vfs, &self.place.store, SCHEMA)?;
        let stored = match self.with_log {
            true => self.with_log_on(&store),
            false => InspectedStore::new(store.view()).map_err(Stop::from),
        };
        let stored = stored.map_err(|stop| match judged(&store, stop) {
            Stop::Store(Error::Corrupt(damage)) if self.with_log => Failure::Damage(hinted(&damage)).into(),
            Stop::Failure(Failure::Unable(text)) if self.with_log => Failure::Unable(hinted(&text)).into(),
            other => other,
        })?;
        Ok(Looked { store, stored })
    }

    /// Applies the whole log after the checkpoint `store` to it, in memory.
    fn with_log_on(&mut self, store: &Store) -> Result<InspectedStore, Stop> {
        let part = log_behind(&self.place, store)?;
        self.check_history(&part)?;
        Ok(self.apply(store, part)?)
    }

    fn apply(&mut self, store: &Store, part: LogPart) -> Result<InspectedStore, Fatal> {
        let db = store.in_memory()?;
        let mut progress =
            Progress::new("applying the log", Unit::Things("entries"), part.entries.len() as u64);
        let state = replay(&db, part.entries, |entries| {
            progress.tick(entries);
            Ok(())
        })?;
        self.last = Some(state.last_applied());
        Ok(InspectedStore::new(db.view())?)
    }

    /// A new leader may have cut uncommitted entries from the log. If the command has already printed them, it cannot
    /// take them back, so it fails.
    fn check_history(&self, part: &LogPart) -> Result<(), Stop> {
        let Some(EntryId { index: LogIndex(index), term: Term(term) }) =
            self.last.filter(|last| last.index.0 >= part.base.index)
        else {
            return Ok(());
        };
        let now = match index - part.base.index {
            0 => Some(part.base.term),
            n => part.entries.get(n as usize - 1).map(|entry| entry.term),
        };
        if now == Some(term) {
            return Ok(());
        }
        let text = "a new leader of the cluster cut the log while it was read: begin again";
        Err(Failure::Unable(text.into()).into())
    }
}

/// Returns the log after the checkpoint `store`. Choose the checkpoint before you call this, or entries may be
/// missing.
pub fn log_behind(place: &Place, store: &Store) -> Result<LogPart, Error> {
    let dir = place.log.as_ref().expect("the caller made sure that there is a log");
    let meta = &store.slot().meta;
    let look = LogLook::open_after(&*place.vfs, dir, meta.applied_index, || log::evidence(place).map(Some))?;
    let install = store.superblock().install;
    LogPart::behind(&look, Base { index: meta.applied_index, term: meta.applied_term, install })
}

/// Adds a hint: if the log cannot be applied, the checkpoint can still be read alone.
fn hinted(why: &dyn Display) -> String {
    format!("{why}; --without-log shows the newest checkpoint alone")
}

fn judged(store: &Store, stop: Stop) -> Stop {
    match stop {
        Stop::Store(error) => Stop::Store(store.judge(error)),
        failure => failure,
    }
}

// SPDX-License-Identifier: Apache-2.0
//! Reads a member's newest checkpoint with its WAL applied, and moves to a newer checkpoint when the member overtakes
//! this one.
//!
//! A checkpoint is overtaken when the member writes over its pages while they are read.
//!
//! Owns      the pairing of a checkpoint with the WAL after it, the loop, and the ways in which a step ends.
//! Holds     1. the WAL is read after the checkpoint is chosen, so the command sees everything that the member
//!              acknowledged before it began;
//!           2. if a step is overtaken, it runs again over a newer checkpoint, and continues where it was;
//!           3. if a command cannot continue, because a compaction has taken its revision, it begins again on a
//!              private copy. Its output is held back until then, so nothing is printed twice.
//! Never     reports damage that is only the member's own writing.

use std::cell::Cell;
use std::fmt::Display;

use cairn_core::replay::replay;
use cairn_core::state::FatalError;
use cairn_core::{EntryId, LogIndex, Term};
use cairn_engine::Error;
use cairn_engine::embedded::check_embedded_log;
use cairn_engine::inspect::{self, Store};
use cairn_engine::wal::{LogBase, LogInspector, LogPart};
use cairn_mvcc::{InspectedStore, OpError, SCHEMA};

use super::private_copy::PrivateCopy;
use super::{embedded_kind_of, log, members_of, skipped_index};
use crate::member_paths::MemberPaths;
use crate::outcome::{Failure, Outcome};
use crate::output::Output;
use crate::{cli, copy};
use cairn_cli::progress::{Progress, ProgressUnit};

/// The command fails if a step is overtaken this often without any progress.
const IDLE_MAX: u32 = 20;
/// The memory for what lookups remember. An export gets half as much besides, for its batch of revisions.
pub(super) const CACHE_BYTES_MAX: usize = 1 << 30;
/// The command may run in the container of the member, and share its memory limit.
const CACHE_BYTES_BESIDE_MEMBER_MAX: usize = 64 << 20;

/// Why a step ended early.
pub(crate) enum StepError {
    /// An error of the store. The cause may be that the checkpoint was overtaken.
    Store(Error),
    /// Anything else.
    Failure(Failure),
}

impl From<Error> for StepError {
    fn from(error: Error) -> StepError {
        StepError::Store(error)
    }
}

impl From<Failure> for StepError {
    fn from(failure: Failure) -> StepError {
        StepError::Failure(failure)
    }
}

impl From<OpError> for StepError {
    fn from(error: OpError) -> StepError {
        match error {
            OpError::Engine(error) => StepError::Store(error),
            other => StepError::Failure(Failure::Unable(other.to_string())),
        }
    }
}

impl From<FatalError> for StepError {
    fn from(fatal: FatalError) -> StepError {
        match fatal {
            FatalError::Engine(error) => StepError::Store(error),
            other => StepError::Failure(other.into()),
        }
    }
}

/// Checks that the store has `revision`: it is neither compacted nor in the future.
pub(super) fn readable(stored: &InspectedStore, revision: i64) -> Result<(), StepError> {
    let oldest = stored.compact_revision().max(1);
    let newest = stored.revision();
    if (oldest..=newest).contains(&revision) {
        return Ok(());
    }
    let has = match newest - oldest {
        0 => format!("revision {newest} alone"),
        _ => format!("revisions {oldest} to {newest}"),
    };
    let text = format!("revision {revision} cannot be read: the store has {has}");
    Err(StepError::Failure(Failure::Unable(text)))
}

fn find_paths(store: &cli::StoreDir, args: &cli::ReplayArgs) -> Outcome<MemberPaths> {
    super::unpack::find_keys(&cli::MemberArgs { dir: store.dir.clone(), wal_dir: args.wal_dir.clone() })
}

/// The command itself reports a store that cannot be read.
fn is_embedded(paths: &MemberPaths) -> bool {
    let Ok(store) = Store::open(&paths.vfs, &paths.store, SCHEMA) else { return false };
    members_of(&store).is_ok_and(|members| embedded_kind_of(&store, &members).is_some())
}

/// The data of a member, as its files show it.
pub(crate) struct MemberContents {
    pub paths: MemberPaths,
    with_log: bool,
    opened: Option<OpenStore>,
    /// The last WAL entry that was applied.
    last: Option<EntryId>,
    /// The member has overtaken a step.
    overtaken: bool,
}

struct OpenStore {
    store: Store,
    stored: InspectedStore,
}

impl MemberContents {
    /// Finds the store and the WAL that the command line names. Warns on standard error if there is no WAL.
    pub(crate) fn find(store: &cli::StoreDir, args: &cli::ReplayArgs) -> Outcome<MemberContents> {
        Ok(MemberContents::at(find_paths(store, args)?, args))
    }

    fn at(paths: MemberPaths, args: &cli::ReplayArgs) -> MemberContents {
        if paths.log.is_none() && !args.without_log {
            eprintln!(
                "engine: there is no log in {}: the writes after the newest checkpoint are missing; say where the log is \
                 with --wal-dir",
                paths.default_log().display()
            );
        }
        MemberContents::new(paths, !args.without_log)
    }

    /// Does the same for a command whose result replaces the store. It refuses a `Database` without its WAL.
    /// For a member, released scripts rely on the warning.
    pub(crate) fn find_whole(store: &cli::StoreDir, args: &cli::ReplayArgs) -> Outcome<MemberContents> {
        let paths = find_paths(store, args)?;
        if paths.log.is_none() && !args.without_log && store.dir.is_dir() && is_embedded(&paths) {
            return Err(Failure::Unable(format!(
                "there is no log in {}: bring it back, or pass --without-log to leave out the writes after the newest \
                 checkpoint",
                paths.default_log().display()
            )));
        }
        Ok(MemberContents::at(paths, args))
    }

    pub(crate) fn new(paths: MemberPaths, with_log: bool) -> MemberContents {
        let with_log = with_log && paths.log.is_some();
        MemberContents { paths, with_log, opened: None, last: None, overtaken: false }
    }

    /// Returns true if the WAL after the newest checkpoint is left out.
    pub(crate) fn is_checkpoint_alone(&self) -> bool {
        !self.with_log
    }

    /// Runs `command`. If it fails after the member has overtaken it, runs it again on a private copy.
    pub(crate) fn complete(
        mut self,
        output: &mut Output,
        mut command: impl FnMut(&mut MemberContents, &mut Output) -> Outcome,
    ) -> Outcome {
        if copy::is_running(&self.paths.store) {
            output.hold();
        }
        match command(&mut self, output) {
            Err(Failure::Unable(reason)) if self.overtaken && output.is_held() => {
                output.discard();
                let copy = self.create_copy(&reason)?;
                self.switch_to(copy)?;
                command(&mut self, output)
            }
            Err(Failure::Unable(reason)) if self.overtaken => {
                let hint = "with more free space in TMPDIR, the command can begin again by itself";
                Err(Failure::Unable(format!("{reason}; {hint}")))
            }
            done => output.release().and(done),
        }
    }

    /// Calls `step` over the newest checkpoint alone. If it is overtaken, calls it again on a private copy, which
    /// then also serves all later steps.
    pub(crate) fn on_checkpoint<T>(
        &mut self,
        mut step: impl FnMut(&Store) -> Result<T, Error>,
    ) -> Outcome<T> {
        if let Some(opened) = &self.opened {
            return Ok(step(&opened.store)?);
        }
        let store = Store::open(&self.paths.vfs, &self.paths.store, SCHEMA)?;
        let reason = match step(&store).map_err(|error| store.classify_error(error)) {
            Err(overtaken @ Error::Overtaken { .. }) => overtaken.to_string(),
            done => return Ok(done?),
        };
        match self.create_copy(&reason) {
            Ok(copy) => Ok(step(self.switch_to(copy)?)?),
            Err(no_copy) => match inspect::with_store(&self.paths.vfs, &self.paths.store, SCHEMA, step) {
                Err(Error::Overtaken { .. }) => Err(no_copy),
                done => Ok(done?),
            },
        }
    }

    fn create_copy(&self, reason: &str) -> Outcome<PrivateCopy> {
        PrivateCopy::create(&self.paths, &std::env::temp_dir(), 1).map_err(|failure| {
            Failure::Unable(format!("{reason}; {failure}: name another directory in TMPDIR"))
        })
    }

    /// Fills `copy`, and reads only that from now on.
    fn switch_to(&mut self, copy: PrivateCopy) -> Outcome<&Store> {
        self.opened = None;
        let (store, part) = copy.fill(&self.paths, self.with_log)?;
        store.cache_lookups(CACHE_BYTES_BESIDE_MEMBER_MAX);
        let stored = match part {
            Some(part) => self.apply(&store, part)?,
            None => InspectedStore::new(store.view())?,
        };
        let stored = stored.with_batch_bytes(CACHE_BYTES_BESIDE_MEMBER_MAX / 2);
        Ok(&self.opened.insert(OpenStore { store, stored }).store)
    }

    /// Calls `step` over the newest state, and again over a newer one each time it is overtaken. `step` counts its
    /// progress in `moved`, so that a retry that gets further does not count as idle.
    pub(crate) fn follow<T>(
        &mut self,
        moved: &Cell<u64>,
        mut step: impl FnMut(&InspectedStore) -> Result<T, StepError>,
    ) -> Outcome<T> {
        let mut idle = 0;
        let mut at = moved.get();
        loop {
            let opened = self.opened.take().map_or_else(|| self.open_newest(), Ok);
            let done = opened.and_then(|opened| {
                let done = step(&opened.stored).map_err(|stop| classify(&opened.store, stop));
                // After an error of the store the checkpoint may be overtaken, so it is not used again.
                if !matches!(done, Err(StepError::Store(_))) {
                    self.opened = Some(opened);
                }
                done
            });
            let error = match done {
                Ok(done) => return Ok(done),
                Err(StepError::Failure(failure)) => return Err(failure),
                Err(StepError::Store(error)) => error,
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

    fn open_newest(&mut self) -> Result<OpenStore, StepError> {
        let store = Store::open(&self.paths.vfs, &self.paths.store, SCHEMA)?;
        let is_beside_member = copy::is_running(&self.paths.store);
        let cache_bytes = if is_beside_member { CACHE_BYTES_BESIDE_MEMBER_MAX } else { CACHE_BYTES_MAX };
        store.cache_lookups(cache_bytes);
        if !self.with_log && skipped_index(&store).is_some() {
            eprintln!(
                "engine: warning: the newest checkpoint is damaged, so this shows an older one: run engine check"
            );
        }
        let stored = match self.with_log {
            true => self.with_log_on(&store),
            false => InspectedStore::new(store.view()).map_err(StepError::from),
        };
        let stored = stored.map_err(|stop| match classify(&store, stop) {
            StepError::Store(Error::Corrupt(damage)) if self.with_log => {
                Failure::Damage(with_hint(&damage)).into()
            }
            StepError::Failure(Failure::Unable(text)) if self.with_log => {
                Failure::Unable(with_hint(&text)).into()
            }
            other => other,
        })?;
        Ok(OpenStore { store, stored: stored.with_batch_bytes(cache_bytes / 2) })
    }

    /// Applies the whole WAL after the checkpoint `store` to it, in memory.
    fn with_log_on(&mut self, store: &Store) -> Result<InspectedStore, StepError> {
        let part = log_behind(&self.paths, store)?;
        self.check_history(&part)?;
        Ok(self.apply(store, part)?)
    }

    fn apply(&mut self, store: &Store, part: LogPart) -> Result<InspectedStore, FatalError> {
        let db = store.in_memory()?;
        let mut progress =
            Progress::new("applying the log", ProgressUnit::Things("entries"), part.entries.len() as u64);
        let state = replay(&db, part.entries, |entries| {
            progress.tick(entries);
            Ok(())
        })?;
        self.last = Some(state.last_applied());
        Ok(InspectedStore::new(db.view())?)
    }

    /// A new leader may have truncated uncommitted entries from the WAL. If the command has already printed them, it
    /// cannot take them back, so it fails.
    fn check_history(&self, part: &LogPart) -> Result<(), StepError> {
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

/// Returns the WAL after the checkpoint `store`. Choose the checkpoint before you call this, or entries may be
/// missing.
pub(crate) fn log_behind(paths: &MemberPaths, store: &Store) -> Result<LogPart, Error> {
    let dir = paths.log.as_ref().expect("the caller made sure that there is a log");
    let meta = &store.slot().meta;
    let view =
        LogInspector::open_after(&*paths.vfs, dir, meta.applied_index, || log::evidence(paths).map(Some))?;
    check_embedded_log(&*paths.vfs, dir, &view)?;
    let install = store.superblock().install;
    LogPart::behind(&view, LogBase { index: meta.applied_index, term: meta.applied_term, install })
}

/// Adds a hint: if the WAL cannot be applied, the checkpoint can still be read alone.
fn with_hint(reason: &dyn Display) -> String {
    format!("{reason}; --without-log shows the newest checkpoint alone")
}

fn classify(store: &Store, stop: StepError) -> StepError {
    match stop {
        StepError::Store(error) => StepError::Store(store.classify_error(error)),
        failure => failure,
    }
}

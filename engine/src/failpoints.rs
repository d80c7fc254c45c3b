// SPDX-License-Identifier: Apache-2.0
//! Failpoints: places in the code where a test can make a process wait, end, or return another result. They exist
//! only in builds with the feature `failpoints`. The crates above the engine list theirs here too.
//!
//! Owns      the points by name, the terms that are set for each, and how often a term was carried out.
//! Holds     1. without the feature, `failpoint` and `returned` do nothing, and no name is in the binary;
//!           2. a point without terms does nothing;
//!           3. a term that ends the process waits until the request that set it has its answer.
//! Never     is part of a release, or parses terms: the server of the failpoints does that.

/// True if this build has failpoints.
pub const ON: bool = cfg!(feature = "failpoints");

/// Evaluates the terms of the failpoint `name`, which the code has reached.
#[cfg(not(feature = "failpoints"))]
#[inline(always)]
pub const fn failpoint(_name: &'static str) {}

/// Evaluates the terms of the failpoint `name`. Returns the value of a term `return`; the caller then uses it instead
/// of the code that follows.
#[cfg(not(feature = "failpoints"))]
#[inline(always)]
pub const fn returned(_name: &'static str) -> Option<String> {
    None
}

/// Returns whether any point has terms.
#[cfg(not(feature = "failpoints"))]
#[inline(always)]
pub const fn any_set() -> bool {
    false
}

#[cfg(feature = "failpoints")]
pub use there::*;

#[cfg(feature = "failpoints")]
mod there {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use parking_lot::{Mutex, MutexGuard};

    /// Every point, sorted by name. The names are etcd's, for each moment that Cairn has too
    /// (`tests/rules/failpoints.tsv`).
    pub const ALL: &[&str] = &[
        "afterCommit",
        "afterStartDBTxn",
        "afterWritebackBuf",
        "applyAfterOpenSnapshot",
        "applyBeforeOpenSnapshot",
        "beforeApplyOneConfChange",
        "beforeApplyOneEntryNormal",
        "beforeCheckpointInLeaseRenew",
        "beforeCommit",
        "beforeLookupWhenForwardLeaseTimeToLive",
        "beforeLookupWhenLeaseTimeToLive",
        "beforePublishing",
        "beforeSendWatchResponse",
        "beforeStartDBTxn",
        "beforeWritebackBuf",
        "compactAfterAcquiredBatchTxLock",
        "compactAfterCommitBatch",
        "compactAfterCommitScheduledCompact",
        "compactAfterSetFinishedCompact",
        "compactBeforeCommitBatch",
        "compactBeforeCommitScheduledCompact",
        "compactBeforeSetFinishedCompact",
        "defragBeforeCopy",
        "defragBeforeRename",
        "defragOpenFileError",
        "defragdbFail",
        "raftAfterApplySnap",
        "raftAfterSave",
        "raftAfterSaveSnap",
        "raftAfterWALRelease",
        "raftBeforeAdvance",
        "raftBeforeApplySnap",
        "raftBeforeFollowerSend",
        "raftBeforeLeaderSend",
        "raftBeforeSave",
        "raftBeforeSaveSnap",
        "raftDropHeartbeat",
        "walAfterSync",
        "walBeforeSync",
    ];

    /// The exit code of a process that a term ended: the same as that of a Go program that panics.
    const PANICKED: i32 = 2;

    /// One of a chain of terms: what to do, and when.
    #[derive(Clone, PartialEq, Debug)]
    pub struct FailTerm {
        /// The chance in percent that the term is carried out. `None` means always.
        pub percent: Option<f32>,
        /// How often the term is carried out at most. `None` means without limit.
        pub times: Option<u64>,
        pub act: FailAction,
    }

    #[derive(Clone, PartialEq, Debug)]
    pub enum FailAction {
        Off,
        Return(String),
        Sleep(Duration),
        /// The process ends at once and prints this text.
        Panic(Option<String>),
        Print,
    }

    /// Why a point has nothing to report.
    #[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
    pub enum FailpointError {
        #[error("failpoint: failpoint does not exist")]
        Point,
        #[error("failpoint: failpoint is disabled")]
        Terms,
    }

    /// The terms that are set for a point.
    struct ActiveTerms {
        terms: String,
        chain: Vec<FailAction>,
        executed: u64,
    }

    static SET: Mutex<BTreeMap<&'static str, ActiveTerms>> = Mutex::new(BTreeMap::new());
    static ENDS: Mutex<()> = Mutex::new(());

    fn set_now() -> MutexGuard<'static, BTreeMap<&'static str, ActiveTerms>> {
        SET.lock()
    }

    fn known(name: &str) -> Result<&'static str, FailpointError> {
        ALL.iter().find(|known| **known == name).copied().ok_or(FailpointError::Point)
    }

    /// Sets the terms of a point. `terms` is the text that `chain` was parsed from. The crate `fail` counts and draws
    /// which term is due; it knows each term by its place in the chain.
    ///
    /// # Errors
    /// [`FailpointError::Point`].
    pub fn set(name: &str, terms: &str, chain: Vec<FailTerm>) -> Result<(), FailpointError> {
        let name = known(name)?;
        let due = chain.iter().enumerate().map(|(position, term)| {
            let percent = term.percent.map(|percent| format!("{percent}%")).unwrap_or_default();
            let times = term.times.map(|times| format!("{times}*")).unwrap_or_default();
            format!("{percent}{times}return({position})")
        });
        let due = due.collect::<Vec<_>>().join("->");
        let mut set = set_now();
        fail::cfg(name, &due).expect("terms of its own syntax");
        let chain = chain.into_iter().map(|term| term.act).collect();
        set.insert(name, ActiveTerms { terms: terms.to_owned(), chain, executed: 0 });
        Ok(())
    }

    /// Returns whether any point has terms.
    pub fn any_set() -> bool {
        !set_now().is_empty()
    }

    /// Clears a point's terms.
    ///
    /// # Errors
    /// If the point does not exist or has no terms.
    pub fn clear(name: &str) -> Result<(), FailpointError> {
        let name = known(name)?;
        let mut set = set_now();
        set.remove(name).ok_or(FailpointError::Terms)?;
        fail::remove(name);
        Ok(())
    }

    /// Returns a point's terms as they were written, and how often one of them was carried out since then.
    ///
    /// # Errors
    /// If the point does not exist or has no terms.
    pub fn terms(name: &str) -> Result<(String, u64), FailpointError> {
        let name = known(name)?;
        set_now().get(name).map(|set| (set.terms.clone(), set.executed)).ok_or(FailpointError::Terms)
    }

    /// While a caller holds this, no term ends the process.
    pub struct EndsWait(#[expect(dead_code, reason = "it is held")] MutexGuard<'static, ()>);

    pub fn ends_wait() -> EndsWait {
        EndsWait(ENDS.lock())
    }

    /// Evaluates the terms of the failpoint `name`, which the code has reached.
    pub fn failpoint(name: &'static str) {
        returned(name);
    }

    /// Evaluates the terms of the failpoint `name`. Returns the value of a term `return`; the caller then uses it
    /// instead of the code that follows.
    pub fn returned(name: &'static str) -> Option<String> {
        debug_assert!(ALL.contains(&name), "{name} is not in the list");
        let act = {
            let mut set = set_now();
            let set = set.get_mut(name)?;
            let act = set.chain[due(name)?].clone();
            set.executed += 1;
            act
        };
        match act {
            FailAction::Off => None,
            FailAction::Return(value) => Some(value),
            FailAction::Sleep(duration) => {
                std::thread::sleep(duration);
                None
            }
            FailAction::Panic(text) => end(&text.unwrap_or_else(|| name.to_owned())),
            FailAction::Print => {
                println!("failpoint print: {name}");
                None
            }
        }
    }

    /// Returns the place of the term that is due.
    fn due(name: &'static str) -> Option<usize> {
        fail::fail_point!(name, |position| position.and_then(|position| position.parse().ok()));
        None
    }

    fn end(text: &str) -> ! {
        let _waited = ends_wait();
        eprintln!("panic: failpoint panic: {text}");
        std::process::exit(PANICKED)
    }
}

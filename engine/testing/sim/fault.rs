// SPDX-License-Identifier: Apache-2.0
//! Failures of single calls.
//!
//! Holds     1. one armed failure happens once.
//! Never     fails a call unless a test armed a failure for it.

/// The kind of failure at the chosen call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A read fails with EIO.
    Read,
    /// A write, or a change of length, fails with EIO and does nothing.
    Write,
    /// A write stores half of its bytes and then fails with EIO.
    ShortWrite,
    /// A write, or a change of length, fails with ENOSPC and does nothing.
    NoSpace,
    /// A change of names fails with EIO and does nothing.
    Name,
    /// A sync fails. The cache keeps the new bytes and marks them as clean: reads return them, later syncs succeed,
    /// and the disk does not have them (ext4, XFS). Names are in a journal and stay dirty, as with `SyncOnce`,
    /// because a file system that cannot write its journal becomes read-only.
    SyncKeepsCache,
    /// A sync fails, and the cache returns to the state of the disk (Btrfs).
    SyncRevertsCache,
    /// A sync fails and reports it once. The bytes stay dirty, and a second sync would succeed.
    SyncOnce,
}

/// The calls that a fault can hit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CallKind {
    Read,
    Write,
    Resize,
    Sync,
    Name,
}

impl Fault {
    /// All faults, for loops over every failure.
    pub const ALL: [Fault; 8] = [
        Fault::Read,
        Fault::Write,
        Fault::ShortWrite,
        Fault::NoSpace,
        Fault::Name,
        Fault::SyncKeepsCache,
        Fault::SyncRevertsCache,
        Fault::SyncOnce,
    ];

    pub(super) fn fits(self, call: CallKind) -> bool {
        match self {
            Fault::Read => call == CallKind::Read,
            Fault::ShortWrite => call == CallKind::Write,
            Fault::Write | Fault::NoSpace => matches!(call, CallKind::Write | CallKind::Resize),
            Fault::Name => call == CallKind::Name,
            Fault::SyncKeepsCache | Fault::SyncRevertsCache | Fault::SyncOnce => call == CallKind::Sync,
        }
    }
}

// SPDX-License-Identifier: Apache-2.0
//! The exit codes of the process.

use crate::process::signals::StopSignal;
use cairn_engine::io::SIGBUS_EXIT_CODE;

/// Why the process ended without a signal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum ExitStatus {
    Done = 0,
    Refused = 1,
    Usage = 2,
    DataInUse = 3,
    DataUnreadable = 4,
    DataForeign = 5,
    DataDamaged = 6,
    DiskFull = 7,
    Listen = 8,
    Descriptors = 9,
    Failed = 10,
    /// Set by a signal handler, which ends the process at once.
    PageGone = SIGBUS_EXIT_CODE as u8,
}

impl ExitStatus {
    pub const ALL: [ExitStatus; 12] = [
        ExitStatus::Done,
        ExitStatus::Refused,
        ExitStatus::Usage,
        ExitStatus::DataInUse,
        ExitStatus::DataUnreadable,
        ExitStatus::DataForeign,
        ExitStatus::DataDamaged,
        ExitStatus::DiskFull,
        ExitStatus::Listen,
        ExitStatus::Descriptors,
        ExitStatus::Failed,
        ExitStatus::PageGone,
    ];

    pub const fn meaning(self) -> &'static str {
        match self {
            ExitStatus::Done => "--help, --version, or a clean shutdown",
            ExitStatus::Refused => "invalid configuration; the error message names the flag",
            ExitStatus::Usage => "unknown flag, or a value that cannot be parsed",
            ExitStatus::DataInUse => "the data directory is in use by another process",
            ExitStatus::DataUnreadable => "the data directory cannot be created, read or written",
            ExitStatus::DataForeign => {
                "the data directory was created by etcd or by a newer Cairn, or its cluster was replaced"
            }
            ExitStatus::DataDamaged => {
                "a file in the data directory is corrupt, or the data differs from the peers'; see the error"
            }
            ExitStatus::DiskFull => "the disk of the data directory is full",
            ExitStatus::Listen => "a listen address cannot be bound",
            ExitStatus::Descriptors => "the open file limit (ulimit -n) is too low",
            ExitStatus::Failed => "the member stopped after a fatal error, such as a failed disk write",
            ExitStatus::PageGone => {
                "a store page is unreadable (SIGBUS): the disk failed, or another process truncated the file"
            }
        }
    }
}

/// How a run of the daemon ended.
pub enum DaemonExit {
    /// The daemon ended without a signal, and logged why.
    Status(ExitStatus),
    /// A signal ended it, and the process should end by the same signal.
    Signal(StopSignal),
    /// A snapshot has replaced the store, so the process should restart with the same arguments.
    Again,
}

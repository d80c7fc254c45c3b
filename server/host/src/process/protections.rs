// SPDX-License-Identifier: Apache-2.0
//! The protections that cannot work on this machine.
//!
//! Code that continues after the system has refused something calls [`report`]. `doctor` gets the list with the
//! member's facts, and decides how severe each entry is.
//!
//! Owns      the list, and the messages for the protections outside the engine.
//! Holds     each protection is logged once, however often it is reported.
//! Never     adapts to a refusal: the code that meets it does.

use cairn_common::syntax::escape_bytes;
use cairn_engine::io::Fallback;
use cairn_insight::MissingProtection;
use parking_lot::{Mutex, MutexGuard};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
};
use tracing::warn;

/// Something that a member relies on, and that a machine may refuse.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Protection {
    /// It never changes. `docs/diagnosing.md` lists all names.
    name: &'static str,
    /// What happens without the protection. This is the log message.
    consequence: &'static str,
    remedy: &'static str,
}

impl Protection {
    pub const CORE_DUMPS: Protection = Protection {
        name: "core-dumps",
        consequence: "a crash may leave an image of the memory, with keys and tokens",
        remedy: "Allow the system call prlimit64.",
    };
    pub const OPEN_FILES: Protection = Protection {
        name: "open-files",
        consequence: "cannot raise the limit of open files",
        remedy: "Allow the system call prlimit64, or set `LimitNOFILE=65536` in the unit.",
    };
    pub(crate) const MEMORY_LIMIT: Protection = Protection {
        name: "memory-limit",
        consequence: "the memory budget may be larger than the memory that the process may use",
        remedy: "Set --memory-budget-bytes, or let the member read /proc and /sys/fs/cgroup.",
    };
    pub const PROC: Protection = Protection {
        name: "proc",
        consequence: "the metrics of the process are missing, and nothing warns of too many open files",
        remedy: "Mount /proc.",
    };
    pub const SETPRIORITY: Protection = Protection {
        name: "setpriority",
        consequence: "snapshots compete with clients for the processor",
        remedy: "Allow the system calls getpriority and setpriority.",
    };
    pub const SOCKET_OPTIONS: Protection = Protection {
        name: "socket-options",
        consequence: "a large response delays the others on its connection",
        remedy: "Allow the socket option TCP_NOTSENT_LOWAT.",
    };
    pub(crate) const SYSTEMD_NOTIFY: Protection = Protection {
        name: "systemd-notify",
        consequence: "failed to notify init daemon",
        remedy: "Let the member reach the socket in NOTIFY_SOCKET, or systemd ends it after TimeoutStartSec.",
    };
    pub const LOG_OUTPUT: Protection = Protection {
        name: "log-output",
        consequence: "the log has lost lines since the start",
        remedy: "Check the targets of --log-outputs, and the free space of their disks.",
    };
    pub const STATEFUL_SET_ACCESS: Protection = Protection {
        name: "statefulset",
        consequence: "the member cannot read its StatefulSet or record its cluster in Kubernetes, so a scale-down can \
                      cost the quorum, and old volumes can serve after a recovery",
        remedy: "Let the pod reach the Kubernetes API server, and give its service account the chart's Role.",
    };
}

impl From<Fallback> for Protection {
    fn from(fallback: Fallback) -> Protection {
        Protection { name: fallback.name(), consequence: fallback.consequence(), remedy: fallback.remedy() }
    }
}

struct MissingProtections {
    causes: BTreeMap<Protection, String>,
    logged: BTreeSet<Protection>,
}

/// It is static, because a refusal belongs to the process, and any thread may meet one.
static MISSING: Mutex<MissingProtections> =
    Mutex::new(MissingProtections { causes: BTreeMap::new(), logged: BTreeSet::new() });

fn missing() -> MutexGuard<'static, MissingProtections> {
    MISSING.lock()
}

/// Notes that a protection cannot work. The first cause stays.
pub fn report(protection: Protection, cause: impl Display) {
    let mut missing = missing();
    missing.causes.entry(protection).or_insert_with(|| cause.to_string());
    let is_new = missing.logged.insert(protection);
    // A write of the log may block, and the facts must not wait for it.
    drop(missing);
    if is_new {
        let Protection { name, consequence, remedy } = protection;
        warn!(protection = name, error = %cause, advice = remedy, "{consequence}");
    }
}

/// Notes that a protection works again.
pub fn withdraw(protection: Protection) {
    missing().causes.remove(&protection);
}

pub fn list() -> Vec<MissingProtection> {
    let describe = |(protection, cause): (&Protection, &String)| MissingProtection {
        name: protection.name.into(),
        cause: format!("{} ({})", protection.consequence, escape_bytes(cause.as_bytes())),
        remedy: protection.remedy.into(),
    };
    missing().causes.iter().map(describe).collect()
}

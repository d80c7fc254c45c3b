// SPDX-License-Identifier: Apache-2.0
//! Looks for protections that cannot work, where the code that meets the refusal cannot report it.
//!
//! Owns      the interval of the inspections, and the fallbacks that the last one found.
//! Holds     the first inspection ends before the daemon is ready.
//! Never     waits for the disk on the daemon's thread.

use crate::telemetry::metrics;
use cairn_engine::io::{self, Fallback};
use cairn_host::{
    log,
    process::protections::{self, Protection},
};
use cairn_member::Member;
use std::time::Duration;
use tokio::{task::spawn_blocking, time::sleep};
use tracing::debug;

/// Snapshots of a file system come and go while a member runs.
const INSPECTION_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct ProtectionMonitor {
    member: Member,
    fallbacks: Vec<Fallback>,
}

impl ProtectionMonitor {
    /// Tries what the member needs only later, and makes the first inspection.
    pub(super) async fn start(member: Member) -> ProtectionMonitor {
        if metrics::descriptors_used().is_none() {
            protections::report(Protection::PROC, "cannot list /proc/self/fd");
        }
        let probed = member.clone();
        if let Ok(Err(error)) = spawn_blocking(move || probed.probe_system_calls()).await {
            debug!(%error, "cannot probe the system calls; a refusal shows at the first use");
        }
        let mut monitor = ProtectionMonitor { member, fallbacks: Vec::new() };
        monitor.inspect().await;
        monitor
    }

    /// Inspects periodically, until the caller drops this future.
    pub(super) async fn run(mut self) {
        loop {
            sleep(INSPECTION_INTERVAL).await;
            self.inspect().await;
        }
    }

    async fn inspect(&mut self) {
        if let Some(error) = log::first_write_error() {
            protections::report(Protection::LOG_OUTPUT, error);
        }
        let member = self.member.clone();
        // It fails only if the runtime ends.
        let Ok(mut found) = spawn_blocking(move || member.inspect_files()).await else { return };
        found.extend(io::refused_calls());
        let present = Vec::from_iter(found.iter().map(|(fallback, _)| *fallback));
        for ended in self.fallbacks.iter().filter(|fallback| !present.contains(fallback)) {
            protections::withdraw((*ended).into());
        }
        for (fallback, cause) in found {
            protections::report(fallback.into(), cause);
        }
        self.fallbacks = present;
    }
}

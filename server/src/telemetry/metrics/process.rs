// SPDX-License-Identifier: Apache-2.0
//! The kernel's statistics about this process.
//!
//! Owns      the reading of `/proc`.
//! Holds     a value that cannot be read is left out, and never shown as 0.
//! Never     fails.

use cairn_common::syntax::MetricsText;
use procfs::{ProcResult, process::Process};
use rustix::process::{Resource, getrlimit};
use std::fs;
use tracing::debug;

/// The soft limit of open files; `None` if it is unlimited.
pub(crate) fn descriptor_limit() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// The number of open files now.
#[allow(clippy::disallowed_methods, reason = "/proc is in memory")]
pub(crate) fn descriptors_used() -> Option<u64> {
    // Reading the directory opens one more file, which does not count.
    Some((fs::read_dir("/proc/self/fd").ok()?.count() as u64).saturating_sub(1))
}

/// Returns what was read from `/proc`, or logs why not.
fn readable<T>(read: ProcResult<T>) -> Option<T> {
    read.inspect_err(|error| debug!(%error, "cannot read a metric of the process")).ok()
}

pub(super) fn render(text: &mut MetricsText) {
    if let Some(limit) = descriptor_limit() {
        text.gauge("os_fd_limit", "The limit of open files.", limit);
        text.gauge("process_max_fds", "The limit of open files.", limit);
    }
    if let Some(used) = descriptors_used() {
        text.gauge("os_fd_used", "Open files.", used);
        text.gauge("process_open_fds", "Open files.", used);
    }
    let process = readable(Process::myself());
    if let Some(stat) = process.as_ref().and_then(|process| readable(process.stat())) {
        let seconds = |ticks: u64| ticks as f64 / procfs::ticks_per_second() as f64;
        text.counter("process_cpu_seconds_total", "CPU time in seconds.", seconds(stat.utime + stat.stime));
        if let Some(boot_s) = readable(procfs::boot_time_secs()) {
            let start_s = boot_s as f64 + seconds(stat.starttime);
            text.gauge("process_start_time_seconds", "Unix time of the process's start.", start_s);
        }
        text.gauge("process_virtual_memory_bytes", "Virtual memory.", stat.vsize);
        text.gauge("process_resident_memory_bytes", "Resident memory.", stat.rss * procfs::page_size());
    }
    let memory_max = getrlimit(Resource::As).current.map_or("-1".into(), |bytes| bytes.to_string());
    text.gauge(
        "process_virtual_memory_max_bytes",
        "The limit of virtual memory, -1 if there is none.",
        memory_max,
    );
    if let Some(mut interfaces) = process.and_then(|process| readable(process.dev_status())) {
        interfaces.remove("lo");
        let received: u64 = interfaces.values().map(|interface| interface.recv_bytes).sum();
        let sent: u64 = interfaces.values().map(|interface| interface.sent_bytes).sum();
        text.counter(
            "process_network_receive_bytes_total",
            "Bytes received in the network namespace.",
            received,
        );
        text.counter("process_network_transmit_bytes_total", "Bytes sent in the network namespace.", sent);
    }
}

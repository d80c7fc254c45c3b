// SPDX-License-Identifier: Apache-2.0
//! `cairnctl doctor --data-dir`: measures whether a disk will do for a member.
//!
//! Owns      the measurement, which writes as the WAL does, and its limits.
//! Holds     it leaves nothing behind, even if it is killed: its file has no name.
//! Never     touches a file of a member, or makes the directory.

use super::{Invocation, check_usage, doctor::describe, exit_with, layout::wrapped, print_json};
use crate::{
    failure::{Failure, Outcome},
    print,
    text::size,
};
use cairn_cli::progress::{Progress, ProgressUnit};
use cairn_common::{
    syntax::escape_bytes,
    text::{grouped, span},
};
use cairn_insight::diagnosis::{Diagnosis, Finding, Severity};
use serde::Serialize;
use std::{
    io,
    os::unix::fs::FileExt as _,
    path::{self, Path},
    time::{Duration, Instant},
};

const BLOCK_BYTES: usize = 4096;
/// The test ends after this many syncs, or after its time.
const SYNCS_MAX: usize = 2000;
const TEST_TIME: Duration = Duration::from_secs(5);
/// etcd's guidance for the 99th percentile of a sync.
const P99_MS_MAX: f64 = 10.0;
/// With such a median, a running member would be called slow.
const MEDIAN_MS_MAX: f64 = 32.0;
/// Twice the default quota.
const FREE_BYTES_MIN: u64 = 4 << 30;
/// The numbers of `statfs(2)` for file systems that forget their files, and for those of other machines.
const VOLATILE: [(u32, &str); 2] = [(0x0102_1994, "tmpfs"), (0x8584_58f6, "ramfs")];
const REMOTE: [(u32, &str); 4] =
    [(0x6969, "NFS"), (0xff53_4d42, "CIFS"), (0xfe53_4d42, "SMB"), (0x0102_1997, "9P")];

#[derive(Serialize)]
struct DiskStats {
    /// The directory, or the nearest one above it that exists.
    path: String,
    #[serde(skip)]
    file_system: u32,
    free_bytes: u64,
    syncs: usize,
    median_ms: f64,
    p99_ms: f64,
    longest_ms: f64,
}

#[derive(Serialize)]
struct DiskReport {
    #[serde(flatten)]
    diagnosis: Diagnosis,
    disk: DiskStats,
}

pub(super) fn run(call: &Invocation) -> Outcome {
    let is_json = check_usage(call, 0)?;
    let wanted = path::absolute(call.values.text("data-dir"))
        .map_err(|error| Failure::arguments(format!("--data-dir: {error}")))?;
    let dir = wanted.ancestors().find(|dir| dir.exists()).unwrap_or(&wanted);
    let disk = measure(dir).map_err(|error| {
        Failure::from(error)
            .at(dir.display())
            .and_line("Name a directory with 10 MB of room that this user may write.")
    })?;
    let report = DiskReport { diagnosis: diagnose(&disk), disk };
    if is_json {
        print_json(&report)?;
    } else {
        let measured =
            if report.diagnosis.findings.is_empty() { &measurements(&report.disk)[..] } else { &[] };
        let measured: String = measured.iter().map(|measurement| wrapped("  - ", measurement)).collect();
        print::write((describe(&report.diagnosis) + &measured).as_bytes())?;
    }
    exit_with(report.diagnosis.severity)
}

/// Overwrites one block after another of a file that is already synced, and syncs each.
fn measure(dir: &Path) -> io::Result<DiskStats> {
    let space = rustix::fs::statfs(dir)?;
    let file = tempfile::tempfile_in(dir)?;
    let mut progress = Progress::new("syncing", ProgressUnit::Things("blocks"), 0);
    // A larger write would be cached as one piece, and each sync would then write all of that.
    (0..SYNCS_MAX).try_for_each(|at| file.write_all_at(&[0; BLOCK_BYTES], (at * BLOCK_BYTES) as u64))?;
    file.sync_all()?;
    let began = Instant::now();
    let mut times_ms = Vec::new();
    while times_ms.is_empty() || (times_ms.len() < SYNCS_MAX && began.elapsed() < TEST_TIME) {
        let since = Instant::now();
        file.write_all_at(&[0xca; BLOCK_BYTES], (times_ms.len() * BLOCK_BYTES) as u64)?;
        file.sync_data()?;
        times_ms.push(since.elapsed().as_secs_f64() * 1000.0);
        progress.tick(1);
    }
    times_ms.sort_by(f64::total_cmp);
    let percentile = |percent: usize| times_ms[(times_ms.len() * percent).div_ceil(100) - 1];
    Ok(DiskStats {
        path: escape_bytes(dir.as_os_str().as_encoded_bytes()),
        file_system: space.f_type as u32,
        free_bytes: space.f_bavail * space.f_bsize as u64,
        syncs: times_ms.len(),
        median_ms: percentile(50),
        p99_ms: percentile(99),
        longest_ms: percentile(100),
    })
}

fn measurements(disk: &DiskStats) -> [String; 2] {
    let [median, p99, longest] = [disk.median_ms, disk.p99_ms, disk.longest_ms].map(span);
    let syncs = grouped(disk.syncs as u64);
    [
        format!("{syncs} calls of fdatasync: median {median}, p99 {p99}, longest {longest}"),
        format!("{} has {} free", disk.path, size(disk.free_bytes)),
    ]
}

// finding: slow-disk | Warning; critical if the median is above 32 ms | The 99th percentile of the fsync latency is
//     above 10 ms.
// finding: volatile-disk | Critical | The file system is in memory.
// finding: remote-disk | Warning | The file system is NFS, SMB or 9P.
// finding: disk-low | Warning | Less than 4 GiB is free.
fn diagnose(disk: &DiskStats) -> Diagnosis {
    let named = |kinds: &[(u32, &'static str)]| {
        kinds.iter().find(|(kind, _)| *kind == disk.file_system).map(|(_, name)| *name)
    };
    let [times, space] = measurements(disk);
    let mut findings = Vec::new();
    let local = "Choose a directory on a local SSD.";
    if let Some(name) = named(&VOLATILE) {
        let cause = "this will not do: the directory is in memory, so a restart loses it.";
        findings.push(
            Finding::new("volatile-disk", Severity::Critical, cause)
                .measured(format!("its file system is {name}"))
                .then(local),
        );
    }
    if let Some(name) = named(&REMOTE) {
        let cause = "the directory is on another machine, whose failures would stop the member.";
        findings.push(
            Finding::new("remote-disk", Severity::Warning, cause)
                .measured(format!("its file system is {name}"))
                .then(local),
        );
    }
    let slow = match () {
        () if disk.median_ms > MEDIAN_MS_MAX => {
            Some((Severity::Critical, "this disk will not do: every write would wait too long."))
        }
        () if disk.p99_ms > P99_MS_MAX => {
            Some((Severity::Warning, "this disk will do only for a light load: some syncs are slow."))
        }
        () => None,
    };
    findings.extend(slow.map(|(severity, cause)| {
        let finding = Finding::new("slow-disk", severity, cause).measured(times);
        finding.measured(format!("the 99th percentile should be under {}", span(P99_MS_MAX))).then(local)
    }));
    if disk.free_bytes < FREE_BYTES_MIN {
        let finding =
            Finding::new("disk-low", Severity::Warning, "this disk has little room.").measured(space);
        findings
            .push(finding.then("Give a member twice its --quota-backend-bytes, which is 2.1 GB by default."));
    }
    Diagnosis::new(findings, "this disk will do.".to_owned())
}

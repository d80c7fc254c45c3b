// SPDX-License-Identifier: Apache-2.0
//! The beginning of a member's run, for its audit log.
//!
//! Owns      the file `member/audit-run` of the data directory, which counts the runs, and the list of members in marks.
//! Holds     the file is durable before the member serves a client. A run without an audit log removes it. So a reader
//!           finds that a run is missing, even if no line of that run has reached a disk.
//! Never     stops a start: without the file, the next run begins a new series, and a reader finds a gap.

use super::{AuditLog, queue::QueueEntry};
use cairn_host::run_blocking;
use cairn_insight::audit::MarkedMember;
use cairn_member::Member;
use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::Path,
    sync::Arc,
    time::Duration,
};
use tokio::task::JoinSet;
use tracing::warn;

const RUN_FILE: &str = "audit-run";
/// No member is added, started, called and removed again in this time.
const MEMBERS_POLL: Duration = Duration::from_millis(250);

pub(super) struct RunId {
    pub series: String,
    pub number: u64,
}

/// Begins the run's lines with a mark. Without an audit log, notes that this run has none.
pub(crate) async fn begin_run(
    log: Option<&Arc<AuditLog>>,
    member: &Member,
    data_dir: &Path,
    tasks: &mut JoinSet<()>,
) {
    let dir = data_dir.join("member");
    let Some(log) = log else { return run_blocking(move || warn_of_failure(&dir, end_series(&dir))).await };
    let count = move || {
        let run = next_run(&dir);
        warn_of_failure(&dir, save_run(&dir, &run));
        run
    };
    let run = run_blocking(count).await;
    let members = members_of(member);
    log.begin(run, member.member_id().to_string(), members.clone());
    // The mark comes before the first client, unless the disk has stalled.
    log.flush().await;
    tasks.spawn(mark_member_changes(log.clone(), member.clone(), members));
}

fn next_run(dir: &Path) -> RunId {
    let parse = |text: String| {
        let (series, number) = text.strip_suffix('\n')?.split_once(' ')?;
        Some(RunId { series: series.to_owned(), number: number.parse::<u64>().ok()?.checked_add(1)? })
    };
    let continued = fs::read_to_string(dir.join(RUN_FILE)).ok().and_then(parse);
    continued.unwrap_or_else(|| {
        // This hasher has random keys from the operating system.
        let random = std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), dir);
        RunId { series: format!("{random:016x}"), number: 1 }
    })
}

fn save_run(dir: &Path, run: &RunId) -> io::Result<()> {
    // If the disk is full, the number of the last run must not stay.
    end_series(dir)?;
    let mut file = File::create(dir.join(RUN_FILE))?;
    file.write_all(format!("{} {}\n", run.series, run.number).as_bytes())?;
    file.sync_all()?;
    File::open(dir)?.sync_all()
}

fn end_series(dir: &Path) -> io::Result<()> {
    match fs::remove_file(dir.join(RUN_FILE)) {
        Ok(()) => File::open(dir)?.sync_all(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

fn warn_of_failure(dir: &Path, result: io::Result<()>) {
    if let Err(error) = result {
        warn!(path = %dir.join(RUN_FILE).display(), %error, "cannot note this run for the audit log");
    }
}

async fn mark_member_changes(log: Arc<AuditLog>, member: Member, mut marked: Vec<MarkedMember>) {
    loop {
        tokio::time::sleep(MEMBERS_POLL).await;
        let members = members_of(&member);
        if members != marked {
            log.queue.push(QueueEntry::Members(members.clone()));
            marked = members;
        }
    }
}

fn members_of(member: &Member) -> Vec<MarkedMember> {
    let members = member.cluster_outline().members.into_iter();
    members.map(|member| MarkedMember { id: member.id, name: member.name }).collect()
}

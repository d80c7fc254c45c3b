// SPDX-License-Identifier: Apache-2.0
//! `migrate to-etcd`: ends the writes of a Cairn cluster, and makes a data directory of etcd for each of its members.
//!
//! Owns      the order of the steps, and the names of the directories.
//! Holds     1. the fence stands from before the snapshot, so the directories have each write that Cairn ever takes;
//!           2. the directories get their name together, once all are durable;
//!           3. each run has a fence of its own, and lifts only that one, if it makes no directories.
//! Never     stops a member, or touches its files.

use super::{
    fence::{self, Fence},
    sides::any_member,
};
use crate::{
    commands::Invocation,
    connect::{Client, Connector},
    failure::{Failure, FailureCode, Outcome, until_signal},
    image,
    json::{Array, Object},
    print,
    report::EventReporter,
};
use cairn_cli::progress::{Progress, ProgressUnit};
use cairn_common::syntax::format_size;
use cairn_core::{quota::exceeded_quota, state::members::Members};
use cairn_engine::io::PRIVATE_MODE;
use cairn_etcd::{EtcdDatabase, RestartFiles, log::sequence_of};
use cairn_insight::{ClusterFacts, TakeoverPhase};
use cairn_proto::{etcdserverpb::StatusRequest, membershippb::Member};
use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    io::{self, BufWriter, Write as _},
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

/// The random bits in the id of a fence.
const RUN_BITS: u32 = 20;
/// Each of these files shows that a directory belongs to a member.
const MEMBER_FILES: [&str; 4] = ["CAIRN", "member/CAIRN", "member/snap/db", "member/snap/member/CAIRN"];
const DIR_MODE: u32 = 0o700;
const NEXT_STEPS: &str = "Cairn takes no more writes. Stop all members, also one that still runs etcd.\n\
                          Put each directory in the place of that member's data directory, and start\n\
                          etcd at the same addresses. If parts of it are volumes, replace their contents,\n\
                          as \"Roll back to etcd\" in docs/migrating.md describes.\n\
                          To stay with Cairn, delete the directories, and run `cairnctl alarm disarm`.";
const OWN_AUTHORITY: &str = "Warning: etcd renews no certificate of `cairn init`, and accepts revoked ones.\n\
                             Give etcd and its clients certificates of another authority.";
const FENCE_STAYS: &str = "No directories were made, and Cairn may be fenced: run the same command again, or \
                           `cairnctl alarm disarm`";
const NO_FENCE: &str = "No directories were made, and Cairn is not fenced.";

/// What a run has made.
struct WrittenDirs {
    revision: i64,
    database_bytes: u64,
    /// The id of each member, and the name of its directory.
    names: Vec<(u64, String)>,
}

pub(super) async fn to_etcd(call: Invocation) -> Outcome {
    let [dir] = call.arguments.as_slice() else {
        return Err(Failure::arguments("migrate to-etcd needs the name of a new directory"));
    };
    let dir = Path::new(dir);
    if dir.symlink_metadata().is_ok() {
        return Err(Failure::arguments(format!("{} exists: name a new directory", dir.display())));
    }
    if let Some(data_dir) = enclosing_member_dir(dir) {
        let text = format!(
            "{} has a member's files, and will be replaced: name a directory outside it",
            data_dir.display()
        );
        return Err(Failure::arguments(text));
    }
    let report = EventReporter::new(&call.values)?;
    let connector = Connector::new(&call.values)?;
    let (client, header) = any_member(&connector).await?;
    let facts = client.facts().await.map_err(|failure| failure.at("ask Cairn for its state"))?;
    check_cluster(&client, &facts, header.cluster_id).await?;

    let mut fence = Fence::default();
    let written = until_signal(fence_and_write(&client, &mut fence, header.cluster_id, dir)).await;
    match written {
        Ok(written) => {
            warn_of_quota(&client, written.database_bytes).await;
            if facts.is_from_init() {
                eprintln!("{OWN_AUTHORITY}");
            }
            print_result(&report, dir, &written)
        }
        Err(failure) => {
            let is_fenced = lift(&connector, &mut fence).await.unwrap_or(true);
            Err(failure.and_line(if is_fenced { FENCE_STAYS } else { NO_FENCE }))
        }
    }
}

/// Returns the data directory or WAL directory that contains `dir`.
fn enclosing_member_dir(dir: &Path) -> Option<PathBuf> {
    let has_member_files = |dir: &&Path| {
        let mut names = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.file_name());
        let has_segment = names.any(|name| name.to_str().and_then(sequence_of).is_some());
        has_segment || MEMBER_FILES.iter().any(|name| dir.join(name).is_file())
    };
    image::dir_of(dir).canonicalize().ok()?.ancestors().find(has_member_files).map(Path::to_owned)
}

/// The fences of this command share their high bits, which distinguishes them from that of a migration to another
/// cluster.
fn is_own_kind_of_fence(id: u64, cluster_id: u64) -> bool {
    id >> RUN_BITS == fence::fence_id(cluster_id) >> RUN_BITS
}

/// Refuses a cluster whose data may not be the right ones.
async fn check_cluster(client: &Client, facts: &ClusterFacts, cluster_id: u64) -> Outcome {
    if matches!(facts.takeover(), TakeoverPhase::Following | TakeoverPhase::Agreeing) {
        return Err(Failure::error(
            "Cairn does not serve yet: `cairnctl status` tells the phase of the takeover",
        ));
    }
    if facts.migration.as_ref().is_some_and(|migration| migration.is_closed) {
        return Err(Failure::error("a migration still fills this cluster: stay with its source"));
    }
    let mut alarm_ids = fence::corrupt_ids(client).await?;
    alarm_ids.retain(|id| !is_own_kind_of_fence(*id, cluster_id));
    if !alarm_ids.is_empty() {
        return Err(Failure::error("the alarm CORRUPT is on: see `cairnctl doctor` first"));
    }
    Ok(())
}

async fn fence_and_write(
    client: &Client,
    fence: &mut Fence,
    cluster_id: u64,
    dir: &Path,
) -> Outcome<WrittenDirs> {
    let failed =
        |error: io::Error| Failure::new(FailureCode::Io, format!("write {}: {error}", dir.display()));
    // These come first, so that a wrong path stops no writes.
    let parent = image::dir_of(dir);
    let unfinished = tempfile::Builder::new().prefix("to-etcd.part.").tempdir_in(parent).map_err(failed)?;
    let snapshot = tempfile::tempfile_in(parent).map_err(failed)?;

    // The member that has refused the probe of the fence has applied every write before it.
    let fence_id = fence::fence_id(cluster_id ^ fastrand::u64(1..1 << RUN_BITS));
    fence.raise(client, fence_id).await?;
    image::fetch(client, &snapshot).await?;
    let database = EtcdDatabase::open(&snapshot)?;
    let revision = database.revision()?;
    let database_bytes = database.bytes();
    let files = RestartFiles::new(database, cluster_id)?;

    let names = directory_names(files.members());
    let mut progress = Progress::new("writing", ProgressUnit::Bytes, database_bytes * names.len() as u64);
    for (id, name) in &names {
        write_member(&files, *id, &unfinished.path().join(name), &mut progress).map_err(failed)?;
        // A signal gets its turn here.
        tokio::task::yield_now().await;
    }
    check_unchanged(client, fence, cluster_id, revision).await?;

    sync_dir(unfinished.path()).map_err(failed)?;
    fs::rename(unfinished.path(), dir).map_err(failed)?;
    drop(unfinished.keep());
    if let Err(error) = sync_dir(parent) {
        // The caller lifts the fence, so these directories would soon lack writes.
        fs::remove_dir_all(dir).map_err(failed)?;
        return Err(failed(error));
    }
    Ok(WrittenDirs { revision, database_bytes, names })
}

/// Fails if somebody has lifted the fence, or a member has raised a real alarm meanwhile.
async fn check_unchanged(client: &Client, fence: &Fence, cluster_id: u64, revision: i64) -> Outcome {
    let alarm_ids = fence::corrupt_ids(client).await?;
    let is_fenced = alarm_ids.iter().any(|id| fence.has_raised(*id));
    let has_real_alarm =
        alarm_ids.iter().any(|id| !fence.has_raised(*id) && !is_own_kind_of_fence(*id, cluster_id));
    let revision_now = client.now().await?.revision;
    if !is_fenced || has_real_alarm || revision_now != revision {
        return Err(Failure::error("the alarms or the keys have changed meanwhile: see `cairnctl status`"));
    }
    Ok(())
}

/// Lifts the fence that this run has raised. Returns whether Cairn may still be fenced.
async fn lift(connector: &Connector, fence: &mut Fence) -> Outcome<bool> {
    // The fence remembers a request without an answer, and the list of alarms shows the result of any other.
    fence.await_request().await.ok();
    let (client, _) = any_member(connector).await?;
    fence.lift(&client, None).await?;
    Ok(fence.unanswered || !fence::corrupt_ids(&client).await?.is_empty())
}

/// Names each directory after its member. The id stands in for a name that is missing, shared, or no plain file name.
fn directory_names(members: &Members) -> Vec<(u64, String)> {
    let name_of = |member: &Member| member.member_attributes.clone().unwrap_or_default().name;
    let mut names = Vec::new();
    for member in members.iter() {
        let name = name_of(member);
        let is_plain = name.starts_with(|first: char| first.is_ascii_alphanumeric())
            && name.chars().all(|each| each.is_ascii_alphanumeric() || "-_.".contains(each));
        let is_ambiguous = members.iter().any(|other| {
            other.id != member.id && (name_of(other) == name || format!("{:x}", other.id) == name)
        });
        let name = if is_plain && !is_ambiguous { name } else { format!("{:x}", member.id) };
        names.push((member.id, name));
    }
    names.sort_by(|(_, a), (_, b)| a.cmp(b));
    names
}

fn write_member(files: &RestartFiles<&File>, id: u64, dir: &Path, progress: &mut Progress) -> io::Result<()> {
    let member = dir.join("member");
    let snap = member.join("snap");
    let wal = member.join("wal");
    let dirs = [dir, &member, &snap, &wal];
    for dir in dirs {
        DirBuilder::new().mode(DIR_MODE).create(dir)?;
    }
    write_file(snap.join("db"), |file| {
        files.write_database(&mut ProgressWriter { inner: file, progress }).map_err(io::Error::other)
    })?;
    write_file(snap.join(files.snap_name()), |file| file.write_all(&files.snap_file()))?;
    write_file(wal.join(RestartFiles::<&File>::LOG_NAME), |file| file.write_all(&files.log(id)))?;
    dirs.into_iter().try_for_each(sync_dir)
}

fn write_file(path: PathBuf, fill: impl FnOnce(&mut BufWriter<&File>) -> io::Result<()>) -> io::Result<()> {
    let file = OpenOptions::new().write(true).create_new(true).mode(PRIVATE_MODE).open(path)?;
    let mut writer = BufWriter::new(&file);
    fill(&mut writer)?;
    writer.flush()?;
    file.sync_all()
}

fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

struct ProgressWriter<'a, W> {
    inner: W,
    progress: &'a mut Progress,
}

impl<W: io::Write> io::Write for ProgressWriter<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.inner.write(bytes)?;
        self.progress.tick(count as u64);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

/// Says so if etcd would find the database too large, although Cairn's store fits.
async fn warn_of_quota(client: &Client, database_bytes: u64) {
    // The directories are whole, so a member that does not answer now is no failure.
    let Ok(status) = client.soon(client.maintenance().status(StatusRequest {})).await else { return };
    let held_bytes = status.db_size_in_use.unsigned_abs();
    if exceeded_quota(database_bytes, held_bytes, status.db_size_quota.max(0) as u64).is_some() {
        eprintln!("Warning: give etcd a --quota-backend-bytes above {}.", format_size(database_bytes));
    }
}

fn print_result(report: &EventReporter, dir: &Path, written: &WrittenDirs) -> Outcome {
    let row = |(id, name): &(u64, String)| vec![format!("{id:x}"), dir.join(name).display().to_string()];
    let rows = Vec::from_iter(written.names.iter().map(row));
    let members = rows.iter().map(|row| Object::new().field("id", &row[0]).field("directory", &row[1]));
    let fields = Object::new().field("revision", written.revision).field("members", Array(members));
    let table = print::fitted_table(&["member", "directory"], &rows);
    let text =
        format!("Made directories for etcd at revision {}.\n\n{table}\n{NEXT_STEPS}", written.revision);
    report.event("done", fields, &text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_proto::membershippb::Attributes;

    #[test]
    fn each_member_gets_a_directory_of_its_own_inside_the_new_one() {
        let mut members = Members::default();
        for (id, name) in (1..).zip(["node-1.example", "", "../up", "..", "twin", "twin", "2"]) {
            let attributes = Attributes { name: name.to_owned(), client_urls: Vec::new() };
            members.restore(Member { id, raft_attributes: None, member_attributes: Some(attributes) });
        }
        let names = Vec::from_iter(directory_names(&members).into_iter().map(|(_, name)| name));
        assert_eq!(names, ["2", "3", "4", "5", "6", "7", "node-1.example"]);
    }
}

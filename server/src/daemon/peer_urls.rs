// SPDX-License-Identifier: Apache-2.0
//! The file `member/peers`, which names the other members for a start that cannot read them in the store.
//!
//! Owns      that file: one peer URL a line. It is empty once the peers are gone, and absent if there never were any.
//! Holds     it is only a hint. A peer found by it must still know this member, and its store must fit the WAL.
//! Never     decides about the membership.

use crate::member::Member;
use cairn_engine::internal::{ReplaceOptions, TempName, replace_file};
use std::{
    fs, io,
    path::{Path, PathBuf},
};
use tokio::task::spawn_blocking;
use tracing::warn;

const FILE: &str = "member/peers";

pub(super) fn read(data_dir: &Path) -> Option<Vec<String>> {
    let bytes = fs::read(data_dir.join(FILE)).ok()?;
    Some(String::from_utf8_lossy(&bytes).split_whitespace().map(str::to_owned).collect())
}

/// Writes the file after each change of the members.
pub(super) async fn keep_current(member: Member, data_dir: PathBuf) {
    let mut changes = member.watch_registry();
    changes.mark_changed();
    while changes.changed().await.is_ok() {
        update(&member, data_dir.clone(), false).await;
    }
}

/// Writes the file if it is out of date. `is_forced` says that this start may have removed members.
pub(super) async fn update(member: &Member, data_dir: PathBuf, is_forced: bool) {
    let cluster = member.cluster_view();
    let others = cluster.members.iter().filter(|other| other.id != member.member_id().0);
    let urls =
        others.filter_map(|other| other.raft_attributes.as_ref()).flat_map(|raft| raft.peer_urls.clone());
    let urls = Vec::from_iter(urls);
    if let Ok(Err(error)) = spawn_blocking(move || write(&data_dir, &urls, is_forced)).await {
        warn!(%error, "cannot write {FILE}; a repair of the store may not find the other members");
    }
}

fn write(data_dir: &Path, urls: &[String], is_forced: bool) -> io::Result<()> {
    let is_current = read(data_dir).map_or(urls.is_empty() && !is_forced, |recorded| recorded == urls);
    if is_current {
        return Ok(());
    }
    let path = data_dir.join(FILE);
    let options = ReplaceOptions { temp_name: TempName::Extension("tmp"), ..ReplaceOptions::default() };
    replace_file(&path, (urls.join("\n") + "\n").as_bytes(), options)
}

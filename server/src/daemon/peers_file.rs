// SPDX-License-Identifier: Apache-2.0
//! Keeps the file `member/peers` in sync with the membership.
//!
//! Owns      when it is written.
//! Never     knows its format.

use cairn_core::PeerRecord;
use cairn_engine::io::{ReplaceOptions, TempName, replace_file};
use cairn_member::Member;
use std::{fs, io, path::PathBuf, time::Duration};
use tokio::{task::spawn_blocking, time::sleep};
use tracing::warn;

const RETRY: Duration = Duration::from_secs(10);

/// Writes the file after each change of the members.
pub(super) async fn keep_current(member: Member, data_dir: PathBuf) {
    let mut changes = member.watch_registry();
    changes.mark_changed();
    while changes.changed().await.is_ok() {
        if let Err(error) = update(&member, data_dir.clone()).await {
            warn!(%error, "cannot write member/peers; a repair of the store may not find the other members");
            sleep(RETRY).await;
            changes.mark_changed();
        }
    }
}

pub(super) async fn update(member: &Member, data_dir: PathBuf) -> io::Result<()> {
    let bytes = PeerRecord::encode(member.cluster_id(), member.member_id(), &member.cluster_view().members);
    let path = data_dir.join("member").join(PeerRecord::FILE);
    let write = move || {
        if fs::read(&path).is_ok_and(|recorded| recorded == bytes) {
            return Ok(());
        }
        let options = ReplaceOptions { temp_name: TempName::Extension("tmp"), ..ReplaceOptions::default() };
        replace_file(&path, &bytes, options)
    };
    spawn_blocking(write).await?
}

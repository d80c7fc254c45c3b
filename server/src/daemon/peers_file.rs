// SPDX-License-Identifier: Apache-2.0
//! Keeps the file `member/peers` level with the membership.
//!
//! Owns      when it is written.
//! Never     knows its format.

use crate::member::Member;
use cairn_member::internal::PeerRecord;
use std::{io, path::PathBuf, time::Duration};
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
    let cluster = member.cluster_view();
    let cluster_id = member.cluster_id();
    let own = member.member_id();
    spawn_blocking(move || PeerRecord::write(&data_dir, cluster_id, own, &cluster.members)).await?
}

// SPDX-License-Identifier: Apache-2.0
//! Builds this member's store: from its own database, then from etcd as it goes on, and last from the newest log.
//!
//! Owns      the order of those steps, and the requests to the member with the newest log.
//! Holds     the member with the newest log needs no other one for its store.
//! Never     puts the store into place.

use super::{
    Takeover, in_thread,
    wire::{CallError, CopyPosition, Report, Stage, Step},
};
use cairn_core::state::members::peer_urls_of;
use cairn_takeover::{
    EtcdFiles, FinishedStore, HistoryCopy, Result, SourcePage, TakeoverError, agreement::Origin,
};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::time::sleep;
use tracing::{info, warn};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// The time for one page, which has some megabytes.
const PAGE_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY: Duration = Duration::from_millis(50);
/// A member waits this long for the source, if another member could send it a whole store.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(10);

impl Takeover {
    /// Builds the store of a member that needs no other one.
    pub async fn build_alone(&self, origin: &Origin) -> Result<FinishedStore> {
        let files = self.files().ok_or(TakeoverError::Misfit)?;
        self.finish(self.load(files).await?, origin).await
    }

    /// Builds the store while the members agree. [`TakeoverError::Misfit`] says that a peer must send one.
    pub async fn build(self: Arc<Takeover>) -> Result<FinishedStore> {
        let files = self.files().ok_or(TakeoverError::Misfit)?;
        let mut copy = Some(self.load(files.clone()).await?);
        if self.origin().is_none() {
            copy = self.follow(copy.expect("it was just loaded")).await?;
        }
        let origin = self.wait_for_origin().await;
        let finished = match copy {
            Some(copy) => self.finish(copy, &origin).await,
            None => Err(TakeoverError::Misfit),
        };
        match finished {
            Err(TakeoverError::Misfit) if origin.source.member_id == self.member_id => {
                self.build_alone(&origin).await
            }
            finished => finished,
        }
    }

    async fn load(&self, files: Arc<EtcdFiles>) -> Result<HistoryCopy> {
        let dirs = self.dirs.clone();
        let member_id = self.member_id;
        let bytes = files.database.bytes();
        info!("database-bytes" = bytes, "converting the data of etcd");
        let mut converted = 0;
        let mut logged_at = Instant::now();
        let progress = move |step_bytes: usize| {
            converted += step_bytes;
            if logged_at.elapsed() > PROGRESS_INTERVAL {
                logged_at = Instant::now();
                info!(
                    "converted-bytes" = converted,
                    "database-bytes" = bytes,
                    "still converting the data of etcd"
                );
            }
        };
        in_thread(move || {
            HistoryCopy::load(&dirs.copy(), member_id, &files.database, &dirs.options, progress)
        })
        .await
    }

    /// Brings a copy to the end of the newest log.
    async fn finish(&self, mut copy: HistoryCopy, origin: &Origin) -> Result<FinishedStore> {
        let mut position = CopyPosition { revision: copy.revisions()?.0, entry_count: 0 };
        loop {
            let page = self.fetch(origin, position).await?;
            let is_last = page.is_last;
            position.revision = page.changes.last().map_or(position.revision, |last| last.kv.mod_revision);
            copy = in_thread(move || copy.take_in(&page).map(|()| copy)).await?;
            position.entry_count = copy.entry_count() as u64;
            if is_last {
                let origin = origin.clone();
                return in_thread(move || copy.finish(&origin)).await;
            }
        }
    }

    async fn fetch(&self, origin: &Origin, position: CopyPosition) -> Result<SourcePage> {
        let source = &origin.source;
        if source.member_id == self.member_id {
            let files = self.files().ok_or(TakeoverError::Misfit)?;
            return in_thread(move || files.page(position.revision, position.entry_count as usize)).await;
        }
        let listed =
            source.members.iter().filter(|member| member.id == source.member_id).flat_map(peer_urls_of);
        let mut urls = Vec::from_iter(listed);
        // The newest log may end with the removal of its own member.
        let is_source = |(_, report): &(_, &Report)| report.member_id == source.member_id;
        urls.extend(self.survey.borrow().reports().filter(is_source).map(|(url, _)| url.clone()));
        let mut failed_since = None;
        let mut error = CallError::Failed("its URL is not known".to_owned());
        loop {
            for url in &urls {
                match self.call(url, Some(Step::Fetch(position)), PAGE_TIMEOUT).await {
                    Ok(page) => return Ok(page),
                    Err(cause) => error = cause,
                }
            }
            if failed_since.get_or_insert_with(Instant::now).elapsed() > SOURCE_TIMEOUT {
                warn!(urls = urls.join(","), %error, "the member with the newest log of etcd does not send it");
                if self.survey.borrow().reports().any(|(_, report)| report.stage() == Stage::Open) {
                    return Err(TakeoverError::Misfit);
                }
                failed_since = None;
            }
            sleep(RETRY).await;
        }
    }
}

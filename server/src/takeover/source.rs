// SPDX-License-Identifier: Apache-2.0
//! Builds this member's store: from its own database, then from the running etcd, and last from the newest Raft log.
//!
//! Owns      the order of those steps, and the requests to the member with the newest Raft log.
//! Holds     1. the member with the newest Raft log needs no other one for its store;
//!           2. a member promises nothing before it knows that its own WAL can be replayed;
//!           3. a store has had the hash of the source's database before the Raft log is applied to it.

use super::{
    Takeover,
    compare::Verdict,
    in_thread, own_origin,
    survey::ClusterSurvey,
    wire::{CallError, CopyPosition, HashResponse, Report, Stage, Step},
};
use cairn_core::{quota::QuotaUsage, state::members::peer_urls_of};
use cairn_etcd::Release;
use cairn_takeover::{
    DatabasePosition, EtcdFiles, FinishedStore, HashScope, HistoryCopy, Result, ScopedHash, SourcePage,
    TakeoverError, agreement::Origin,
};
use prost::Message;
use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// The timeout for one page, which has some megabytes.
const PAGE_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY: Duration = Duration::from_millis(50);
/// A member waits this long for the source, if another member could send it a whole store.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(10);
/// Once one member has named etcd's release, the others have this long to name another.
const RELEASE_WAIT: Duration = Duration::from_millis(100);

impl Takeover {
    /// Builds the store of a member that needs no other one.
    pub(crate) async fn build_alone(&self, origin: &Origin) -> Result<FinishedStore> {
        let files = self.files().ok_or(TakeoverError::Misfit)?;
        self.finish(self.load(files).await?, origin).await
    }

    /// Builds the store while the members agree. [`TakeoverError::Misfit`] says that a peer must send one.
    pub(crate) async fn build(self: Arc<Takeover>) -> Result<FinishedStore> {
        let files = self.files().ok_or(TakeoverError::Misfit)?;
        let loading = async {
            self.check_own_log(&files).await?;
            self.give_way_to_election().await;
            self.load(files.clone()).await
        };
        // Clients may be waiting for this member's promise, so the check of its URLs runs beside that of its log.
        let probing = async {
            tokio::select! {
                () = self.wait_for_http2() => Ok(()),
                _ = self.wait_for_origin() => Ok(()),
            }
        };
        let (copy, ()) = tokio::try_join!(loading, probing)?;
        let copy = tokio::select! {
            biased;
            copy = self.follow_until_decided(copy) => copy?,
            never = self.keep_comparing(files.position()) => match never {},
            never = self.keep_checking_progress(files.position()) => match never {},
            never = self.keep_saving_positions() => match never {},
            never = self.keep_checking_space() => match never {},
        };
        let origin = self.wait_for_origin().await;
        let finished = match copy {
            Some(copy) => self.finish(copy, &origin).await,
            None => Err(TakeoverError::Misfit),
        };
        if let Err(TakeoverError::WrongHash(revision)) = finished {
            warn!(revision, "this member's copy differs from the database on which the members have agreed");
        }
        match finished {
            Err(TakeoverError::Misfit | TakeoverError::WrongHash(_))
                if origin.source.member_id == self.member_id =>
            {
                self.build_alone(&origin).await
            }
            Err(TakeoverError::WrongHash(_)) => {
                self.note(|attempt| attempt.has_diverged = true).await.and(Err(TakeoverError::Misfit))
            }
            Err(TakeoverError::Misfit) => {
                self.judge_unused_files(&origin, files.position()).await.and(Err(TakeoverError::Misfit))
            }
            finished => finished,
        }
    }

    /// Records what is known of files that do not lead to the origin. Most are just a moment newer than its database.
    async fn judge_unused_files(&self, origin: &Origin, own: DatabasePosition) -> Result<()> {
        match self.contradicts_source(origin, own).await {
            Some(true) => self.note(|attempt| attempt.has_diverged = true).await,
            // The origin has every entry of this database, so its log has the rest.
            Some(false) => self.note(|attempt| attempt.is_proven = true).await,
            None => Ok(()),
        }
    }

    /// Returns whether this member's database differs from the source's, and is not merely old. `None` if that is unknown.
    async fn contradicts_source(&self, origin: &Origin, own: DatabasePosition) -> Option<bool> {
        let time_limit = self.options.peer_timeouts().request();
        let source = timeout(time_limit, self.call_source::<Report>(origin, None)).await.ok()?.ok()?;
        let database = source.position?;
        if database.contradicts(own) || source.committed_bound.is_some_and(|bound| bound.cannot_reach(own)) {
            return Some(true);
        }
        let scope = own.common_scope(database)?;
        let (own_hashes, response) = tokio::join!(
            self.hash_files(scope),
            self.call_source::<HashResponse>(origin, Some(Step::Hash(scope)))
        );
        Some(own_hashes.ok()??.of_store != response.ok()?.hash?)
    }

    async fn follow_until_decided(&self, copy: HistoryCopy) -> Result<Option<HistoryCopy>> {
        let copy = if self.origin().is_none() { self.follow(copy).await? } else { Some(copy) };
        self.wait_for_origin().await;
        Ok(copy)
    }

    /// Lets this member take part in the agreement, if its Raft log could become the origin.
    async fn check_own_log(&self, files: &Arc<EtcdFiles>) -> Result<()> {
        if self.is_log_checked() {
            return Ok(());
        }
        let release = self.learn_release().await;
        if !self.is_decided_anywhere() && files.needs_trial_replay(release) {
            info!("replaying etcd's log on trial, because its outcome may depend on the release of etcd");
            let trial = self.replay(self.load(files.clone()).await?, &own_origin(files)).await;
            if !self.is_decided_anywhere() {
                trial?;
            }
        }
        self.is_log_checked.store(true, Ordering::Release);
        self.survey_wanted.notify_one();
        Ok(())
    }

    fn is_decided_anywhere(&self) -> bool {
        self.origin().is_some() || self.survey.borrow().reports().any(|(_, report)| report.origin.is_some())
    }

    /// Takes etcd's release from the other members, unless a flag has named it.
    pub(super) async fn learn_release(&self) -> Option<Release> {
        let mut surveys = self.survey.subscribe();
        let is_complete = |survey: &ClusterSurvey| survey.is_complete(self.member_id);
        drop(surveys.wait_for(|survey| is_complete(survey) || survey.release().is_some()).await);
        drop(timeout(RELEASE_WAIT, surveys.wait_for(is_complete)).await);
        let reported = surveys.borrow().release();
        let mut attempt = self.attempt.lock();
        let release = attempt.release.parse().ok().or(reported)?;
        attempt.release = release.to_string();
        Some(release)
    }

    /// Converts this member's own database, and proves the result.
    pub(super) async fn load(&self, files: Arc<EtcdFiles>) -> Result<HistoryCopy> {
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
        let copy = in_thread(move || {
            let mut copy =
                HistoryCopy::load(&dirs.copy(), member_id, &files.database, &dirs.options, progress)?;
            let scope = files.position().whole_scope();
            let hash = files.hash(scope)?.expect("a database covers its own scope").of_store;
            copy.prove(ScopedHash { scope, hash }).map(|()| copy)
        })
        .await?;
        self.check_quota(bytes, copy.held_bytes())?;
        Ok(copy)
    }

    /// After the seal, a store that refuses writes is better than none.
    fn check_quota(&self, etcd_bytes: u64, store_bytes: u64) -> Result<()> {
        let Ok(quota) = u64::try_from(self.options.effective_quota()) else { return Ok(()) };
        let usage = QuotaUsage { held_bytes: store_bytes, quota_bytes: quota };
        let is_overfilled = usage.is_full() && etcd_bytes < quota.min(store_bytes);
        if is_overfilled && !self.is_sealed() && !self.is_decided_anywhere() {
            return Err(TakeoverError::OverQuota(store_bytes, quota));
        }
        Ok(())
    }

    pub(super) async fn finish(&self, copy: HistoryCopy, origin: &Origin) -> Result<FinishedStore> {
        let copy = self.replay(copy, origin).await?;
        self.attempt.lock().is_proven = true;
        let origin = origin.clone();
        in_thread(move || copy.finish(&origin)).await
    }

    /// Brings a copy to the end of the newest Raft log, and proves it against the source's database on the way.
    async fn replay(&self, mut copy: HistoryCopy, origin: &Origin) -> Result<HistoryCopy> {
        let source = if origin.source.member_id == self.member_id {
            self.report()
        } else {
            self.call_source_until(origin, None, require_database).await?
        };
        let database = source.position.ok_or(TakeoverError::Misfit)?;
        if !(database.compact_revision..=database.revision).contains(&copy.revisions()?.0) {
            return Err(TakeoverError::Misfit);
        }
        let hash = self.fetch_source_hash(origin, database, copy.unproven()).await?;
        copy.expect_source(hash, source.release.parse().ok());
        let mut position = CopyPosition { revision: copy.revisions()?.0, entry_count: 0 };
        loop {
            let page = self.fetch(origin, position).await?;
            let is_last = page.is_last;
            position.revision = page.changes.last().map_or(position.revision, |last| last.kv.mod_revision);
            copy = in_thread(move || copy.take_in(&page).map(|()| copy)).await?;
            position.entry_count = copy.entry_count() as u64;
            if is_last {
                return Ok(copy);
            }
        }
    }

    /// Asks only for the changes since the copy's last proof, if that proof holds for the source too.
    async fn fetch_source_hash(
        &self,
        origin: &Origin,
        database: DatabasePosition,
        unproven: Option<ScopedHash>,
    ) -> Result<ScopedHash> {
        let source_id = origin.source.member_id;
        let own_revision = self.files().map_or(0, |files| files.position().revision);
        let verdict = self.survey.borrow().verdict_on(source_id).cloned();
        let holds_for_source = |recent: &HashScope| match verdict {
            _ if source_id == self.member_id => recent.floor == own_revision,
            Some(Verdict::Same) => true,
            Some(Verdict::SameAsOthers) => recent.floor > own_revision,
            _ => false,
        };
        let recent = unproven.map(|unproven| HashScope { revision: database.revision, ..unproven.scope });
        let recent = recent.filter(|recent| database.covers(*recent) && holds_for_source(recent));
        let scope = recent.unwrap_or(database.whole_scope());
        let hash = if source_id == self.member_id {
            self.hash_files(scope).await?.map(|hashes| hashes.of_store)
        } else {
            self.call_source::<HashResponse>(origin, Some(Step::Hash(scope))).await?.hash
        };
        Ok(ScopedHash { scope, hash: hash.ok_or(TakeoverError::Misfit)? })
    }

    async fn fetch(&self, origin: &Origin, position: CopyPosition) -> Result<SourcePage> {
        let source = &origin.source;
        if source.member_id == self.member_id {
            let files = self.files().ok_or(TakeoverError::Misfit)?;
            return in_thread(move || files.page(position.revision, position.entry_count as usize)).await;
        }
        self.call_source(origin, Some(Step::Fetch(position))).await
    }

    async fn call_source<M: Message + Default>(&self, origin: &Origin, step: Option<Step>) -> Result<M> {
        self.call_source_until(origin, step, Ok).await
    }

    /// Calls the source until `validate` accepts a response, or until another member can send a whole store instead.
    async fn call_source_until<M: Message + Default>(
        &self,
        origin: &Origin,
        step: Option<Step>,
        validate: fn(M) -> Result<M, CallError>,
    ) -> Result<M> {
        let source = &origin.source;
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
                match self.call(url, step.clone(), PAGE_TIMEOUT).await.and_then(validate) {
                    Ok(response) => {
                        self.survey.send_modify(|survey| survey.is_source_silent = false);
                        return Ok(response);
                    }
                    Err(cause) => error = cause,
                }
            }
            if failed_since.get_or_insert_with(Instant::now).elapsed() > SOURCE_TIMEOUT {
                warn!(urls = urls.join(","), %error, "the member with the newest log of etcd does not send it");
                let has_open_peer =
                    self.survey.borrow().reports().any(|(_, report)| report.stage() == Stage::Open);
                self.survey.send_modify(|survey| survey.is_source_silent = !has_open_peer);
                if has_open_peer {
                    return Err(TakeoverError::Misfit);
                }
                failed_since = None;
            }
            sleep(RETRY).await;
        }
    }
}

/// No copy can be proven against a source that does not report its database.
fn require_database(source: Report) -> Result<Report, CallError> {
    if source.position.is_none() {
        let cause =
            "it has closed etcd's files, or runs Cairn 0.3.0 or older: upgrade such a member through 0.4.0";
        return Err(CallError::Failed(cause.to_owned()));
    }
    Ok(source)
}

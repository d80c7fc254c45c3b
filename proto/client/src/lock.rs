// SPDX-License-Identifier: Apache-2.0
//! A distributed lock.
//!
//! Owns      its lease, which no other lock shares.
//! Holds     a lock or a wait for one that is dropped gives up its place at once, while the runtime lives.
//! Never     knows for certain that it is still held: only a transaction with its condition does.

use crate::{Backoff, Channel, Condition, LeaseSession, SessionEnd, queue};
use bytes::Bytes;
use std::{fmt, time::Duration};
use tokio::{runtime::Handle, task::JoinSet, time::Instant};
use tonic::Status;

/// A lock is in doubt once the cluster has refused to show its key for this long.
const UNREADABLE_MAX: Duration = Duration::from_secs(5);

/// A lock that this process holds. It is mutually exclusive with `etcdctl lock` and the mutex of etcd's Go client too.
///
/// A process that is paused or partitioned loses the lock after its TTL. So does one that exits without
/// [`unlock`](Lock::unlock), because a drop only starts the release. Make writes conditional on the lock:
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let server = cairn::TestServer::start()?;
/// # let client = cairn_client::Client::connect(server.url()).await?;
/// let lock = client.lock("deploy", std::time::Duration::from_secs(10)).await?;
/// let mut write = cairn_client::Transaction::new();
/// write.when(lock.held_condition()).put("version", "2");
/// client.txn(&write).await?;
///
/// lock.unlock().await?;
/// assert!(client.txn(&write).await.is_err());
/// # Ok(()) }
/// ```
#[must_use = "the lock is released when this is dropped"]
pub struct Lock {
    session: RevokeOnDrop,
    head: queue::QueueHead,
    /// The watch of the key, from the first wait on. It goes on when that wait is cancelled.
    key_watch: JoinSet<()>,
    is_key_lost: bool,
}

/// The session is only taken at the end, which may come on a thread outside its runtime.
struct RevokeOnDrop(Option<LeaseSession>, Handle);

impl Lock {
    pub(crate) async fn acquire(session: LeaseSession, name: &[u8]) -> Result<Lock, Status> {
        let mut guard = RevokeOnDrop(None, Handle::current());
        let head = queue::wait_until_first(guard.0.insert(session), name, Bytes::new()).await?;
        Ok(Lock { session: guard, head, key_watch: JoinSet::new(), is_key_lost: false })
    }

    /// Returns the condition that the lock is still held.
    pub fn held_condition(&self) -> Condition {
        Condition::create_revision_is(self.head.key.clone(), self.head.create_revision)
    }

    /// Returns the revision that created the lock's key. It grows with each holder, so another system can use it to
    /// refuse an earlier one.
    pub fn fencing_token(&self) -> i64 {
        self.head.create_revision
    }

    /// Waits until another process may have the lock: its key was deleted, the cluster refuses to show it, or its lease
    /// was not renewed in time. A partitioned holder learns of a deletion only then, so after up to one TTL.
    ///
    /// It is cancel-safe, as in a loop with `select!`.
    pub async fn lost(&mut self) {
        let session = self.session.0.as_mut().expect("it has not ended");
        if self.is_key_lost {
            return;
        }
        if self.key_watch.is_empty() {
            let channel = session.channel().for_control_calls();
            let head = self.head.clone();
            self.key_watch.spawn(async move { deleted_or_unreadable(&channel, &head).await });
        }
        tokio::select! {
            () = session.in_doubt() => {}
            _ = self.key_watch.join_next() => self.is_key_lost = true,
        }
    }

    /// Releases the lock. Returns `false` if it had been lost before.
    ///
    /// # Errors
    /// If no member answers. That takes up to twice the TTL, plus 20 s.
    pub async fn unlock(mut self) -> Result<bool, Status> {
        let session = self.session.0.as_mut().expect("it has not ended");
        let channel = session.channel().for_control_calls();
        let has_key = tokio::select! {
            read = queue::read_one(&channel, self.head.own_key()) => read?.0.is_some(),
            () = session.lost() => false,
        };
        let end = self.session.0.take().expect("it has not ended").end().await?;
        Ok(has_key && end == SessionEnd::Revoked)
    }
}

impl LeaseSession {
    /// Like [`Lock::lost`], for a caller that has joined the queue itself.
    pub async fn wait_until_lost(&mut self, head: &queue::QueueHead) {
        let channel = self.channel().for_control_calls();
        tokio::select! {
            () = self.in_doubt() => {}
            () = deleted_or_unreadable(&channel, head) => {}
        }
    }
}

async fn deleted_or_unreadable(channel: &Channel, head: &queue::QueueHead) {
    let mut backoff = Backoff::new(UNREADABLE_MAX);
    loop {
        let began = Instant::now();
        if queue::wait_for_deletion(channel, head).await.is_ok() {
            return;
        }
        if began.elapsed() > UNREADABLE_MAX {
            backoff = Backoff::new(UNREADABLE_MAX);
        }
        if !backoff.wait().await {
            return;
        }
    }
}

impl fmt::Debug for Lock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lock").field("key", &self.head.key).finish_non_exhaustive()
    }
}

impl Drop for RevokeOnDrop {
    fn drop(&mut self) {
        // If this fails, the lease expires.
        if let Some(session) = self.0.take() {
            self.1.spawn(session.end());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls_dialer::TlsDialer;

    #[tokio::test(start_paused = true)]
    async fn a_lock_whose_key_cannot_be_read_is_in_doubt_after_some_attempts() {
        let channel = Channel::new(Vec::new(), std::sync::Arc::new(TlsDialer::default()), Default::default());
        let began = Instant::now();
        let head = queue::QueueHead { key: Bytes::from_static(b"key"), revision: 2, create_revision: 2 };
        deleted_or_unreadable(&channel, &head).await;
        assert!(began.elapsed() > UNREADABLE_MAX / 2);
    }
}

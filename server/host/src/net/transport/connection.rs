// SPDX-License-Identifier: Apache-2.0
//! State that the requests of a connection share with its handshake and its task: whether requests are active, whether
//! the other end has presented a certificate or has stopped sending, and whether the connection was abused.

use crate::memory::Account;
use cairn_proto::errors::WireError;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use std::sync::{
    Arc, OnceLock,
    atomic::{
        AtomicBool, AtomicU64,
        Ordering::{Relaxed, SeqCst},
    },
};
use tokio::sync::{Notify, watch};

/// One request in the upper and in the lower half of [`ConnectionState::requests`].
const BEGUN: u64 = 1 << 32;
const UNDER_WAY: u64 = 1;

#[derive(Default)]
pub struct ConnectionState {
    /// `None` for a connection between members.
    account: Option<Account>,
    /// The number of all requests so far in the upper half, and of active ones in the lower half.
    requests: AtomicU64,
    /// True once a request got a response that is not a rejection.
    served: AtomicBool,
    /// True if the connection was ended for a flood.
    condemned: AtomicBool,
    /// True if the other end has presented an accepted certificate.
    certified: AtomicBool,
    /// True while the cluster records the key of that certificate as a member's.
    of_member: AtomicBool,
    /// The response to every request, once that certificate is no longer accepted.
    refusal: OnceLock<WireError>,
    /// It turns true when the client is asked to reconnect. Only a connection with a certificate may have it.
    retirement: OnceLock<watch::Receiver<bool>>,
    /// Set once an HTTP/1 client has closed its sending side. It may still read, or it may be gone.
    half_closed: AtomicBool,
    on_half_close: Notify,
    upgrade_task: Mutex<Option<BoxFuture<'static, ()>>>,
}

impl ConnectionState {
    /// Returns the state for a client's connection.
    pub fn with_account(account: Account) -> ConnectionState {
        ConnectionState { account: Some(account), ..ConnectionState::default() }
    }

    pub fn account(&self) -> Option<&Account> {
        self.account.as_ref()
    }

    /// Counts a request as active until the guard is dropped.
    pub fn begin(self: &Arc<Self>) -> RequestGuard {
        self.requests.fetch_add(BEGUN + UNDER_WAY, Relaxed);
        RequestGuard { connection: self.clone() }
    }

    /// Leaves work for the connection's task, for the time after HTTP has handed the connection over.
    pub fn continue_with(&self, upgrade_task: BoxFuture<'static, ()>) {
        *self.upgrade_task.lock() = Some(upgrade_task);
    }

    /// Does that work, if there is any. It counts as an active request.
    pub async fn run_sequel(self: &Arc<Self>) {
        let upgrade_task = self.upgrade_task.lock().take();
        if let Some(upgrade_task) = upgrade_task {
            let _active = self.begin();
            upgrade_task.await;
        }
    }

    pub fn is_idle(&self) -> bool {
        self.requests.load(Relaxed).is_multiple_of(BEGUN)
    }

    /// Returns the number of all requests so far, modulo 2^32.
    pub fn begun(&self) -> u64 {
        self.requests.load(Relaxed) / BEGUN
    }

    pub(crate) fn answered_with_message(&self) {
        if !self.served.load(Relaxed) {
            self.served.store(true, Relaxed);
        }
    }

    pub(super) fn set_half_closed(&self) {
        self.half_closed.store(true, SeqCst);
        self.on_half_close.notify_waiters();
    }

    /// Waits until an HTTP/1 client has closed its sending side. Work without a timeout must then give up.
    pub async fn until_half_closed(&self) {
        let notified = self.on_half_close.notified();
        if !self.half_closed.load(SeqCst) {
            notified.await;
        }
    }

    pub fn certify(&self) {
        self.certified.store(true, Relaxed);
    }

    pub fn is_certified(&self) -> bool {
        self.certified.load(Relaxed)
    }

    pub fn set_of_member(&self, is_of_member: bool) {
        self.of_member.store(is_of_member, Relaxed);
    }

    pub fn is_of_member(&self) -> bool {
        self.of_member.load(Relaxed)
    }

    /// The first refusal stays.
    pub fn refuse(&self, refusal: WireError) {
        self.refusal.get_or_init(|| refusal);
    }

    pub fn refusal(&self) -> Option<WireError> {
        self.refusal.get().copied()
    }

    pub fn set_retirement(&self, retirement: watch::Receiver<bool>) {
        self.retirement.get_or_init(|| retirement);
    }

    pub fn retirement(&self) -> Option<watch::Receiver<bool>> {
        self.retirement.get().cloned()
    }

    pub(crate) fn condemn(&self) {
        self.condemned.store(true, Relaxed);
    }

    /// Returns true if the connection should count against its address: it was a flood, or it failed before any
    /// request was served.
    pub fn was_abused(&self, early: bool) -> bool {
        let failed_unserved = early && !self.served.load(Relaxed);
        self.condemned.load(Relaxed) || failed_unserved
    }
}

/// An active request.
pub struct RequestGuard {
    connection: Arc<ConnectionState>,
}

impl Drop for RequestGuard {
    fn drop(&mut self) {
        self.connection.requests.fetch_sub(UNDER_WAY, Relaxed);
    }
}

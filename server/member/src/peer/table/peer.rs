// SPDX-License-Identifier: Apache-2.0
//! One other member.
//!
//! Owns      its URLs, its two outboxes, and the handles of the tasks that empty them.
//! Holds     heartbeats and votes have a connection of their own, so they never queue behind data.
//! Never     opens a connection.

use super::{
    outbox::{Lane, PeerOutbox},
    stats::PeerCounters,
};
use crate::peer::transport::callback::{CallbackRequester, CallbackRoute};
use cairn_core::MemberId;
use parking_lot::Mutex;
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{sync::Notify, task::JoinHandle};

/// One other member.
pub(crate) struct Peer {
    pub id: MemberId,
    urls: Mutex<Vec<String>>,
    /// Where the peer says that it has moved to, by a change that is not applied here.
    pub(super) moved_to: Mutex<Vec<String>>,
    urls_changed: Notify,
    data: PeerOutbox,
    pub(super) urgent: PeerOutbox,
    pub callbacks: CallbackRequester,
    callback_route: Mutex<Option<CallbackRoute>>,
    /// Its newest connection for messages to this member is a callback.
    pub cannot_dial: AtomicBool,
    /// The last measured round trip, or zero.
    pub round_trip: Mutex<Duration>,
    pub counters: Arc<PeerCounters>,
    pub(super) tasks: Mutex<Vec<JoinHandle<()>>>,
}

impl Peer {
    pub(super) fn new(
        id: MemberId,
        urls: Vec<String>,
        counters: Arc<PeerCounters>,
        callbacks: CallbackRequester,
    ) -> Peer {
        Peer {
            id,
            urls: Mutex::new(urls),
            moved_to: Mutex::default(),
            urls_changed: Notify::new(),
            data: PeerOutbox::default(),
            urgent: PeerOutbox::default(),
            callbacks,
            callback_route: Mutex::default(),
            cannot_dial: AtomicBool::new(false),
            round_trip: Mutex::default(),
            counters,
            tasks: Mutex::default(),
        }
    }

    pub(super) fn set_urls(&self, urls: Vec<String>) {
        let mut own = self.urls.lock();
        if *own != urls {
            // The new URL needs callbacks too, until a dial of it has succeeded.
            let mut route = self.callback_route.lock();
            if route.take().is_some() {
                *route = urls.first().map(|url| self.callbacks.route(url));
            }
            *own = urls;
            self.moved_to.lock().clear();
            self.urls_changed.notify_waiters();
        }
    }

    /// Returns once a change of the membership has taken `url` from the peer.
    pub(crate) async fn wait_until_left(&self, url: &str) {
        loop {
            // The future is made before the check, so a change between the two still wakes it.
            let changed = self.urls_changed.notified();
            if !self.urls_to_dial().iter().any(|own| own == url) {
                return;
            }
            changed.await;
        }
    }

    pub(crate) fn urls_to_dial(&self) -> Vec<String> {
        let mut urls = self.urls();
        urls.extend_from_slice(&self.moved_to.lock());
        urls
    }

    /// Sets the URL that needs callbacks. Returns whether one has needed them before.
    pub(crate) fn set_callback_url(&self, url: Option<&str>) -> bool {
        let mut route = self.callback_route.lock();
        // The old route ends first, because it may have the same URL.
        let was_set = route.take().is_some();
        *route = url.map(|url| self.callbacks.route(url));
        was_set
    }

    pub(crate) fn needs_callbacks(&self) -> bool {
        self.callback_route.lock().is_some() && self.callbacks.is_offered()
    }

    /// Returns whether either end cannot dial the other.
    pub(crate) fn uses_callbacks(&self) -> bool {
        self.needs_callbacks() || self.cannot_dial.load(Relaxed)
    }

    pub(crate) fn outbox(&self, lane: Lane) -> &PeerOutbox {
        match lane {
            Lane::Data => &self.data,
            Lane::Urgent => &self.urgent,
        }
    }

    pub(crate) fn urls(&self) -> Vec<String> {
        self.urls.lock().clone()
    }

    pub(super) fn hang_up(&self) {
        let tasks = std::mem::take(&mut *self.tasks.lock());
        tasks.into_iter().for_each(|task| task.abort());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::transport::dialer::PeerDialer;
    use futures_util::FutureExt as _;

    #[test]
    fn a_dial_is_given_up_only_when_the_peer_has_left_its_url() {
        let urls = |names: &[&str]| Vec::from_iter(names.iter().map(|name| (*name).to_owned()));
        let peer = Peer::new(
            MemberId(1),
            urls(&["old"]),
            Arc::default(),
            PeerDialer::default().callback_requester(),
        );
        let mut left = std::pin::pin!(peer.wait_until_left("old"));
        assert_eq!(left.as_mut().now_or_never(), None);
        peer.set_urls(urls(&["old", "new"]));
        assert_eq!(left.as_mut().now_or_never(), None);
        peer.set_urls(urls(&["new"]));
        assert_eq!(left.now_or_never(), Some(()));
    }
}

// SPDX-License-Identifier: Apache-2.0
//! Which member serves this member's clients.
//!
//! Owns      the current route, and the bounds on what is forwarded.
//! Never     chooses the route: `forwarding::monitor` does.

use crate::{peer::transport::forwarding::Upstream, scheduling::fair_semaphore::FairSemaphore};
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};
use tokio::sync::{Semaphore, watch};

/// Further calls wait, and their clients take turns.
const FORWARDED_CALLS_MAX: usize = 1024;
/// This many more may begin for clients that have none.
const SPARE_CALLS_MAX: usize = 256;
/// Further Watch streams stay on this member.
const FORWARDED_WATCHES_MAX: usize = 1024;

#[derive(Clone)]
pub(crate) enum Route {
    Local,
    /// The disk has just fallen behind. Requests wait a moment for a peer, because a write cannot be forwarded later.
    Searching,
    Peer(Arc<Upstream>),
}

impl Route {
    fn upstream(&self) -> Option<Arc<Upstream>> {
        match self {
            Route::Peer(upstream) => Some(upstream.clone()),
            Route::Local | Route::Searching => None,
        }
    }
}

pub(crate) struct Routing {
    route: watch::Sender<Route>,
    /// Every call reads this, so it needs no lock.
    is_local: AtomicBool,
    pub call_permits: FairSemaphore,
    pub watch_permits: Arc<Semaphore>,
}

impl Default for Routing {
    fn default() -> Routing {
        Routing {
            route: watch::Sender::new(Route::Local),
            is_local: AtomicBool::new(true),
            call_permits: FairSemaphore::new(FORWARDED_CALLS_MAX, SPARE_CALLS_MAX),
            watch_permits: Arc::new(Semaphore::new(FORWARDED_WATCHES_MAX)),
        }
    }
}

impl Routing {
    pub(crate) fn set(&self, route: Route) {
        self.is_local.store(matches!(route, Route::Local), Relaxed);
        self.route.send_replace(route);
    }

    #[inline]
    pub(crate) fn is_local(&self) -> bool {
        self.is_local.load(Relaxed)
    }

    pub(crate) fn forwarded_watches(&self) -> usize {
        FORWARDED_WATCHES_MAX - self.watch_permits.available_permits()
    }

    pub(crate) fn upstream(&self) -> Option<Arc<Upstream>> {
        self.route.borrow().upstream()
    }

    pub(crate) async fn upstream_after_search(&self) -> Option<Arc<Upstream>> {
        self.wait_for(|route| !matches!(route, Route::Searching)).await;
        self.upstream()
    }

    pub(crate) fn wait_for_upstream(&self) -> impl Future<Output = ()> + use<> {
        self.wait_for(|route| matches!(route, Route::Peer(_)))
    }

    /// Waits until new requests no longer go to `upstream`.
    pub(crate) fn wait_until_left(&self, upstream: Arc<Upstream>) -> impl Future<Output = ()> + use<> {
        self.wait_for(move |route| !matches!(route, Route::Peer(current) if Arc::ptr_eq(current, &upstream)))
    }

    fn wait_for<F: FnMut(&Route) -> bool>(&self, condition: F) -> impl Future<Output = ()> + use<F> {
        let mut routes = self.route.subscribe();
        // The sender lives as long as the member.
        async move { drop(routes.wait_for(condition).await) }
    }
}

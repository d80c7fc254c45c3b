// SPDX-License-Identifier: Apache-2.0
//! The connections to all endpoints, and the choice of the next one.
//!
//! Owns      the list of endpoints, and the dials.
//! Holds     1. while one endpoint has a free stream, no call waits for another;
//!           2. an endpoint has one task that dials at a time. It gets another connection only when the others are full
//!              or suspect.

use crate::{
    Backoff, Connection, ConnectionOptions, Dialer, Endpoint, EndpointEvent, TransportError,
    connection::{StreamPermit, is_connection_refused},
    link::LinkStats,
    race::first_result,
};
use parking_lot::Mutex;
use std::{io, pin::pin, sync::Arc, time::Duration};
use tokio::{
    sync::Notify,
    task::AbortHandle,
    time::{Instant, timeout},
};

/// The maximum number of connections to one endpoint. When all are full, calls wait for a stream.
const CONNECTIONS_MAX: usize = 256;
/// How often a call that waits looks for a free stream, and for an endpoint whose pause has ended.
pub(crate) const RECHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A balanced endpoint is dialled again at most this often, so that an election causes no storm of handshakes.
const REDIAL_INTERVAL: Duration = Duration::from_millis(500);
/// A paused member accepts connections, and completes none. So a balanced endpoint gets a further dial after this time
/// and the round trips of a handshake.
const DIAL_HEAD_START: Duration = Duration::from_millis(300);
const HANDSHAKE_ROUND_TRIPS: u32 = 4;
const BALANCED_DIALS_MAX: usize = 8;

pub(crate) struct ConnectionPool {
    pub dialer: Arc<dyn Dialer>,
    pub options: ConnectionOptions,
    state: Mutex<PoolState>,
    dial_ended: Notify,
}

struct PoolState {
    slots: Vec<EndpointSlot>,
    next_slot: usize,
}

struct EndpointSlot {
    endpoint: Endpoint,
    link: LinkStats,
    connections: Vec<Arc<Connection>>,
    /// The task of a dial. It ends without a result if its runtime does.
    dial: Option<AbortHandle>,
    dialled_at: Instant,
    /// The last dial, if it has failed.
    failure: Option<DialFailure>,
    /// The next connection replaces the present ones.
    is_suspect: bool,
}

struct DialFailure {
    cause: Arc<io::Error>,
    at: Instant,
    retry_at: Instant,
    backoff: Backoff,
}

impl ConnectionPool {
    pub(crate) fn new(
        endpoints: Vec<Endpoint>,
        dialer: Arc<dyn Dialer>,
        options: ConnectionOptions,
    ) -> ConnectionPool {
        let state = PoolState { slots: endpoints.into_iter().map(EndpointSlot::new).collect(), next_slot: 0 };
        let pool = ConnectionPool { dialer, options, state: Mutex::new(state), dial_ended: Notify::new() };
        pool.begin_at_random_endpoint();
        pool
    }

    /// Clients begin at different endpoints, so that short ones spread too.
    pub(crate) fn begin_at_random_endpoint(&self) {
        let mut state = self.state.lock();
        state.next_slot = fastrand::usize(..state.slots.len().max(1));
    }

    pub(crate) fn options(&self) -> &ConnectionOptions {
        &self.options
    }

    pub(crate) fn endpoints(&self) -> Vec<Endpoint> {
        self.state.lock().slots.iter().map(|slot| slot.endpoint.clone()).collect()
    }

    pub(crate) fn links(&self) -> Vec<LinkStats> {
        self.state.lock().slots.iter().map(|slot| slot.link.clone()).collect()
    }

    /// A dial is late after `wait` and what the distance adds. After a failed one, it gets only a head start.
    pub(crate) fn endpoints_without_late_dial(&self, wait: Duration) -> Vec<Endpoint> {
        let is_late = |slot: &EndpointSlot| match (&slot.dial, &slot.failure) {
            (Some(_), None) => slot.dialled_at.elapsed() >= wait + slot.link.distance_allowance(),
            (Some(_), Some(_)) => slot.dialled_at.elapsed() >= dial_head_start(&slot.link),
            (None, failure) => failure.is_some(),
        };
        self.state
            .lock()
            .slots
            .iter()
            .filter(|slot| !is_late(slot))
            .map(|slot| slot.endpoint.clone())
            .collect()
    }

    /// Returns whether a call could go to another member than its first.
    pub(crate) fn has_alternatives(&self) -> bool {
        self.options.is_balanced || self.state.lock().slots.len() > 1
    }

    /// Called when a member seems unhealthy. If the only endpoint is balanced, a new connection replaces the present
    /// ones once it is open. In-flight calls continue on theirs.
    pub(crate) fn redial(self: &Arc<Self>) {
        let mut state = self.state.lock();
        let [only] = &mut state.slots[..] else { return };
        let is_new = only.connections.iter().any(|connection| connection.age() < REDIAL_INTERVAL);
        let has_just_failed = only.failure.as_ref().is_some_and(|failure| Instant::now() < failure.retry_at);
        if self.options.is_balanced && !is_new && !has_just_failed {
            only.is_suspect = true;
            self.start_dial(only, BALANCED_DIALS_MAX);
        }
    }

    /// Replaces the endpoints. In-flight calls continue on their connections.
    pub(crate) fn set_endpoints(&self, endpoints: Vec<Endpoint>) {
        let mut state = self.state.lock();
        let mut old = std::mem::take(&mut state.slots);
        let slot = |endpoint| match old.iter().position(|slot| slot.endpoint == endpoint) {
            Some(index) => old.swap_remove(index),
            None => EndpointSlot::new(endpoint),
        };
        state.slots = endpoints.into_iter().map(slot).collect();
    }

    /// Returns the most informative reason why an endpoint is not connected.
    pub(crate) fn last_failure(&self) -> Option<TransportError> {
        self.state.lock().last_failure()
    }

    /// Takes a stream of the next endpoint that has one, except those in `skipped`.
    ///
    /// # Errors
    /// If each of them has failed a dial since this call began.
    pub(crate) async fn acquire(
        self: &Arc<Self>,
        skipped: &[Endpoint],
    ) -> Result<StreamPermit, TransportError> {
        let began = Instant::now();
        loop {
            let mut dial_ended = pin!(self.dial_ended.notified());
            dial_ended.as_mut().enable();
            if let Some(permit) = self.try_acquire(skipped, began)? {
                return Ok(permit);
            }
            timeout(RECHECK_INTERVAL, dial_ended).await.ok();
        }
    }

    /// Like [`acquire`](ConnectionPool::acquire), but does not wait for a dial.
    pub(crate) fn acquire_ready(self: &Arc<Self>, skipped: &[Endpoint]) -> Option<StreamPermit> {
        self.try_acquire(skipped, Instant::now()).ok().flatten()
    }

    fn try_acquire(
        self: &Arc<Self>,
        skipped: &[Endpoint],
        began: Instant,
    ) -> Result<Option<StreamPermit>, TransportError> {
        let mut state = self.state.lock();
        let count = state.slots.len();
        let next_slot = state.next_slot;
        let dials_max = if count == 1 && self.options.is_balanced { BALANCED_DIALS_MAX } else { 1 };
        let mut permit = None;
        for index in (next_slot..next_slot + count).map(|index| index % count) {
            let slot = &mut state.slots[index];
            match slot.free_connection() {
                Some(connection) if permit.is_none() && !skipped.contains(&slot.endpoint) => {
                    permit = Some(StreamPermit::new(connection, count > 1 || self.options.is_balanced));
                    state.next_slot = index + 1;
                }
                None if slot.failure.as_ref().is_none_or(|failure| failure.retry_at <= Instant::now()) => {
                    self.start_dial(slot, dials_max);
                }
                _ => {}
            }
        }
        if permit.is_some() {
            return Ok(permit);
        }
        // The call has no other way, so it does not wait for the end of a pause.
        let mut may_succeed = false;
        for slot in state.slots.iter_mut().filter(|slot| !skipped.contains(&slot.endpoint)) {
            if slot.failure.as_ref().is_none_or(|failure| failure.at < began) {
                self.start_dial(slot, dials_max);
                may_succeed = true;
            }
        }
        if may_succeed { Ok(None) } else { Err(state.last_failure().unwrap_or(TransportError::NoEndpoint)) }
    }

    fn start_dial(self: &Arc<Self>, slot: &mut EndpointSlot, dials_max: usize) {
        let is_dialling = slot.dial.as_ref().is_some_and(|task| !task.is_finished());
        if is_dialling || slot.connections.len() >= CONNECTIONS_MAX {
            return;
        }
        let pool = Arc::downgrade(self);
        let dialer = self.dialer.clone();
        let options = self.options;
        let endpoint = slot.endpoint.clone();
        let link = slot.link.clone();
        let task = tokio::spawn(async move {
            let head_start = dial_head_start(&link);
            let dial = || Connection::open_on(link.clone(), &endpoint, dialer.clone(), options);
            let opened = first_result(head_start, dials_max, dial).await;
            if let Some(pool) = pool.upgrade() {
                pool.end_dial(&endpoint, opened);
            }
        });
        slot.dial = Some(task.abort_handle());
        slot.dialled_at = Instant::now();
    }

    fn end_dial(&self, endpoint: &Endpoint, opened: io::Result<Connection>) {
        let mut state = self.state.lock();
        // The list may name an endpoint twice, or no longer.
        if let Some(slot) =
            state.slots.iter_mut().find(|slot| slot.dial.is_some() && slot.endpoint == *endpoint)
        {
            slot.dial = None;
            match (opened, slot.failure.take()) {
                (Ok(connection), _) => {
                    (self.options.reporter)(endpoint, EndpointEvent::Connected);
                    if std::mem::take(&mut slot.is_suspect) {
                        slot.connections.clear();
                    }
                    slot.connections.push(Arc::new(connection));
                }
                (Err(cause), earlier) => {
                    if earlier.is_none() {
                        (self.options.reporter)(endpoint, EndpointEvent::Failed(&cause));
                    }
                    slot.failure = Some(DialFailure::new(cause, earlier));
                }
            }
        }
        self.dial_ended.notify_waiters();
    }
}

fn dial_head_start(link: &LinkStats) -> Duration {
    DIAL_HEAD_START + HANDSHAKE_ROUND_TRIPS * link.round_trip()
}

impl PoolState {
    fn last_failure(&self) -> Option<TransportError> {
        let failures = self.slots.iter().rev().filter_map(|slot| Some((slot, slot.failure.as_ref()?)));
        let (slot, failure) = failures.min_by_key(|(_, failure)| is_connection_refused(&failure.cause))?;
        Some(TransportError::Connect { endpoint: slot.endpoint.clone(), cause: failure.cause.clone() })
    }
}

impl EndpointSlot {
    fn new(endpoint: Endpoint) -> EndpointSlot {
        EndpointSlot {
            endpoint,
            link: LinkStats::default(),
            connections: Vec::new(),
            dial: None,
            dialled_at: Instant::now(),
            failure: None,
            is_suspect: false,
        }
    }

    /// Returns the first connection with a free stream. It drops retired ones, and a spare one that is idle.
    fn free_connection(&mut self) -> Option<Arc<Connection>> {
        self.connections.retain(|connection| !connection.is_retired());
        // One idle connection stays, so a load at the limit of streams does not dial for each call.
        if let [.., before, last] = &self.connections[..]
            && before.streams() + last.streams() == 0
        {
            self.connections.pop();
        }
        self.connections.iter().find(|connection| connection.has_free_stream()).cloned()
    }
}

impl DialFailure {
    fn new(cause: io::Error, earlier: Option<DialFailure>) -> DialFailure {
        let mut backoff = earlier.map_or_else(|| Backoff::new(Duration::MAX), |earlier| earlier.backoff);
        let at = Instant::now();
        DialFailure { cause: Arc::new(cause), at, retry_at: at + backoff.next_pause(), backoff }
    }
}

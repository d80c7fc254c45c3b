// SPDX-License-Identifier: Apache-2.0
//! The control connections, which carry only logins and the calls of leases and locks.
//!
//! These calls are small and urgent. On a shared connection, they would wait behind megabytes of the client's own reads
//! and writes, because TCP delivers in order.
//!
//! Owns      a second pool for the same endpoints, and the fallback to the shared one.
//! Holds     a call does not depend on a new connection while a shared one works.
//! Never     sends a call twice.

use crate::{ConnectionOptions, Endpoint, TransportError, connection::StreamPermit, pool::ConnectionPool};
use parking_lot::Mutex;
use std::{pin::pin, sync::Arc, time::Duration};
use tokio::time::{Instant, timeout};

/// How long a call waits for a new control connection to a near cluster. Then it may take a shared one.
pub(crate) const DIAL_WAIT: Duration = Duration::from_secs(3);
/// For this long after such a fallback, calls do not wait for a dial.
const FALLBACK_TIME: Duration = Duration::from_secs(30);
/// An idle connection is closed after this time, before a firewall would drop it silently.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct ControlPool {
    pub own: Arc<ConnectionPool>,
    shared: Arc<ConnectionPool>,
    fell_back_at: Mutex<Option<Instant>>,
}

impl ControlPool {
    /// Dials only once it is used.
    pub fn beside(shared: &Arc<ConnectionPool>) -> ControlPool {
        let options = ConnectionOptions { idle_timeout: Some(IDLE_TIMEOUT), ..shared.options };
        let own = Arc::new(ConnectionPool::new(shared.endpoints(), shared.dialer.clone(), options));
        ControlPool { own, shared: shared.clone(), fell_back_at: Mutex::default() }
    }

    /// Like [`ConnectionPool::acquire`].
    pub async fn acquire(
        &self,
        skipped: &[Endpoint],
        dial_wait: Duration,
    ) -> Result<StreamPermit, TransportError> {
        let has_fallen_back = self.fell_back_at.lock().is_some_and(|at| at.elapsed() < FALLBACK_TIME);
        let dial_wait = if has_fallen_back { Duration::ZERO } else { dial_wait };
        let mut own = pin!(self.own.acquire(skipped));
        match timeout(dial_wait, &mut own).await {
            Ok(Ok(permit)) => return Ok(permit),
            Ok(Err(_)) => return self.shared.acquire(skipped).await,
            Err(_) => {}
        }
        let shared = tokio::select! {
            biased;
            Ok(permit) = own => return Ok(permit),
            shared = self.shared.acquire(skipped) => shared?,
        };
        *self.fell_back_at.lock() = Some(Instant::now());
        Ok(shared)
    }
}

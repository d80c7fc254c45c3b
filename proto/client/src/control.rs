// SPDX-License-Identifier: Apache-2.0
//! The control connections, which carry only logins and the calls of leases and locks.
//!
//! These calls are small and urgent. On a shared connection, they would wait behind megabytes of the client's own reads
//! and writes, because TCP delivers in order.
//!
//! Owns      a second pool for the same endpoints, and the fallback to the shared one.
//! Holds     a call does not depend on a new connection while a shared one works.
//! Never     sends a call twice.

use crate::{
    ConnectionOptions, Endpoint, TransportError,
    connection::StreamPermit,
    pool::{ConnectionPool, RECHECK_INTERVAL},
};
use std::{pin::pin, sync::Arc, time::Duration};
use tokio::time::timeout;

/// Once a dial to a near member has taken this long, calls use the shared connection to it. This is shorter than a
/// call's search for a leader, which must be able to reach that member.
const DIAL_WAIT: Duration = Duration::from_secs(2);
/// An idle connection is closed after this time, before a firewall would drop it silently.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct ControlPool {
    pub own: Arc<ConnectionPool>,
    shared: Arc<ConnectionPool>,
}

impl ControlPool {
    /// Dials only once it is used.
    pub(crate) fn beside(shared: &Arc<ConnectionPool>) -> ControlPool {
        let options = ConnectionOptions { idle_timeout: Some(IDLE_TIMEOUT), ..shared.options };
        let own = Arc::new(ConnectionPool::new(shared.endpoints(), shared.dialer.clone(), options));
        ControlPool { own, shared: shared.clone() }
    }

    /// Like [`ConnectionPool::acquire`]. The fallback depends on the dials and not on this call, so it also serves
    /// callers that give up early.
    pub(crate) async fn acquire(&self, skipped: &[Endpoint]) -> Result<StreamPermit, TransportError> {
        let mut own = pin!(self.own.acquire(skipped));
        loop {
            if let Some(permit) = self.acquire_ready(skipped) {
                return Ok(permit);
            }
            match timeout(RECHECK_INTERVAL, &mut own).await {
                Ok(Ok(permit)) => return Ok(permit),
                Ok(Err(error)) => return self.shared.acquire_ready(skipped).ok_or(error),
                Err(_) => {}
            }
        }
    }

    /// Like [`ConnectionPool::acquire_ready`].
    pub(crate) fn acquire_ready(&self, skipped: &[Endpoint]) -> Option<StreamPermit> {
        self.own.acquire_ready(skipped).or_else(|| {
            let unusable = [skipped, &self.own.endpoints_without_late_dial(DIAL_WAIT)].concat();
            self.shared.acquire_ready(&unusable)
        })
    }
}

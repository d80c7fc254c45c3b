// SPDX-License-Identifier: Apache-2.0
//! The TCP gateway: forwards each client connection to one member.
//!
//! Owns      the choice of the member, and which members have failed lately.
//! Holds     a client is only turned away after every member was tried, also members that failed before.
//! Never     looks at the bytes, so TLS goes from the client to the member.

use crate::upstream::UPSTREAM_TIMEOUT;
use cairn_client::{Dialer, Endpoint};
use parking_lot::Mutex;
use std::{
    io,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{io::copy_bidirectional, net::TcpStream, time::timeout};
use tracing::debug;

/// A member, as an SRV record describes it.
#[derive(Clone, Debug)]
pub struct GatewayTarget {
    pub url: String,
    /// Targets with a higher number only serve if those with a lower one fail.
    pub priority: u16,
    /// Its share of the connections among the targets of its priority.
    pub weight: u16,
}

pub struct TcpGateway {
    dialer: Arc<dyn Dialer>,
    targets: Vec<GatewayTarget>,
    retry_delay: Duration,
    states: Mutex<Vec<TargetState>>,
}

#[derive(Clone, Default)]
struct TargetState {
    failed: Option<Instant>,
    /// Grows by the target's weight with each connection, and falls when the target gets one.
    credit: i64,
}

impl TcpGateway {
    /// Creates a gateway. A target that fails is the last choice for `retry_delay`.
    pub fn new(targets: Vec<GatewayTarget>, retry_delay: Duration, dialer: Arc<dyn Dialer>) -> TcpGateway {
        TcpGateway {
            dialer,
            states: Mutex::new(vec![TargetState::default(); targets.len()]),
            targets,
            retry_delay,
        }
    }

    pub async fn serve(&self, mut client: TcpStream) {
        for index in self.order() {
            let url = &self.targets[index].url;
            let endpoint = Endpoint::new(url);
            // No target asks for TLS, so no handshake names a protocol.
            let member = timeout(UPSTREAM_TIMEOUT, self.dialer.dial(&endpoint, None, "")).await;
            let member = member.unwrap_or_else(|_| Err(io::Error::other("no answer in time")));
            let failed = member.is_err().then(Instant::now);
            let had_failed = std::mem::replace(&mut self.states.lock()[index].failed, failed).is_some();
            match member {
                // After an error both connections close. TCP cannot pass on the reason.
                Ok(mut member) => {
                    if let Err(error) = copy_bidirectional(&mut client, &mut member).await {
                        debug!(address = url, %error, "a connection ended early");
                    }
                    return;
                }
                Err(_) if had_failed => {}
                Err(error) => {
                    tracing::warn!(address = &**url, error = error.to_string(), "deactivated endpoint")
                }
            }
        }
    }

    /// Returns the indices of all targets in the order in which the next connection tries them.
    fn order(&self) -> Vec<usize> {
        let mut states = self.states.lock();
        let rests = |state: &TargetState| state.failed.is_some_and(|at| at.elapsed() < self.retry_delay);
        let ranks: Vec<_> =
            states.iter().zip(&self.targets).map(|(state, target)| (rests(state), target.priority)).collect();
        let mut order: Vec<usize> = (0..ranks.len()).collect();
        order.sort_by_key(|index| (ranks[*index], -states[*index].credit));
        for index in order.iter().take_while(|index| ranks[**index] == ranks[order[0]]) {
            let weight = i64::from(self.targets[*index].weight.max(1));
            states[*index].credit += weight;
            states[order[0]].credit -= weight;
        }
        order
    }
}

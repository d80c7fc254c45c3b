// SPDX-License-Identifier: Apache-2.0
//! The TCP gateway: joins each connection of a client to one member.
//!
//! Owns      the choice of the member, and which members have failed lately.
//! Holds     a client is only turned away after every member was tried, also members that failed before.
//! Never     looks at the bytes, so TLS goes from the client to the member.

use crate::{Host, lock, upstream::PATIENCE};
use std::{
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::{io::copy_bidirectional, net::TcpStream, time::timeout};

/// A member, as an SRV record describes it.
#[derive(Clone, Debug)]
pub struct Target {
    pub url: String,
    /// Targets with a higher number only serve if those with a lower one fail.
    pub priority: u16,
    /// Its share of the connections among the targets of its priority.
    pub weight: u16,
}

pub struct Gateway {
    host: Arc<dyn Host>,
    targets: Vec<Target>,
    retry_delay: Duration,
    turns: Mutex<Vec<Turn>>,
}

#[derive(Clone, Default)]
struct Turn {
    failed: Option<Instant>,
    /// Grows by the target's weight with each connection, and falls when the target gets one.
    credit: i64,
}

impl Gateway {
    /// Makes a gateway. A target that fails is the last choice for `retry_delay`.
    pub fn new(targets: Vec<Target>, retry_delay: Duration, host: Arc<dyn Host>) -> Gateway {
        Gateway { host, turns: Mutex::new(vec![Turn::default(); targets.len()]), targets, retry_delay }
    }

    pub async fn serve(&self, mut client: TcpStream) {
        for place in self.order() {
            let url = &self.targets[place].url;
            let member = timeout(PATIENCE, self.host.connect(url, "")).await;
            let member = member.unwrap_or_else(|_| Err("no answer in time".to_owned()));
            let failed = member.is_err().then(Instant::now);
            let had_failed = std::mem::replace(&mut lock(&self.turns)[place].failed, failed).is_some();
            match member {
                // After an error both connections close. TCP cannot pass on the reason.
                Ok((mut member, _)) => return drop(copy_bidirectional(&mut client, &mut member).await),
                Err(_) if had_failed => {}
                Err(why) => self
                    .host
                    .warn("deactivated endpoint", &[("address", url.as_str().into()), ("error", why.into())]),
            }
        }
    }

    /// Returns the places of all targets in the order in which the next connection tries them.
    fn order(&self) -> Vec<usize> {
        let mut turns = lock(&self.turns);
        let rests = |turn: &Turn| turn.failed.is_some_and(|at| at.elapsed() < self.retry_delay);
        let ranks: Vec<_> =
            turns.iter().zip(&self.targets).map(|(turn, target)| (rests(turn), target.priority)).collect();
        let mut order: Vec<usize> = (0..ranks.len()).collect();
        order.sort_by_key(|place| (ranks[*place], -turns[*place].credit));
        for place in order.iter().take_while(|place| ranks[**place] == ranks[order[0]]) {
            let weight = i64::from(self.targets[*place].weight.max(1));
            turns[*place].credit += weight;
            turns[order[0]].credit -= weight;
        }
        order
    }
}

// SPDX-License-Identifier: Apache-2.0
//! The connections that other members have opened to this one.
//!
//! Owns      the number of connections of each caller, and their end.
//! Holds     a caller never has more than [`CONNECTIONS_MAX`] connections. The newest ones stay, because a connection
//!           that the caller has given up may look alive here for long.

use cairn_core::MemberId;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};
use tokio::sync::Notify;

/// The three connections in use, and three that they may be replacing. The limit also bounds the memory for frames that
/// have arrived in part.
pub(super) const CONNECTIONS_MAX: usize = 6;

/// The open connections, by caller.
#[derive(Default)]
pub(crate) struct InboundConnections {
    open: Mutex<BTreeMap<MemberId, VecDeque<Arc<Notify>>>>,
}

/// One open connection. Dropping this takes it off the list.
pub(crate) struct InboundConnection<'a> {
    connections: &'a InboundConnections,
    from: MemberId,
    end: Arc<Notify>,
}

impl InboundConnections {
    /// Adds a connection of a caller. Ends the caller's oldest connection if there are too many.
    pub(crate) fn open(&self, from: MemberId) -> InboundConnection<'_> {
        let end = Arc::new(Notify::new());
        let mut all = self.open.lock();
        let of_caller = all.entry(from).or_default();
        of_caller.push_back(end.clone());
        if of_caller.len() > CONNECTIONS_MAX
            && let Some(oldest) = of_caller.pop_front()
        {
            oldest.notify_one();
        }
        InboundConnection { connections: self, from, end }
    }

    pub(crate) fn is_connected(&self, from: MemberId) -> bool {
        self.open.lock().contains_key(&from)
    }

    /// Ends all connections of a caller.
    pub(crate) fn cut(&self, from: MemberId) {
        for end in self.open.lock().remove(&from).into_iter().flatten() {
            end.notify_one();
        }
    }
}

impl InboundConnection<'_> {
    /// Waits until this connection has to end.
    pub(crate) async fn is_cut(&self) {
        self.end.notified().await;
    }
}

impl Drop for InboundConnection<'_> {
    fn drop(&mut self) {
        let mut all = self.connections.open.lock();
        if let Some(of_caller) = all.get_mut(&self.from) {
            of_caller.retain(|end| !Arc::ptr_eq(end, &self.end));
            if of_caller.is_empty() {
                all.remove(&self.from);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;

    #[test]
    fn the_newest_lines_of_a_caller_stay_and_all_end_when_it_is_cut() {
        let connections = InboundConnections::default();
        let other = connections.open(MemberId(7));
        let of_one: Vec<_> = (0..CONNECTIONS_MAX + 2).map(|_| connections.open(MemberId(1))).collect();
        let ended = |connection: &InboundConnection<'_>| connection.is_cut().now_or_never().is_some();
        let ends: Vec<bool> = of_one.iter().map(ended).collect();
        assert_eq!(ends, [true, true, false, false, false, false, false, false]);
        connections.cut(MemberId(1));
        assert!(of_one[2..].iter().all(ended), "also of those that nobody waited for yet");
        assert!(!ended(&other));
        drop((of_one, other));
        assert!(connections.open.lock().is_empty(), "what has ended is forgotten");
    }
}

// SPDX-License-Identifier: Apache-2.0
//! Has a running etcd read its database into memory before it is asked for `HashKV`.
//!
//! Owns      when that is worth the time.
//! Holds     etcd applies no write during `HashKV`, even while it waits for its disk. `Hash` reads the same pages, and
//!           lets writes go on.
//! Never     uses the result. If etcd refuses the call, its writes only pause for longer.

use super::{Takeover, etcd_peer::HASH_TIMEOUT};
use cairn_proto::etcdserverpb::{HashRequest, maintenance_client::MaintenanceClient};
use tokio::time::timeout;

impl Takeover {
    pub(super) async fn warm_up_etcd(&self, peer_url: &str) {
        for url in self.urls_to_warm_up(peer_url) {
            let mut client = MaintenanceClient::new(self.forwarder.channel_to(&url));
            let call = timeout(HASH_TIMEOUT, client.hash(HashRequest {}));
            if matches!(self.while_answering(peer_url, call).await, Ok(Ok(Ok(_)))) {
                return;
            }
        }
    }

    fn urls_to_warm_up(&self, peer_url: &str) -> Vec<String> {
        let survey = self.survey.borrow();
        // Without a quorum, the clients wait for the takeover and not for etcd.
        let takes_writes = survey.spare_voters_of_etcd() >= 0;
        if !takes_writes || !self.has_large_database() {
            return Vec::new();
        }
        let member = survey.etcd_members().find(|(_, url)| *url == peer_url);
        member.map(|(member, _)| member.client_urls.clone()).unwrap_or_default()
    }
}

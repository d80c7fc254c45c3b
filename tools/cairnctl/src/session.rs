// SPDX-License-Identifier: Apache-2.0
//! A lease that lives as long as the command: what `lock` and `elect` hold on to.
//!
//! Owns      the renewals, three in each time to live.
//! Holds     the session revokes its lease when it ends in order; if the command is killed, the lease expires.

use crate::{
    connect::Client,
    failure::{Failure, Outcome},
};
use cairn_proto::etcdserverpb as pb;
use std::time::Duration;
use tokio::{
    sync::mpsc,
    task::JoinHandle,
    time::{sleep, timeout},
};
use tokio_stream::wrappers::ReceiverStream;

pub struct Session {
    pub lease: i64,
    client: Client,
    /// Ends when the lease is gone.
    keeper: JoinHandle<()>,
}

impl Session {
    /// # Errors
    /// If no lease is granted.
    pub async fn begin(client: &Client, ttl: i64) -> Outcome<Session> {
        let granted = client.soon(client.lease().lease_grant(pb::LeaseGrantRequest { ttl, id: 0 })).await?;
        let keeper = tokio::spawn(keep(client.clone(), granted.id, granted.ttl));
        Ok(Session { lease: granted.id, client: client.clone(), keeper })
    }

    /// Waits until the lease is gone.
    pub async fn lost(&mut self) {
        // It ends in no other way, and is never asked twice.
        (&mut self.keeper).await.ok();
    }

    /// # Errors
    /// If the lease was gone before.
    pub async fn end(self) -> Outcome {
        self.keeper.abort();
        let request = pb::LeaseRevokeRequest { id: self.lease };
        self.client.read(async |client| client.lease().lease_revoke(request).await).await.map(drop)
    }
}

async fn keep(mut client: Client, id: i64, ttl: i64) {
    let mut left = Duration::from_secs(ttl.max(1) as u64);
    while let Ok(answer) = renew(&mut client, id, left).await
        && answer.ttl > 0
    {
        left = rest(answer.ttl).await;
    }
}

/// Sleeps until the next renewal is due. Returns the time that the lease then has left.
pub async fn rest(ttl: i64) -> Duration {
    let third = Duration::from_secs(ttl as u64) / 3;
    sleep(third).await;
    2 * third
}

/// Renews a lease once, through any member that answers within the time `left`.
pub async fn renew(client: &mut Client, id: i64, left: Duration) -> Outcome<pb::LeaseKeepAliveResponse> {
    let tries = async {
        loop {
            match renew_at(client, id).await {
                Err(failure) if failure.transient => client.renew().await?,
                answer => return answer,
            }
        }
    };
    timeout(left, tries).await.unwrap_or_else(|_| Err(Failure::deadline()))
}

async fn renew_at(client: &Client, id: i64) -> Outcome<pb::LeaseKeepAliveResponse> {
    let (requests, waiting) = mpsc::channel(1);
    requests.try_send(pb::LeaseKeepAliveRequest { id }).expect("the channel is empty");
    let mut answers = client.lease().lease_keep_alive(ReceiverStream::new(waiting)).await?.into_inner();
    answers.message().await?.ok_or_else(|| Failure::transient("the member ended the stream"))
}

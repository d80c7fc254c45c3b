// SPDX-License-Identifier: Apache-2.0
//! The services of a cluster, with the limits of the global flags.
//!
//! Owns      `--command-timeout` and the sizes of messages.
//! Holds     a `--command-timeout` that the user has set limits a whole call. Its default limits only silence.
//! Never     repeats a call, except a read whose stream has broken. The channel decides about the others.

use super::{FIRST_KEY, LONG_CALL_TIMEOUT};
use crate::failure::{Failure, Outcome};
use cairn_client::{Backoff, Channel, Endpoint, ResumingWatcher};
use cairn_insight::{ClusterFacts, FactsRequest, certificates_client::CertificatesClient};
use cairn_insight::{
    history_client::HistoryClient, insight_client::InsightClient, settings_client::SettingsClient,
};
use cairn_proto::etcdserverpb::{
    RangeRequest, ResponseHeader, StatusRequest, WatchCreateRequest, auth_client::AuthClient,
    cluster_client::ClusterClient, kv_client::KvClient, lease_client::LeaseClient,
    maintenance_client::MaintenanceClient, watch_client::WatchClient,
};
use std::time::Duration;
use tokio::time::{error::Elapsed, sleep, timeout};
use tonic::{Code, Response, Status};

/// A member that reads its whole store is expected to read at least this many bytes per second.
const STORE_BYTES_A_SECOND_MIN: u64 = 8 << 20;

/// The bounds of each call.
#[derive(Clone, Copy)]
pub(crate) struct CallLimits {
    pub timeout: Duration,
    /// True if `timeout` ends a call that makes progress too.
    pub is_timeout_total: bool,
    pub request_bytes_max: usize,
    pub response_bytes_max: usize,
}

impl CallLimits {
    /// Waits for `future`, which calls through `channel`.
    pub(super) async fn wait<F: Future>(&self, channel: &Channel, future: F) -> Result<F::Output, Elapsed> {
        if self.is_timeout_total {
            timeout(self.timeout, future).await
        } else {
            channel.idle_timeout(self.timeout, future).await
        }
    }
}

/// A client of a cluster, or of one member.
#[derive(Clone)]
pub(crate) struct Client {
    pub channel: Channel,
    pub(super) limits: CallLimits,
}

/// A client of a service.
macro_rules! service {
    ($($name:ident: $client:ident,)*) => {
        $(pub(crate) fn $name(&self) -> $client<Channel> {
            $client::new(self.channel.clone())
                .max_encoding_message_size(self.limits.request_bytes_max)
                .max_decoding_message_size(self.limits.response_bytes_max)
        })*
    };
}

impl Client {
    service! {
        kv: KvClient,
        watch: WatchClient,
        lease: LeaseClient,
        cluster: ClusterClient,
        maintenance: MaintenanceClient,
        auth: AuthClient,
        insight: InsightClient,
        history: HistoryClient,
        certificates: CertificatesClient,
        settings: SettingsClient,
    }

    /// A client for methods that have no generated one.
    pub(crate) fn grpc(&self) -> tonic::client::Grpc<Channel> {
        tonic::client::Grpc::new(self.channel.clone())
    }

    /// Returns a watch that continues on another member.
    pub(crate) fn watcher(&self, create: WatchCreateRequest) -> ResumingWatcher {
        ResumingWatcher::new(&self.channel, create).with_response_bytes_max(self.limits.response_bytes_max)
    }

    /// The same, for requests that read a whole store.
    pub(crate) fn with_long_timeout(&self) -> Client {
        self.with_idle_timeout(self.limits.timeout.max(LONG_CALL_TIMEOUT))
    }

    /// The same, whose calls end after this time without progress, whatever the flags say.
    pub(crate) fn with_idle_timeout(&self, timeout: Duration) -> Client {
        Client { limits: CallLimits { timeout, is_timeout_total: false, ..self.limits }, ..self.clone() }
    }

    /// The same, whose streams end when the member has had no leader for long.
    pub(crate) fn requiring_leader(&self) -> Client {
        Client { channel: self.channel.requiring_leader(), ..self.clone() }
    }

    /// The same, for writes that do no harm when a member executes them twice.
    pub(crate) fn repeating_writes(&self) -> Client {
        Client { channel: self.channel.repeating_writes(), ..self.clone() }
    }

    /// Returns the header of a linearizable read. The member has then applied everything that was acknowledged.
    ///
    /// # Errors
    /// If the member has no quorum.
    pub(crate) async fn now(&self) -> Outcome<ResponseHeader> {
        self.read_at(FIRST_KEY, 0).await
    }

    /// # Errors
    /// If the server is etcd, or the user lacks the role root.
    pub(crate) async fn facts(&self) -> Outcome<ClusterFacts> {
        self.read(async || self.insight().facts(FactsRequest::default()).await).await
    }

    /// Makes the cheapest linearizable read at a revision.
    ///
    /// # Errors
    /// Also if the revision is compacted.
    pub(crate) async fn read_at(&self, key: &[u8], revision: i64) -> Outcome<ResponseHeader> {
        let request =
            RangeRequest { key: key.to_vec().into(), revision, count_only: true, ..Default::default() };
        Ok(self.soon(self.kv().range(request)).await?.header.unwrap_or_default())
    }

    /// Returns a client of another member of the cluster, with this client's token. Its first call dials.
    pub(crate) fn at_endpoint(&self, endpoint: &Endpoint) -> Client {
        let channel = self.channel.to_endpoint(endpoint).with_retry_timeout(Duration::ZERO);
        Client { channel, ..self.clone() }
    }

    /// Connects to another member of the cluster with this client's token. A learner takes no login of its own.
    ///
    /// # Errors
    /// If it does not answer in time.
    pub(crate) async fn redirected_to(&self, endpoint: &Endpoint) -> Outcome<Client> {
        let client = self.at_endpoint(endpoint);
        client.channel.connect().await?;
        Ok(client)
    }

    /// Waits for a response for `--command-timeout` (GF-7).
    ///
    /// # Errors
    /// The member's refusal, or that it took too long.
    pub(crate) async fn soon<T>(
        &self,
        response: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Outcome<T> {
        match self.limits.wait(&self.channel, response).await {
            Ok(response) => Ok(response?.into_inner()),
            Err(_) => Err(Failure::deadline()),
        }
    }

    /// Like [`Client::soon`], for a call whose time grows with the store. If the member reports its store size
    /// meanwhile, the call gets the time to read that too.
    pub(crate) async fn after_whole_store<T>(
        &self,
        response: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Outcome<T> {
        let store_bytes = async {
            let status = self.maintenance().status(StatusRequest {}).await.ok()?;
            u64::try_from(status.get_ref().db_size).ok()
        };
        let limit = self.channel.allow_for_distance(self.limits.timeout);
        tokio::select! {
            response = response => Ok(response?.into_inner()),
            () = store_timeout(limit, store_bytes) => Err(Failure::deadline()),
        }
    }

    /// Like [`Client::soon`], for a read that begins again whenever its member is unavailable.
    pub(crate) async fn read<T>(&self, read: impl AsyncFn() -> Result<Response<T>, Status>) -> Outcome<T> {
        let mut backoff = Backoff::new(self.channel.allow_for_distance(self.limits.timeout));
        let attempts = async {
            loop {
                match read().await {
                    Err(status) if status.code() == Code::Unavailable && backoff.wait().await => {}
                    response => return response,
                }
            }
        };
        self.soon(attempts).await
    }

    /// Like [`Client::soon`], for a request whose size the user chooses.
    pub(crate) async fn write<T>(
        &self,
        bytes: usize,
        response: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Outcome<T> {
        let most = self.limits.request_bytes_max;
        if bytes > most {
            let reason = format!("trying to send message larger than max ({bytes} vs. {most})");
            return Err(Status::resource_exhausted(reason).into());
        }
        self.soon(response).await
    }
}

/// Ends after `limit`, and the time to read the store. Asks for its size only once half of `limit` has passed.
async fn store_timeout(limit: Duration, store_bytes: impl Future<Output = Option<u64>>) {
    let half = limit / 2;
    sleep(half).await;
    let (store_bytes, ()) = tokio::join!(timeout(half, store_bytes), sleep(half));
    let store_bytes = store_bytes.ok().flatten().unwrap_or_default();
    sleep(Duration::from_secs(store_bytes / STORE_BYTES_A_SECOND_MIN)).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::{pending, ready};
    use tokio::time::Instant;

    #[tokio::test(start_paused = true)]
    async fn only_a_large_store_makes_the_timeout_longer() {
        let limit = Duration::from_secs(5);
        for (store_bytes, seconds) in [(None, 5), (Some(1 << 20), 5), (Some(30 << 30), 5 + 3840)] {
            let began = Instant::now();
            store_timeout(limit, ready(store_bytes)).await;
            assert_eq!(began.elapsed().as_secs(), seconds, "{store_bytes:?}");
        }
        let began = Instant::now();
        store_timeout(limit, pending()).await;
        assert_eq!(began.elapsed().as_secs(), 5, "a silent member");
    }
}

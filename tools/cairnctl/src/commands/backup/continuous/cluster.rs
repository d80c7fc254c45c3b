// SPDX-License-Identifier: Apache-2.0
//! The members that a continuous backup reads from, over gRPC.
//!
//! Owns      the connection to the member that sends the changes.
//! Holds     after a failure, the next request goes first to another member.
//! Never     repeats a request.

use crate::{
    connect::{Client, Connector, LONG_CALL_TIMEOUT},
    failure::{Failure, Outcome},
};
use cairn_backup::{
    Result,
    writer::{BaseStream, Cluster},
};
use cairn_insight::{BaseRequest, BaseResponse, ChangesRequest, ChangesResponse};
use futures_util::{FutureExt as _, StreamExt as _, future::LocalBoxFuture, stream};
use std::{cell::Cell, time::Duration};
use tokio::time::timeout;
use tonic::{Code, Streaming};

pub struct RemoteCluster {
    connector: Connector,
    /// The client that has got the last changes.
    client: Cell<Option<Client>>,
    /// The endpoint that a new client tries first.
    first: Cell<usize>,
}

impl RemoteCluster {
    pub fn new(connector: Connector) -> RemoteCluster {
        RemoteCluster { connector, client: Cell::new(None), first: Cell::new(0) }
    }

    async fn request_changes(
        &self,
        request: ChangesRequest,
        silence_max: Duration,
    ) -> Outcome<ChangesResponse> {
        let client = match self.client.take() {
            Some(client) => client,
            None => self.connect_to_next().await?,
        };
        let response = client.channel.idle_timeout(silence_max, client.history().changes(request)).await;
        match response.map_err(|_| Failure::deadline())? {
            Ok(response) => {
                self.client.set(Some(client));
                Ok(response.into_inner())
            }
            Err(status) if status.code() == Code::Unimplemented => Err(Failure::error(
                "this server is etcd or an older Cairn: it offers only backups without --continuous",
            )),
            Err(status) => Err(status.into()),
        }
    }

    async fn connect_to_next(&self) -> Outcome<Client> {
        let mut connector = self.connector.clone();
        connector.endpoints.rotate_left(self.first.get());
        self.first.set((self.first.get() + 1) % connector.endpoints.len().max(1));
        connector.connect_to_one().await
    }

    async fn request_base(&self, member: usize) -> Outcome<BaseStream> {
        let endpoint = self.connector.endpoints.get(member);
        let endpoint =
            endpoint.ok_or_else(|| Failure::arguments("no endpoint is named: give --endpoints"))?;
        let client = self.connector.connect_to(endpoint).await?;
        let responses = client.soon(client.history().base(BaseRequest::default())).await?;
        // The client keeps the connection open.
        let responses = stream::try_unfold((client, responses), async |(client, mut responses)| {
            let response = next_response(&mut responses).await?;
            Ok(response.map(|response| (response, (client, responses))))
        });
        Ok(responses.boxed_local())
    }
}

async fn next_response(responses: &mut Streaming<BaseResponse>) -> Outcome<Option<BaseResponse>> {
    Ok(timeout(LONG_CALL_TIMEOUT, responses.message()).await.map_err(|_| Failure::deadline())??)
}

impl Cluster for RemoteCluster {
    fn members(&self) -> usize {
        self.connector.endpoints.len()
    }

    fn changes(
        &self,
        request: ChangesRequest,
        timeout: Duration,
    ) -> LocalBoxFuture<'_, Result<ChangesResponse>> {
        async move { Ok(self.request_changes(request, timeout).await?) }.boxed_local()
    }

    fn base(&self, member: usize) -> LocalBoxFuture<'_, Result<BaseStream>> {
        async move { Ok(self.request_base(member).await?) }.boxed_local()
    }
}

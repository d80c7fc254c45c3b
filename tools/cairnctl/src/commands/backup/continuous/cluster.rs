// SPDX-License-Identifier: Apache-2.0
//! The members that a continuous backup reads from, over gRPC.
//!
//! Owns      the connection to the member that sends the changes.
//! Holds     1. after a failure, the next request goes first to another member;
//!           2. with `--with-authority`, each copy of the users has the CA beside it.
//! Never     repeats a request.

use crate::{
    connect::{Client, Connector, Endpoint, LONG_CALL_TIMEOUT},
    contexts::current_endpoints,
    failure::{Failure, Outcome},
};
use bytes::Bytes;
use cairn_backup::{
    Result,
    writer::{BaseStream, Cluster},
};
use cairn_host::security::pki::{CaFiles, PkiDir};
use cairn_insight::{BaseRequest, BaseResponse, ChangeBatch, ChangesRequest, ChangesResponse};
use futures_util::{FutureExt as _, StreamExt as _, future::LocalBoxFuture, stream};
use std::{
    cell::{Cell, RefCell},
    time::Duration,
};
use tokio::time::timeout;
use tonic::{Code, Streaming};

pub(crate) struct RemoteCluster {
    connector: RefCell<Connector>,
    /// On the machine of a member, it has the endpoints of today's members.
    members_dir: Option<PkiDir>,
    authority_dir: Option<PkiDir>,
    /// The client that has got the last changes.
    client: Cell<Option<Client>>,
    /// The endpoint that a new client tries first.
    first: Cell<usize>,
}

impl RemoteCluster {
    pub(super) fn new(
        connector: Connector,
        members_dir: Option<PkiDir>,
        authority_dir: Option<PkiDir>,
    ) -> RemoteCluster {
        let connector = RefCell::new(connector);
        RemoteCluster { connector, members_dir, authority_dir, client: Cell::new(None), first: Cell::new(0) }
    }

    fn present_connector(&self) -> Connector {
        let mut connector = self.connector.borrow_mut();
        let known = Vec::from_iter(connector.endpoints.iter().map(ToString::to_string));
        if let Some(present) = self.members_dir.as_ref().and_then(|dir| current_endpoints(dir, &known)) {
            connector.endpoints = present.iter().map(|url| Endpoint::new(url)).collect();
        }
        connector.clone()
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
                let mut response = response.into_inner();
                add_authority(self.authority_dir.as_ref(), response.batch.as_mut())?;
                Ok(response)
            }
            Err(status) if status.code() == Code::Unimplemented => Err(Failure::error(
                "this server is etcd or an older Cairn: it offers only backups without --continuous",
            )),
            Err(status) => Err(status.into()),
        }
    }

    async fn connect_to_next(&self) -> Outcome<Client> {
        let mut connector = self.present_connector();
        let first = self.first.get() % connector.endpoints.len().max(1);
        connector.endpoints.rotate_left(first);
        self.first.set(first + 1);
        connector.connect_to_one().await
    }

    async fn request_base(&self, member: usize) -> Outcome<BaseStream> {
        let connector = self.present_connector();
        let endpoint = connector.endpoints.get(member);
        let endpoint =
            endpoint.ok_or_else(|| Failure::arguments("no endpoint is named: give --endpoints"))?;
        let client = connector.connect_to(endpoint).await?;
        let responses = client.soon(client.history().base(BaseRequest::default())).await?;
        // The client keeps the connection open.
        let state = (client, responses, self.authority_dir.clone());
        let responses = stream::try_unfold(state, async |(client, mut responses, authority_dir)| {
            let Some(mut response) = next_response(&mut responses).await? else { return Ok(None) };
            add_authority(authority_dir.as_ref(), response.batch.as_mut())?;
            Ok(Some((response, (client, responses, authority_dir))))
        });
        Ok(responses.boxed_local())
    }
}

/// A rotation changes the cluster's records after the files, so each new CA reaches the backup.
fn add_authority(dir: Option<&PkiDir>, batch: Option<&mut ChangeBatch>) -> Outcome {
    let Some(dir) = dir else { return Ok(()) };
    let Some(batch) = batch else { return Ok(()) };
    let updates = batch.steps.iter_mut().chain(&mut batch.state);
    for access in updates.filter_map(|update| update.access.as_mut()) {
        // The end of an abort changes both files. Between the two, the key of the aborted CA would look like a new one.
        let _lock = dir.lock()?;
        let ca = CaFiles::read(dir)?;
        access.authority_certificates = ca.certificates.into();
        access.authority_keys = Bytes::from_owner(ca.keys);
    }
    Ok(())
}

async fn next_response(responses: &mut Streaming<BaseResponse>) -> Outcome<Option<BaseResponse>> {
    Ok(timeout(LONG_CALL_TIMEOUT, responses.message()).await.map_err(|_| Failure::deadline())??)
}

impl Cluster for RemoteCluster {
    fn members(&self) -> usize {
        self.connector.borrow().endpoints.len()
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

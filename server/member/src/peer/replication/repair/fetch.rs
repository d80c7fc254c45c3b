// SPDX-License-Identifier: Apache-2.0
//! Requests a store from one peer, and waits until it has arrived and is verified.
//!
//! Owns      the request, and the pause before a peer whose transfer has failed is asked again.
//! Holds     1. no time limit ends a transfer that moves;
//!           2. a transfer that has failed leaves no file.
//! Never     touches the member's own store.

use super::{
    ROUND,
    protocol::{CHECKPOINT_TIMEOUT, Requester, TransferFailure},
};
use crate::{
    peer::{
        client::hashes::PeerAddress,
        transport::{
            connection::{DialError, PeerConnection, read_welcome},
            snapshot::{error::pause_after_failure, inbox::StoreInbox, intake::ReceivedStore},
            wire::{FrameReader, Hello, RESEND, frame},
        },
    },
    settings::options::MemberOptions,
};
use cairn_core::{ClusterId, LogIndex, MemberId};
use hyper::body::Incoming;
use std::{collections::BTreeMap, time::Instant};
use tokio::{
    sync::mpsc,
    task::spawn_blocking,
    time::{sleep, timeout},
};
use tracing::{info, warn};

/// Why a peer has not supplied a store.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum FetchError {
    #[error("{0}")]
    Unreachable(String),
    #[error("its store is damaged too: {0}")]
    Damaged(String),
    #[error("{0}")]
    Transfer(String),
}

struct PeerFailure {
    error: FetchError,
    retry_at: Instant,
}

/// Fetches stores for one member.
pub(crate) struct StoreFetcher<'a> {
    options: &'a MemberOptions,
    inbox: &'a StoreInbox,
    cluster_id: ClusterId,
    member_id: MemberId,
    requester: Requester,
    failures: BTreeMap<u64, PeerFailure>,
}

impl<'a> StoreFetcher<'a> {
    pub(crate) fn new(
        options: &'a MemberOptions,
        inbox: &'a StoreInbox,
        cluster_id: ClusterId,
        member_id: MemberId,
        requester: Requester,
    ) -> StoreFetcher<'a> {
        StoreFetcher { options, inbox, cluster_id, member_id, requester, failures: BTreeMap::new() }
    }

    /// Returns why the last request to this peer has failed.
    pub(crate) fn last_error(&self, peer: u64) -> Option<&FetchError> {
        self.failures.get(&peer).map(|failure| &failure.error)
    }

    /// Returns the verified store of `peer`, unless that fails or has failed a short time ago.
    pub(crate) async fn fetch(&mut self, peer: &PeerAddress, wanted: LogIndex) -> Option<ReceivedStore> {
        let began = Instant::now();
        if self.failures.get(&peer.id).is_some_and(|failure| began < failure.retry_at) {
            return None;
        }
        let error = match self.transfer(peer, wanted).await {
            Ok(store) => return Some(store),
            Err(error) => error,
        };
        if self.last_error(peer.id) != Some(&error) {
            warn!("remote-peer-id" = %MemberId(peer.id), %error, "a peer does not send its store");
        }
        let mut retry_at = Instant::now();
        if matches!(error, FetchError::Damaged(_) | FetchError::Transfer(_)) {
            retry_at += pause_after_failure(began.elapsed());
            // The sender's report may overtake the end of its connection.
            timeout(ROUND, self.inbox.slot.discard()).await.ok();
        }
        self.failures.insert(peer.id, PeerFailure { error, retry_at });
        None
    }

    async fn transfer(&self, peer: &PeerAddress, wanted: LogIndex) -> Result<ReceivedStore, FetchError> {
        // The peer may begin to send before its response arrives here.
        let mut stores = self.inbox.expect(MemberId(peer.id));
        let (_connection, mut responses) = self.request(peer, wanted).await?;
        info!("remote-peer-id" = %MemberId(peer.id), wanted = wanted.0, "asked a peer for a store");
        tokio::select! {
            biased;
            Some(store) = stores.recv() => verify(store).await,
            Ok(TransferFailure { error, is_damaged }) = responses.expect() => {
                Err(if is_damaged { FetchError::Damaged(error) } else { FetchError::Transfer(error) })
            }
            () = self.wait_until_idle() => Err(FetchError::Transfer("its store did not arrive".to_owned())),
        }
    }

    async fn request(
        &self,
        peer: &PeerAddress,
        wanted: LogIndex,
    ) -> Result<(PeerConnection, FrameReader<Incoming>), FetchError> {
        let mut last_error = "it has no address".to_owned();
        for url in &peer.urls {
            let request = self.request_at(MemberId(peer.id), url, wanted);
            match timeout(self.options.peer_timeouts().silence(), request)
                .await
                .unwrap_or(Err(DialError::TimedOut))
            {
                Ok(accepted) => return Ok(accepted),
                Err(error) => last_error = error.to_string(),
            }
        }
        Err(FetchError::Unreachable(last_error))
    }

    async fn request_at(
        &self,
        peer: MemberId,
        url: &str,
        wanted: LogIndex,
    ) -> Result<(PeerConnection, FrameReader<Incoming>), DialError> {
        let hello = Hello {
            wanted: wanted.0,
            transfer: self.requester as u64,
            ..Hello::new(self.cluster_id.0, self.member_id.0, peer.0)
        };
        let (frames, body) = mpsc::channel(1);
        let mut connection =
            PeerConnection::open(&self.options.dialer, url, self.options.peer_timeouts()).await?;
        // The channel has room for the first frame.
        frames.send(frame(&hello)).await.ok();
        let response = connection.request(RESEND, body).await?;
        let (_, responses) = read_welcome(self.cluster_id, peer, response).await?;
        Ok((connection, responses))
    }

    /// Returns once no transfer has been connected for as long as a peer needs to make a checkpoint and to connect.
    async fn wait_until_idle(&self) {
        let idle_max = CHECKPOINT_TIMEOUT + self.options.peer_timeouts().silence();
        let mut idle_since = Instant::now();
        while idle_since.elapsed() < idle_max {
            sleep(ROUND).await;
            if self.inbox.slot.is_busy() {
                idle_since = Instant::now();
            }
        }
    }
}

async fn verify(mut store: ReceivedStore) -> Result<ReceivedStore, FetchError> {
    let verifying = move || {
        let verified = store.receiver.verify(cairn_mvcc::SCHEMA, &mut |_| ()).map(drop);
        (store, verified)
    };
    let (store, verified) = spawn_blocking(verifying).await.expect("verifying a store does not panic");
    let Err(error) = verified else { return Ok(store) };
    store.discard().await;
    // The sender has checked each page, so the fault may be in this member's own disk.
    Err(FetchError::Transfer(error.to_string()))
}

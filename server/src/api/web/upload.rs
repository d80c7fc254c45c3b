// SPDX-License-Identifier: Apache-2.0
//! Reads the bodies of HTTP requests, within the client's share of the memory budget.
//!
//! Owns      how large and how slow a body may be, and the only type through which a route can read one.
//! Holds     1. no more than [`FREE_TEXT_BYTES`] of a body are read before it has a reservation;
//!           2. a refused body is still read to its end, within bounds. Otherwise the connection or the stream is
//!              reset while the client sends, and curl loses the response.

use bytes::{Buf, Bytes};
use cairn_host::{
    memory::{Account, MemoryPool, Reservation},
    net::transport::{stall::StallTimer, upload::IncomingBody},
};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use std::{future::poll_fn, task::Poll, time::Duration};
use tokio::time::timeout;
use tonic::Status;

/// This much of a request is part of its stream's memory.
pub(crate) const FREE_TEXT_BYTES: usize = 1 << 10;
/// A request that costs no more than this needs no reservation, as in gRPC.
const FREE_COST_BYTES: usize = 2 << 10;
/// At most this much of an unused body is read, for at most this time.
const UNUSED_BYTES_MAX: usize = 2 << 20;
const UNUSED_TIMEOUT: Duration = Duration::from_secs(10);
/// The same for the rest of a body that is too large.
const EXCESS_BYTES_MAX: usize = 64 << 20;

/// A body that was not read yet, with the account that pays for it.
pub(super) struct RequestBody {
    upload: IncomingBody,
    account: Account,
}

/// Bytes of a request, with a reservation for them and for all that is made from them.
pub(super) struct ReservedBody {
    pub bytes: Bytes,
    pub reservation: Reservation,
}

/// Waits for the memory of a request. The caller must hold no other.
pub(super) async fn reserve(account: &Account, bytes: usize) -> Reservation {
    if bytes <= FREE_COST_BYTES {
        return account.charge(MemoryPool::Requests, 0);
    }
    account.reserve(MemoryPool::Requests, bytes).await
}

impl RequestBody {
    pub(super) fn new(upload: IncomingBody, account: Account) -> RequestBody {
        RequestBody { upload, account }
    }

    /// Returns the length that the client has named.
    pub(crate) fn announced_len(&self) -> Option<usize> {
        self.upload.size_hint().exact().map(|len| usize::try_from(len).unwrap_or(usize::MAX))
    }

    /// Reads the whole body. `cost` returns the memory that a body of some length leads to.
    pub(super) async fn read(
        mut self,
        bytes_max: usize,
        cost: impl Fn(usize) -> usize,
    ) -> Result<ReservedBody, Status> {
        let mut bytes = Vec::new();
        let mut len = self.announced_len();
        if len.is_none() && !self.fill(&mut bytes, FREE_TEXT_BYTES, None).await? {
            len = Some(bytes.len());
        }
        let expected = len.unwrap_or(bytes_max);
        if expected <= bytes_max {
            // Without a length only the text is reserved. Its whole cost could take a small pool from all others.
            let mut reservation = reserve(&self.account, len.map_or(bytes_max, &cost)).await;
            bytes.reserve_exact(len.unwrap_or(0).saturating_sub(bytes.len()));
            if !self.fill(&mut bytes, expected + 1, Some(&reservation)).await? {
                reservation.resize(cost(bytes.len()));
                return Ok(ReservedBody { bytes: bytes.into(), reservation });
            }
        }
        drop(bytes);
        skip(self.upload, EXCESS_BYTES_MAX).await;
        Err(Status::resource_exhausted(format!("the body of the request is larger than {bytes_max} bytes")))
    }

    /// Returns false if the body ends before `bytes` has this length.
    async fn fill(
        &mut self,
        bytes: &mut Vec<u8>,
        len: usize,
        reservation: Option<&Reservation>,
    ) -> Result<bool, Status> {
        let mut stall = StallTimer::start();
        poll_fn(|context| match self.upload.poll_fill(context, bytes, len) {
            Poll::Pending => stall.poll_expired(context, bytes.len(), reservation).map(Err),
            filled => filled.map_err(|status| Status::invalid_argument(status.to_string())),
        })
        .await
    }

    /// Returns at most `len` bytes as soon as any have arrived, or `None` at the end.
    pub(super) async fn piece(&mut self, len: usize) -> Result<Option<Bytes>, Status> {
        let mut piece = Vec::new();
        poll_fn(|context| match self.upload.poll_fill(context, &mut piece, len) {
            Poll::Pending if !piece.is_empty() => Poll::Ready(Ok(true)),
            filled => filled.map_err(|status| Status::cancelled(status.to_string())),
        })
        .await?;
        Ok((!piece.is_empty()).then(|| piece.into()))
    }

    /// Reads a body that nothing needs.
    pub(super) async fn discard(self) {
        discard(self.upload).await;
    }
}

/// Reads a body that nothing needs.
pub(super) async fn discard<B: http_body::Body + Unpin>(body: B) {
    skip(body, UNUSED_BYTES_MAX).await;
}

async fn skip<B: http_body::Body + Unpin>(mut body: B, mut left: usize) {
    let read = async {
        while let Some(Ok(frame)) = body.frame().await {
            match left.checked_sub(frame.data_ref().map_or(0, Buf::remaining)) {
                Some(rest) => left = rest,
                None => return,
            }
        }
    };
    // After the time limit the response is sent anyway.
    drop(timeout(UNUSED_TIMEOUT, read).await);
}

// SPDX-License-Identifier: Apache-2.0
//! The bodies of responses, plain and gRPC.
//!
//! Owns      one type for all of them.
//! Holds     a body keeps its request counted, and its reservation, until the client has read it.

use super::{
    connection::RequestGuard,
    response_memory::{InFlightBytes, ResponseShare},
    slow_reader::waits_for_client,
};
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use http_body_util::Full;
use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

/// The policy for a streaming body whose client does not read. Each stream must choose.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WhenUnread {
    /// See [`ResponseBody::pausable`].
    Pause,
    /// See [`ResponseBody::impatient`].
    End,
    /// It waits with one message. Its messages must be tiny, and it must hold nothing that other clients need.
    Wait,
}

/// The body of every response.
pub struct ResponseBody {
    inner: tonic::body::Body,
    /// Counts the request as active until the response is finished.
    _active: Option<RequestGuard>,
    /// True if the stream must end when its client reads nothing for a long time.
    ends_when_unread: bool,
    pub(super) is_pausable: bool,
    /// The response's reservation, and the bytes that were handed out last.
    share: Option<Arc<ResponseShare>>,
    in_flight: InFlightBytes,
}

impl ResponseBody {
    pub fn empty() -> ResponseBody {
        tonic::body::Body::empty().into()
    }

    pub fn plain(bytes: impl Into<Bytes>) -> ResponseBody {
        tonic::body::Body::new(Full::new(bytes.into())).into()
    }

    /// Makes the stream end if its client reads nothing for a long time.
    pub fn impatient(mut self) -> ResponseBody {
        self.ends_when_unread = true;
        self
    }

    /// Lets HTTP/2 stop polling the body while its connection has much unsent data. Such a body must never wait while
    /// it holds something that other clients need.
    pub fn pausable(mut self) -> ResponseBody {
        self.is_pausable = true;
        self
    }

    pub fn when_unread(self, policy: WhenUnread) -> ResponseBody {
        match policy {
            WhenUnread::Pause => self.pausable(),
            WhenUnread::End => self.impatient(),
            WhenUnread::Wait => self,
        }
    }

    /// Returns the policy for a body that is made from this one. An impatient body ends any stream that polls it.
    pub fn policy_of_copy(&self) -> WhenUnread {
        if self.is_pausable { WhenUnread::Pause } else { WhenUnread::Wait }
    }

    /// Keeps a reservation until the client has read the body.
    pub fn sharing(mut self, share: Option<ResponseShare>) -> ResponseBody {
        self.share = share.map(Arc::new);
        self
    }

    /// Makes the body count its request as active on the connection.
    pub fn counted(mut self, active: RequestGuard) -> ResponseBody {
        self._active = Some(active);
        self
    }
}

impl From<tonic::body::Body> for ResponseBody {
    fn from(inner: tonic::body::Body) -> ResponseBody {
        ResponseBody {
            inner,
            _active: None,
            ends_when_unread: false,
            is_pausable: false,
            share: None,
            in_flight: InFlightBytes::default(),
        }
    }
}

impl http_body::Body for ResponseBody {
    type Data = Bytes;
    type Error = tonic::Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, tonic::Status>>> {
        ready!(self.in_flight.poll_taken(context));
        let polled = Pin::new(&mut self.inner).poll_frame(context);
        if self.ends_when_unread {
            waits_for_client(matches!(&polled, Poll::Ready(Some(Ok(frame))) if frame.is_data()));
        }
        match (polled, self.share.clone()) {
            (Poll::Ready(Some(Ok(frame))), Some(share)) => {
                Poll::Ready(Some(Ok(frame.map_data(|bytes| self.in_flight.hold(bytes, &share)))))
            }
            (polled, _) => polled,
        }
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

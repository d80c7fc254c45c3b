// SPDX-License-Identifier: Apache-2.0
//! Released items of `api` that the daemon no longer needs.
//!
//! Owns      their code.
//! Never     serves the daemon itself.

use crate::config::Config;

/// Returns the quota as etcd reports it.
#[deprecated(note = "use `MemberConfig::effective_quota`")]
pub fn effective_quota(config: &Config) -> i64 {
    config.effective_quota()
}

/// The bodies of responses under the names of release 0.1.0.
pub mod body {
    use crate::{api::grpc::recorder::CallRecorder, net::transport::reply};
    use bytes::Bytes;
    use http_body::Frame;
    use std::{
        convert::Infallible,
        pin::Pin,
        task::{Context, Poll},
    };

    #[deprecated = "use `ResponseBody`"]
    pub type Body = crate::net::transport::body::ResponseBody;

    /// A message in pieces, and then the trailers of a success.
    #[deprecated = "the daemon reads a large response while its client takes it"]
    pub struct Pieces<I>(I, Option<CallRecorder>);

    impl<I> Pieces<I> {
        pub fn new(pieces: I, recorder: CallRecorder) -> Pieces<I> {
            Pieces(pieces, Some(recorder))
        }
    }

    impl<I: Iterator<Item = Bytes> + Unpin> http_body::Body for Pieces<I> {
        type Data = Bytes;
        type Error = Infallible;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
            let frame = self.0.next().map(Frame::data).or_else(|| {
                self.1.take()?.finish(0);
                Some(reply::success())
            });
            Poll::Ready(frame.map(Ok))
        }

        fn is_end_stream(&self) -> bool {
            self.1.is_none()
        }
    }
}

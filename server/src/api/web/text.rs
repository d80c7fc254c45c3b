// SPDX-License-Identifier: Apache-2.0
//! The bodies of plain HTTP responses, within the client's share of the memory budget.
//!
//! Owns      the only way to a streaming body, and the count of every whole one.
//! Holds     1. text above [`FREE_BYTES`] is counted until it is sent. The response from which it is made has waited
//!              for memory, and the next one waits for this text;
//!           2. a connection that holds nothing gets a page at once, so that metrics can show a full budget.

use bytes::Bytes;
use cairn_host::{
    memory::{Account, MemoryPool},
    net::transport::{
        body::{ResponseBody, WhenUnread},
        response_memory::FREE_BYTES,
    },
};
use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};
use http::Response;
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt as _, StreamBody};
use tonic::Status;

/// A page is made once this much is free.
const PAGE_BYTES: usize = 64 << 10;

/// A part of a response that is counted in the budget.
#[derive(Default)]
pub(super) struct CountedText(Bytes);

impl CountedText {
    pub(super) fn new(account: &Account, text: impl Into<Bytes>) -> CountedText {
        match text.into() {
            text if text.len() <= FREE_BYTES => CountedText(text),
            text => CountedText(account.charge(MemoryPool::Responses, text.len()).attach(text)),
        }
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    pub(super) fn into_bytes(self) -> Bytes {
        self.0
    }

    pub(super) fn split_to(&mut self, len: usize) -> CountedText {
        CountedText(self.0.split_to(len))
    }
}

/// Returns a body whose first part is already there.
pub(crate) fn body_after(
    first: CountedText,
    rest: impl Stream<Item = Result<CountedText, Status>> + Send + 'static,
    when_unread: WhenUnread,
) -> ResponseBody {
    let frames = stream::iter([Ok(first)]).chain(rest).map_ok(|text| Frame::data(text.0));
    ResponseBody::from(tonic::body::Body::new(StreamBody::new(frames))).when_unread(when_unread)
}

/// Waits until a client may have another page.
pub(crate) async fn wait_for_page(account: &Account) {
    if account.used(MemoryPool::Responses) > 0 {
        drop(account.reserve(MemoryPool::Responses, PAGE_BYTES).await);
    }
}

/// Counts the body of a response if it is whole. Every response to a client passes through here.
pub(super) async fn counted(account: &Account, response: Response<ResponseBody>) -> Response<ResponseBody> {
    if response.body().size_hint().exact().is_none_or(|len| len <= FREE_BYTES as u64) {
        return response;
    }
    let (head, body) = response.into_parts();
    let whole = body.collect().await.expect("a body of a known length is in memory").to_bytes();
    Response::from_parts(head, ResponseBody::plain(CountedText::new(account, whole).0))
}

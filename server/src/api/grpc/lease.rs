// SPDX-License-Identifier: Apache-2.0
//! The stream of lease renewals.
//!
//! Owns      the order: one renewal after the other (LEASE-11).
//! Never     decides whether a lease is alive.

use super::{message::RequestStream, observed::StreamLoad, status::RpcStatus};
use crate::member::Member;
use cairn_proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use futures_util::{Stream, stream};
use std::sync::Arc;

/// Serves each renewal. The stream succeeds after the client's last one (LEASE-14).
pub fn keep_alive(
    member: Member,
    load: Arc<StreamLoad>,
    messages: RequestStream<LeaseKeepAliveRequest>,
) -> impl Stream<Item = Result<LeaseKeepAliveResponse, RpcStatus>> {
    stream::unfold(Some(messages), move |messages| {
        let (member, load) = (member.clone(), load.clone());
        async move {
            let mut messages = messages?;
            let request = match messages.next().await.transpose()? {
                Ok(request) => request,
                Err(status) => return Some((Err(status), None)),
            };
            load.count(1, 0);
            match member.lease_keep_alive(request.id).await {
                Ok(response) => Some((Ok(response), Some(messages))),
                Err(error) => Some((Err(error.into()), None)),
            }
        }
    })
}

// SPDX-License-Identifier: Apache-2.0
//! Finds endpoints of different clusters in one list. The client would spread its writes over them.
//!
//! Owns      the requests for the cluster ID of each endpoint.
//! Holds     1. an endpoint that does not respond delays the check by [`HEAD_START`], and passes it;
//!           2. only clusters that could both accept a write are refused.
//! Never     remembers an ID: a restore may put a new cluster behind the same endpoints.

use crate::{
    Channel, Credentials, Endpoint,
    exchange::{RequestBody, attempt},
    race::HEAD_START,
    retry,
};
use bytes::Bytes;
use cairn_proto::{errors, etcdserverpb as pb, methods::MethodKind};
use futures_util::future::join_all;
use http::{HeaderValue, uri::PathAndQuery};
use http_body_util::{BodyExt as _, Full};
use prost::Message;
use tokio::time::timeout;
use tonic::{Status, body::Body};

const STATUS: &str = "/etcdserverpb.Maintenance/Status";
const MEMBER_LIST: &str = "/etcdserverpb.Cluster/MemberList";
const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";

/// The first field of every response.
#[derive(Message)]
struct AnyResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<pb::ResponseHeader>,
}

impl Channel {
    /// Compares the cluster IDs of the endpoints that respond now.
    ///
    /// # Errors
    /// `InvalidArgument` if two of them serve different clusters.
    pub async fn check_one_cluster(&self) -> Result<(), Status> {
        if self.endpoints().len() < 2 {
            return Ok(());
        }
        let token = self.tokens.current().and_then(|token| token.header);
        // A status is cheap, and counts against no rate limit. But a member of a replaced cluster, which serves nothing
        // else, has one too.
        let suspected = compare(self, token.as_ref(), STATUS, &pb::StatusRequest {}).await;
        let result = match suspected {
            Ok(()) => Ok(()),
            Err(_) => {
                compare(self, token.as_ref(), MEMBER_LIST, &pb::MemberListRequest { linearizable: true })
                    .await
            }
        };
        self.pool.begin_at_random_endpoint();
        result
    }
}

async fn compare(
    channel: &Channel,
    token: Option<&HeaderValue>,
    path: &'static str,
    request: &impl Message,
) -> Result<(), Status> {
    let limit = channel.allow_for_distance(HEAD_START);
    let identify = |endpoint: Endpoint| async move {
        let call = fetch_cluster_id(channel, &endpoint, token, path, request);
        let id = timeout(limit, call).await.ok()??;
        Some((endpoint, id))
    };
    let mut ids = join_all(channel.endpoints().into_iter().map(identify)).await.into_iter().flatten();
    let Some((first, first_id)) = ids.next() else { return Ok(()) };
    let Some((other, other_id)) = ids.find(|(_, id)| *id != first_id) else { return Ok(()) };
    Err(Status::invalid_argument(format!(
        "{first} belongs to cluster {first_id:x}, and {other} to cluster {other_id:x}: \
         list only the endpoints of one cluster"
    )))
}

async fn fetch_cluster_id(
    channel: &Channel,
    endpoint: &Endpoint,
    token: Option<&HeaderValue>,
    path: &'static str,
    request: &impl Message,
) -> Option<u64> {
    let mut response = call_at(channel, endpoint, token, path, request).await;
    // The token is from another cluster, or missing because that one has authentication off. After a migration, this
    // cluster accepts the same password.
    let refusals = [errors::INVALID_AUTH_TOKEN, errors::USER_EMPTY];
    if response.as_ref().is_err_and(|status| refusals.into_iter().any(|error| retry::is_error(status, error)))
        && let Credentials::Password { user, password } = &channel.tokens.credentials
    {
        let login = pb::AuthenticateRequest { name: user.clone(), password: password.clone() };
        response = call_at(channel, endpoint, None, AUTHENTICATE, &login).await;
    }
    let header = retry::decode::<AnyResponse>(&response.ok()?)?.header?;
    Some(header.cluster_id).filter(|id| *id != 0)
}

/// Makes one attempt on the channel's own connection to `endpoint`, and returns the body of the response.
async fn call_at(
    channel: &Channel,
    endpoint: &Endpoint,
    token: Option<&HeaderValue>,
    path: &'static str,
    request: &impl Message,
) -> Result<Bytes, Status> {
    let mut others = channel.endpoints();
    others.retain(|other| other != endpoint);
    let permit = channel.pool.acquire(&others).await?;
    let mut head = permit.connection().request(PathAndQuery::from_static(path));
    if let Some(token) = token {
        head.headers_mut().insert("token", token.clone());
    }
    let message = request.encode_to_vec();
    let frame = [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat();
    let mut body = RequestBody::new(MethodKind::Unary, Body::new(Full::new(Bytes::from(frame)))).await?;
    let prefetch_bytes = channel.pool.options().prefetch_bytes;
    let response = attempt(permit, head, &mut body, MethodKind::Unary, true, prefetch_bytes).await?;
    Ok(response.into_body().collect().await?.to_bytes())
}

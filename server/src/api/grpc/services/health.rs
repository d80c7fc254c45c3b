// SPDX-License-Identifier: Apache-2.0
//! The gRPC health service. It knows one service name, the empty one.
//!
//! Owns      its responses.
//! Never     checks anything itself: [`ApiState`] knows whether the member serves.

use super::{message::RequestStream, status::RpcStatus};
use crate::api::ApiState;
use cairn_proto::{
    errors,
    health::{
        HealthCheckRequest, HealthCheckResponse, HealthListResponse, health_check_response::ServingStatus,
    },
};
use futures_util::{Stream, StreamExt as _, stream};

fn response(healthy: bool) -> HealthCheckResponse {
    let status = if healthy { ServingStatus::Serving } else { ServingStatus::NotServing };
    HealthCheckResponse { status: status as i32 }
}

pub fn check(api: &ApiState, request: HealthCheckRequest) -> Result<HealthCheckResponse, RpcStatus> {
    if request.service.is_empty() {
        Ok(response(*api.healthy().borrow()))
    } else {
        Err(errors::HEALTH_UNKNOWN_SERVICE.into())
    }
}

pub fn list(api: &ApiState) -> HealthListResponse {
    HealthListResponse { statuses: [(String::new(), response(*api.healthy().borrow()))].into() }
}

/// Sends the current state, and then each change. For an unknown name it sends "unknown" once.
pub async fn watch(
    api: &ApiState,
    mut messages: RequestStream<HealthCheckRequest>,
) -> Result<impl Stream<Item = Result<HealthCheckResponse, RpcStatus>> + use<>, RpcStatus> {
    if !messages.only().await?.service.is_empty() {
        let unknown = HealthCheckResponse { status: ServingStatus::ServiceUnknown as i32 };
        return Ok(stream::iter([Ok(unknown)]).chain(stream::pending()).left_stream());
    }
    let mut healthy = api.healthy();
    healthy.mark_changed();
    let changes = stream::unfold(healthy, |mut healthy| async move {
        healthy.changed().await.ok()?;
        let now = response(*healthy.borrow_and_update());
        Some((Ok(now), healthy))
    });
    Ok(changes.right_stream())
}

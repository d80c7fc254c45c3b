// SPDX-License-Identifier: Apache-2.0
//! The gRPC health service. It knows one service name, the empty one.

use super::{DetachedStream, ServiceResult, authorize, respond, respond_with_stream, service};
use cairn_host::net::transport::body::WhenUnread;
use cairn_proto::{
    errors,
    health::{health_check_response::ServingStatus, *},
};
use futures_util::{StreamExt as _, stream};
use tonic::{Request, Response};

pub(super) struct HealthService;

service!(
    impl health_server::Health for HealthService {
        type WatchStream = DetachedStream<HealthCheckResponse>;

        async fn check(&self, request: Request<HealthCheckRequest>) -> ServiceResult<HealthCheckResponse> {
            let response = check_response(*authorize(&request)?.api.healthy().borrow());
            respond(
                request.get_ref().service.is_empty().then_some(response).ok_or(errors::HEALTH_UNKNOWN_SERVICE),
            )
        }

        async fn list(&self, request: Request<HealthListRequest>) -> ServiceResult<HealthListResponse> {
            let response = check_response(*authorize(&request)?.api.healthy().borrow());
            Ok(Response::new(HealthListResponse { statuses: [(String::new(), response)].into() }))
        }

        /// Sends the current state, and then each change. For an unknown name it sends "unknown" once.
        async fn watch(&self, request: Request<HealthCheckRequest>) -> ServiceResult<DetachedStream<HealthCheckResponse>> {
            let mut healthy = authorize(&request)?.api.healthy();
            if !request.get_ref().service.is_empty() {
                let unknown = HealthCheckResponse { status: ServingStatus::ServiceUnknown as i32 };
                return respond_with_stream(
                    WhenUnread::Wait,
                    stream::iter([Ok(unknown)]).chain(stream::pending()),
                );
            }
            healthy.mark_changed();
            let changes = stream::unfold(healthy, |mut healthy| async move {
                healthy.changed().await.ok()?;
                let response = check_response(*healthy.borrow_and_update());
                Some((Ok(response), healthy))
            });
            respond_with_stream(WhenUnread::Wait, changes)
        }
    }
);

fn check_response(healthy: bool) -> HealthCheckResponse {
    let status = if healthy { ServingStatus::Serving } else { ServingStatus::NotServing };
    HealthCheckResponse { status: status as i32 }
}

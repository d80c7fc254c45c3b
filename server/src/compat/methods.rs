// SPDX-License-Identifier: Apache-2.0
//! The released names of methods that have other names now.
//!
//! Owns      a method under each old name.
//! Never     does more than call the new one.

impl crate::api::Router {
    #[doc(hidden)] #[deprecated = "use `route_http2`"]
    pub fn answer_http2(&self, head: &cairn_http2::RequestHead, upload: crate::net::transport::upload::IncomingBody) -> impl Future<Output = crate::net::transport::reply::ServiceResponse> + Send + use<> { self.route_http2(head, upload) }
    #[doc(hidden)] #[deprecated = "use `route`"]
    pub fn answer(self, request: http::Request<crate::net::transport::upload::IncomingBody>) -> futures_util::future::BoxFuture<'static, http::Response<crate::net::transport::body::ResponseBody>> { self.route(request) }
}

impl crate::api::grpc::logins::LoginPermit<'_> {
    #[doc(hidden)] #[deprecated = "use `wait_for_attempt`"]
    pub async fn turn(&self) { self.wait_for_attempt().await }
    #[doc(hidden)] #[deprecated = "use `refund`"]
    pub fn give_back(&self) { self.refund() }
}

impl crate::api::grpc::recorder::CallRecorder {
    #[doc(hidden)] #[deprecated = "use `finish`"]
    pub fn with(self, code: u32) { self.finish(code) }
}

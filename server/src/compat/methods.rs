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

impl crate::member::Member {
    #[doc(hidden)] #[deprecated = "use `quarantine_own_store`"]
    pub async fn set_own_aside(self) -> Result<std::path::PathBuf, crate::member::MemberFailure> { self.quarantine_own_store().await }
    #[doc(hidden)] #[deprecated = "use `timeout_error`"]
    pub fn why_late(&self, started: std::time::Instant) -> cairn_proto::errors::WireError { self.timeout_error(started) }
    #[doc(hidden)] #[deprecated = "use `quarantine_store`"]
    pub fn set_aside(config: &(impl Clone + Into<crate::member::config::MemberConfig>)) -> Result<std::path::PathBuf, crate::member::StartError> { Self::quarantine_store(config) }
    #[doc(hidden)] #[deprecated = "use `peer_urls_in_store`"]
    pub fn others_named(config: &(impl Clone + Into<crate::member::config::MemberConfig>)) -> Vec<String> { Self::peer_urls_in_store(config) }
    #[doc(hidden)] #[deprecated = "use `clear_data_dir`"]
    pub fn give_up_data(config: &crate::member::config::MemberConfig) -> Result<(), crate::member::StartError> { Self::clear_data_dir(config) }
    #[doc(hidden)] #[deprecated = "use `monitor_disk_space`"]
    pub async fn watch_room(self) { self.monitor_disk_space().await }
    #[doc(hidden)] #[deprecated = "use `track_compaction`"]
    pub fn note_asker(&self, revision: i64, address: &std::sync::Arc<str>) -> crate::member::CompactionGuard<'_> { self.track_compaction(revision, address) }
    #[doc(hidden)] #[deprecated = "use `reload_keys`"]
    pub fn look_at_keys(&self) -> Result<bool, crate::security::jwt::KeyError> { self.reload_keys() }
}

impl crate::member::peers::Peers {
    #[doc(hidden)] #[deprecated = "use `stats`"]
    pub fn figures(&self) -> Vec<crate::member::PeerStats> { self.stats() }
}

impl crate::member::peers::hashes::HashQuery {
    #[doc(hidden)] #[deprecated = "a member compares hashes by itself"]
    pub async fn ask(&self, peers: &[crate::member::peers::hashes::PeerAddress]) -> Vec<(u64, Result<cairn_mvcc::HashDone, String>)> { self.fetch(peers).await.into_iter().map(|(id, hash)| (id, hash.map_err(|error| error.to_string()))).collect() }
}

impl crate::security::jwt::JwtProvider {
    #[doc(hidden)] #[deprecated = "use `reload_if_changed`"]
    pub fn look(&self) -> Result<bool, crate::security::jwt::KeyError> { self.reload_if_changed() }
}

impl crate::security::tls::handshake_error::HandshakeError {
    #[doc(hidden)] #[deprecated = "use `with_server_name`"]
    pub fn asked_for(self, server_name: &str) -> crate::security::tls::handshake_error::HandshakeError { self.with_server_name(server_name) }
}

impl<S: crate::security::tls::TlsSource> crate::security::tls::ReloadingTls<S> {
    #[doc(hidden)] #[deprecated = "use `current`"]
    pub fn now(&self) -> S::Loaded { self.current() }
}

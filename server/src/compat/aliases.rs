// SPDX-License-Identifier: Apache-2.0
//! The released names of types, functions and modules that have other names now.
//!
//! Owns      one module of aliases for each public module, which re-exports it.
//! Holds     an alias is a `use` where a type alias would lose a constructor, variants or parameters. The compiler
//!           does not warn about those.
//! Never     has code.

pub mod root {
    pub mod value {
        pub use cairn_syntax::{format_duration, nearest, parse_bool, parse_duration_ns, parse_int, parse_list, parse_uint, whole_number, wrapping};
    }
    #[deprecated = "use `cairn::api`"] pub use crate::api as front;
    #[deprecated = "use `cairn::api::listen`"] pub use crate::api::listen;
    #[deprecated = "use `cairn::commands::cert`"] pub use crate::commands::cert;
    #[deprecated = "use `cairn::commands::proxy`"] pub use crate::commands::proxy;
    #[deprecated = "use `cairn::daemon::discovery`"] pub use crate::daemon::discovery;
    #[deprecated = "use `cairn::daemon::failure`"] pub use crate::daemon::failure as failed;
    #[deprecated = "use `cairn::member::stages`"] pub use crate::member::stages;
    #[deprecated = "use `cairn::net::stream`"] pub use crate::net::stream;
    #[deprecated = "use `cairn::net::transport`"] pub use crate::net::transport;
    #[deprecated = "use `cairn::net::urls`"] pub use crate::net::urls;
    #[deprecated = "use `cairn::process::exit`"] pub use crate::process::exit;
    #[deprecated = "use `cairn::process::failpoints`"] pub use crate::process::failpoints;
    #[deprecated = "use `cairn::process::signals`"] pub use crate::process::signals;
    #[deprecated = "use `cairn::security::jwt`"] pub use crate::security::jwt;
    #[deprecated = "use `cairn::security::tls`"] pub use crate::security::tls;
    #[deprecated = "use `cairn::telemetry::cert_expiry`"] pub use crate::telemetry::cert_expiry as expiry;
    #[deprecated = "use `cairn::telemetry::metrics`"] pub use crate::telemetry::metrics;
}

pub mod api {
    pub use crate::compat::api::body;
    #[deprecated = "use `Router`"] pub type Door = crate::api::Router;
    #[deprecated = "use `ApiState`"] pub type Front = crate::api::ApiState;
    #[deprecated = "use `RemoteClient`"] pub type Remote = crate::api::RemoteClient;
    #[deprecated = "use `TlsByRole`"] pub type Secure = crate::api::TlsByRole;
    #[deprecated = "use `ListenerRole`"] pub use crate::api::ListenerRole as Role;
    #[deprecated = "use `UnhealthyReason`"] pub use crate::api::UnhealthyReason as Unhealthy;
    #[deprecated = "use `wait_until_true`"] pub use crate::api::wait_until_true as until_true;
}

pub mod api_grpc {
    pub use crate::compat::api::effective_quota;
    #[deprecated = "use `GrpcCall`"] pub type Call = crate::api::grpc::GrpcCall;
    #[deprecated = "use `UnaryResponse`"] pub use crate::api::grpc::UnaryResponse as Answer;
    #[deprecated = "use `cairn::api::grpc::recorder`"] pub use crate::api::grpc::recorder as ended;
}

pub mod api_grpc_logins {
    #[deprecated = "use `LoginLimiter`"] pub type Logins = crate::api::grpc::logins::LoginLimiter;
    #[deprecated = "use `LoginPermit`"] pub use crate::api::grpc::logins::LoginPermit as Login;
}

pub mod api_grpc_message {
    #[deprecated = "use `MessageEncoding`"] pub use crate::api::grpc::message::MessageEncoding as Encoding;
    #[deprecated = "use `MeteredCodec`"] pub use crate::api::grpc::message::MeteredCodec as Wire;
    #[deprecated = "use `RequestStream`"] pub use crate::api::grpc::message::RequestStream as Messages;
}

pub mod api_grpc_recorder {
    #[deprecated = "use `CallRecorder`"] pub type Ended = crate::api::grpc::recorder::CallRecorder;
}

pub mod api_grpc_status {
    #[deprecated = "use `RpcStatus`"] pub type Status = crate::api::grpc::status::RpcStatus;
}

pub mod api_listen {
    pub use crate::compat::hyper_limits::builder;
    pub mod budget {
        pub use crate::compat::hyper_limits::{Budget, Turn};
        pub use cairn_http2::budget::{FrameCost as Came, ListenerDebt as Shared};
    }
    pub mod meter {
        pub use crate::compat::hyper_limits::Meter;
        pub use cairn_http2::PingPolicy as Pings;
    }
    #[deprecated = "use `ListenerSecurity`"] pub use crate::api::listen::ListenerSecurity as Protection;
}

pub mod api_web_health {
    #[deprecated = "use `HealthCheck`"] pub type Check = crate::api::web::health::HealthCheck;
}

pub mod commands_cert {
    #[deprecated = "use `CertOutcome`"] pub use crate::commands::cert::CertOutcome as Outcome;
}

pub mod config {
    pub use super::root::value;
    #[deprecated = "use `FeatureGates`"] pub type Gates = crate::config::FeatureGates;
    #[deprecated = "use `cairn::config::raw`"] pub use crate::config::raw as given;
    #[deprecated = "use `cairn::config::removed`"] pub use crate::config::removed as old;
}

pub mod config_file {
    pub use crate::compat::parsers::{find, read};
    #[deprecated = "use `FileSettings`"] pub type Found = crate::config::file::FileSettings;
}

pub mod config_flags {
    #[deprecated = "use `FeatureGate`"] pub type Gate = crate::config::flags::FeatureGate;
    #[deprecated = "use `FlagGroup`"] pub use crate::config::flags::FlagGroup as Group;
    #[deprecated = "use `FlagKind`"] pub use crate::config::flags::FlagKind as Kind;
    #[deprecated = "use `FlagSupport`"] pub use crate::config::flags::FlagSupport as Class;
}

pub mod config_raw {
    #[deprecated = "use `RawConfig`"] pub type Given = crate::config::raw::RawConfig;
    #[deprecated = "use `ConfigWarning`"] pub type Remark = crate::config::raw::ConfigWarning;
    #[deprecated = "use `Invocation`"] pub use crate::config::raw::Invocation as Asked;
    #[deprecated = "use `RawConfigError`"] pub use crate::config::raw::RawConfigError as GivenError;
    #[deprecated = "use `ValueSource`"] pub use crate::config::raw::ValueSource as Source;
}

pub mod config_removed {
    #[deprecated = "use `RemovedFlag`"] pub type Old = crate::config::removed::RemovedFlag;
    #[deprecated = "use `FlagReplacement`"] pub use crate::config::removed::FlagReplacement as Heir;
}

pub mod config_tls {
    #[deprecated = "use `SelfSignedConfig`"] pub type Make = crate::config::tls::SelfSignedConfig;
}

pub mod config_traces {
    #[deprecated = "use `TracingConfig`"] pub type Traces = crate::config::traces::TracingConfig;
}

pub mod config_tree {
    pub use crate::compat::parsers::parse;
    #[deprecated = "use `ConfigNode`"] pub use crate::config::tree::ConfigNode as Node;
}

pub mod daemon {
    #[deprecated = "use `DaemonExit`"] pub use crate::daemon::DaemonExit as End;
    #[deprecated = "use `watch_disk_space`"] pub use crate::daemon::watch_disk_space as watch_room;
}

pub mod daemon_discovery {
    pub use crate::compat::log_handles::complete;
    #[deprecated = "use `DiscoveryMethod`"] pub use crate::daemon::discovery::DiscoveryMethod as Discovery;
}

pub mod daemon_discovery_service {
    pub use crate::compat::log_handles::join;
    #[deprecated = "use `DiscoveryService`"] pub type Service = crate::daemon::discovery::service::DiscoveryService;
}

pub mod daemon_discovery_srv {
    pub use crate::compat::log_handles::find;
    #[deprecated = "use `SrvDomain`"] pub type Domain = crate::daemon::discovery::srv::SrvDomain;
}

pub mod daemon_failure {
    #[deprecated = "use `report_bad_config`"] pub use crate::daemon::failure::report_bad_config as not_configured;
    #[deprecated = "use `report_failure`"] pub use crate::daemon::failure::report_failure as failed;
    #[deprecated = "use `report_start_failure`"] pub use crate::daemon::failure::report_start_failure as not_started;
}

pub mod log {
    #[deprecated = "use `LogThrottle`"] pub type Every = crate::log::LogThrottle;
    #[deprecated = "use `LogRotation`"] pub type Rotation = crate::log::LogRotation;
    #[deprecated = "use `LogLevel`"] pub use crate::log::LogLevel as Level;
}

pub mod member {
    pub use crate::compat::member_config::MemberConfig;
    #[deprecated = "use `MemberFailure`"] pub type Failure = crate::member::MemberFailure;
    #[deprecated = "use `PeerStats`"] pub type PeerFigures = crate::member::PeerStats;
    #[deprecated = "use `RpcError`"] pub type Refusal = crate::member::RpcError;
    #[deprecated = "use `DiskShortage`"] pub type Shortage = crate::member::DiskShortage;
    #[deprecated = "use `TxnResult`"] pub type TxnAnswer = crate::member::TxnResult;
    #[deprecated = "use `CompactionGuard`"] pub use crate::member::CompactionGuard as Asked;
    #[deprecated = "use `EndReason`"] pub use crate::member::EndReason as Ended;
    #[deprecated = "use `StartMode`"] pub use crate::member::StartMode as Start;
}

pub mod member_config {
    #[deprecated = "use `MemberFailure`"] pub type Failure = crate::member::config::MemberFailure;
    #[deprecated = "use `EndReason`"] pub use crate::member::config::EndReason as Ended;
}

pub mod member_peers {
    pub use crate::compat::member_peers::serve;
    #[deprecated = "use `PeerIdentity`"] pub type Names = crate::member::peers::PeerIdentity;
    #[deprecated = "use `PeerStats`"] pub type PeerFigures = crate::member::peers::PeerStats;
    #[deprecated = "use `cairn::member::peers::dialer`"] pub use crate::member::peers::dialer as reach;
    #[deprecated = "use `cairn::member::peers::disk_space`"] pub use crate::member::peers::disk_space as room;
}

pub mod member_peers_dialer {
    #[deprecated = "use `PeerSocket`"] pub type Connection = crate::member::peers::dialer::PeerSocket;
    #[deprecated = "use `PeerStream`"] pub type Heard = crate::member::peers::dialer::PeerStream;
    #[deprecated = "use `PeerDialer`"] pub type Reach = crate::member::peers::dialer::PeerDialer;
    #[deprecated = "use `ConnectError`"] pub use crate::member::peers::dialer::ConnectError as ReachError;
    #[deprecated = "use `TlsFailure`"] pub use crate::member::peers::dialer::TlsFailure as Said;
}

pub mod member_peers_disk_space {
    #[deprecated = "use `DISK_SPACE`"] pub use crate::member::peers::disk_space::DISK_SPACE as ROOM;
    #[deprecated = "use `peers_with_space`"] pub use crate::member::peers::disk_space::peers_with_space as with_room;
}

pub mod member_peers_hashes {
    #[deprecated = "use `PeerAddress`"] pub type Asked = crate::member::peers::hashes::PeerAddress;
    #[deprecated = "use `HashQuery`"] pub type Question = crate::member::peers::hashes::HashQuery;
    #[deprecated = "use `HashKind`"] pub use crate::member::peers::hashes::HashKind as Which;
    #[deprecated = "use `other_members`"] pub use crate::member::peers::hashes::other_members as others;
}

pub mod member_peers_http {
    #[deprecated = "use `PeerResponse`"] pub type Answer = crate::member::peers::http::PeerResponse;
    #[deprecated = "use `request_peer`"] pub use crate::member::peers::http::request_peer as ask;
}

pub mod member_peers_members {
    pub use crate::compat::member_peers::{ask_to_promote, serve_members as serve};
    #[deprecated = "use `fetch_members`"] pub use crate::member::peers::members::fetch_members as ask_for_members;
    #[deprecated = "use `request_promotion`"] pub use crate::member::peers::members::request_promotion as ask_to_promote_as;
}

pub mod member_peers_repair {
    #[deprecated = "use `StoreReceiver`"] pub type Taker = crate::member::peers::repair::StoreReceiver;
}

pub mod member_peers_versions {
    #[deprecated = "use `PeerVersions`"] pub type Told = crate::member::peers::versions::PeerVersions;
    #[deprecated = "use `fetch_all_versions`"] pub use crate::member::peers::versions::fetch_all_versions as ask_all;
    #[deprecated = "use `fetch_versions`"] pub use crate::member::peers::versions::fetch_versions as ask;
}

pub mod member_peers_wire {
    #[deprecated = "use `SnapshotPosition`"] pub type At = crate::member::peers::wire::SnapshotPosition;
    #[deprecated = "use `MessageBatch`"] pub type Batch = crate::member::peers::wire::MessageBatch;
    #[deprecated = "use `FrameReader`"] pub use crate::member::peers::wire::FrameReader as Frames;
}

pub mod member_stages {
    #[deprecated = "use `RecentSyncs`"] pub use crate::member::stages::RecentSyncs as Syncs;
    #[deprecated = "use `RequestStage`"] pub use crate::member::stages::RequestStage as Stage;
    #[deprecated = "use `StageTimes`"] pub use crate::member::stages::StageTimes as Spent;
}

pub mod net_stream {
    #[deprecated = "use `MaybeTlsStream`"] pub use crate::net::stream::MaybeTlsStream as Stream;
    #[deprecated = "use `RawSocket`"] pub use crate::net::stream::RawSocket as Socket;
}

pub mod net_transport {
    #[deprecated = "use `cairn::net::transport::response_memory`"] pub use crate::net::transport::response_memory as room;
    #[deprecated = "use `cairn::net::transport::slow_reader`"] pub use crate::net::transport::slow_reader as taking;
}

pub mod net_transport_body {
    #[deprecated = "use `ResponseBody`"] pub type Body = crate::net::transport::body::ResponseBody;
}

pub mod net_transport_buckets {
    #[deprecated = "use `AbuseLimiter`"] pub type Buckets = crate::net::transport::buckets::AbuseLimiter;
}

pub mod net_transport_connection {
    #[deprecated = "use `RequestGuard`"] pub type Active = crate::net::transport::connection::RequestGuard;
    #[deprecated = "use `ConnectionState`"] pub type Connection = crate::net::transport::connection::ConnectionState;
}

pub mod net_transport_http2 {
    #[deprecated = "use `Http2Server`"] pub type Server = crate::net::transport::http2::Http2Server;
}

pub mod net_transport_reply {
    #[deprecated = "use `ServiceResponse`"] pub use crate::net::transport::reply::ServiceResponse as Reply;
}

pub mod net_transport_response_memory {
    pub use crate::compat::api::{ROOM_BYTES, Room};
    #[deprecated = "use `ResponseShare`"] pub type Share = crate::net::transport::response_memory::ResponseShare;
    #[deprecated = "use `InFlightBytes`"] pub use crate::net::transport::response_memory::InFlightBytes as GivenOut;
}

pub mod net_transport_slow_reader {
    #[deprecated = "use `CONTENDED_UNREAD_TIMEOUT`"] pub use crate::net::transport::slow_reader::CONTENDED_UNREAD_TIMEOUT as PATIENCE_SHORT;
    #[deprecated = "use `UNREAD_TIMEOUT`"] pub use crate::net::transport::slow_reader::UNREAD_TIMEOUT as PATIENCE;
}

pub mod net_transport_upload {
    #[deprecated = "use `IncomingBody`"] pub use crate::net::transport::upload::IncomingBody as Upload;
}

pub mod net_urls {
    pub use crate::compat::parsers::{parse_listen, parse_peer};
    pub use cairn_core::urls::check_announced;
    #[deprecated = "use `ListenAddress`"] pub use crate::net::urls::ListenAddress as Place;
    #[deprecated = "use `ListenHost`"] pub use crate::net::urls::ListenHost as Host;
}

pub mod process_exit {
    #[deprecated = "use `DaemonExit`"] pub use crate::process::exit::DaemonExit as End;
}

#[cfg(feature = "failpoints")]
pub mod process_failpoints {
    pub use crate::compat::parsers::begin;
    #[deprecated = "use `ConfigureError`"] pub use crate::process::failpoints::ConfigureError as Refused;
}

pub mod process_signals {
    #[deprecated = "use `StopSignal`"] pub use crate::process::signals::StopSignal as Signal;
}

pub mod security_jwt {
    #[deprecated = "use `JwtClaims`"] pub type Claims = crate::security::jwt::JwtClaims;
    #[deprecated = "use `JwtProvider`"] pub type Jwt = crate::security::jwt::JwtProvider;
    #[deprecated = "use `SigningMethod`"] pub use crate::security::jwt::SigningMethod as Method;
}

pub mod security_tls {
    #[deprecated = "use `cairn::telemetry::cert_expiry`"] pub use crate::telemetry::cert_expiry as expiry;
    #[deprecated = "use `DialTls`"] pub type Dial = crate::security::tls::DialTls;
    #[deprecated = "use `ListenerTls`"] pub type Tls = crate::security::tls::ListenerTls;
    #[deprecated = "use `ReloadingTls`"] pub use crate::security::tls::ReloadingTls as Kept;
    #[deprecated = "use `TlsSource`"] pub use crate::security::tls::TlsSource as Source;
    #[deprecated = "use `cairn::security::tls::handshake_error`"] pub use crate::security::tls::handshake_error as refused;
    #[deprecated = "use `cairn::security::tls::self_signed`"] pub use crate::security::tls::self_signed as made;
}

pub mod security_tls_accept {
    #[deprecated = "use `AcceptedTls`"] pub use crate::security::tls::accept::AcceptedTls as Accepted;
}

pub mod security_tls_gather {
    #[deprecated = "use `BatchingTlsStream`"] pub use crate::security::tls::gather::BatchingTlsStream as Gather;
}

pub mod security_tls_handshake_error {
    #[deprecated = "use `HandshakeError`"] pub type Refused = crate::security::tls::handshake_error::HandshakeError;
    #[deprecated = "use `HandshakeSide`"] pub use crate::security::tls::handshake_error::HandshakeSide as End;
}

pub mod security_tls_load {
    #[deprecated = "use `LoadedDialTls`"] pub type Dialling = crate::security::tls::load::LoadedDialTls;
    #[deprecated = "use `LoadedListenerTls`"] pub type Loaded = crate::security::tls::load::LoadedListenerTls;
}

pub mod security_tls_settings {
    #[deprecated = "use `DialTlsSettings`"] pub type Dialled = crate::security::tls::settings::DialTlsSettings;
    #[deprecated = "use `TlsProtocol`"] pub type Protocol = crate::security::tls::settings::TlsProtocol;
    #[deprecated = "use `ListenerTlsSettings`"] pub type Settings = crate::security::tls::settings::ListenerTlsSettings;
    #[deprecated = "use `AllowedSubjects`"] pub use crate::security::tls::settings::AllowedSubjects as Allowed;
    #[deprecated = "use `ServerTrust`"] pub use crate::security::tls::settings::ServerTrust as Trust;
    #[deprecated = "use `SuiteSupport`"] pub use crate::security::tls::settings::SuiteSupport as Suite;
    #[deprecated = "use `TlsVersion`"] pub use crate::security::tls::settings::TlsVersion as Version;
}

pub mod security_tls_x509 {
    #[deprecated = "use `CertificateInfo`"] pub type Facts = cairn_tls::x509::CertificateInfo;
    #[deprecated = "use `KeyPurposes`"] pub type Uses = cairn_tls::x509::KeyPurposes;
}

pub mod telemetry_cert_expiry {
    pub use crate::compat::log_handles::watch;
}

pub mod telemetry_metrics {
    #[deprecated = "use `OutcomeHistograms`"] pub type Outcomes = crate::telemetry::metrics::OutcomeHistograms;
    #[deprecated = "use `TrafficMetrics`"] pub type Traffic = crate::telemetry::metrics::TrafficMetrics;
    #[deprecated = "use `CertificateRole`"] pub use crate::telemetry::metrics::CertificateRole as Shown;
}

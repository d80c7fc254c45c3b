// SPDX-License-Identifier: Apache-2.0
//! The command lines of `cairn gateway` and `cairn grpc-proxy`.
//!
//! Holds     a flag may stand before or after `start`, and a switch takes `=true` or `=false`, as in etcd.
//! Never     reads a file.

use crate::config::CONCURRENT_STREAMS_DEFAULT;
use cairn_common::syntax::{TimeUnits, parse_size, parse_time_ns};
use clap::{
    Arg, ArgAction, Args, CommandFactory as _, FromArgMatches as _, Parser, ValueEnum,
    builder::BoolishValueParser,
};
use std::{net::SocketAddr, path::PathBuf, time::Duration};

const STATUSES: &str = "Exit codes: 1 invalid configuration, 2 usage error, 8 cannot bind an address.";

#[derive(Parser)]
#[command(name = "cairn", bin_name = "cairn", no_binary_name = true, args_override_self = true)]
pub(super) enum ProxyCommand {
    /// Forwards each TCP connection to a member, so clients need only one address
    #[command(after_help = STATUSES, override_usage = "cairn gateway start [OPTIONS]")]
    Gateway(Box<GatewayFlags>),
    /// Forwards gRPC calls to a cluster, and coalesces watches on the same range
    #[command(after_help = STATUSES, override_usage = "cairn grpc-proxy start [OPTIONS]")]
    GrpcProxy(Box<GrpcProxyFlags>),
}

#[derive(Clone, ValueEnum)]
enum ProxyAction {
    Start,
}

#[derive(Args)]
pub(super) struct CommonFlags {
    #[arg(value_name = "start", hide_possible_values = true, help = "Runs until stopped by a signal")]
    _action: ProxyAction,
    /// The listen address
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:23790")]
    pub listen_addr: String,
    /// Comma-separated client endpoints of members
    #[arg(long, value_name = "LIST", value_delimiter = ',', default_value = "127.0.0.1:2379")]
    pub endpoints: Vec<String>,
    /// Discovers the endpoints from this domain's DNS SRV records
    #[arg(long, value_name = "DOMAIN")]
    pub discovery_srv: Option<String>,
    /// A suffix for the SRV service names
    #[arg(long, value_name = "SUFFIX", requires = "discovery_srv")]
    pub discovery_srv_name: Option<String>,
    /// Queries this DNS server instead of the system's
    #[arg(long, value_name = "IP:PORT", requires = "discovery_srv")]
    pub discovery_srv_server: Option<SocketAddr>,
    /// Skips the certificate check of endpoints discovered through DNS
    #[arg(long)]
    pub insecure_discovery: bool,
}

#[derive(Args)]
pub(super) struct GatewayFlags {
    #[command(flatten)]
    pub common: CommonFlags,
    /// The CA bundle; endpoints that fail verification at startup are not used
    #[arg(long, value_name = "FILE")]
    pub trusted_ca_file: Option<PathBuf>,
    /// How long a failed endpoint is tried last
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = duration)]
    pub retry_delay: Duration,
}

#[derive(Args)]
pub(super) struct GrpcProxyFlags {
    #[command(flatten)]
    pub common: CommonFlags,
    /// How often to sync endpoints from the member list; 0 = never
    #[arg(long, value_name = "TIME", default_value = "0", value_parser = duration)]
    pub endpoints_auto_sync_interval: Duration,
    /// A prefix added to all keys, invisible to clients
    #[arg(long, value_name = "PREFIX")]
    pub namespace: Option<String>,
    /// The proxy's address in the member list; empty shows the real members [default: --listen-addr]
    #[arg(long, value_name = "URL")]
    pub advertise_client_url: Option<String>,
    /// Registers the proxy under this prefix, and lists all proxies there as members
    #[arg(long, value_name = "PREFIX", requires = "resolver_ttl")]
    pub resolver_prefix: Option<String>,
    /// The TTL of the proxy's registration under --resolver-prefix
    #[arg(long, value_name = "SECONDS", requires = "resolver_prefix", value_parser = clap::value_parser!(u32).range(1..))]
    pub resolver_ttl: Option<u32>,
    /// An additional listen address for health and metrics only
    #[arg(long, value_name = "URL")]
    pub metrics_addr: Option<String>,
    /// Keeps serializable reads monotonic: the revision never goes back
    #[arg(long)]
    pub experimental_serializable_ordering: bool,
    /// Logs the method and the result of each call
    #[arg(long)]
    pub experimental_enable_grpc_logging: bool,
    /// Logs at debug level
    #[arg(long)]
    pub debug: bool,
    /// Not supported: the proxy does not cache keys
    #[arg(long, value_name = "PREFIX")]
    pub experimental_leasing_prefix: Option<String>,
    /// Not supported: there is no Go runtime to profile
    #[arg(long)]
    pub enable_pprof: bool,
    #[command(flatten, next_help_heading = "Connections to members")]
    pub members: UpstreamFlags,
    #[command(flatten, next_help_heading = "Client connections")]
    pub clients: ListenerFlags,
}

#[derive(Args)]
pub(super) struct UpstreamFlags {
    /// The CA bundle that verifies the members' certificates
    #[arg(long, value_name = "FILE")]
    pub cacert: Option<PathBuf>,
    /// The client certificate for members; it must have no common name (CN)
    #[arg(long, value_name = "FILE", requires = "key")]
    pub cert: Option<PathBuf>,
    /// The private key of --cert
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub key: Option<PathBuf>,
    /// Skips verification of the members' certificates
    #[arg(long)]
    pub insecure_skip_tls_verify: bool,
    /// The keepalive ping interval; 0 = never
    #[arg(long, value_name = "TIME", default_value = "0", value_parser = duration)]
    pub dial_keepalive_time: Duration,
    /// The keepalive ping timeout
    #[arg(long, value_name = "TIME", default_value = "20s", value_parser = duration)]
    pub dial_keepalive_timeout: Duration,
    /// Sends keepalive pings even without active calls
    #[arg(long)]
    pub permit_without_stream: bool,
    /// The maximum request size
    #[arg(long, value_name = "BYTES", default_value = "1572864", value_parser = size)]
    pub max_send_bytes: std::num::NonZeroUsize,
    /// The maximum response size
    #[arg(long, value_name = "BYTES", default_value = "2147483647", value_parser = size)]
    pub max_recv_bytes: std::num::NonZeroUsize,
}

#[derive(Args)]
pub(super) struct ListenerFlags {
    /// The proxy's server certificate
    #[arg(long, value_name = "FILE", requires = "key_file")]
    pub cert_file: Option<PathBuf>,
    /// The private key of --cert-file
    #[arg(long, value_name = "FILE", requires = "cert_file")]
    pub key_file: Option<PathBuf>,
    /// Requires client certificates signed by a CA in this bundle (mTLS)
    #[arg(long, value_name = "FILE")]
    pub trusted_ca_file: Option<PathBuf>,
    /// The certificate revocation list (CRL) for client certificates
    #[arg(long, value_name = "FILE", requires = "trusted_ca_file")]
    pub client_crl_file: Option<PathBuf>,
    /// Generates a self-signed certificate if --cert-file is not set
    #[arg(long)]
    pub auto_tls: bool,
    /// How long the self-signed certificate is valid
    #[arg(long, value_name = "YEARS", default_value = "1", value_parser = clap::value_parser!(u32).range(1..=100))]
    pub self_signed_cert_validity: u32,
    /// Where the self-signed certificate is stored
    #[arg(long, value_name = "DIR", default_value = "default.proxy")]
    pub data_dir: PathBuf,
    /// The minimum TLS version: TLS1.2 or TLS1.3
    #[arg(long, value_name = "VERSION", default_value = "TLS1.2")]
    pub tls_min_version: String,
    /// The maximum TLS version: TLS1.2 or TLS1.3
    #[arg(long, value_name = "VERSION", default_value = "TLS1.3")]
    pub tls_max_version: String,
    /// Comma-separated TLS 1.2 cipher suites
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    pub listen_cipher_suites: Vec<String>,
    /// The minimum interval between a client's pings
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = duration)]
    pub grpc_keepalive_min_time: Duration,
    /// The keepalive ping interval; 0 = never
    #[arg(long, value_name = "TIME", default_value = "2h", value_parser = duration)]
    pub grpc_keepalive_interval: Duration,
    /// The keepalive ping timeout
    #[arg(long, value_name = "TIME", default_value = "20s", value_parser = duration)]
    pub grpc_keepalive_timeout: Duration,
    /// The maximum concurrent streams per connection
    #[arg(long, value_name = "COUNT", default_value_t = CONCURRENT_STREAMS_DEFAULT)]
    pub max_concurrent_streams: u32,
    /// The memory budget for all clients; 0 derives it from the memory limit
    #[arg(long, value_name = "BYTES", default_value = "0", value_parser = size_or_zero)]
    pub memory_budget_bytes: u64,
}

pub(super) fn read(arguments: &[String]) -> Result<ProxyCommand, clap::Error> {
    let as_in_go = |flag: Arg| match flag.get_action() {
        ArgAction::SetTrue => flag
            .action(ArgAction::Set)
            .num_args(0..=1)
            .require_equals(true)
            .value_name("BOOL")
            .value_parser(BoolishValueParser::new())
            .default_value("false")
            .default_missing_value("true")
            .hide_default_value(true)
            .hide_possible_values(true),
        _ => flag,
    };
    let command = ProxyCommand::command().mut_subcommands(|command| command.mut_args(as_in_go));
    ProxyCommand::from_arg_matches(&command.try_get_matches_from(arguments)?)
}

fn duration(text: &str) -> Result<Duration, &'static str> {
    let ns = parse_time_ns(text, TimeUnits::WithDays).ok().and_then(|ns| u64::try_from(ns).ok());
    ns.map(Duration::from_nanos).ok_or("give a time such as 500ms, 30s or 1m")
}

fn size_or_zero(text: &str) -> Result<u64, &'static str> {
    parse_size(text).ok_or("give a size such as 256MiB or 1GB")
}

fn size(text: &str) -> Result<std::num::NonZeroUsize, &'static str> {
    let bytes = parse_size(text).and_then(|bytes| usize::try_from(bytes).ok()?.try_into().ok());
    bytes.ok_or("give a size above zero, such as 4096, 2MiB or 1GB")
}

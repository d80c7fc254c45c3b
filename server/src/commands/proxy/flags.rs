// SPDX-License-Identifier: Apache-2.0
//! The command lines of `cairn gateway` and `cairn grpc-proxy`.
//!
//! Owns      their flags, with etcd's names and defaults, and their help.
//! Holds     a flag may stand before or after `start`, and a switch takes `=true` or `=false`, as in etcd.
//! Never     reads a file.

use crate::config::CONCURRENT_STREAMS_DEFAULT;
use cairn_syntax::{TimeUnits, parse_size, parse_time_ns};
use clap::{
    Arg, ArgAction, Args, CommandFactory as _, FromArgMatches as _, Parser, ValueEnum,
    builder::BoolishValueParser,
};
use std::{net::SocketAddr, path::PathBuf, time::Duration};

const STATUSES: &str =
    "Exit status: 1 for settings that cannot be served, 2 for a wrong flag, 8 if an address cannot be bound.";

#[derive(Parser)]
#[command(name = "cairn", bin_name = "cairn", no_binary_name = true, args_override_self = true)]
pub enum ProxyCommand {
    /// Joins each TCP connection to one member of a cluster, so that clients need only one address
    #[command(after_help = STATUSES, override_usage = "cairn gateway start [OPTIONS]")]
    Gateway(Box<GatewayFlags>),
    /// Passes gRPC calls on to a cluster, and shares watches of the same range
    #[command(after_help = STATUSES, override_usage = "cairn grpc-proxy start [OPTIONS]")]
    GrpcProxy(Box<GrpcProxyFlags>),
}

#[derive(Clone, ValueEnum)]
enum ProxyAction {
    Start,
}

#[derive(Args)]
pub struct CommonFlags {
    #[arg(value_name = "start", hide_possible_values = true, help = "Runs until a signal ends it")]
    _action: ProxyAction,
    /// Where clients connect
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:23790")]
    pub listen_addr: String,
    /// The client addresses of members, separated by commas
    #[arg(long, value_name = "LIST", value_delimiter = ',', default_value = "127.0.0.1:2379")]
    pub endpoints: Vec<String>,
    /// Takes the endpoints from the SRV records of this domain instead
    #[arg(long, value_name = "DOMAIN")]
    pub discovery_srv: Option<String>,
    /// A suffix for the names of the SRV services
    #[arg(long, value_name = "SUFFIX", requires = "discovery_srv")]
    pub discovery_srv_name: Option<String>,
    /// Asks this DNS server instead of the system's
    #[arg(long, value_name = "IP:PORT", requires = "discovery_srv")]
    pub discovery_srv_server: Option<SocketAddr>,
    /// Also uses endpoints from DNS that show no certificate for the domain
    #[arg(long)]
    pub insecure_discovery: bool,
}

#[derive(Args)]
pub struct GatewayFlags {
    #[command(flatten)]
    pub common: CommonFlags,
    /// Uses only endpoints that show a certificate of these authorities at the start
    #[arg(long, value_name = "FILE")]
    pub trusted_ca_file: Option<PathBuf>,
    /// For how long a failed endpoint is the last choice
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = duration)]
    pub retry_delay: Duration,
}

#[derive(Args)]
pub struct GrpcProxyFlags {
    #[command(flatten)]
    pub common: CommonFlags,
    /// How often to take the endpoints from the list of members; 0 is never
    #[arg(long, value_name = "TIME", default_value = "0", value_parser = duration)]
    pub endpoints_auto_sync_interval: Duration,
    /// A prefix for all keys, which clients do not see
    #[arg(long, value_name = "PREFIX")]
    pub namespace: Option<String>,
    /// The proxy's address in the list of members; empty shows the real members [default: --listen-addr]
    #[arg(long, value_name = "URL")]
    pub advertise_client_url: Option<String>,
    /// Registers the proxy under this prefix, and lists all proxies there as members
    #[arg(long, value_name = "PREFIX", requires = "resolver_ttl")]
    pub resolver_prefix: Option<String>,
    /// For how long that entry outlives the proxy
    #[arg(long, value_name = "SECONDS", requires = "resolver_prefix", value_parser = clap::value_parser!(u32).range(1..))]
    pub resolver_ttl: Option<u32>,
    /// Another address that serves only health and metrics
    #[arg(long, value_name = "URL")]
    pub metrics_addr: Option<String>,
    /// Never answers a read from an older revision than an earlier read
    #[arg(long)]
    pub experimental_serializable_ordering: bool,
    /// Logs the method and the result of each call
    #[arg(long)]
    pub experimental_enable_grpc_logging: bool,
    /// Logs at debug level
    #[arg(long)]
    pub debug: bool,
    /// Refused: the proxy keeps no keys of its own
    #[arg(long, value_name = "PREFIX")]
    pub experimental_leasing_prefix: Option<String>,
    /// Refused: there is no Go runtime to profile
    #[arg(long)]
    pub enable_pprof: bool,
    #[command(flatten, next_help_heading = "Connections to members")]
    pub members: UpstreamFlags,
    #[command(flatten, next_help_heading = "Connections of clients")]
    pub clients: ListenerFlags,
}

#[derive(Args)]
pub struct UpstreamFlags {
    /// The authorities of the members' certificates
    #[arg(long, value_name = "FILE")]
    pub cacert: Option<PathBuf>,
    /// The certificate to show to members; it must have no common name
    #[arg(long, value_name = "FILE", requires = "key")]
    pub cert: Option<PathBuf>,
    /// Its key
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub key: Option<PathBuf>,
    /// Accepts any certificate of a member
    #[arg(long)]
    pub insecure_skip_tls_verify: bool,
    /// How often to ping a member; 0 is never
    #[arg(long, value_name = "TIME", default_value = "0", value_parser = duration)]
    pub dial_keepalive_time: Duration,
    /// How long a member may take to answer a ping
    #[arg(long, value_name = "TIME", default_value = "20s", value_parser = duration)]
    pub dial_keepalive_timeout: Duration,
    /// Also pings while no call is under way
    #[arg(long)]
    pub permit_without_stream: bool,
    /// The largest request
    #[arg(long, value_name = "BYTES", default_value = "1572864", value_parser = size)]
    pub max_send_bytes: std::num::NonZeroUsize,
    /// The largest response
    #[arg(long, value_name = "BYTES", default_value = "2147483647", value_parser = size)]
    pub max_recv_bytes: std::num::NonZeroUsize,
}

#[derive(Args)]
pub struct ListenerFlags {
    /// The certificate to show to clients
    #[arg(long, value_name = "FILE", requires = "key_file")]
    pub cert_file: Option<PathBuf>,
    /// Its key
    #[arg(long, value_name = "FILE", requires = "cert_file")]
    pub key_file: Option<PathBuf>,
    /// Demands a certificate of these authorities from clients
    #[arg(long, value_name = "FILE")]
    pub trusted_ca_file: Option<PathBuf>,
    /// Refuses the certificates on this list
    #[arg(long, value_name = "FILE", requires = "trusted_ca_file")]
    pub client_crl_file: Option<PathBuf>,
    /// Makes a certificate if --cert-file names none
    #[arg(long)]
    pub auto_tls: bool,
    /// For how long that certificate is valid
    #[arg(long, value_name = "YEARS", default_value = "1", value_parser = clap::value_parser!(u32).range(1..=100))]
    pub self_signed_cert_validity: u32,
    /// Where that certificate is kept
    #[arg(long, value_name = "DIR", default_value = "default.proxy")]
    pub data_dir: PathBuf,
    /// TLS1.2 or TLS1.3
    #[arg(long, value_name = "VERSION", default_value = "TLS1.2")]
    pub tls_min_version: String,
    /// TLS1.2 or TLS1.3
    #[arg(long, value_name = "VERSION", default_value = "TLS1.3")]
    pub tls_max_version: String,
    /// The cipher suites of TLS 1.2, separated by commas
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    pub listen_cipher_suites: Vec<String>,
    /// The shortest time between two pings of a client
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = duration)]
    pub grpc_keepalive_min_time: Duration,
    /// How often to ping a client; 0 is never
    #[arg(long, value_name = "TIME", default_value = "2h", value_parser = duration)]
    pub grpc_keepalive_interval: Duration,
    /// How long a client may take to answer a ping
    #[arg(long, value_name = "TIME", default_value = "20s", value_parser = duration)]
    pub grpc_keepalive_timeout: Duration,
    /// The most calls of one connection at a time
    #[arg(long, value_name = "COUNT", default_value_t = CONCURRENT_STREAMS_DEFAULT)]
    pub max_concurrent_streams: u32,
    /// The memory for the requests, responses and watchers of all clients; 0 follows the memory limit
    #[arg(long, value_name = "BYTES", default_value = "0", value_parser = size_or_zero)]
    pub memory_budget_bytes: u64,
}

pub fn read(arguments: &[String]) -> Result<ProxyCommand, clap::Error> {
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

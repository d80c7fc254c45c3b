// SPDX-License-Identifier: Apache-2.0
//! The configuration: checks the operator's settings and gives them types.
//!
//! Holds     every flag works, is mapped, causes a warning, or is refused by name, as its class in [`FLAGS`] says. No
//!           flag is accepted and then silently ignored.
//! Never     opens a socket or creates a directory.

mod auth;
mod cluster;
pub(crate) mod discovery;
pub mod file;
mod gates;
pub mod help;
mod log;
mod member;
#[allow(clippy::disallowed_methods, reason = "no member runs yet")]
pub mod raw;
pub mod removed;
pub mod tls;
pub mod traces;
pub mod tree;
mod units;

pub(crate) use cluster::{default_host, has_same_urls, parse_members, position_by_urls};
pub use gates::FeatureGates;

use cairn_common::syntax::{parse_bool, parse_duration_ns, parse_int, parse_list, parse_uint};
use cairn_core::repair;
use cairn_host::{
    log::LogConfig,
    net::urls::{self, ListenUrl},
    security::tls::settings::DialTlsSettings,
};
use cairn_member::{
    MemberOptions,
    settings::flags::{FLAGS, FlagSupport},
};
use cairn_takeover::DataDirs;
use cluster::MemberAddresses;
use discovery::DiscoveryMethod;
use raw::{ConfigWarning, RawConfig};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    ops::{Deref, DerefMut},
    time::Duration,
};
use tls::TlsConfig;

/// The default limit of streams in one connection. API servers open thousands. etcd's default, 2^32-1, is no limit at
/// all.
pub(crate) const CONCURRENT_STREAMS_DEFAULT: u32 = 32768;
/// A gRPC message may exceed `--max-request-bytes` by this much (LIMIT-2).
pub(crate) const MESSAGE_OVERHEAD_BYTES: usize = 512 * 1024;

/// The options of the daemon. The fields of `member` can be used as its own.
///
/// A flag that needs no validation has no field here: its row in the table declares one in `member.flags`.
#[derive(Clone, PartialEq, Debug)]
pub struct DaemonOptions {
    /// The member's settings. The daemon adds a seed, and what it learns from other members at the start.
    pub member: MemberOptions,
    pub gates: FeatureGates,
    pub listen_peer: Vec<ListenUrl>,
    pub listen_client: Vec<ListenUrl>,
    pub listen_client_http: Vec<ListenUrl>,
    pub listen_metrics: Vec<ListenUrl>,
    /// TLS of the listeners for clients and for metrics, if one of them is secure.
    pub client_tls: Option<TlsConfig>,
    pub peer_tls: Option<TlsConfig>,
    /// TLS of connections to other members, if the flags name a CA.
    pub dialled_tls: Option<DialTlsSettings>,
    pub max_concurrent_streams: u32,
    pub ping_min: Duration,
    /// `None` if the server sends no pings.
    pub ping_interval: Option<Duration>,
    pub ping_timeout: Duration,
    /// The path before the keys of plain values, with a slash at both ends. `None` if they are off.
    pub rest_prefix: Option<String>,
    pub cors: AllowList,
    /// True if the operator has set `--cors`. Its default lets no other site call the API (S01).
    pub cors_given: bool,
    pub hosts: AllowList,
    pub advertise_peer: Vec<String>,
    /// True if the first start may bootstrap a cluster.
    pub found_cluster: bool,
    /// True if a cluster that this member bootstraps begins with authentication, although `--enable-auth` is not set.
    pub founds_with_auth: bool,
    /// How to find the members of a new cluster, if they are not listed.
    pub discovery: Option<DiscoveryMethod>,
    /// The members of a new cluster by name, from `--initial-cluster`.
    pub initial_cluster: BTreeMap<String, Vec<String>>,
    /// The peer URLs of the other members in `--initial-cluster`, also if this member has data and otherwise ignores
    /// the flag. The member asks them about callers that it does not know, and for a store if it loses its own.
    pub others_named: Vec<String>,
    /// The text of `--initial-cluster`; empty if the flag is not set.
    pub initial_cluster_given: String,
    pub metrics_extensive: bool,
    pub log: LogConfig,
    pub log_rotation: Option<cairn_host::log::LogRotation>,
    /// False inside another program, which handles signals itself, and keeps running after the member stops.
    pub owns_process: bool,
    pub traces: Option<traces::TracingConfig>,
    pub warn_apply: Duration,
    pub warn_unary: Duration,
}

impl Deref for DaemonOptions {
    type Target = MemberOptions;

    fn deref(&self) -> &MemberOptions {
        &self.member
    }
}

impl DerefMut for DaemonOptions {
    fn deref_mut(&mut self) -> &mut MemberOptions {
        &mut self.member
    }
}

/// `*` for any value, or a list of allowed values.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AllowList {
    Any,
    Only(BTreeSet<String>),
}

impl AllowList {
    fn new(text: &str) -> AllowList {
        let items: BTreeSet<String> = parse_list(text).into_iter().collect();
        if items.is_empty() || items.contains("*") { AllowList::Any } else { AllowList::Only(items) }
    }

    pub fn allows(&self, item: &str) -> bool {
        match self {
            AllowList::Any => true,
            AllowList::Only(items) => items.contains(item),
        }
    }
}

/// Explains in one sentence why a configuration is refused, and names the flag.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct ConfigError(pub String);

fn refuse<T>(text: impl Into<String>) -> Result<T, ConfigError> {
    Err(ConfigError(text.into()))
}

impl DaemonOptions {
    /// Checks the settings. Returns the configuration, and the warnings about it.
    pub fn new(raw: &RawConfig) -> Result<(DaemonOptions, Vec<ConfigWarning>), ConfigError> {
        DaemonOptions::on_host(raw, default_host)
    }

    /// Does the same with a given function for the machine's own address.
    pub fn on_host(
        raw: &RawConfig,
        address: impl FnOnce() -> Option<IpAddr>,
    ) -> Result<(DaemonOptions, Vec<ConfigWarning>), ConfigError> {
        let mut warnings = check_flag_support(raw)?;
        let read = FlagReader { raw };
        let (gates, gate_warnings) = FeatureGates::new(read.text("feature-gates"))?;
        warnings.extend(gate_warnings);
        let member = member::member_options(&read, gates, &mut warnings)?;
        let addresses = MemberAddresses::new(&read, address, &mut warnings)?;
        let mut options = DaemonOptions::from_member_options(member, addresses, gates, &read, &mut warnings)?;
        options.auth = auth::auth_config(&read, &mut warnings)?;
        options.initial_cluster = cluster::initial_cluster(&options, raw.text("initial-cluster"))?;
        options.others_named = cluster::others_named(&options, &options.initial_cluster_given);
        tls::check_cert_auth(&options)?;
        Ok((options, warnings))
    }

    /// Reads the flags of the daemon around a member.
    fn from_member_options(
        member: MemberOptions,
        at: MemberAddresses,
        gates: FeatureGates,
        read: &FlagReader<'_>,
        warnings: &mut Vec<ConfigWarning>,
    ) -> Result<DaemonOptions, ConfigError> {
        let of_clients: Vec<&ListenUrl> = at.listen_client.iter().chain(&at.listen_client_http).collect();
        let client_tls = tls::client(read, &of_clients, &at.listen_metrics, &member.data_dir, warnings)?;
        let names_users = client_tls.as_ref().is_some_and(|tls| tls.settings.names_users);
        let root_can_log_in = names_users && at.listen_client.iter().any(|url| url.secure);
        if member.flags.enable_auth && !root_can_log_in {
            return refuse(
                "--enable-auth needs --client-cert-auth and an https client URL, or root could not log in",
            );
        }
        let of_peers: Vec<&ListenUrl> = at.listen_peer.iter().collect();
        let (peer_tls, dialled_tls) = tls::peer(read, &of_peers, &member.data_dir, warnings)?;
        at.check(read)?;
        let ping_interval = read.duration("grpc-keepalive-interval")?;
        let ping_timeout = read.duration("grpc-keepalive-timeout")?;
        let sends_pings = !ping_interval.is_zero() && !ping_timeout.is_zero();
        let found_cluster = found_cluster(read)?;
        let is_of_stateful_set = !member.flags.members_statefulset.is_empty();
        let founds_with_auth =
            is_of_stateful_set && root_can_log_in && read.raw.text("enable-auth").is_none();
        Ok(DaemonOptions {
            member: MemberOptions { advertise_client: at.advertise_client, ..member },
            gates,
            listen_peer: at.listen_peer,
            listen_client: at.listen_client,
            listen_client_http: at.listen_client_http,
            listen_metrics: at.listen_metrics,
            advertise_peer: at.advertise_peer,
            client_tls,
            peer_tls,
            dialled_tls,
            max_concurrent_streams: concurrent_streams(read),
            ping_min: read.duration("grpc-keepalive-min-time")?,
            ping_interval: sends_pings.then_some(ping_interval),
            ping_timeout,
            rest_prefix: rest_prefix(read.text("rest-prefix"))?,
            cors: cors(read.text("cors"))?,
            cors_given: read.raw.text("cors").is_some_and(|text| !parse_list(text).is_empty()),
            hosts: AllowList::new(read.text("host-whitelist")),
            found_cluster,
            founds_with_auth,
            discovery: discovery::discovery(read, found_cluster)?,
            initial_cluster: BTreeMap::new(),
            others_named: Vec::new(),
            initial_cluster_given: read.raw.text("initial-cluster").unwrap_or_default().to_owned(),
            metrics_extensive: metrics_extensive(read)?,
            log: log::log_config(read)?,
            log_rotation: log::rotation(read)?,
            owns_process: true,
            traces: traces::traces(read)?,
            warn_apply: read.duration("warning-apply-duration")?,
            warn_unary: read.duration("warning-unary-request-duration")?,
        })
    }

    /// Returns true if the data directory already has a member, of Cairn or of etcd. Its data then decide its identity,
    /// not the flags (BO-1).
    #[allow(clippy::disallowed_methods, reason = "no member runs yet")]
    pub fn has_member(&self) -> bool {
        let dir = self.data_dir.join("member");
        let dirs = DataDirs { data: self.data_dir.clone(), wal: None, options: self.boot.options.clone() };
        // A crash between the two renames of a conversion has left no `member`.
        let is_of_etcd = dirs.is_of_etcd()
            || ["member.converting", "member.etcd"].iter().all(|name| self.data_dir.join(name).exists());
        repair::store_file(&dir).exists() || repair::quarantine_file(&dir).exists() || is_of_etcd
    }

    /// Returns true if the member dials others with a certificate that none of its listeners uses.
    pub(crate) fn dials_with_another(&self) -> bool {
        let listening = self.peer_tls.as_ref().map(|tls| (&tls.settings.cert, &tls.settings.key));
        let dialling = self.dialled_tls.as_ref().and_then(|dialled| dialled.shown.as_ref());
        dialling.is_some_and(|(cert, key)| listening != Some((cert, key)))
    }
}

/// Returns the warnings and refusals that follow from a flag's class alone.
fn check_flag_support(raw: &RawConfig) -> Result<Vec<ConfigWarning>, ConfigError> {
    let mut warnings = raw.remarks.clone();
    let mut refused = Vec::new();
    for (flag, value) in raw.iter() {
        match flag.class {
            FlagSupport::Refused(reason) if !same_value(flag.kind, value, flag.default) => {
                refused.push(format!("--{}={value} is refused: {reason}", flag.name));
            }
            FlagSupport::NoEffect(reason) => {
                warnings.push(ConfigWarning {
                    warning: true,
                    message: "flag has no effect",
                    field: "flag",
                    value: format!("--{}: {reason}", flag.name),
                });
            }
            FlagSupport::Ignored => {
                warnings.push(warn(
                    "flag is no longer supported and is ignored",
                    "flag",
                    format!("--{}", flag.name),
                ));
            }
            _ => {}
        }
    }
    if refused.is_empty() { Ok(warnings) } else { refuse(refused.join("; ")) }
}

/// Returns true if two well-formed values have the same meaning.
fn same_value(kind: cairn_member::settings::flags::FlagKind, a: &str, b: &str) -> bool {
    use cairn_member::settings::flags::FlagKind;
    match kind {
        FlagKind::Bool => parse_bool(a) == parse_bool(b),
        FlagKind::Uint | FlagKind::Uint32 => parse_uint(a) == parse_uint(b),
        FlagKind::Int => parse_int(a) == parse_int(b),
        FlagKind::Duration => parse_duration_ns(a) == parse_duration_ns(b),
        FlagKind::Text | FlagKind::Urls | FlagKind::List | FlagKind::Gates => a == b,
    }
}

fn warn(message: &'static str, field: &'static str, value: impl ToString) -> ConfigWarning {
    ConfigWarning { warning: true, message, field, value: value.to_string() }
}

fn found_cluster(read: &FlagReader<'_>) -> Result<bool, ConfigError> {
    match read.text("initial-cluster-state") {
        "new" => Ok(true),
        "existing" => Ok(false),
        other => refuse(format!("--initial-cluster-state must be new or existing, not {other:?}")),
    }
}

fn cors(text: &str) -> Result<AllowList, ConfigError> {
    let list = AllowList::new(text);
    if let AllowList::Only(origins) = &list {
        for origin in origins {
            urls::validate_url(origin).map_err(|reason| ConfigError(format!("--cors: {reason}")))?;
        }
    }
    Ok(list)
}

fn rest_prefix(text: &str) -> Result<Option<String>, ConfigError> {
    const TAKEN: [&str; 7] = ["", "v3", "v3beta", "config", "debug", "livez", "readyz"];
    if text.is_empty() {
        return Ok(None);
    }
    let path = text.trim_matches('/');
    let is_plain = path.chars().all(|c| c.is_ascii_alphanumeric() || "/-_".contains(c));
    if !is_plain || path.split('/').next().is_some_and(|first| TAKEN.contains(&first)) {
        return refuse(format!("--rest-prefix must be an unused path such as /kv, not {text:?}"));
    }
    Ok(Some(format!("/{path}/")))
}

fn concurrent_streams(read: &FlagReader<'_>) -> u32 {
    match read.raw.text("max-concurrent-streams") {
        Some(_) => u32::try_from(read.uint("max-concurrent-streams")).expect("checked as given"),
        None => CONCURRENT_STREAMS_DEFAULT,
    }
}

fn metrics_extensive(read: &FlagReader<'_>) -> Result<bool, ConfigError> {
    match read.text("metrics") {
        "basic" | "" => Ok(false),
        "extensive" => Ok(true),
        other => refuse(format!("--metrics must be basic or extensive, not {other:?}")),
    }
}

/// Reads values by flag name, and uses the default if none was given.
struct FlagReader<'a> {
    raw: &'a RawConfig,
}

impl<'a> FlagReader<'a> {
    fn text(&self, name: &str) -> &'a str {
        self.raw.text(name).unwrap_or_else(|| {
            FLAGS.iter().find(|flag| flag.name == name).expect("a flag of the table").default
        })
    }

    fn bool(&self, name: &str) -> bool {
        parse_bool(self.text(name)).expect("checked as given")
    }

    fn uint(&self, name: &str) -> u64 {
        parse_uint(self.text(name)).expect("checked as given")
    }

    fn int(&self, name: &str) -> i64 {
        parse_int(self.text(name)).expect("checked as given")
    }

    fn duration(&self, name: &str) -> Result<Duration, ConfigError> {
        let ns = parse_duration_ns(self.text(name)).expect("checked as given");
        u64::try_from(ns)
            .map(Duration::from_nanos)
            .map_err(|_| ConfigError(format!("--{name}={} must not be negative", self.text(name))))
    }

    fn listeners(&self, name: &str) -> Result<Vec<ListenUrl>, ConfigError> {
        parse_list(self.text(name))
            .iter()
            .map(|url| url.parse::<ListenUrl>().map_err(|reason| ConfigError(format!("--{name}: {reason}"))))
            .collect()
    }

    fn announced(&self, name: &str) -> Result<Vec<String>, ConfigError> {
        let urls = parse_list(self.text(name));
        for url in &urls {
            urls::validate_url(url).map_err(|reason| ConfigError(format!("--{name}: {reason}")))?;
        }
        Ok(urls.iter().map(|url| urls::printed(url)).collect())
    }
}

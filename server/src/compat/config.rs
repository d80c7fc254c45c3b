// SPDX-License-Identifier: Apache-2.0
//! The released configuration of the daemon.
//!
//! Owns      [`Config`], [`ExtraConfig`], and their conversion to and from [`DaemonOptions`].
//! Holds     every public field takes effect, whether a flag or a program has set it.
//! Never     gets a new field, or states a default.

use crate::{
    config::{
        AllowList, ConfigError, DaemonOptions, FeatureGates, LogConfig, default_host,
        discovery::DiscoveryMethod,
        flag_values, own_settings, parse_members,
        raw::{ConfigWarning, RawConfig},
        tls::TlsConfig,
        traces,
    },
    member::config::MemberConfig,
    net::urls::ListenUrl,
    security::tls::settings::DialTlsSettings,
};
use cairn_member::internal::FlagValues;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    ops::{Deref, DerefMut},
    time::Duration,
};

/// The settings of the daemon. The fields of `member` can be used as its own.
#[derive(Clone, PartialEq, Debug)]
pub struct Config {
    /// The member's settings. The daemon adds a seed, and what it learns from other members at the start.
    pub member: MemberConfig,
    /// True if a starting member skips most of its first election timeout.
    pub tick_advance: bool,
    /// The store is defragmented at start if that frees at least this much; 0 turns it off.
    pub defrag_threshold_mb: u64,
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
    /// True if a peer's certificate may come from an address that it does not name.
    pub peer_skip_address: bool,
    /// The same for the certificate of a client. Listeners for metrics ask for one.
    pub client_skip_address: bool,
    pub reuse_port: bool,
    pub max_concurrent_streams: u32,
    pub ping_min: Duration,
    /// `None` if the server sends no pings.
    pub ping_interval: Option<Duration>,
    pub ping_timeout: Duration,
    pub gateway: bool,
    /// The path before the keys of plain values, with a slash at both ends. `None` if they are off.
    pub rest_prefix: Option<String>,
    pub cors: AllowList,
    /// True if the operator has set `--cors`. Its default lets no other site call the API (S01).
    pub cors_given: bool,
    pub hosts: AllowList,
    pub advertise_peer: Vec<String>,
    /// True if the first start may bootstrap a cluster.
    pub found_cluster: bool,
    /// How to find the members of a new cluster, if they are not listed.
    pub discovery: Option<DiscoveryMethod>,
    /// The members of a new cluster by name, from `--initial-cluster`.
    pub initial_cluster: BTreeMap<String, Vec<String>>,
    /// The peer URLs of the other members in `--initial-cluster`, also if this member has data and otherwise ignores
    /// the flag. The member asks them about callers that it does not know, and for a store if it loses its own.
    pub others_named: Vec<String>,
    /// The text of `--initial-cluster`; empty if the flag is not set.
    pub initial_cluster_given: String,
    /// True if the process locks its pages in memory.
    pub memory_lock: bool,
    /// Failed logins allowed from one address per second; 0 sets no limit.
    pub auth_failures_s: u32,
    pub metrics_extensive: bool,
    pub log: LogConfig,
    pub log_rotation: Option<crate::log::LogRotation>,
    pub traces: Option<traces::TracingConfig>,
    pub warn_apply: Duration,
    pub warn_unary: Duration,
}

impl Deref for Config {
    type Target = MemberConfig;

    fn deref(&self) -> &MemberConfig {
        &self.member
    }
}

impl DerefMut for Config {
    fn deref_mut(&mut self) -> &mut MemberConfig {
        &mut self.member
    }
}

impl Config {
    /// Checks the settings. Returns the configuration, and the warnings about it.
    pub fn new(raw: &RawConfig) -> Result<(Config, Vec<ConfigWarning>), ConfigError> {
        Config::on_host(raw, default_host)
    }

    /// Does the same with a given function for the machine's own address.
    pub fn on_host(
        raw: &RawConfig,
        address: impl FnOnce() -> Option<IpAddr>,
    ) -> Result<(Config, Vec<ConfigWarning>), ConfigError> {
        let (options, warnings) = DaemonOptions::on_host(raw, address)?;
        Ok((Config::from_options(options), warnings))
    }

    /// Returns true if the data directory already has a member, of Cairn or of etcd. Its data then decide its identity,
    /// not the flags (BO-1).
    pub fn has_member(&self) -> bool {
        self.to_options().has_member()
    }

    /// Returns true if the member dials others with a certificate that none of its listeners uses.
    pub fn dials_with_another(&self) -> bool {
        self.to_options().dials_with_another()
    }

    /// Drops the options for which this type has no field.
    pub(crate) fn from_options(options: DaemonOptions) -> Config {
        Config {
            tick_advance: options.flags.tick_advance,
            defrag_threshold_mb: options.flags.defrag_threshold_mb,
            peer_skip_address: options.flags.peer_skip_address,
            client_skip_address: options.flags.client_skip_address,
            reuse_port: options.flags.reuse_port,
            gateway: options.flags.gateway,
            memory_lock: options.flags.memory_lock,
            auth_failures_s: options.flags.auth_failures_s,
            member: options.member.into(),
            gates: options.gates,
            listen_peer: options.listen_peer,
            listen_client: options.listen_client,
            listen_client_http: options.listen_client_http,
            listen_metrics: options.listen_metrics,
            client_tls: options.client_tls,
            peer_tls: options.peer_tls,
            dialled_tls: options.dialled_tls,
            max_concurrent_streams: options.max_concurrent_streams,
            ping_min: options.ping_min,
            ping_interval: options.ping_interval,
            ping_timeout: options.ping_timeout,
            rest_prefix: options.rest_prefix,
            cors: options.cors,
            cors_given: options.cors_given,
            hosts: options.hosts,
            advertise_peer: options.advertise_peer,
            found_cluster: options.found_cluster,
            discovery: options.discovery,
            initial_cluster: options.initial_cluster,
            others_named: options.others_named,
            initial_cluster_given: options.initial_cluster_given,
            metrics_extensive: options.metrics_extensive,
            log: options.log,
            log_rotation: options.log_rotation,
            traces: options.traces,
            warn_apply: options.warn_apply,
            warn_unary: options.warn_unary,
        }
    }

    /// The options for which this type has no field get their defaults.
    pub(crate) fn to_options(&self) -> DaemonOptions {
        let config = self.clone();
        let mut options = DaemonOptions {
            member: config.member.into(),
            gates: config.gates,
            listen_peer: config.listen_peer,
            listen_client: config.listen_client,
            listen_client_http: config.listen_client_http,
            listen_metrics: config.listen_metrics,
            client_tls: config.client_tls,
            peer_tls: config.peer_tls,
            dialled_tls: config.dialled_tls,
            max_concurrent_streams: config.max_concurrent_streams,
            ping_min: config.ping_min,
            ping_interval: config.ping_interval,
            ping_timeout: config.ping_timeout,
            rest_prefix: config.rest_prefix,
            cors: config.cors,
            cors_given: config.cors_given,
            hosts: config.hosts,
            advertise_peer: config.advertise_peer,
            found_cluster: config.found_cluster,
            discovery: config.discovery,
            initial_cluster: config.initial_cluster,
            others_named: config.others_named,
            initial_cluster_given: config.initial_cluster_given,
            metrics_extensive: config.metrics_extensive,
            log: config.log,
            log_rotation: config.log_rotation,
            owns_process: true,
            traces: config.traces,
            warn_apply: config.warn_apply,
            warn_unary: config.warn_unary,
        };
        options.flags.tick_advance = config.tick_advance;
        options.flags.defrag_threshold_mb = config.defrag_threshold_mb;
        options.flags.peer_skip_address = config.peer_skip_address;
        options.flags.client_skip_address = config.client_skip_address;
        options.flags.reuse_port = config.reuse_port;
        options.flags.gateway = config.gateway;
        options.flags.memory_lock = config.memory_lock;
        options.flags.auth_failures_s = config.auth_failures_s;
        options
    }
}

/// Checks a list of members (BO-2, BO-3).
pub fn check_members(config: &Config, text: &str) -> Result<BTreeMap<String, Vec<String>>, ConfigError> {
    parse_members(&config.to_options(), text)
}

/// The settings of the daemon beside [`Config`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ExtraConfig {
    /// `--watch-gather-revisions`: a busy Watch stream may send several revisions in one response.
    pub gather_revisions: bool,
    /// `--gather-writes`: under a steady load a write may wait up to 2 ms, to share an fsync with the next ones.
    pub gather_writes: bool,
    /// `--memory-budget-bytes`: the memory for all clients together. 0 follows the memory limit.
    pub memory_budget_bytes: u64,
    /// The flags without a public field, which includes every new flag. The others keep their defaults here, so that
    /// they do not count in a comparison.
    other_flags: FlagValues,
    own_settings: BTreeSet<&'static str>,
}

impl ExtraConfig {
    pub fn new(raw: &RawConfig) -> ExtraConfig {
        // This function cannot fail. `Config::new` reports the same error.
        let flags = flag_values(raw).unwrap_or_default();
        ExtraConfig {
            gather_revisions: flags.gather_revisions,
            gather_writes: flags.gather_writes,
            memory_budget_bytes: flags.memory_budget_bytes,
            other_flags: merge_flags(&FlagValues::default(), flags),
            own_settings: own_settings(raw),
        }
    }

    /// Returns the options that `config` and these settings ask for together.
    pub(super) fn to_options(&self, config: &Config) -> DaemonOptions {
        let mut options = config.to_options();
        options.flags.gather_revisions = self.gather_revisions;
        options.flags.gather_writes = self.gather_writes;
        options.flags.memory_budget_bytes = self.memory_budget_bytes;
        options.flags = merge_flags(&options.flags, self.other_flags.clone());
        options.own_settings.extend(&self.own_settings);
        options
    }
}

impl Default for ExtraConfig {
    fn default() -> ExtraConfig {
        ExtraConfig::new(&RawConfig::default())
    }
}

/// Takes the flags that have a public field in a released type from `public`, and the rest from `others`.
fn merge_flags(public: &FlagValues, others: FlagValues) -> FlagValues {
    FlagValues {
        quota_bytes: public.quota_bytes,
        quota_auto_disarm: public.quota_auto_disarm,
        scrub_bytes_s: public.scrub_bytes_s,
        catch_up_entries: public.catch_up_entries,
        strict_reconfig: public.strict_reconfig,
        tick_advance: public.tick_advance,
        defrag_threshold_mb: public.defrag_threshold_mb,
        peer_skip_address: public.peer_skip_address,
        client_skip_address: public.client_skip_address,
        reuse_port: public.reuse_port,
        gateway: public.gateway,
        memory_lock: public.memory_lock,
        auth_failures_s: public.auth_failures_s,
        gather_revisions: public.gather_revisions,
        gather_writes: public.gather_writes,
        memory_budget_bytes: public.memory_budget_bytes,
        ..others
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        api::ApiState,
        config::{
            flags::{FLAGS, FlagKind},
            raw::Invocation,
        },
        log::Log,
        telemetry::metrics::Metrics,
    };
    use cairn_member::internal::MemberOptions;
    use std::sync::Arc;

    fn read(line: &str) -> Option<RawConfig> {
        let arguments = Vec::from_iter(line.split(' ').map(str::to_owned));
        match RawConfig::read(&arguments, std::iter::empty()) {
            Ok(Invocation::Serve(raw)) => Some(raw),
            _ => None,
        }
    }

    #[test]
    fn the_released_types_carry_every_flag_to_the_daemon() {
        let mut compared = 0;
        for flag in FLAGS {
            let value = match flag.kind {
                FlagKind::Bool if flag.default == "true" => "false",
                FlagKind::Bool => "true",
                FlagKind::Duration => "7s",
                FlagKind::Urls => "http://127.0.0.1:7",
                _ => "7",
            };
            // Some flags are refused with such a value, or without another flag.
            let Some(raw) = read(&format!("--{}={value}", flag.name)) else { continue };
            let Ok((options, _)) = DaemonOptions::on_host(&raw, || None) else { continue };
            let config = Config::from_options(options.clone());
            assert_eq!(ExtraConfig::new(&raw).to_options(&config), options, "--{}", flag.name);
            compared += 1;
        }
        assert!(compared > FLAGS.len() / 2, "only {compared} flags were accepted");
    }

    #[test]
    fn a_field_that_a_program_sets_overrules_its_flag() {
        let raw = read("--scrub-rate=1 --auth-failure-rate=1 --memory-budget-bytes=1").expect("valid flags");
        let (mut config, _) = Config::on_host(&raw, || None).expect("valid flags");
        let mut extra = ExtraConfig::new(&raw);
        config.scrub_bytes_s = 2;
        config.auth_failures_s = 3;
        config.quota_bytes = 4;
        extra.memory_budget_bytes = 5;

        let options = extra.to_options(&config);
        assert_eq!(options.flags.scrub_bytes_s, 2);
        assert_eq!(options.flags.auth_failures_s, 3);
        assert_eq!(options.flags.quota_bytes, 4);
        assert_eq!(options.flags.memory_budget_bytes, 5);
        assert_eq!(options.own_settings, ["quota-backend-bytes"].into());
    }

    #[test]
    fn a_program_can_change_the_config_of_its_api_state_before_and_after_it_has_served() {
        let (config, _) = Config::on_host(&RawConfig::default(), || None).expect("the defaults are valid");
        let mut api = ApiState::new(config, Log::fallback(), Arc::new(Metrics::new(false)));
        for ops in [7, 8, 7] {
            api.config.max_txn_ops = ops;
            assert_eq!(api.options().max_txn_ops, ops);
            assert!(std::ptr::eq(api.options(), api.options()), "each value is converted once");
        }
    }

    #[test]
    fn an_embedded_member_has_the_defaults_of_the_daemon() {
        let (options, _) =
            DaemonOptions::on_host(&RawConfig::default(), || None).expect("the defaults are valid");
        assert_eq!(MemberOptions::new(options.data_dir.clone(), 0), options.member);
    }
}

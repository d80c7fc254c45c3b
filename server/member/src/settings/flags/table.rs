// SPDX-License-Identifier: Apache-2.0
//! The table of flags: every flag and feature gate of etcd, and its effect here.
//!
//! Owns      names, defaults, config file keys, help lines, and the class of each.
//! Holds     every row of `tests/rules/flags.tsv` has a row here with the same class (`server/tests/flags.rs`).
//! Never     validates one flag against another.
//!
//! A row that ends in `=> field: Type` also declares that field of [`FlagValues`], so code reads the flag as
//! `options.flags.field`. `cairn::config` reads the other flags by name, because it validates or combines them.

use super::row::{
    FeatureGate, Flag, FlagGroup, FlagGroup::*, FlagKind, FlagKind::*, FlagSupport, FlagSupport::*,
};
use super::value::{FlagRangeError, FromText, parse_flag};
use std::path::PathBuf;

/// The default name of a member.
pub const DEFAULT_NAME: &str = "default";
/// The URL that a member advertises to its peers by default.
pub const DEFAULT_PEER_URL: &str = "http://localhost:2380";
/// The URL that a member advertises to clients by default.
pub const DEFAULT_CLIENT_URL: &str = "http://localhost:2379";
/// The gate `LeaseCheckpoint` is on by default. Its row in [`GATES`] has etcd's default.
pub const DEFAULT_LEASE_CHECKPOINTS: bool = true;

/// Finds a flag by its name.
pub fn find(name: &str) -> Option<&'static Flag> {
    FLAGS.iter().find(|flag| flag.name == name)
}

/// Returns the default of a flag that has no field in [`FlagValues`].
pub(crate) fn default_of<T: FromText>(name: &str) -> T {
    let flag = find(name).expect("the table has the flag");
    T::from_text(flag.default).expect("a default has the type of its flag")
}

impl Default for FlagValues {
    fn default() -> FlagValues {
        FlagValues::parse(|_| None).expect("a default has the type of its flag")
    }
}

/// Declares [`FLAGS`] and [`FlagValues`] from one list of rows.
macro_rules! flag_table {
    ($($row:expr $(=> $field:ident: $type:ty)?,)*) => {
        /// Every flag of the daemon.
        pub const FLAGS: &[Flag] = &[$($row),*];

        /// The values of the flags that need no validation beyond their type.
        #[derive(Clone, PartialEq, Eq, Debug)]
        pub struct FlagValues {
            $($(pub $field: $type,)?)*
        }

        impl FlagValues {
            /// Parses the text that `given` returns for the name of each flag, or else the flag's default.
            ///
            /// # Errors
            /// If a value does not fit the type of its field.
            pub fn parse<'a>(given: impl Fn(&str) -> Option<&'a str>) -> Result<FlagValues, FlagRangeError> {
                Ok(FlagValues { $($($field: parse_flag(&$row, &given)?,)?)* })
            }
        }
    };
}

const fn flag(
    name: &'static str,
    group: FlagGroup,
    kind: FlagKind,
    default: &'static str,
    key: &'static str,
    class: FlagSupport,
    help: &'static str,
) -> Flag {
    Flag { name, group, kind, default, key, class, help }
}

const fn gate(name: &'static str, default: bool, stage: &'static str, class: FlagSupport) -> FeatureGate {
    FeatureGate { name, default, stage, class }
}

/// Keys of etcd's config file that have no flag or no effect here, with the reason.
pub const FILE_ONLY: &[(&str, &str)] = &[
    ("discovery-config.client.max-request-bytes", "requests to a discovery service are short"),
    ("discovery-config.client.max-recv-bytes", "answers of a discovery service are read up to 4 MiB"),
    ("discovery-config.client.secure.server-name", "a discovery service is verified by the host of its URL"),
    (
        "discovery-config.client.auth.token",
        "a discovery service is asked for a token: give username and password",
    ),
];

flag_table! {
    flag("name", Member, Text, DEFAULT_NAME, "name", AsEtcd,
        "name of this member; must match its entry in initial-cluster"),
    flag("data-dir", Member, Text, "", "data-dir", AsEtcd,
        "directory holding snapshots, database and, unless wal-dir is set, the WAL"),
    flag("wal-dir", Member, Text, "", "wal-dir", AsEtcd,
        "separate directory for the write-ahead log (WAL)"),
    flag("snapshot-count", Member, Uint, "10000", "snapshot-count", NoEffect("state is checkpointed by bytes and age, and there are no snapshot files"),
        "applied entries between two on-disk raft snapshots (100000 up to 3.5)"),
    flag("snapshot-catchup-entries", Member, Uint, "5000", "snapshot-catchup-entries", Maps("the WAL keeps this many applied entries on disk, and more while a snapshot is being sent; at 5000 or more, a leader also keeps up to 1/16 of the store size for a lagging follower; a single-member cluster keeps none once its WAL exceeds 64 MiB"),
        "raft entries kept in memory after log compaction so that a slow follower can catch up without a snapshot")
        => catch_up_entries: u64,
    flag("heartbeat-interval", Member, Uint, "100", "heartbeat-interval", AsEtcd,
        "leader heartbeat period in milliseconds, also the raft tick; plain milliseconds in YAML as well"),
    flag("election-timeout", Member, Uint, "1000", "election-timeout", AsEtcd,
        "milliseconds without leader before an election; at least 5 heartbeats, at most 50000; plain milliseconds in YAML as well"),
    flag("initial-election-tick-advance", Member, Bool, "true", "initial-election-tick-advance", AsEtcd,
        "skip most of the first election wait at boot")
        => tick_advance: bool,
    flag("pre-vote", Member, Bool, "true", "pre-vote", AsEtcd,
        "raft pre-vote round before a real election"),
    flag("max-wals", Member, Uint, "5", "max-wals", NoEffect("a WAL segment is released as soon as nothing needs it"),
        "WAL segments kept by purging; 0 = all"),
    flag("max-snapshots", Member, Uint, "5", "max-snapshots", NoEffect("there are no snapshot files; --max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8."),
        "snapshot files kept by purging; 0 = all"),
    flag("v2-deprecation", Member, List, "", "v2-deprecation", NoEffect("there is no store of version 2, though write-only-drop-data lets a takeover give up etcd's; --v2-deprecation is deprecated and scheduled for removal in v3.8. The default value is enforced, ignoring user input."),
        "deprecation stage of the v2 store")
        => v2_deprecation: String,
    flag("memory-mlock", Member, Bool, "false", "memory-mlock", AsEtcd,
        "lock process memory (the mapped database above all) into RAM")
        => memory_lock: bool,
    flag("quota-backend-bytes", Member, Int, "0", "quota-backend-bytes", AsEtcd,
        "database size that raises the NOSPACE alarm; a negative value disables the quota")
        => quota_bytes: i64,
    flag("quota-auto-disarm", Member, Bool, "true", "quota-auto-disarm", Own,
        "disarm the NOSPACE alarm once the store is below 90 % of its quota; false requires a manual alarm disarm, as in etcd")
        => quota_auto_disarm: bool,
    flag("backend-batch-interval", Member, Duration, "0s", "backend-batch-interval", NoEffect("writes reach the WAL at once, and the tree file by checkpoints"),
        "longest time before buffered database writes are committed"),
    flag("backend-batch-limit", Member, Int, "0", "backend-batch-limit", NoEffect("writes reach the WAL at once, and the tree file by checkpoints"),
        "most operations before buffered database writes are committed"),
    flag("backend-bbolt-freelist-type", Member, Text, "", "backend-bbolt-freelist-type", NoEffect("the storage engine is not bbolt"),
        "array or map; any other text acts as map"),
    flag("max-txn-ops", Member, Uint, "128", "max-txn-ops", AsEtcd,
        "maximum number of operations in each list of a transaction (compare, success, failure)"),
    flag("max-request-bytes", Member, Uint, "1572864", "max-request-bytes", AsEtcd,
        "maximum size of a request, as an encoded Raft proposal; gRPC accepts 512 KiB more; a value above 10 MiB logs a warning"),
    flag("feature-gates", Member, Gates, "", "feature-gates", AsEtcd,
        "etcd's feature gates, as a list of NAME=BOOL; AllAlpha and AllBeta set all gates of that stage"),
    flag("compress-values", Member, Bool, "true", "compress-values", Own,
        "compress new values in the store, which then has format 2; compressed values stay readable with false"),
    flag("gather-writes", Member, Bool, "true", "gather-writes", Own,
        "batch writes: while earlier entries are being replicated, the leader holds a write until they are committed, for at most 2ms; saves CPU time and disk writes in a cluster of several members")
        => gather_writes: bool,
    flag("take-over-etcd", Member, Bool, "true", "take-over-etcd", Own,
        "convert an etcd data directory in place, as the members switch from etcd to Cairn one at a time; false refuses to start on such a directory")
        => take_over_etcd: bool,
    flag("take-over-without", Member, List, "", "take-over-without", Own,
        "names of the etcd voters that are down, and that a takeover must not wait for; a write that only they have applied is lost")
        => take_over_without: Vec<String>,
    flag("etcd-version", Member, Text, "", "etcd-version", Own,
        "version of the etcd that a takeover replaces, such as 3.5.21; needed only if no running etcd reports it and replaying its WAL depends on it")
        => etcd_version: String,
    flag("members-file", Member, Text, "", "members-file", Own,
        "file that lists the members as NAME=PEER_URL; the cluster adds and removes members to match it, and a member with an empty data directory rejoins under a new ID")
        => members_file: Option<PathBuf>,
    flag("members-statefulset", Member, Text, "", "members-statefulset", Own,
        "Kubernetes StatefulSet whose live replica count decides how many members --members-file has; a surplus member leaves the cluster before its pod stops")
        => members_statefulset: String,
    flag("memory-budget-bytes", Member, Uint, "0", "memory-budget-bytes", Own,
        "memory budget for the requests, responses and watchers of all clients; at least 64MiB; 0 = a quarter of the memory limit, at most 1GiB")
        => memory_budget_bytes: u64,
    flag("scrub-rate", Member, Uint, "10000000", "scrub-rate", Own,
        "read rate of the scrub, in bytes per second; the scrub verifies the store's checksums on disk, with an hour between passes; a corrupt member repairs itself, or raises the CORRUPT alarm if the others have no quorum; 0 = off")
        => scrub_bytes_s: u64,
    flag("bootstrap-defrag-threshold-megabytes", Member, Uint, "0", "bootstrap-defrag-threshold-megabytes", AsEtcd,
        "defragment at boot if that frees at least this many MB; 0 = never")
        => defrag_threshold_mb: u64,
    flag("listen-peer-urls", Listeners, Urls, DEFAULT_PEER_URL, "listen-peer-urls", AsEtcd,
        "addresses bound for member-to-member traffic; host must be an IP or localhost"),
    flag("listen-client-urls", Listeners, Urls, DEFAULT_CLIENT_URL, "listen-client-urls", AsEtcd,
        "addresses bound for clients: gRPC, plus HTTP unless listen-client-http-urls is set; http, https, unix or unixs"),
    flag("listen-client-http-urls", Listeners, Urls, "", "listen-client-http-urls", AsEtcd,
        "addresses for HTTP only (gateway, health, metrics, debug); once set, listen-client-urls speak gRPC only"),
    flag("listen-metrics-urls", Listeners, Urls, "", "listen-metrics-urls", AsEtcd,
        "extra addresses serving only metrics and health paths; https uses the client certificates"),
    flag("max-concurrent-streams", Listeners, Uint32, "4294967295", "max-concurrent-streams", Maps("the default is 32768"),
        "HTTP/2 streams per client connection"),
    flag("grpc-keepalive-min-time", Listeners, Duration, "5s", "grpc-keepalive-min-time", AsEtcd,
        "minimum interval between a client's keepalive pings; a client that pings more often is disconnected"),
    flag("grpc-keepalive-interval", Listeners, Duration, "2h0m0s", "grpc-keepalive-interval", AsEtcd,
        "idle time before the server pings a client; 0 = never"),
    flag("grpc-keepalive-timeout", Listeners, Duration, "20s", "grpc-keepalive-timeout", AsEtcd,
        "time to wait for the response to a ping before closing the connection; 0 disables server pings"),
    flag("socket-reuse-port", Listeners, Bool, "false", "socket-options.reuse-port", AsEtcd,
        "SO_REUSEPORT on listeners")
        => reuse_port: bool,
    flag("socket-reuse-address", Listeners, Bool, "false", "socket-options.reuse-address", NoEffect("listeners always set SO_REUSEADDR"),
        "SO_REUSEADDR on listeners"),
    flag("enable-grpc-gateway", Listeners, Bool, "true", "enable-grpc-gateway", AsEtcd,
        "serve the JSON routes under /v3/")
        => gateway: bool,
    flag("raft-read-timeout", Listeners, Duration, "5s", "", NoEffect("connections of peers are watched by pings"),
        "read timeout on peer connections; raised to 5s if lower; command line and environment only"),
    flag("raft-write-timeout", Listeners, Duration, "5s", "", NoEffect("connections of peers are watched by pings"),
        "write timeout on peer connections; raised to 5s if lower; command line and environment only"),
    flag("rest-prefix", Listeners, Text, "", "rest-prefix", Own,
        "URL path of the REST API, such as /kv, where GET, PUT and DELETE take plain keys and values; empty = off"),
    flag("cors", Listeners, Urls, "*", "cors", Maps("cross-origin requests to the API are allowed only if the flag is set explicitly"),
        "allowed origins as scheme://host:port, or *"),
    flag("host-whitelist", Listeners, List, "*", "host-whitelist", AsEtcd,
        "values of the Host header accepted in HTTP requests without TLS, or *"),
    flag("initial-advertise-peer-urls", Clustering, Urls, DEFAULT_PEER_URL, "initial-advertise-peer-urls", AsEtcd,
        "peer URLs advertised to the other members"),
    flag("advertise-client-urls", Clustering, Urls, DEFAULT_CLIENT_URL, "advertise-client-urls", AsEtcd,
        "client URLs advertised in the member list; mandatory when listen-client-urls is given"),
    flag("initial-cluster", Clustering, Text, "default=http://localhost:2380", "initial-cluster", Part("https URLs of other members need --peer-trusted-ca-file or --peer-auto-tls; the system's CAs are not trusted"),
        "NAME=PEERURL list used for the first boot; default is derived from name and advertised peer URLs"),
    flag("initial-cluster-state", Clustering, Text, "new", "initial-cluster-state", AsEtcd,
        "new or existing; read on first boot only"),
    flag("initial-cluster-token", Clustering, Text, "etcd-cluster", "initial-cluster-token", AsEtcd,
        "mixed into cluster and member ids to keep clusters apart"),
    flag("strict-reconfig-check", Clustering, Bool, "true", "strict-reconfig-check", AsEtcd,
        "refuse membership changes that would endanger the quorum")
        => strict_reconfig: bool,
    flag("discovery-token", Clustering, Text, "", "discovery-config.token", AsEtcd,
        "cluster token for v3 discovery; needs discovery-endpoints"),
    flag("discovery-endpoints", Clustering, List, "", "discovery-config.client.endpoints", Part("https URLs need --discovery-cacert; the system's CAs are not trusted"),
        "etcd endpoints used for v3 discovery; excludes initial-cluster and discovery-srv"),
    flag("discovery-dial-timeout", Clustering, Duration, "2s", "discovery-config.client.dial-timeout", AsEtcd,
        "v3 discovery: connect timeout"),
    flag("discovery-request-timeout", Clustering, Duration, "5s", "discovery-config.client.request-timeout", AsEtcd,
        "v3 discovery: per-request timeout"),
    flag("discovery-keepalive-time", Clustering, Duration, "2s", "discovery-config.client.keepalive-time", AsEtcd,
        "v3 discovery: keepalive ping interval"),
    flag("discovery-keepalive-timeout", Clustering, Duration, "6s", "discovery-config.client.keepalive-timeout", AsEtcd,
        "v3 discovery: keepalive ping timeout"),
    flag("discovery-insecure-transport", Clustering, Bool, "true", "discovery-config.client.secure.insecure-transport", AsEtcd,
        "v3 discovery: connect without TLS"),
    flag("discovery-insecure-skip-tls-verify", Clustering, Bool, "false", "discovery-config.client.secure.insecure-skip-tls-verify", AsEtcd,
        "v3 discovery: accept any server certificate (tests only)"),
    flag("discovery-cert", Clustering, Text, "", "discovery-config.client.secure.cert", AsEtcd,
        "v3 discovery: client certificate file"),
    flag("discovery-key", Clustering, Text, "", "discovery-config.client.secure.key", AsEtcd,
        "v3 discovery: client key file"),
    flag("discovery-cacert", Clustering, Text, "", "discovery-config.client.secure.cacert", AsEtcd,
        "v3 discovery: CA bundle for the server certificate"),
    flag("discovery-user", Clustering, Text, "", "discovery-config.client.auth.username", AsEtcd,
        "v3 discovery: user, or user:password"),
    flag("discovery-password", Clustering, Text, "", "discovery-config.client.auth.password", AsEtcd,
        "v3 discovery: password when not part of discovery-user"),
    flag("discovery-fallback", Clustering, Text, "exit", "", Refused("v2 proxy is deprecated, and --discovery-fallback can't be configured as \"proxy\""),
        "only exit is useful; proxy is accepted by the parser, then refused"),
    flag("discovery-srv", Clustering, Text, "", "discovery-srv", AsEtcd,
        "DNS domain whose SRV records list the initial members"),
    flag("discovery-srv-name", Clustering, Text, "", "discovery-srv-name", AsEtcd,
        "suffix for the SRV service names etcd-server-ssl and etcd-server"),
    flag("discovery-srv-server", Clustering, Text, "", "discovery-srv-server", Own,
        "ADDRESS:PORT of the DNS server to query for the SRV records; default is the system's DNS servers"),
    flag("corrupt-check-time", Clustering, Duration, "0s", "corrupt-check-time", AsEtcd,
        "interval of the corruption check, in which the leader compares the KV hashes of all members; 0 = off"),
    flag("compact-hash-check-time", Clustering, Duration, "1m0s", "compact-hash-check-time", Maps("members' hashes are also compared after each compaction, and in rate-limited slices in each period"),
        "interval of the compaction hash check (gate CompactHashCheck); must be positive"),
    flag("downgrade-check-time", Clustering, Duration, "5s", "downgrade-check-time", AsEtcd,
        "interval of the check for a completed downgrade; 0 = off"),
    flag("leader-priority", Clustering, Int, "0", "leader-priority", Own,
        "priority of this member for leadership; a leader transfers leadership to a healthy voter with a higher priority; may be negative")
        => leader_priority: i64,
    flag("learner-serves-clients", Clustering, Bool, "false", "learner-serves-clients", Own,
        "while this member is a learner, serve watches and linearizable reads, and forward writes")
        => serves_as_learner: bool,
    flag("max-learners", Clustering, Int, "1", "max-learners", AsEtcd,
        "maximum number of learners in the cluster; must be the same on all members"),
    flag("auto-compaction-mode", History, Text, "periodic", "auto-compaction-mode", AsEtcd,
        "periodic (retention is a time) or revision (retention is a count)"),
    flag("auto-compaction-retention", History, Text, "0", "auto-compaction-retention", AsEtcd,
        "how much history to keep; a bare number means hours in periodic mode; 0 = off"),
    flag("compaction-batch-limit", History, Int, "0", "compaction-batch-limit", NoEffect("old revisions are dropped in slices while writes continue"),
        "revisions removed per compaction batch"),
    flag("compaction-sleep-interval", History, Duration, "0s", "compaction-sleep-interval", NoEffect("old revisions are dropped in slices while writes continue"),
        "pause between compaction batches"),
    flag("watch-progress-notify-interval", History, Duration, "0s", "watch-progress-notify-interval", AsEtcd,
        "interval of progress notifications to watchers that request them; at least 100ms"),
    flag("watch-gather-revisions", History, Bool, "true", "watch-gather-revisions", Own,
        "let a busy watch stream batch several revisions into one response, whose header has the newest revision; false behaves as etcd does")
        => gather_revisions: bool,
    flag("cert-file", Security, Text, "", "client-transport-security.cert-file", AsEtcd,
        "server certificate of client listeners"),
    flag("key-file", Security, Text, "", "client-transport-security.key-file", AsEtcd,
        "server key of client listeners"),
    flag("client-cert-file", Security, Text, "", "client-transport-security.client-cert-file", NoEffect("the member never calls its own client port"),
        "certificate the member uses when it calls its own client port with client auth on; default cert-file"),
    flag("client-key-file", Security, Text, "", "client-transport-security.client-key-file", NoEffect("the member never calls its own client port"),
        "key belonging to client-cert-file; default key-file"),
    flag("client-cert-auth", Security, Bool, "false", "client-transport-security.client-cert-auth", Maps("needs a trusted CA file; the system's CAs are not trusted"),
        "require and verify client certificates (mTLS); with auth on the CommonName acts as user name")
        => client_cert_auth: bool,
    flag("client-crl-file", Security, Text, "", "ClientTLSInfo.CRLFile", AsEtcd,
        "certificate revocation list (CRL) for client certificates; default trusted-ca-file with the extension .crl, if that exists; as in etcd, its config file key is the name of the Go struct field"),
    flag("client-cert-allowed-hostname", Security, List, "", "client-transport-security.allowed-hostname", AsEtcd,
        "SAN host names accepted in client certificates"),
    flag("client-cert-allowed-cn", Security, List, "", "client-transport-security.allowed-cn", Own,
        "CommonNames accepted in client certificates; etcd has this option only in the config file"),
    flag("client-skip-client-san-verification", Security, Bool, "false", "client-transport-security.skip-client-san-verification", Own,
        "do not compare the SAN of client certificates with the remote address, a check that applies on listen-metrics-urls; etcd has this option only in the config file")
        => client_skip_address: bool,
    flag("trusted-ca-file", Security, Text, "", "client-transport-security.trusted-ca-file", AsEtcd,
        "CA bundle for client certificates"),
    flag("auto-tls", Security, Bool, "false", "client-transport-security.auto-tls", AsEtcd,
        "client listeners use a self-signed certificate generated at startup"),
    flag("pki-dir", Security, Text, "", "pki-dir", Own,
        "directory with the CA and the certificates that cairn init or cairn join created; the member renews its certificates there, admits new members by join token, and signs user certificates")
        => pki_dir: Option<PathBuf>,
    flag("peer-cert-file", Security, Text, "", "peer-transport-security.cert-file", AsEtcd,
        "certificate for peer traffic"),
    flag("peer-key-file", Security, Text, "", "peer-transport-security.key-file", AsEtcd,
        "key for peer traffic"),
    flag("peer-client-cert-auth", Security, Bool, "false", "peer-transport-security.client-cert-auth", Maps("needs a trusted CA file; the system's CAs are not trusted"),
        "require and verify peer certificates (mTLS)")
        => peer_cert_auth: bool,
    flag("peer-client-cert-file", Security, Text, "", "peer-transport-security.client-cert-file", AsEtcd,
        "certificate for outgoing peer calls; default peer-cert-file"),
    flag("peer-client-key-file", Security, Text, "", "peer-transport-security.client-key-file", AsEtcd,
        "key for outgoing peer calls; default peer-key-file"),
    flag("peer-trusted-ca-file", Security, Text, "", "peer-transport-security.trusted-ca-file", AsEtcd,
        "CA bundle for peer certificates"),
    flag("peer-cert-allowed-cn", Security, List, "", "peer-transport-security.allowed-cn", AsEtcd,
        "CommonNames accepted from peers"),
    flag("peer-cert-allowed-hostname", Security, List, "", "peer-transport-security.allowed-hostname", AsEtcd,
        "SAN host names accepted from peers"),
    flag("peer-allow-client-certs", Security, Bool, "false", "peer-transport-security.allow-client-certs", Own,
        "accept client-only certificates at the peer port, as etcd does; without it, a peer certificate must also allow server authentication, or match peer-cert-allowed-cn or peer-cert-allowed-hostname"),
    flag("peer-auto-tls", Security, Bool, "false", "peer-transport-security.auto-tls", AsEtcd,
        "peer traffic uses a self-signed certificate generated at startup"),
    flag("peer-crl-file", Security, Text, "", "PeerTLSInfo.CRLFile", AsEtcd,
        "certificate revocation list (CRL) for peer certificates; default peer-trusted-ca-file with the extension .crl, if that exists; as in etcd, its config file key is the name of the Go struct field"),
    flag("peer-skip-client-san-verification", Security, Bool, "false", "peer-transport-security.skip-client-san-verification", AsEtcd,
        "do not compare the SAN of peer client certificates with the remote address")
        => peer_skip_address: bool,
    flag("self-signed-cert-validity", Security, Uint, "1", "self-signed-cert-validity", AsEtcd,
        "years of validity for the self-signed certificates"),
    flag("cipher-suites", Security, List, "", "cipher-suites", Maps("suites without forward secrecy or authenticated encryption (AEAD) are ignored with a warning"),
        "TLS 1.2 suites by standard name (the two ChaCha20 suites also without _SHA256), in order of preference; not allowed with tls-min-version TLS1.3"),
    flag("tls-min-version", Security, Text, "TLS1.2", "tls-min-version", AsEtcd,
        "TLS1.2 or TLS1.3"),
    flag("tls-max-version", Security, Text, "", "tls-max-version", AsEtcd,
        "TLS1.2, TLS1.3 or empty for no maximum"),
    flag("auth-token", Security, Text, "simple", "auth-token", AsEtcd,
        "simple, or jwt with options pub-key, priv-key, sign-method, ttl"),
    flag("bcrypt-cost", Security, Uint, "10", "bcrypt-cost", AsEtcd,
        "bcrypt cost for new passwords, 4 to 31; out of range falls back to 10"),
    flag("auth-token-ttl", Security, Uint, "300", "auth-token-ttl", AsEtcd,
        "seconds after its last use until a simple token expires"),
    flag("auth-failure-rate", Security, Uint32, "10", "auth-failure-rate", Own,
        "rate limit for failed logins, per second and client address, after a burst of 50; further logins wait; 0 = no limit")
        => auth_failures_s: u32,
    flag("enable-auth", Security, Bool, "false", "enable-auth", Own,
        "enable authentication at every start, before the first client is served, and refuse to disable it; adds a missing root user, who logs in with a certificate whose CN is root; needs --client-cert-auth; unless this is set to false, a member with --members-statefulset and client certificates enables authentication once, when it bootstraps a cluster")
        => enable_auth: bool,
    flag("auth-revoke-watches", Security, Bool, "true", "auth-revoke-watches", Own,
        "cancel a watch when its user loses the read permission; false behaves as etcd does"),
    flag("enable-pprof", Observing, Bool, "false", "enable-pprof", NoEffect("profiles in Go's format have no counterpart here, and /debug/pprof/ answers 404"),
        "serve /debug/pprof on client HTTP listeners"),
    flag("metrics", Observing, Text, "basic", "metrics", AsEtcd,
        "basic, or extensive (adds gRPC latency histograms and, in 3.8, all Go runtime metrics)"),
    flag("logger", Observing, Text, "zap", "logger", AsEtcd,
        "only zap"),
    flag("log-outputs", Observing, List, "default", "log-outputs", AsEtcd,
        "default, stderr, stdout, systemd/journal or file paths"),
    flag("log-level", Observing, Text, "info", "log-level", AsEtcd,
        "debug, info, warn, error, panic or fatal; debug also opens /debug/pprof, /debug/requests and /debug/events"),
    flag("log-format", Observing, Text, "json", "log-format", AsEtcd,
        "json or console"),
    flag("enable-log-rotation", Observing, Bool, "false", "enable-log-rotation", AsEtcd,
        "rotate the single log file"),
    flag("log-rotation-config-json", Observing, Text, "{\"maxsize\": 100, \"maxage\": 0, \"maxbackups\": 0, \"localtime\": false, \"compress\": false}", "log-rotation-config-json", Maps("unknown keys are refused"),
        "rotation limits: size in MB, age in days, number of backups, local time, compression"),
    flag("warning-apply-duration", Observing, Duration, "100ms", "warning-apply-duration", Maps("the threshold applies to a whole batch of entries, not to each request"),
        "log a warning if applying a request takes longer than this"),
    flag("warning-unary-request-duration", Observing, Duration, "300ms", "warning-unary-request-duration", AsEtcd,
        "log a warning if a unary request takes longer than this"),
    flag("enable-console", Observing, Bool, "false", "enable-console", Own,
        "serve a read-only web console at /console on the client port")
        => console: bool,
    flag("console-masked-prefixes", Observing, List, "", "console-masked-prefixes", Own,
        "key prefixes whose values the console never shows, in addition to /registry/secrets/")
        => console_masked_prefixes: Vec<String>,
    flag("audit-log", Observing, Text, "", "audit-log", Own,
        "file for the audit log: who did what to which key, as JSON lines; empty = off")
        => audit_log: Option<PathBuf>,
    flag("audit-log-level", Observing, Text, "writes", "audit-log-level", Own,
        "what the audit log records: none, deletes, writes or all")
        => audit_level: String,
    flag("audit-log-prefix-levels", Observing, List, "", "audit-log-prefix-levels", Own,
        "audit levels by key prefix, as a list of PREFIX=LEVEL; the longest matching prefix overrides audit-log-level")
        => audit_prefix_levels: Vec<String>,
    flag("audit-log-max-bytes", Observing, Uint, "1000000000", "audit-log-max-bytes", Own,
        "total size of the audit log and its nine rotated files; 0 = never rotate")
        => audit_bytes_max: u64,
    flag("audit-log-blocking", Observing, Bool, "false", "audit-log-blocking", Own,
        "block requests while the audit log cannot be written, instead of dropping records")
        => audit_blocking: bool,
    flag("enable-distributed-tracing", Observing, Bool, "false", "enable-distributed-tracing", Maps("one span for each call, with its stages as attributes"),
        "export OpenTelemetry spans"),
    flag("distributed-tracing-address", Observing, Text, "localhost:4317", "distributed-tracing-address", AsEtcd,
        "OTLP gRPC collector"),
    flag("distributed-tracing-service-name", Observing, Text, "etcd", "distributed-tracing-service-name", AsEtcd,
        "service name put on spans; equal on all members"),
    flag("distributed-tracing-instance-id", Observing, Text, "", "distributed-tracing-instance-id", AsEtcd,
        "instance id put on spans; unique per member"),
    flag("distributed-tracing-sampling-rate", Observing, Int, "0", "distributed-tracing-sampling-rate", AsEtcd,
        "spans to sample per million, in addition to those whose parent span is sampled"),
    flag("force-new-cluster", Other, Bool, "false", "force-new-cluster", Maps("needs an existing data directory, and keeps every entry of its WAL"),
        "restart as a one-member cluster keeping the data; disaster recovery only"),
    flag("unsafe-no-fsync", Other, Bool, "false", "unsafe-no-fsync", Maps("the member warns at startup; a power failure or an OS crash may also corrupt its files"),
        "skip fsync; loses data on a crash")
        => skips_syncs: bool,
    flag("config-file", Other, Text, "", "", Maps("unknown keys are rejected, and the error suggests the closest known key"),
        "YAML or JSON file; when given, every other flag and environment variable is ignored. Durations in it are integer nanoseconds"),
    flag("version", Other, Bool, "false", "", Maps("prints Cairn's own version before the etcd version"),
        "print versions and exit"),
    flag("cluster-active-size", Old, Bool, "", "", Ignored,
        "accepted for old scripts"),
    flag("cluster-remove-delay", Old, Bool, "", "", Ignored,
        "accepted for old scripts"),
    flag("cluster-sync-interval", Old, Bool, "", "", Ignored,
        "accepted for old scripts"),
    flag("config", Old, Bool, "", "", Ignored,
        "accepted for old scripts"),
    flag("force", Old, Bool, "", "", Ignored,
        "accepted for old scripts"),
    flag("max-result-buffer", Old, Bool, "", "", Ignored,
        "accepted for old scripts"),
    flag("max-retry-attempts", Old, Bool, "", "", Ignored,
        "accepted for old scripts"),
    flag("peer-election-timeout", Old, Bool, "", "", Ignored,
        "accepted for old scripts"),
    flag("peer-heartbeat-interval", Old, Bool, "", "", Ignored,
        "accepted for old scripts"),
    flag("retry-interval", Old, Bool, "", "", Ignored,
        "accepted for old scripts"),
    flag("snapshot", Old, Bool, "", "", Ignored,
        "accepted for old scripts"),
    flag("test.coverprofile", Old, Bool, "", "", Ignored,
        "accepted for old scripts"),
    flag("test.outputdir", Old, Bool, "", "", Ignored,
        "accepted for old scripts"),
    flag("v", Old, Bool, "", "", Ignored,
        "accepted for old scripts"),
    flag("vv", Old, Bool, "", "", Ignored,
        "accepted for old scripts"),
}

#[rustfmt::skip]
pub const GATES: &[FeatureGate] = &[
    gate("StopGRPCServiceOnDefrag", false, "alpha", AsEtcd),
    gate("InitialCorruptCheck", false, "alpha", Maps("without it the newest revisions and stores below 256 MiB are compared, and a majority of other data is needed to refuse a start")),
    gate("CompactHashCheck", false, "alpha", Maps("on by default")),
    gate("TxnModeWriteWithSharedBuffer", true, "beta", NoEffect("the storage engine has no such buffer")),
    gate("LeaseCheckpoint", false, "alpha", Maps("on by default")),
    gate("LeaseCheckpointPersist", false, "alpha", NoEffect("checkpoints are always stored")),
    gate("SetMemberLocalAddr", false, "alpha", NoEffect("the system chooses the address from which peers are dialled")),
    gate("FastLeaseKeepAlive", true, "beta", NoEffect("renewals never wait for pending applies")),
    gate("PriorityRequest", false, "alpha", NoEffect("revokes are never refused for load that others made")),
    gate("AllAlpha", false, "alpha", AsEtcd),
    gate("AllBeta", false, "beta", AsEtcd),
];

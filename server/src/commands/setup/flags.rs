// SPDX-License-Identifier: Apache-2.0
//! The command lines of `cairn init`, `join`, `token` and `dev`.
//!
//! A token is not parsed here, because an error would print it.

use cairn_common::syntax::{TimeUnits, parse_time_ns};
use cairn_restore::LossName;
use clap::{Args, Parser, value_parser};
use rustls::pki_types::ServerName;
use std::{path::PathBuf, time::Duration};

pub(crate) const TOKEN_VARIABLE: &str = "CAIRN_JOIN_TOKEN";
pub(crate) const DEV_MEMBER_COMMAND: &str = "dev-member";
pub(crate) const BACKGROUND_MEMBER_COMMAND: &str = "background-member";

#[derive(Parser)]
#[command(name = "cairn", next_line_help = true)]
pub(crate) enum SetupCommand {
    /// Create a cluster on this machine, with TLS and authentication
    Init(Box<InitFlags>),
    /// Add this machine to a cluster that `cairn init` created
    Join(JoinFlags),
    /// Create a join token, and print the command for another machine
    Token(TokenFlags),
    /// Run a temporary local cluster for testing; Ctrl-C removes it
    Dev {
        /// The number of members
        #[arg(long, value_name = "N", default_value = "1", value_parser = value_parser!(u8).range(1..=9))]
        members: u8,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    #[command(name = DEV_MEMBER_COMMAND, hide = true)]
    DevMember {
        parent: i32,
        #[arg(last = true)]
        arguments: Vec<String>,
    },
    #[command(name = BACKGROUND_MEMBER_COMMAND, hide = true)]
    BackgroundMember { dir: PathBuf },
}

#[derive(Args)]
pub(super) struct MachineFlags {
    /// Keep the member's files here, and run it as a background process
    /// [default: the Debian package's service, or else ./cairn-member]
    #[arg(long, verbatim_doc_comment)]
    pub dir: Option<PathBuf>,
    /// How long the printed join token is valid
    #[arg(long, value_name = "TIME", default_value = "15m", value_parser = duration)]
    pub token_ttl: Duration,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

#[derive(Args)]
pub(super) struct MemberFlags {
    /// The member's name [default: the host name]
    #[arg(long, value_parser = name)]
    pub name: Option<String>,
    /// The IP address or host name to advertise to clients and peers
    /// On an existing member, this changes its address
    #[arg(long, value_name = "HOST", value_parser = host, verbatim_doc_comment)]
    pub address: Option<String>,
    /// The client port [default: 2379]
    #[arg(long, value_name = "PORT", value_parser = value_parser!(u16).range(1..))]
    pub client_port: Option<u16>,
    /// The peer port [default: 2380]
    #[arg(long, value_name = "PORT", value_parser = value_parser!(u16).range(1..))]
    pub peer_port: Option<u16>,
    /// Leadership moves to a voter with a higher priority [default: 0]
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub leader_priority: Option<i64>,
    #[command(flatten)]
    pub machine: MachineFlags,
}

#[derive(Args)]
pub(super) struct InitFlags {
    #[command(flatten)]
    pub member: MemberFlags,
    /// Secure the existing member in place, and keep its keys and users
    #[arg(long, conflicts_with = "from")]
    pub keep_data: bool,
    /// Create a clone with its own CA and name, for example for staging
    #[arg(long, requires = "from")]
    pub copy: bool,
    /// Fail unless the members of this machine's old cluster can be stopped
    /// [default: stop them if the source is from that cluster]
    #[arg(long, requires = "from", conflicts_with = "copy", verbatim_doc_comment)]
    pub replace: bool,
    /// How long member certificates are valid [default: 90d]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub certificate_ttl: Option<Duration>,
    #[command(flatten)]
    pub source: SourceFlags,
}

#[derive(Args)]
#[command(next_help_heading = "Restore or migrate")]
pub(super) struct SourceFlags {
    /// Start with data from one of these; add members with `cairn join`:
    /// - a backup: a file, a directory or s3://BUCKET/PREFIX
    /// - the data directories of the surviving members
    /// - a running etcd: http://HOST:2379, or https://
    #[arg(long, value_name = "SOURCE", num_args = 1.., verbatim_doc_comment)]
    pub from: Vec<String>,
    /// Accept these losses, by the names that a refusal has printed
    #[arg(long, value_name = "NAMES", requires = "from", value_delimiter = ',')]
    pub accept_loss: Vec<LossName>,
    /// Backup: the revision or time to restore [default: the newest]
    #[arg(long, value_name = "POINT", requires = "from", allow_hyphen_values = true)]
    pub to: Option<String>,
    /// Backup: the age identity file (private key) that decrypts it
    #[arg(long, value_name = "FILE", requires = "from")]
    identity_file: Option<String>,
    /// Backup: the timeline, if `cairnctl backup list` shows several
    #[arg(long, value_name = "ID", requires = "from")]
    line: Option<String>,
    /// etcd: the CA bundle that verifies its server certificates
    #[arg(long, value_name = "FILE", requires = "from")]
    from_cacert: Option<String>,
    /// etcd: the client certificate for mTLS
    #[arg(long, value_name = "FILE", requires = "from")]
    from_cert: Option<String>,
    /// etcd: the private key of the client certificate
    #[arg(long, value_name = "FILE", requires = "from")]
    from_key: Option<String>,
    /// etcd: a user with the root role; password in ETCDCTL_FROM_PASSWORD
    #[arg(long, value_name = "NAME", requires = "from")]
    from_user: Option<String>,
}

fn with_values<'a>(flags: &[(&'static str, &'a Option<String>)]) -> Vec<(&'static str, &'a str)> {
    flags.iter().filter_map(|(name, value)| Some((*name, value.as_deref()?))).collect()
}

impl SourceFlags {
    /// Returns the flags that `cairnctl restore` takes, with their values.
    pub(crate) fn of_backup(&self) -> Vec<(&'static str, &str)> {
        with_values(&[("to", &self.to), ("identity-file", &self.identity_file), ("line", &self.line)])
    }

    /// Returns the flags that `cairnctl migrate live` takes, with their values.
    pub(super) fn of_etcd(&self) -> Vec<(&'static str, &str)> {
        with_values(&[
            ("from-cacert", &self.from_cacert),
            ("from-cert", &self.from_cert),
            ("from-key", &self.from_key),
            ("from-user", &self.from_user),
        ])
    }
}

#[derive(Args)]
pub(super) struct TokenFlags {
    #[command(flatten)]
    pub machine: MachineFlags,
    /// List the join tokens that this member has created
    #[arg(long, conflicts_with_all = ["revoke", "token_ttl"])]
    pub list: bool,
    /// Revoke a join token. Pass the token, its ID, or `all`
    #[arg(long, value_name = "TOKEN", conflicts_with = "token_ttl")]
    pub revoke: Option<String>,
}

#[derive(Args)]
pub(super) struct JoinFlags {
    /// The member that created the token, as HOST or HOST:PEER_PORT
    #[arg(value_name = "ADDRESS")]
    pub server: String,
    /// The join token. Set CAIRN_JOIN_TOKEN instead to keep it out of `ps`
    #[arg(long)]
    pub token: Option<String>,
    /// Read the join token from this file
    #[arg(long, value_name = "FILE", conflicts_with = "token")]
    pub token_file: Option<PathBuf>,
    /// Stay a learner, which serves clients and does not vote
    #[arg(long)]
    pub learner: bool,
    #[command(flatten)]
    pub member: MemberFlags,
}

fn duration(text: &str) -> Result<Duration, &'static str> {
    let time = parse_time_ns(text, TimeUnits::WithDays)
        .ok()
        .and_then(|ns| ns.try_into().ok())
        .map(Duration::from_nanos);
    time.filter(|time| time.as_secs() > 0).ok_or("write a time of at least a second, such as 30s, 15m or 90d")
}

pub(super) fn name(text: &str) -> Result<String, &'static str> {
    let is_name = !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    is_name.then(|| text.to_owned()).ok_or("a name has letters, digits, `-`, `_` and `.`")
}

pub(super) fn host(text: &str) -> Result<String, &'static str> {
    let host = text.trim_matches(['[', ']']).trim_end_matches('.').to_ascii_lowercase();
    let is_any = host.parse().is_ok_and(|address: std::net::IpAddr| address.is_unspecified());
    let is_host = !is_any && ServerName::try_from(host.as_str()).is_ok();
    is_host.then_some(host).ok_or("write one address or host name of this machine, without a port")
}

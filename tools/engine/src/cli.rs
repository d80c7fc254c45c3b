// SPDX-License-Identifier: Apache-2.0
//! The released arguments of the commands, which other programs can pass to `tasks`.
//!
//! Owns      their names, defaults and help texts. `command_line.rs` has the commands themselves.
//! Holds     no struct here gains a field. A command that needs a new flag gets its own struct in `command_line.rs`.
//! Never     knows the engine: this file is compiled into the build script too.

use std::num::NonZeroU64;
use std::path::PathBuf;

use clap::Args;

#[derive(Args, Debug)]
pub struct ScrubArgs {
    #[command(flatten)]
    pub store: StoreDir,

    /// Read rate limit in bytes per second, such as 10000000 or 10M (10 MiB)
    #[arg(long, value_name = "BYTES", value_parser = bytes)]
    pub rate: Option<u64>,
}

#[derive(Args, Debug)]
pub struct ExportArgs {
    #[command(flatten)]
    pub store: StoreDir,

    #[command(flatten)]
    pub replay: ReplayArgs,

    /// The output file; standard output if omitted or `-`
    pub file: Option<PathBuf>,

    /// The revision to export the keys at
    #[arg(long, value_name = "REVISION", conflicts_with = "history")]
    pub at: Option<i64>,

    /// Export all stored changes
    #[arg(long)]
    pub history: bool,
}

#[derive(Args, Debug)]
pub struct ImportArgs {
    /// The export file; `-` for standard input
    pub file: PathBuf,

    /// The data directory to create; it may exist if it has no member
    pub dir: PathBuf,

    /// The peer URLs that the member will be started with; its ID derives from these and the token
    #[arg(
        long = "initial-advertise-peer-urls",
        value_name = "URLS",
        default_value = "http://localhost:2380"
    )]
    pub peer_urls: String,

    /// The cluster token that the member will be started with
    #[arg(long = "initial-cluster-token", value_name = "TOKEN", default_value = "etcd-cluster")]
    pub cluster_token: String,
}

#[derive(Args, Debug)]
pub struct BenchArgs {
    /// A directory on the disk to benchmark; a temporary directory is created in it
    pub dir: PathBuf,

    /// Number of keys to insert
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub keys: u64,

    /// Value size in bytes
    #[arg(long, value_name = "N", default_value_t = 512, value_parser = clap::value_parser!(u64).range(..=1 << 20))]
    pub value_bytes: u64,

    /// Keys per batch (one fsync each)
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=10_000))]
    pub batch: u64,
}

/// Parses a number of bytes above zero.
fn bytes(text: &str) -> Result<u64, &'static str> {
    let bytes = cairn_common::syntax::parse_size(text).filter(|bytes| *bytes > 0);
    bytes.ok_or("expected a size above zero and below 2^64, such as 4096, 64K, 10MB or 1GiB")
}

/// The store to repair, and the directory for the repaired copy.
#[derive(Args, Debug)]
pub struct SurgeryArgs {
    #[command(flatten)]
    pub place: MemberArgs,

    /// The data directory to create; it may exist if it has no member
    pub to: PathBuf,

    /// Confirm that the reported loss is acceptable
    #[arg(long, required = true)]
    pub i_accept_data_loss: bool,
}

/// Where the files of a member are.
#[derive(Args, Debug)]
pub struct MemberArgs {
    /// The data directory, or the directory that holds engine.db
    pub dir: PathBuf,

    /// The WAL directory, if it is not `wal` next to engine.db
    #[arg(long, value_name = "DIR")]
    pub wal_dir: Option<PathBuf>,
}

/// Adds to the help of a command that only reads that it also takes a backup.
pub(crate) fn or_backup(arg: clap::Arg) -> clap::Arg {
    if arg.get_id() == "dir" {
        arg.help("The data directory, the directory that holds engine.db, or a backup")
    } else {
        arg
    }
}

/// The WAL that a command replays on top of the newest checkpoint.
#[derive(Args, Debug)]
pub struct ReplayArgs {
    /// The WAL directory, if it is not `wal` next to engine.db
    #[arg(long, value_name = "DIR")]
    pub wal_dir: Option<PathBuf>,

    /// Show only the newest checkpoint, without replaying the WAL
    #[arg(long, conflicts_with = "wal_dir")]
    pub without_log: bool,
}

#[derive(Args, Debug)]
pub struct BackupArgs {
    #[command(flatten)]
    pub place: MemberArgs,

    /// The backup file to create
    pub file: PathBuf,
}

#[derive(Args, Clone, Debug)]
pub struct RestoreArgs {
    /// A backup of any kind: a file, an etcd snapshot, a directory, or s3://BUCKET/PREFIX
    pub file: PathBuf,

    /// The data directory to create; it may exist if it has no member
    pub dir: PathBuf,

    /// The directory for the new WAL; it must be empty [default: member/wal in the data directory]
    #[arg(long, value_name = "DIR")]
    pub wal_dir: Option<PathBuf>,

    /// The name of the member to restore, as in --initial-cluster [default: default]
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,

    /// All members of the new cluster, as NAME=URL,NAME=URL [default: only this member]
    #[arg(long, value_name = "MEMBERS")]
    pub initial_cluster: Option<String>,

    /// Cluster token, which gives clusters with the same URLs different IDs [default: etcd-cluster]
    #[arg(long, value_name = "TOKEN")]
    pub initial_cluster_token: Option<String>,

    /// The member's own peer URLs [default: those in --initial-cluster, or http://localhost:2380]
    #[arg(long, value_name = "URLS")]
    pub initial_advertise_peer_urls: Option<String>,

    /// Skip N revisions, so that no new change gets a revision that was used before
    #[arg(long, value_name = "N", requires = "mark_compacted")]
    pub bump_revision: Option<NonZeroU64>,

    /// Mark the new revision as compacted, so that existing watchers detect the restore
    #[arg(long, requires = "bump_revision")]
    pub mark_compacted: bool,

    /// Accept a database file copied from etcd's data directory, which has no integrity hash
    #[arg(long)]
    pub skip_hash_check: bool,
}

#[derive(Args, Debug)]
pub struct CheckArgs {
    #[command(flatten)]
    pub place: MemberArgs,

    /// Also cross-check the trees, and check the two previous checkpoints
    #[arg(long)]
    pub deep: bool,
}

/// Where the store is.
#[derive(Args, Debug)]
pub struct StoreDir {
    /// The data directory, or the directory that holds engine.db
    pub dir: PathBuf,
}

#[derive(Args, Debug)]
pub struct DumpArgs {
    #[command(flatten)]
    pub store: StoreDir,

    #[command(flatten)]
    pub replay: ReplayArgs,

    /// List changes instead of keys
    #[arg(long, conflicts_with_all = ["tree", "at"])]
    pub changes: bool,

    /// Count keys and bytes under each prefix instead of listing them
    #[arg(long)]
    pub tree: bool,

    /// The revision to list keys at
    #[arg(long, value_name = "REVISION")]
    pub at: Option<i64>,

    /// The first revision to list changes of
    #[arg(long, value_name = "REVISION", requires = "changes")]
    pub since: Option<i64>,

    /// Only keys with this prefix
    #[arg(long, default_value = "", hide_default_value = true)]
    pub prefix: String,

    /// Stop after N lines
    #[arg(long, value_name = "N", conflicts_with = "tree")]
    pub limit: Option<u64>,

    /// Print values too
    #[arg(long, conflicts_with = "tree")]
    pub values: bool,

    #[command(flatten)]
    pub levels: GroupingArgs,

    #[command(flatten)]
    pub typed: KeySyntax,
}

/// How keys are grouped.
#[derive(Args, Debug)]
pub struct GroupingArgs {
    /// The separator between the levels of a key
    #[arg(long, value_name = "CHAR", default_value = "/")]
    pub delimiter: char,

    /// How many levels of prefixes to show
    #[arg(long, value_name = "N", default_value_t = 2)]
    pub depth: usize,
}

/// How a key on the command line is read.
#[derive(Args, Debug)]
pub struct KeySyntax {
    /// Read \xNN in keys as a byte and \\ as a backslash, as they are printed
    #[arg(long)]
    pub escaped: bool,
}

#[derive(Args, Debug)]
pub struct GetArgs {
    #[command(flatten)]
    pub store: StoreDir,

    #[command(flatten)]
    pub replay: ReplayArgs,

    /// The key
    pub key: String,

    /// The revision to read at
    #[arg(long, value_name = "REVISION")]
    pub at: Option<i64>,

    /// List all stored changes of the key, the newest first
    #[arg(long, conflicts_with_all = ["at", "raw"])]
    pub history: bool,

    /// Print the value's bytes and nothing else
    #[arg(long, conflicts_with = "json")]
    pub raw: bool,

    #[command(flatten)]
    pub typed: KeySyntax,
}

#[derive(Args, Debug)]
pub struct StatsArgs {
    #[command(flatten)]
    pub store: StoreDir,

    #[command(flatten)]
    pub replay: ReplayArgs,

    /// Only keys with this prefix
    #[arg(long, default_value = "", hide_default_value = true)]
    pub prefix: String,

    /// How many prefixes to list, the largest first
    #[arg(long, value_name = "N", default_value_t = 20)]
    pub top: usize,

    #[command(flatten)]
    pub levels: GroupingArgs,

    #[command(flatten)]
    pub typed: KeySyntax,
}

#[derive(Args, Debug)]
pub struct PagesArgs {
    #[command(flatten)]
    pub store: StoreDir,

    /// Only extents of this tree
    #[arg(long, value_name = "NAME")]
    pub tree: Option<String>,
}

#[derive(Args, Debug)]
pub struct PageArgs {
    #[command(flatten)]
    pub store: StoreDir,

    /// The number of the page
    #[arg(value_name = "N")]
    pub number: u64,

    /// Print a hex dump of the page instead
    #[arg(long, conflicts_with = "json")]
    pub hex: bool,
}

#[derive(Args, Debug)]
pub struct MapArgs {
    #[command(flatten)]
    pub store: StoreDir,

    /// Write an SVG image to this file instead, `-` for standard output
    #[arg(long, value_name = "FILE", conflicts_with = "json")]
    pub svg: Option<PathBuf>,

    /// Cells per row of the map
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u16).range(8..=512))]
    pub width: u16,
}

#[derive(Args, Debug)]
pub struct WalDump {
    #[command(flatten)]
    pub place: MemberArgs,

    /// List only Raft entries from this index on, and no other records
    #[arg(long, value_name = "INDEX")]
    pub from: Option<u64>,

    /// List only Raft entries below this index, and no other records
    #[arg(long, value_name = "INDEX")]
    pub to: Option<u64>,

    /// Print the full payload of each entry
    #[arg(long)]
    pub data: bool,
}

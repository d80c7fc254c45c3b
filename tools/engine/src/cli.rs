// SPDX-License-Identifier: Apache-2.0
//! The command line: every command and flag, with its help.
//!
//! `build.rs` compiles this file too, to make the manual pages and the shell completions, so it must not use the engine.

use std::ffi::OsString;
use std::num::NonZeroU64;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};

const EXIT_CODES: &str = "\
Exit codes:
  0   the files are intact
  1   corruption was found; each case is reported with its file, page and tree
  2   the files are missing, unreadable or in use
  64  the command line is invalid";

/// Inspects, copies and repairs the files of a Cairn member.
///
/// DIR is a data directory, its `member` directory, or the directory that holds
/// `engine.db`. Read-only commands also accept a backup. The member may be running:
/// these commands never block it, follow its newest checkpoint, and do not report
/// its normal writes as corruption.
/// `dump`, `get`, `stats` and `export` show the newest checkpoint and the WAL
/// entries after it. Together they hold every write that the member has
/// acknowledged. These four also read a snapshot file from `snapshot save`, which
/// they unpack in TMPDIR.
#[derive(Parser, Debug)]
#[command(name = "engine", version, after_help = EXIT_CODES, verbatim_doc_comment)]
#[command(subcommand_required = true, arg_required_else_help = true, disable_help_subcommand = true)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub command: Command,

    /// Print JSON; tools/engine/JSON.md describes the fields
    #[arg(long, global = true)]
    pub json: bool,
}

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Summarize a store: format, checkpoints, trees, space usage, WAL
    ///
    /// Reads the file header, the space map and the WAL. To walk the trees, use `check`.
    #[command(verbatim_doc_comment, mut_args = or_backup)]
    Info(MemberArgs),

    /// Check for corruption: all checksums, the trees, space map and WAL
    ///
    /// Walks all trees of the newest checkpoint. Verifies the checksum of every page,
    /// and the trees' key order and bookkeeping (births, weights and counts). Compares
    /// the space map with the pages that the trees use, and the WAL with the
    /// checkpoint. Reports all corruption, not only the first case, and marks it as
    /// harmless if it causes no data loss.
    #[command(verbatim_doc_comment, mut_args = or_backup)]
    Check(CheckArgs),

    /// List keys or changes, or show the keys as a tree
    ///
    /// Lists the live keys, now or at an older revision with --at. The whole listing shows one revision,
    /// even while the member runs.
    /// With --changes it lists every stored change instead, in the order of revisions, except those that
    /// compaction has removed. With --tree it counts the keys under each prefix.
    #[command(verbatim_doc_comment, mut_args = or_backup)]
    Dump(DumpArgs),

    /// Show a key's latest value, an older one, or its stored history
    #[command(verbatim_doc_comment, mut_args = or_backup)]
    Get(GetArgs),

    /// Show space usage by tree and by key prefix
    ///
    /// Walks all trees of the newest checkpoint. Reads every key and every stored change, including those
    /// that are only in the WAL.
    #[command(verbatim_doc_comment, mut_args = or_backup)]
    Stats(StatsArgs),

    /// List every extent (run of pages) that the trees use, in file order
    #[command(mut_args = or_backup)]
    Pages(PagesArgs),

    /// Show one page: its type, its contents, and whether it is in use
    ///
    /// If N is any page of a node or blob, the whole extent is shown. A free page may still hold its old
    /// content.
    #[command(verbatim_doc_comment, mut_args = or_backup)]
    Page(PageArgs),

    /// Draw the file layout: live pages by tree, soon-free and free pages
    ///
    /// Soon-free pages are those that only the two previous checkpoints use.
    #[command(verbatim_doc_comment, mut_args = or_backup)]
    Map(MapArgs),

    /// Dump or verify the write-ahead log (WAL)
    #[command(subcommand)]
    Wal(WalCommand),

    /// Back up a member's newest checkpoint and subsequent WAL to a file
    ///
    /// The member may be running, and is not slowed or blocked. The backup holds every
    /// write that the member acknowledged before the command started. Every page is
    /// verified as it is copied. If the member overwrites pages before they are read,
    /// the command temporarily needs space for a second copy next to FILE.
    #[command(verbatim_doc_comment)]
    Backup(BackupArgs),

    /// Restore a backup or an etcd snapshot to a new data directory
    ///
    /// A member started on it has all keys, revisions, leases and users of the backup. Every page is
    /// checked before the directory is put in place.
    ///
    /// With any of --name, --initial-cluster, --initial-cluster-token and --initial-advertise-peer-urls
    /// it is a member of a new cluster, as with `etcdutl snapshot restore`. Restore each member from the same
    /// backup, with its own --name and the same --initial-cluster:
    ///
    ///   engine restore FILE m1.etcd --name m1 --initial-cluster m1=http://10.0.0.1:2380,m2=... \
    ///     --initial-cluster-token restored-1
    ///
    /// Without these flags, a backup of a single-member cluster keeps its member ID and cluster ID. A backup
    /// from a multi-member cluster becomes a new single-member cluster.
    ///
    /// An etcd 3.4 to 3.7 snapshot (`etcdctl snapshot save`) always becomes a member of a new cluster, with
    /// etcd's keys, revisions, leases, users and roles.
    ///
    /// Changes made after the backup are lost, and new changes would reuse their revisions. For clients that
    /// remember revisions, such as those of Kubernetes, skip more revisions than were used since the backup:
    /// --bump-revision 1000000000.
    #[command(verbatim_doc_comment)]
    Restore(RestoreCommandArgs),

    /// Verify the newest checkpoint on disk, bypassing the page cache
    ///
    /// `check` may read from the OS page cache. `scrub` reads the disk itself, as the
    /// member does in the background with --scrub-rate. It retries a bad read three
    /// times before it reports corruption. It keeps up with a member that is writing,
    /// however long the pass takes.
    #[command(verbatim_doc_comment)]
    Scrub(ScrubArgs),

    /// Write a defragmented copy of a store to another directory
    ///
    /// The member must be stopped. DIR is not modified. A running member shrinks its
    /// file automatically, without a pause, but keeps a quarter of it free. `defrag`
    /// makes it as small as possible, and stores adjacent keys together.
    #[command(verbatim_doc_comment)]
    Defrag(DefragArgs),

    /// Export a store as JSON Lines, which `import` can load
    ///
    /// Writes all keys, now or at an older revision with --at, each with its revisions, version and lease.
    /// With --history it writes all stored changes since the last compaction. The member may be running:
    /// all lines show one revision. The first line has the current users, their password hashes, and the
    /// roles. Members are not exported.
    #[command(verbatim_doc_comment, mut_args = or_backup)]
    Export(ExportArgs),

    /// Create a data directory from an export
    ///
    /// A member started on it forms a new single-member cluster, with the revisions,
    /// versions, leases, users and roles of the export. This works on files, not
    /// through a running server, because a server would assign new revisions.
    #[command(verbatim_doc_comment)]
    Import(ImportArgs),

    /// Benchmark the engine on a disk: durable inserts, point reads, a scan
    ///
    /// The "floor" is the raw disk baseline: the same bytes in the same batches,
    /// checksummed, appended and fsynced. Results vary if other processes use the disk.
    #[command(verbatim_doc_comment)]
    Bench(BenchArgs),

    /// Repair a copy of a corrupt store, and report any data loss
    ///
    /// The member must be stopped. DIR is not modified: the command creates a copy in
    /// TO, and repairs and checks it so that a member can start on it. If you have a
    /// backup or another member, use that instead.
    #[command(subcommand, verbatim_doc_comment)]
    Surgery(SurgeryCommand),
}

#[derive(Subcommand, Debug)]
pub(crate) enum SurgeryCommand {
    /// Roll back to the previous checkpoint
    ///
    /// Use this if pages written by the newest checkpoint are corrupt. The member
    /// replays the WAL from the previous checkpoint. Nothing is lost if the WAL begins
    /// there and reaches the newest checkpoint; the command checks both. You can roll
    /// back at most two checkpoints.
    #[command(verbatim_doc_comment)]
    PreviousSlot(SurgeryArgs),

    /// Rebuild the space map from a walk over all trees
    ///
    /// Use this if the space map is inconsistent with the trees. (An unreadable map is
    /// rebuilt at the next start.) All trees must be intact. Nothing is lost.
    #[command(verbatim_doc_comment)]
    RebuildSpaceMap(SurgeryArgs),

    /// Truncate the WAL where it becomes unreadable
    ///
    /// Use this if a member refuses to start on its WAL. Keeps the entries after the
    /// newest checkpoint up to the first missing one. All later entries are lost,
    /// acknowledged or not. If the whole WAL is missing, the command starts a new one
    /// at the checkpoint.
    #[command(verbatim_doc_comment)]
    CutWal(SurgeryArgs),

    /// Copy all readable data to a new store, and list what is lost
    ///
    /// Use this if a store or its WAL is corrupt. Keeps the newest readable value of
    /// each key, and no history. The result is a single-member cluster with new IDs and
    /// a revision that is higher by a billion. If a lost record may have restricted
    /// access, only a newly created administrator has any permissions. The exit code is
    /// 1 if anything but history is lost. If other members survive, run
    /// `cairnctl recover` on all of them first.
    ///
    /// Salvaging an embedded Database produces a Database.
    #[command(verbatim_doc_comment)]
    Salvage(SalvageArgs),
}

#[derive(Args, Debug)]
pub(crate) struct SalvageArgs {
    #[command(flatten)]
    pub surgery: SurgeryArgs,

    /// The name of the new member [default: that of the old one]
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,

    /// The peer URLs of the new member [default: those of the old one]
    #[arg(long, value_name = "URLS")]
    pub initial_advertise_peer_urls: Option<String>,
}

#[derive(Subcommand, Debug)]
pub(crate) enum WalCommand {
    /// List the records of the WAL
    ///
    /// Lists every record of every batch, oldest first, including records that a later one replaced. If
    /// the WAL is corrupt, lists the records before the corruption.
    #[command(verbatim_doc_comment, mut_args = or_backup)]
    Dump(WalDumpArgs),

    /// Verify the WAL, and its consistency with the store
    ///
    /// DIR may also be a WAL directory without a store.
    #[command(verbatim_doc_comment, mut_args = or_backup)]
    Verify(MemberArgs),
}

#[derive(Args, Debug)]
pub(crate) struct WalDumpArgs {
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

    /// Decode the entries as requests; =Put,DeleteRange lists only those types
    #[arg(long, value_name = "KIND", num_args = 0..=1, require_equals = true, value_delimiter = ',')]
    pub requests: Option<Vec<String>>,

    /// List only requests for keys with this prefix
    #[arg(long, requires = "requests")]
    pub prefix: Option<OsString>,
}

#[derive(Args, Debug)]
pub(crate) struct DefragArgs {
    #[command(flatten)]
    pub place: MemberArgs,

    /// The data directory to create; it may exist if it has no member
    pub to: PathBuf,

    /// File format: 1 is uncompressed; 2 compresses values; 3, for a `Database`, also has small values in the index
    /// [default: same as DIR]
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..=3))]
    pub format: Option<u32>,
}

#[derive(Args, Debug)]
pub(crate) struct ScrubArgs {
    #[command(flatten)]
    pub store: StoreDir,

    /// Read rate limit in bytes per second, such as 10000000 or 10M (10 MiB)
    #[arg(long, value_name = "BYTES", value_parser = bytes)]
    pub rate: Option<u64>,
}

#[derive(Args, Debug)]
pub(crate) struct ExportArgs {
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
pub(crate) struct ImportArgs {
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

    /// The token from which the member ID and the cluster ID derive [default: random]
    #[arg(long = "initial-cluster-token", value_name = "TOKEN")]
    pub cluster_token: Option<String>,

    /// Accept these losses, by the names that a refusal has printed
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub accept_loss: Vec<String>,
}

#[derive(Args, Debug)]
pub(crate) struct BenchArgs {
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
pub(crate) struct SurgeryArgs {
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
fn or_backup(arg: clap::Arg) -> clap::Arg {
    if arg.get_id() == "dir" {
        arg.help("The data directory, the directory that holds engine.db, or a backup")
    } else {
        arg
    }
}

/// The WAL that a command replays on top of the newest checkpoint.
#[derive(Args, Debug)]
pub(crate) struct ReplayArgs {
    /// The WAL directory, if it is not `wal` next to engine.db
    #[arg(long, value_name = "DIR")]
    pub wal_dir: Option<PathBuf>,

    /// Show only the newest checkpoint, without replaying the WAL
    #[arg(long, conflicts_with = "wal_dir")]
    pub without_log: bool,
}

#[derive(Args, Debug)]
pub(crate) struct BackupArgs {
    #[command(flatten)]
    pub place: MemberArgs,

    /// The backup file to create
    pub file: PathBuf,
}

#[derive(Args, Debug)]
pub(crate) struct RestoreCommandArgs {
    #[command(flatten)]
    pub member: RestoreArgs,

    /// Mark the new revision as compacted; --bump-revision implies this
    #[arg(long = "mark-compacted", requires = "bump_revision")]
    _mark_compacted: bool,

    /// Accept these losses, by the names that a refusal has printed
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub accept_loss: Vec<String>,
}

#[derive(Args, Clone, Default, Debug)]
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

    /// A token that no earlier restore has had; required for several members [default: random]
    #[arg(long, value_name = "TOKEN")]
    pub initial_cluster_token: Option<String>,

    /// The member's own peer URLs [default: those in --initial-cluster, or http://localhost:2380]
    #[arg(long, value_name = "URLS")]
    pub initial_advertise_peer_urls: Option<String>,

    /// Skip and compact N revisions, so that no new change gets a revision that was used before
    #[arg(long, value_name = "N")]
    pub bump_revision: Option<NonZeroU64>,

    /// Accept a database file copied from etcd's data directory, which has no integrity hash
    #[arg(long)]
    pub skip_hash_check: bool,
}

#[derive(Args, Debug)]
pub(crate) struct CheckArgs {
    #[command(flatten)]
    pub place: MemberArgs,

    /// Also cross-check the trees, and check the two previous checkpoints
    #[arg(long)]
    pub deep: bool,
}

/// Where the store is.
#[derive(Args, Debug)]
pub(crate) struct StoreDir {
    /// The data directory, or the directory that holds engine.db
    pub dir: PathBuf,
}

#[derive(Args, Debug)]
pub(crate) struct DumpArgs {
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
pub(crate) struct GroupingArgs {
    /// The separator between the levels of a key
    #[arg(long, value_name = "CHAR", default_value = "/")]
    pub delimiter: char,

    /// How many levels of prefixes to show
    #[arg(long, value_name = "N", default_value_t = 2)]
    pub depth: usize,
}

/// How a key on the command line is read.
#[derive(Args, Debug)]
pub(crate) struct KeySyntax {
    /// Read \xNN in keys as a byte and \\ as a backslash, as they are printed
    #[arg(long)]
    pub escaped: bool,
}

#[derive(Args, Debug)]
pub(crate) struct GetArgs {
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
pub(crate) struct StatsArgs {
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
pub(crate) struct PagesArgs {
    #[command(flatten)]
    pub store: StoreDir,

    /// Only extents of this tree
    #[arg(long, value_name = "NAME")]
    pub tree: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct PageArgs {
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
pub(crate) struct MapArgs {
    #[command(flatten)]
    pub store: StoreDir,

    /// Write an SVG image to this file instead, `-` for standard output
    #[arg(long, value_name = "FILE", conflicts_with = "json")]
    pub svg: Option<PathBuf>,

    /// Cells per row of the map
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u16).range(8..=512))]
    pub width: u16,
}

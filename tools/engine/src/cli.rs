// SPDX-License-Identifier: Apache-2.0
//! The command line: every command, every flag, and what their help says.
//!
//! Owns      names, defaults and help texts. `build.rs` makes the manual pages and the shell completions from them.
//! Never     knows the engine: this file is compiled into the build script too.

use std::num::NonZeroU64;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};

#[rustfmt::skip]
#[path = "compat/cli.rs"]
mod compat;
#[doc(hidden)]
pub use compat::*;

const EXIT_CODES: &str = "\
Exit status:
  0   the files are sound
  1   damage was found; each is named with file, page and tree
  2   the files are missing, unreadable or in use
  64  the command line is wrong";

/// Looks at the files of a Cairn member, copies and repairs them.
///
/// DIR is a data directory, its `member` directory, or the directory that holds `engine.db`. Commands
/// that only look accept a backup too. The member may be running: these commands never block it,
/// follow its newest checkpoint, and do not report its normal writes as damage.
/// `dump`, `get`, `stats` and `export` show the newest checkpoint and the log that follows it. Together
/// they hold everything that the member has acknowledged.
#[derive(Parser, Debug)]
#[command(name = "engine", version, after_help = EXIT_CODES, verbatim_doc_comment)]
#[command(subcommand_required = true, arg_required_else_help = true, disable_help_subcommand = true)]
pub struct Cli {
    #[command(subcommand)]
    pub command: Command,

    /// Print JSON; tools/engine/JSON.md says what each field is
    #[arg(long, global = true)]
    pub json: bool,
}

#[derive(Subcommand, Debug)]
pub enum Command {
    /// Say what a store is: format, checkpoints, trees, space, log
    ///
    /// Reads the head of the file, the space map and the log. To walk the trees, use `check`.
    #[command(verbatim_doc_comment, mut_args = or_backup)]
    Info(MemberArgs),

    /// Check everything: every checksum, the trees, the space map, the log
    ///
    /// Walks all trees of the newest checkpoint. Checks the checksum of every page, and the order, births,
    /// weights and counts in the trees. Compares the space map with the pages that the trees use, and the
    /// log with the checkpoint. Reports all damage, not only the first.
    #[command(verbatim_doc_comment, mut_args = or_backup)]
    Check(CheckArgs),

    /// List keys or changes, or draw the keys as a tree
    ///
    /// Lists the live keys, now or at an older revision with --at. The whole listing shows one revision,
    /// even while the member runs.
    /// With --changes it lists every stored change instead, in the order of revisions, except those that
    /// compaction has removed. With --tree it counts the keys under each prefix.
    #[command(verbatim_doc_comment, mut_args = or_backup)]
    Dump(DumpArgs),

    /// Show one key: its newest value, an older one, or all stored ones
    #[command(verbatim_doc_comment, mut_args = or_backup)]
    Get(GetArgs),

    /// Show what uses the space: by tree, and by the prefixes of keys
    ///
    /// Walks all trees of the newest checkpoint. Reads every key and every stored change, also those that
    /// are only in the log.
    #[command(verbatim_doc_comment, mut_args = or_backup)]
    Stats(StatsArgs),

    /// List every extent that the trees use, in the order of the file
    #[command(mut_args = or_backup)]
    Pages(PagesArgs),

    /// Show one page: what it is for, what it holds, whether it is in use
    ///
    /// If N is any page of a node or blob, the whole extent is shown. A free page may still hold its old
    /// content.
    #[command(verbatim_doc_comment, mut_args = or_backup)]
    Page(PageArgs),

    /// Draw the file: live pages by tree, pages that will be free soon, free pages
    ///
    /// Pages that will be free soon are used only by the two previous checkpoints.
    #[command(verbatim_doc_comment, mut_args = or_backup)]
    Map(MapArgs),

    /// Show the log: its records, or whether it is whole
    #[command(subcommand)]
    Wal(WalCommand),

    /// Copy a member to a file: its newest checkpoint, and the log that follows it
    ///
    /// The member may run, and is not slowed or blocked. The backup holds everything that the member
    /// acknowledged before the command began. Every page is checked on the way. If the member writes over
    /// pages before they are read, the command needs space for a second copy beside FILE while it runs.
    #[command(verbatim_doc_comment)]
    Backup(BackupArgs),

    /// Make a data directory from a backup, or from a snapshot of etcd
    ///
    /// A member started on it has all keys, revisions, leases and users of the backup. Every page is
    /// checked before the directory is put in place.
    ///
    /// With any of --name, --initial-cluster, --initial-cluster-token and --initial-advertise-peer-urls
    /// it is a member of a new cluster, as with `etcdutl snapshot restore`. Make each member from the same
    /// backup, with its own --name and the same --initial-cluster:
    ///
    ///   engine restore FILE m1.etcd --name m1 --initial-cluster m1=http://10.0.0.1:2380,m2=...
    ///
    /// Without these flags, a backup of a single member gives that member again, with its id and its
    /// cluster's id. A backup of one member of several gives a new cluster of one member.
    ///
    /// A snapshot of etcd 3.4 to 3.7 (`etcdctl snapshot save`) always gives a member of a new cluster, with
    /// etcd's keys, revisions, leases, users and roles.
    ///
    /// Changes made after the backup are lost, and new changes would reuse their revisions. For clients that
    /// remember revisions, such as those of Kubernetes, skip more revisions than were used since the backup:
    /// --bump-revision 1000000000 --mark-compacted.
    #[command(verbatim_doc_comment)]
    Restore(RestoreArgs),

    /// Read from the disk everything that the newest checkpoint needs
    ///
    /// `check` may read from the system's cache. `scrub` reads the disk itself, as the member does in the
    /// background with --scrub-rate. It reads a bad place three more times before it reports damage. It
    /// keeps up with a member that writes, however long the pass takes.
    #[command(verbatim_doc_comment)]
    Scrub(ScrubArgs),

    /// Copy a store into another directory, as small as possible
    ///
    /// The member must not run, and DIR stays as it is. A running member shrinks its file on its own,
    /// without a pause, but keeps a quarter of it free. `defrag` also puts neighbouring keys together.
    #[command(verbatim_doc_comment, arg = defrag_format_flag())]
    Defrag(DefragArgs),

    /// Write a store as lines of JSON, from which `import` makes another
    ///
    /// Writes all keys, now or at an older revision with --at, each with its revisions, version and lease.
    /// With --history it writes all stored changes since the last compaction. The member may run: all lines
    /// show one revision. The first line has the present users, with the hashes of their passwords, and the
    /// roles. Members are not exported.
    #[command(verbatim_doc_comment, mut_args = or_backup)]
    Export(ExportArgs),

    /// Make a data directory from an export
    ///
    /// A member started on it is a new cluster of one, with the revisions, versions, leases, users and roles
    /// of the export. This works on files, not through a running server, because a server would assign new
    /// revisions.
    #[command(verbatim_doc_comment)]
    Import(ImportArgs),

    /// Measure the engine on a disk: durable inserts, point reads, a scan
    ///
    /// The floor is what the disk itself can do: the same bytes in the same batches, appended, summed and
    /// synced. Figures vary if other programs use the disk.
    #[command(verbatim_doc_comment)]
    Bench(BenchArgs),

    /// Repair a copy of a damaged store, and say what is lost
    ///
    /// The member must not run. DIR stays as it is: the command makes a copy in TO, repairs and checks it,
    /// and a member can start on it. If you have a backup or another member, use that instead.
    #[command(subcommand, verbatim_doc_comment)]
    Surgery(SurgeryCommand),
}

#[derive(Subcommand, Debug)]
pub enum SurgeryCommand {
    /// Go back to the previous checkpoint
    ///
    /// For damage in pages that the newest checkpoint wrote. The member applies the log again from the
    /// previous checkpoint. Nothing is lost if the log begins there and reaches the newest checkpoint; the
    /// command checks both. You can go back at most two checkpoints.
    #[command(verbatim_doc_comment)]
    PreviousSlot(SurgeryArgs),

    /// Rebuild the space map from a walk over all trees
    ///
    /// For a map that disagrees with the trees. (If the map cannot be read, the next start rebuilds it.) All
    /// trees must be whole. Nothing is lost.
    #[command(verbatim_doc_comment)]
    RebuildSpaceMap(SurgeryArgs),

    /// Cut the log where it cannot be read
    ///
    /// For a log that a member refuses. Keeps the entries after the newest checkpoint up to the first missing
    /// one. All later entries are lost, acknowledged or not. If the whole log is missing, the command begins
    /// a new one at the checkpoint.
    #[command(verbatim_doc_comment)]
    CutWal(SurgeryArgs),
}

#[derive(Args, Debug)]
pub struct ScrubArgs {
    #[command(flatten)]
    pub store: StoreDir,

    /// Read at most this many bytes a second, as 10000000 or with a suffix: 10M is ten MiB
    #[arg(long, value_name = "BYTES", value_parser = bytes)]
    pub rate: Option<u64>,
}

#[derive(Args, Debug)]
pub struct DefragArgs {
    #[command(flatten)]
    pub place: MemberArgs,

    /// The data directory to make; it may exist if it has no member
    pub to: PathBuf,
}

/// Declares `defrag --format`. [`DefragArgs`] is released, so it takes no field for this flag.
fn defrag_format_flag() -> clap::Arg {
    clap::Arg::new("format")
        .long("format")
        .value_name("NUMBER")
        .value_parser(clap::value_parser!(u32).range(1..=2))
        .help("1 writes all values plain, for older builds; 2 compresses them [default: as DIR has it]")
}

pub(crate) fn defrag_format(matches: &clap::ArgMatches) -> Option<u32> {
    matches.subcommand_matches("defrag")?.get_one("format").copied()
}

#[derive(Args, Debug)]
pub struct ExportArgs {
    #[command(flatten)]
    pub store: StoreDir,

    #[command(flatten)]
    pub replay: ReplayArgs,

    /// The file to make; without it, or with `-`, standard output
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
    /// The export; `-` for standard input
    pub file: PathBuf,

    /// The data directory to make; it may exist if it has no member
    pub dir: PathBuf,

    /// The value that the member will be started with; its id is made of this and the token
    #[arg(
        long = "initial-advertise-peer-urls",
        value_name = "URLS",
        default_value = "http://localhost:2380"
    )]
    pub peer_urls: String,

    /// The value that the member will be started with
    #[arg(long = "initial-cluster-token", value_name = "TOKEN", default_value = "etcd-cluster")]
    pub cluster_token: String,
}

#[derive(Args, Debug)]
pub struct BenchArgs {
    /// A directory on the disk to measure; a scratch directory is made in it, and removed
    pub dir: PathBuf,

    /// Keys to insert
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub keys: u64,

    /// Bytes of a value
    #[arg(long, value_name = "N", default_value_t = 512, value_parser = clap::value_parser!(u64).range(..=1 << 20))]
    pub value_bytes: u64,

    /// Keys that become durable together
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=10_000))]
    pub batch: u64,
}

/// Parses a number of bytes above zero.
fn bytes(text: &str) -> Result<u64, &'static str> {
    let bytes = cairn_syntax::parse_size(text).filter(|bytes| *bytes > 0);
    bytes.ok_or("expected a size above zero and below 2^64, such as 4096, 64K, 10MB or 1GiB")
}

/// The store to repair, and the directory for the repaired copy.
#[derive(Args, Debug)]
pub struct SurgeryArgs {
    #[command(flatten)]
    pub place: MemberArgs,

    /// The data directory to make; it may exist if it has no member
    pub to: PathBuf,

    /// Confirm that the reported loss is acceptable
    #[arg(long, required = true)]
    pub i_accept_data_loss: bool,
}

#[derive(Subcommand, Debug)]
pub enum WalCommand {
    /// List the records of the log
    ///
    /// Lists every record of every batch, oldest first, also records that a later one replaced. If the log
    /// is damaged, lists the records before the damage.
    #[command(verbatim_doc_comment, mut_args = or_backup)]
    Dump(WalDump),

    /// Check the log alone, and against the store it belongs to
    ///
    /// DIR may also be the directory of a log alone.
    #[command(verbatim_doc_comment, mut_args = or_backup)]
    Verify(MemberArgs),
}

/// Where the files of a member are.
#[derive(Args, Debug)]
pub struct MemberArgs {
    /// The data directory, or the directory that holds engine.db
    pub dir: PathBuf,

    /// Where the log is, if it is not in the `wal` directory next to engine.db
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

/// The log that a command applies on top of the newest checkpoint.
#[derive(Args, Debug)]
pub struct ReplayArgs {
    /// Where the log is, if it is not in the `wal` directory next to engine.db
    #[arg(long, value_name = "DIR")]
    pub wal_dir: Option<PathBuf>,

    /// Show the newest checkpoint alone, without the log that follows it
    #[arg(long, conflicts_with = "wal_dir")]
    pub without_log: bool,
}

#[derive(Args, Debug)]
pub struct BackupArgs {
    #[command(flatten)]
    pub place: MemberArgs,

    /// The file to make
    pub file: PathBuf,
}

#[derive(Args, Clone, Debug)]
pub struct RestoreArgs {
    /// A backup of any kind: a file, a snapshot of etcd, a folder, or s3://BUCKET/PREFIX
    pub file: PathBuf,

    /// The data directory to make; it may exist if it has no member
    pub dir: PathBuf,

    /// The directory for the new log; it must be empty [default: member/wal in the data directory]
    #[arg(long, value_name = "DIR")]
    pub wal_dir: Option<PathBuf>,

    /// The member to make, by its name in --initial-cluster [default: default]
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,

    /// All members of the new cluster, as NAME=URL,NAME=URL [default: only the member to make]
    #[arg(long, value_name = "MEMBERS")]
    pub initial_cluster: Option<String>,

    /// Part of all ids, so that another cluster with the same URLs has other ids [default: etcd-cluster]
    #[arg(long, value_name = "TOKEN")]
    pub initial_cluster_token: Option<String>,

    /// The member's own peer URLs [default: those in --initial-cluster, or http://localhost:2380]
    #[arg(long, value_name = "URLS")]
    pub initial_advertise_peer_urls: Option<String>,

    /// Skip N revisions, so that no new change gets a revision that was used before
    #[arg(long, value_name = "N", requires = "mark_compacted")]
    pub bump_revision: Option<NonZeroU64>,

    /// Compact up to the new revision, so that watchers from before the restore learn of it
    #[arg(long, requires = "bump_revision")]
    pub mark_compacted: bool,

    /// Take a copy of etcd's database, which has no checksum
    #[arg(long)]
    pub skip_hash_check: bool,
}

#[derive(Args, Debug)]
pub struct CheckArgs {
    #[command(flatten)]
    pub place: MemberArgs,

    /// Also compare the trees with each other, and check the two previous checkpoints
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

    /// Only keys that begin with this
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
    /// The character that ends a level of a key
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

    /// Only keys that begin with this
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

    /// Print the bytes of the page instead
    #[arg(long, conflicts_with = "json")]
    pub hex: bool,
}

#[derive(Args, Debug)]
pub struct MapArgs {
    #[command(flatten)]
    pub store: StoreDir,

    /// Write a picture to this file instead, `-` for standard output
    #[arg(long, value_name = "FILE", conflicts_with = "json")]
    pub svg: Option<PathBuf>,

    /// Cells in a line
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u16).range(8..=512))]
    pub width: u16,
}

#[derive(Args, Debug)]
pub struct WalDump {
    #[command(flatten)]
    pub place: MemberArgs,

    /// Leave out entries with a smaller index, and all other records
    #[arg(long, value_name = "INDEX")]
    pub from: Option<u64>,

    /// Leave out entries with this index or a larger one, and all other records
    #[arg(long, value_name = "INDEX")]
    pub to: Option<u64>,

    /// Print the whole data of entries
    #[arg(long)]
    pub data: bool,
}

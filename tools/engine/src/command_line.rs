// SPDX-License-Identifier: Apache-2.0
//! The command line: every command, and what its help says.
//!
//! Owns      the tree of commands. `build.rs` makes the manual pages and the shell completions from it.
//! Holds     these types are private to the tool, so they may gain commands and flags in any release.
//! Never     knows the engine: this file is compiled into the build script too.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};

use crate::cli::{
    BackupArgs, BenchArgs, CheckArgs, DumpArgs, ExportArgs, GetArgs, ImportArgs, MapArgs, MemberArgs,
    PageArgs, PagesArgs, RestoreArgs, ScrubArgs, StatsArgs, SurgeryArgs, WalDump, or_backup,
};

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
/// they hold everything that the member has acknowledged. These four also read the file of
/// `snapshot save`, which they unpack in TMPDIR.
#[derive(Parser, Debug)]
#[command(name = "engine", version, after_help = EXIT_CODES, verbatim_doc_comment)]
#[command(subcommand_required = true, arg_required_else_help = true, disable_help_subcommand = true)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub command: Command,

    /// Print JSON; tools/engine/JSON.md says what each field is
    #[arg(long, global = true)]
    pub json: bool,
}

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Say what a store is: format, checkpoints, trees, space, log
    ///
    /// Reads the head of the file, the space map and the log. To walk the trees, use `check`.
    #[command(verbatim_doc_comment, mut_args = or_backup)]
    Info(MemberArgs),

    /// Check everything: every checksum, the trees, the space map, the log
    ///
    /// Walks all trees of the newest checkpoint. Checks the checksum of every page, and the order, births,
    /// weights and counts in the trees. Compares the space map with the pages that the trees use, and the
    /// log with the checkpoint. Reports all damage, not only the first, and marks as harmless what costs
    /// no data.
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
    #[command(verbatim_doc_comment)]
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
pub(crate) enum SurgeryCommand {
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

    /// Copy all that can be read into a new store, and list what is lost
    ///
    /// For damage to a store or its log. Keeps the newest readable value of each key, and no history. The
    /// result is a cluster of one member, with new ids and a revision that is higher by a billion. If a lost
    /// record may have restricted access, only a new administrator has any. The exit status is 1 if anything
    /// but history is lost. If other members are left, run `cairnctl recover` on all of them first.
    ///
    /// The result for an embedded Database is a Database again.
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

    /// Its peer URLs [default: those of the old one]
    #[arg(long, value_name = "URLS")]
    pub initial_advertise_peer_urls: Option<String>,
}

#[derive(Subcommand, Debug)]
pub(crate) enum WalCommand {
    /// List the records of the log
    ///
    /// Lists every record of every batch, oldest first, also records that a later one replaced. If the log
    /// is damaged, lists the records before the damage.
    #[command(verbatim_doc_comment, mut_args = or_backup)]
    Dump(WalDumpArgs),

    /// Check the log alone, and against the store it belongs to
    ///
    /// DIR may also be the directory of a log alone.
    #[command(verbatim_doc_comment, mut_args = or_backup)]
    Verify(MemberArgs),
}

#[derive(Args, Debug)]
pub(crate) struct WalDumpArgs {
    #[command(flatten)]
    pub records: WalDump,

    /// Decode the entries as requests; with =Put,DeleteRange list only such kinds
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

    /// The data directory to make; it may exist if it has no member
    pub to: PathBuf,

    /// 1 writes all values plain, for older builds; 2 compresses them [default: as DIR has it]
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..=2))]
    pub format: Option<u32>,
}

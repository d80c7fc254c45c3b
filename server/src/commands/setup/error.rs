// SPDX-License-Identifier: Apache-2.0
//! Why `cairn init`, `join`, `token` or `dev` fails.
//!
//! Each text names the cause and the next step, and none includes a token.

use crate::enrollment::join::JoinError;
use cairn_host::security::{pki::token::MistypedToken, tls::load::TlsError};
use cairn_restore::Refusal;
use std::{fmt::Display, io, path::PathBuf};

const CONTINUES: &str = "Remove the cause, and run the same command again. It continues from here.";

#[derive(Debug, thiserror::Error)]
pub(super) enum SetupError {
    #[error("cannot {what}: {source}")]
    Io { what: String, source: io::Error },
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("{}: {reason}", file.display())]
    Config { file: PathBuf, reason: String },
    #[error("the service of the Debian package needs root: use sudo, or run a member of your own with --dir")]
    NeedsRoot,
    #[error("another `cairn init` or `cairn join` works on this member: wait for it")]
    Busy,
    #[error("{0}: name the address at which other machines reach this one with --address")]
    Address(String),
    #[error("this machine has no usable name: give --name")]
    NoName,
    #[error("this member is set up as {0}, and keeps that name: leave out --name")]
    OtherName(String),
    #[error(
        "cannot move to {url}: {error}. Nothing was changed: give an address and free ports of this machine"
    )]
    CannotMove { url: String, error: io::Error },
    #[error("this member is set up already, so --{flag} would change nothing: leave it out, or edit {}", file.display())]
    TooLate { flag: &'static str, file: PathBuf },
    #[error("this member was not set up by `cairn init` or `cairn join`: run one of them, or name its --dir")]
    NotSetUp,
    #[error("{} belongs to a cluster that this machine has joined: run `cairn join` again. If that cluster is lost, give --from", .0.display())]
    HasJoined(PathBuf),
    #[error(
        "{} has the authority of another cluster. Nothing was changed.\n\
         If that cluster is gone, stop its member here, rename that directory, and rename `member` in the data\n\
         directory to `member.old`. Then join with a new token.\n\
         Keep the old store, because it may have writes that this cluster lacks.",
        .0.display()
    )]
    OtherCluster(PathBuf),
    #[error(
        "the token is from a staging copy, and this machine has the CA of another cluster. Nothing was changed.\n\
         Check the join command. To give this machine to the copy anyway, stop its member, rename\n\
         {}, and rename `member` in the data directory to `member.old`.",
        .0.display()
    )]
    JoinsCopy(PathBuf),
    #[error(
        "the member here {0}. Nothing was changed.\n\
         `cairn init --keep-data` secures it with its data. To give the data up, stop it and empty its data directory."
    )]
    HasData(String),
    #[error(
        "this machine has founded a cluster, and its data are not here. If other members run, remove this one there, \
         and run `cairn join`. Otherwise name a backup with --from"
    )]
    LostCluster,
    #[error(
        "{dir} has the CA of an earlier cluster, whose revoked certificates would work again. Nothing was changed.\n\
         To continue that cluster, give its data directory or a backup to --from.\n\
         To start an empty one, rename {dir}.",
        dir = .0.display()
    )]
    UsedCa(PathBuf),
    #[error("{} has ca.pem without ca.key: put the key there too, or remove ca.pem to get a new authority", .0.display())]
    HalfAuthority(PathBuf),
    #[error(
        "{0} is no source: name one backup, the data directories of members, or the URLs of etcd with http:// or https://"
    )]
    NoSource(String),
    #[error(
        "{0} is a store, and not a data directory. Give --from the directory that has it under the name `member`. If the \
         store was moved aside, put it into an empty directory under that name"
    )]
    BareStore(String),
    #[error("{0} lacks the writes in etcd's WAL: give the whole data directory to --from")]
    BareDatabase(String),
    #[error("a URL of --from must not have a login: give it with --from-user")]
    LoginInUrl,
    #[error("--{0} does not fit this kind of source: see `cairn init --help`")]
    UnfitFlag(&'static str),
    #[error("the source was not read, for the reason above. No store here was changed.")]
    UnreadSource,
    #[error(
        "the users of the source have changed since its plan was made. No store here was changed.\n\
         Run the same command again. If the source is an etcd that has crashed, first start it and stop it."
    )]
    ChangedUsers,
    #[error(
        "a rotation has dropped the CA in {dir}. Nothing was changed.\n\
         Move ca.pem and ca.key out of that directory, and run the same command again.",
        dir = .0.display()
    )]
    DroppedCa(PathBuf),
    #[error(
        "{dir} has another CA than the source, so no client could connect. Nothing was changed.\n\
         For a staging copy, add --copy.\n\
         To use the CA of the source, move ca.pem and ca.key out of that directory, and run the same command again.",
        dir = .0.display()
    )]
    UnrelatedCa(PathBuf),
    #[error(
        "{} has a CA that the source may use, and a copy needs its own. Nothing was changed.\n\
         Make the copy on another machine. If that CA is from an earlier copy, move ca.pem and ca.key out of it.",
        .0.display()
    )]
    SharedCa(PathBuf),
    #[error(
        "most voters of the source still run, and there would be two clusters. Nothing was changed.\n\
         Stop the members at {0}. For a separate cluster beside them, add --copy."
    )]
    SourceRuns(String),
    #[error(
        "the member here serves cluster {found:x}, and not the restored cluster {expected:x}: stop it, and run the same command again"
    )]
    WrongStore { found: u64, expected: u64 },
    #[error(
        "--replace needs the keys of a member of the old cluster, and {} has none. Nothing was changed.\n\
         Run the command on a machine of that cluster. Otherwise leave the flag out, and keep the old members stopped.",
        .0.display()
    )]
    NoMemberKey(PathBuf),
    #[error(
        "the source is not from this machine's cluster, because it records another CA or none. Nothing was changed.\n\
         Check the source. If it is the right one, leave out --replace, and keep the old members stopped."
    )]
    ForeignReplacement,
    #[error("`cairn init --from` was interrupted here: run it again")]
    UnfinishedSource,
    #[error("--from needs the log in the data directory: take wal-dir out of the config file")]
    HasWalDir,
    #[error(
        "the cluster of this machine still runs, and there would be two. Nothing was changed.\n\
         To give that cluster up, stop all its members first. If another machine has recovered it, run `cairn join`."
    )]
    StillRuns,
    #[error(
        "the cluster of this machine still runs, and the token is from another. Nothing was changed.\n\
         To give this machine's cluster up, stop all its members, and run the same command again."
    )]
    OldClusterRuns,
    #[error(
        "this machine is a member of cluster {0}, which still runs, and the token is from another. Nothing was changed.\n\
         To move the machine, first run `cairnctl member remove` in its own cluster, or stop all members of that."
    )]
    StillMember(String),
    #[error(
        "a member that was started by hand runs in {}. No store was changed.\n\
         Stop that process, and run the same command again.",
        .0.display()
    )]
    StoreInUse(PathBuf),
    #[error("this member has no such token: see `cairn token --list`. Each member has its own")]
    NoSuchToken,
    #[error("--keep-data needs a member, and there is none here")]
    NoData,
    #[error(
        "the member here is one of {0}, and would lose the others. Nothing was changed.\n\
         If they are lost, give its data directory to --from. Otherwise see docs/security-setup.md"
    )]
    NotAlone(usize),
    #[error(
        "give the token with --token, --token-file or CAIRN_JOIN_TOKEN. `cairn token` on a member prints one"
    )]
    NoToken,
    #[error(transparent)]
    Token(#[from] MistypedToken),
    #[error("{server} {error}")]
    Join { server: String, error: JoinError },
    #[error(
        "{server} {error}\n\
         The member here was removed, or may belong to another cluster. Nothing was changed.\n\
         To join that server's cluster, get a new token. To start the member in its present one, leave the token out."
    )]
    NotAdmitted { server: String, error: JoinError },
    #[error("the cluster has a member named {0}: run the command again with another --name")]
    NameTaken(String),
    #[error(
        "member {0} had this address, and its data are not here: run `cairnctl member remove {0}` on another member, and join again"
    )]
    LostData(String),
    #[error(
        "this member was removed from its cluster: run `cairn token` on a member, and join with the new token"
    )]
    Removed,

    #[error("the member has ended. Its log ends with:\n{0}\n{CONTINUES}")]
    Ended(String),
    #[error("cannot {what}: {reason}\n{CONTINUES}")]
    Stalled { what: &'static str, reason: String },
}

impl SetupError {
    pub(super) fn io(what: impl Display) -> impl FnOnce(io::Error) -> SetupError {
        move |source| SetupError::Io { what: what.to_string(), source }
    }
}

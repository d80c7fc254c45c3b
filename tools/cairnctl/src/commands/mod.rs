// SPDX-License-Identifier: Apache-2.0
//! The commands and their flags, as etcdctl has them.
//!
//! Holds     a command is found by its whole name or by a beginning that no other has (CV-2).

mod auth;
mod backup;
mod certificate;
mod check;
mod cluster_setting;
mod complete;
mod console;
mod ctx;
mod endpoint;
mod erase;
mod help;
mod history;
mod hold;
mod insight;
mod kv;
mod lease;
mod limit;
mod member;
mod migrate;
mod mirror;
mod offline;
mod past;
mod recover;
mod recover_in_place;
mod replace;
mod restore;
mod restore_point;
mod settings;
mod snapshot;
mod tree;
mod txn;
mod undo;
mod watch;

use crate::{
    connect::{Client, Connector},
    failure::{Failure, Outcome},
    flags::{FlagKind, FlagSpec, FlagValues, did_you_mean, duration, joined, number, switch, text},
    moment::AT,
    print::{self, Printer},
    program::{ProgramName, stands_in},
    raw,
    text::quoted,
};
use cairn_proto::{etcdserverpb::downgrade_request::DowngradeAction, keys::end_of_prefix};
use futures_util::future::LocalBoxFuture;

/// A command, or a group of them.
pub(crate) struct CommandSpec {
    pub name: &'static str,
    /// What stands behind the name in the help.
    pub arguments: &'static str,
    pub about: &'static str,
    pub flags: &'static [FlagSpec],
    pub run: CommandAction,
}

pub(crate) enum CommandAction {
    Leaf(fn(Invocation) -> LocalBoxFuture<'static, Outcome>),
    Group(&'static [CommandSpec]),
}

impl CommandSpec {
    const fn group(name: &'static str, about: &'static str, commands: &'static [CommandSpec]) -> CommandSpec {
        CommandSpec {
            name,
            arguments: "<subcommand>",
            about,
            flags: &[],
            run: CommandAction::Group(commands),
        }
    }
}

/// What a command is called with.
pub(crate) struct Invocation {
    pub values: FlagValues,
    pub arguments: Vec<String>,
    pub printer: Printer,
}

impl Invocation {
    /// # Errors
    /// If no endpoint answers.
    pub(crate) async fn client(&self) -> Outcome<Client> {
        Connector::new(&self.values)?.connect().await
    }
}

/// Flags of every command (GF-1).
pub(crate) const GLOBAL: &[FlagSpec] = &[
    FlagSpec::new("endpoints", FlagKind::List, "127.0.0.1:2379", "comma-separated gRPC endpoints"),
    text(
        "write-out",
        "simple",
        "output format: fields, json, protobuf, simple, table; cairnctl also has yaml",
    )
    .short('w'),
    text("output", "", "alias for --write-out").short('o').own(),
    text("context", "", "use the endpoints, certificates and user of this context (see ctx)").own(),
    switch("hex", "print keys and values as hexadecimal bytes"),
    FlagSpec::new("dial-timeout", FlagKind::Duration, "2s", "timeout for establishing a connection"),
    FlagSpec::new("command-timeout", FlagKind::Duration, "5s", "timeout for a request"),
    switch("insecure-skip-tls-verify", "skip server certificate verification (for testing only)"),
    FlagSpec::new(
        "insecure-transport",
        FlagKind::Switch,
        "true",
        "use plaintext unless the endpoint or a TLS flag requires TLS",
    ),
    text("cert", "", "TLS client certificate file"),
    text("key", "", "TLS client key file"),
    text("cacert", "", "CA bundle for verifying server certificates"),
    text("user", "", "username[:password]; prompts for the password if it is omitted"),
    text("password", "", "password for --user"),
    text("auth-jwt-token", "", "JWT to authenticate with, instead of a user and password"),
    duration("keepalive-time", "2s", "idle time before a keepalive ping; less than 10s counts as 10s"),
    duration("keepalive-timeout", "6s", "timeout for the response to a keepalive ping"),
    number("max-request-bytes", "0", "maximum request size; 0 means 2 MiB").in_bytes(),
    number("max-recv-bytes", "0", "maximum response size; 0 means unlimited").in_bytes(),
    text("discovery-srv", "", "discover the endpoints from the DNS SRV records of this domain").short('d'),
    text("discovery-srv-name", "", "service name suffix for DNS SRV discovery"),
    FlagSpec::new(
        "insecure-discovery",
        FlagKind::Switch,
        "true",
        "accept SRV records of endpoints without TLS",
    ),
    switch("debug", "print the global flags and each connection attempt"),
];

/// Flags of the binary without a command.
const ROOT_FLAGS: &[FlagSpec] = &[switch("version", "print the version of this binary").own()];

/// The commands that etcd's tools lack, each after its group.
const OWN: &[&str] = &[
    "history",
    "diff",
    "migrate",
    "backup",
    "recover",
    "ctx",
    "limit",
    "hashkv",
    "status",
    "doctor",
    "top",
    "du",
    "audit",
    "undo",
    "restore",
    "setting",
    "certificate",
    "console",
    "member replace",
    "snapshot status",
    "snapshot restore",
    "snapshot convert",
];

/// These commands need their whole names, so that a released beginning such as `t` for `txn` keeps its meaning.
const UNABBREVIATED: [&str; 10] =
    ["status", "doctor", "top", "du", "audit", "undo", "restore", "setting", "certificate", "console"];

const ETCDUTL: &[CommandSpec] = &[
    offline::DEFRAG,
    offline::HASH_KV,
    CommandSpec { name: "migrate", ..offline::STORAGE },
    CommandSpec::group("snapshot", "Reads and restores snapshots", &[snapshot::STATUS, restore::SNAPSHOT]),
    complete::COMMAND,
    VERSION,
    help::HELP,
];
const ETCDUTL_GLOBAL: &[FlagSpec] = &[GLOBAL[1], offline::TIMEOUT];

const RANGE: &[FlagSpec] = &[
    switch("prefix", "all keys that begin with <key>"),
    switch("from-key", "all keys greater than or equal to <key>"),
];

const DOWNGRADE: &[CommandSpec] = &[
    CommandSpec {
        name: "validate",
        arguments: "<TARGET_VERSION>",
        about: "Validate downgrade capability before starting downgrade",
        flags: &[],
        run: CommandAction::Leaf(|call| Box::pin(endpoint::downgrade(call, DowngradeAction::Validate))),
    },
    CommandSpec {
        name: "enable",
        arguments: "<TARGET_VERSION>",
        about: "Start a downgrade action to cluster",
        flags: &[],
        run: CommandAction::Leaf(|call| Box::pin(endpoint::downgrade(call, DowngradeAction::Enable))),
    },
    CommandSpec {
        name: "cancel",
        arguments: "",
        about: "Cancel the ongoing downgrade action to cluster",
        flags: &[],
        run: CommandAction::Leaf(|call| Box::pin(endpoint::downgrade(call, DowngradeAction::Cancel))),
    },
];

const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "get",
        arguments: "[options] <key> [range_end]",
        about: "Gets the key or a range of keys",
        flags: &joined::<{ kv::GET.len() + 2 }>(kv::GET, &[tree::FLAG.own(), AT]),
        run: CommandAction::Leaf(|call| {
            if call.values.switch("tree") { Box::pin(tree::tree(call)) } else { Box::pin(kv::get(call)) }
        }),
    },
    CommandSpec {
        name: "put",
        arguments: "[options] <key> <value>",
        about: "Puts the given key into the store",
        flags: kv::PUT,
        run: CommandAction::Leaf(|call| Box::pin(kv::put(call))),
    },
    CommandSpec {
        name: "del",
        arguments: "[options] <key> [range_end]",
        about: "Removes the specified key or range of keys [key, range_end)",
        flags: kv::DELETE,
        run: CommandAction::Leaf(|call| Box::pin(kv::delete(call))),
    },
    CommandSpec {
        name: "txn",
        arguments: "[options]",
        about: "Txn processes all the requests in one transaction",
        flags: &[switch("interactive", "Input transaction in interactive mode").short('i')],
        run: CommandAction::Leaf(|call| Box::pin(txn::txn(call))),
    },
    CommandSpec {
        name: "compaction",
        arguments: "[options] <revision>",
        about: "Compacts the event history in etcd",
        flags: &[switch("physical", "'true' to wait for compaction to physically remove all old revisions")],
        run: CommandAction::Leaf(|call| Box::pin(kv::compact(call))),
    },
    CommandSpec {
        name: "watch",
        arguments: "[options] [key or prefix] [range_end] [--] [exec-command arg1 arg2 ...]",
        about: "Watches events stream on keys or prefixes",
        flags: &joined::<{ watch::FLAGS.len() + 1 }>(watch::FLAGS, &[AT]),
        run: CommandAction::Leaf(|call| Box::pin(watch::watch(call))),
    },
    history::COMMAND,
    past::DIFF,
    undo::COMMAND,
    insight::STATUS,
    insight::DOCTOR,
    insight::TOP,
    insight::DU,
    insight::AUDIT,
    console::COMMAND,
    CommandSpec::group("lease", "Lease related commands", lease::COMMANDS),
    CommandSpec::group("member", "Membership related commands", member::COMMANDS),
    CommandSpec::group("endpoint", "Endpoint related commands", endpoint::COMMANDS),
    CommandSpec::group("alarm", "Alarm related commands", endpoint::ALARM),
    CommandSpec {
        name: "defrag",
        arguments: "",
        about: "Defragments the storage of the etcd members with given endpoints",
        flags: &[
            endpoint::CLUSTER[0],
            erase::ERASE.own(),
            erase::THROUGH.own(),
            offline::DATA_DIR.own(),
            offline::TIMEOUT.own(),
        ],
        run: CommandAction::Leaf(|call| {
            if call.values.switch("erase") || call.values.is_set(erase::THROUGH.name) {
                Box::pin(erase::erase(call))
            } else if call.values.is_set("data-dir") {
                Box::pin(offline::defrag(call))
            } else {
                Box::pin(endpoint::defrag(call))
            }
        }),
    },
    CommandSpec {
        name: "move-leader",
        arguments: "<transferee-member-id>",
        about: "Transfers leadership to another etcd cluster member.",
        flags: &[],
        run: CommandAction::Leaf(|call| Box::pin(endpoint::move_leader(call))),
    },
    CommandSpec {
        name: "lock",
        arguments: "<lockname> [exec-command arg1 arg2 ...]",
        about: "Acquires a named lock",
        flags: hold::LOCK,
        run: CommandAction::Leaf(|call| Box::pin(hold::lock(call))),
    },
    CommandSpec {
        name: "elect",
        arguments: "<election-name> [proposal]",
        about: "Observes and participates in leader election",
        flags: hold::ELECT,
        run: CommandAction::Leaf(|call| Box::pin(hold::elect(call))),
    },
    CommandSpec::group("downgrade", "Downgrade related commands", DOWNGRADE),
    CommandSpec::group("snapshot", "Manages etcd node snapshots", snapshot::COMMANDS),
    CommandSpec::group("migrate", "Migrates data from etcd to Cairn, and back", migrate::COMMANDS),
    backup::COMMAND,
    restore_point::COMMAND,
    recover::COMMAND,
    CommandSpec::group("auth", "Enable or disable authentication", auth::AUTH),
    CommandSpec::group("user", "User related commands", auth::USER),
    CommandSpec::group("role", "Role related commands", auth::ROLE),
    CommandSpec::group("limit", "Manages prefix quotas and per-user rate limits", limit::COMMANDS),
    CommandSpec::group("setting", "Shows and changes cluster-wide settings", cluster_setting::COMMANDS),
    CommandSpec::group(
        "certificate",
        "Lists and revokes certificates, and rotates the CA",
        certificate::COMMANDS,
    ),
    CommandSpec::group("ctx", "Manages contexts: named sets of endpoints, TLS flags and user", ctx::COMMANDS),
    complete::COMMAND,
    offline::HASH_KV,
    mirror::COMMAND,
    CommandSpec::group("check", "Checks the performance or memory usage of a cluster", check::COMMANDS),
    VERSION,
    help::OPTIONS,
    help::HELP,
];

/// The sections of `cairnctl --help`. The manual page and the tests find commands below headings that end like these.
const SECTIONS: &[(&str, &[&str])] = &[
    ("Key commands:", &["get", "put", "del", "txn", "watch", "lease", "lock", "elect"]),
    ("History commands:", &["history", "diff", "undo", "compaction"]),
    (
        "Diagnosis commands:",
        &["status", "doctor", "top", "du", "audit", "console", "endpoint", "check", "hashkv"],
    ),
    ("Cluster commands:", &["member", "move-leader", "setting", "alarm", "defrag", "downgrade"]),
    ("Access commands:", &["auth", "user", "role", "certificate", "limit"]),
    (
        "Backup and migration commands:",
        &["backup", "restore", "snapshot", "recover", "migrate", "make-mirror"],
    ),
    ("Other commands:", &["ctx", "completion", "version", "options", "help"]),
];

const VERSION: CommandSpec = CommandSpec {
    name: "version",
    arguments: "",
    about: "Prints the version of this binary",
    flags: &[],
    run: CommandAction::Leaf(|_| Box::pin(async { version() })),
};

/// The release of etcd whose tools this binary stands in for.
const ETCD_VERSION: &str = "3.7.1";

fn version() -> Outcome {
    let version = if stands_in() { ETCD_VERSION } else { env!("CARGO_PKG_VERSION") };
    print::line(format!("{} version: {version}\nAPI version: 3.7", ProgramName::called().name()))
}

fn global() -> &'static [FlagSpec] {
    if ProgramName::called() == ProgramName::Etcdutl { ETCDUTL_GLOBAL } else { GLOBAL }
}

/// How far the words of a line lead into the table of commands.
struct CommandMatch {
    /// The names of the binary, the group and the command.
    path: Vec<&'static str>,
    command: Option<&'static CommandSpec>,
    /// The words without these names.
    rest: Vec<String>,
}

impl CommandMatch {
    fn find(words: &[String]) -> CommandMatch {
        let mut found =
            CommandMatch { path: vec![ProgramName::called().name()], command: None, rest: words.to_vec() };
        while let Some((at, name)) = next_name(&found.rest)
            && let Some(command) = find(&found.below(), &name, found.command.is_none())
        {
            found.rest.remove(at);
            found.path.push(command.name);
            found.command = Some(command);
        }
        found
    }

    /// Returns the commands that may follow.
    fn below(&self) -> Vec<&'static CommandSpec> {
        let all = match self.command.map(|command| &command.run) {
            None if ProgramName::called() == ProgramName::Etcdutl => ETCDUTL,
            None => COMMANDS,
            Some(CommandAction::Group(inner)) => inner,
            Some(CommandAction::Leaf(_)) => &[],
        };
        let is_own = |name| OWN.contains(&[&self.path[1..], &[name]].concat().join(" ").as_str());
        all.iter()
            .filter(|command| ProgramName::called() != ProgramName::Etcdctl || !is_own(command.name))
            .collect()
    }

    fn flags(&self) -> &'static [FlagSpec] {
        self.command.map_or(ROOT_FLAGS, |command| command.flags)
    }
}

/// Runs the command that the arguments name.
///
/// # Errors
/// What is wrong with them, or what the command failed with.
pub(crate) async fn run(arguments: &[String]) -> Outcome {
    if let Some((first, words)) = arguments.split_first()
        && first == complete::HIDDEN
    {
        return complete::candidates(words).await;
    }
    let found = CommandMatch::find(arguments);
    execute(&found).await.map_err(|failure| match failure.usage {
        true if stands_in() => Failure::error(format!("{failure}\n{}", help::page(&found))),
        true => Failure::error(format!("{failure}\nFor the usage, run `{} --help`.", found.path.join(" "))),
        false => failure,
    })
}

async fn execute(found: &CommandMatch) -> Outcome {
    // etcd's tools answer an unknown name within a group with the group's help.
    let is_group = !found.below().is_empty();
    let needs_name = found.command.is_none() || (is_group && !stands_in());
    if needs_name && let Some((_, name)) = next_name(&found.rest) {
        return Err(unknown(&name, found));
    }
    let mut values = FlagValues::new(&[global(), found.flags(), &[help::FLAG]]);
    let arguments = values.take(&found.rest)?;
    if found.command.is_none() && values.switch("version") {
        return version();
    }
    let run = match found.command.map(|command| &command.run) {
        Some(CommandAction::Leaf(run)) if !values.switch("help") => *run,
        _ => return print::write(help::page(found).as_bytes()),
    };
    settings::complete(&mut values, found.path[1]).await?;
    let printer = printer(&values, &found.path)?;
    run(Invocation { values, arguments, printer }).await
}

fn printer(values: &FlagValues, path: &[&str]) -> Outcome<Printer> {
    if print::format_name(values) == "yaml" {
        print::show_json_as_yaml();
    }
    let printer = Printer::new(values)?;
    let has_table =
        matches!(path[1..], ["member" | "ctx", "list"] | ["endpoint" | "snapshot", "status" | "hashkv"]);
    Ok(if has_table { printer.preferring_table(values) } else { printer })
}

/// The first word that is no flag and no flag's value, and its place. A flag of a command takes a value here.
fn next_name(words: &[String]) -> Option<(usize, String)> {
    let mut at = 0;
    while let Some(word) = words.get(at) {
        let Some(flag) = word.strip_prefix('-') else { return Some((at, word.clone())) };
        let name = flag.trim_start_matches('-');
        let mut switches = global()
            .iter()
            .chain(endpoint::CLUSTER)
            .chain([&help::FLAG])
            .filter(|known| known.kind == FlagKind::Switch);
        let is_bare = !name.contains('=') && (flag.starts_with('-') || name.len() == 1);
        let takes_value = is_bare
            && !switches
                .any(|known| known.name == name || known.short.is_some_and(|c| name == c.to_string()));
        at += if takes_value { 2 } else { 1 };
    }
    None
}

fn find(commands: &[&'static CommandSpec], name: &str, is_top: bool) -> Option<&'static CommandSpec> {
    if let Some(exact) = commands.iter().copied().find(|command| command.name == name) {
        return Some(exact);
    }
    let abbreviated =
        commands.iter().copied().filter(|command| !is_top || !UNABBREVIATED.contains(&command.name));
    let candidates: Vec<_> = abbreviated.filter(|command| command.name.starts_with(name)).collect();
    match candidates[..] {
        [only] => Some(only),
        _ => None,
    }
}

fn unknown(name: &str, found: &CommandMatch) -> Failure {
    let path = found.path.join(" ");
    let suggestion = did_you_mean(name, "", found.below().into_iter().map(|command| command.name));
    Failure::new(
        crate::failure::FailureCode::Error,
        format!(
            "unknown command {} for {}{suggestion}\nRun '{path} --help' for usage.",
            quoted(name.as_bytes()),
            quoted(path.as_bytes())
        ),
    )
}

/// Explains the refusal of a server that lacks one of Cairn's newer services.
fn explained(status: tonic::Status) -> tonic::Status {
    match status.code() {
        tonic::Code::Unimplemented => tonic::Status::unimplemented(
            "cairn: this server is etcd or an older Cairn: upgrade all members first",
        ),
        _ => status,
    }
}

/// Reads an id in hexadecimal.
fn hex_id(text: &str, what: &str) -> Outcome<u64> {
    u64::from_str_radix(text, 16).map_err(|_| {
        let literal = quoted(text.as_bytes());
        let reason = format!("strconv.ParseUint: parsing {literal}: invalid syntax");
        Failure::arguments(format!("bad {what} ({reason}), expecting ID in Hex"))
    })
}

/// Key and end of a range as `--prefix` and `--from-key` make them: an empty key is the first one.
fn range_of(values: &FlagValues, key: &str, end: Option<&String>) -> (Vec<u8>, Vec<u8>) {
    let prefix = values.switch("prefix");
    let from = values.switch("from-key");
    match (&raw::bytes(key)[..], end) {
        (key, Some(end)) => (key.to_vec(), raw::bytes(end)),
        (b"", None) if prefix || from => (vec![0], vec![0]),
        (key, None) if prefix => (key.to_vec(), end_of_prefix(key)),
        (key, None) if from => (key.to_vec(), vec![0]),
        (key, None) => (key.to_vec(), Vec::new()),
    }
}

/// A flag that is a number, for tables.
const fn revision_flag(name: &'static str, help: &'static str) -> FlagSpec {
    number(name, "0", help)
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule: CV-2
    #[test]
    fn a_command_is_found_by_a_beginning_that_no_other_has() {
        let found = |name: &str| CommandMatch::find(&[name.to_owned()]).command.map(|command| command.name);
        assert_eq!(found("compact"), Some("compaction"));
        assert_eq!(found("ep"), None);
        assert_eq!(
            ["t", "s", "do", "au", "top"].map(found),
            ["txn", "snapshot", "downgrade", "auth", "top"].map(Some)
        );
        assert_eq!((found("end"), found("mem")), (Some("endpoint"), Some("member")));
        assert_eq!((found("a"), found("xyz")), (None, None), "alarm and auth");
    }

    #[test]
    fn each_command_stands_in_one_section_of_the_help() {
        let mut listed: Vec<&str> = SECTIONS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        let mut all: Vec<&str> = COMMANDS.iter().map(|command| command.name).collect();
        listed.sort_unstable();
        all.sort_unstable();
        assert_eq!(listed, all);
    }

    #[test]
    fn the_name_of_a_command_is_found_among_flags() {
        let words = |line: &str| line.split(' ').map(str::to_owned).collect::<Vec<_>>();
        assert_eq!(next_name(&words("--endpoints a:1 -w json --hex get k")), Some((5, "get".into())));
        assert_eq!(next_name(&words("--endpoints=a:1 put")), Some((1, "put".into())));
        assert_eq!(next_name(&words("--hex")), None);
    }
}

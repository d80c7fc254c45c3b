// SPDX-License-Identifier: Apache-2.0
//! The commands and their flags, as etcdctl has them.
//!
//! Owns      the table of commands, and the way from a line of arguments to one of them.
//! Holds     a command is found by its whole name or by a beginning that no other has (CV-2).

mod auth;
mod backup;
mod complete;
mod ctx;
mod endpoint;
mod hold;
mod kv;
mod lease;
mod member;
mod migrate;
mod past;
mod replace;
mod restore;
mod snapshot;
mod tree;
mod txn;
mod watch;

use crate::{
    connect::{Client, Connector},
    contexts,
    failure::{Failure, Outcome},
    flags::{Flag, Kind, Values, joined, number, switch, text},
    print::{self, Printer},
    text::quoted,
};
use cairn_proto::etcdserverpb::downgrade_request::DowngradeAction;
use futures_util::future::LocalBoxFuture;

/// A command, or a group of them.
pub struct Command {
    pub name: &'static str,
    /// What stands behind the name in the help.
    pub arguments: &'static str,
    pub about: &'static str,
    pub flags: &'static [Flag],
    pub run: Run,
}

pub enum Run {
    Leaf(fn(Call) -> LocalBoxFuture<'static, Outcome>),
    Group(&'static [Command]),
}

impl Command {
    const fn group(name: &'static str, about: &'static str, commands: &'static [Command]) -> Command {
        Command { name, arguments: "<subcommand>", about, flags: &[], run: Run::Group(commands) }
    }
}

/// What a command is called with.
pub struct Call {
    pub values: Values,
    pub arguments: Vec<String>,
    pub printer: Printer,
}

impl Call {
    /// # Errors
    /// If no endpoint answers.
    pub async fn client(&self) -> Outcome<Client> {
        Connector::new(&self.values)?.connect().await
    }
}

/// Flags of every command (GF-1).
pub const GLOBAL: &[Flag] = &[
    Flag::new("endpoints", Kind::List, "127.0.0.1:2379", "members to ask, with commas between them"),
    text("write-out", "simple", "format of the output: fields, json, protobuf, simple, table or yaml")
        .short('w'),
    text("output", "", "the same as --write-out").short('o'),
    text("context", "", "take endpoints, certificates and user from this context (see ctx)"),
    switch("hex", "print keys and values as hexadecimal bytes"),
    Flag::new("dial-timeout", Kind::Duration, "2s", "how long to wait for a connection"),
    Flag::new("command-timeout", Kind::Duration, "5s", "how long to wait for an answer"),
    switch("insecure-skip-tls-verify", "take any certificate of a server (for tests)"),
    Flag::new(
        "insecure-transport",
        Kind::Switch,
        "true",
        "speak TLS only where an endpoint or a certificate asks for it",
    ),
    text("cert", "", "certificate of this client"),
    text("key", "", "key of this client's certificate"),
    text("cacert", "", "authorities that a server's certificate may come from"),
    text("user", "", "name[:password]; the password is asked for if it is missing"),
    text("password", "", "password of --user"),
    text("auth-jwt-token", "", "token to send instead of logging in"),
];

const RANGE: &[Flag] =
    &[switch("prefix", "all keys that begin with <key>"), switch("from-key", "all keys from <key> on")];

const DOWNGRADE: &[Command] = &[
    Command {
        name: "validate",
        arguments: "<TARGET_VERSION>",
        about: "Validate downgrade capability before starting downgrade",
        flags: &[],
        run: Run::Leaf(|call| Box::pin(endpoint::downgrade(call, DowngradeAction::Validate))),
    },
    Command {
        name: "enable",
        arguments: "<TARGET_VERSION>",
        about: "Start a downgrade action to cluster",
        flags: &[],
        run: Run::Leaf(|call| Box::pin(endpoint::downgrade(call, DowngradeAction::Enable))),
    },
    Command {
        name: "cancel",
        arguments: "",
        about: "Cancel the ongoing downgrade action to cluster",
        flags: &[],
        run: Run::Leaf(|call| Box::pin(endpoint::downgrade(call, DowngradeAction::Cancel))),
    },
];

const COMMANDS: &[Command] = &[
    Command {
        name: "get",
        arguments: "[options] <key> [range_end]",
        about: "Gets the key or a range of keys",
        flags: &joined::<{ kv::GET.len() + 1 }>(kv::GET, &[tree::FLAG]),
        run: Run::Leaf(|call| {
            if call.values.switch("tree") { Box::pin(tree::tree(call)) } else { Box::pin(kv::get(call)) }
        }),
    },
    Command {
        name: "put",
        arguments: "[options] <key> <value>",
        about: "Puts the given key into the store",
        flags: kv::PUT,
        run: Run::Leaf(|call| Box::pin(kv::put(call))),
    },
    Command {
        name: "del",
        arguments: "[options] <key> [range_end]",
        about: "Removes the specified key or range of keys [key, range_end)",
        flags: kv::DELETE,
        run: Run::Leaf(|call| Box::pin(kv::delete(call))),
    },
    Command {
        name: "txn",
        arguments: "[options]",
        about: "Txn processes all the requests in one transaction",
        flags: &[switch("interactive", "Input transaction in interactive mode").short('i')],
        run: Run::Leaf(|call| Box::pin(txn::txn(call))),
    },
    Command {
        name: "compaction",
        arguments: "[options] <revision>",
        about: "Compacts the event history in etcd",
        flags: &[switch("physical", "'true' to wait for compaction to physically remove all old revisions")],
        run: Run::Leaf(|call| Box::pin(kv::compact(call))),
    },
    Command {
        name: "watch",
        arguments: "[options] [key or prefix] [range_end] [--] [exec-command arg1 arg2 ...]",
        about: "Watches events stream on keys or prefixes",
        flags: watch::FLAGS,
        run: Run::Leaf(|call| Box::pin(watch::watch(call))),
    },
    past::HISTORY,
    past::DIFF,
    Command::group("lease", "Lease related commands", lease::COMMANDS),
    Command::group("member", "Membership related commands", member::COMMANDS),
    Command::group("endpoint", "Endpoint related commands", endpoint::COMMANDS),
    Command::group("alarm", "Alarm related commands", endpoint::ALARM),
    Command {
        name: "defrag",
        arguments: "",
        about: "Defragments the storage of the etcd members with given endpoints",
        flags: endpoint::CLUSTER,
        run: Run::Leaf(|call| Box::pin(endpoint::defrag(call))),
    },
    Command {
        name: "move-leader",
        arguments: "<transferee-member-id>",
        about: "Transfers leadership to another etcd cluster member.",
        flags: &[],
        run: Run::Leaf(|call| Box::pin(endpoint::move_leader(call))),
    },
    Command {
        name: "lock",
        arguments: "<lockname> [exec-command arg1 arg2 ...]",
        about: "Acquires a named lock",
        flags: hold::LOCK,
        run: Run::Leaf(|call| Box::pin(hold::lock(call))),
    },
    Command {
        name: "elect",
        arguments: "<election-name> [proposal]",
        about: "Observes and participates in leader election",
        flags: hold::ELECT,
        run: Run::Leaf(|call| Box::pin(hold::elect(call))),
    },
    Command::group("downgrade", "Downgrade related commands", DOWNGRADE),
    Command::group("snapshot", "Manages etcd node snapshots", snapshot::COMMANDS),
    Command::group("migrate", "Moves the data of etcd to Cairn", migrate::COMMANDS),
    backup::COMMAND,
    restore::RECOVER,
    Command::group("auth", "Enable or disable authentication", auth::AUTH),
    Command::group("user", "User related commands", auth::USER),
    Command::group("role", "Role related commands", auth::ROLE),
    Command::group("ctx", "Keeps endpoints, certificates and user under a name", ctx::COMMANDS),
    complete::COMMAND,
    Command {
        name: "version",
        arguments: "",
        about: "Prints the version of cairnctl",
        flags: &[],
        run: Run::Leaf(|_| Box::pin(async { version() })),
    },
];

fn version() -> Outcome {
    print::line(concat!("cairnctl version: ", env!("CARGO_PKG_VERSION"), "\nAPI version: 3.7"))
}

/// Runs the command that the arguments name.
///
/// # Errors
/// What is wrong with them, or what the command failed with.
pub async fn run(arguments: &[String]) -> Outcome {
    if let Some((first, words)) = arguments.split_first()
        && first == complete::HIDDEN
    {
        return complete::candidates(words).await;
    }
    let mut path = vec!["cairnctl"];
    let (mut commands, mut rest) = (COMMANDS, arguments.to_vec());
    loop {
        let Some((at, name)) = next_name(&rest) else {
            return print::write(help(&path, commands).as_bytes());
        };
        let command = find(commands, &name).ok_or_else(|| unknown(&name, &path))?;
        rest.remove(at);
        path.push(command.name);
        match command.run {
            Run::Group(inner) => commands = inner,
            Run::Leaf(run) => {
                if rest.iter().take_while(|word| *word != "--").any(|word| word == "--help" || word == "-h") {
                    return print::write(usage(&path, command).as_bytes());
                }
                let mut values = Values::new(&[GLOBAL, command.flags]);
                let arguments = values.take(&rest).map_err(|failure| with_usage(failure, &path, command))?;
                values.take_variables("ETCDCTL", std::env::vars())?;
                if path[1] != "ctx" {
                    contexts::apply(&mut values)?;
                }
                let printer = printer(&values, &path)?;
                return run(Call { values, arguments, printer }).await;
            }
        }
    }
}

fn printer(values: &Values, path: &[&str]) -> Outcome<Printer> {
    if print::format_name(values) == "yaml" {
        print::show_json_as_yaml();
    }
    let printer = Printer::new(values)?;
    let has_table =
        matches!(path[1..], ["member" | "ctx", "list"] | ["endpoint" | "snapshot", "status" | "hashkv"]);
    Ok(if has_table { printer.preferring_table(values) } else { printer })
}

/// The first word that is no flag and no value of a global one, and its place.
fn next_name(words: &[String]) -> Option<(usize, String)> {
    let mut at = 0;
    while let Some(word) = words.get(at) {
        let Some(flag) = word.strip_prefix('-') else { return Some((at, word.clone())) };
        let name = flag.trim_start_matches('-');
        let takes_value = !name.contains('=')
            && GLOBAL.iter().any(|known| {
                known.kind != Kind::Switch
                    && (known.name == name || known.short.is_some_and(|c| name == c.to_string()))
            });
        at += if takes_value { 2 } else { 1 };
    }
    None
}

fn find(commands: &'static [Command], name: &str) -> Option<&'static Command> {
    let exact = commands.iter().find(|command| command.name == name);
    exact.or_else(|| {
        let mut close = commands.iter().filter(|command| command.name.starts_with(name));
        close.next().filter(|_| close.next().is_none())
    })
}

fn unknown(name: &str, path: &[&str]) -> Failure {
    let path = path.join(" ");
    Failure::new(
        crate::failure::Code::Error,
        format!(
            "unknown command {} for {}\nRun '{path} --help' for usage.",
            quoted(name.as_bytes()),
            quoted(path.as_bytes())
        ),
    )
}

fn with_usage(failure: Failure, path: &[&str], command: &Command) -> Failure {
    if !failure.usage {
        return failure;
    }
    Failure { text: format!("{}\n{}", failure.text, usage(path, command)), ..failure }
}

fn help(path: &[&str], commands: &[Command]) -> String {
    let mut out = format!("Usage: {} <command>\n\n", path.join(" "));
    let width = commands.iter().map(|command| command.name.len()).max().unwrap_or_default();
    for command in commands {
        out.push_str(&format!("  {:width$}  {}\n", command.name, command.about));
    }
    out.push_str(&format!("\nGlobal flags, each also as a variable ETCDCTL_NAME:\n{}", flags(GLOBAL)));
    out
}

fn usage(path: &[&str], command: &Command) -> String {
    let mut out = format!("Usage: {} {}\n\n{}\n", path.join(" "), command.arguments, command.about);
    if !command.flags.is_empty() {
        out.push_str(&format!("\n{}", flags(command.flags)));
    }
    out
}

fn flags(flags: &[Flag]) -> String {
    let named = |flag: &Flag| {
        let short = flag.short.map_or("    ".to_owned(), |short| format!("-{short}, "));
        let value = match flag.kind {
            Kind::Switch => "",
            Kind::Text => "=TEXT",
            Kind::List => "=LIST",
            Kind::Number => "=N",
            Kind::Duration => "=TIME",
        };
        format!("  {short}--{}{value}", flag.name)
    };
    let width = flags.iter().map(|flag| named(flag).len()).max().unwrap_or_default();
    let line = |flag: &Flag| {
        let default = match flag.default {
            "" | "false" | "0" => String::new(),
            default => format!(" (default {default})"),
        };
        format!("{:width$}  {}{default}\n", named(flag), flag.help)
    };
    flags.iter().map(line).collect()
}

/// Reads an id in hexadecimal.
fn hex_id(text: &str, what: &str) -> Outcome<u64> {
    u64::from_str_radix(text, 16).map_err(|_| {
        let shown = quoted(text.as_bytes());
        let why = format!("strconv.ParseUint: parsing {shown}: invalid syntax");
        Failure::arguments(format!("bad {what} ({why}), expecting ID in Hex"))
    })
}

/// The end of the range of all keys that begin with `prefix`; a zero byte where there is none.
pub fn end_of_prefix(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < 0xff {
            end.push(last + 1);
            return end;
        }
    }
    vec![0]
}

/// Key and end of a range as `--prefix` and `--from-key` make them: an empty key is the first one.
fn range_of(values: &Values, key: &str, end: Option<&String>) -> (Vec<u8>, Vec<u8>) {
    let (prefix, from) = (values.switch("prefix"), values.switch("from-key"));
    match (key.as_bytes(), end) {
        (key, Some(end)) => (key.to_vec(), end.as_bytes().to_vec()),
        (b"", None) if prefix || from => (vec![0], vec![0]),
        (key, None) if prefix => (key.to_vec(), end_of_prefix(key)),
        (key, None) if from => (key.to_vec(), vec![0]),
        (key, None) => (key.to_vec(), Vec::new()),
    }
}

/// A flag that is a number, for tables.
const fn revision_flag(name: &'static str, help: &'static str) -> Flag {
    number(name, "0", help)
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule: CV-2
    #[test]
    fn a_command_is_found_by_a_beginning_that_no_other_has() {
        let found = |name: &str| find(COMMANDS, name).map(|command| command.name);
        assert_eq!(found("compact"), Some("compaction"));
        assert_eq!(found("ep"), None);
        assert_eq!((found("end"), found("mem")), (Some("endpoint"), Some("member")));
        assert_eq!((found("a"), found("xyz")), (None, None), "alarm and auth");
    }

    #[test]
    fn the_name_of_a_command_is_found_among_flags() {
        let words = |line: &str| line.split(' ').map(str::to_owned).collect::<Vec<_>>();
        assert_eq!(next_name(&words("--endpoints a:1 -w json --hex get k")), Some((5, "get".into())));
        assert_eq!(next_name(&words("--endpoints=a:1 put")), Some((1, "put".into())));
        assert_eq!(next_name(&words("--hex")), None);
    }

    #[test]
    fn the_end_of_a_prefix_is_the_next_key_that_does_not_begin_with_it() {
        assert_eq!(end_of_prefix(b"ab"), b"ac");
        assert_eq!(end_of_prefix(b"a\xff\xff"), b"b");
        assert_eq!(end_of_prefix(b"\xff"), b"\0");
    }
}

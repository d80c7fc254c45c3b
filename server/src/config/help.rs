// SPDX-License-Identifier: Apache-2.0
//! The text of `--help` and `--version`.
//!
//! Owns      the layout. The table of flags has the help text for each flag.
//! Holds     every flag of the table is listed, with its effect here if that differs from etcd.

use cairn_host::process::exit::ExitStatus;
use cairn_member::settings::flags::{FLAGS, Flag, FlagGroup, FlagKind, FlagSupport};

/// The width of a line, in characters.
const WIDTH: usize = 100;
const INDENT: usize = 8;

/// Returns the whole help text.
pub fn help() -> String {
    let mut out = String::from(
        "cairn: a key-value store that speaks the etcd v3 API\n\n\
         Usage: cairn [flags]\n       \
         cairn init                      create a secure cluster, see cairn init --help\n       \
         cairn join ADDRESS --token T    add this machine to a cluster\n       \
         cairn token                     print the join command for another machine\n       \
         cairn dev [--members 3]         run a temporary local cluster for testing\n       \
         cairn takeover COMMAND          rehearse or undo a takeover from etcd, see cairn takeover --help\n       \
         cairn cert COMMAND              init, issue, renew or revoke certificates, see cairn cert --help\n       \
         cairn gateway start             run a TCP proxy for a cluster, see cairn gateway --help\n       \
         cairn grpc-proxy start          run a gRPC proxy for a cluster, see cairn grpc-proxy --help\n\n\
         By default, Cairn keeps its data in ./default.etcd and listens for clients on localhost:2379.\n\
         It takes etcd's flags, as -name value or --name=value, and booleans as --flag or --flag=false.\n\
         If a flag is repeated, the last value wins. Each flag can also be set by an environment variable:\n\
         ETCD_ followed by its name in upper case, such as ETCD_DATA_DIR.\n",
    );
    for group in FlagGroup::ALL {
        out.push_str(&format!("\n{}\n", group.title()));
        if group == FlagGroup::Old {
            let names: Vec<String> = flags_of(group).map(|flag| format!("--{}", flag.name)).collect();
            wrap(&mut out, &names.join(", "), 2);
            continue;
        }
        for flag in flags_of(group) {
            describe(&mut out, flag);
        }
    }
    out.push_str("\nExit codes\n");
    for status in ExitStatus::ALL {
        out.push_str(&format!("  {}  {}\n", status as u8, status.meaning()));
    }
    out.push_str("  After a shutdown by signal, the shell reports 143 (SIGTERM) or 130 (SIGINT).\n");
    out
}

fn flags_of(group: FlagGroup) -> impl Iterator<Item = &'static Flag> {
    FLAGS.iter().filter(move |flag| flag.group == group)
}

fn describe(out: &mut String, flag: &Flag) {
    let default = match (flag.kind, flag.default) {
        (_, "") => String::new(),
        (FlagKind::Bool, "false") => String::new(),
        (_, default) => format!(" ({default})"),
    };
    let word = if flag.kind.word().is_empty() { String::new() } else { format!(" {}", flag.kind.word()) };
    out.push_str(&format!("  --{}{word}{default}\n", flag.name));
    wrap(out, flag.help, INDENT);
    match flag.class {
        FlagSupport::Maps(how) => wrap(out, &format!("Here: {how}."), INDENT),
        FlagSupport::Part(which) => wrap(out, &format!("Here: {which}."), INDENT),
        FlagSupport::NoEffect(reason) => {
            wrap(out, &format!("No effect here: {}.", reason.trim_end_matches('.')), INDENT)
        }
        FlagSupport::Refused(reason) => wrap(out, &format!("Refused here: {reason}."), INDENT),
        FlagSupport::AsEtcd | FlagSupport::Ignored | FlagSupport::Own => {}
    }
    match flag.key {
        "" => wrap(out, "It has no key in the config file.", INDENT),
        key if key != flag.name => wrap(out, &format!("Key in the config file: {key}"), INDENT),
        _ => {}
    }
}

fn wrap(out: &mut String, text: &str, indent: usize) {
    let mut column = 0;
    for word in text.split_whitespace() {
        if column > 0 && column + 1 + word.len() > WIDTH {
            out.push('\n');
            column = 0;
        }
        if column == 0 {
            out.extend(std::iter::repeat_n(' ', indent));
            column = indent;
        } else {
            out.push(' ');
            column += 1;
        }
        out.push_str(word);
        column += word.len();
    }
    out.push('\n');
}

/// Returns the text of `--version`. Test harnesses look for the line `etcd Version:` (FL-8).
pub fn version() -> String {
    format!(
        "Cairn Version: {}\netcd Version: {}\nGit SHA: {}\nGo Version: none, Cairn is written in Rust\nGo OS/Arch: linux/{}\n",
        env!("CARGO_PKG_VERSION"),
        crate::ETCD_VERSION,
        option_env!("CAIRN_GIT_SHA").unwrap_or("not recorded"),
        go_arch(),
    )
}

/// Returns that text for a binary that is named `etcd`. Tools take its first number for etcd's version.
pub fn version_as_etcd() -> String {
    let text = version();
    let (cairn, rest) = text.split_once('\n').expect("it has several lines");
    format!("{rest}{cairn}\n")
}

/// Returns Go's name for the architecture.
pub(crate) const fn go_arch() -> &'static str {
    if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_lists_every_flag_in_narrow_lines() {
        let text = help();
        for flag in FLAGS {
            assert!(text.contains(&format!("--{}", flag.name)), "{}", flag.name);
        }
        // Lines that begin with a flag may be longer, because a long default value cannot be wrapped.
        let wraps = |line: &&str| !line.starts_with("  --");
        let longest = text.lines().filter(wraps).max_by_key(|line| line.len()).expect("lines");
        assert!(longest.len() <= WIDTH + INDENT, "{longest}");
    }

    #[test]
    fn the_usage_names_every_command() {
        let text = help();
        let usage = text.split("\n\n").nth(1).expect("the second paragraph");
        for command in ["init", "join", "token", "dev", "cert", "gateway", "grpc-proxy"] {
            assert!(usage.contains(&format!("\n       cairn {command} ")), "{command}");
        }
        assert!(usage.contains("init, issue, renew or revoke"), "{usage}");
    }

    // rule: FL-8
    #[test]
    fn the_version_is_told_as_harnesses_read_it() {
        assert!(version().lines().any(|line| line == "etcd Version: 3.7.1"), "{}", version());
        assert!(version().starts_with("Cairn Version: "));
        assert!(version_as_etcd().starts_with("etcd Version: 3.7.1\n"));
    }
}

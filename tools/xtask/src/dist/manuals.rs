// SPDX-License-Identifier: Apache-2.0
//! The manual pages and completions of a release.
//!
//! Owns      their places under `share`, and the way from `--help` to roff.
//! Holds     a page says what the packaged program says.
//! Never     names a flag.

use std::collections::BTreeSet;
use std::path::Path;

use super::{Release, VERSION, copy, output, write};
use crate::Outcome;

/// The programs without pages of their own: name, purpose, and the commands that their help has in no list.
const DESCRIBED: [(&str, &str, &[&str]); 3] = [
    ("cairn", "key-value store that speaks the etcd v3 API", &["cert", "gateway", "grpc-proxy"]),
    ("cairnctl", "command line for Cairn and etcd", &[]),
    ("cairn-bench", "load generator for Cairn and etcd", &[]),
];

/// Each shell, where it looks for the script of a program, and the script that the build of `engine` leaves.
const SHELLS: [(&str, &str, &str); 3] = [
    ("bash", "bash-completion/completions/NAME", "engine.bash"),
    ("zsh", "zsh/vendor-completions/_NAME", "_engine"),
    ("fish", "fish/vendor_completions.d/NAME.fish", "engine.fish"),
];

pub(super) fn make(release: &Release, engine_docs: &Path) -> Outcome<()> {
    let share = release.tree.join("share");
    copy(&engine_docs.join("man1"), &share.join("man/man1"))?;
    for (shell, script_path, engine_script) in SHELLS {
        copy(
            &engine_docs.join("completions").join(engine_script),
            &share.join(script_path.replace("NAME", "engine")),
        )?;
        let script = output(release.command("cairnctl").args(["completion", shell]))?;
        write(&share.join(script_path.replace("NAME", "cairnctl")), &script)?;
    }
    for (name, purpose, commands) in DESCRIBED {
        let mut helps = Vec::new();
        for command in [""].iter().chain(commands) {
            collect(release, name, command, &mut helps)?;
        }
        write(&share.join(format!("man/man1/{name}.1")), &page(name, purpose, &helps))?;
        let script = share.join(SHELLS[0].1.replace("NAME", name));
        if !script.exists() {
            write(&script, &format!("complete -o default -W '{}' {name}\n", words(&helps)))?;
        }
    }
    Ok(())
}

/// Adds a command with its help, and then each that this help lists.
fn collect(
    release: &Release,
    program: &str,
    command: &str,
    helps: &mut Vec<(String, String)>,
) -> Outcome<()> {
    let help = output(release.command(program).args(command.split_whitespace()).arg("--help"))?;
    helps.push((command.trim().to_owned(), help.clone()));
    let sections = help.split("\n\n").filter_map(|section| section.split_once(":\n"));
    let lists = sections.filter(|(heading, _)| *heading == "Commands" || heading.ends_with(" commands"));
    let names = lists.flat_map(|(_, list)| list.lines().filter_map(|line| line.split_whitespace().next()));
    for name in names.filter(|name| *name != "help") {
        collect(release, program, &format!("{command} {name}"), helps)?;
    }
    Ok(())
}

fn page(name: &str, purpose: &str, helps: &[(String, String)]) -> String {
    let mut page =
        format!(".TH {} 1 \"\" \"Cairn {VERSION}\"\n.SH NAME\n{name} \\- {purpose}\n", name.to_uppercase());
    for (command, help) in helps {
        page +=
            &if command.is_empty() { ".SH DESCRIPTION".to_owned() } else { format!(".SS {name} {command}") };
        page += &format!(
            "\n.nf\n{}\n.fi\n",
            help.trim_end().replace('\\', "\\e").replace('-', "\\-").replace('\n', "\n\\&")
        );
    }
    page
}

/// Returns all commands and flags, with blanks between them.
fn words(helps: &[(String, String)]) -> String {
    let all = helps.iter().flat_map(|(_, help)| help.split(|c: char| !c.is_ascii_alphanumeric() && c != '-'));
    let words: BTreeSet<&str> = all
        .filter(|word| word.starts_with("--"))
        .chain(helps.iter().map(|(command, _)| command.as_str()))
        .collect();
    Vec::from_iter(words).join(" ")
}

// SPDX-License-Identifier: Apache-2.0
//! Conformance scripts: commands, and the expected answer of a server to each.
//!
//! A file under `tests/data` is a list of sections. A section begins with `== RULES: what it shows`. Lines with `> `
//! are commands, and the lines after a command are its answer. `#` begins a remark.
//!
//! - `== fresh …` starts a new server. Other sections continue with the same one.
//! - `== cairn …` skips the reference, which is known to differ there. `== etcd …` skips Cairn.
//! - `== anyrev …` ignores the revisions in headers.
//! - `flags: …` above the first section sets flags of the server, and `env: NAME=VALUE` a variable.
//!
//! Owns      the reading of files, and the comparison as text.
//! Holds     Cairn runs every section, and so does etcd 3.5.1 where it is available. So a script that is wrong about
//!           etcd fails.
//! Never     skips a line: a line that it does not understand fails.

mod parse;
mod session;
mod show;

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use crate::server::{Program, Server};
use crate::tools;
use session::Session;

/// Runs a file of `tests/data` against Cairn and against the reference.
///
/// `CAIRN_BLESS=etcd` or `CAIRN_BLESS=cairn` instead writes the answers of that server into the file.
///
/// # Panics
/// At the first section with another answer.
pub async fn check(file: &str) {
    tokio::task::LocalSet::new().run_until(check_locally(file)).await;
}

async fn check_locally(file: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("data").join(file);
    let text = std::fs::read_to_string(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    let script = Script::parse(&text);
    if let Ok(target) = std::env::var("CAIRN_BLESS") {
        return bless(&path, &script, &target).await;
    }
    if let Some(etcd) = tools::etcd() {
        run(&script, &Program::etcd(&etcd), true, file).await;
    }
    run(&script, &Program::cairn(), false, file).await;
}

/// A file of sections.
struct Script {
    flags: Vec<String>,
    env: Vec<(String, String)>,
    sections: Vec<Section>,
}

struct Section {
    title: String,
    fresh: bool,
    cairn_only: bool,
    etcd_only: bool,
    any_revision: bool,
    steps: Vec<Step>,
}

/// A command with its answer, or a remark, which is only kept.
enum Step {
    Command { line: String, answer: Vec<String> },
    Remark(String),
}

impl Script {
    fn parse(text: &str) -> Script {
        let mut script = Script { flags: Vec::new(), env: Vec::new(), sections: Vec::new() };
        for line in text.lines() {
            if let Some(title) = line.strip_prefix("== ") {
                let words: Vec<&str> = title
                    .split(' ')
                    .take_while(|w| matches!(*w, "fresh" | "cairn" | "etcd" | "anyrev"))
                    .collect();
                script.sections.push(Section {
                    title: title.to_owned(),
                    fresh: words.contains(&"fresh"),
                    cairn_only: words.contains(&"cairn"),
                    etcd_only: words.contains(&"etcd"),
                    any_revision: words.contains(&"anyrev"),
                    steps: Vec::new(),
                });
                continue;
            }
            let Some(section) = script.sections.last_mut() else {
                let variable = line.strip_prefix("env: ").and_then(|variable| variable.split_once('='));
                script.env.extend(variable.map(|(name, value)| (name.to_owned(), value.to_owned())));
                script.flags.extend(
                    line.strip_prefix("flags: ").into_iter().flat_map(str::split_whitespace).map(Into::into),
                );
                continue;
            };
            if let Some(command) = line.strip_prefix("> ") {
                section.steps.push(Step::Command { line: command.to_owned(), answer: Vec::new() });
            } else if line.is_empty() || line.starts_with('#') {
                section.steps.push(Step::Remark(line.to_owned()));
            } else if let Some(Step::Command { answer, .. }) = section.steps.last_mut() {
                answer.push(line.to_owned());
            } else {
                panic!("{line:?} of {:?} is no command, answer or remark", section.title);
            }
        }
        script
    }

    fn program(&self, program: &Program) -> Program {
        let mut program = program.clone();
        program.args.extend(self.flags.iter().cloned());
        program.env.extend(self.env.iter().cloned());
        program
    }
}

impl Section {
    fn is_for(&self, reference: bool) -> bool {
        if reference { !self.cairn_only } else { !self.etcd_only }
    }

    async fn answer(&self, session: &mut Session, line: &str) -> Vec<String> {
        let lines = session.run(line).await;
        if self.any_revision { lines.into_iter().map(without_revision).collect() } else { lines }
    }
}

/// Replaces the revision in a line that begins with `@5` by `@N`.
fn without_revision(line: String) -> String {
    match line.strip_prefix('@') {
        Some(rest) => format!("@N{}", rest.trim_start_matches(|c: char| c.is_ascii_digit())),
        None => line,
    }
}

async fn run(script: &Script, program: &Program, reference: bool, file: &str) {
    let program = script.program(program);
    let mut session: Option<Session> = None;
    for section in script.sections.iter().filter(|s| s.is_for(reference)) {
        if section.fresh {
            session = None;
        }
        let session = session.get_or_insert(Session::new(Server::start(program.clone()).await).await);
        let mut expected = String::new();
        let mut actual = String::new();
        for step in &section.steps {
            let Step::Command { line, answer } = step else { continue };
            let answered = section.answer(session, line).await;
            for (out, lines) in [(&mut expected, answer), (&mut actual, &answered)] {
                writeln!(out, "> {line}\n{}", lines.join("\n")).expect("a string takes all that is written");
            }
        }
        let name = program.path.file_name().map(|n| n.to_string_lossy().into_owned()).unwrap_or_default();
        assert!(
            expected == actual,
            "{file}: {name} answers otherwise in the section\n== {}\n{}",
            section.title,
            difference(&expected, &actual)
        );
    }
}

/// Shows both texts line by line, up to a few lines after the first difference.
fn difference(expected: &str, actual: &str) -> String {
    let mut e = expected.lines();
    let mut a = actual.lines();
    let mut out = String::new();
    loop {
        match (e.next(), a.next()) {
            (Some(x), Some(y)) if x == y => writeln!(out, "  {x}"),
            (None, None) => return out,
            (x, y) => {
                let rest_e: Vec<&str> = x.into_iter().chain(e).take(AFTER).collect();
                let rest_a: Vec<&str> = y.into_iter().chain(a).take(AFTER).collect();
                writeln!(out, "expected:\n  {}\nactual:\n  {}", rest_e.join("\n  "), rest_a.join("\n  "))
                    .expect("a string takes all that is written");
                return out;
            }
        }
        .expect("a string takes all that is written");
    }
}

const AFTER: usize = 12;

/// Writes the target's answers into the file. Sections that skip the target stay as they are.
async fn bless(path: &PathBuf, script: &Script, target: &str) {
    let (program, reference) = match target {
        "etcd" => (Program::etcd(&tools::etcd().expect("to bless with etcd, it must be had")), true),
        "cairn" => (Program::cairn(), false),
        other => panic!("CAIRN_BLESS is etcd or cairn, not {other}"),
    };
    let program = script.program(&program);
    let mut out = String::new();
    for (name, value) in &script.env {
        writeln!(out, "env: {name}={value}").expect("a string takes all that is written");
    }
    if !script.flags.is_empty() {
        writeln!(out, "flags: {}\n", script.flags.join(" ")).expect("a string takes all that is written");
    }
    let mut session: Option<Session> = None;
    for section in &script.sections {
        writeln!(out, "== {}", section.title).expect("a string takes all that is written");
        let asked = section.is_for(reference);
        if asked && section.fresh {
            session = None;
        }
        for step in &section.steps {
            let lines = match step {
                Step::Remark(line) => vec![line.clone()],
                Step::Command { line, answer } => {
                    let answer = if asked {
                        if session.is_none() {
                            session = Some(Session::new(Server::start(program.clone()).await).await);
                        }
                        section.answer(session.as_mut().expect("it was just started"), line).await
                    } else {
                        answer.clone()
                    };
                    [vec![format!("> {line}")], answer].concat()
                }
            };
            writeln!(out, "{}", lines.join("\n")).expect("a string takes all that is written");
        }
    }
    std::fs::write(path, out).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
}

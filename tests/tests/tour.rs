// SPDX-License-Identifier: Apache-2.0
//! Types every command line of the README and the pages under `docs/` with the programs of the release archive. Its
//! output must match the page.
//!
//! Holds     1. all lines of the page run in their order, against one server;
//!           2. they run in the directory where the server was started: its data is in `default.etcd`;
//!           3. the ports of other members on the page are replaced by free ones, in commands and in outputs.
//! Never     changes the output of a line before the comparison.

use std::path::Path;
use std::process::{Command, Stdio};

use cairn_tests::server::{Program, Server, free_ports};
use cairn_tests::tools;
use rustix::process::{Pid, Signal, kill_process};

/// In the order in which a newcomer reads them: each goes on with the data of the one before.
const PAGES: [&str; 6] = [
    include_str!("../../README.md"),
    include_str!("../../docs/tutorial.md"),
    include_str!("../../docs/cluster.md"),
    include_str!("../../docs/security-setup.md"),
    include_str!("../../docs/operating.md"),
    include_str!("../../docs/files.md"),
];

/// Brings a new server to the revision at which the tutorial leaves it.
const TO_REVISION_10: &str =
    "```console\n$ for n in {2..10}; do cairnctl --endpoints localhost:2379 put k $n; done >/dev/null\n```";

/// Time limit for each line, in seconds.
const LINE_S: &str = "30";

/// A line of the page and the output below it.
struct Line {
    typed: String,
    response: String,
}

fn tour(pages: &[&str]) -> Vec<Line> {
    let mut lines: Vec<Line> = Vec::new();
    for block in pages.iter().flat_map(|page| page.split("```console\n").skip(1)) {
        let block = block.split("```").next().expect("a first part");
        for text in block.lines() {
            match text.strip_prefix("$ ") {
                Some(typed) => lines.push(Line { typed: typed.to_owned(), response: String::new() }),
                None => {
                    let line = lines.last_mut().expect("a block begins with a line to type");
                    line.response += text;
                    line.response += "\n";
                }
            }
        }
    }
    lines
}

/// Returns a function that replaces the page's ports by free ones, except those of the first member. The page has
/// four members without TLS, and three with it.
fn others() -> impl Fn(&str) -> String {
    let named = |(member, of): (u16, u16)| [format!("{member}{of}379"), format!("{member}{of}380")];
    let all = (1..=4).map(|member| (member, 2)).chain((1..=3).map(|member| (member, 3)));
    let pairs: Vec<([String; 2], [u16; 2])> =
        all.map(|member| (named(member), free_ports().into())).collect();
    move |text| {
        let all = pairs.iter().flat_map(|(named, free)| named.iter().zip(free));
        all.fold(text.to_owned(), |text, (named, free)| text.replace(named, &free.to_string()))
    }
}

/// The members that lines of the page start. Each line stores the process id in a file. Dropping this value ends the
/// members that still run.
struct Members<'a>(&'a Path);

impl Drop for Members<'_> {
    fn drop(&mut self) {
        for member in ["m1", "m2", "m3", "m4", "s1", "s2", "s3"] {
            let pid = std::fs::read_to_string(self.0.join(format!("{member}.pid"))).ok();
            let Some(pid) = pid.and_then(|pid| Pid::from_raw(pid.trim().parse().ok()?)) else { continue };
            // Another process may have this id by now. The working directory shows whether it is ours.
            let runs_in = std::fs::read_link(format!("/proc/{}/cwd", pid.as_raw_nonzero()));
            if runs_in.is_ok_and(|dir| dir == self.0) {
                let _gone = kill_process(pid, Signal::KILL);
            }
        }
    }
}

#[tokio::test]
async fn every_line_of_the_tour_answers_as_the_page_says() {
    let Some(etcd) = tools::etcd() else { return };
    let dir = tempfile::tempdir().expect("a temporary directory");
    let archive = tools::release(dir.path()).archive().expect("the archive is made");
    let unpacked =
        Command::new("tar").current_dir(&dir).args(["--strip-components=1", "-xf"]).arg(archive).status();
    assert!(unpacked.expect("tar runs").success());
    let bin = dir.path().join("bin");
    type_pages(&[TO_REVISION_10, include_str!("../../docs/cairnctl.md")], 9, &bin).await;
    type_pages(&[include_str!("../../docs/limits.md")], 9, &bin).await;
    type_pages(&PAGES, 53, &bin).await;

    // The pages also hold for etcd's own client.
    std::fs::remove_file(bin.join("etcdctl")).expect("the archive has this link");
    std::os::unix::fs::symlink(etcd.etcdctl, bin.join("etcdctl")).expect("a link");
    type_pages(&PAGES, 53, &bin).await;
}

async fn type_pages(pages: &[&str], lines_min: usize, bin: &Path) {
    let server = Server::start(Program { path: bin.join("cairn"), ..Program::cairn() }).await;
    let lines = tour(pages);
    assert!(lines.len() >= lines_min, "the tour has shrunk to {} lines", lines.len());
    let path = format!("{}:{}", bin.display(), std::env::var("PATH").expect("a path"));
    let here = tempfile::tempdir().expect("a temporary directory");
    std::os::unix::fs::symlink(server.data_dir(), here.path().join("default.etcd")).expect("a link");
    let _members = Members(here.path());
    let others = others();
    // A page that names its endpoint gets no variable for it.
    let names_endpoint = lines[0].typed.contains("localhost:2379");
    let ports = |text: &str| {
        if names_endpoint { text.replace("localhost:2379", &server.url()) } else { others(text) }
    };
    for line in &lines {
        let line = Line { typed: ports(&line.typed), response: ports(&line.response) };
        let output = Command::new("timeout")
            .args([LINE_S, "bash", "-c", &line.typed])
            .env("PATH", &path)
            .current_dir(&here)
            .env("XDG_CONFIG_HOME", here.path())
            .envs((!names_endpoint).then(|| ("ETCDCTL_ENDPOINTS", server.url())))
            .stdin(Stdio::null())
            .stderr(Stdio::piped())
            .output()
            .expect("bash runs");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert_eq!(String::from_utf8_lossy(&output.stdout), line.response, "$ {}\n{errors}", line.typed);
    }
    println!("{} lines typed", lines.len());
}

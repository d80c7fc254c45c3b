// SPDX-License-Identifier: Apache-2.0
//! Types the `console` blocks of the manual into one shell, with the programs of the release archive.
//!
//! Owns      the shell, the waiting, and the ways in which an output may differ from its page.
//! Holds     1. a line `...` on a page stands for any lines, and `...` inside a line for any text;
//!           2. an id on a page stands for the id that the server first prints in its place, also in later commands;
//!           3. free ports replace those of a page, in commands and in outputs;
//!           4. a command runs once. Only on a page that starts members is it repeated until its output matches;
//!           5. the first server has its data in `default.etcd` of the shell's directory.
//! Never     leaves a process of the shell running.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write as _;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use cairn_tests::process::{ProcessGroup, bounded_command};
use cairn_tests::server::{Program, Server, free_ports};
use cairn_tests::tools;
use regex::{Captures, Regex};
use tempfile::TempDir;

/// The pages that share one server, in a newcomer's order. Each has at least this many commands.
const GUIDES: &[(&str, usize)] = &[
    ("README.md", 2),
    ("docs/tutorial.md", 28),
    ("docs/cairnctl.md", 13),
    ("docs/cluster.md", 25),
    ("docs/security-setup.md", 26),
    ("docs/files.md", 9),
];

/// Each of these pages begins with a new server.
const BACKUPS: &[(&str, usize)] = &[("docs/backups.md", 6)];
const LIMITS: &[(&str, usize)] = &[("docs/limits.md", 15)];

/// The time for one command, with all its repetitions.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The shell and its jobs end after this many seconds, even if the test is killed.
const SHELL_LIFE_S: u32 = 600;

/// The id of a lease, a member or a cluster. etcdctl pads a short one with spaces.
static ID: LazyLock<Regex> = LazyLock::new(|| regex(r" *\b([0-9a-f]{15,16})\b"));
static ADDRESS: LazyLock<Regex> = LazyLock::new(|| regex(r"127\.0\.0\.1:\d+|localhost:2379"));
/// Bash prints this line beside any later command, once it notices that a job has ended.
static JOB_NOTICE: LazyLock<Regex> =
    LazyLock::new(|| regex(r"(?m)^bash: line \d+: +\d+ (Killed|Terminated) .*\n"));

#[tokio::test]
async fn every_command_of_the_guides_prints_what_its_page_says() {
    let Some(etcd) = tools::etcd() else { return };
    let dir = tempfile::tempdir().expect("a temporary directory");
    let archive = tools::release(dir.path()).archive().expect("the archive is made");
    let unpacked =
        Command::new("tar").current_dir(&dir).args(["--strip-components=1", "-xf"]).arg(archive).status();
    assert!(unpacked.expect("tar runs").success());
    let bin = dir.path().join("bin");
    type_pages(BACKUPS, &bin).await;
    type_pages(LIMITS, &bin).await;
    type_pages(GUIDES, &bin).await;

    // The pages also hold for etcd's own client.
    fs::remove_file(bin.join("etcdctl")).expect("the archive has this link");
    symlink(etcd.etcdctl, bin.join("etcdctl")).expect("a link");
    type_pages(GUIDES, &bin).await;
}

async fn type_pages(pages: &[(&str, usize)], bin: &Path) {
    let server = Server::start(Program { path: bin.join("cairn"), ..Program::cairn() }).await;
    let mut shell = Shell::start(bin, &server);
    let mut addresses = BTreeMap::from([("localhost:2379".to_owned(), server.url())]);
    for &(name, steps_min) in pages {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(name);
        let page = fs::read_to_string(path).expect("the page is there");
        let page = ADDRESS.replace_all(&page, |address: &Captures<'_>| {
            let free = || format!("127.0.0.1:{}", free_ports().0);
            addresses.entry(address[0].to_owned()).or_insert_with(free).clone()
        });
        let steps = parse_steps(&page);
        assert!(steps.len() >= steps_min, "{name} has shrunk to {} commands", steps.len());

        // The variable stands in for the default endpoint. etcdctl refuses it beside the flag.
        if steps.iter().any(|step| step.command.contains("--endpoints")) {
            shell.send("unset ETCDCTL_ENDPOINTS");
        } else {
            shell.send(&format!("export ETCDCTL_ENDPOINTS={}", server.url()));
        }
        let starts_members = steps.iter().any(|step| step.command.starts_with("cairn --"));
        for step in &steps {
            shell.check_step(step, starts_members).await;
        }
    }
}

/// A command of a page, what the reader types into it, and what it prints.
#[derive(Default)]
struct Step {
    command: String,
    input: String,
    output: String,
}

fn parse_steps(page: &str) -> Vec<Step> {
    let blocks = page.split("```console").skip(1).filter_map(|block| block.split("\n```").next());
    blocks.flat_map(|block| block.split("\n$ ").skip(1)).map(parse_step).collect()
}

fn parse_step(text: &str) -> Step {
    let mut step = Step::default();
    let mut prompted = false;
    for line in text.lines() {
        let part = if step.command.is_empty() || step.command.ends_with("\\\n") {
            &mut step.command
        } else if prompted {
            // The reader answers a prompt with lines, and ends them with an empty one.
            prompted = !line.is_empty();
            &mut step.input
        } else {
            prompted = step.command.contains("--interactive") && line.ends_with(':');
            &mut step.output
        };
        *part += line;
        *part += "\n";
    }
    step
}

/// One bash, which keeps its variables and jobs from command to command.
struct Shell {
    /// Bash and its jobs. They end before their directory goes.
    processes: ProcessGroup,
    dir: TempDir,
    runs: usize,
    /// The server's id for each id of the pages.
    ids: BTreeMap<String, String>,
}

impl Shell {
    fn start(bin: &Path, server: &Server) -> Shell {
        let dir = tempfile::tempdir().expect("a temporary directory");
        symlink(server.data_dir(), dir.path().join("default.etcd")).expect("a link");
        let mut command = bounded_command(SHELL_LIFE_S);
        command
            .arg("bash")
            .env("PATH", format!("{}:{}", bin.display(), std::env::var("PATH").expect("a path")))
            .env("XDG_CONFIG_HOME", dir.path())
            .current_dir(&dir)
            .stdin(Stdio::piped());
        Shell { processes: ProcessGroup::spawn(&mut command), dir, runs: 0, ids: BTreeMap::new() }
    }

    fn send(&mut self, line: &str) {
        writeln!(self.processes.stdin().as_mut().expect("a pipe"), "{line}").expect("bash reads");
    }

    /// Types a step, and waits until its output matches the page.
    async fn check_step(&mut self, step: &Step, may_repeat: bool) {
        let deadline = Instant::now() + STEP_TIMEOUT;
        let in_background = step.command.ends_with("&\n");
        self.begin_run(step);
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let done = self.dir.path().join(format!(".done-{}", self.runs)).exists();
            let output = fs::read_to_string(self.dir.path().join(format!(".output-{}", self.runs)));
            let output = output.unwrap_or_default();
            if done && self.match_output(step, &JOB_NOTICE.replace_all(&output, "")) {
                return;
            }
            let may_still_match = (!done || in_background || may_repeat) && Instant::now() < deadline;
            assert!(may_still_match, "$ {}printed:\n{output}\nThe page says:\n{}", step.command, step.output);
            if done && !in_background {
                self.begin_run(step);
            }
        }
    }

    /// Each run has a file of its own, because a job keeps writing to the file with which it began.
    fn begin_run(&mut self, step: &Step) {
        self.runs += 1;
        let command =
            self.ids.iter().fold(step.command.clone(), |text, (page, real)| text.replace(page, real));
        fs::write(self.dir.path().join(".input"), &step.input).expect("the input is written");
        self.send(&format!("{{ {command}}} <.input >.output-{0} 2>&1; : >.done-{0}", self.runs));
    }

    /// Returns whether the output matches the page. If it does, remembers the ids in it.
    fn match_output(&mut self, step: &Step, output: &str) -> bool {
        let [expected, output] = [step.output.as_str(), output].map(|text| {
            let mut lines: Vec<&str> = text.split_inclusive('\n').collect();
            if step.command.contains("member list") {
                // The list is in the order of the ids, which depend on the ports.
                lines.sort_by_key(|line| line.split(", ").nth(2));
            }
            lines.concat()
        });
        let Some(found) = output_pattern(&expected).captures(&output) else { return false };
        let mut ids = self.ids.clone();
        let consistent =
            ID.captures_iter(&expected).zip(found.iter().skip(1).flatten()).all(|(page, real)| {
                *ids.entry(page[1].to_owned()).or_insert_with(|| real.as_str().to_owned()) == real.as_str()
            });
        if consistent {
            self.ids = ids;
        }
        consistent
    }
}

/// Turns an output of a page into a pattern with one group for each id.
fn output_pattern(expected: &str) -> Regex {
    let line_pattern = |line: &str| match line {
        "..." => r"(?:.*\n)*".to_owned(),
        _ => ID.replace_all(&regex::escape(line), " *([0-9a-f]+)").replace(r"\.\.\.", ".*") + r"\n",
    };
    regex(&format!("^{}$", expected.lines().map(line_pattern).collect::<String>()))
}

fn regex(pattern: &str) -> Regex {
    Regex::new(pattern).expect("a valid pattern")
}

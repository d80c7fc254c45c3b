// SPDX-License-Identifier: Apache-2.0
//! Every command of `etcdctl` while one of three members is sick: with etcd's tool and with ours, and through etcd's
//! gRPC proxy and through ours.
//!
//! Owns      the programs, the columns, and the order in which tries and faults happen.
//! Holds     1. in each column, both tools and both proxies meet the same fault on the same cluster;
//!           2. CI uses etcd 3.5.1, and leaves out the slow rows. The full run uses etcd 3.7 and all rows.
//! Never     repeats a try that failed.

#[macro_use]
mod admin;
mod attempt;
mod cluster;
mod lasting;
mod operator;
mod relay;
mod rows;
mod short;
mod users;
mod verdict;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_tests::cluster::HUNG;
use cairn_tests::{scale, tools};
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, JoinSet};

use self::cluster::{Cluster, Phase, Shared};
use self::rows::{Kind, ROWS, Row, commands_of};
use self::verdict::{Record, Table};
use crate::etcdctl::process::{Process, link_as_etcdctl};

/// The time in which a client that is connected must notice a sick member. A write that it sends there earlier may or
/// may not happen, so no client can repeat it.
const NOTICE: Duration = Duration::from_secs(4);

/// Columns at a time in a full run. With more, two cores are so busy that healthy members lose each other.
const FULL_COLUMNS_MAX: usize = 2;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    /// SIGSTOP.
    Frozen,
    /// SIGKILL.
    Killed,
    /// SIGTERM and a new start.
    Restart,
    /// A restart of all three members in turn.
    Rolling,
    /// The member serves clients, but reaches no peer. So it has no leader.
    CutOff,
    /// The command's token ends, because its user's password is set again.
    Token,
}

impl Fault {
    const ALL: &[Fault] =
        &[Fault::Frozen, Fault::CutOff, Fault::Killed, Fault::Restart, Fault::Rolling, Fault::Token];

    fn name(self) -> &'static str {
        match self {
            Fault::Frozen => "frozen",
            Fault::Killed => "killed",
            Fault::Restart => "restart",
            Fault::Rolling => "rolling",
            Fault::CutOff => "cut-off",
            Fault::Token => "token",
        }
    }
}

/// The program that a try puts to the test. The client of both proxies is etcd's tool.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Subject {
    EtcdTool,
    /// `cairnctl` under the name `etcdctl`.
    Link,
    Cairnctl,
    EtcdProxy,
    CairnProxy,
}

impl Subject {
    fn all() -> Vec<Subject> {
        let all =
            [Subject::EtcdTool, Subject::Link, Subject::Cairnctl, Subject::EtcdProxy, Subject::CairnProxy];
        all.into_iter().filter(|subject| *subject != Subject::Cairnctl || scale::is_full()).collect()
    }

    fn name(self) -> &'static str {
        match self {
            Subject::EtcdTool => "etcd's etcdctl",
            Subject::Link => "ours as etcdctl",
            Subject::Cairnctl => "cairnctl",
            Subject::EtcdProxy => "etcd's proxy",
            Subject::CairnProxy => "our proxy",
        }
    }

    fn is_proxy(self) -> bool {
        matches!(self, Subject::EtcdProxy | Subject::CairnProxy)
    }

    fn is_reference(self) -> bool {
        matches!(self, Subject::EtcdTool | Subject::EtcdProxy)
    }
}

struct Programs {
    etcd: PathBuf,
    etcdctl: PathBuf,
    cairn: PathBuf,
    cairnctl: PathBuf,
    link: PathBuf,
}

impl Programs {
    /// Returns `None` after counting a skip.
    fn find(dir: &Path) -> Option<Programs> {
        let (etcd, etcdctl) = if scale::is_full() {
            (tools::etcd_3_7()?, tools::etcd_3_7_tools()?.join("etcdctl"))
        } else {
            tools::etcd().map(|etcd| (etcd.etcd, etcd.etcdctl))?
        };
        let cairn = tools::cairn();
        let cairnctl = tools::cairnctl();
        Some(Programs { etcd, etcdctl, cairn, cairnctl, link: link_as_etcdctl(dir) })
    }

    fn tool(&self, subject: Subject) -> &Path {
        match subject {
            Subject::Link => &self.link,
            Subject::Cairnctl => &self.cairnctl,
            Subject::EtcdTool | Subject::EtcdProxy | Subject::CairnProxy => &self.etcdctl,
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn one_sick_member_stops_no_command_with_our_tool_or_through_our_proxy() {
    let dir = tempfile::tempdir().expect("a directory");
    let Some(programs) = Programs::find(dir.path()).map(Arc::new) else { return };
    let rows = chosen_rows(&programs).await;
    let faults = chosen_faults();
    let (loads, others): (Vec<&Row>, Vec<&Row>) = rows.iter().partition(|row| row.kind == Kind::Load);
    let mut records = Vec::new();
    for rows in [others, loads].iter().filter(|rows| !rows.is_empty()) {
        for faults in faults.chunks(if scale::is_full() { FULL_COLUMNS_MAX } else { faults.len() }) {
            records.extend(run_columns(&programs, faults, rows).await);
        }
    }

    let tables = [false, true].map(|proxy| {
        let subjects = Subject::all().into_iter().filter(|subject| subject.is_proxy() == proxy).collect();
        Table { rows: &rows, faults: &faults, subjects, records: &records }
    });
    println!("{}", tables.iter().flat_map(Table::faults_of_etcd).collect::<Vec<_>>().join("\n"));
    let tool = version(&programs.etcdctl, "version").await;
    let proxy = version(&programs.etcd, "--version").await;
    println!("\nThree members of Cairn, etcdctl {tool}, and the gRPC proxy of etcd {proxy}");
    println!("{} of {} rows, {} of {} faults", rows.len(), ROWS.len(), faults.len(), Fault::ALL.len());
    println!("\n{}\n\n{}", tables[0].text(), tables[1].text());
    let wrong: Vec<String> = tables.iter().flat_map(Table::faults_of_ours).collect();
    assert!(wrong.is_empty(), "{} cells fail\n{}", wrong.len(), wrong.join("\n"));
}

/// Checks the rows against the help of both tools, and returns those of this run.
async fn chosen_rows(programs: &Programs) -> Vec<&'static Row> {
    let ours = commands_of(&programs.link).await;
    let theirs = commands_of(&programs.etcdctl).await;
    for command in ROWS.iter().map(Row::command) {
        assert!(ours.contains(command), "our help lacks `{command}`");
        let too_new = command.starts_with("downgrade") && !scale::is_full();
        assert!(theirs.contains(command) || too_new, "etcd's help lacks `{command}`");
    }
    let fits = |row: &&Row| scale::is_full() || !matches!(row.kind, Kind::Alone | Kind::Load);
    let is_chosen = |row: &&Row| is_chosen("CAIRN_TABLE_ROWS", row.command());
    let rows: Vec<_> =
        ROWS.iter().filter(|row| theirs.contains(row.command())).filter(fits).filter(is_chosen).collect();
    assert!(!rows.is_empty(), "CAIRN_TABLE_ROWS names no command of this run");
    rows
}

fn chosen_faults() -> Vec<Fault> {
    let faults: Vec<_> =
        Fault::ALL.iter().copied().filter(|f| is_chosen("CAIRN_TABLE_FAULTS", f.name())).collect();
    assert!(!faults.is_empty(), "CAIRN_TABLE_FAULTS names no column");
    faults
}

/// To repeat a part of the table, a variable may list names with commas between them.
fn is_chosen(variable: &str, name: &str) -> bool {
    std::env::var(variable).ok().is_none_or(|names| names.split(',').any(|chosen| chosen == name))
}

async fn run_columns(programs: &Arc<Programs>, faults: &[Fault], rows: &[&'static Row]) -> Vec<Record> {
    let mut columns = JoinSet::new();
    for &fault in faults {
        columns.spawn(run_column(programs.clone(), fault, rows.to_vec()));
    }
    columns.join_all().await.into_iter().flatten().collect()
}

async fn run_column(programs: Arc<Programs>, fault: Fault, rows: Vec<&'static Row>) -> Vec<Record> {
    let mut cluster = Cluster::start(fault, programs).await;
    let shared = cluster.shared.clone();
    let (starting, mut started) = mpsc::channel(1);
    let lasting = spawn_tries(&shared, &rows, &[Kind::Lasting, Kind::Load], Some(starting));
    // Nobody sends. The channel closes when each lasting command works or has failed.
    started.recv().await;

    let view = shared.view.clone().write_owned().await;
    shared.phase.send_replace(Phase::Imminent);
    cluster.strike(&view).await;
    shared.phase.send_replace(Phase::Begun);
    let kinds = [Kind::Short, Kind::InTurn];
    let short = match fault {
        Fault::Restart | Fault::Rolling => {
            let short = spawn_tries(&shared, &rows, &kinds, None);
            cluster.restart_until(view, || short.is_finished()).await;
            short
        }
        Fault::Token => {
            drop(view);
            spawn_tries(&shared, &rows, &kinds, None)
        }
        Fault::Frozen | Fault::Killed | Fault::CutOff => {
            drop(view);
            tokio::time::sleep(NOTICE).await;
            shared.phase.send_replace(Phase::Settled);
            spawn_tries(&shared, &rows, &kinds, None)
        }
    };
    let mut records = short.await.expect("no set-up fails");
    shared.phase.send_replace(Phase::Settled);
    records.extend(lasting.await.expect("no set-up fails"));

    if rows.iter().any(|row| row.kind == Kind::Alone) {
        let view = shared.view.clone().write_owned().await;
        let alone = spawn_tries(&shared, &rows, &[Kind::Alone], None);
        cluster.restart_until(view, || alone.is_finished()).await;
        records.extend(alone.await.expect("no set-up fails"));
    }
    records
}

/// Runs all tries of the rows of some kinds.
fn spawn_tries(
    shared: &Arc<Shared>,
    rows: &[&'static Row],
    kinds: &[Kind],
    starting: Option<mpsc::Sender<()>>,
) -> JoinHandle<Vec<Record>> {
    let mut tries = Vec::new();
    for &row in rows.iter().filter(|row| kinds.contains(&row.kind)) {
        let count = if row.kind == Kind::Load { 1 } else { scale::count(1, 3) };
        for subject in Subject::all().repeat(count) {
            let shared = shared.clone();
            let starting = starting.clone();
            let fault = shared.fault;
            let run = async move {
                Record {
                    row: row.name,
                    fault,
                    subject,
                    outcome: attempt::run(shared, row, subject, starting).await,
                }
            };
            tries.push((row.kind, run));
        }
    }
    tokio::spawn(async move {
        let mut records = Vec::new();
        let mut running = JoinSet::new();
        for (kind, run) in tries {
            if kind == Kind::Alone {
                records.push(run.await);
            } else {
                running.spawn(run);
            }
        }
        records.extend(running.join_all().await);
        records
    })
}

async fn version(program: &Path, argument: &str) -> String {
    let output = Process::start(program, [argument]).succeeded(Instant::now() + HUNG).await;
    let output = output.expect("the program prints its version");
    output.lines().next().and_then(|line| line.rsplit(' ').next()).expect("a version").to_owned()
}

// SPDX-License-Identifier: Apache-2.0
//! The members of a demonstration, and all that lasts from one step to the next.
//!
//! Owns      their directories and their control group, the fill, and the line of progress that comes on a schedule.
//! Holds     1. a member has default flags, except for its quota;
//!           2. a member that has ended by itself fails the step that notices it. The next step starts it again.
//! Never     begins a fill for which the disk has no room.

use std::collections::BTreeMap;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use cairn_tests::client::Client;
use cairn_tests::process::ChildGuard;
use cairn_tests::server::{Program, Server};
use cairn_tests::{scale, tools};
use serde_json::Value;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::large::cgroup::{MemoryCgroup, machine_memory_bytes};
use crate::large::compactor::{Compactor, FillHistory};
use crate::large::ledger::Ledger;
use crate::large::report::{StepRunner, figure, goal, progress, seconds};
use crate::large::requests::{self, POLL_INTERVAL};
use crate::large::settings::{self, MB, Settings};
use crate::large::tool::ToolProcess;

/// The value of an object of the fill, and what it takes in the store.
const OBJECT_BYTES: u64 = 4096;
const STORED_OBJECT_BYTES: u64 = 4300;
/// A fill goes on where it has stopped, so one slow request does not end a run.
const FILL_ATTEMPTS: u32 = 4;
/// The quota has this much beyond twice the store.
const QUOTA_SPARE_BYTES: u64 = 8 << 30;
/// No demonstration has more steps.
const STEPS_MAX: u32 = 9;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);

/// The fields end in this order.
pub(super) struct Fixture {
    pub settings: Settings,
    pub ledger: Ledger,
    pub compactor: Arc<Compactor>,
    /// One for each member. A member keeps its URLs when it is replaced.
    pub clients: Vec<Client>,
    _monitor: JoinSet<()>,
    pub members: Vec<Server>,
    pub cgroup: Option<Arc<MemoryCgroup>>,
    _cleaner: Cleaner,
}

impl Fixture {
    /// Prepares the members, and starts none.
    pub(super) fn new(steps: &StepRunner, settings: Settings, count: usize) -> Fixture {
        let _runtime = steps.runtime.enter();
        let program = Program::cairn();
        // A tool that must be built is built now, and not beside a measurement.
        tools::cairn_bench();
        tools::engine();
        let quota = 2 * settings.store_bytes + QUOTA_SPARE_BYTES;
        let program = program.arg(format!("--quota-backend-bytes={quota}"));
        let cgroup = limit_memory(settings.memory_bytes).map(Arc::new);
        let within = cgroup.as_ref().map_or_else(Vec::new, |cgroup| cgroup.command_prefix());
        let member = |_| {
            let mut member = Server::idle_within(program.clone(), "127.0.0.1".to_owned(), within.clone());
            member.set_life(settings.longest_step() * STEPS_MAX);
            progress(format_args!("a member at {} in {}", member.url(), home(&member).display()));
            member
        };
        let members: Vec<Server> = (0..count).map(member).collect();
        let clients: Vec<Client> = members.iter().map(|member| Client::lazy(&member.url())).collect();
        let ledger = Ledger::default();
        Fixture {
            _monitor: JoinSet::from_iter([monitor(clients.clone(), ledger.clone(), cgroup.clone())]),
            _cleaner: Cleaner::spawn(&members, cgroup.as_deref()),
            compactor: Arc::default(),
            settings,
            ledger,
            clients,
            members,
            cgroup,
        }
    }

    /// Starts the first member and fills it. `history_bytes` of its store are old values.
    pub(super) async fn fill(&mut self, history_bytes: u64) {
        let wanted = self.settings.store_bytes * self.members.len() as u64 * 5 / 4;
        let free = free_bytes();
        assert!(free >= wanted, "TMPDIR has {} MB free, and {} MB are needed", free / MB, wanted / MB);
        self.start_member(0).await;
        let begin = Instant::now();
        let first = &self.clients[..1];
        self.write_objects(history_bytes, 0).await;
        let start = requests::revision(first).await;
        let live_bytes = self.size().await;
        if history_bytes > 0 {
            self.write_objects(history_bytes, live_bytes + history_bytes).await;
        }
        // This drops no value. It spares the next compaction the changes that made the objects, and the
        // defragmentation brings all into the file.
        requests::compact(first, start).await;
        requests::defragment(&first[0]).await;
        let end = requests::revision(first).await;
        let store_bytes = self.size().await;
        seconds("fill.time", begin.elapsed());
        figure(
            "fill.store",
            format_args!("{} MB, {} MB before the history", store_bytes / MB, live_bytes / MB),
        );
        let history = FillHistory { revisions: start..end, bytes: history_bytes, store_bytes };
        self.compactor = Arc::new(Compactor::new(history));
    }

    /// Writes the objects that are missing, and rewrites them until the store has `size` bytes.
    async fn write_objects(&self, history_bytes: u64, size: u64) {
        let objects = (self.settings.store_bytes - history_bytes) / STORED_OBJECT_BYTES;
        for _ in 0..FILL_ATTEMPTS {
            let missing = size.saturating_sub(self.size().await) / STORED_OBJECT_BYTES * OBJECT_BYTES;
            let mut command = self.kubernetes_command(1);
            command.args([
                "--seconds=0",
                &format!("--objects={objects}"),
                &format!("--history-bytes={missing}"),
            ]);
            if ToolProcess::spawn(&mut command).wait().await.0.success() {
                return;
            }
        }
        panic!("the fill has failed {FILL_ATTEMPTS} times");
    }

    /// Returns the bytes that the first member's store uses.
    pub(super) async fn size(&self) -> u64 {
        requests::status(&self.clients[..1]).await.db_size_in_use as u64
    }

    /// Returns the command for the load of Kubernetes on the first members. It does not compact.
    pub(super) fn kubernetes_command(&self, members: usize) -> Command {
        let urls: Vec<String> = self.members[..members].iter().map(Server::url).collect();
        let mut command = Command::new(tools::cairn_bench());
        command.args([
            "kubernetes",
            "--json",
            "--compact-every=0",
            &format!("--nodes={}", self.settings.nodes),
        ]);
        // A long pause shall show as a latency. A watcher that gave up would count as lost events.
        command.arg("--timeout=60s").arg(format!("--endpoint={}", urls.join(",")));
        command.args(settings::samples().map(|file| format!("--samples={file}")));
        command
    }

    /// Starts the members that do not run, and waits until all answer.
    pub(super) async fn start_members(&mut self) {
        for member in &mut self.members {
            if !member.is_running() || member.exit_status().is_some() {
                member.begin();
            }
        }
        for index in 0..self.members.len() {
            self.wait_until_current(index).await;
        }
    }

    pub(super) async fn start_member(&mut self, index: usize) {
        self.members[index].begin();
        self.wait_until_current(index).await;
    }

    /// Waits until a member answers a linearizable read.
    pub(super) async fn wait_until_current(&mut self, index: usize) {
        let member = [self.clients[index].clone()];
        self.while_alive(requests::revision(&member)).await;
    }

    /// Waits for `work`, and fails as soon as a member ends by itself.
    pub(super) async fn while_alive<T>(&mut self, work: impl Future<Output = T>) -> T {
        let watch = async {
            loop {
                for (index, member) in self.members.iter_mut().enumerate().filter(|(_, m)| m.is_running()) {
                    if let Some(status) = member.exit_status() {
                        let log = member.log();
                        panic!(
                            "member {index} has ended, {status}: {}",
                            log.lines().last().unwrap_or_default()
                        );
                    }
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            result = work => result,
            never = watch => never,
        }
    }

    /// Fails unless every member has every write that the ledger has recorded.
    pub(super) async fn assert_no_write_is_lost(&self, step: &str) {
        let mut lost = Vec::new();
        for member in &self.clients {
            lost.extend(self.ledger.lost_writes(member).await);
        }
        goal(&format!("{step}.lost-of-{}-writes", self.ledger.count()), lost.len() as f64, 0.0);
        assert!(lost.is_empty(), "{} acknowledged writes are lost, the first is {}", lost.len(), lost[0]);
    }

    /// Prints what the members have warned of, and their memory. Fails if the kernel has killed one.
    pub(super) async fn sum_up(&self) {
        for (index, member) in self.members.iter().enumerate() {
            let mut warnings: BTreeMap<String, (u64, Value)> = BTreeMap::new();
            let log = member.log();
            let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
            for line in lines.filter(|line| line["level"] != "info") {
                warnings.entry(line["msg"].to_string()).or_insert((0, line)).0 += 1;
            }
            for (count, first) in warnings.values() {
                progress(format_args!("member {index} has logged {count} lines like {first}"));
            }
        }
        let Some(cgroup) = &self.cgroup else { return };
        if let Some(peak) = cgroup.peak_bytes() {
            goal("memory.peak-with-cache-mb", (peak / MB) as f64, (self.settings.memory_bytes / MB) as f64);
        }
        goal("memory.oom-kills", cgroup.oom_kills() as f64, 0.0);
        assert_eq!(cgroup.oom_kills(), 0, "the kernel has killed for lack of memory");
    }
}

/// Makes a control group if one is wanted and allowed. Prints how much memory the members have.
fn limit_memory(bytes: u64) -> Option<MemoryCgroup> {
    let machine = machine_memory_bytes() / MB;
    let (cgroup, text) = match (bytes > 0).then(|| MemoryCgroup::create(bytes)) {
        Some(Ok(cgroup)) => (Some(cgroup), format!("{} MB by a cgroup", machine.min(bytes / MB))),
        Some(Err(error)) => (None, format!("{machine} MB, because this machine allows no cgroup: {error}")),
        None => (None, format!("{machine} MB")),
    };
    figure("memory", text);
    cgroup
}

/// Prints the state of the members on a schedule, in a full run.
async fn monitor(members: Vec<Client>, ledger: Ledger, cgroup: Option<Arc<MemoryCgroup>>) {
    // The task may outlive the fixture, and must not keep the group.
    let cgroup = cgroup.map(|cgroup| Arc::downgrade(&cgroup)).unwrap_or_default();
    while scale::is_full() {
        let since = Instant::now();
        sleep(PROGRESS_INTERVAL).await;
        let mut parts = Vec::new();
        for member in &members {
            parts.push(requests::try_status(member).await.map_or("no answer".to_owned(), |status| {
                let used = status.db_size_in_use as u64 / MB;
                let file = status.db_size as u64 / MB;
                let revision = status.header.unwrap_or_default().revision;
                format!("{used} of {file} MB, revision {revision}, term {}", status.raft_term)
            }));
        }
        let writes = ledger.summary(since);
        parts.extend((writes.writes > 0).then(|| format!("own writes: p99 {:.1?}", writes.p99)));
        parts
            .extend(cgroup.upgrade().map(|cgroup| format!("{} MB anonymous", cgroup.anonymous_bytes() / MB)));
        progress(format_args!("{}; disk: {} MB free", parts.join("; "), free_bytes() / MB));
    }
}

fn free_bytes() -> u64 {
    let disk = rustix::fs::statvfs(std::env::temp_dir()).expect("the temporary directory exists");
    disk.f_bavail * disk.f_frsize
}

/// Returns the directory with a member's data and its log.
fn home(member: &Server) -> PathBuf {
    member.data_dir().parent().expect("a parent").to_owned()
}

/// A process that removes the directories and the control group once the test has ended, also by a signal. A member
/// whose directory is gone ends within seconds.
struct Cleaner(ChildGuard);

impl Cleaner {
    fn spawn(members: &[Server], cgroup: Option<&MemoryCgroup>) -> Cleaner {
        const SCRIPT: &str = r#"read -r _; rm -rf -- "$@"; for _ in $(seq 60); do test -d "$0" && ! rmdir "$0" || break; sleep 1; done"#;
        let mut command = Command::new("sh");
        command.args(["-c", SCRIPT]).arg(cgroup.map_or(Path::new(""), MemoryCgroup::dir));
        command.args(members.iter().map(home)).process_group(0);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        Cleaner(ChildGuard::spawn(&mut command))
    }
}

impl Drop for Cleaner {
    fn drop(&mut self) {
        // This closes its input first.
        self.0.wait().expect("the cleaner is our child");
    }
}

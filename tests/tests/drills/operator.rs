// SPDX-License-Identifier: Apache-2.0
//! The operator of a drill: runs the steps of a procedure while the trouble strikes.
//!
//! Owns      the moments of the trouble and of disturbances, and the rule for a tool that fails.
//! Holds     1. a tool that fails names the command that continues, in its last line;
//!           2. that command succeeds once the trouble is over;
//!           3. no member starts on a directory that a tool has left unfinished.
//! Never     looks at data.

use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use cairn_tests::server::Server;
use cairn_tests::tools;
use rand::Rng as _;
use rand::seq::{IndexedRandom as _, IteratorRandom as _};
use rustix::process::Signal;

use crate::drills::drill::Drill;
use crate::drills::plan::{Interrupt, Outage, Trouble};
use crate::drills::session::STEP_TIMEOUT;
use crate::drills::tool::Tool;

const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// A frozen member continues after this time, if the tool waits for it.
const FREEZE_MAX: Duration = Duration::from_secs(8);
/// A step may fail for this long after the trouble, while a cluster elects a leader and its members connect.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);
/// It may fail for this many election timeouts more.
const SETTLE_ELECTIONS: u32 = 6;
/// How often the surroundings disturb the first run of a step at most.
const DISTURBANCES_MAX: usize = 3;
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// A flag that the operator adds when a tool asks for it.
const ADVISED_FLAG: &str = "--old-is-gone";

/// One command of a procedure.
pub(super) struct Step<'a> {
    program: PathBuf,
    line: String,
    input: &'a str,
    /// False for etcd's tools, and for commands that must print what `etcdctl` prints.
    gives_advice: bool,
    /// The number of lines that the tool prints while it still has work to do.
    progress_lines: usize,
    /// An error that says that an earlier run has done the work.
    done_if: Option<&'a str>,
    has_run: bool,
    result: Option<StepResult<'a>>,
    on_output: Option<&'a mut dyn FnMut(&str)>,
}

/// What a step makes. A tool refuses to make it a second time.
enum StepResult<'a> {
    File(PathBuf),
    Member(&'a mut Server),
}

impl<'a> Step<'a> {
    pub(super) fn cairnctl(line: impl Into<String>) -> Step<'a> {
        Step { gives_advice: true, ..Step::plain(tools::cairnctl(), line) }
    }

    pub(super) fn engine(line: impl Into<String>) -> Step<'a> {
        Step { gives_advice: true, ..Step::plain(tools::engine(), line) }
    }

    /// Returns a step that the operator repeats until it succeeds. No signal interrupts it.
    pub(super) fn plain(program: PathBuf, line: impl Into<String>) -> Step<'a> {
        let line = line.into();
        Step {
            program,
            line,
            input: "",
            gives_advice: false,
            progress_lines: 0,
            done_if: None,
            has_run: false,
            result: None,
            on_output: None,
        }
    }

    pub(super) fn input(self, input: &'a str) -> Step<'a> {
        Step { input, ..self }
    }

    pub(super) fn progress_lines(self, progress_lines: usize) -> Step<'a> {
        Step { progress_lines, ..self }
    }

    pub(super) fn done_if(self, error: &'a str) -> Step<'a> {
        Step { done_if: Some(error), ..self }
    }

    pub(super) fn makes_file(self, path: PathBuf) -> Step<'a> {
        Step { result: Some(StepResult::File(path)), ..self }
    }

    pub(super) fn makes_member(self, member: &'a mut Server) -> Step<'a> {
        Step { result: Some(StepResult::Member(member)), ..self }
    }

    /// Calls `on_output` again and again with all that the tool has printed.
    pub(super) fn on_output(self, on_output: &'a mut dyn FnMut(&str)) -> Step<'a> {
        Step { on_output: Some(on_output), ..self }
    }

    fn reads_files_of(&self, members: &[Server]) -> bool {
        members.iter().any(|member| self.line.contains(&member.data_dir().display().to_string()))
    }

    fn has_result(&self) -> bool {
        match &self.result {
            Some(StepResult::File(path)) => path.exists(),
            Some(StepResult::Member(member)) => member.data_dir().join("member").exists(),
            None => false,
        }
    }
}

pub(super) struct Output {
    pub status: ExitStatus,
    pub stdout: String,
    pub stderr: String,
}

/// When the trouble strikes within a step: this long after the tool has printed this many lines.
struct Moment {
    lines: usize,
    delay: Duration,
    since: Option<Instant>,
}

impl Moment {
    fn has_come(&mut self, stdout: &str) -> bool {
        stdout.lines().count() >= self.lines
            && self.since.get_or_insert_with(Instant::now).elapsed() >= self.delay
    }
}

impl Drill {
    /// Runs a step until it has succeeded, and returns what it printed. The trouble may strike one of `members`.
    pub(super) async fn run(&mut self, mut step: Step<'_>, members: &mut [Server]) -> String {
        let mut stdout = String::new();
        let mut failing_since = None;
        loop {
            let had_result = step.has_result();
            let output = self.run_once(&mut step, members).await;
            stdout += &output.stdout;
            let was_done = had_result || step.done_if.is_some_and(|error| output.stderr.contains(error));
            if output.status.success() || was_done {
                break;
            }
            self.check_unfinished(&mut step).await;
            let start = failing_since.get_or_insert_with(Instant::now);
            let limit = SETTLE_TIMEOUT + SETTLE_ELECTIONS * self.plan.surroundings.election_timeout();
            assert!(start.elapsed() < limit, "the command fails although the trouble is over");
            if output.stderr.contains(ADVISED_FLAG) && !step.line.contains(ADVISED_FLAG) {
                step.line += &format!(" {ADVISED_FLAG}");
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        if self.plan.trouble == Trouble::Twice {
            self.trouble_reached = true;
            let output = self.run_once(&mut step, members).await;
            let may_refuse = step.has_result() || !step.gives_advice;
            assert!(output.status.success() || may_refuse, "the finished command fails at its second run");
        }
        stdout
    }

    /// Runs a step once, whatever its status is.
    pub(super) async fn run_once(&mut self, step: &mut Step<'_>, members: &mut [Server]) -> Output {
        let name = step.program.file_name().expect("a program").display().to_string();
        self.log(format!("$ {name} {}", step.line));
        let had_result = step.has_result();
        let output = self.supervise(step, members).await;
        self.log(format!("{}{}{}", output.stdout, output.stderr, output.status));
        let is_killed = output.status.signal() == Some(Signal::KILL.as_raw());
        if step.gives_advice && !output.status.success() && !is_killed && !had_result {
            let last_line = output.stderr.lines().last().unwrap_or_default().to_lowercase();
            let advises =
                ["run the same command", "run `", ADVISED_FLAG].iter().any(|words| last_line.contains(words));
            assert!(advises, "the last line does not say which command continues");
        }
        output
    }

    async fn supervise(&mut self, step: &mut Step<'_>, members: &mut [Server]) -> Output {
        let can_strike = match self.plan.trouble {
            Trouble::Tool(_) => step.gives_advice,
            Trouble::Member(_) | Trouble::Frozen | Trouble::Power(_) => !members.is_empty(),
            _ => false,
        };
        let mut moment = can_strike.then(|| self.draw_moment(step.progress_lines)).flatten();
        let mut disturbances = if step.has_run { Vec::new() } else { self.draw_disturbances() };
        step.has_run = true;
        let mut tool =
            Tool::spawn(self.world.command(&step.program), &step.line, step.input, self.dir.path());
        let start = Instant::now();
        let mut frozen = None;
        let status = loop {
            let status = tool.status();
            let stdout = tool.stdout();
            if let Some(on_output) = &mut step.on_output {
                on_output(&stdout);
            }
            if let Some(status) = status {
                break status;
            }
            assert!(start.elapsed() < STEP_TIMEOUT, "the command hangs:\n{stdout}{}", tool.stderr());
            if disturbances.pop_if(|delay| start.elapsed() >= *delay).is_some() {
                self.disturb();
            }
            if moment.as_mut().is_some_and(|moment| moment.has_come(&stdout)) {
                match self.plan.trouble {
                    Trouble::Tool(interrupt) if !tool.is_ready_for(interrupt.into()) => continue,
                    Trouble::Tool(interrupt) => tool.signal(interrupt.into()),
                    // A tool that reads a member's files runs on its machine, and ends with it.
                    Trouble::Power(_) if step.reads_files_of(members) => {
                        tool.kill();
                        self.strike_member(members).await;
                    }
                    _ => frozen = self.strike_member(members).await.map(|victim| (victim, Instant::now())),
                }
                moment = None;
            }
            if let Some((victim, _)) = frozen.take_if(|(_, since)| since.elapsed() >= FREEZE_MAX) {
                members[victim].signal(Signal::CONT);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        };
        if let Some((victim, _)) = frozen {
            members[victim].signal(Signal::CONT);
        }
        self.world.heal();
        // A signal that comes after the work is done has not interrupted it.
        self.trouble_reached |=
            can_strike && !status.success() && matches!(self.plan.trouble, Trouble::Tool(_));
        Output { status, stdout: tool.stdout(), stderr: tool.stderr() }
    }

    /// Returns about how long a tool works.
    fn expected_step_time(&self) -> Duration {
        const START_TIME: Duration = Duration::from_millis(60);
        const BYTES_PER_MS: usize = 100_000;
        const ROUND_TRIPS: u32 = 8;
        let bytes = self.plan.size.bulk_bytes();
        let link = self.plan.surroundings.network.unwrap_or_default().to_tools;
        let work_time = Duration::from_millis((bytes / BYTES_PER_MS) as u64);
        START_TIME + work_time + ROUND_TRIPS * 2 * link.delay + link.sending_time(bytes)
    }

    /// Draws the times after the start of a step at which the surroundings disturb it, the last one first.
    fn draw_disturbances(&mut self) -> Vec<Duration> {
        let expected = self.expected_step_time();
        let count = self.rng.random_range(1..=DISTURBANCES_MAX);
        // Each later one may come later, for the steps that wait for a cluster.
        let mut delays: Vec<Duration> = (0..count)
            .map(|number| expected.mul_f64(self.rng.random::<f64>() * 4_f64.powi(number as i32)))
            .collect();
        delays.sort_by(|a, b| b.cmp(a));
        delays
    }

    /// Decides whether the trouble strikes in the next step, and when. It can strike more than once in a drill.
    fn draw_moment(&mut self, progress_lines: usize) -> Option<Moment> {
        const STRIKES_MAX: u32 = 3;
        if self.trouble_reached && (self.moments >= STRIKES_MAX || self.rng.random()) {
            return None;
        }
        if self.plan.trouble == Trouble::Frozen && self.rng.random() {
            // The member is frozen before the tool has connected.
            self.moments += 1;
            return Some(Moment { lines: 0, delay: Duration::ZERO, since: None });
        }
        // A step may end before its moment. Each such miss brings the next moment forward.
        let misses = if self.trouble_reached { 0 } else { self.moments };
        self.moments += 1;
        let expected_ms = self.expected_step_time().as_secs_f64() * 1000.0;
        let delay_ms = expected_ms * self.rng.random::<f64>().powi(2) / f64::from(8_u32.pow(misses.min(4)));
        let lines = self.rng.random_range(0..=progress_lines);
        Some(Moment { lines, delay: Duration::from_secs_f64(delay_ms / 1000.0), since: None })
    }

    /// Lets the trouble strike a member, if it is one of members. Returns the member if it stays frozen.
    pub(super) async fn strike_member(&mut self, members: &mut [Server]) -> Option<usize> {
        let victim = self.rng.random_range(0..members.len());
        match self.plan.trouble {
            Trouble::Member(interrupt) => {
                let (victim, interrupt) = self.spare_old_etcd(members, victim, interrupt);
                self.interrupt(&mut members[victim], interrupt).await;
                members[victim].begin();
                members[victim].spawned().await;
                None
            }
            Trouble::Frozen => {
                self.freeze(&members[victim]);
                Some(victim)
            }
            Trouble::Power(outage) => {
                let mut victims: Vec<&mut Server> =
                    members.iter_mut().filter(|member| !self.is_etcd(member)).collect();
                if outage == Outage::One {
                    victims = victims.into_iter().choose(&mut self.rng).into_iter().collect();
                }
                self.lose_power(victims.iter_mut().map(|victim| &mut **victim));
                for victim in victims {
                    victim.begin();
                    victim.spawned().await;
                }
                None
            }
            _ => None,
        }
    }

    /// Turns a kill of etcd 3.5.1 to another member, or else into SIGTERM.
    fn spare_old_etcd(
        &mut self,
        members: &[Server],
        victim: usize,
        interrupt: Interrupt,
    ) -> (usize, Interrupt) {
        if interrupt != Interrupt::Kill || !self.can_lose_a_write(&members[victim]) {
            return (victim, interrupt);
        }
        let others =
            Vec::from_iter((0..members.len()).filter(|other| !self.can_lose_a_write(&members[*other])));
        others.choose(&mut self.rng).map_or((victim, Interrupt::Term), |other| (*other, Interrupt::Kill))
    }

    pub(super) fn freeze(&mut self, member: &Server) {
        self.log(format!("SIGSTOP of {}", member.url()));
        self.trouble_reached |= self.plan.trouble == Trouble::Frozen;
        member.signal(Signal::STOP);
    }

    /// Ends those of `members` that are Cairn by a loss of power, all at once. The drills do not test etcd's syncs.
    pub(super) fn lose_power<'a>(&mut self, members: impl IntoIterator<Item = &'a mut Server>) {
        let mut victims: Vec<&mut Server> =
            members.into_iter().filter(|member| !self.is_etcd(member)).collect();
        for victim in &victims {
            self.log(format!("{} loses its power", victim.url()));
            self.trouble_reached |= self.world.volume(victim).is_some();
        }
        self.world.lose_power(&mut victims);
    }

    /// Ends a member by a signal.
    pub(super) async fn interrupt(&mut self, member: &mut Server, interrupt: Interrupt) {
        self.log(format!("{interrupt:?} of {}", member.url()));
        self.trouble_reached |= self.plan.trouble == Trouble::Member(interrupt);
        if interrupt == Interrupt::Kill {
            member.kill();
        } else {
            member.signal(interrupt.into());
            member.ended().await;
        }
    }

    /// Stops a member as the procedure demands, by the signal of the trouble if it has one.
    pub(super) async fn stop(&mut self, member: &mut Server) {
        if matches!(self.plan.trouble, Trouble::Power(_)) && !self.is_etcd(member) {
            return self.lose_power([member]);
        }
        let interrupt =
            if let Trouble::Member(interrupt) = self.plan.trouble { interrupt } else { Interrupt::Term };
        self.interrupt(member, interrupt).await;
    }

    /// Starts a member on what an interrupted step has left, as a service manager would.
    async fn check_unfinished(&mut self, step: &mut Step<'_>) {
        let is_whole = step.has_result();
        let Some(StepResult::Member(member)) = &mut step.result else { return };
        if !is_whole && member.data_dir().read_dir().is_ok_and(|mut entries| entries.next().is_some()) {
            self.log("a member starts on the unfinished directory");
            member.begin();
            assert!(!member.ended().await.success(), "the member must refuse the directory");
        }
    }
}

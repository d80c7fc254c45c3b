// SPDX-License-Identifier: Apache-2.0
//! Measures where the time of a run goes.
//!
//! Owns      the wall time and the CPU time of each step, and the table of the slowest steps.
//! Holds     the CPU time of a command includes every process that it has waited for, such as compilers and servers.
//! Never     fails a step: a CPU time that Linux does not report is shown as `?`.

use std::cmp::Reverse;
use std::process::{Child, ExitStatus};
use std::time::{Duration, Instant};
use std::{fs, io};

use parking_lot::Mutex;
use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};

/// The unit of the times in `/proc/PID/stat`.
const TICK: Duration = Duration::from_millis(10);
/// The table leaves out steps that are shorter.
const WALL_TIME_MIN: Duration = Duration::from_secs(10);

/// The time that one command took.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StepTime {
    wall: Duration,
    cpu: Option<Duration>,
}

/// The steps of a run. Several threads add to it.
#[derive(Default)]
pub(crate) struct Timings(Mutex<Vec<(String, StepTime)>>);

impl Timings {
    pub(crate) fn record(&self, step: &str, timing: StepTime) {
        self.0.lock().push((step.to_owned(), timing));
    }

    /// Formats the slowest steps, and the sum for a run that took `wall`.
    pub(crate) fn table(&self, wall: Duration) -> String {
        let mut steps = self.0.lock().clone();
        let sum = StepTime { wall, cpu: steps.iter().map(|(_, timing)| timing.cpu).sum() };
        steps.retain(|(_, timing)| timing.wall >= WALL_TIME_MIN);
        steps.sort_by_key(|(_, timing)| Reverse(timing.wall));
        let mut lines = vec!["wall s   CPU s  step".to_owned()];
        lines.extend(steps.iter().map(|(step, timing)| row(step, *timing)));
        lines.push(row("the whole run; its steps overlap", sum));
        lines.join("\n")
    }
}

/// Waits for a command that started at `begin`.
pub(crate) fn wait(mut child: Child, begin: Instant) -> io::Result<(ExitStatus, StepTime)> {
    // Linux keeps the times of a process that has ended until its parent takes the exit status.
    waitid(WaitId::Pid(Pid::from_child(&child)), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT)?;
    let cpu = fs::read_to_string(format!("/proc/{}/stat", child.id())).ok().and_then(|stat| cpu_time(&stat));
    Ok((child.wait()?, StepTime { wall: begin.elapsed(), cpu }))
}

/// Adds up the fields `utime`, `stime`, `cutime` and `cstime`.
fn cpu_time(stat: &str) -> Option<Duration> {
    // The name of the program may contain spaces and parentheses.
    let fields: Vec<&str> = stat.rsplit_once(") ")?.1.split(' ').collect();
    fields.get(11..15)?.iter().map(|ticks| Some(TICK * ticks.parse::<u32>().ok()?)).sum()
}

fn row(step: &str, timing: StepTime) -> String {
    let cpu = timing.cpu.map_or_else(|| "?".to_owned(), |cpu| cpu.as_secs().to_string());
    format!("{:>6}  {cpu:>6}  {step}", timing.wall.as_secs())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn the_cpu_time_of_a_command_includes_its_children() {
        // The kernel ends the inner shell after one second of CPU time.
        let script = "sh -c 'ulimit -t 1; while :; do :; done' 2>/dev/null; exit 3";
        let child = Command::new("sh").args(["-c", script]).spawn().expect("sh runs");
        let (status, timing) = wait(child, Instant::now()).expect("it ends");
        assert_eq!(status.code(), Some(3));
        assert!(timing.cpu >= Some(Duration::from_millis(100)), "{timing:?}");
    }

    #[test]
    fn the_name_of_a_program_does_not_shift_its_times() {
        let stat = "7 (a) b) Z 1 7 7 0 -1 4194304 90 80 0 0 100 20 3 4 20 0 1 0";
        assert_eq!(cpu_time(stat), Some(Duration::from_millis(1270)));
        assert_eq!(cpu_time("7 (a) Z 1"), None);
    }

    #[test]
    fn the_table_has_the_slowest_step_first_and_sums_up_the_short_ones_too() {
        let timings = Timings::default();
        for (step, wall, cpu) in [("slow", 20, 1), ("short", 2, 3), ("slowest", 300, 590)] {
            timings.record(
                step,
                StepTime { wall: Duration::from_secs(wall), cpu: Some(Duration::from_secs(cpu)) },
            );
        }
        let wanted = [
            "wall s   CPU s  step",
            "   300     590  slowest",
            "    20       1  slow",
            "   310     594  the whole run; its steps overlap",
        ];
        assert_eq!(timings.table(Duration::from_secs(310)), wanted.join("\n"));
    }
}

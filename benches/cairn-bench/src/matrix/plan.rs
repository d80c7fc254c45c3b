// SPDX-License-Identifier: Apache-2.0
//! The flags of the matrix, and the plan of a run that follows from them.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::catalog::{WORKLOADS, WorkloadGroup, Workloads, select};
use crate::flags::{ROUNDS, RunArgs, WINDOW_MIN, seconds_from, within};
use crate::kubernetes::OBJECTS_MAX;
use crate::kubernetes::samples::Samples;
use crate::server::ServerSpec;

const NOTES: &str = "\
Each group of workloads starts one server in an empty directory, and then the
next. Results are medians over rounds, ± the largest deviation. The ratio is
--server to the first --vs, and goals are for the ratio, unless they have a
unit. A workload that fails is reported, and the run continues.

The groups `floods` and `cluster-floods` run once unless --rounds is given.
Their failures, elections and peak memory are those of the worst round.

The group `kubernetes` runs only if --only names it. It keeps a store of 4 GB
for each server, and takes about an hour.

With its defaults a run takes about 13 minutes. --quick and --full change them.";

pub(super) const LARGE_KEYS: RangeInclusive<u64> = 1000..=1 << 32;

#[derive(Args)]
#[command(after_help = NOTES)]
pub(crate) struct MatrixArgs {
    /// A server to compare with; repeat it for several
    #[arg(long, value_name = "CMD")]
    vs: Vec<ServerSpec>,
    /// The server under test
    #[arg(long, value_name = "CMD", default_value = "cairn")]
    server: ServerSpec,
    /// Only these groups and workloads: NAME[,NAME…]
    #[arg(long, value_name = "NAMES", value_parser = select)]
    only: Option<Workloads>,
    /// Print the groups and workloads, and measure nothing
    #[arg(long)]
    pub list: bool,
    /// One small round: too short for reliable results
    #[arg(long, conflicts_with = "full")]
    quick: bool,
    /// Large sizes and 10 s measurements: takes hours
    #[arg(long)]
    full: bool,
    /// Rounds per server, alternating (default: 5)
    #[arg(long, value_name = "N", value_parser = within(ROUNDS))]
    rounds: Option<usize>,
    /// Duration of each measurement (default: 0.25)
    #[arg(long, value_name = "S", value_parser = seconds_from(WINDOW_MIN))]
    seconds: Option<Duration>,
    /// Keys of the group `large` (default: 100000)
    #[arg(long, value_name = "N", value_parser = within(LARGE_KEYS))]
    keys: Option<u64>,
    /// Duration of a flood (overload) test (default: 10)
    #[arg(long, value_name = "S", value_parser = seconds_from(WINDOW_MIN))]
    flood_seconds: Option<Duration>,
    /// Store size in MiB for flood tests (default: 256)
    #[arg(long, value_name = "N", value_parser = within(1..=32_u64 << 10))]
    flood_mib: Option<u64>,
    /// Duration of a `kubernetes` test (default: 10)
    #[arg(long, value_name = "S", value_parser = seconds_from(WINDOW_MIN))]
    kube_seconds: Option<Duration>,
    /// Objects in its large store (default: 1000000)
    #[arg(long, value_name = "N", value_parser = within(100..=OBJECTS_MAX))]
    kube_objects: Option<u64>,
    /// Make its values from real objects: see `kubernetes`
    #[arg(long, value_name = "FILE", value_parser = Samples::read)]
    kube_samples: Option<&'static Samples>,
    #[command(flatten)]
    pub run: RunArgs,
    /// Print the table as Markdown
    #[arg(long, conflicts_with = "json")]
    pub markdown: bool,
    /// Also write an HTML report with plots
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
}

impl From<&MatrixArgs> for MatrixPlan {
    fn from(args: &MatrixArgs) -> MatrixPlan {
        let size = match (args.quick, args.full) {
            (true, _) => RunSize::Quick,
            (_, true) => RunSize::Full,
            _ => RunSize::Usual,
        };
        let workloads = args.only.clone().unwrap_or_else(|| {
            WORKLOADS
                .iter()
                .filter(|workload| args.list || workload.group != WorkloadGroup::Kubernetes)
                .collect()
        });
        let defaults = MatrixPlan::new(sides_of(&args.vs, &args.server), workloads, size);
        MatrixPlan {
            rounds: args.rounds.unwrap_or(defaults.rounds),
            length: args.seconds.unwrap_or(defaults.length),
            keys: args.keys.unwrap_or(defaults.keys),
            floods: FloodPlan {
                rounds: args.rounds.unwrap_or(defaults.floods.rounds),
                length: args.flood_seconds.unwrap_or(defaults.floods.length),
                store_mib: args.flood_mib.unwrap_or(defaults.floods.store_mib),
            },
            kubernetes: KubernetesPlan {
                length: args.kube_seconds.unwrap_or(defaults.kubernetes.length),
                objects: args.kube_objects.unwrap_or(defaults.kubernetes.objects),
                samples: args.kube_samples,
            },
            ..defaults
        }
    }
}

/// Returns the servers, each with a name of its own.
pub(super) fn sides_of(others: &[ServerSpec], server: &ServerSpec) -> Vec<ServerSpec> {
    let mut sides: Vec<ServerSpec> = Vec::new();
    for (number, mut other) in (1..).zip(others.to_vec()) {
        if sides.iter().chain([server]).any(|side| side.name == other.name) {
            other.name += &if number == 1 { " (vs)".to_owned() } else { format!(" (vs {number})") };
        }
        sides.push(other);
    }
    sides.push(server.clone());
    sides
}

pub(super) struct MatrixPlan {
    /// The ratios and the goals are for the last server, compared with the first.
    pub sides: Vec<ServerSpec>,
    pub workloads: Workloads,
    pub size: RunSize,
    pub rounds: usize,
    /// The length of a window.
    pub length: Duration,
    /// The number of keys in the large store.
    pub keys: u64,
    /// The puts of 1 KiB that a follower misses.
    pub missed_puts: u64,
    /// The kernel counts CPU time in ticks of 10 ms, so other work can only be told in long windows.
    pub watches_other_work: bool,
    pub floods: FloodPlan,
    pub kubernetes: KubernetesPlan,
}

impl MatrixPlan {
    /// Returns a plan with the defaults of its size.
    pub(super) fn new(sides: Vec<ServerSpec>, workloads: Workloads, size: RunSize) -> MatrixPlan {
        MatrixPlan {
            sides,
            workloads,
            size,
            rounds: size.pick(1, 5, 5),
            length: Duration::from_millis(size.pick(100, 250, 10_000)),
            keys: size.pick(2000, 100_000, 1_000_000),
            missed_puts: size.pick(1000, 10_000, 2_000_000),
            watches_other_work: false,
            floods: FloodPlan {
                rounds: 1,
                length: Duration::from_millis(size.pick(200, 10_000, 10_000)),
                store_mib: size.pick(4, 256, 4096),
            },
            kubernetes: KubernetesPlan {
                length: Duration::from_millis(size.pick(400, 10_000, 60_000)),
                objects: size.pick(1000, 1_000_000, 1_000_000),
                samples: None,
            },
        }
    }

    pub(crate) fn rounds_of(&self, group: WorkloadGroup) -> usize {
        match group {
            // Sizes on disk hardly vary, and take long to reach.
            WorkloadGroup::Disk => 1,
            _ if group.has_floods() => self.floods.rounds,
            _ => self.rounds,
        }
    }
}

/// The groups with floods need longer windows than the others, so they have fewer rounds.
pub(super) struct FloodPlan {
    /// At most the rounds of the plan.
    pub rounds: usize,
    /// The length of a window.
    pub length: Duration,
    /// The size of all values in the store before the first flood.
    pub store_mib: u64,
}

pub(super) struct KubernetesPlan {
    /// The window of the steady load on the large store. The other windows are parts of it.
    pub length: Duration,
    /// The objects in the large store.
    pub objects: u64,
    pub samples: Option<&'static Samples>,
}

#[derive(Clone, Copy)]
pub(super) enum RunSize {
    Quick,
    Usual,
    Full,
}

impl RunSize {
    pub(super) fn pick<T>(self, quick: T, usual: T, full: T) -> T {
        match self {
            RunSize::Quick => quick,
            RunSize::Usual => usual,
            RunSize::Full => full,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_servers_of_one_name_get_different_names() {
        let [other, server] = ["/a/etcd", "/b/etcd --x"].map(|text| text.parse().expect("a program"));
        let names = Vec::from_iter(sides_of(&[other], &server).into_iter().map(|side| side.name));
        assert_eq!(names, ["etcd (vs)", "etcd"]);
    }
}

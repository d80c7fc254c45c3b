// SPDX-License-Identifier: Apache-2.0
//! The character of one seed: sizes, traffic, faults.
//!
//! Owns      the random choice of a configuration. The choices vary widely, so that every part of the store is often
//!           tested with small limits.
//! Holds     the same seed gives the same configuration.
//! Never     takes a setting from anywhere else.

use cairn_core::watch::HubOptions;
use cairn_engine::{Options, io::Vfs, sim::SplitMix, wal::WalOptions};
use std::sync::Arc;

/// The possible next events.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    Write,
    Read,
    Replica,
    Sync,
    State,
    Time,
    Checkpoint,
    Purge,
    Watch,
    Drain,
    CatchUp,
    Answer,
    KeepAlive,
    Hash,
    Fault,
    Crash,
    /// Chooses the state in which the next crash happens.
    CrashAt,
    Defragment,
    /// A message between members arrives.
    Deliver,
    /// A moment without faults: every thread of every member gets a turn, and messages arrive.
    Calm,
    /// Cuts or restores links.
    Partition,
    /// Sends a piece of a snapshot.
    Transfer,
    /// Asks a voter to become the leader.
    Lead,
    /// Makes a write of the leader's log hang.
    Hang,
    /// Adds, promotes, moves or removes a member.
    Change,
    /// A member does nothing for a while.
    Pause,
    /// A member's machine is lost for good.
    Lose,
    /// Compares a log with those of the other members.
    Inspect,
    /// Changes bits of a member's store on its disk.
    Rot,
    /// A member reads its whole store from the disk.
    Scrub,
    /// Changes bits of a member's log on its disk.
    RotLog,
    /// All members lose their power, and each finds damage in its log.
    DamageAll,
    /// An operator takes the next step to replace a member with a damaged log.
    Replace,
}

/// The number of members at the beginning.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum InitialSize {
    Of(usize),
    /// Usually three; sometimes five or seven, or a single one that others join.
    Drawn,
    /// A few members. All except one are lost for good in the middle of the run.
    LostButOne,
    /// Three or five members, which are all damaged at once.
    AllDamaged,
}

impl InitialSize {
    fn draw(self, rng: &mut SplitMix) -> usize {
        match self {
            InitialSize::Of(members) => members,
            InitialSize::Drawn => one_of(rng, &[3, 3, 3, 3, 3, 3, 3, 3, 3, 3, 3, 1, 1, 5, 5, 7]),
            InitialSize::AllDamaged => one_of(rng, &[3, 3, 3, 3, 5]),
            InitialSize::LostButOne => one_of(rng, &[3, 3, 3, 2, 2, 1, 5]),
        }
    }
}

/// States in which random crashes rarely hit a member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CrashMoment {
    /// A checkpoint has begun and not ended.
    InCheckpoint,
    /// A compaction was applied, and some of its garbage remains.
    InCompaction,
    /// Entries are durable but not applied.
    DurableNotApplied,
    /// Entries are applied, but no client has an answer yet.
    AppliedNotAnswered,
}

impl CrashMoment {
    pub const ALL: [CrashMoment; 4] = [
        CrashMoment::InCheckpoint,
        CrashMoment::InCompaction,
        CrashMoment::DurableNotApplied,
        CrashMoment::AppliedNotAnswered,
    ];
}

/// The sizes, the traffic and the faults that a seed chose.
#[derive(Clone, Debug)]
pub struct Swarm {
    pub founders: usize,
    pub steps: u64,
    /// The step at which all members except one are lost.
    pub lost_at: Option<u64>,
    pub keys: u64,
    pub clients: u64,
    pub watchers: usize,
    pub value_bytes: u64,
    pub quota_bytes: u64,
    /// Responses above this size are cut, if their watcher asked for that.
    pub fragment_bytes: usize,
    /// Each action, with its relative frequency.
    pub weights: Vec<(Action, u64)>,
    pub hub: HubOptions,
    pub network: NetworkOptions,
    /// How many entries logs keep for followers that are slightly behind.
    pub log_kept: u64,
    /// The possible time between two steps.
    pub times_ms: Vec<u64>,
    /// The possible speeds of a member's clock: how many milliseconds it counts in a hundred.
    pub rates: Vec<u64>,
    /// The most learners. 0 means no limit.
    pub learners_max: u32,
    /// Whether clients act as users, and change users.
    pub users: bool,
    /// Whether checkpoints compress values.
    compresses: bool,
    overlay_entries: u64,
    overlay_bytes: u64,
    node_bytes: usize,
    segment_bytes: u64,
    batch_bytes: usize,
    cache_bytes: usize,
}

/// The behaviour of the links that are not cut.
#[derive(Clone, Debug)]
pub struct NetworkOptions {
    /// One in this many messages is lost. 0 means none.
    pub lost: u64,
    /// One in this many messages arrives twice.
    pub doubled: u64,
    /// Whether messages can overtake each other on the same link.
    pub reordered: bool,
    /// Whether a sender learns that its link is cut.
    pub tells: bool,
}

/// Half of the steps in a run in which all members except one are lost.
const SHORT_STEPS: u64 = 300;

/// Mixed into the random number that decides whether logs are damaged, so that no other choice uses the same number.
const LOGS_ROT: u64 = 0x6c6f_6773;

fn one_of<T: Copy>(rng: &mut SplitMix, choices: &[T]) -> T {
    choices[rng.index(choices.len())]
}

impl Swarm {
    pub fn draw(rng: &mut SplitMix, founders: InitialSize) -> Swarm {
        use Action::*;
        let cluster = founders != InitialSize::Of(1);
        let is_short = founders == InitialSize::LostButOne;
        let damages_all = founders == InitialSize::AllDamaged;
        let founders = founders.draw(rng);
        let mut weights = vec![
            (Write, one_of(rng, if cluster { &[100, 200, 400] } else { &[40, 100, 200] })),
            (Read, one_of(rng, &[10, 40, 80])),
            (Replica, one_of(rng, &[40, 100])),
            (Sync, one_of(rng, &[20, 60, 120])),
            (State, one_of(rng, &[20, 60, 120])),
            (Time, one_of(rng, if cluster { &[40, 120] } else { &[10, 40] })),
            (Answer, one_of(rng, &[10, 60])),
            (Hash, 3),
        ];
        // Each of the following actions is missing in some seeds, so that the others are also tested without it.
        for (action, weight) in
            [(Checkpoint, 30), (Purge, 30), (Watch, 15), (Drain, 60), (CatchUp, 40), (KeepAlive, 10)]
        {
            if !rng.one_in(5) {
                weights.push((action, weight));
            }
        }
        for action in [Fault, Crash, CrashAt, Defragment] {
            if !rng.one_in(4) {
                weights.push((action, one_of(rng, &[1, 3])));
            }
        }
        if cluster {
            weights.extend([
                (Deliver, one_of(rng, &[100, 400])),
                (Calm, one_of(rng, &[40, 200])),
                (Transfer, 40),
                (Replica, 100),
                (Sync, 60),
                (Inspect, 2),
            ]);
            for (action, weight) in [(Partition, 2), (Lead, 1), (Hang, 1), (Pause, 1)] {
                if !rng.one_in(3) {
                    weights.push((action, weight));
                }
            }
            // A cluster of one member needs changes, so that others can join.
            if founders == 1 || is_short || rng.one_in(3) {
                weights.push((Change, one_of(rng, &[4, 20])));
            }
            if rng.one_in(4) {
                weights.push((Lose, 1));
            }
            // This uses a copy of the random source. So seeds without this action stay the same as before it existed.
            if !is_short && rng.clone().one_in(5) {
                weights.extend([(Rot, 2), (Scrub, 2)]);
            }
            if is_short {
                weights.push((Replace, 5));
            } else if SplitMix::new(rng.clone().next_u64() ^ LOGS_ROT).one_in(6) {
                weights.extend([(RotLog, 6), (Replace, 20)]);
            }
        }
        if damages_all {
            weights.retain(|(action, _)| ![Change, Lose, Rot, RotLog, Replace, Calm].contains(action));
            weights.extend([(DamageAll, 3), (Calm, 200), (Time, 100), (Lead, 4), (Scrub, 10)]);
        }
        let rates = match rng.below(4) {
            1 if cluster => vec![90, 100, 110],
            2 if cluster => vec![50, 100, 150],
            _ => vec![100],
        };
        let network = NetworkOptions {
            lost: one_of(rng, &[0, 0, 100, 10]),
            doubled: one_of(rng, &[0, 50]),
            reordered: rng.one_in(2),
            tells: rng.one_in(2),
        };
        let hub = HubOptions {
            progress_interval_ms: one_of(rng, &[200, 5_000]),
            ring_bytes_max: one_of(rng, &[1 << 10, 1 << 20]),
            ring_revisions_max: one_of(rng, &[1, 16, 1024]),
            seed: rng.next_u64(),
        };
        Swarm {
            founders,
            rates,
            learners_max: one_of(rng, &[0, 1, 1, 2]),
            // This uses a copy of the random source. So seeds without users stay the same as before users existed.
            users: rng.clone().one_in(3),
            steps: match cluster {
                true if is_short => 2 * SHORT_STEPS,
                true if damages_all => 1_500,
                true => 10_000,
                false => 3_000,
            },
            lost_at: is_short.then(|| SHORT_STEPS / 4 + rng.clone().below(SHORT_STEPS)),
            network,
            log_kept: one_of(rng, &[0, 0, 5, 200]),
            times_ms: if cluster { vec![1, 10, 50, 100, 300] } else { vec![1, 30, 100, 700, 3_000] },
            keys: one_of(rng, &[3, 20, 200]),
            clients: one_of(rng, &[1, 4, 16]),
            watchers: one_of(rng, &[1, 4, 12]),
            value_bytes: one_of(rng, if cluster { &[8, 1_000, 5_000] } else { &[8, 200, 5_000] }),
            quota_bytes: one_of(rng, &[u64::MAX, 64 << 10, 512 << 10]),
            fragment_bytes: one_of(rng, &[200, 2 << 10]),
            weights,
            hub,
            overlay_entries: one_of(rng, &[4, 40, 100_000]),
            overlay_bytes: one_of(rng, &[4 << 10, 64 << 10, 64 << 20]),
            node_bytes: one_of(rng, &[512, 4 << 10, usize::MAX]),
            segment_bytes: one_of(rng, if cluster { &[8 << 10, 32 << 10] } else { &[32 << 10, 256 << 10] }),
            batch_bytes: one_of(rng, &[4 << 10, 8 << 20]),
            cache_bytes: one_of(rng, &[0, 4 << 10, 16 << 20]),
            // This uses a copy of the random source, so that the seeds keep their other choices.
            compresses: rng.clone().one_in(4),
        }
    }

    /// Returns whether stores get damaged.
    pub fn rots(&self) -> bool {
        self.weights.iter().any(|(action, _)| *action == Action::Rot)
    }

    /// Returns whether logs get damaged.
    pub fn rots_logs(&self) -> bool {
        self.weights.iter().any(|(action, _)| *action == Action::RotLog)
    }

    pub fn options(&self, vfs: Arc<dyn Vfs>) -> Options {
        let mut options = Options::default();
        options.vfs = vfs;
        options.overlay_entries = self.overlay_entries;
        options.overlay_bytes = self.overlay_bytes;
        options.node_bytes_max = self.node_bytes;
        options.checkpoint_every_ms = 5_000;
        options.compress_values = self.compresses;
        options.dictionary_sample_bytes = 16 << 10;
        options
    }

    pub fn wal_options(&self, vfs: Arc<dyn Vfs>) -> WalOptions {
        let mut options = WalOptions::new(vfs, 0, 0);
        options.first_segment_bytes = self.segment_bytes;
        options.segment_bytes = self.segment_bytes * 4;
        options.batch_bytes_max = self.batch_bytes;
        options.cache_bytes = self.cache_bytes;
        // Other runs keep the logs that 0.3.0 wrote, where one damaged block can cost the member.
        options.parity = self.weights.iter().any(|(action, _)| *action == Action::DamageAll);
        options
    }

    pub fn action(&self, rng: &mut SplitMix) -> Action {
        let total: u64 = self.weights.iter().map(|(_, weight)| weight).sum();
        let mut at = rng.below(total);
        for (action, weight) in &self.weights {
            if at < *weight {
                return *action;
            }
            at -= weight;
        }
        unreachable!("the weights add up")
    }
}

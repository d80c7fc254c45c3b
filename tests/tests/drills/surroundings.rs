// SPDX-License-Identifier: Apache-2.0
//! What a seed makes of the machines and the network of a test.
//!
//! Owns      the kinds of links, clocks and disks, how often each is drawn, and the flags that fit the links.
//! Holds     1. the default is the laboratory: the loopback, a right clock, and the temporary directory;
//!           2. a link can carry the data of its test within [`TRANSFER_TIME_MAX`].
//! Never     makes anything. `world` does.

use std::fmt;
use std::time::Duration;

use cairn_tests::proxy::Link;
use cairn_tests::volume::FileSystem;
use rand::seq::IndexedRandom as _;
use rand::{Rng, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

const ROUND_TRIPS_MS: [u64; 6] = [0, 2, 50, 150, 300, 500];
const RATES_MBIT_PER_S: [Option<u64>; 5] = [Some(2), Some(10), Some(100), Some(1_000), None];
const TRANSFER_TIME_MAX: Duration = Duration::from_secs(15);
const ELECTION_TIMEOUT_MIN: Duration = Duration::from_millis(500);
/// etcd's guide to tuning asks for an election timeout of this many round trips.
const ELECTION_ROUND_TRIPS: u32 = 10;
/// A heartbeat may wait behind this much in the buffers of a busy link.
const QUEUED_BYTES: usize = 256 << 10;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Surroundings {
    pub network: Option<Network>,
    /// How wrong the wall clocks of some machines are. They also step both ways.
    pub clock_error: Option<ClockError>,
    /// Each member gets a loop device with this file system.
    pub file_system: Option<FileSystem>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Network {
    pub between_members: Link,
    /// The link between the machine of the tools and each member.
    pub to_tools: Link,
    pub has_resets: bool,
    /// Whether single directions are cut for a while.
    pub has_cuts: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClockError {
    Seconds,
    Hours,
    Years,
}

impl ClockError {
    /// Draws the size of an error.
    pub(crate) fn draw_s(self, rng: &mut impl Rng) -> i64 {
        const HOUR_S: i64 = 3_600;
        const YEAR_S: i64 = 365 * 24 * HOUR_S;
        rng.random_range(match self {
            ClockError::Seconds => 2..25,
            ClockError::Hours => HOUR_S..30 * HOUR_S,
            ClockError::Years => YEAR_S..10 * YEAR_S,
        })
    }
}

impl Surroundings {
    /// Draws the surroundings of a test that sends about `transfer_bytes` over a link at once.
    pub(crate) fn from_seed(seed: u64, transfer_bytes: usize) -> Surroundings {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        // A test draws its other choices from the same seed.
        rng.set_stream(1);
        let network = Network {
            between_members: draw_link(&mut rng, transfer_bytes),
            to_tools: draw_link(&mut rng, transfer_bytes),
            has_resets: rng.random_ratio(1, 3),
            has_cuts: rng.random_ratio(1, 3),
        };
        let clock_errors = [ClockError::Seconds, ClockError::Hours, ClockError::Years];
        let clock_error = *clock_errors.choose(&mut rng).expect("errors");
        let file_system = *FileSystem::ALL.choose(&mut rng).expect("file systems");
        Surroundings {
            network: rng.random_ratio(1, 2).then_some(network),
            clock_error: rng.random_ratio(1, 3).then_some(clock_error),
            file_system: rng.random_ratio(1, 3).then_some(file_system),
        }
    }

    pub(crate) fn election_timeout(&self) -> Duration {
        let link = self.network.unwrap_or_default().between_members;
        let needed = ELECTION_ROUND_TRIPS * 2 * link.delay + link.sending_time(QUEUED_BYTES);
        needed.max(ELECTION_TIMEOUT_MIN)
    }

    /// Returns the flags with which an operator tunes a member for these links.
    pub(crate) fn member_flags(&self) -> [String; 2] {
        let heartbeat_ms = self.election_timeout().as_millis() / u128::from(ELECTION_ROUND_TRIPS);
        let election_ms = heartbeat_ms * u128::from(ELECTION_ROUND_TRIPS);
        [format!("--heartbeat-interval={heartbeat_ms}"), format!("--election-timeout={election_ms}")]
    }

    /// Returns a name for each kind of surrounding that these have.
    pub(crate) fn kinds(&self) -> Vec<String> {
        let network = self.network.unwrap_or_default();
        let links = [network.between_members, network.to_tools];
        let network_kinds = [
            ("far members", !network.between_members.delay.is_zero()),
            ("far tools", !network.to_tools.delay.is_zero()),
            ("jitter", links.iter().any(|link| !link.jitter.is_zero())),
            ("slow links", links.iter().any(|link| link.bits_per_s.is_some())),
            ("resets", network.has_resets),
            ("cuts", network.has_cuts),
        ];
        let mut kinds = Vec::new();
        for (name, is_present) in network_kinds {
            if is_present {
                kinds.push(name.to_owned());
            }
        }
        kinds.extend(self.clock_error.map(|error| format!("clocks wrong by {error:?}").to_lowercase()));
        kinds.extend(self.file_system.map(|file_system| file_system.to_string()));
        kinds
    }
}

impl fmt::Display for Surroundings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = Vec::new();
        if let Some(network) = self.network {
            parts.push(format!("members {}", describe(network.between_members)));
            parts.push(format!("tools {}", describe(network.to_tools)));
            parts.extend(network.has_resets.then(|| "resets".to_owned()));
            parts.extend(network.has_cuts.then(|| "cuts".to_owned()));
        }
        parts.extend(Surroundings { network: None, ..*self }.kinds());
        if parts.is_empty() { f.write_str("the laboratory") } else { f.write_str(&parts.join(", ")) }
    }
}

fn describe(link: Link) -> String {
    let rate = link.bits_per_s.map(|rate| format!(" at {} Mbit/s", rate / 1_000_000)).unwrap_or_default();
    format!("{}+{} ms{rate}", (2 * link.delay).as_millis(), (2 * link.jitter).as_millis())
}

fn draw_link(rng: &mut ChaCha8Rng, transfer_bytes: usize) -> Link {
    let round_trip = Duration::from_millis(*ROUND_TRIPS_MS.choose(rng).expect("round trips"));
    let jitter = if rng.random() { round_trip / 10 + Duration::from_millis(1) } else { Duration::ZERO };
    let link = Link::with_round_trip(round_trip).with_jitter(jitter);
    let mut links =
        Vec::from(RATES_MBIT_PER_S.map(|rate| rate.map_or(link, |rate| link.with_rate(rate * 1_000_000))));
    links.retain(|link| link.sending_time(transfer_bytes) <= TRANSFER_TIME_MAX);
    *links.choose(rng).expect("the last link has no limit")
}

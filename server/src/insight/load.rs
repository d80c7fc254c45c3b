// SPDX-License-Identifier: Apache-2.0
//! Counts the load by user, address, method and prefix.
//!
//! Owns      the choice of the calls that are counted, the sketches of the present period, and the last periods.
//! Holds     1. the first calls of a period are all counted. After them ever fewer are, and each stands for more, so the
//!              sums stay right on average;
//!           2. a call that is not counted costs one load and one random number;
//!           3. a large call is counted more often than a small one.
//! Never     keeps a key's value, or more than the start of a key.

use super::sketch::TopSketch;
use crate::telemetry::origin::CallOrigin;
use cairn_host::net::transport::buckets;
use cairn_insight::{Load, LoadRow, REQUEST_BYTES};
use cairn_member::printable;
use parking_lot::Mutex;
use std::{
    collections::VecDeque,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

/// The load is the mean of this many periods.
const PERIODS_MAX: usize = 5;
/// After this many samples, the calls are sampled half as often.
const SAMPLES_PER_STEP: u32 = 1024;
const NAMES_MAX: usize = 512;
/// A key counts for this many of its prefixes, within its first bytes.
const PREFIX_LEVELS: usize = 3;
const NAME_BYTES_MAX: usize = 128;

/// A call, or messages of a stream.
#[derive(Clone, Copy, Default)]
pub(crate) struct CallLoad {
    pub requests: u64,
    pub bytes: u64,
    pub time: Duration,
}

impl CallLoad {
    fn weight(&self) -> u64 {
        self.requests * REQUEST_BYTES + self.bytes
    }
}

pub(crate) struct LoadTracker {
    /// A lighter call is counted with the probability of its share of this weight.
    threshold: AtomicU64,
    present: Mutex<PeriodCounts>,
    past: Mutex<VecDeque<Load>>,
}

/// Requests, bytes and seconds.
type LoadSums = [f64; 3];

struct PeriodCounts {
    samples: u32,
    total: LoadSums,
    /// Users, addresses, methods and prefixes.
    sketches: [TopSketch<LoadSums>; 4],
}

impl Default for PeriodCounts {
    fn default() -> PeriodCounts {
        PeriodCounts { samples: 0, total: [0.0; 3], sketches: [(); 4].map(|()| TopSketch::new(NAMES_MAX)) }
    }
}

impl Default for LoadTracker {
    fn default() -> LoadTracker {
        LoadTracker { threshold: AtomicU64::new(0), present: Mutex::default(), past: Mutex::default() }
    }
}

impl LoadTracker {
    /// Counts a call, or skips it. `origin` is called only for one that is counted.
    #[inline]
    pub(crate) fn record(&self, load: CallLoad, key: &[u8], origin: impl FnOnce() -> CallOrigin) {
        let weight = load.weight().max(1);
        let threshold = self.threshold.load(Relaxed);
        if weight >= threshold || fastrand::u64(..threshold) < weight {
            self.add(load, (threshold as f64 / weight as f64).max(1.0), key, &origin());
        }
    }

    fn add(&self, load: CallLoad, scale: f64, key: &[u8], origin: &CallOrigin) {
        let seconds = if origin.waits_for_others() { 0.0 } else { load.time.as_secs_f64() };
        let sums = [load.requests as f64, load.bytes as f64, seconds];
        let weight = load.weight() as f64 * scale;
        let add = |to: &mut LoadSums| to.iter_mut().zip(sums).for_each(|(to, sum)| *to += sum * scale);
        let mut present = self.present.lock();
        add(&mut present.total);
        let [users, addresses, methods, prefixes] = &mut present.sketches;
        users.add(cut(origin.user_name().as_bytes()), weight, add);
        addresses.add(buckets::address(&origin.address).as_bytes(), weight, add);
        methods.add(origin.method_name().as_bytes(), weight, add);
        if !origin.is_unauthenticated() {
            for prefix in prefixes_of(key) {
                prefixes.add(prefix, weight, add);
            }
        }
        present.samples += 1;
        if present.samples.is_multiple_of(SAMPLES_PER_STEP) {
            self.threshold.store(self.threshold.load(Relaxed).max(REQUEST_BYTES).saturating_mul(2), Relaxed);
        }
    }

    /// Ends a period of this length. Returns its requests.
    pub(super) fn end_period(&self, seconds: f64) -> u64 {
        let PeriodCounts { total, sketches, .. } = std::mem::take(&mut *self.present.lock());
        self.threshold.store(0, Relaxed);
        let row = |name: &[u8], [requests, bytes, busy_seconds]: LoadSums| LoadRow {
            name: printable(name),
            requests_per_second: requests / seconds,
            bytes_per_second: bytes / seconds,
            in_flight: busy_seconds / seconds,
        };
        let [users, addresses, methods, prefixes] =
            sketches.map(|sketch| sketch.into_sums().map(|(name, sums)| row(&name, sums)).collect());
        let period = Load { seconds, total: Some(row(b"", total)), users, addresses, methods, prefixes };
        // The sum keeps only the heaviest rows.
        let period = Load::sum([&period].into_iter());
        let mut past = self.past.lock();
        past.push_back(period);
        if past.len() > PERIODS_MAX {
            past.pop_front();
        }
        total[0].round() as u64
    }

    pub(super) fn recent(&self) -> Load {
        Load::mean(self.past.lock().iter())
    }
}

fn cut(name: &[u8]) -> &[u8] {
    &name[..name.len().min(NAME_BYTES_MAX)]
}

/// Returns the first prefixes of a key that end with a slash, and then the key itself.
fn prefixes_of(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    let key = cut(key);
    let ends = (1..=key.len()).filter(move |&end| end == key.len() || (end > 1 && key[end - 1] == b'/'));
    ends.take(PREFIX_LEVELS).map(move |end| &key[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn origin(user: &str) -> CallOrigin {
        CallOrigin {
            user: Some(user.into()),
            address: "10.0.0.1:99".into(),
            rpc: cairn_proto::policy::Rpc::Put,
        }
    }

    #[test]
    fn a_key_counts_for_its_first_three_levels() {
        let levels = |key: &'static str| Vec::from_iter(prefixes_of(key.as_bytes()).map(printable));
        assert_eq!(levels("/a/b/c/d"), ["/a/", "/a/b/", "/a/b/c/"]);
        assert_eq!(levels("a/b"), ["a/", "a/b"]);
        assert_eq!((levels("/a/").len(), levels("").len()), (1, 0));
    }

    #[test]
    fn one_call_in_a_hundred_of_a_million_tells_the_heavy_user_and_prefix() {
        const SEED: u64 = 31;
        println!("seed {SEED}");
        fastrand::seed(SEED);
        let (tracker, load) =
            (LoadTracker::default(), CallLoad { requests: 1, bytes: 100, time: Duration::ZERO });
        for number in 0..1_000_000 {
            let is_heavy = number % 5 == 0;
            let key = format!("/{}/{number}", if is_heavy { 0 } else { number });
            let user = || if is_heavy { "heavy".to_owned() } else { format!("user-{}", number % 1000) };
            tracker.record(load, key.as_bytes(), || origin(&user()));
        }
        let samples = tracker.present.lock().samples;
        assert!(samples < 12_000, "{samples} samples");
        assert!((950_000..1_050_000).contains(&tracker.end_period(1.0)));
        let load = tracker.recent();
        assert_eq!((&*load.users[0].name, &*load.telling_prefixes()[0].name), ("heavy", "/0/"));
        assert!((17..=23).contains(&load.percent_of(&load.users[0])), "{:?}", load.users[0]);
        assert_eq!((&*load.addresses[0].name, &*load.methods[0].name), ("10.0.0.1", "KV/Put"));
    }
}

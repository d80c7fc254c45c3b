// SPDX-License-Identifier: Apache-2.0
//! What a Kubernetes cluster stores, and which request it sends at which time.
//!
//! Holds     the order and the times of the requests follow from the number of nodes alone.
//! Never     reads a clock, or sends a request.

use std::time::Duration;

use bytes::Bytes;
use cairn_proto::etcdserverpb::{PutRequest, RangeRequest, WatchCreateRequest};

use super::samples::Samples;
use crate::error::{BenchError, Result};
use crate::request::scatter;

pub(crate) const LEASE_BYTES: usize = 870;
pub(crate) const OBJECT_BYTES: usize = 4000;
const STATUS_BYTES_MIN: usize = 10_000;
const STATUS_BYTES_MAX: usize = 55_000;
const POD_BYTES: usize = 10_000;
const EVENT_BYTES: usize = 600;

// Requests a second, for one node.
const LEASE_RATE: f64 = 1.0 / 10.0;
const STATUS_RATE: f64 = 1.0 / 240.0;
/// Bursts add as much again.
const POD_RATE: f64 = 0.005;
const EVENT_RATE: f64 = 0.006;
const GET_RATE: f64 = 0.02;
/// In the steady model, updates of objects stand for statuses, pods and events.
const OBJECT_RATE: f64 = 0.02;

const BURST_PERIOD_S: f64 = 5.0;
/// A burst takes the end of its period.
const BURST_LENGTH_S: f64 = 0.5;
const KEY_DIGITS: usize = 16;

/// How the objects of a resource come and go.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lifecycle {
    /// Each write updates an object.
    Permanent,
    /// Some writes delete an object, and the next write of its key creates it again.
    Replaced,
    /// Each write creates a new object on a shared lease.
    Leased,
}

/// The pairs under `/registry/NAME/`.
#[derive(Clone, Copy)]
pub(crate) struct KubeResource {
    pub name: &'static str,
    /// The objects that exist before the load.
    pub keys: u64,
    pub value_bytes_min: usize,
    pub value_bytes_max: usize,
    pub lifecycle: Lifecycle,
    /// Makes a value from a seed and a length.
    pub make_value: fn(u64, usize) -> Bytes,
    /// With these, values are made from real objects instead.
    pub samples: Option<&'static Samples>,
}

impl KubeResource {
    pub(crate) fn new(name: &'static str, keys: u64, value_bytes: usize) -> KubeResource {
        KubeResource {
            name,
            keys,
            value_bytes_min: value_bytes,
            value_bytes_max: value_bytes,
            lifecycle: Lifecycle::Permanent,
            make_value: compressible_value,
            samples: None,
        }
    }

    pub(crate) fn with_samples(self, samples: Option<&'static Samples>) -> KubeResource {
        KubeResource { samples, ..self }
    }

    pub(crate) fn leases(nodes: u64) -> KubeResource {
        KubeResource::new("leases", nodes, LEASE_BYTES)
    }

    /// Returns the resource that gives a store its size.
    pub(crate) fn objects(keys: u64) -> KubeResource {
        KubeResource::new("objects", keys, OBJECT_BYTES)
    }

    /// Returns the least size of all values.
    pub(crate) fn bytes(self) -> u64 {
        self.keys * self.value_bytes_min as u64
    }

    pub(crate) fn list_request(self) -> RangeRequest {
        let [key, range_end] = ['/', '0'].map(|last| format!("/registry/{}{last}", self.name).into());
        RangeRequest { key, range_end, ..Default::default() }
    }

    pub(crate) fn watch_request(self) -> WatchCreateRequest {
        let RangeRequest { key, range_end, .. } = self.list_request();
        WatchCreateRequest { key, range_end, prev_kv: true, ..Default::default() }
    }

    pub(crate) fn key(self, index: u64) -> Bytes {
        format!("/registry/{}/{:0KEY_DIGITS$x}", self.name, KeyId::of(index).0).into()
    }

    /// Returns a put of an object. Its size depends on `index` alone, and its bytes on `version` too.
    pub(crate) fn put_request(self, index: u64, version: u64) -> PutRequest {
        let sizes = (self.value_bytes_max - self.value_bytes_min) as u64 + 1;
        let bytes = self.value_bytes_min + (scatter(!index) % sizes) as usize;
        let seed = scatter(scatter(index) ^ version);
        let value = match self.samples {
            Some(samples) => samples.of(self.name).value(seed, bytes),
            None => (self.make_value)(seed, bytes),
        };
        PutRequest { key: self.key(index), value, ..Default::default() }
    }

    /// Returns the number in a key of this resource. Fails for a key that the bench has not made.
    pub(crate) fn key_id(self, key: &[u8]) -> Result<KeyId> {
        let digits = key.get("/registry//".len() + self.name.len()..).filter(|rest| rest.len() == KEY_DIGITS);
        let id = digits.and_then(|digits| u64::from_str_radix(str::from_utf8(digits).ok()?, 16).ok());
        id.map(KeyId).ok_or_else(|| BenchError::ForeignKey(key.escape_ascii().to_string()))
    }
}

/// The number with which a key ends. The keys of a resource sort as these numbers do.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct KeyId(u64);

impl KeyId {
    pub(crate) fn of(index: u64) -> KeyId {
        KeyId(scatter(index))
    }
}

/// Returns a value that compresses about four to one: each line is the same text with some random bytes.
fn compressible_value(seed: u64, bytes: usize) -> Bytes {
    const LINE: &[u8; 64] = b"..............\"},\"f:status\":{\"f:conditions\":{\"k:type\":{\"f:uid\":\"";
    const RANDOM_BYTES: usize = 14;
    let mut value = LINE.repeat(bytes.div_ceil(LINE.len()));
    for (number, line) in (0_u64..).zip(value.chunks_exact_mut(LINE.len())) {
        let first = scatter(seed.wrapping_add(number));
        line[..8].copy_from_slice(&first.to_le_bytes());
        line[RANDOM_BYTES - 8..RANDOM_BYTES].copy_from_slice(&scatter(first).to_le_bytes());
    }
    value.truncate(bytes);
    value.into()
}

/// A request, with the place of its resource in [`LoadModel::resources`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum KubeRequest {
    Write(usize),
    Get(usize),
}

impl KubeRequest {
    pub(crate) fn resource(self) -> usize {
        match self {
            KubeRequest::Write(at) | KubeRequest::Get(at) => at,
        }
    }
}

/// The resources of a cluster, and the requests that it sends per second.
#[derive(Clone)]
pub(crate) struct LoadModel {
    pub resources: Vec<KubeResource>,
    rates: Vec<(KubeRequest, f64)>,
    /// The requests that come in bursts, with their mean rate.
    bursts: Option<(KubeRequest, f64)>,
}

impl LoadModel {
    /// Returns the load of a whole cluster: leases, statuses, pods with bursts, events and gets.
    pub(crate) fn cluster(nodes: u64) -> LoadModel {
        use KubeRequest::{Get, Write};
        let statuses = KubeResource::new("minions", nodes, STATUS_BYTES_MIN);
        let resources = vec![
            KubeResource::leases(nodes),
            KubeResource { value_bytes_max: STATUS_BYTES_MAX, ..statuses },
            KubeResource { lifecycle: Lifecycle::Replaced, ..KubeResource::new("pods", nodes, POD_BYTES) },
            KubeResource { lifecycle: Lifecycle::Leased, ..KubeResource::new("events", 0, EVENT_BYTES) },
        ];
        let rates = [
            (Write(0), LEASE_RATE),
            (Write(1), STATUS_RATE),
            (Write(2), POD_RATE),
            (Write(3), EVENT_RATE),
            (Get(2), GET_RATE),
        ];
        let rates = rates.map(|(request, rate)| (request, rate * nodes as f64)).into();
        LoadModel { resources, rates, bursts: Some((Write(2), POD_RATE * nodes as f64)) }
    }

    /// Returns a load with the same rates, but without bursts and large values: five updates of leases for each
    /// update and each get of an object.
    pub(crate) fn steady(nodes: u64, leases: KubeResource, objects: KubeResource) -> LoadModel {
        use KubeRequest::{Get, Write};
        let rates = [(Write(0), LEASE_RATE), (Write(1), OBJECT_RATE), (Get(1), GET_RATE)];
        let rates = rates.map(|(request, rate)| (request, rate * nodes as f64)).into();
        LoadModel { resources: vec![leases, objects], rates, bursts: None }
    }

    pub(crate) fn with_samples(mut self, samples: Option<&'static Samples>) -> LoadModel {
        for resource in &mut self.resources {
            resource.samples = samples;
        }
        self
    }

    pub(crate) fn per_second(&self) -> f64 {
        self.rates.iter().chain(&self.bursts).map(|(_, rate)| rate).sum()
    }

    /// Returns all requests in order, each with the time after the start at which it is due.
    pub(crate) fn schedule(&self) -> impl Iterator<Item = (Duration, KubeRequest)> {
        let mut even = self.even_requests().peekable();
        let mut bursts = self.burst_requests().peekable();
        std::iter::from_fn(move || {
            let (even_s, _) = *even.peek()?;
            let (due_s, request) = bursts.next_if(|(due_s, _)| *due_s < even_s).or_else(|| even.next())?;
            Some((Duration::from_secs_f64(due_s), request))
        })
    }

    /// Spaces the requests evenly. Each turn goes to the request that is farthest behind its rate.
    fn even_requests(&self) -> impl Iterator<Item = (f64, KubeRequest)> {
        let total: f64 = self.rates.iter().map(|(_, rate)| rate).sum();
        let mut credits = vec![0.0_f64; self.rates.len()];
        (0_u64..).map(move |turn| {
            let mut chosen = 0;
            for (at, (_, rate)) in self.rates.iter().enumerate() {
                credits[at] += rate;
                if credits[at] > credits[chosen] {
                    chosen = at;
                }
            }
            credits[chosen] -= total;
            (turn as f64 / total, self.rates[chosen].0)
        })
    }

    fn burst_requests(&self) -> impl Iterator<Item = (f64, KubeRequest)> {
        self.bursts.into_iter().flat_map(|(request, rate)| {
            (0_u64..).map(move |number| {
                let periods = number as f64 / (rate * BURST_PERIOD_S);
                let end_s = (periods.floor() + 1.0) * BURST_PERIOD_S;
                (end_s - (1.0 - periods.fract()) * BURST_LENGTH_S, request)
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use KubeRequest::{Get, Write};
    use std::collections::{BTreeMap, HashSet};
    use std::ops::Range;

    fn assert_counts(model: &LoadModel, millis: Range<u128>, expected: &[(KubeRequest, u64)]) {
        let mut counts = BTreeMap::new();
        let requests = model.schedule().take_while(|(due, _)| due.as_millis() < millis.end);
        for (_, request) in requests.filter(|(due, _)| due.as_millis() >= millis.start) {
            *counts.entry(request).or_insert(0_u64) += 1;
        }
        for (request, count) in expected {
            assert!(counts[request].abs_diff(*count) <= 1, "{request:?} in {counts:?}");
        }
    }

    #[test]
    fn a_node_renews_its_lease_every_ten_seconds_and_its_status_every_four_minutes() {
        let model = LoadModel::cluster(1000);
        let counts =
            [(Write(0), 24_000), (Write(1), 1000), (Write(2), 2400), (Write(3), 1440), (Get(2), 4800)];
        assert_counts(&model, 0..240_000, &counts);
        assert!(model.schedule().take(10_000).is_sorted_by_key(|(due, _)| due));
    }

    #[test]
    fn a_burst_has_eleven_times_the_usual_rate_of_pods() {
        assert_counts(&LoadModel::cluster(10_000), 4000..4500, &[(Write(2), 25)]);
        assert_counts(&LoadModel::cluster(10_000), 4500..5000, &[(Write(2), 275)]);
    }

    #[test]
    fn the_steady_load_of_10_000_nodes_has_1200_writes_and_200_gets_a_second() {
        let model = LoadModel::steady(10_000, KubeResource::leases(1), KubeResource::objects(1));
        assert_counts(&model, 0..1000, &[(Write(0), 1000), (Write(1), 200), (Get(1), 200)]);
    }

    #[test]
    fn about_a_quarter_of_a_value_differs_from_other_values() {
        let [a, b] = [1, 2].map(|version| KubeResource::objects(1).put_request(0, version).value);
        let differing = a.iter().zip(&b).filter(|(a, b)| a != b).count();
        assert!(a.len() == 4000 && (850..=900).contains(&differing), "{differing} of {}", a.len());
        assert_eq!(a.chunks(64).chain(b.chunks(64)).collect::<HashSet<_>>().len(), 2 * 63, "no line repeats");
    }

    #[test]
    fn only_a_key_of_the_bench_has_an_id() {
        let leases = KubeResource::leases(9);
        assert_eq!(leases.key_id(&leases.key(7)).ok(), Some(KeyId::of(7)));
        assert!(leases.key_id(b"/registry/leases/kube-node-lease/a").is_err());
    }
}

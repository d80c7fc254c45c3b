// SPDX-License-Identifier: Apache-2.0
//! The stored keys and values.
//!
//! Holds     a value is the first 8 bytes of its key, the number of a body, its own length, and the rest of that body.
//!           So a reader can validate it while other threads overwrite it. Only the empty values lack all that.
//! Never     uses an object twice, which would flatter compression.

use cairn_engine::random::SplitMix;

use crate::settings::Settings;
use crate::store::Key;

pub(crate) const ID_BYTES: usize = 8;
pub(crate) const LENGTH_AT: usize = ID_BYTES + size_of::<u32>();
pub(crate) const HEADER_BYTES: usize = LENGTH_AT + size_of::<u32>();
/// Far more than a compressed block or a dictionary, and little of a worker's memory limit.
const RANDOM_POOL_BYTES: u64 = 4 << 20;
const LARGE_TO_MEMORY: u64 = 4;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum DataSet {
    Random,
    Json,
    /// Those of the flag `--objects`.
    Objects,
    /// Small values under ascending keys.
    Queue,
    Small,
    Empty,
    Large,
}

impl DataSet {
    pub(crate) fn records(self, settings: &Settings) -> u64 {
        match self {
            DataSet::Random => settings.records,
            DataSet::Json => settings.json_records,
            DataSet::Objects => settings.objects().len() as u64,
            DataSet::Queue => settings.batch,
            DataSet::Small | DataSet::Empty => settings.small_records,
            DataSet::Large => LARGE_TO_MEMORY * (settings.memory_mib << 20) / self.record_bytes(settings),
        }
    }

    pub(crate) fn body_count(self, settings: &Settings) -> u64 {
        if self.is_compressible() {
            return self.records(settings);
        }
        RANDOM_POOL_BYTES.checked_div(self.stride(settings) as u64).unwrap_or(1)
    }

    pub(crate) fn is_compressible(self) -> bool {
        matches!(self, DataSet::Json | DataSet::Objects)
    }

    /// Returns the distance between two bodies, which is the length of the longest value.
    pub(crate) fn stride(self, settings: &Settings) -> usize {
        match self {
            DataSet::Objects => HEADER_BYTES + settings.objects().iter().map(Vec::len).max().unwrap_or(0),
            DataSet::Queue | DataSet::Small => settings.small_value_bytes as usize,
            DataSet::Empty => 0,
            DataSet::Random | DataSet::Json | DataSet::Large => settings.value_bytes as usize,
        }
    }

    /// Returns the mean size of a key with its value.
    pub(crate) fn record_bytes(self, settings: &Settings) -> u64 {
        let objects = settings.objects();
        let value_bytes = match self {
            DataSet::Objects => HEADER_BYTES + objects.iter().map(Vec::len).sum::<usize>() / objects.len(),
            _ => self.stride(settings),
        };
        (size_of::<Key>() + value_bytes) as u64
    }

    /// Returns all bodies, each padded to the stride.
    pub(crate) fn generate_bodies(self, settings: &Settings) -> Vec<u8> {
        let stride = self.stride(settings);
        if stride == 0 {
            return Vec::new();
        }
        let mut rng = Rng::new(1);
        let mut bodies = Vec::new();
        for number in 0..self.body_count(settings) as usize {
            let content = match self {
                DataSet::Objects => settings.objects()[number].clone(),
                _ => self.generate_content(&mut rng, stride - HEADER_BYTES),
            };
            let length = u32::try_from(HEADER_BYTES + content.len()).expect("a value is below 4 GiB");
            bodies.extend([0; LENGTH_AT]);
            bodies.extend(length.to_le_bytes());
            bodies.extend(content);
            bodies.resize((number + 1) * stride, 0);
        }
        bodies
    }

    fn generate_content(self, rng: &mut Rng, bytes: usize) -> Vec<u8> {
        let mut content = Vec::new();
        while content.len() < bytes {
            match self {
                DataSet::Json => content.extend(generate_object(rng).bytes()),
                _ => content.extend(rng.next().to_le_bytes()),
            }
        }
        content.truncate(bytes);
        content
    }
}

/// Returns the length that the header of a value or a body states.
#[inline]
pub(crate) fn stated_length(value: &[u8]) -> Option<usize> {
    let length = value.get(LENGTH_AT..)?.first_chunk()?;
    Some(u32::from_le_bytes(*length) as usize)
}

/// Returns the key of an id. Keys sort as their ids do.
#[inline]
pub(crate) fn key(id: u64) -> Key {
    let tail = id.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (u128::from(id) << 64 | u128::from(tail)).to_be_bytes()
}

fn generate_object(rng: &mut Rng) -> String {
    const APPS: [&str; 8] = ["billing", "cart", "gateway", "ledger", "mailer", "orders", "search", "web"];
    format!(
        concat!(
            r#"{{"kind":"Pod","apiVersion":"v1","metadata":{{"name":"{app}-{:08x}","namespace":"team-{}","#,
            r#""uid":"{:016x}{:016x}","creationTimestamp":"2025-03-{:02}T{:02}:{:02}:00Z","#,
            r#""labels":{{"app":"{app}"}}}},"spec":{{"nodeName":"node-{}","containers":[{{"name":"{app}","#,
            r#""image":"{app}:1.{}","resources":{{"requests":{{"cpu":"{}m","memory":"{}Mi"}}}},"#,
            r#""imagePullPolicy":"IfNotPresent"}}],"restartPolicy":"Always"}},"#,
            r#""status":{{"phase":"Running","podIP":"10.0.{}.{}","qosClass":"Burstable"}}}}"#,
        ),
        rng.below(1 << 32),
        rng.below(50),
        rng.next(),
        rng.next(),
        1 + rng.below(31),
        rng.below(24),
        rng.below(60),
        rng.below(1000),
        rng.below(40),
        50 << rng.below(6),
        64 << rng.below(6),
        rng.below(256),
        rng.below(256),
        app = APPS[rng.below(APPS.len() as u64) as usize],
    )
}

/// Random numbers, the same in every run.
pub(crate) struct Rng(SplitMix);

impl Rng {
    pub(crate) fn new(seed: u64) -> Rng {
        Rng(SplitMix::new(seed))
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0.next_u64()
    }

    pub(crate) fn below(&mut self, end: u64) -> u64 {
        ((u128::from(self.next()) * u128::from(end)) >> 64) as u64
    }
}

// SPDX-License-Identifier: Apache-2.0
//! The stored keys and values.
//!
//! Owns      the three data sets, and the bodies that their values are made from.
//! Holds     a value is the first 8 bytes of its key, the number of a body, and the rest of that body. So a reader can
//!           validate it while other threads overwrite it.
//! Never     uses a JSON object twice, which would flatter compression.

use super::Settings;
use crate::store::Key;
use crate::work::Rng;

pub const ID_BYTES: usize = 8;
pub const HEADER_BYTES: usize = ID_BYTES + size_of::<u32>();
/// Far more than a compressed block or a dictionary, and little of a worker's memory limit.
const RANDOM_POOL_BYTES: u64 = 4 << 20;
const LARGE_TO_MEMORY: u64 = 4;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum DataSet {
    Random,
    Json,
    Large,
}

impl DataSet {
    pub(super) fn records(self, settings: &Settings) -> u64 {
        match self {
            DataSet::Random => settings.records,
            DataSet::Json => settings.json_records,
            DataSet::Large => LARGE_TO_MEMORY * (settings.memory_mib << 20) / record_bytes(settings),
        }
    }

    pub(super) fn body_count(self, settings: &Settings) -> u64 {
        if self == DataSet::Json { settings.json_records } else { RANDOM_POOL_BYTES / settings.value_bytes }
    }

    /// Returns all bodies, each as long as a value.
    pub(super) fn generate_bodies(self, settings: &Settings) -> Vec<u8> {
        let mut rng = Rng::new(1);
        let mut bodies = Vec::new();
        for _ in 0..self.body_count(settings) {
            let end = bodies.len() + settings.value_bytes as usize;
            bodies.extend([0; HEADER_BYTES]);
            while bodies.len() < end {
                match self {
                    DataSet::Json => bodies.extend(generate_object(&mut rng).bytes()),
                    _ => bodies.extend(rng.next().to_le_bytes()),
                }
            }
            bodies.truncate(end);
        }
        bodies
    }
}

pub(super) fn record_bytes(settings: &Settings) -> u64 {
    size_of::<Key>() as u64 + settings.value_bytes
}

/// Returns the key of an id. Keys sort as their ids do.
#[inline]
pub fn key(id: u64) -> Key {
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

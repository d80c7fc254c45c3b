// SPDX-License-Identifier: Apache-2.0
//! Makes values from the objects of a real cluster, so that they compress as those do.
//!
//! Owns      the file of `--samples`, and the places of ids and hashes in its values.
//! Holds     1. a value has the length that the load asks for: it is a piece of one resource's objects, end to end;
//!           2. ids and hashes are new in each value, so no dictionary can learn them.
//! Never     makes an object that an API server could decode.

use std::ops::Range;
use std::path::Path;

use bytes::Bytes;
use cairn_engine::random::SplitMix;
use cairn_proto::etcdserverpb::RangeResponse;
use cairn_proto::mvccpb::KeyValue;
use prost::Message as _;

use crate::error::{BenchError, ErrorContext as _, Result};

/// The resources that have samples of their own. Any other takes its values from all objects.
const RESOURCES: [&str; 4] = ["leases", "minions", "pods", "events"];
/// A run of this many hexadecimal digits and hyphens counts as an id or a hash.
const ID_BYTES_MIN: usize = 16;
const DIGITS: &[u8; 16] = b"0123456789abcdef";

pub(crate) struct Samples {
    by_resource: [SampleText; RESOURCES.len()],
    all: SampleText,
}

/// Objects, end to end.
pub(crate) struct SampleText {
    bytes: Vec<u8>,
    /// In order.
    ids: Vec<Range<usize>>,
}

impl Samples {
    /// Reads the output of `etcdctl get /registry/ --prefix -w protobuf`. The samples last until the process ends.
    pub(crate) fn read(file: &str) -> Result<&'static Samples> {
        let bytes = std::fs::read(file).context(Path::new(file).display())?;
        let listed = RangeResponse::decode(Bytes::from(bytes)).map_err(|_| BenchError::NoSamples)?;
        Ok(Box::leak(Box::new(Samples::new(&listed.kvs)?)))
    }

    fn new(pairs: &[KeyValue]) -> Result<Samples> {
        let all = SampleText::new(pairs, "/");
        if all.bytes.is_empty() {
            return Err(BenchError::NoSamples);
        }
        let by_resource = RESOURCES.map(|name| SampleText::new(pairs, &format!("/registry/{name}/")));
        Ok(Samples { by_resource, all })
    }

    /// Returns the objects of a resource, or all objects if it has none.
    pub(crate) fn of(&self, resource: &str) -> &SampleText {
        let own = RESOURCES.iter().position(|name| *name == resource).map(|at| &self.by_resource[at]);
        own.filter(|text| !text.bytes.is_empty()).unwrap_or(&self.all)
    }
}

impl SampleText {
    fn new(pairs: &[KeyValue], prefix: &str) -> SampleText {
        let mut bytes = Vec::new();
        for pair in pairs.iter().filter(|pair| pair.key.starts_with(prefix.as_bytes())) {
            bytes.extend_from_slice(&pair.value);
        }
        let is_of_id = |byte: &u8| DIGITS.contains(byte) || *byte == b'-';
        let mut ids = Vec::new();
        let mut start = 0;
        for run in bytes.chunk_by(|a, b| is_of_id(a) == is_of_id(b)) {
            if run.len() >= ID_BYTES_MIN && is_of_id(&run[0]) {
                ids.push(start..start + run.len());
            }
            start += run.len();
        }
        SampleText { bytes, ids }
    }

    pub(crate) fn value(&self, seed: u64, len: usize) -> Bytes {
        let mut random = SplitMix::new(seed);
        let mut value = Vec::with_capacity(len);
        let mut start = random.next_u64() as usize % self.bytes.len();
        while value.len() < len {
            let end = self.bytes.len().min(start + len - value.len());
            self.append_piece(start..end, &mut random, &mut value);
            start = 0;
        }
        value.into()
    }

    fn append_piece(&self, piece: Range<usize>, random: &mut SplitMix, value: &mut Vec<u8>) {
        let offset = value.len();
        value.extend_from_slice(&self.bytes[piece.clone()]);
        let copy = &mut value[offset..];
        let first = self.ids.partition_point(|id| id.end <= piece.start);
        for id in self.ids[first..].iter().take_while(|id| id.start < piece.end) {
            let within = id.start.saturating_sub(piece.start)..id.end.min(piece.end) - piece.start;
            for digit in copy[within].iter_mut().filter(|byte| **byte != b'-') {
                *digit = DIGITS[random.next_u64() as usize % DIGITS.len()];
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    const POD: &str = "<pod uid=0b6f3c1e-52aa-4d0e-9c11-7e3f00aa12bc>";

    fn samples(pairs: &[(&'static str, &'static str)]) -> Result<Samples> {
        let pair = |(key, value): &(&'static str, &'static str)| KeyValue {
            key: (*key).into(),
            value: (*value).into(),
            ..Default::default()
        };
        Samples::new(&Vec::from_iter(pairs.iter().map(pair)))
    }

    #[test]
    fn a_value_has_the_text_of_its_resource_with_new_ids() {
        let samples = samples(&[("/registry/pods/a", POD), ("/registry/roles/b", "ROLE")]).expect("objects");
        let mut ids = HashSet::new();
        for seed in 0..100 {
            let value = samples.of("pods").value(seed, 2 * POD.len());
            let text = str::from_utf8(&value).expect("text");
            assert_eq!(text.len(), 2 * POD.len());
            let (_, rest) = text.split_once("<pod uid=").expect("one whole pod");
            let (id, _) = rest.split_once('>').expect("its end");
            assert_eq!(Vec::from_iter(id.split('-').map(str::len)), [8, 4, 4, 4, 12], "seed {seed}");
            assert!(ids.insert(id.to_owned()), "seed {seed} repeats an id");
        }
    }

    #[test]
    fn a_resource_without_samples_takes_all_objects() {
        let samples = samples(&[("/registry/roles/b", "R")]).expect("objects");
        assert_eq!(samples.of("leases").value(1, 3), "RRR");
        assert_eq!(samples.of("objects").value(1, 3), "RRR");
    }

    #[test]
    fn a_listing_without_values_is_refused() {
        assert!(matches!(samples(&[("/registry/pods/a", "")]), Err(BenchError::NoSamples)));
    }
}

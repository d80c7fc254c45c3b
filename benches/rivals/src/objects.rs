// SPDX-License-Identifier: Apache-2.0
//! Reads real values from the output of `cairnctl get --prefix -w protobuf`.
//!
//! Owns      the two fields of etcd's messages that this needs. `cairn-proto` would add tonic to the rivals' build.
//! Holds     there is at least one value, and the values are in the order of their keys.
//! Never     keeps a key.

use std::fs;

use prost::Message;

use crate::store::BenchResult;

#[derive(Clone)]
pub(crate) struct Objects(pub Vec<Vec<u8>>);

#[derive(Message)]
struct RangeResponse {
    #[prost(message, repeated, tag = "2")]
    kvs: Vec<KeyValue>,
}

#[derive(Message)]
struct KeyValue {
    #[prost(bytes = "vec", tag = "5")]
    value: Vec<u8>,
}

impl Objects {
    pub(crate) fn read(path: &str) -> BenchResult<Objects> {
        let response = RangeResponse::decode(fs::read(path)?.as_slice())?;
        if response.kvs.is_empty() {
            return Err("the file has no values".into());
        }
        Ok(Objects(response.kvs.into_iter().map(|pair| pair.value).collect()))
    }
}

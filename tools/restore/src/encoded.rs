// SPDX-License-Identifier: Apache-2.0
//! Serializes a protobuf message as its bytes.

use prost::Message;
use serde::{Deserialize as _, Deserializer, Serializer, de::Error as _};

pub(crate) fn serialize<S: Serializer>(message: &impl Message, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(message.encode_to_vec())
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>, M: Message + Default>(from: D) -> Result<M, D::Error> {
    M::decode(&Vec::<u8>::deserialize(from)?[..]).map_err(D::Error::custom)
}

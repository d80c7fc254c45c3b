// SPDX-License-Identifier: Apache-2.0
//! The JSON form of the etcd v3 API (`tests/rules/gateway.md`).
//!
//! Owns      the paths of the gateway, and the translation between JSON and gRPC's frames.
//! Holds     the translation follows the descriptors of `cairn-proto`, so a new field needs no code here.
//! Never     opens a socket, or knows what a request means.

mod parse;
mod print;
pub mod routes;
mod schema;
mod split;

pub use parse::parse;
pub use print::JsonPrinter;
pub use schema::MessageType;
pub use split::JsonSplitter;

/// The head of a gRPC frame: whether its message is compressed, and its length.
pub const HEAD_BYTES: usize = 5;

/// Why a message cannot be translated.
#[derive(Debug, thiserror::Error)]
pub enum JsonError {
    #[error("{0}")]
    Json(#[from] serde_json::Error),
    #[error("the request is larger than {bytes_max} bytes of JSON")]
    TooLarge { bytes_max: usize },
    #[error("the bytes are not a message of the expected type")]
    Wire,
}

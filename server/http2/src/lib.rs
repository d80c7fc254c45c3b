// SPDX-License-Identifier: Apache-2.0
//! The server side of HTTP/2 (RFC 9113) as a pure state machine: bytes and time go in, requests come out, responses go
//! in, bytes come out. Begin with [`Connection`].
//!
//! Owns      frames, header compression, streams, flow control, settings, shutdown, and the limits on a client.
//! Holds     no input makes it panic, or keep more memory than [`limits`] allows.
//! Never     touches a socket, a thread or a clock.

pub mod budget;
mod connection;
mod error;
pub mod frame;
pub mod guard;
mod head;
pub mod hpack;
pub mod limits;
mod output;
mod resets;
mod window;

pub use connection::{AfterData, Connection, InputAction, StallPolicy, StreamEvent, StreamMap};
pub use error::{ConnectionError, ErrorCode};
pub use frame::{PREFACE, StreamId};
pub use head::RequestHead;
pub use hpack::HeaderBlock;
pub use limits::{KeepAlive, PingPolicy, Settings};

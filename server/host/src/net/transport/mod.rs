// SPDX-License-Identifier: Apache-2.0
//! The HTTP transport that the client and peer ports share.

pub mod body;
pub mod buckets;
pub mod connection;
mod half_close;
pub mod http1;
pub mod http2;
pub mod path;
pub mod protocol;
pub mod reply;
pub mod response_memory;
pub mod slow_reader;
pub mod stall;
pub mod upload;

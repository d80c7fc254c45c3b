// SPDX-License-Identifier: Apache-2.0
//! Sockets and HTTP, for the ports of clients and of peers alike.
//!
//! Owns      addresses, connections, and the bodies of requests and responses.
//! Never     knows a route or a member.

pub mod dormant;
pub mod inline;
pub mod stream;
pub mod transport;
pub mod urls;

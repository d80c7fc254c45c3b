// SPDX-License-Identifier: Apache-2.0
//! What the ports for clients and for peers both need of HTTP.
//!
//! Owns      the body of a response, the state of a connection, and the bounds on responses that nobody reads.
//! Holds     the promises at the top of each file.
//! Never     knows a member or the meaning of a request.

pub mod body;
pub mod buckets;
pub mod connection;
pub mod room;
pub mod taking;

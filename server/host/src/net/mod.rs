// SPDX-License-Identifier: Apache-2.0
//! Sockets and HTTP, for the ports of clients and of peers alike.

pub mod dormant;
pub mod inline;
pub mod one_shot;
pub mod stream;
pub mod transport;
pub mod urls;

// SPDX-License-Identifier: Apache-2.0
//! Tests the daemon from outside, as clients and operators use it: a process, its ports, its signals.

#![allow(clippy::disallowed_methods, reason = "a test may block")]

mod auth;
mod beside;
mod bootstrap;
mod budget;
mod certs;
mod cluster;
mod crowd;
mod day;
mod discovery;
mod divergence;
mod dos;
mod election;
mod expiry;
mod exposure;
mod failover;
mod force;
mod frames;
mod full;
mod gateway;
mod greedy;
mod hostile;
mod http;
mod image;
mod jwt;
mod large;
mod lifecycle;
mod limits;
mod lock;
mod logs;
mod members;
mod membership;
mod metrics;
mod peers;
mod plain;
mod plain_peers;
mod policies;
mod proxies;
mod repair;
mod restarts;
mod rpc;
mod secure;
mod slices;
mod streams;
mod support;
mod tls;
#[cfg(feature = "traces")]
mod traces;
mod transfer;
mod transport;
mod versions;
mod web;

// SPDX-License-Identifier: Apache-2.0
//! A load generator for any etcd v3 server.
//!
//! Holds     1. the client is cheap enough not to hide the server's speed; its own CPU time is printed too;
//!           2. the same code measures both servers of a comparison, one after the other.
//! Never     uses more of a server than its API, its process, and the size of its files.

pub mod commands;

mod cli;
mod client;
mod cluster;
mod credentials;
mod disk;
mod driver;
mod error;
mod failover;
mod flags;
mod histogram;
mod kubernetes;
mod load;
mod matrix;
mod measurement;
mod pacer;
mod process;
mod request;
mod response;
mod running;
mod server;
mod single;
mod table;

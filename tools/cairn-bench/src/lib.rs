// SPDX-License-Identifier: Apache-2.0
//! A load generator for any etcd v3 server.
//!
//! Owns      the command line `cairn-bench`, its client, and the figures that it prints.
//! Holds     1. the client is cheap enough not to hide the server's speed; its own CPU time is printed too;
//!           2. the same code measures both servers of a comparison, one after the other.
//! Never     uses more of a server than its API, its process, and the size of its files.

pub mod commands;

mod args;
mod catch_up;
mod client;
mod cluster;
mod compaction;
mod compare;
mod credentials;
mod failover;
mod guards;
mod histogram;
mod load;
mod matrix;
mod members;
mod pacer;
mod plans;
mod process;
mod progress;
mod report;
mod request;
mod response;
mod round;
mod scale;
mod server;
mod single;
mod table;

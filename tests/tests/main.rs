// SPDX-License-Identifier: Apache-2.0
//! The tests that run the real programs, and the checks of the repository itself.
//!
//! Owns      the list of test files. They are one program, so that Cargo compiles and links what they share once.
//! Holds     `cargo xtask test` runs each of these modules in a process of its own.
//! Never     has a test itself.

mod answers;
mod auth;
mod backups;
mod bench;
mod cairnctl;
mod callbacks;
mod clients;
mod comfort;
mod compression;
mod costs;
mod coverage;
mod distant;
mod drills;
mod embedded;
mod engine;
mod etcdctl;
mod failpoints;
mod families;
mod findings;
mod handovers;
mod hostile;
mod http;
mod insight;
mod kill;
mod large;
mod manual;
mod moving;
mod narrow_links;
mod partitions;
mod reference;
mod release;
mod request_costs;
mod roles;
mod rounds;
mod scripts;
mod shipped;
mod streams;
mod survival;
mod tour;
mod upgrade;
mod watches;

// SPDX-License-Identifier: Apache-2.0
//! Tests of the whole store: against a model, and with crashes, failures and damage.

mod compression;
mod crash;
mod embedded;
mod faults;
mod golden;
mod holds;
mod inspect;
mod limits;
mod looked;
mod model;
mod mutants;
mod online;
mod pair;
mod process;
mod random;
mod readers;
mod rot;
mod scans;
mod scrub;
mod shrink;
mod size;
mod snapshot;
mod threads;

// SPDX-License-Identifier: Apache-2.0
//! Members at the size of the largest clusters, under the load of Kubernetes. CI plays the same steps on tiny stores.
//!
//! Owns      the two demonstrations: `single` and `cluster`. `settings` has the variables that change their size.
//! Holds     1. a full run prints each figure as soon as it is known, and goes on after a step that has failed;
//!           2. a lost write fails a test. A time that misses its goal does not.
//! Never     leaves its data behind, even if it is killed.

mod cgroup;
mod cluster;
mod compactor;
mod fixture;
mod ledger;
mod load;
mod report;
mod requests;
mod settings;
mod single;
mod tool;
mod tree_file;

// SPDX-License-Identifier: Apache-2.0
//! Moves data into Cairn and out again: snapshots, migrations, backups, and the repair of a cluster.
//!
//! Holds     real etcd makes the data, and the real `etcdctl` reads them on both sides.

mod backup;
mod bbolt;
mod beside;
mod copies;
mod data_dir;
mod live;
mod members;
mod members_file;
mod snapshots;
mod support;
mod takeover;
mod to_etcd;

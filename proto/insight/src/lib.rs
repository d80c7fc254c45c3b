// SPDX-License-Identifier: Apache-2.0
//! Cairn's own diagnostic data ("facts") about a cluster, for the daemon, `cairnctl` and the console alike.
//!
//! Owns      the services `Insight`, `History`, `Certificates` and `Settings` of `cairnpb`, the diagnosis of the facts,
//!           and the lines of the audit log.
//! Never     opens a socket or a file, or reads a clock.

pub mod audit;
mod cluster;
pub mod diagnosis;
mod load;
mod members_file;
pub mod times;

#[allow(clippy::all, clippy::pedantic, rust_2018_idioms, rustdoc::all)]
mod generated {
    include!(concat!(env!("OUT_DIR"), "/cairnpb.rs"));
}

pub use cluster::RecentActivity;
pub use generated::*;
pub use load::REQUEST_BYTES;
pub use members_file::MembersFile;

/// Writes the name of an enum's value, which a message holds as a number.
fn serialize_enum<E, S>(number: &i32, serializer: S) -> Result<S::Ok, S::Error>
where
    E: TryFrom<i32> + Default + serde::Serialize,
    S: serde::Serializer,
{
    E::try_from(*number).unwrap_or_default().serialize(serializer)
}

/// The cluster setting with the name that people see.
pub const NAME_SETTING: &str = "cluster-name";

/// A member's refusal of a caller from another cluster begins with these words of etcd.
pub const CLUSTER_MISMATCH: &str = "cluster ID mismatch";

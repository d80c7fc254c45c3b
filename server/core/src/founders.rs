// SPDX-License-Identifier: Apache-2.0
//! The first members of a cluster, as the operator names them.
//!
//! Owns      the syntax of `--initial-cluster` (BO-2), and the list of the first members. `boot` derives their ids.
//! Holds     the same text and token give the same members and the same cluster on every member (ID-1, ID-3).
//! Never     resolves a name, or asks another member.

use crate::{
    ids::ClusterId,
    urls::{UrlError, printed, validate_url},
};
use cairn_proto::membershippb::Member as MemberRecord;
use std::collections::{BTreeMap, BTreeSet};

/// Members by name, with the peer URLs of each.
pub type InitialCluster = BTreeMap<String, Vec<String>>;

/// Why the text of `--initial-cluster` cannot be used.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum InitialClusterError {
    #[error("error setting up initial cluster: {0}")]
    Url(UrlError),
    #[error("--initial-cluster {text} has duplicate url {url}")]
    Duplicate { text: String, url: String },
}

/// Parses `--initial-cluster`.
///
/// # Errors
/// If a URL is wrong or occurs twice.
pub fn parse_initial_cluster(text: &str) -> Result<InitialCluster, InitialClusterError> {
    let mut members = InitialCluster::new();
    let mut urls = BTreeSet::new();
    // Templates often leave a comma at the end.
    for entry in text.split(',').map(str::trim).filter(|entry| !entry.is_empty()) {
        let (name, url) = entry.split_once('=').unwrap_or((entry, ""));
        validate_url(url).map_err(InitialClusterError::Url)?;
        let url = printed(url);
        if !urls.insert(url.clone()) {
            return Err(InitialClusterError::Duplicate { text: text.to_owned(), url });
        }
        members.entry(name.to_owned()).or_default().push(url);
    }
    Ok(members)
}

/// The members of a new cluster. All of them are voters.
#[derive(Clone, PartialEq, Debug)]
pub struct Founders {
    pub cluster_id: ClusterId,
    /// The members with their names, sorted by id.
    pub members: Vec<MemberRecord>,
}

impl Founders {
    /// Returns the member with this name.
    pub fn get(&self, name: &str) -> Option<&MemberRecord> {
        self.members.iter().find(|member| name_of(member) == name)
    }
}

/// Returns the name of a member. It is empty until the member publishes it (ID-5).
pub fn name_of(member: &MemberRecord) -> &str {
    member.member_attributes.as_ref().map_or("", |attributes| &attributes.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule: BO-2
    #[test]
    fn names_that_come_again_have_more_urls() {
        let initial = parse_initial_cluster("a=HTTP://h:1, b=http://h:2,a=http://h:3,").expect("members");
        let urls = |urls: &[&str]| urls.iter().map(|url| (*url).to_owned()).collect::<Vec<_>>();
        assert_eq!(initial["a"], urls(&["http://h:1", "http://h:3"]));
        assert_eq!(initial["b"], urls(&["http://h:2"]));
        for (text, error) in [
            ("a", "error setting up initial cluster: URL scheme must be http, https, unix, or unixs: "),
            ("a=http://h", "error setting up initial cluster: URL address does not have the form"),
            ("a=http://h:1,b=http://h:1", "--initial-cluster a=http://h:1,b=http://h:1 has duplicate url"),
        ] {
            let refused = parse_initial_cluster(text).expect_err("it is wrong").to_string();
            assert!(refused.starts_with(error), "{text}: {refused}");
        }
    }

    // rule: ID-1, ID-3
    #[test]
    fn founders_have_the_ids_that_etcd_gives_them() {
        let initial = parse_initial_cluster("default=http://localhost:2380").expect("members");
        let alone = Founders::new(&initial, "etcd-cluster").expect("ids");
        assert_eq!((alone.members.len(), alone.members[0].id), (1, 0x8e9e_05c5_2164_694d));
        assert_eq!(alone.cluster_id.to_string(), "cdf818194e3a8c32");
        let initial = parse_initial_cluster("m2=http://h:2,m1=http://h:1,m3=http://h:3").expect("members");
        let three = Founders::new(&initial, "t").expect("ids");
        assert!(three.members.is_sorted_by_key(|member| member.id));
        let m2 = three.get("m2").expect("it was named");
        assert_eq!(m2.raft_attributes.as_ref().expect("URLs").peer_urls, ["http://h:2"]);
        assert!(three.get("m4").is_none());
    }
}

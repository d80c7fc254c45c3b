// SPDX-License-Identifier: Apache-2.0
//! What a member of `cairn init` writes down about its cluster, for the commands on its machine.
//!
//! Owns      the form of that file, and which lists of endpoints follow it.
//! Holds     a list with an endpoint that was never a member's, such as a load balancer, stays as it is.
//! Never     opens the file.

use serde::{Deserialize, Serialize};

const FORMER_MAX: usize = 64;

#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct MembersFile {
    /// In hexadecimal, like the id of the member that has written the file.
    pub cluster_id: String,
    pub member_id: String,
    /// The client URLs of the voters.
    pub endpoints: Vec<String>,
    /// Those of earlier voters, the newest first.
    pub former_endpoints: Vec<String>,
}

impl MembersFile {
    /// It lies in `--pki-dir`, beside `ca.pem`.
    pub const NAME: &str = "members.json";

    pub fn set_endpoints(&mut self, endpoints: Vec<String>) {
        let mut former = std::mem::replace(&mut self.endpoints, endpoints);
        self.former_endpoints.retain(|url| !former.contains(url));
        former.append(&mut self.former_endpoints);
        former.retain(|url| !self.endpoints.contains(url));
        former.truncate(FORMER_MAX);
        self.former_endpoints = former;
    }

    /// Returns the present endpoints, if all of `known` are or were those of voters.
    pub fn successors_of(&self, known: &[String]) -> Option<&[String]> {
        let is_of_voter = |url| self.endpoints.contains(url) || self.former_endpoints.contains(url);
        let follows = !self.endpoints.is_empty() && known.iter().all(is_of_voter);
        follows.then_some(&self.endpoints)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_endpoints_of_members_follow_the_members() {
        let urls = |text: &str| Vec::from_iter(text.split(' ').map(str::to_owned));
        let mut file = MembersFile::default();
        for endpoints in ["a", "a b", "b c", "c d"] {
            file.set_endpoints(urls(endpoints));
        }
        assert_eq!(file.former_endpoints, urls("b a"));
        assert_eq!(file.successors_of(&urls("a")), Some(&urls("c d")[..]));
        assert_eq!(file.successors_of(&urls("c balancer")), None);
    }
}

// SPDX-License-Identifier: Apache-2.0
//! How a key is enrolled in a cluster of `cairn init`: a machine's by a join token, and a user's by a request.

pub(crate) mod ca_chain;
mod cluster_record;
pub(crate) mod departure;
pub(crate) mod join;
pub(crate) mod listed_clusters;
pub(crate) mod member_list;
pub(crate) mod members_file;
pub(crate) mod membership;
pub(crate) mod pod_stop;
pub(crate) mod replacement;
mod successors;

// SPDX-License-Identifier: Apache-2.0
//! A request of the next version, for tests of upgrades and downgrades. Only builds with the feature `next` have it.
//!
//! Holds     1. the request has the same envelope as every request of a later version, so members of this version
//!              skip it;
//!           2. members apply it only while the cluster has the next version.
//! Never     is part of a release.

use crate::version::Version;
use prost::Message;

/// The version that adds the request.
pub const SINCE: Version = Version::OWN;

/// The request in the Raft log, inside the envelope.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct NextRequest {
    #[prost(uint32, tag = "1")]
    pub major: u32,
    #[prost(uint32, tag = "2")]
    pub minor: u32,
    #[prost(uint64, tag = "3")]
    pub number: u64,
}

impl NextRequest {
    pub(crate) fn new(number: u64) -> NextRequest {
        NextRequest { major: SINCE.major, minor: SINCE.minor, number }
    }
}

#[derive(Clone, PartialEq, Message)]
struct NextEnvelope {
    #[prost(message, optional, tag = "15000")]
    gated: Option<NextRequest>,
}

/// Returns the number in a request, if this version knows the request.
pub fn number_in(bytes: &[u8]) -> Option<u64> {
    let gated = NextEnvelope::decode(bytes).ok()?.gated?;
    (Version::new(gated.major, gated.minor) == SINCE).then_some(gated.number)
}

// SPDX-License-Identifier: Apache-2.0
//! The known differences between etcd 3.5.1 and the rules: the answer to expect instead, and how often each occurred.
//!
//! Owns      the list of known differences by rule and version mark, and the hashes that a later etcd remembers.
//! Holds     a difference is a prediction: it computes the whole expected answer from the request and 3.5.1's answer.
//!           So nothing else may differ, and an answer equal to 3.5.1's is a mismatch.
//! Never     looks at the answer that it predicts.

use std::collections::BTreeMap;

use cairn_proto::errors::INVALID_SORT_OPTION;
use cairn_proto::etcdserverpb::range_request::SortTarget;
use cairn_proto::etcdserverpb::{
    HashKvResponse, RangeRequest, RangeResponse, RequestOp, ResponseHeader, TxnRequest, TxnResponse,
    request_op, response_op,
};

use super::answer::{Answer, Reply, Request};

/// The differences between 3.5.1 and the rules, as pairs of a rule and its version mark.
const LISTED: &[(&str, &str)] = &[
    ("KV-7", "[3.5: not checked]"),
    ("KV-15", "[≤3.6] real lease always"),
    ("HASH-1", "[<3.5.10: rev == C was also an error]"),
    ("HASH-2", "[3.6+ field] hash_revision"),
    ("HASH-10", "3.5.1 remembers no hashes"),
];

/// Number of hashes that a member remembers (HASH-9).
const REMEMBERED: usize = 10;

/// The known differences of the reference.
#[derive(Debug)]
pub struct KnownDifferences {
    /// `None` if both servers are of one kind, so that nothing may differ.
    occurrences: Option<BTreeMap<&'static str, usize>>,
    hashes: HashMemory,
}

/// Tracks which hashes a server remembers according to HASH-9.
#[derive(Default, Debug)]
struct HashMemory {
    now: i64,
    compacted: Option<i64>,
    /// Revision → the hash, and the compact revision when it was computed.
    remembered: BTreeMap<i64, (u32, i64)>,
    /// The revision and hash of the last request, if it asked for a hash.
    last: Option<(i64, HashKvResponse)>,
}

impl KnownDifferences {
    /// Expects no differences: both servers have the same version.
    pub fn nothing() -> KnownDifferences {
        KnownDifferences { occurrences: None, hashes: HashMemory::default() }
    }

    /// Expects the differences of etcd 3.5.1 as the reference of a server that follows the rules.
    pub fn of_etcd_3_5_1() -> KnownDifferences {
        let occurrences = LISTED.iter().map(|(rule, _)| (*rule, 0)).collect();
        KnownDifferences { occurrences: Some(occurrences), hashes: HashMemory::default() }
    }

    /// Forgets the hashes. Call this when both servers start with new stores. The counts continue.
    pub fn fresh_stores(&mut self) {
        self.hashes = HashMemory::default();
    }

    /// Returns each rule with its version mark and how often it occurred.
    pub fn occurrences(&self) -> Vec<(&'static str, &'static str, usize)> {
        let count = |rule| self.occurrences.as_ref().and_then(|o| o.get(rule).copied()).unwrap_or(0);
        LISTED.iter().map(|(rule, mark)| (*rule, *mark, count(*rule))).collect()
    }

    /// Returns the answer of a server that follows the rules, computed from the reference's answer.
    pub fn expect(&mut self, request: &Request, reference: &Answer) -> Answer {
        self.hashes.follow(request, reference);
        let Some(occurrences) = &mut self.occurrences else { return reference.clone() };
        let mut expected = reference.clone();
        let mut occurred = |rule| *occurrences.get_mut(rule).expect("the rule is listed") += 1;
        match (request, &mut expected) {
            (Request::Range(request), answer) if !is_known_order(request) && !request.key.is_empty() => {
                occurred("KV-7");
                *answer = Err(INVALID_SORT_OPTION.into());
            }
            (Request::Range(request), Ok(Reply::Range(response))) => {
                without_leases(request, response, &mut occurred);
            }
            (Request::Txn(request), Ok(Reply::Txn(response))) => {
                txn_without_leases(request, response, &mut occurred)
            }
            (Request::HashKv(request), answer) => {
                if let Some(remembered) = self.hashes.remembered(request.revision) {
                    occurred(if Some(request.revision) == self.hashes.compacted {
                        "HASH-1"
                    } else {
                        "HASH-10"
                    });
                    *answer = Ok(Reply::HashKv(remembered));
                } else if let Ok(Reply::HashKv(response)) = answer {
                    occurred("HASH-2");
                    response.hash_revision = self.hashes.hashed(request.revision);
                }
            }
            _ => {}
        }
        self.hashes.remember(request, reference);
        expected
    }
}

fn is_known_order(request: &RangeRequest) -> bool {
    (0..=2).contains(&request.sort_order)
}

/// Applies KV-15: with `keys_only` the lease is 0, except when sorting by value.
fn without_leases(
    request: &RangeRequest,
    response: &mut RangeResponse,
    occurred: &mut impl FnMut(&'static str),
) {
    if !request.keys_only || request.sort_target == SortTarget::Value as i32 {
        return;
    }
    for kv in response.kvs.iter_mut().filter(|kv| kv.lease != 0) {
        occurred("KV-15");
        kv.lease = 0;
    }
}

fn txn_without_leases(
    request: &TxnRequest,
    response: &mut TxnResponse,
    occurred: &mut impl FnMut(&'static str),
) {
    let ops = if response.succeeded { &request.success } else { &request.failure };
    for (RequestOp { request }, op) in ops.iter().zip(&mut response.responses) {
        match (request, &mut op.response) {
            (
                Some(request_op::Request::RequestRange(request)),
                Some(response_op::Response::ResponseRange(response)),
            ) => without_leases(request, response, occurred),
            (
                Some(request_op::Request::RequestTxn(request)),
                Some(response_op::Response::ResponseTxn(response)),
            ) => {
                txn_without_leases(request, response, occurred);
            }
            _ => {}
        }
    }
}

impl HashMemory {
    /// Takes the current revision from the reference's answer.
    fn follow(&mut self, request: &Request, reference: &Answer) {
        let header = match reference {
            Ok(Reply::Range(r)) => &r.header,
            Ok(Reply::Put(r)) => &r.header,
            Ok(Reply::Delete(r)) => &r.header,
            Ok(Reply::Txn(r)) => &r.header,
            Ok(Reply::Revoke(r)) => &r.header,
            _ => &None,
        };
        if let Some(ResponseHeader { revision, .. }) = header {
            self.now = *revision;
        }
        if let (Request::Compact(compact), Ok(_)) = (request, reference) {
            self.compacted = Some(compact.revision);
        }
    }

    /// Applies a rule of the hashes: if a compaction follows a hash of its revision, the server remembers that hash.
    fn remember(&mut self, request: &Request, reference: &Answer) {
        let last = self.last.take();
        match (request, reference) {
            (Request::HashKv(hash), Ok(Reply::HashKv(response))) => {
                self.last = Some((hash.revision, *response))
            }
            (Request::Compact(compact), Ok(_)) => {
                if let Some((revision, response)) = last
                    && revision == compact.revision
                {
                    self.remembered.insert(revision, (response.hash, response.compact_revision));
                    if self.remembered.len() > REMEMBERED {
                        self.remembered.pop_first();
                    }
                }
            }
            _ => {}
        }
    }

    fn remembered(&self, revision: i64) -> Option<HashKvResponse> {
        let (hash, compact_revision) = *self.remembered.get(&revision)?;
        let header = ResponseHeader { cluster_id: 1, member_id: 1, revision: self.now, raft_term: 1 };
        Some(HashKvResponse { header: Some(header), hash, compact_revision, hash_revision: revision })
    }

    fn hashed(&self, revision: i64) -> i64 {
        if revision == 0 { self.now } else { revision }
    }
}

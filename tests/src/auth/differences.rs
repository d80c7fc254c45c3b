// SPDX-License-Identifier: Apache-2.0
//! Requests that etcd 3.5.1 allows, but that later releases and Cairn refuse.
//!
//! Owns      the list, by rule and advisory, and how often each entry occurred.
//! Holds     an entry covers one kind of request, and one direction of difference.

use cairn_proto::errors::{self, WireError};
use cairn_proto::etcdserverpb::{TxnRequest, request_op::Request};

use super::request::{Answer, AuthRequest};
use crate::answers::Failure;

/// One entry of the list.
#[derive(PartialEq, Eq, Debug)]
pub struct Difference {
    pub rule: &'static str,
    pub reason: &'static str,
    /// True if the request changes something. It must then be repeated on the other server.
    pub acts: bool,
}

const fn row(rule: &'static str, reason: &'static str, acts: bool) -> Difference {
    Difference { rule, reason, acts }
}

/// The whole list.
pub const LISTED: &[Difference] = &[
    row("AU-3", "AuthStatus is open to everybody since 3.7", false),
    row("AU-14", "root is shown with all keys", false),
    row("AUTH-5", "nested transactions, and puts in transactions, are judged whole (CVE-2026-33343)", true),
    row("AUTH-7", "leases belong to users (CVE-2026-33413)", true),
    row("AUTH-8", "the keys on a lease are read by those who may (CVE-2023-32082)", true),
    row("AUTH-9", "a compaction is root's (CVE-2026-33413)", true),
    row("CL-9", "the list of members is for users (CVE-2026-33413)", true),
    row("MT-1", "status, alarms and hashes are for users and root (CVE-2026-33413)", true),
    row("WATCH-11", "3.5.1 gives every watch that it refuses the same reason", false),
    row("WATCH-13", "a watch with an open end needs an open grant (GHSA-xg4h-6gfc-h4m8)", false),
];

/// The list, with counts.
#[derive(Debug)]
pub struct Differences {
    counts: Vec<usize>,
}

impl Default for Differences {
    fn default() -> Differences {
        Differences { counts: vec![0; LISTED.len()] }
    }
}

const REFUSALS: [WireError; 3] = [errors::USER_EMPTY, errors::INVALID_AUTH_TOKEN, errors::PERMISSION_DENIED];

fn is_refusal(failure: &Failure) -> bool {
    REFUSALS.iter().any(|rejection| *failure == Failure::from(*rejection))
}

impl Differences {
    /// Returns the entry that allows these two answers to differ, and counts it.
    pub fn rule(
        &mut self,
        request: &AuthRequest,
        theirs: &Answer,
        ours: &Answer,
    ) -> Option<&'static Difference> {
        let stricter = ours.as_ref().is_err_and(is_refusal) && !theirs.as_ref().is_err_and(is_refusal);
        let rule = match request {
            AuthRequest::AuthStatus if theirs.is_err() && ours.is_ok() => "AU-3",
            AuthRequest::RoleGet(role) if role == "root" && theirs.is_ok() && ours.is_ok() => "AU-14",
            AuthRequest::Txn(r) if stricter && needs_walk(r) => "AUTH-5",
            AuthRequest::Grant { .. } | AuthRequest::Revoke { .. } | AuthRequest::KeepAlive { .. }
                if stricter =>
            {
                "AUTH-7"
            }
            AuthRequest::TimeToLive { .. } | AuthRequest::Leases if stricter => "AUTH-8",
            AuthRequest::Compact if stricter => "AUTH-9",
            AuthRequest::Members if stricter => "CL-9",
            AuthRequest::Alarms | AuthRequest::Disarm | AuthRequest::MemberStatus | AuthRequest::Hash
                if stricter =>
            {
                "MT-1"
            }
            AuthRequest::Watch(r)
                if r.range_end == b"\0"[..] && is_watch(theirs) && is_refused_watch(ours) =>
            {
                "WATCH-13"
            }
            AuthRequest::Watch(_) if is_refused_watch(theirs) && is_refused(ours) => "WATCH-11",
            _ => return None,
        };
        let at = LISTED.iter().position(|listed| listed.rule == rule).expect("it is listed");
        self.counts[at] += 1;
        Some(&LISTED[at])
    }

    pub fn occurrences(&self) -> impl Iterator<Item = (&'static Difference, usize)> {
        LISTED.iter().zip(self.counts.clone())
    }
}

/// Returns true if a transaction contains something that 3.5.1 does not check: a nested transaction, or a put with a
/// previous value or a lease.
fn needs_walk(r: &TxnRequest) -> bool {
    r.success.iter().chain(&r.failure).any(|op| match &op.request {
        Some(Request::RequestTxn(_)) => true,
        Some(Request::RequestPut(put)) => put.prev_kv || put.lease != 0,
        _ => false,
    })
}

fn is_watch(answer: &Answer) -> bool {
    answer.as_ref().is_ok_and(|text| text.contains("canceled: false"))
}

fn is_refused(answer: &Answer) -> bool {
    let reasons = [errors::CANCEL_USER_EMPTY, errors::CANCEL_INVALID_AUTH_TOKEN];
    answer.as_ref().is_ok_and(|text| reasons.iter().any(|reason| text.contains(reason.text)))
}

fn is_refused_watch(answer: &Answer) -> bool {
    answer.as_ref().is_ok_and(|text| text.contains(errors::CANCEL_PERMISSION_DENIED.text))
}

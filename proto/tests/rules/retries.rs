// SPDX-License-Identifier: Apache-2.0
//! After which statuses etcd's client libraries send a put or a transaction again by themselves, with default settings.
//!
//! Each rule names the function that it was read from. `docs/guarantees.md` lists the libraries that this test finds to
//! repeat a write whose outcome is unknown.

use cairn_proto::{errors, outcome::WriteOutcome};
use tonic::{Code, Status};

type RetryRule = fn(Code, &str) -> bool;

const LIBRARIES: [(&str, RetryRule); 7] = [
    // `unaryClientInterceptor` and `isSafeRetry` in client/v3/retry_interceptor.go
    ("Go clientv3", |code, text| {
        let is_unsent = [errors::RETRY_NO_ADDRESS.text, errors::RETRY_NO_CONNECTION.text].contains(&text);
        matches!(code, Code::DeadlineExceeded | Code::Cancelled)
            || (code == Code::Unavailable && is_unsent)
            || [errors::NOT_SUPPORTED_FOR_LEARNER.text, errors::USER_EMPTY.text].contains(&text)
            || is_stale_login(text)
    }),
    // `Errors.isRetryableForNoSafeRedoOp`
    ("jetcd from 0.8.5", |_, text| is_stale_login(text)),
    // `Errors.isRetryable`
    ("jetcd before 0.8.5", |code, text| code == Code::Unavailable || is_stale_login(text)),
    // `_handle_errors` in the client.py of the first two, and `post` in that of the third
    ("Python etcd3, aetcd and etcd3gw", |_, _| false),
    // `do_call` in caller.rs, with the option that refreshes tokens
    ("Rust etcd-client", |code, text| {
        code == Code::Unauthenticated || text == errors::INVALID_AUTH_TOKEN.text
    }),
    // `exec` in connection-pool.ts, and errors.ts
    ("Node etcd3", |code, text| {
        use Code::{Aborted, Cancelled, DeadlineExceeded, Internal, ResourceExhausted, Unavailable, Unknown};
        matches!(
            code,
            Unavailable | Unknown | DeadlineExceeded | Cancelled | Internal | ResourceExhausted | Aborted
        ) || text == errors::INVALID_AUTH_TOKEN.text
    }),
    // `_raise_for_data` and `handle_auth_errors` in dcs/etcd3.py, for the calls that it gives a retry
    ("Patroni", |code, text| {
        use Code::{DeadlineExceeded, FailedPrecondition, PermissionDenied, Unauthenticated, Unavailable};
        matches!(
            code,
            Unavailable | DeadlineExceeded | FailedPrecondition | Unauthenticated | PermissionDenied
        ) || [errors::CONTEXT_DEADLINE_EXCEEDED.text, errors::USER_EMPTY.text].contains(&text)
            || is_stale_login(text)
    }),
];

fn is_stale_login(text: &str) -> bool {
    [errors::INVALID_AUTH_TOKEN.text, errors::AUTH_OLD_REVISION.text].contains(&text)
}

/// Returns every known text, and an unknown one, with every code.
fn all_causes() -> impl Iterator<Item = Status> {
    let texts = errors::ALL.iter().map(|(_, error)| error.text).chain(["something else"]);
    texts.flat_map(|text| (1..=16).map(move |code| Status::new(Code::from(code), text)))
}

fn libraries_that_repeat(status: &Status) -> Vec<&'static str> {
    let repeating = LIBRARIES.iter().filter(|(_, repeats)| repeats(status.code(), status.message()));
    repeating.map(|(name, _)| *name).collect()
}

#[test]
fn no_library_repeats_a_write_that_was_applied() {
    for cause in all_causes() {
        let status = WriteOutcome::Applied.status(cause);
        assert_eq!(libraries_that_repeat(&status), [""; 0], "{status:?}");
        assert_eq!(WriteOutcome::from_status(&status), WriteOutcome::Applied);
    }
}

// rule: LIMIT-6, LIMIT-8
#[test]
fn only_libraries_that_do_so_on_etcd_repeat_a_write_whose_outcome_is_unknown() {
    let on_etcd = libraries_that_repeat(&Status::unavailable(errors::TIMEOUT.text));
    assert_eq!(on_etcd, ["jetcd before 0.8.5", "Node etcd3", "Patroni"]);
    for cause in all_causes() {
        let status = WriteOutcome::Unknown.status(cause);
        assert_eq!(status.code(), Code::Unavailable);
        assert!(status.message().starts_with("etcdserver: request timed out"), "{status:?}");
        assert_eq!(libraries_that_repeat(&status), on_etcd, "{status:?}");
        assert_eq!(WriteOutcome::from_status(&status), WriteOutcome::Unknown);
    }
}

#[test]
fn a_relay_keeps_a_refusal_and_corrects_the_statuses_of_older_members() {
    let scanned = "etcdserver: txn request was done, but its ranges look at too many keys to be answered";
    let timeout = Status::unavailable(errors::TIMEOUT.text);
    for (sent, expected) in [
        (Status::deadline_exceeded(errors::CONTEXT_DEADLINE_EXCEEDED.text), Some(timeout.clone())),
        (Status::unknown(errors::TIMEOUT.text), Some(timeout.clone())),
        (Status::cancelled("operation was canceled"), Some(timeout.clone())),
        (Status::unavailable(errors::STOPPED.text), Some(timeout)),
        (Status::resource_exhausted(scanned), Some(Status::data_loss(scanned))),
        (Status::resource_exhausted(errors::NO_SPACE.text), None),
        (Status::unauthenticated(errors::INVALID_AUTH_TOKEN.text), None),
        (Status::unavailable(errors::RETRY_NO_CONNECTION.text), None),
        (Status::unavailable(errors::NO_LEADER.text), None),
    ] {
        let expected = expected.unwrap_or_else(|| sent.clone());
        let relayed = WriteOutcome::relay(sent);
        assert_eq!((relayed.code(), relayed.message()), (expected.code(), expected.message()));
    }
}

// SPDX-License-Identifier: Apache-2.0
//! Cairn allows and refuses as etcd does: both servers get the same random users, roles and logins, and the same
//! requests of each user.

use cairn_proto::errors;
use cairn_tests::auth::{Differences, Side, Summary, run};
use cairn_tests::server::{Program, Server};
use cairn_tests::{scale, tools};

/// Number of requests for each seed. Each seed begins with a new pair of servers.
const OF_A_SEED: usize = 2_500;

/// Refusals that must occur in every run.
const MET: &[errors::WireError] = &[
    errors::USER_EMPTY,
    errors::USER_NOT_FOUND,
    errors::USER_ALREADY_EXIST,
    errors::ROLE_EMPTY,
    errors::ROLE_NOT_FOUND,
    errors::ROLE_ALREADY_EXIST,
    errors::ROLE_NOT_GRANTED,
    errors::PERMISSION_DENIED,
    errors::PERMISSION_NOT_GRANTED,
    errors::AUTH_FAILED,
    errors::NO_PASSWORD_USER,
    errors::INVALID_AUTH_TOKEN,
    errors::INVALID_AUTH_MGMT,
    errors::AUTH_NOT_ENABLED,
];

fn etcd(etcd: &tools::Etcd) -> Program {
    Program::etcd(etcd).arg("--bcrypt-cost=4")
}

/// Compares Cairn with etcd 3.5.1. Some requests that 3.5.1 allows are refused by later releases. A list names their
/// advisories, and each must occur.
#[tokio::test]
async fn cairn_refuses_as_etcd_does() {
    let Some(reference) = tools::etcd() else { return };
    let requests = scale::count(5_000, 50_000);
    let mut summary = Summary::default();
    let mut differences = Differences::default();
    for seed in scale::seeds(requests / OF_A_SEED) {
        let theirs = Server::start(etcd(&reference)).await;
        // Failed logins are part of the sequence, so they must not be delayed.
        let cairn = Program::cairn().arg("--bcrypt-cost=4").arg("--auth-failure-rate=0");
        let ours = Server::start(cairn).await;
        let mut theirs = Side::new(theirs.client().await);
        let mut ours = Side::new(ours.client().await);
        if let Err(mismatch) =
            run(seed, OF_A_SEED, &mut theirs, &mut ours, &mut differences, &mut summary).await
        {
            panic!("{summary}{mismatch}");
        }
        let all_met = find_unmet(&summary).is_none() && differences.occurrences().all(|(_, times)| times > 0);
        if summary.requests >= requests && all_met {
            break;
        }
    }
    println!("{summary}");
    assert_met(&summary);
    for (listed, times) in differences.occurrences() {
        println!("listed difference {} ({}): {times} times", listed.rule, listed.reason);
        assert!(times > 0, "the listed difference {} no longer occurs", listed.rule);
    }
    assert!(scale::score("auth.requests", summary.requests, requests));
}

/// Compares the reference with itself: the masks and the generator leave nothing to chance.
#[tokio::test]
async fn etcd_refuses_as_etcd_does() {
    let Some(reference) = tools::etcd() else { return };
    let mut summary = Summary::default();
    let mut differences = Differences::default();
    for seed in scale::seeds(1) {
        let one = Server::start(etcd(&reference)).await;
        let two = Server::start(etcd(&reference)).await;
        let mut one = Side::new(one.client().await);
        let mut two = Side::new(two.client().await);
        if let Err(mismatch) = run(seed, OF_A_SEED, &mut one, &mut two, &mut differences, &mut summary).await
        {
            panic!("{summary}{mismatch}");
        }
        if find_unmet(&summary).is_none() {
            break;
        }
    }
    assert!(differences.occurrences().all(|(_, times)| times == 0), "{differences:?}");
    assert_met(&summary);
}

/// Returns a refusal that has not occurred yet.
fn find_unmet(summary: &Summary) -> Option<&'static errors::WireError> {
    MET.iter()
        .find(|error| !summary.refusals.keys().any(|f| f.text == error.text && f.code as u32 == error.code))
}

fn assert_met(summary: &Summary) {
    assert_eq!(find_unmet(summary), None, "no request was refused with this error\n{summary}");
}

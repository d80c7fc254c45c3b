// SPDX-License-Identifier: Apache-2.0
//! Cairn answers as etcd does: both servers get the same random requests, and the whole answers are compared.

mod planted;

use cairn_proto::errors;
use cairn_tests::answers::{KnownDifferences, Summary, run};
use cairn_tests::server::{Program, Server};
use cairn_tests::{scale, tools};

/// Number of requests for each seed. Each seed begins with a new pair of servers.
const OF_A_SEED: usize = 5_000;

/// Refusals that must occur in every run.
const MET: &[errors::WireError] = &[
    errors::EMPTY_KEY,
    errors::KEY_NOT_FOUND,
    errors::VALUE_PROVIDED,
    errors::LEASE_PROVIDED,
    errors::TOO_MANY_OPS,
    errors::DUPLICATE_KEY,
    errors::COMPACTED,
    errors::FUTURE_REV,
    errors::LEASE_NOT_FOUND,
    errors::LEASE_EXIST,
    errors::LEASE_TTL_TOO_LARGE,
    errors::REQUEST_TOO_LARGE,
];

/// Compares Cairn with etcd 3.5.1. A list names the allowed differences by rule, and each must occur.
#[tokio::test]
async fn cairn_gives_the_same_answers_as_etcd() {
    let Some(etcd) = tools::etcd() else { return };
    let requests = scale::count(20_000, 100_000);
    let mut summary = Summary::default();
    let mut known = KnownDifferences::of_etcd_3_5_1();
    for seed in scale::seeds(requests / OF_A_SEED) {
        let reference = Server::start(Program::etcd(&etcd)).await;
        let cairn = Server::start(Program::cairn()).await;
        known.fresh_stores();
        let outcome =
            run(seed, OF_A_SEED, &reference.client().await, &cairn.client().await, &mut known, &mut summary)
                .await;
        if let Err(mismatch) = outcome {
            panic!("{summary}{mismatch}");
        }
        let all_met =
            find_unmet(&summary).is_none() && known.occurrences().iter().all(|(.., times)| *times > 0);
        if summary.requests >= requests && all_met {
            break;
        }
    }
    println!("{summary}");
    assert_met(&summary);
    for (rule, mark, times) in known.occurrences() {
        println!("known difference {rule} {mark}: {times} times");
        assert!(times > 0, "the listed difference {rule} {mark} no longer occurs");
    }
    assert!(scale::score("answers.requests", summary.requests, requests));
}

/// Compares the reference with itself: the masks and the generator leave nothing to chance.
#[tokio::test]
async fn etcd_gives_the_same_answers_as_etcd() {
    let Some(etcd) = tools::etcd() else { return };
    let mut summary = Summary::default();
    for (seed, runs) in scale::seeds(1).zip(1..) {
        let one = Server::start(Program::etcd(&etcd)).await;
        let two = Server::start(Program::etcd(&etcd)).await;
        let one = one.client().await;
        let two = two.client().await;
        let outcome = run(seed, OF_A_SEED, &one, &two, &mut KnownDifferences::nothing(), &mut summary).await;
        if let Err(mismatch) = outcome {
            panic!("{summary}{mismatch}");
        }
        assert_eq!(summary.requests, runs * OF_A_SEED);
        if find_unmet(&summary).is_none() {
            break;
        }
    }
    println!("{summary}");
    assert_met(&summary);
}

/// A server that answers like 3.5.1 where the rules say otherwise must fail the comparison.
#[tokio::test]
async fn etcd_3_5_1_is_not_taken_for_a_server_of_these_rules() {
    let Some(etcd) = tools::etcd() else { return };
    let seed = scale::seed();
    let one = Server::start(Program::etcd(&etcd)).await;
    let two = Server::start(Program::etcd(&etcd)).await;
    let one = one.client().await;
    let two = two.client().await;
    let outcome =
        run(seed, OF_A_SEED, &one, &two, &mut KnownDifferences::of_etcd_3_5_1(), &mut Summary::default())
            .await;
    assert!(outcome.is_err(), "no listed difference came up in {OF_A_SEED} requests");
}

/// Returns a refusal that has not occurred yet.
fn find_unmet(summary: &Summary) -> Option<&'static errors::WireError> {
    MET.iter()
        .find(|error| !summary.refusals.keys().any(|f| f.text == error.text && f.code as u32 == error.code))
}

fn assert_met(summary: &Summary) {
    assert_eq!(find_unmet(summary), None, "no request was refused with this error\n{summary}");
}

// SPDX-License-Identifier: Apache-2.0
//! The two loads of a takeover's drill, and their judgement.
//!
//! Owns      the choice between clients that contend, for Porcupine, and one client that also compacts and changes users.
//! Never     knows which program a member runs.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use cairn_proto::etcdserverpb::request_op::Request::RequestRange;
use cairn_tests::client::Client;
use cairn_tests::cluster::{RETRY, everything};
use cairn_tests::request::range;
use cairn_tests::server::Server;
use rand::{Rng as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use tokio::task::JoinSet;

use super::check::{Expectation, check};
use super::session::{OUTAGE_TIMEOUT, Session};
use super::workload::{Workload, Writer};
use crate::rounds::porcupine::{self, record, workload};

/// A step of a drill lasts until the clients have made this many changes.
const STEP_CHANGES: i64 = 12;
const WRITER_PAUSE: Duration = Duration::from_millis(10);
/// The record of a drill of hours must stay small.
const SLOW_WRITER_PAUSE: Duration = Duration::from_millis(500);

pub(super) enum Load {
    Contending { workload: Arc<workload::Workload>, clients: JoinSet<()> },
    Mixed { workload: Workload, writer: Writer },
}

impl Load {
    /// Returns false after counting a skip.
    pub(super) fn can_be_checked() -> bool {
        porcupine::checker().is_some()
    }

    pub(super) async fn start(
        members: &[Server],
        is_mixed: bool,
        rng: &mut ChaCha8Rng,
        lasts_hours: bool,
    ) -> Load {
        if is_mixed {
            let workload = Workload::new(rng.random());
            let mut session = Session::new(members);
            if rng.random_ratio(1, 3) && !lasts_hours {
                workload.enable_auth(&mut session).await;
            }
            let pause = if lasts_hours { SLOW_WRITER_PAUSE } else { WRITER_PAUSE };
            return Load::Mixed { writer: Writer::start(workload.clone(), session, pause), workload };
        }
        let mut workload = workload::Workload::new();
        workload.writes_in_each_txn = true;
        let workload = Arc::new(workload);
        let mut clients = JoinSet::new();
        for session in sessions(members, 0) {
            clients.spawn(workload::run_client(workload.clone(), session, ChaCha8Rng::from_rng(rng)));
        }
        Load::Contending { workload, clients }
    }

    pub(super) fn name(&self) -> &'static str {
        match self {
            Load::Contending { .. } => "histories that Porcupine accepts",
            Load::Mixed { workload, .. } if workload.record.borrow().state.catalog.auth_enabled => {
                "records with users, leases and compactions, and authentication on"
            }
            Load::Mixed { .. } => "records with users, leases and compactions",
        }
    }

    fn changes(&self) -> i64 {
        match self {
            Load::Contending { workload, .. } => workload.revision.load(Relaxed),
            Load::Mixed { workload, .. } => workload.count() as i64,
        }
    }

    /// Waits until the cluster has acknowledged some more writes.
    pub(super) async fn advance(&self) {
        let wanted = self.changes() + STEP_CHANGES;
        let began = Instant::now();
        while self.changes() < wanted {
            assert!(began.elapsed() < OUTAGE_TIMEOUT, "the cluster takes no writes");
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Ends the load, and checks that every member has all that was acknowledged.
    pub(super) async fn verify(self, members: &[Server]) {
        match self {
            Load::Contending { workload, clients } => {
                workload.is_done.store(true, Relaxed);
                clients.join_all().await;
                verify_history(&workload, members).await;
            }
            Load::Mixed { workload, writer } => {
                writer.finish().await;
                let record = workload.record.take();
                let required = record.acknowledged.len();
                for member in members {
                    let expectation =
                        Expectation { record: &record, required, bump: 0, new_root_password: None };
                    check(member, expectation).await.unwrap_or_else(|difference| panic!("{difference}"));
                }
            }
        }
    }
}

fn sessions(members: &[Server], first_number: usize) -> impl Iterator<Item = record::Session> {
    let session = move |(member, server): (usize, &Server)| record::Session {
        number: first_number + member,
        member: Some(member),
        client: Client::lazy(&server.url()),
    };
    members.iter().enumerate().map(session)
}

async fn verify_history(workload: &workload::Workload, members: &[Server]) {
    let began = Instant::now();
    for session in sessions(members, members.len()) {
        let read = || record::Request::Single(RequestRange(range("a", "z")));
        while workload.recorder.call(&session, read(), OUTAGE_TIMEOUT).await.is_none() {
            assert!(began.elapsed() < OUTAGE_TIMEOUT, "a member serves no read");
            tokio::time::sleep(RETRY).await;
        }
    }
    let events = everything(&members[0].client().await, 2).await;
    let history = record::History { operations: workload.recorder.operations(), events };
    porcupine::assert_result(
        porcupine::checker().expect("the test has checked it"),
        &history,
        "Ok",
        "the history",
    );
}

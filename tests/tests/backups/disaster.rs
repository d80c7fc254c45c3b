// SPDX-License-Identifier: Apache-2.0
//! docs/backups.md: a cluster under load is backed up to S3 through all troubles, destroyed, and restored.
//!
//! Owns      the troubles, and the record of when each write was acknowledged.
//! Holds     the drills' checker judges the restored members. It shares no code with the server.
//! Never     stops the backup before the disaster.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use cairn_tests::scale;
use cairn_tests::server::{Program, Server};
use rand::seq::SliceRandom as _;
use rand::{Rng as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use rustix::process::Signal;
use serde_json::Value;
use tokio::time::sleep;

use super::s3::{self, S3Server, TARGET};
use super::{Cairnctl, RunningTool, read, until};
use crate::drills::check::{Expectation, check};
use crate::drills::record::{Operation, ROOT_PASSWORD};
use crate::drills::{block_on, session::Session, workload::Workload};

const LOSS_MAX: Duration = Duration::from_secs(5);
const WRITE_PAUSE: Duration = Duration::from_millis(5);

#[derive(Clone, Copy, Debug)]
enum Trouble {
    KillCommand,
    KillLeader,
    KillS3,
    FreezeMember,
    SecondCopy,
}

/// A client that writes without end.
#[derive(Clone)]
struct Load {
    workload: Workload,
    acknowledged_at: Rc<RefCell<Vec<Instant>>>,
    compacts: Rc<Cell<bool>>,
}

impl Load {
    async fn run(self, mut session: Session) {
        loop {
            let operation = self.workload.draw_mixed();
            if self.compacts.get() || !matches!(operation, Operation::Compact(_)) {
                // An operation that fails stays pending, and is sent again.
                self.workload.attempt(&mut session, operation).await.ok();
                self.acknowledged_at.borrow_mut().resize(self.workload.count(), Instant::now());
            }
            sleep(WRITE_PAUSE).await;
        }
    }

    async fn goes_on(&self) {
        let count = self.workload.count() + 50;
        until(
            async || (self.workload.count() >= count).then_some(()),
            || "the writes have stopped".to_owned(),
        )
        .await;
    }
}

struct Site {
    members: Vec<Server>,
    tool: Cairnctl,
    backup: Option<RunningTool>,
    load: Load,
}

impl Site {
    fn spawn_backup(&self) -> RunningTool {
        self.tool.spawn(
            &format!("backup {} --continuous --unencrypted --base-every=10s", self.target()),
            "backup.log",
        )
    }

    fn target(&self) -> String {
        format!("{TARGET}/{}", self.members[0].client_port())
    }

    async fn leader(&self) -> usize {
        Session::new(&self.members).leader().await
    }

    async fn suffer(&mut self, trouble: Trouble, s3: &mut S3Server) {
        match trouble {
            Trouble::KillCommand => {
                self.backup = None;
                self.load.goes_on().await;
                self.backup = Some(self.spawn_backup());
            }
            Trouble::KillLeader => {
                let leader = self.leader().await;
                self.members[leader].kill();
                self.load.goes_on().await;
                self.members[leader].restart().await;
            }
            Trouble::KillS3 => {
                s3.kill();
                self.load.goes_on().await;
                s3.restart().await;
            }
            Trouble::FreezeMember => {
                self.members[0].signal(Signal::STOP);
                self.load.goes_on().await;
                self.tool.wait_until_saved(&self.target()).await;
                self.members[0].signal(Signal::CONT);
            }
            Trouble::SecondCopy => {
                let second = self.spawn_backup();
                self.load.goes_on().await;
                self.tool.wait_until_saved(&self.target()).await;
                self.backup = Some(second);
            }
        }
        self.load.goes_on().await;
        self.tool.wait_until_saved(&self.target()).await;
    }

    /// Returns `HashKV` at a revision from the files of a dead member.
    async fn original_hash(&self, revision: &Value) -> Value {
        for member in &self.members {
            let line = format!("hashkv {} --rev={revision} --write-out=json", member.data_dir().display());
            if let Ok(hash) = serde_json::from_str::<Value>(&self.tool.run(&line).await.out) {
                return hash["hash"].clone();
            }
        }
        panic!("no member has revision {revision}");
    }

    /// Restores three members, and starts them. Returns them with the revision.
    async fn restore(&self) -> (Vec<Server>, Value) {
        let mut members = Vec::from_iter((0..3).map(|_| Server::idle(Program::cairn())));
        let urls = Vec::from_iter(
            members.iter().enumerate().map(|(at, member)| format!("m{at}={}", member.peer_url())),
        );
        let mut revision = Value::Null;
        for (at, member) in members.iter().enumerate() {
            let dir = member.data_dir();
            let url = member.peer_url();
            let cluster = urls.join(",");
            let flags =
                format!("--name=m{at} --initial-advertise-peer-urls={url} --initial-cluster={cluster}");
            let line = format!("restore {} {AS_SAVED} --data-dir={} {flags}", self.target(), dir.display());
            revision = self.tool.json(&line).await["revision"].clone();
        }
        Server::found_cluster(&mut members).await;
        (members, revision)
    }
}

const AS_SAVED: &str = "--bump-revision=0 --initial-cluster-token=restored";

async fn play(seed: u64, s3: &mut S3Server) {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let members = Vec::from_iter(
        Server::start_cluster(&Program::cairn(), 3).await.into_iter().map(|(_, member)| member),
    );
    let workload = Workload::new(seed);
    let mut session = Session::new(&members);
    workload.enable_auth(&mut session).await;
    workload.send_mixed(&mut session, 100).await;
    let mut tool = Cairnctl::new(&members);
    tool.flags.push(format!("--user=root:{ROOT_PASSWORD}"));
    tool.variables = s3::variables(s3.port);
    let load = Load { workload, acknowledged_at: Rc::default(), compacts: Rc::new(Cell::new(true)) };
    let writer = tokio::task::spawn_local(load.clone().run(session));
    let mut site = Site { members, tool, backup: None, load };
    site.backup = Some(site.spawn_backup());
    site.tool.wait_until_saved(&site.target()).await;
    let mut troubles = [
        Trouble::KillCommand,
        Trouble::KillLeader,
        Trouble::KillS3,
        Trouble::FreezeMember,
        Trouble::SecondCopy,
    ];
    troubles.shuffle(&mut rng);
    for trouble in troubles {
        println!("{trouble:?}");
        site.suffer(trouble, s3).await;
    }

    // A hash depends on the compact revision, so the original must end with the same one as the backup.
    site.load.compacts.set(false);
    site.load.goes_on().await;
    site.tool.wait_until_saved(&site.target()).await;
    sleep(LOSS_MAX).await;
    if rng.random() {
        let leader = site.leader().await;
        site.members[leader].kill();
    }
    sleep(Duration::from_millis(rng.random_range(0..3000))).await;
    writer.abort();
    site.members.iter_mut().for_each(Server::kill);
    let destroyed_at = Instant::now();
    site.backup = None;
    println!("{}", read(&site.tool.path("backup.log")));

    let (restored, revision) = site.restore().await;
    let record = site.load.workload.record.borrow().clone();
    let times = site.load.acknowledged_at.borrow().clone();
    let required = times.partition_point(|at| destroyed_at - *at > LOSS_MAX);
    for member in &restored {
        let expectation = Expectation { record: &record, required, bump: 0, new_root_password: None };
        let (count, _) =
            check(member, expectation).await.unwrap_or_else(|difference| panic!("seed {seed}: {difference}"));
        let lost = times.get(count).map_or(Duration::ZERO, |at| destroyed_at - *at);
        println!("score: backup.oldest-lost-write {lost:.2?}, of {} operations", times.len());
    }
    let original = site.original_hash(&revision).await;
    site.tool.flags[0] = format!("--endpoints={}", restored[0].url());
    let hashes = site.tool.json(&format!("endpoint hashkv --rev={revision}")).await;
    assert!(
        original.is_u64() && hashes[0]["HashKV"]["hash"] == original,
        "seed {seed}: {hashes}, not {original}"
    );
}

#[test]
fn a_cluster_that_is_destroyed_under_load_comes_back_from_s3() {
    block_on(async {
        let Some(mut s3) = S3Server::start().await else { return };
        for seed in (scale::seed()..).take(scale::count(1, 10)) {
            println!("seed {seed}");
            play(seed, &mut s3).await;
        }
    });
}

// SPDX-License-Identifier: Apache-2.0
//! Two backups that write one timeline: for one cluster, or for a cluster and its clone.

use crate::{
    clock::TrueTime,
    cluster::{Connection, Member, SharedHistory, Site},
    history::{History, State},
    target::Target,
    world::identities,
};
use cairn_backup::{
    BackupError, ErrorKind,
    archive::{
        name::LineId,
        object::{ObjectDecoder, ObjectEncoder},
        reader::{BackupReader, ReadOptions},
        scrub_line,
    },
    files::Pairs,
    moment::Moment,
    writer::{BackupWriter, WriterOptions},
};
use fastrand::Rng;
use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    time::Duration,
};
use tokio::{
    task::{JoinHandle, LocalSet, spawn_local},
    time::sleep,
};

/// A backup has noticed another one, and has saved a new base, within this time.
const NOTICE_TIME: Duration = Duration::from_secs(30);

struct Scene {
    rng: Rng,
    target: Target,
    original: SharedHistory,
    backups: Vec<JoinHandle<()>>,
    /// The identity for which the next backup encrypts, and with which a restore reads.
    key: Option<usize>,
}

impl Scene {
    /// Returns a cluster that has some keys, and a running backup.
    async fn begin() -> Scene {
        let mut rng = Rng::with_seed(1);
        let original = Rc::new(RefCell::new(History::begin(TrueTime::begin(), 1, 1, 1, State::default())));
        let mut scene =
            Scene { target: Target::new(rng.fork()), rng, original, backups: Vec::new(), key: None };
        scene.back_up(&scene.original.clone()).await;
        scene.write_in_turns(&[scene.original.clone()]).await;
        scene
    }

    async fn back_up(&mut self, history: &SharedHistory) {
        let members = [(); 2].map(|()| Member::start(history, &mut self.rng));
        let site = Rc::new(RefCell::new(Site { members, rng: self.rng.fork() }));
        let connection = Connection { site, member: Cell::new(0), answered: Rc::default() };
        let recipients = Vec::from_iter(self.key.map(|key| identities()[key].to_public().to_string()));
        let mut options = WriterOptions::new(ObjectEncoder::new(&recipients).expect("keys of age"));
        options.writer = self.rng.u32(..);
        let writer =
            BackupWriter::new(Box::new(connection), self.target.far(), options, Box::new(|_| Ok(())));
        let start = writer.find_start().await.expect("nothing fails");
        self.backups.push(spawn_local(async move { writer.follow(start).await.expect("nothing fails") }));
        sleep(NOTICE_TIME).await;
    }

    /// Clones the machine with its backup job.
    async fn start_clone(&mut self) -> SharedHistory {
        let last = self.original.borrow().log.len() - 1;
        let clone = Rc::new(RefCell::new(self.original.borrow().copy_up_to(last)));
        self.back_up(&clone).await;
        clone
    }

    /// Gives each history three more revisions, and the backups the time to save them.
    async fn write_in_turns(&mut self, histories: &[SharedHistory]) {
        for _ in 0..3 {
            for history in histories {
                let before = history.borrow().last().revision;
                while history.borrow().last().revision == before {
                    history.borrow_mut().write(&mut self.rng);
                }
            }
            sleep(Duration::from_secs(2)).await;
        }
        sleep(NOTICE_TIME).await;
    }

    async fn read(&self, line: LineId, goal: Option<Moment>) -> Result<Pairs, BackupError> {
        let identity = self.key.map(|key| Box::new(identities()[key].clone()) as _);
        let decoder = ObjectDecoder::with_identities(Vec::from_iter(identity));
        let options = ReadOptions { decoder, line: Some(line), goal, ..ReadOptions::default() };
        let mut reader = BackupReader::open(self.target.near(), options).await?;
        Ok(reader.read_pairs(None, |_| true).await?.1)
    }

    async fn is_forked(&self, line: LineId) -> bool {
        let options = ReadOptions { line: Some(line), ..ReadOptions::default() };
        let reader = BackupReader::open(self.target.near(), options).await.expect("it lists");
        scrub_line(&reader, None).await.expect("it reads").forked_revision.is_some()
    }

    async fn assert_is_saved(&self, history: &SharedHistory) {
        let saved = self.read(line_of(history), None).await.expect("its timeline is whole");
        assert_eq!(saved, *history.borrow().last().state.pairs);
        assert!(!self.is_forked(line_of(history)).await);
        assert!(self.backups.iter().all(|backup| !backup.is_finished()));
    }
}

fn line_of(history: &SharedHistory) -> LineId {
    LineId::of_history(history.borrow().cluster_id, history.borrow().id)
}

fn play(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    LocalSet::new().block_on(&runtime.expect("a runtime"), test);
}

/// Few seeds change the recipient and then check the health, so the search for mistakes plays this first.
pub(crate) fn change_recipients() {
    play(async {
        let mut scene = Scene::begin().await;
        let cluster = scene.original.clone();
        for key in [0, 1] {
            scene.backups.pop().expect("one is running").abort();
            scene.key = Some(key);
            scene.back_up(&cluster).await;
            scene.write_in_turns(std::slice::from_ref(&cluster)).await;
            scene.assert_is_saved(&cluster).await;
        }
    });
}

#[test]
fn a_backup_for_a_new_recipient_restores_with_that_key_alone() {
    change_recipients();
}

#[test]
fn two_backups_of_one_cluster_share_its_timeline() {
    play(async {
        let mut scene = Scene::begin().await;
        let cluster = scene.original.clone();
        let line = line_of(&cluster);
        scene.back_up(&cluster).await;
        for _ in 0..5 {
            scene.write_in_turns(std::slice::from_ref(&cluster)).await;
        }
        assert_eq!(Vec::from_iter(scene.target.near().lines().await.expect("it lists")), [line]);
        scene.assert_is_saved(&cluster).await;
    });
}

#[test]
fn a_cluster_and_its_clone_part_ways_and_no_restore_mixes_them() {
    play(async {
        let mut scene = Scene::begin().await;
        let original = scene.original.clone();
        let clone = scene.start_clone().await;
        let shared_line = line_of(&original);
        assert_eq!(line_of(&clone), shared_line, "nothing tells them apart yet");
        let common_revision = original.borrow().last().revision;
        scene.write_in_turns(&[original.clone(), clone.clone()]).await;

        for history in [&original, &clone] {
            assert_ne!(line_of(history), shared_line);
            scene.assert_is_saved(history).await;
        }
        assert!(scene.is_forked(shared_line).await);
        let refusal = scene.read(shared_line, None).await.expect_err("it has two histories");
        assert_eq!(refusal.kind(), ErrorKind::Damaged);
        let text = refusal.to_string();
        let offered = text.split_once("use --to ").and_then(|(_, rest)| rest.lines().next()?.parse().ok());
        let offered: i64 = offered.expect(&text);
        // One of the two may have changed its leases or users before its next write.
        assert!((common_revision - 1..=common_revision).contains(&offered), "{text}");
        let common = scene.read(shared_line, Some(Moment::Revision(offered))).await.expect("it was offered");
        assert_eq!(common, original.borrow().pairs_at(offered));
    });
}

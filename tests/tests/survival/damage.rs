// SPDX-License-Identifier: Apache-2.0
//! Damaged files of real members: what repairs itself, what `cairnctl recover` joins, and what a lone member loses.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use cairn_proto::etcdserverpb::AlarmRequest;
use cairn_tests::cluster::{accepted, leader};
use cairn_tests::request::put;
use cairn_tests::server::{Program, Server};
use cairn_tests::tools;
use futures_util::future::join_all;
use serde_json::Value;

use super::{attempt, files_below, is_full_run, offsets_of, revision, three};
use crate::compression::{
    assert_equal_hashes, assert_objects, cairnctl, checkpoint, engine_json, object, run, text, wait_until,
    write_objects,
};

const BLOCK: u64 = 4096;
/// The objects below the first number are in the checkpoint. The others are only in the WAL, each in its own batch.
const IN_STORE: u64 = 50;
const OBJECTS: u64 = 56;
/// The commit slot of the second checkpoint. That of the first is before it.
const SECOND_SLOT_PAGE: u64 = 4;
/// The first version of the space map. CI damages all four too.
const SPACE_MAP_PAGE: u64 = 6;
/// CI damages one block in this many.
const BLOCK_STRIDE: usize = 23;

/// The size of an end marker, without the bytes by which it binds copies.
const MARKER_BYTES: u64 = 68;

fn flip(path: &Path, offset: u64) {
    let file = File::options().read(true).write(true).open(path).expect("the test owns it");
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset)
        .and_then(|()| file.write_all_at(&[byte[0] ^ 4], offset))
        .expect("flips");
}

/// Flips a bit in each copy of an object that the files below `path` have. In a WAL, that is a batch and its parity.
fn lose_object(path: &Path, number: u64) {
    let mut copies = 0;
    for file in files_below(path) {
        for offset in offsets_of(&object(number)[80..120], &file) {
            flip(&file, offset);
            copies += 1;
        }
    }
    assert!(copies > 0, "{} has object {number}", path.display());
}

/// Overwrites the WAL with zeros from the batch of this object to the end of its segment.
fn wipe_wal_from(member: &Server, number: u64) {
    let first_lost = &object(number)[80..120];
    let has_it = |file: &PathBuf| !offsets_of(first_lost, file).is_empty();
    let segment = files_below(&wal_of(member)).into_iter().find(has_it).expect("the WAL has the object");
    let mut bytes = fs::read(&segment).expect("the member is stopped");
    bytes[(offsets_of(first_lost, &segment)[0] / BLOCK * BLOCK) as usize..].fill(0);
    fs::write(&segment, bytes).expect("the test owns it");
}

/// Makes the end marker that of a copy which was taken while the member ran. Such a marker does not bind copies.
fn make_a_copy(member: &Server) {
    move_marker(member);
    let marker = File::options().write(true).open(wal_of(member).join("end"));
    marker.and_then(|marker| marker.set_len(MARKER_BYTES)).expect("the test owns it");
}

/// Gives the end marker another inode, as a move to another disk does.
fn move_marker(member: &Server) {
    let marker = wal_of(member).join("end");
    let copy = marker.with_file_name("copy");
    fs::copy(&marker, &copy).and_then(|_| fs::rename(&copy, &marker)).expect("the test owns it");
}

/// Waits until the end marker names the last write.
async fn wait_for_marker(member: &Server) {
    let dir = member.data_dir();
    let marked = || {
        let marker = fs::read(wal_of(member).join("end")).expect("the member has written");
        u64::from_le_bytes(*marker[24..].first_chunk().expect("it has an index"))
    };
    let last_index = engine_json(&dir, &["wal", "verify"])["log"]["last_index"].as_u64();
    wait_until("the end marker", || Some(marked()) >= last_index).await;
}

fn wal_of(member: &Server) -> PathBuf {
    member.data_dir().join("member/wal")
}

async fn write_singly(members: &[Server]) {
    let client = members[0].client().await;
    for number in IN_STORE..OBJECTS {
        accepted(async || client.clone().kv.put(put(format!("/pods/{number:06}"), object(number))).await)
            .await;
        join_all(members.iter().map(async |member| revision(&member.client().await).await)).await;
    }
}

async fn fill(members: &[Server]) {
    write_objects(&members[0].client().await, 0..IN_STORE).await;
    join_all(members.iter().map(checkpoint)).await;
    write_singly(members).await;
}

async fn start_all(members: &mut [Server]) {
    members.iter_mut().for_each(Server::begin);
    join_all(members.iter_mut().map(Server::begun)).await;
}

/// Returns the place of one bit in each block of a member that is not all zeros.
fn written_blocks(member: &Server) -> Vec<(PathBuf, u64)> {
    let mut places = Vec::new();
    for file in files_below(&member.data_dir()) {
        let bytes = fs::read(&file).expect("the member is stopped");
        for (block, number) in bytes.chunks(BLOCK as usize).zip(0..) {
            if block != &[0; BLOCK as usize][..block.len()] {
                let used = block.iter().rposition(|byte| *byte != 0).expect("it is not all zeros") as u64 + 1;
                places.push((file.clone(), number * BLOCK + number * 997 % used));
            }
        }
    }
    let is_space_map = |(file, offset): &(PathBuf, u64)| {
        file.ends_with("engine.db") && (SPACE_MAP_PAGE..SPACE_MAP_PAGE + 4).contains(&(offset / BLOCK))
    };
    let is_chosen =
        |at: usize, place| is_full_run() || at.is_multiple_of(BLOCK_STRIDE) || is_space_map(place);
    places
        .iter()
        .enumerate()
        .filter(|(at, place)| is_chosen(*at, place))
        .map(|(_, place)| place.clone())
        .collect()
}

/// The files of stopped members, to which each round returns.
struct SavedFiles(Vec<(PathBuf, Vec<u8>)>);

impl SavedFiles {
    fn after_kill(members: &mut [Server]) -> SavedFiles {
        members.iter_mut().for_each(Server::kill);
        let files = members.iter().flat_map(|member| files_below(&member.data_dir()));
        SavedFiles(files.map(|file| (file.clone(), fs::read(file).expect("reads"))).collect())
    }

    fn restore(&self, members: &[Server]) {
        for file in members.iter().flat_map(|member| files_below(&member.data_dir())) {
            fs::remove_file(file).expect("the test owns it");
        }
        self.0.iter().for_each(|(file, bytes)| fs::write(file, bytes).expect("the test owns it"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_bit_in_any_block_of_one_of_three_members_needs_no_operator() {
    let mut members = three().await;
    fill(&members).await;
    let saved = SavedFiles::after_kill(&mut members);
    let places = written_blocks(&members[0]);
    for (file, offset) in &places {
        println!("{} at {offset}", file.display());
        saved.restore(&members);
        flip(file, *offset);
        start_all(&mut members[1..]).await;
        members[0].begin();
        let dir = members[0].data_dir();
        wait_until("the repair", || attempt(&tools::engine(), &["check", text(&dir)]).0 == 0).await;
        members[0].begun().await;
        assert_objects(&members[0], OBJECTS).await;
        let client = members[1].client().await;
        let alarms = accepted(async || client.clone().maintenance.alarm(AlarmRequest::default()).await).await;
        assert_eq!(alarms.into_inner().alarms, []);
        members.iter_mut().for_each(Server::kill);
    }
    println!("{} blocks were damaged in turn", places.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn after_one_bit_in_any_block_of_a_lone_member_salvage_keeps_each_key_or_names_it() {
    let mut members = [Server::start(Program::cairn()).await];
    fill(&members).await;
    let saved = SavedFiles::after_kill(&mut members);
    let places = written_blocks(&members[0]);
    let mut largest_loss = 0;
    for (file, offset) in &places {
        let place = format!("{} at {offset}", file.display());
        saved.restore(&members);
        flip(file, *offset);
        let from = members[0].data_dir();
        let to = tempfile::tempdir().expect("a directory");
        let words = ["surgery", "salvage", text(&from), text(to.path()), "--i-accept-data-loss", "--json"];
        let (code, report, errors) = attempt(&tools::engine(), &words);
        let report: Value = serde_json::from_str(&report).unwrap_or_else(|_| panic!("{place}: {errors}"));
        let lost = report["keys"].as_array().expect("a list");
        run(&tools::engine(), &["check", "--deep", text(to.path())]);
        let (dump, _) = run(&tools::engine(), &["dump", "--values", "--json", text(to.path())]);
        let kept =
            Vec::from_iter(dump.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON")));
        for number in 0..OBJECTS {
            let is_it = |pair: &&Value| pair["key"] == format!("/pods/{number:06}");
            let is_kept = kept.iter().find(is_it).is_some_and(|pair| pair["value"] == object(number));
            assert_ne!(is_kept, lost.iter().any(|pair| is_it(&pair)), "object {number} after {place}");
        }
        assert!(lost.is_empty() || code == 1, "{place}");
        assert!(file.ends_with("engine.db") || code == 0, "{place}: one block of the WAL costs nothing");
        largest_loss = largest_loss.max(lost.len());
    }
    println!(
        "{} blocks were damaged in turn; the largest loss was {largest_loss} of {OBJECTS} keys",
        places.len()
    );
    assert!(largest_loss <= 11, "a leaf of 32 KiB has no more of these objects");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_member_survives_the_loss_of_any_commit_slot_before_its_first_checkpoint() {
    let mut members = [Server::start(Program::cairn()).await];
    write_objects(&members[0].client().await, 0..OBJECTS).await;
    let dir = members[0].data_dir();
    let store = dir.join("member/engine.db");
    let has_second_slot = || fs::read(&store).expect("ours")[(SECOND_SLOT_PAGE * BLOCK) as usize] != 0;
    wait_until("it has a second slot", has_second_slot).await;
    let saved = SavedFiles::after_kill(&mut members);
    assert_eq!(engine_json(&dir, &["info"])["checkpoint"]["applied_index"], 0, "only the WAL has the writes");
    for page in [SECOND_SLOT_PAGE - 1, SECOND_SLOT_PAGE] {
        saved.restore(&members);
        flip(&store, page * BLOCK + 70);
        members[0].restart().await;
        assert_objects(&members[0], OBJECTS).await;
        members[0].kill();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_defragmentation_that_meets_damage_fails_and_names_it() {
    let mut member = Server::idle(Program::cairn());
    member.give(["--compress-values=false", "--scrub-rate=1"].map(str::to_owned));
    member.restart().await;
    write_objects(&member.client().await, 0..500).await;
    checkpoint(&member).await;
    member.stop().await;
    lose_object(&member.data_dir().join("member/engine.db"), 250);

    member.give(["--compress-values=true".to_owned()]);
    member.restart().await;
    let defrag = || attempt(&tools::cairnctl(), &["--endpoints", &member.url(), "defrag"]);
    // It reads the values only once compression is on.
    wait_until("the command fails", || matches!(defrag(), (1, _, error) if error.contains("checksum"))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_a_gap_keeps_its_id_and_gets_the_checkpoint_of_a_peer() {
    let mut members = three().await;
    fill(&members).await;
    members.iter_mut().for_each(Server::kill);
    lose_object(&wal_of(&members[0]), IN_STORE + 1);
    // The one other member that runs has no leader.
    start_all(&mut members[..2]).await;
    assert!(members[0].log().contains("the WAL has a gap"));
    assert_objects(&members[0], OBJECTS).await;
    assert_equal_hashes(&members[..2]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_whose_wal_has_lost_its_end_stops_and_names_the_loss_also_after_a_move() {
    let mut members = [Server::start(Program::cairn()).await];
    fill(&members).await;
    let [member] = &mut members;
    wait_for_marker(member).await;
    let binds_copies = || {
        let marker = fs::read(wal_of(member).join("end")).expect("the member has written");
        let (rest, binding) = marker.split_at(MARKER_BYTES as usize);
        !rest.ends_with(binding)
    };
    wait_until("a marker that binds copies", binds_copies).await;
    member.kill();
    wipe_wal_from(member, IN_STORE);
    for _ in ["in place", "moved"] {
        member.begin();
        assert_eq!(member.ended().await.code(), Some(6));
        let (code, report, _) = attempt(&tools::engine(), &["check", text(&member.data_dir())]);
        assert!(code == 1 && report.contains("1 damage in the WAL"), "{report}");
        move_marker(member);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_role_that_a_destroyed_entry_has_revoked_stays_revoked_after_recover() {
    let wipe_end = |member: &Server| wipe_wal_from(member, OBJECTS - 1);
    let wipe_gap = |member: &Server| lose_object(&wal_of(member), OBJECTS - 2);
    let wipe_end_and_copy = |member: &Server| {
        wipe_wal_from(member, OBJECTS - 1);
        make_a_copy(member);
    };
    for damage in [wipe_end, wipe_gap, wipe_end_and_copy] {
        let mut members = three().await;
        for line in ["user add ann:a", "user add root:r", "role add all", "user grant-role ann all"] {
            cairnctl(&members[0], &Vec::from_iter(line.split(' ')));
        }
        cairnctl(&members[0], &["user", "grant-role", "root", "root"]);
        write_objects(&members[0].client().await, 0..IN_STORE).await;
        revision(&members[2].client().await).await;
        members[2].stop().await;
        write_singly(&members[..2]).await;
        cairnctl(&members[0], &["user", "revoke-role", "ann", "all"]);
        revision(&members[1].client().await).await;
        join_all(members[..2].iter().map(wait_for_marker)).await;
        members[..2].iter_mut().for_each(Server::kill);
        members[..2].iter().for_each(damage);

        let mut new = Server::idle(Program::cairn());
        let report = recover_into(&new, members.iter().rev());
        assert!(report.contains("from ann: all") && report.contains("a damaged entry"), "{report}");
        new.restart().await;
        let roles = |user| run(&tools::cairnctl(), &["--endpoints", &new.url(), "user", "get", user]).0;
        assert!(!roles("ann").contains("all") && roles("root").contains("Roles: root"));
    }
}

/// Returns the output of a recovery that may lack a quorum's last entries.
fn recover_into<'m>(new: &Server, members: impl Iterator<Item = &'m Server>) -> String {
    let mut words = vec!["recover".to_owned(), "--accept-loss=missing-voters,revocations".to_owned()];
    words.extend(members.map(|member| member.data_dir().display().to_string()));
    words.push(format!("--data-dir={}", new.data_dir().display()));
    words.push(format!("--initial-advertise-peer-urls={}", new.peer_url()));
    run(&tools::cairnctl(), &Vec::from_iter(words.iter().map(String::as_str))).0
}

#[tokio::test(flavor = "multi_thread")]
async fn recover_prefers_members_that_have_lost_their_last_write_to_one_that_is_far_behind() {
    let mut members = three().await;
    write_objects(&members[0].client().await, 0..IN_STORE).await;
    members[2].stop().await;
    write_singly(&members[..2]).await;
    join_all(members[..2].iter().map(wait_for_marker)).await;
    members[..2].iter_mut().for_each(Server::kill);
    members[..2].iter().for_each(|member| wipe_wal_from(member, OBJECTS - 1));
    let mut new = Server::idle(Program::cairn());
    let report = recover_into(&new, members.iter().rev());
    assert!(report.contains("has lost its end") && report.contains("they were a quorum"), "{report}");
    new.restart().await;
    assert_objects(&new, OBJECTS - 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_that_lacks_acknowledged_writes_waits_for_a_peer_that_has_them() {
    let mut members = three().await;
    write_objects(&members[0].client().await, 0..IN_STORE).await;
    members[2].stop().await;
    write_singly(&members[..2]).await;
    wait_for_marker(&members[0]).await;
    members[..2].iter_mut().for_each(Server::kill);
    wipe_wal_from(&members[0], OBJECTS - 2);
    make_a_copy(&members[0]);
    let (code, _, warning) = attempt(&tools::engine(), &["check", text(&members[0].data_dir())]);
    assert!(code == 2 && warning.contains("is a copy, and lacks writes"), "{warning}");
    let (copy, new) = (members[0].data_dir(), tempfile::tempdir().expect("a directory"));
    let to = new.path().join("new");
    for command in [&["defrag"][..], &["surgery", "rebuild-space-map", "--i-accept-data-loss"]] {
        let (code, _, refusal) = attempt(&tools::engine(), &[command, &[text(&copy), text(&to)]].concat());
        assert!(code != 0 && refusal.contains("the result would hide that"), "{refusal}");
    }
    let behind = members[2].data_dir();
    let (code, report, _) =
        attempt(&tools::engine(), &["surgery", "salvage", text(&behind), text(&to), "--i-accept-data-loss"]);
    assert!(
        code == 1 && report.contains("other members have acknowledged") && report.contains("salvage.login"),
        "{report}"
    );

    members[2].begin();
    members[0].begin();
    wait_until("the wait", || members[0].log().contains("this member takes no part")).await;
    members[1].begin();
    join_all(members.iter_mut().map(Server::begun)).await;
    assert_objects(&members[0], OBJECTS).await;
    assert_equal_hashes(&members).await;
    assert!(!members[0].log().contains("lacks the last writes"), "the repair has removed the copied marker");
}

#[tokio::test(flavor = "multi_thread")]
async fn cut_wal_refuses_a_member_that_got_a_peer_after_the_gap_or_whose_founders_are_lost() {
    let mut grown = [Server::start(Program::cairn()).await];
    fill(&grown).await;
    let [grown] = &mut grown;
    cairnctl(
        grown,
        &["member", "add", "m1", "--learner", "--peer-urls", &Server::idle(Program::cairn()).peer_url()],
    );
    grown.kill();
    lose_object(&wal_of(grown), IN_STORE + 1);

    let mut founded = three().await;
    write_singly(&founded).await;
    founded.iter_mut().for_each(Server::kill);
    let segment = files_below(&wal_of(&founded[0])).remove(0);
    let file = File::options().write(true).open(segment).expect("the test owns it");
    file.write_all_at(&[0; 3 * BLOCK as usize], BLOCK).expect("it overwrites the first entries");

    for dir in [grown.data_dir(), founded[0].data_dir()] {
        let new = dir.join("new");
        let words = ["surgery", "cut-wal", text(&dir), text(&new), "--i-accept-data-loss"];
        let (code, _, refusal) = attempt(&tools::engine(), &words);
        assert!(code == 2 && refusal.contains("it may be one of several members"), "{refusal}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_of_a_member_that_was_forced_to_be_alone_waits_for_no_removed_member() {
    let mut members = three().await;
    write_objects(&members[0].client().await, 0..IN_STORE).await;
    members.iter_mut().for_each(Server::kill);
    members[0].give(["--force-new-cluster=true".to_owned()]);
    members[0].restart().await;
    write_singly(&members[..1]).await;
    let member = &mut members[0];
    wait_for_marker(member).await;
    member.kill();
    wipe_wal_from(member, OBJECTS - 2);
    make_a_copy(member);
    member.give(["--force-new-cluster=false".to_owned()]);
    member.restart().await;
    assert!(member.log().contains("lacks the last writes of its original"));
    assert_objects(member, OBJECTS - 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_cannot_read_an_old_entry_sends_a_checkpoint_and_starts_again() {
    let mut members = three().await;
    write_objects(&members[0].client().await, 0..IN_STORE).await;
    members[2].stop().await;
    write_singly(&members[..2]).await;
    // After a restart the entries are only on the disk.
    join_all(members[..2].iter_mut().map(Server::stop)).await;
    start_all(&mut members[..2]).await;
    let leads = leader(&members[..2]).await;
    lose_object(&wal_of(&members[leads]), IN_STORE + 1);
    members[2].restart().await;
    assert_objects(&members[2], OBJECTS).await;
    assert_eq!(members[leads].exit_status(), None);
    members[leads].kill();
    members[leads].restart().await;
    assert_equal_hashes(&members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn recover_joins_three_members_whose_stores_and_logs_are_all_damaged() {
    let mut members = three().await;
    fill(&members).await;
    members.iter_mut().for_each(Server::kill);
    let dirs = Vec::from_iter(members.iter().map(Server::data_dir));
    for (at, dir) in (0..).zip(&dirs) {
        lose_object(&dir.join("member/wal"), IN_STORE + at);
        lose_object(&dir.join("member/engine.db"), 5 + 15 * at);
    }
    members[0].begin();
    wait_until("the advice", || members[0].log().contains("cairnctl recover")).await;
    members[0].kill();

    // Its WAL still has an entry that each of the others lacks.
    fs::remove_file(dirs[2].join("member/engine.db")).expect("the test owns it");

    let mut new = Server::idle(Program::cairn());
    let mut words = Vec::from_iter(["recover"].into_iter().chain(dirs.iter().map(|dir| text(dir))));
    let (code, _, errors) = attempt(&tools::cairnctl(), &words[..2]);
    assert!(code != 0 && errors.contains("no store has a readable copy of"), "{errors}");
    let flags = [
        format!("--data-dir={}", new.data_dir().display()),
        format!("--initial-advertise-peer-urls={}", new.peer_url()),
        "--accept-loss=history".to_owned(),
    ];
    words.extend(flags.iter().map(String::as_str));
    let (report, _) = run(&tools::cairnctl(), &words);
    assert!(report.contains("nothing: every acknowledged write") && report.contains("compacted"), "{report}");
    run(&tools::engine(), &["check", "--deep", text(&new.data_dir())]);
    new.restart().await;
    assert_objects(&new, OBJECTS).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lone_member_stops_at_a_gap_and_its_salvage_lets_only_a_new_administrator_in() {
    let mut members = [Server::start(Program::cairn()).await];
    fill(&members).await;
    let [member] = &mut members;
    member.kill();
    lose_object(&wal_of(member), IN_STORE + 2);
    member.begin();
    assert_eq!(member.ended().await.code(), Some(6));
    assert!(member.log().contains("engine surgery salvage"));

    let dir = member.data_dir();
    let new = dir.join("new");
    let words = ["surgery", "salvage", text(&dir), text(&new), "--i-accept-data-loss"];
    let (code, report, errors) = attempt(&tools::engine(), &words);
    assert!(code == 1 && report.contains("with losses"), "{report}{errors}");
    let later_key = format!("/pods/{:06}", OBJECTS - 1);
    assert!(report.contains(&later_key), "{report}");
    assert!(attempt(&tools::engine(), &["wal", "dump", "--requests", text(&dir)]).1.contains(&later_key));
    member.give([format!("--data-dir={}", new.display())]);
    member.begin();
    let ctl =
        |words: &[&str]| attempt(&tools::cairnctl(), &[&["--endpoints", &member.url()], words].concat());
    wait_until("the refusal", || ctl(&["get", "/pods/000000"]).2.contains("user name is empty")).await;
    let login = fs::read_to_string(new.join("member/salvage.login")).expect("salvage wrote it");
    assert_eq!(ctl(&["--user", login.trim(), "auth", "disable"]).0, 0);
    assert_objects(member, IN_STORE + 2).await;
    assert!(revision(&member.client().await).await > 1_000_000_000);
}

// SPDX-License-Identifier: Apache-2.0
//! Looks at a store while a member writes it: no false damage, and not one byte changed.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Barrier};
use std::time::{Duration, Instant};

use cairn_engine::{Growth, Options};
use rustix::process::{Pid, Signal, kill_process};

use crate::world::{Ran, World, engine, json, state_of};

const LOOKS: usize = 50;
/// This many checks may fail with `GIVEN_UP`. On a disk without delay a writer can be faster than any check.
const GIVEN_UP_MAX: usize = 200;
const GIVEN_UP: &str = "was written again while it was read";
/// These commands never give up, because they can continue on a private copy.
const COMPLETING: [&str; 4] = ["dump", "stats", "backup", "export"];
/// During one look in this many the writer stands still, with all its files open and locked.
const STILL_ONE_IN: usize = 5;

/// How many puts come before each checkpoint.
const PUTS: u64 = 40;

fn small_steps() -> Options {
    let mut options = Options::default();
    options.growth = Growth { first_bytes: 1 << 16, step_bytes: 1 << 17, step_bytes_max: 1 << 18 };
    options
}

/// Puts keys, makes checkpoints and releases the WAL without a pause, except at the barrier.
fn write(
    mut world: World,
    stop: &AtomicBool,
    still: &AtomicBool,
    barrier: &Barrier,
    checkpoints: &AtomicU64,
) {
    let mut n = 0u64;
    while !stop.load(Ordering::Acquire) {
        for _ in 0..PUTS {
            n += 1;
            let key = format!("registry/pods/item-{:03}", n * 7919 % 300);
            world.put(&key, &vec![b'x'; (n % 700) as usize], 0);
        }
        world.compact(i64::try_from(n - PUTS).expect("a small number"));
        world.purge();
        world.checkpoint();
        world.wal.release(world.db.log_floor()).expect("releases");
        checkpoints.fetch_add(1, Ordering::Relaxed);
        if still.swap(false, Ordering::AcqRel) {
            barrier.wait();
            barrier.wait();
        }
    }
    world.stop();
}

/// Checks that a listing shows one revision. The writer always puts the key that it changed the longest time ago, so
/// the keys at any revision have consecutive `mod_revision`s.
fn is_of_one_revision(out: &str) {
    let mut modified: Vec<i64> =
        json(out).iter().map(|pair| pair["mod_revision"].as_i64().expect("a number")).collect();
    modified.sort_unstable();
    assert!(!modified.is_empty() && modified.windows(2).all(|pair| pair[0] + 1 == pair[1]), "{modified:?}");
}

/// Checks that a backup made during writes is intact, and that its WAL continues where its checkpoint ends.
fn comes_back_whole(backup: &str) {
    let copy = format!("{backup}-copy");
    engine(Path::new("."), &["restore", backup, &copy]).with(0);
    let check = engine(Path::new("."), &["check", "--deep", "--json", &copy]).with(0);
    assert_eq!(json(&check)[0]["log_state"], "sound", "{check}");
}

#[test]
fn fifty_looks_beside_a_writer_find_no_damage_and_change_no_byte() {
    let world = World::in_memory(small_steps());
    let dir = world.temp.path().to_path_buf();
    let backups = tempfile::tempdir().expect("a temporary directory");
    let (stop, still) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
    let (barrier, checkpoints) = (Arc::new(Barrier::new(2)), Arc::new(AtomicU64::new(0)));
    std::thread::scope(|scope| {
        let writer = {
            let (stop, still) = (Arc::clone(&stop), Arc::clone(&still));
            let (barrier, checkpoints) = (Arc::clone(&barrier), Arc::clone(&checkpoints));
            scope.spawn(move || write(world, &stop, &still, &barrier, &checkpoints))
        };
        let commands = [
            &["check"][..],
            &["check", "--deep"],
            &["dump", "--json"],
            &["info"],
            &["stats"],
            &["wal", "verify"],
            &["wal", "dump"],
            &["dump", "--changes"],
            &["backup"],
            &["scrub"],
            &["export"],
            &["export", "--history"],
        ];
        let looks = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            let (mut whole, mut given_up) = (0, 0);
            while whole < LOOKS {
                let command = commands[whole % commands.len()];
                let backup = backups.path().join(format!("{whole}-{given_up}"));
                let backup = backup.to_str().expect("a path is text");
                let file = if command[0] == "backup" { &[backup][..] } else { &[] };
                let args = [command, &["store"], file].concat();
                if (whole + given_up) % STILL_ONE_IN > 0 {
                    let ran = engine(&dir, &args);
                    if ran.code == 2 && ran.err.contains(GIVEN_UP) && !COMPLETING.contains(&command[0]) {
                        given_up += 1;
                        assert!(given_up <= GIVEN_UP_MAX, "{whole} of {LOOKS} looks were whole");
                    } else {
                        let out = ran.with(0);
                        if command[0] == "backup" {
                            comes_back_whole(backup);
                        }
                        if command[0] == "dump" && command[1] == "--json" {
                            is_of_one_revision(&out);
                        }
                        whole += 1;
                    }
                    continue;
                }
                still.store(true, Ordering::Release);
                barrier.wait();
                let before = state_of(&dir);
                let ran = engine(&dir, &args);
                let after = state_of(&dir);
                barrier.wait();
                ran.with(0);
                whole += 1;
                assert_eq!(before, after, "{command:?}");
            }
            println!("{whole} looks were whole, {given_up} given up");
        }));
        stop.store(true, Ordering::Release);
        writer.join().expect("the writer ends in good order");
        if let Err(panic) = looks {
            std::panic::resume_unwind(panic);
        }
    });
    let checkpoints = checkpoints.load(Ordering::Relaxed);
    println!("{checkpoints} checkpoints beside them");
    assert!(checkpoints > LOOKS as u64, "{checkpoints}");
}

/// Runs a command in short slices until it has been overtaken. Between two slices, the writer makes enough checkpoints
/// to reuse pages, however fast the command is.
fn engine_in_slices(dir: &Path, args: &[&str], checkpoints: &AtomicU64) -> Ran {
    const SLICE: Duration = Duration::from_millis(1);
    const CHECKPOINTS_BETWEEN_SLICES: u64 = 8;
    const WRITER_WAIT_MAX: Duration = Duration::from_secs(60);
    let [out, err] = [(); 2].map(|()| tempfile::NamedTempFile::new().expect("a temporary file"));
    let text_of = |file| std::fs::read_to_string(file).expect("it is text");
    let mut command = Command::new(env!("CARGO_BIN_EXE_engine"));
    command.args(args).current_dir(dir);
    command.stdout(out.reopen().expect("it opens")).stderr(err.reopen().expect("it opens"));
    let mut child = command.spawn().expect("it runs");
    let pid = Pid::from_child(&child);
    while child.try_wait().expect("it is a child").is_none() && !text_of(&err).contains("private copy") {
        kill_process(pid, Signal::STOP).expect("it is a child");
        let goal = checkpoints.load(Ordering::Relaxed) + CHECKPOINTS_BETWEEN_SLICES;
        let began = Instant::now();
        while checkpoints.load(Ordering::Relaxed) < goal && began.elapsed() < WRITER_WAIT_MAX {
            std::thread::sleep(SLICE);
        }
        kill_process(pid, Signal::CONT).expect("it is a child");
        assert!(checkpoints.load(Ordering::Relaxed) >= goal, "the writer has stopped");
        std::thread::sleep(SLICE);
    }
    let code = child.wait().expect("it is a child").code().expect("it ends by itself");
    Ran { asked: args.join(" "), code, out: text_of(&out), err: text_of(&err) }
}

#[test]
fn an_export_a_backup_and_a_check_complete_beside_a_writer_that_overtakes_them() {
    const OLD_KEYS: usize = 4_000;
    const ATTEMPTS_MAX: usize = 30;
    let mut world = World::in_memory(small_steps());
    // Some keys and values are too long for their nodes.
    let key = |n: usize| format!("old/{}{n:04}", "k".repeat(if n.is_multiple_of(50) { 5_000 } else { 0 }));
    for n in 0..OLD_KEYS {
        world.put(&key(n), &vec![b'v'; if n.is_multiple_of(200) { 100_000 } else { 500 }], 0);
    }
    world.checkpoint();
    let dir = world.temp.path().to_path_buf();
    let old_keys =
        |store: &str| engine(&dir, &["dump", "--json", "--values", "--prefix=old/", store]).with(0);
    let expected = old_keys("store");
    let copies = tempfile::tempdir().expect("a temporary directory");
    let made = |name: &str| copies.path().join(name).display().to_string();
    let stop = AtomicBool::new(false);
    let checkpoints = AtomicU64::new(0);
    // Each command runs until the writer has overtaken it once.
    let overtaken = |args: &dyn Fn(usize) -> Vec<String>| {
        let run = |args: Vec<String>| {
            engine_in_slices(&dir, &Vec::from_iter(args.iter().map(String::as_str)), &checkpoints)
        };
        let runs = (0..ATTEMPTS_MAX).map(args).map(run);
        runs.enumerate().find(|(_, ran)| ran.code != 0 || ran.err.contains("private copy"))
    };
    let (export, backup, check) = std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut revision = OLD_KEYS as i64 + 1;
            while !stop.load(Ordering::Acquire) {
                revision += 1;
                world.put("new", &[b'x'; 5_000], 0);
                world.compact(revision);
                world.purge();
                world.checkpoint();
                world.wal.release(world.db.log_floor()).expect("releases");
                checkpoints.fetch_add(1, Ordering::Relaxed);
            }
        });
        let export = overtaken(&|_| vec!["export".into(), "store".into()]);
        let backup = overtaken(&|n| vec!["backup".into(), "store".into(), made(&format!("backup-{n}"))]);
        // A check may still give up on a log that changes this fast.
        let args = ["check", "--deep", "--json", "store"];
        let checks = (0..ATTEMPTS_MAX).map(|_| engine_in_slices(&dir, &args, &checkpoints));
        let check = checks.filter(|ran| ran.code != 2).find(|ran| ran.err.contains("private copy"));
        stop.store(true, Ordering::Release);
        (export, backup, check)
    });
    let report = json(&check.expect("a check was overtaken").with(0)).remove(0);
    assert_eq!((&report["verdict"], &report["space_map"]), (&"sound".into(), &"sound".into()), "{report}");
    assert!(report["content"]["live_keys"].as_u64() >= Some(OLD_KEYS as u64), "{report}");
    std::fs::write(made("export"), export.expect("an export was overtaken").1.with(0)).expect("writes");
    engine(&dir, &["import", &made("export"), &made("imported")]).with(0);
    assert!(old_keys(&made("imported")) == expected);
    let (n, backup) = backup.expect("a backup was overtaken");
    backup.with(0);
    comes_back_whole(&made(&format!("backup-{n}")));
    assert!(old_keys(&made(&format!("backup-{n}-copy"))) == expected);
}

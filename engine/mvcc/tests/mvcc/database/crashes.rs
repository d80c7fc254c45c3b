// SPDX-License-Identifier: Apache-2.0
//! No power failure, no kill and no failed call of the disk loses a write that has returned.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread;

use cairn_engine::io::{PortableVfs, StdVfs};
use cairn_engine::sim::{Explorer, Fault, SearchLimits, SimVfs, SplitMix};
use cairn_mvcc::{Database, DatabaseError, Transaction};

use super::{all, number, open, try_open};

/// Each step of a writer replaces its two keys in one transaction, and every fourth compacts.
fn write_step(db: &Database, writer: u8, step: u64) -> Result<(), DatabaseError> {
    let key_of = |step: u64| [&[writer][..], &step.to_be_bytes()].concat();
    let value = step.to_be_bytes().repeat(200);
    let revision = db.commit(
        Transaction::new().put([writer], &value).delete(key_of(step - 1)).put(key_of(step), &value),
    )?;
    if step.is_multiple_of(4) { db.compact(revision) } else { Ok(()) }
}

fn last_step(db: &Database, writer: u8) -> u64 {
    match &all(db.prefix([writer]))[..] {
        [] => 0,
        [one, other] if one.value() == other.value() && one.version() as u64 == number(one.value()) => {
            number(one.value())
        }
        entries => panic!("a transaction is torn or repeated: {entries:?}"),
    }
}

#[test]
fn a_crash_at_any_moment_from_the_first_open_to_the_close_keeps_each_returned_write() {
    let limits = SearchLimits {
        images_per_point: 6,
        recovery_one_in: 64,
        images_per_recovery_point: 2,
        ..Default::default()
    };
    let mut explorer = Explorer::new(1, limits);
    let workload = |disk: &SimVfs| {
        let db = open(disk);
        for step in 1..=9 {
            disk.submit(step);
            write_step(&db, 1, step).expect("it writes");
            disk.ack(step);
        }
    };
    let check = |disk: &SimVfs, acked, submitted| {
        let db = try_open(disk)?;
        let step = last_step(&db, 1);
        assert!((acked..=submitted).contains(&step), "step {step}, after {acked} had returned");
        disk.recovered(step);
        disk.stop_recording();
        write_step(&db, 1, step + 1)
    };
    explorer.check_crashes(workload, check).unwrap_or_else(|failure| panic!("{failure}"));
    println!("{}", explorer.report());
    assert!(explorer.report().distinct > 100);
}

#[test]
fn two_hundred_power_failures_under_three_writers_lose_no_returned_write() {
    let seed = std::env::var("CAIRN_SEED").map_or(1, |seed| seed.parse().expect("a number"));
    println!("CAIRN_SEED={seed}");
    let mut rng = SplitMix::new(seed);
    let mut disk = SimVfs::new();
    let mut returned = [0; 3];
    for cut in 0..=200 {
        let db = open(&disk);
        let steps = [0, 1, 2].map(|writer| AtomicU64::new(last_step(&db, writer)));
        assert!(
            steps.iter().zip(returned).all(|(found, returned)| found.load(SeqCst) >= returned),
            "cut {cut}"
        );
        let is_cut = AtomicBool::new(false);
        let advance = |writer: u8| {
            let step = &steps[usize::from(writer)];
            write_step(&db, writer, step.load(SeqCst) + 1).expect("it writes");
            step.fetch_add(1, SeqCst);
        };
        thread::scope(|scope| {
            for writer in [1, 2] {
                let (advance, is_cut) = (&advance, &is_cut);
                scope.spawn(move || {
                    (0..20).take_while(|_| !is_cut.load(SeqCst)).for_each(|_| advance(writer))
                });
            }
            (0..rng.below(10)).for_each(|_| advance(0));
            returned = steps.each_ref().map(|step| step.load(SeqCst));
            disk = disk.after_some_power_loss(&mut rng);
            is_cut.store(true, SeqCst);
        });
    }
}

#[test]
fn after_a_failed_write_or_sync_no_write_succeeds_until_the_next_open() {
    for fault in [Fault::Write, Fault::ShortWrite, Fault::NoSpace, Fault::SyncOnce] {
        let mut failures = 0;
        for nth in 1..20 {
            let disk = SimVfs::new();
            let db = open(&disk);
            disk.arm(fault, nth);
            let returned = (1..=30).take_while(|step| write_step(&db, 1, *step).is_ok()).count() as u64;
            // The log survives a fault that only hits a spare file.
            if returned < 30 {
                failures += 1;
                assert!(matches!(db.put("later", ""), Err(DatabaseError::Storage(_))), "{fault:?} {nth}");
            }
            let visible = last_step(&db, 1);
            drop(db);
            assert!(
                [returned, visible, last_step(&open(&disk.after_power_loss()), 1)].is_sorted(),
                "{fault:?} {nth}"
            );
        }
        assert!(failures > 0, "{fault:?}");
    }
}

/// A child of this test writes until it is killed. The rounds take turns with the two kinds of real files.
#[test]
fn a_killed_process_loses_no_write_with_or_without_the_calls_of_linux() {
    const NAME: &str =
        "database::crashes::a_killed_process_loses_no_write_with_or_without_the_calls_of_linux";
    const CHILD_DIR: &str = "CAIRN_TEST_KILLED_DIR";
    let open = |dir: &std::path::Path| {
        let mut options = Database::default_options();
        options.vfs = if dir.ends_with("portable") { Arc::new(PortableVfs) } else { Arc::new(StdVfs) };
        options.overlay_bytes = 8 << 10;
        options.overlay_bytes_max = 0;
        Database::open_with(dir, options).expect("it opens")
    };
    if let Some(dir) = std::env::var_os(CHILD_DIR) {
        let db = open(dir.as_ref());
        for step in last_step(&db, 1) + 1.. {
            write_step(&db, 1, step).expect("it writes");
            println!("\nstep {step}");
        }
    }
    let root = tempfile::tempdir().expect("a temporary directory");
    for seed in 0..24 {
        println!("seed {seed}");
        let dir = root.path().join(if seed % 2 == 0 { "portable" } else { "linux" });
        let mut command = Command::new(std::env::current_exe().expect("own path"));
        command.args(["--exact", NAME, "--nocapture"]).env(CHILD_DIR, &dir);
        let mut child = command.stdout(Stdio::piped()).spawn().expect("it starts");
        let lines = BufReader::new(child.stdout.take().expect("it is a pipe")).lines();
        let mut steps = lines.filter_map(|line| line.ok()?.strip_prefix("step ")?.parse::<u64>().ok());
        let seen = steps.nth(SplitMix::new(seed).below(40) as usize);
        child.kill().expect("it runs");
        let acknowledged = steps.last().or(seen).expect("the child has written");
        child.wait().expect("it has ended");
        let read_only = last_step(&Database::open_read_only(&dir).expect("it opens"), 1);
        let found = last_step(&open(&dir), 1);
        assert!((acknowledged..=acknowledged + 1).contains(&found), "step {found} after {acknowledged}");
        assert_eq!(read_only, found);
    }
}

// SPDX-License-Identifier: Apache-2.0
//! A log with parity: one damaged block costs nothing, and more damage costs only the entries that it has hit.

use std::path::{Path, PathBuf};

use cairn_engine::internal::{EntryPool, JoinError, LogSurvey, WalExt as _, harmless_log_damage};
use cairn_engine::io::{Budget, Vfs as _};
use cairn_engine::sim::SimVfs;
use cairn_engine::wal::{Entry, Evidence, HardState, LogInspector, LogRecord, Record, Wal, WalOptions};
use cairn_engine::{Error, Result};

use crate::wal::script::{BASE, DIR, INSTALL, data, entry, options};

const BLOCK: u64 = 4096;
/// The sizes of the entries 1 to 8. Their batches have one to four blocks, and one or two blocks of parity.
const SIZES: [usize; 8] = [10, 3_840, 3_841, 4_024, 4_025, 13_000, 100, 5_000];
const LAST_VOTE: HardState = HardState { term: 9, vote: 3, commit: 2 };

fn with_parity(disk: &SimVfs, salt_seed: u64) -> WalOptions {
    let mut options = options(disk, salt_seed);
    options.parity = true;
    options.cache_bytes = 0;
    options
}

fn log_of(batches: impl IntoIterator<Item = Record>) -> (SimVfs, Wal) {
    let disk = SimVfs::new();
    let wal = Wal::create(Path::new(DIR), with_parity(&disk, 2), BASE).expect("a new log");
    for (at, record) in batches.into_iter().enumerate() {
        if at % 2 == 1 {
            wal.seal().expect("seals");
        }
        wal.append(vec![record]).and_then(|_| wal.sync()).expect("syncs");
    }
    (disk, wal)
}

/// Returns a log of several segments. Its last batch has a vote, and no seal follows that.
fn sample() -> (SimVfs, Wal) {
    log_of(
        (1..).zip(SIZES).map(|(index, bytes)| entry(index, 1, bytes)).chain([Record::HardState(LAST_VOTE)]),
    )
}

fn evidence(applied_index: u64) -> Evidence {
    Evidence { applied_index, applied_term: applied_index.min(1), install: INSTALL }
}

fn open(disk: &SimVfs, applied_index: u64) -> Result<Wal> {
    Wal::open(Path::new(DIR), with_parity(disk, 4), evidence(applied_index)).map(|(wal, _)| wal)
}

fn inspect(disk: &SimVfs) -> LogInspector {
    LogInspector::open(disk, Path::new(DIR), || Ok(Some(evidence(0)))).expect("nothing is lost")
}

fn entries(wal: &Wal) -> Vec<Entry> {
    wal.read_from(wal.first_index(), usize::MAX).expect("reads")
}

/// Returns the file of an entry, and the offsets of its batch and of the parity after that.
fn place_of(disk: &SimVfs, index: u64, term: u64) -> (PathBuf, u64, u64) {
    let mut place = None;
    let walk = inspect(disk).batches::<Error>(|segment, batch| {
        if matches!(&batch.records[..], [LogRecord::Entry(found)] if (found.index, found.term) == (index, term)) {
            place = Some((segment.path.clone(), batch.offset, batch.offset + batch.bytes.next_multiple_of(BLOCK)));
        }
        Ok(())
    });
    walk.expect("walks");
    place.expect("the log has the entry")
}

fn lose(disk: &SimVfs, index: u64, term: u64) {
    let (path, batch, parity) = place_of(disk, index, term);
    disk.flip(&path, batch + 72, 1);
    disk.flip(&path, parity, 1);
}

#[test]
fn any_one_damaged_block_costs_no_entry_and_no_vote_and_is_repaired_on_the_disk() {
    let (sound, wal) = sample();
    let segments = inspect(&sound).segments;
    assert!(segments.len() > 2);
    for segment in segments {
        for block in (0..segment.end).step_by(BLOCK as usize) {
            for damaged in [0..1, 5..6, 37..38, 45..46, 75..76, 200..201, 4095..4096, 0..4096] {
                let place = format!("{damaged:?} after {block} of segment {}", segment.seq);
                let disk = sound.after_power_loss();
                damaged.step_by(61).for_each(|byte| disk.flip(&segment.path, block + byte, 16));
                assert_eq!(Wal::owner(&disk, Path::new(DIR)).expect(&place), Some(1));
                let opened = open(&disk, 0).expect(&place);
                assert!(entries(&opened) == entries(&wal), "{place}");
                assert_eq!(opened.state().1, LAST_VOTE, "{place}");
                assert!(harmless_log_damage(&inspect(&disk.after_power_loss())).is_empty(), "{place}");
            }
        }
    }
}

#[test]
fn a_lost_batch_costs_nothing_if_the_checkpoint_has_it_and_otherwise_the_log_does_not_open() {
    let (sound, wal) = sample();
    for index in 1..=SIZES.len() as u64 {
        let disk = sound.after_power_loss();
        lose(&disk, index, 1);
        assert!(open(&disk, index - 1).is_err_and(|error| error.is_corrupt()), "entry {index}");
        let survey = LogSurvey::read(&disk, Path::new(DIR)).expect("later blocks prove the end");
        assert_eq!((survey.first_index, survey.end.last_index), (index + 1, 8));
        assert_eq!(survey.end.hard_state, LAST_VOTE);
        let opened = open(&disk, index).expect("the checkpoint has the entry");
        assert!(entries(&opened) == entries(&wal)[index as usize..], "entry {index}");
        assert_eq!(opened.passed_over().len(), 1);
    }
}

#[test]
fn a_joined_log_never_has_an_entry_that_the_lost_batch_had_replaced() {
    let (own, _) = log_of([entry(1, 1, 9), entry(2, 1, 9), entry(2, 2, 9), entry(3, 2, 9)]);
    let (peer, _) = log_of([entry(1, 1, 9), entry(2, 2, 9)]);
    lose(&own, 2, 2);
    lose(&peer, 1, 1);
    let mut pool = EntryPool::after(0);
    let log = pool.add(&own, Path::new(DIR)).expect("it proves its end");
    assert_eq!(pool.complete(&log, BASE), Err(JoinError::Missing { index: 2, term: 2 }));
    pool.add(&peer, Path::new(DIR)).expect("it proves its end");
    let joined = pool.complete(&log, BASE).expect("each entry has a copy").entries;
    assert_eq!(Vec::from_iter(joined.iter().map(|entry| entry.term)), [1, 2, 2]);
}

#[test]
fn an_open_log_reads_through_a_damaged_block_and_its_scrub_repairs_that() {
    let (disk, wal) = sample();
    let before = entries(&wal);
    let (path, batch, _) = place_of(&disk, 6, 1);
    disk.flip(&path, batch + 9_000, 1);
    assert!(entries(&wal) == before);
    lose(&disk, 2, 1);
    let pass = || {
        let step = |index| wal.scrub(index, Budget::bytes(20_000)).expect("the disk works");
        let steps = std::iter::successors(Some(step(0)), |last| last.next_index.map(step));
        steps.fold((0, 0), |(repaired, lost), step| (repaired + step.repaired.len(), lost + step.lost.len()))
    };
    assert_eq!(pass(), (1, 1));
    assert_eq!(pass(), (0, 1));
}

#[test]
fn after_an_erasure_no_file_has_an_earlier_entry_even_if_segments_were_recycled() {
    let disk = SimVfs::new();
    let wal = Wal::create(Path::new(DIR), with_parity(&disk, 1), BASE).expect("a new log");
    for index in 1..=20 {
        wal.append(vec![entry(index, 1, 300)]).and_then(|_| wal.sync()).expect("syncs");
        wal.release(index - 1).expect("releases");
    }
    let has_entry = |disk: &SimVfs| {
        let files = disk.list(Path::new(DIR)).expect("lists");
        let part = data(1, 1, 32);
        files.iter().any(|file| disk.contents(file).expect("reads").windows(32).any(|bytes| bytes == part))
    };
    wal.begin_erasure().expect("the disk has room");
    assert!(has_entry(&disk) && !wal.is_erased().expect("syncs"));
    wal.release(20).expect("releases");
    assert!(wal.is_erased().expect("syncs"));
    assert!(!has_entry(&disk.after_power_loss()));
}

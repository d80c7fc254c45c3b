// SPDX-License-Identifier: Apache-2.0
//! A log with parity: one damaged block costs nothing, and more damage costs only the entries that it has hit.

use std::path::{Path, PathBuf};

use cairn_engine::io::{Budget, Vfs as _};
use cairn_engine::sim::SimVfs;
use cairn_engine::wal::{
    END_MARKER_FILE, Entry, EntryPool, Evidence, HardState, JoinError, LogInspector, LogRecord, LogSurvey,
    Record, Wal, WalOptions, salvage,
};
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
                assert!(inspect(&disk.after_power_loss()).harmless_damage().is_empty(), "{place}");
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
fn a_log_whose_end_is_wiped_at_any_block_opens_whole_or_not_at_all() {
    let (sound, wal) = sample();
    wal.append(vec![entry(9, 9, 10)]).and_then(|_| wal.sync()).expect("syncs");
    wal.mark_end().expect("the disk works");
    let (path, last_batch, _) = place_of(&sound, 9, 9);
    let bytes = sound.contents(&path).expect("reads");
    for wiped_from in (2 * BLOCK..=bytes.len() as u64).step_by(BLOCK as usize) {
        let disk = sound.restarted();
        let mut wiped = bytes.clone();
        wiped[wiped_from as usize..].fill(0);
        disk.plant(&path, &wiped);
        let is_whole = wiped_from > last_batch;
        assert_eq!(LogSurvey::read_own(&disk, Path::new(DIR)).is_ok(), is_whole, "from {wiped_from}");
        let salvaged = salvage(&disk, Path::new(DIR), BASE).expect("reads");
        assert_eq!((salvaged.complete, salvaged.known_index), (is_whole, 9), "from {wiped_from}");
        match open(&disk, 0) {
            Ok(opened) => assert!(entries(&opened) == entries(&wal), "from {wiped_from}"),
            Err(error) => assert!(!is_whole && error.to_string().contains("entries up to 9"), "{error}"),
        }
    }
}

#[test]
fn a_copy_whose_marker_was_read_after_its_segments_opens_and_knows_what_it_lacks() {
    let (original, wal) = sample();
    let copy = original.restarted();
    wal.append(vec![entry(9, 9, 10)]).and_then(|_| wal.sync()).expect("syncs");
    wal.mark_end().expect("the disk works");
    plant_copied_marker(&original, &copy);
    assert_eq!(inspect(&copy).last_index, 8);
    let opened = open(&copy, 0).expect("a copy opens");
    assert_eq!(opened.lost_end_of_copy().map(|lost| lost.last_index), Some(9));
}

#[test]
fn a_copy_must_reach_a_marker_that_was_written_while_no_copy_was_under_way() {
    let (original, wal) = sample();
    let short = original.restarted();
    wal.append(vec![entry(9, 9, 10)]).and_then(|_| wal.sync()).expect("syncs");
    for may_be_copied in [true, false] {
        wal.mark_end_for_copies(&|| may_be_copied).expect("the disk works");
        let copy = short.restarted();
        plant_copied_marker(&original, &copy);
        let is_refused = open(&copy, 0).is_err_and(|error| error.to_string().contains("has lost its end"));
        assert_eq!(is_refused, !may_be_copied);
    }
    let whole = original.restarted();
    plant_copied_marker(&original, &whole);
    assert_eq!(open(&whole, 0).expect("a whole copy opens").last_index(), 9);
}

#[test]
fn a_copy_that_has_missed_an_election_is_no_log_to_go_on_with_however_long_it_is() {
    let commit = Record::HardState(HardState { commit: LAST_VOTE.commit + 1, ..LAST_VOTE });
    let vote = Record::HardState(HardState { term: LAST_VOTE.term + 1, ..LAST_VOTE });
    for (record, is_election) in [(commit, false), (vote, true), (entry(8, 2, 10), true)] {
        let (original, wal) = sample();
        let copy = original.restarted();
        wal.append(vec![record]).and_then(|_| wal.sync()).expect("syncs");
        wal.mark_end().expect("the disk works");
        plant_copied_marker(&original, &copy);
        assert_eq!(LogSurvey::lost_end_of_copy(&copy, Path::new(DIR)).is_some(), is_election);
        assert_eq!(LogSurvey::read_own(&copy, Path::new(DIR)).is_err(), is_election);
    }
}

fn plant_copied_marker(original: &SimVfs, copy: &SimVfs) {
    let marker = Path::new(DIR).join(END_MARKER_FILE);
    // These take the inode numbers that the original has used meanwhile.
    copy.plant(Path::new("/other"), &[]);
    copy.plant(Path::new("/another"), &[]);
    copy.plant(&marker, &original.contents(&marker).expect("reads"));
}

#[test]
fn a_log_without_its_newest_segment_does_not_open() {
    let (disk, wal) = sample();
    wal.mark_end().expect("the disk works");
    disk.remove(&wal.segment_path()).expect("removes");
    assert!(open(&disk.restarted(), 0).is_err_and(|error| error.to_string().contains("has lost its end")));
}

#[test]
fn a_damaged_end_marker_or_that_of_an_earlier_log_refuses_nothing() {
    let (sound, wal) = sample();
    wal.mark_end().expect("the disk works");
    let marker = Path::new(DIR).join(END_MARKER_FILE);
    for byte in 0..sound.contents(&marker).expect("reads").len() as u64 {
        let disk = sound.restarted();
        disk.flip(&marker, byte, 64);
        assert!(entries(&open(&disk, 0).expect("opens")) == entries(&wal), "byte {byte}");
    }
    let disk = SimVfs::new();
    disk.create_dir(Path::new(DIR)).expect("makes it");
    disk.plant(&marker, &sound.contents(&marker).expect("reads"));
    drop(Wal::create(Path::new(DIR), with_parity(&disk, 2), BASE).expect("a new log"));
    assert_eq!(open(&disk.after_power_loss(), 0).expect("opens").last_index(), 0);
}

#[test]
fn one_block_that_the_disk_cannot_read_costs_nothing_and_two_cut_nothing() {
    let (sound, wal) = sample();
    for segment in inspect(&sound).segments {
        for block in (0..segment.file_bytes).step_by(BLOCK as usize) {
            let disk = sound.after_power_loss();
            disk.make_unreadable(&segment.path, block);
            let opened = open(&disk, 0).unwrap_or_else(|error| panic!("block {block}: {error}"));
            assert!(entries(&opened) == entries(&wal), "block {block} of segment {}", segment.seq);
            assert_eq!(opened.state().1, LAST_VOTE);
        }
    }
    let disk = sound.after_power_loss();
    let (path, batch, parity) = place_of(&disk, 8, 1);
    disk.make_unreadable(&path, batch);
    disk.make_unreadable(&path, parity);
    assert!(matches!(open(&disk, 8), Err(Error::Io(_))));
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
    assert_eq!(pool.missing_runs(0, 7), [4..=6]);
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

#[test]
fn logs_with_different_entries_of_one_index_and_term_are_a_conflict() {
    let mut pool = EntryPool::after(0);
    for (bytes, has_conflict) in [(9, false), (9, false), (10, true)] {
        pool.add(&log_of([entry(1, 1, bytes)]).0, Path::new(DIR)).expect("it is sound");
        assert_eq!(pool.has_conflict(), has_conflict);
    }
}

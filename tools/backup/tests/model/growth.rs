// SPDX-License-Identifier: Apache-2.0
//! How many objects a backup with default options leaves, if it has a change to save in each second.
//!
//! Owns      the count for some hours, and its extension to a year.
//! Never     fails for a time.

use crate::{
    clock::TrueTime,
    cluster::{Connection, Member, Site},
    history::{History, State},
    target::Target,
};
use cairn_backup::{
    archive::{
        name::{ObjectId, ObjectName},
        object::ObjectEncoder,
    },
    writer::{BackupWriter, WriterOptions},
};
use fastrand::Rng;
use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    time::Duration,
};

const HOURS: usize = 5;
/// Four bases a day, each with one part and its end. A base is due only after [`HOURS`].
const BASE_OBJECTS_PER_YEAR: usize = 365 * 4 * 2;
const OBJECTS_PER_YEAR_MAX: usize = 100_000;
/// A segment waits for its group to be complete, then for a survey to join it, and for another to remove it.
const UNJOINED_MAX: usize = 1024 + 2 * 600 + 50;

#[tokio::test(start_paused = true)]
async fn a_year_with_a_change_in_each_second_leaves_under_a_hundred_thousand_objects() {
    let mut rng = Rng::with_seed(1);
    let history = Rc::new(RefCell::new(History::begin(TrueTime::begin(), 1, 1, 1, State::default())));
    let members = [(); 2].map(|()| Member::start(&history, &mut rng));
    let site = Rc::new(RefCell::new(Site { members, rng: rng.fork() }));
    let connection = Connection { site, member: Cell::new(0), answered: Rc::default() };
    let target = Target::new(rng.fork());
    let options = WriterOptions::new(ObjectEncoder::new(&[]).expect("no keys"));
    let writer = BackupWriter::new(Box::new(connection), target.far(), options, Box::new(|_| Ok(())));
    let writing = async {
        for _ in 0..HOURS * 3600 {
            history.borrow_mut().write(&mut rng);
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    };
    tokio::select! {
        ended = writer.follow(writer.find_start().await.expect("both answer")) => panic!("{ended:?}"),
        () = writing => {}
    }

    let is_unjoined =
        |name: &ObjectName| matches!(name.1, ObjectId::Segment(segment) if !segment.is_joined());
    let (unjoined, lasting): (Vec<_>, Vec<_>) = target.objects().names().partition(is_unjoined);
    let per_year = lasting.len() * 365 * 24 / HOURS + BASE_OBJECTS_PER_YEAR + UNJOINED_MAX;
    println!(
        "{HOURS} hours leave {} objects and {} single segments: {per_year} in a year",
        lasting.len(),
        unjoined.len()
    );
    assert!(unjoined.len() <= UNJOINED_MAX && per_year < OBJECTS_PER_YEAR_MAX);
}

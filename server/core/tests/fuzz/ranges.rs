// SPDX-License-Identifier: Apache-2.0
//! Compares granted and watched key intervals with a check of one key after the other.
//!
//! Holds     1. a user may read and write exactly the union of the granted keys;
//!           2. the watchers of a key are exactly those whose range contains it, after any earlier additions and
//!              removals.

use super::program::{Program, push_piece};
use bytes::Bytes;
use cairn_core::{
    auth::rights::{OPEN, Rights, is_grantable},
    watch::ranges::{KeyBound, WatchTarget, WatcherIndex},
};
use cairn_engine::{fuzz::Target, sim::SplitMix};
use cairn_proto::authpb::{Permission, permission::Type};

pub(crate) const GRANTED: Target = Target {
    name: "granted-ranges",
    run: granted,
    fix: |_| {},
    samples: || samples(granted, 21),
    anchors: super::spread,
};

pub(crate) const WATCHED: Target = Target {
    name: "watched-ranges",
    run: watched,
    fix: |_| {},
    samples: || samples(watched, 22),
    anchors: super::spread,
};

const PERMISSIONS_MAX: usize = 12;
const STEPS_MAX: usize = 60;

/// Returns one of a few short keys, so that ranges overlap, or sometimes an arbitrary key.
fn key(program: &mut Program<'_>) -> Bytes {
    let letters = [b'a', b'b', b'c', 0, 0xff];
    match program.below(16) {
        0 => Bytes::new(),
        1 => Bytes::from_static(OPEN),
        2 => Bytes::copy_from_slice(program.piece()),
        n => (0..1 + n % 2).map(|_| letters[program.below(letters.len())]).collect(),
    }
}

fn holds(permission: &Permission, key: &[u8]) -> bool {
    let start = &permission.key[..];
    match &permission.range_end[..] {
        [] => key == start,
        OPEN => key >= start,
        end => start <= key && key < end,
    }
}

fn granted(input: &[u8]) -> bool {
    let mut program = Program::new(input);
    let mut permissions = Vec::new();
    for _ in 0..1 + program.below(PERMISSIONS_MAX) {
        let perm_type = program.below(4) as i32;
        let permission = Permission { perm_type, key: key(&mut program), range_end: key(&mut program) };
        if is_grantable(&permission.key, &permission.range_end) {
            permissions.push(permission);
        }
    }
    let rights = Rights::from_permissions(false, permissions.iter());
    let mut allowed = 0;
    for _ in 0..20 {
        let (start, end) = (key(&mut program), key(&mut program));
        for (kind, may) in
            [(Type::Read, rights.may_read(&start, b"")), (Type::Write, rights.may_write(&start, b""))]
        {
            let grants = |p: &Permission| {
                [kind as i32, Type::Readwrite as i32].contains(&p.perm_type) && holds(p, &start)
            };
            assert_eq!(may, permissions.iter().any(grants), "{start:?} in {permissions:?}");
        }
        // If a range is allowed, each key in it is allowed too. This checks the first keys of the range.
        if rights.may_read(&start, &end) {
            allowed += 1;
            let next = Bytes::from([&start[..], b"\0"].concat());
            let inside = |key: &Bytes| *key >= start && (&end[..] == OPEN || *key < end);
            for key in [&start, &next].into_iter().filter(|key| *key == &start || inside(key)) {
                assert!(rights.may_read(key, b""), "{key:?} of [{start:?}, {end:?})");
            }
            if &end[..] == OPEN {
                assert!(rights.may_read(&[0xff; 40], b""));
            }
        }
    }
    allowed > 3
}

fn watched(input: &[u8]) -> bool {
    let mut program = Program::new(input);
    let (mut ranges, mut list) = (WatcherIndex::default(), Vec::<(usize, WatchTarget)>::new());
    let mut found_all = 0;
    for step in 0..STEPS_MAX {
        let Some(op) = program.next() else { break };
        match op % 4 {
            0 if !list.is_empty() => {
                let (watcher, watched) = list.swap_remove(program.below(list.len()));
                ranges.remove(&watched, watcher);
            }
            _ => {
                let (start, end) = (key(&mut program), key(&mut program));
                let watched = match &end[..] {
                    [] => WatchTarget::Key(start),
                    OPEN => WatchTarget::Range(start, KeyBound::Open),
                    _ if start < end => WatchTarget::Range(start, KeyBound::Before(end)),
                    _ => continue,
                };
                ranges.insert(&watched, step);
                list.push((step, watched));
            }
        }
        let probe = key(&mut program);
        let mut found = Vec::new();
        ranges.matching(&probe, |watcher| found.push(watcher));
        found.sort_unstable();
        let mut expected: Vec<usize> = list
            .iter()
            .filter(|(_, watched)| watched.contains(&probe))
            .map(|(watcher, _)| *watcher)
            .collect();
        expected.sort_unstable();
        assert_eq!(found, expected, "{probe:?} in {list:?}");
        found_all += found.len();
    }
    for (watcher, watched) in list {
        ranges.remove(&watched, watcher);
    }
    assert!(ranges.is_empty());
    found_all > 10
}

/// Returns random programs that run for long enough, and one with a long key.
fn samples(run: fn(&[u8]) -> bool, seed: u64) -> Vec<Vec<u8>> {
    let mut rng = SplitMix::new(seed);
    let mut random = || {
        let mut bytes = vec![0; 300];
        rng.fill(&mut bytes);
        let at = rng.index(200);
        let mut long = Vec::new();
        push_piece(&mut long, b"a long key that no other is like");
        bytes.splice(at..at, [vec![2], long].concat());
        bytes
    };
    std::iter::repeat_with(&mut random).filter(|sample| run(sample)).take(4).collect()
}

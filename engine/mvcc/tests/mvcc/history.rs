// SPDX-License-Identifier: Apache-2.0
//! The watch history.

use cairn_engine::sim::SplitMix;
use cairn_mvcc::{DeleteOp, HistoryBudget, KeyRange, OpError, PutOp, RangeEnd};
use expect_test::expect;

use crate::script::{check, run, show_kv};
use crate::world::World;

// rule: WATCH-17, WATCH-19, WATCH-20
#[test]
fn history_from_a_revision_to_now() {
    check(
        "put a 1
         put b 1
         put a 2
         del a
         put c 1
         history .. 1
         history .. 4
         history a 2
         history a 6
         history a 7
         history a 9
         history x 1
         history b..d 1
         history b,a 1
         compact 4
         history .. 3
         history .. 4
         history a 5",
        expect![[r#"
            put a 1 -> rev 2
            put b 1 -> rev 3
            put a 2 -> rev 4
            del a -> rev 5 deleted 1
            put c 1 -> rev 6
            history .. 1 -> PUT 2.0 a=1(2,2,1); PUT 3.0 b=1(3,3,1); PUT 4.0 a=2(2,4,2) after 2.0; DELETE 5.0 a=""(0,5,0) after 4.0; PUT 6.0 c=1(6,6,1); next 7
            history .. 4 -> PUT 4.0 a=2(2,4,2) after 2.0; DELETE 5.0 a=""(0,5,0) after 4.0; PUT 6.0 c=1(6,6,1); next 7
            history a 2 -> PUT 2.0 a=1(2,2,1); PUT 4.0 a=2(2,4,2) after 2.0; DELETE 5.0 a=""(0,5,0) after 4.0; next 7
            history a 6 -> next 7
            history a 7 -> next 7
            history a 9 -> next 9
            history x 1 -> next 7
            history b..d 1 -> PUT 3.0 b=1(3,3,1); PUT 6.0 c=1(6,6,1); next 7
            history b,a 1 -> PUT 2.0 a=1(2,2,1); PUT 3.0 b=1(3,3,1); PUT 4.0 a=2(2,4,2) after 2.0; DELETE 5.0 a=""(0,5,0) after 4.0; next 7
            compact 4 -> ok
            history .. 3 -> error: required revision has been compacted
            history .. 4 -> PUT 4.0 a=2(2,4,2) after 2.0; DELETE 5.0 a=""(0,5,0) after 4.0; PUT 6.0 c=1(6,6,1); next 7
            history a 5 -> DELETE 5.0 a=""(0,5,0) after 4.0; next 7
        "#]],
    );
}

// rule: WATCH-23, WATCH-26, WATCH-30
#[test]
fn a_revision_is_given_whole_and_in_order() {
    check(
        "lease 7
         txn : put b 1 lease=7 ; put a 1 lease=7 ; put c 1
         txn : del b ; put b 2 lease=7 ; put c 2
         history .. 1
         history b..d 1
         revoke 7
         history .. 4",
        expect![[r#"
            lease 7 -> ok
            txn : put b 1 lease=7 ; put a 1 lease=7 ; put c 1 -> rev 2 then (rev 2; rev 2; rev 2)
            txn : del b ; put b 2 lease=7 ; put c 2 -> rev 3 then (rev 3 deleted 1; rev 3; rev 3)
            history .. 1 -> PUT 2.0 b=1(2,2,1,l7); PUT 2.1 a=1(2,2,1,l7); PUT 2.2 c=1(2,2,1); DELETE 3.0 b=""(0,3,0) after 2.0; PUT 3.1 b=2(3,3,1,l7); PUT 3.2 c=2(2,3,2) after 2.2; next 4
            history b..d 1 -> PUT 2.0 b=1(2,2,1,l7); PUT 2.2 c=1(2,2,1); DELETE 3.0 b=""(0,3,0) after 2.0; PUT 3.1 b=2(3,3,1,l7); PUT 3.2 c=2(2,3,2) after 2.2; next 4
            revoke 7 -> rev 4 deleted 2
            history .. 4 -> DELETE 4.0 a=""(0,4,0) after 2.1; DELETE 4.1 b=""(0,4,0) after 3.1; next 5
        "#]],
    );
}

// rule: WATCH-24
#[test]
fn a_budget_ends_after_whole_revisions() {
    let mut world = World::new();
    run(&mut world, "put a 1\nput b 1\ntxn : put a 2 ; put b 2\nput a 3");
    let all = [KeyRange::all()];
    let reader = world.reader();
    let steps = |budget: HistoryBudget, from: i64| {
        let done = reader.history(&all, from, 100, budget).expect("readable");
        (done.revisions.iter().map(|revision| revision.main).collect::<Vec<_>>(), done.next)
    };
    let wide = HistoryBudget { entries: 100, revisions: 100, bytes: 1 << 20 };
    assert_eq!(steps(wide, 1), (vec![2, 3, 4, 5], 6));
    assert_eq!(steps(HistoryBudget { entries: 3, ..wide }, 2), (vec![2, 3, 4], 5));
    assert_eq!(steps(HistoryBudget { revisions: 2, ..wide }, 2), (vec![2, 3], 4));
    assert_eq!(steps(HistoryBudget { bytes: 1, ..wide }, 3), (vec![3], 4));
    let done = reader.history(&all, 2, 3, wide).expect("readable");
    assert_eq!((done.revisions.len(), done.next), (2, 4));
    let done = reader.history(&all, 9, 20, wide).expect("nothing is there yet");
    assert_eq!((done.revisions.len(), done.next), (0, 9));
}

// rule: WATCH-29
#[test]
fn the_pair_before_a_revision_is_there_until_it_is_compacted() {
    let mut world = World::new();
    run(&mut world, "put a 1\nput a 2\ndel a\nput a 3");
    let reader = world.reader();
    let at = |revision| match reader.get_at(b"a", revision) {
        Ok(kv) => kv.map_or("none".into(), |kv| show_kv(&kv)),
        Err(error) => error.to_string(),
    };
    assert_eq!([1, 2, 3, 4, 5].map(at).join(" "), "none a=1(2,2,1) a=2(2,3,2) none a=3(5,5,1)");
    run(&mut world, "compact 3");
    assert_eq!(at(2), "required revision has been compacted");
    assert_eq!(at(3), "a=2(2,3,2)");
}

/// Returns the pairs that the events of a script replaced.
fn replaced(world: &World, from: i64) -> String {
    let budget = HistoryBudget { entries: 100, revisions: 100, bytes: 1 << 20 };
    let reader = world.reader();
    let done = reader.history(&[KeyRange::all()], from, 100, budget).expect("readable");
    let events = done.revisions.iter().flat_map(|r| r.events.iter().map(|event| (r.main, event)));
    let shown = events.map(|(main, event)| {
        let pair = reader.pair_before(main, event).expect("readable");
        format!("{main}.{} {}", event.sub, pair.map_or("-".into(), |kv| show_kv(&kv)))
    });
    shown.collect::<Vec<_>>().join("; ")
}

// rule: WATCH-29, TXN-24, TXN-26
#[test]
fn an_event_leads_to_the_pair_that_its_key_had_a_revision_before() {
    let mut world = World::new();
    let script = "put a 1
         put a 2
         txn : txn ( : put a 3 ) ; txn ( : del a )
         put a 4
         txn : del a.. ; put a 5
         txn : del a.. ; put a 6 ; del a..";
    run(&mut world, script);
    assert_eq!(
        replaced(&world, 2),
        "2.0 -; 3.0 a=1(2,2,1); 4.0 a=2(2,3,2); 4.1 a=2(2,3,2); 5.0 -; \
         6.0 a=4(5,5,1); 6.1 -; 7.0 a=5(6,6,1); 7.1 -; 7.2 a=5(6,6,1)"
    );
    run(&mut world, "compact 7");
    assert_eq!(replaced(&world, 7), "7.2 -", "revision 6 is compacted");
}

// rule: PUT-5, WATCH-26
#[test]
fn events_of_a_batch_are_those_of_its_history() {
    let mut world = World::new();
    world.leases.insert(7);
    let (_, events) = world.apply(|batch, leases| {
        let put = |key: &'static str, value: Option<&'static str>, lease| PutOp {
            key: key.into(),
            value: value.map(Into::into),
            lease,
            prev_kv: false,
        };
        batch.put(&put("a", Some("1"), Some(7)), leases)?;
        batch.put(&put("a", None, None), leases)?;
        assert!(matches!(batch.put(&put("b", None, None), leases), Err(OpError::KeyNotFound)));
        batch.delete_range(&DeleteOp { keys: KeyRange::all(), prev_kv: false })?;
        batch.delete_range(&DeleteOp { keys: KeyRange::all(), prev_kv: false })?;
        batch.put(&put("a", Some("2"), Some(0)), leases)
    });
    assert_eq!(events.iter().map(|revision| revision.main).collect::<Vec<_>>(), [2, 3, 4, 5]);
    let budget = HistoryBudget { entries: 100, revisions: 100, bytes: 1 << 20 };
    let history = world.reader().history(&[KeyRange::all()], 1, 100, budget).expect("readable");
    assert_eq!(history.revisions, events);
}

fn single_key(n: u64) -> KeyRange {
    KeyRange { key: format!("k{n}").into(), end: RangeEnd::Single }
}

/// Returns the events of all calls that it takes to reach `to`, each with its revision.
fn events(
    world: &World,
    ranges: &[KeyRange],
    mut from: i64,
    to: i64,
    revisions: usize,
) -> Vec<(i64, cairn_mvcc::Event)> {
    let budget = HistoryBudget { entries: 100_000, revisions, bytes: 1 << 20 };
    let mut events = Vec::new();
    while from <= to {
        let done = world.reader().history(ranges, from, to, budget).expect("readable");
        for revision in &done.revisions {
            events.extend(revision.events.iter().map(|event| (revision.main, event.clone())));
        }
        from = done.next;
    }
    events
}

#[test]
fn single_keys_get_the_events_that_a_scan_of_all_keys_has() {
    for seed in 1..=10 {
        let mut rng = SplitMix::new(seed);
        let mut world = World::new();
        let mut oldest = 1;
        for step in 0..1_500 {
            let [a, b] = [rng.below(150), 150 + rng.below(10)];
            match rng.below(100) {
                0 => world.checkpoint(),
                1..4 => drop(world.purge_step(1 + rng.index(30), false)),
                4..20 => drop(run(&mut world, &format!("del k{a}"))),
                20..30 => drop(run(&mut world, &format!("txn : del k{a} ; put k{b} 1 ; put k{a} {step}"))),
                _ => drop(run(&mut world, &format!("put k{a} {step}"))),
            }
            let now = world.store().revision().expect("reads");
            if step % 400 == 399 {
                oldest += rng.below(100) as i64 + 1;
                run(&mut world, &format!("compact {oldest}"));
            }
            if step % 50 == 49 {
                let from =
                    if rng.one_in(2) { oldest } else { oldest + rng.below((now - oldest) as u64) as i64 };
                let to = now - rng.below(20) as i64;
                let keys = Vec::from_iter((0..=rng.below(6)).map(|_| single_key(rng.below(165))));
                let mut expected = events(&world, &[KeyRange::all()], from, to, 10_000);
                expected.retain(|(_, event)| keys.iter().any(|keys| keys.contains(&event.key)));
                let found = events(&world, &keys, from, to, 1 + rng.index(10));
                assert_eq!(found, expected, "seed {seed}, step {step}");
            }
        }
    }
}

#[test]
fn the_history_of_single_keys_costs_their_own_changes_alone() {
    let mut world = World::new();
    for n in (0..2_000).chain(0..2_000) {
        run(&mut world, &format!("put k{n} v"));
    }
    let keys = Vec::from_iter((1..=100).map(single_key));
    let before = world.reader().counts().looked;
    assert_eq!(events(&world, &keys, 1, 4_001, 10_000).len(), 200);
    let looked = world.reader().counts().looked - before;
    assert!((200..=700).contains(&looked), "{looked} lookups for 200 of 4,000 changes");
}

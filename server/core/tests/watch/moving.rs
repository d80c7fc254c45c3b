// SPDX-License-Identifier: Apache-2.0
//! Streams that move to the hub of another member, for which a restarted hub stands.

use crate::watch::script::check;
use expect_test::expect;

#[test]
fn synced_lagging_and_future_watchers_get_each_event_once_across_a_move() {
    check(
        "put a 1
         create s a prev
         create s a start=2 filter=1
         create s a start=5 id=9
         put a 2
         detach s
         put a 3
         read s
         restart
         attach s
         catchup
         del a
         read s",
        expect![[r#"
            s: #0 @2 created
            s: #1 @2 created
            s: #9 @2 created
            s: #0 @3 a=2@3(was 1@2)
            s: #1 @4 a=1@2 a=2@3 a=3@4
            s: #0 @4 a=3@4(was 2@3)
            s: #9 @5 -a@5
            s: #0 @5 -a@5(was 3@4)
        "#]],
    );
}

#[test]
fn a_quiet_watcher_moves_although_its_start_is_compacted_and_reports_progress() {
    check(
        "create s a start=1
         catchup
         puts b 5
         compact 6
         detach s
         restart
         attach s
         catchup
         progress s
         read s",
        expect![[r#"
            s: #-1 @6
        "#]],
    );
}

#[test]
fn a_move_frees_no_id_and_revives_no_compacted_watcher() {
    check(
        "puts a 3
         compact 4
         create s a start=2 id=7
         create s b
         cancel s 0
         catchup
         detach s
         restart
         attach s
         create s b
         create s b id=7
         put a 4
         catchup
         read s",
        expect![[r#"
            s: #1 @4 created
            s: #-1 @4 created canceled "mvcc: duplicate watch ID provided on the WatchStream"
        "#]],
    );
}

#[test]
fn a_watcher_whose_user_has_lost_the_right_gets_no_event_from_the_new_hub() {
    check(
        "as ann create s a
         as bob create s a
         detach s
         put a secret
         restart
         attach s bob
         catchup
         read s",
        expect![[r#"
            s: #1 @2 canceled "no right"
            s: #0 @2 a=secret@2
        "#]],
    );
}

// SPDX-License-Identifier: Apache-2.0
//! Tests `--force-new-cluster`: the last member of a cluster continues without the lost ones.
//!
//! Holds     acknowledged data is still there, and ids stay the same. If a lost member comes back, it learns that it
//!           was removed.
//! Never     sleeps: it waits for the expected event.

use crate::{
    members::{MemberUrls, Members, run},
    membership::add,
    support::{run_to_end, start_daemon},
};
use cairn_proto::etcdserverpb as pb;
use cairn_tests::request::put;

async fn count(urls: &MemberUrls) -> i64 {
    let all =
        pb::RangeRequest { key: "k".into(), range_end: "l".into(), count_only: true, ..Default::default() };
    urls.kv().await.range(all).await.expect("read").into_inner().count
}

/// Returns the ids of the cluster and of the member.
async fn ids(urls: &MemberUrls) -> (u64, u64) {
    let status = urls.maintenance().await.status(pb::StatusRequest {}).await.expect("a status");
    let header = status.into_inner().header.expect("a header");
    (header.cluster_id, header.member_id)
}

const FORCED: &[&str] = &["--force-new-cluster"];

// rule: FN-1, FN-3, FN-4, FN-5, ID-3, ID-6
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_member_whose_cluster_is_gone_goes_on_with_all_data_and_others_are_added_anew() {
    run(async {
        let mut members = Members::start(3, &[]).await;
        // A learner that never started is removed too.
        let learner = MemberUrls::new("learner");
        add(&members.urls(0), &learner, true).await;
        for i in 0..30 {
            members.urls(i % 3).kv().await.put(put(format!("k{i:02}"), "v")).await.expect("written");
        }
        let left = members.urls(1);
        let before = ids(&left).await;
        let lost: Vec<u64> = [members.id(0).await, members.id(2).await].into();
        (0..3).for_each(|i| members.kill(i));

        let forced = members.spawn(1, FORCED);
        forced.begun().await;
        let said =
            forced.lines().iter().find(|line| line["msg"] == "forcing restart member").expect("it says so");
        assert_eq!(said["local-member-id"], format!("{:x}", before.1));
        assert_eq!(ids(&left).await, before);
        assert_eq!(count(&left).await, 30, "what was acknowledged last, too");
        let list = members.list(1).await;
        assert_eq!(
            list.iter().map(|member| (member.id, &member.name[..])).collect::<Vec<_>>(),
            [(before.1, "m1")]
        );
        left.kv().await.put(put("k30", "v")).await.expect("it is its own quorum");

        // The flag is still set at the next start.
        members.kill(1);
        let again = members.spawn(1, FORCED);
        again.begun().await;
        assert!(!again.has_logged("forcing restart member"), "{:#?}", again.lines());
        assert_eq!((ids(&left).await, count(&left).await), (before, 31));

        for name in ["m3", "m4"] {
            let urls = MemberUrls::new(name);
            let added = add(&left, &urls, false).await.member.expect("the new one").id;
            assert!(!lost.contains(&added) && added != before.1);
            let new = members.join(urls, &[]);
            members.restart(new).await;
        }
        let leader = members.leader().await;
        members.urls(leader).kv().await.put(put("k31", "v")).await.expect("three are one store");
        assert_eq!(members.hashes().await.len(), 1, "they have what the first has");
        assert_eq!(members.list(1).await.len(), 3);

        // A lost member comes back, and learns that it was removed.
        let back = members.spawn(0, &[]);
        assert_eq!(back.ended().await.code(), Some(0));
        assert!(back.has_logged("data-dir used by this member must be removed"), "{:#?}", back.lines());
    });
}

// rule: FN-1
#[test]
fn without_the_data_of_a_member_nothing_is_forced_and_nothing_is_begun() {
    let dir = tempfile::tempdir().expect("a directory");
    let flags = [
        "--force-new-cluster",
        "--data-dir=data",
        "--listen-client-urls=http://127.0.0.1:0",
        "--advertise-client-urls=http://127.0.0.1:1",
        "--listen-peer-urls=http://127.0.0.1:0",
    ];
    let (code, _, err) = run_to_end(&flags, dir.path());
    assert_eq!(code, Some(1), "{err}");
    assert!(
        err.contains("--force-new-cluster needs the data of a member, and there is none in data"),
        "{err}"
    );
    assert!(!dir.path().join("data").exists());

    // A single member with data stays as it was.
    run(async {
        let mut alone = start_daemon(&[]).await;
        alone.stop().await;
        alone.begin_with(FORCED);
        alone.begun().await;
        assert!(!alone.has_logged("forcing restart member"), "{:#?}", alone.lines());
    });
}

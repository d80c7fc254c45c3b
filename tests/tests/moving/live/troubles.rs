// SPDX-License-Identifier: Apache-2.0
//! A live migration ends with status 0 only if Cairn lacks nothing, and otherwise says how things stand.

use cairn_proto::etcdserverpb::{self as pb, AlarmType, alarm_request::AlarmAction};
use cairn_tests::server::{Program, Server};
use cairn_tests::tools;
use rustix::process::Signal;

use super::control::{Gate, Job};
use super::sides;
use crate::moving::support::{
    Content, Running, cairnctl, etcdctl, etcds, protect, put, refused, revision, until, write,
};

/// The end of a request for the fence: the top of its member id as a varint, and the kind CORRUPT.
const FENCE_REQUEST: &[u8] = &[0xce, 0xfe, 0x01, 0x18, 0x02];
const AGAIN: &str = "run the same command again";

/// Returns the end of the step that opens Cairn at a revision below 128.
fn open_request(revision: u8) -> [u8; 4] {
    [0x10, revision, 0x52, 0x00]
}

/// Starts a source with ten keys at revision 2, and an empty Cairn.
async fn start(source: Program) -> (Server, [Server; 1]) {
    let (old, new) = tokio::join!(Server::start(source), Server::start(Program::cairn()));
    write(&old.client().await, 0..10, 10, 0).await;
    (old, [new])
}

async fn takes_writes(server: &Server) -> bool {
    server.client().await.kv.put(put("probe".into(), 1, 0)).await.is_ok()
}

async fn set_alarm(server: &Server, action: AlarmAction, alarm: AlarmType) {
    let request = pb::AlarmRequest { action: action as i32, member_id: 0, alarm: alarm as i32 };
    server.client().await.maintenance.alarm(request).await.expect("an answer");
}

#[tokio::test]
async fn a_cut_over_fences_every_member_by_default_and_verify_accepts_that_fence() {
    let Some(etcd) = tools::etcd() else { return };
    for program in etcds(&etcd).into_iter().chain([Program::cairn()]) {
        let mut old: Vec<Server> = (0..3).map(|_| Server::idle(program.clone())).collect();
        let ((), new) = tokio::join!(Server::found_cluster(&mut old), Server::start(Program::cairn()));
        etcdctl(&old[0], "put a 1");
        let sides = sides(&old[0], std::slice::from_ref(&new));
        assert!(
            cairnctl(&format!("migrate live {sides} --cut-over")).contains("3 of 3 members refuse writes")
        );
        for member in &old {
            assert!(!takes_writes(member).await);
        }
        assert!(cairnctl(&format!("migrate verify {sides}")).contains("the fence of a cut-over"));
        assert!(takes_writes(&new).await);
    }
}

#[tokio::test]
async fn an_interrupt_lifts_the_fence_unless_cairn_may_be_open() {
    let Some(etcd) = tools::etcd() else { return };
    let (old, new) = start(Program::etcd(&etcd)).await;
    for (signal, status) in [(Signal::INT, 130), (Signal::TERM, 143)] {
        let gate = Gate::before(&old, FENCE_REQUEST);
        let job = Job::start(&format!("migrate live --from={} --to={} --cut-over", gate.url, new[0].url()));
        gate.holds_the_request();
        job.signal(signal);
        drop(gate);
        job.ends(status, &format!("Cairn is closed, and the fence is lifted: {AGAIN}")).await;
        assert!(takes_writes(&old).await && !takes_writes(&new[0]).await);
    }

    // A refusal to open leaves no doubt.
    let gate = Gate::before(&new[0], &open_request(4));
    let job = Job::start(&format!("migrate live --from={} --to={} --cut-over", old.url(), gate.url));
    gate.holds_the_request();
    set_alarm(&new[0], AlarmAction::Activate, AlarmType::Corrupt).await;
    drop(gate);
    job.ends(1, "Cairn is closed, and the fence is lifted").await;
    set_alarm(&new[0], AlarmAction::Deactivate, AlarmType::Corrupt).await;

    let gate = Gate::before(&new[0], &open_request(4));
    let job = Job::start(&format!("migrate live --from={} --to={} --cut-over", old.url(), gate.url));
    gate.holds_the_request();
    job.signal(Signal::INT);
    job.ends(130, &format!("Cairn may be open, and the source is fenced: {AGAIN}")).await;
    drop(gate);
    assert!(!takes_writes(&old).await);
    cairnctl(&format!("migrate live {} --cut-over", sides(&old, &new)));
    Content::of(&old).is_served_by(&new[0]);
}

#[tokio::test]
async fn a_failed_cut_over_lifts_the_fence_of_a_killed_run_but_no_other_alarm() {
    let Some(etcd) = tools::etcd() else { return };
    let (old, new) = start(Program::etcd(&etcd)).await;
    let gate = Gate::before(&old, FENCE_REQUEST);
    let job = Job::start(&format!("migrate live --from={} --to={} --cut-over", gate.url, new[0].url()));
    gate.holds_the_request();
    job.signal(Signal::STOP);
    drop(gate);
    until("the fence stands", async || !takes_writes(&old).await).await;
    drop(job);
    set_alarm(&old, AlarmAction::Activate, AlarmType::Corrupt).await;

    let failing = format!("migrate live {} --work-dir=/dev/null/none", sides(&old, &new));
    refused(&failing, 6, "Cairn is closed, and the source is fenced");
    assert_eq!(etcdctl(&old, "alarm list").lines().count(), 2, "a mere follower lifts nothing");
    refused(&format!("{failing} --cut-over"), 6, "`etcdctl alarm disarm` lifts a fence");
    set_alarm(&old, AlarmAction::Deactivate, AlarmType::Corrupt).await;
    assert!(takes_writes(&old).await);
}

#[tokio::test]
async fn a_fence_that_is_listed_but_not_enforced_is_raised_again() {
    let Some(etcd) = tools::etcd() else { return };
    let (old, new) = start(Program::etcd(&etcd)).await;
    let gate = Gate::before(&old, FENCE_REQUEST);
    let job = Job::start(&format!("migrate live --from={} --to={} --cut-over", gate.url, new[0].url()));
    gate.holds_the_request();
    job.signal(Signal::STOP);
    drop(gate);
    until("the fence stands", async || !takes_writes(&old).await).await;
    set_alarm(&old, AlarmAction::Activate, AlarmType::Nospace).await;
    set_alarm(&old, AlarmAction::Deactivate, AlarmType::Nospace).await;
    assert!(takes_writes(&old).await, "etcd 3.5.1 forgets CORRUPT when NOSPACE ends");
    job.signal(Signal::CONT);
    assert!(job.ends(0, "the source stays fenced").await.contains("the fence does not hold"));
    assert!(!takes_writes(&old).await);
    Content::of(&old).is_served_by(&new[0]);
}

#[tokio::test]
async fn a_change_that_reaches_the_source_during_the_opening_is_reported() {
    let Some(etcd) = tools::etcd() else { return };
    let cases = [
        ("--writers-stopped", "put late 1", "took writes after revision 2"),
        ("--writers-stopped", "lease grant 600", "granted a lease"),
        ("--fence", "role add late", "users or roles changed"),
    ];
    for (program, (flag, change, words)) in etcds(&etcd).iter().flat_map(|one| cases.map(|case| (one, case)))
    {
        let (old, new) = start(program.clone()).await;
        let gate = Gate::before(&new[0], &open_request(2));
        let job =
            Job::start(&format!("migrate live --from={} --to={} --cut-over {flag}", old.url(), gate.url));
        gate.holds_the_request();
        etcdctl(&old, change);
        drop(gate);
        assert!(job.ends(7, "run `cairnctl migrate verify`").await.contains(words));
    }
}

#[tokio::test]
async fn with_stopped_writers_a_write_keeps_cairn_closed_and_the_end_of_a_lease_does_not_count() {
    let Some(etcd) = tools::etcd() else { return };
    let (old, new) = start(Program::etcd(&etcd)).await;
    let mut source = old.client().await;
    source.lease.lease_grant(pb::LeaseGrantRequest { id: 1, ttl: 600 }).await.expect("a lease");
    write(&source, 0..3, 10, 1).await;
    let live = format!("migrate live {} --cut-over --writers-stopped", sides(&old, &new));
    let job = Job::start(&format!("{live} --quiet-for=1h"));
    job.says("ready").await;
    assert!(takes_writes(&old).await);
    assert!(
        job.ends(1, "Cairn is closed, and the source is not fenced")
            .await
            .contains("a client wrote revision 4")
    );
    assert!(!takes_writes(&new[0]).await);

    let gate = Gate::before(&new[0], &open_request(4));
    let job = Job::start(&live.replace(&new[0].url(), &gate.url));
    gate.holds_the_request();
    etcdctl(&old, "lease revoke 1");
    drop(gate);
    job.ends(0, "stop the source now").await;
    assert!(cairnctl(&live).contains("the hashes are equal at revision 4"));
    assert_eq!(etcdctl(&old, "alarm list").trim(), "");
}

#[tokio::test]
async fn a_repeated_cut_over_compares_again() {
    let Some(etcd) = tools::etcd() else { return };
    for program in etcds(&etcd) {
        let (old, new) = start(program).await;
        let live = format!("migrate live {}", sides(&old, &new));
        let cut_over = format!("{live} --cut-over");
        cairnctl(&format!("{cut_over} --writers-stopped --quiet-for=0"));
        etcdctl(&new[0], "put own 1");
        assert!(cairnctl(&cut_over).contains("the hashes are equal at revision 2"));
        assert!(!takes_writes(&old).await, "the repeated run has fenced the source");

        etcdctl(&old, "alarm disarm");
        etcdctl(&old, "put late 1");
        refused(&cut_over, 7, "differ at revision 3: Cairn lacks writes");
        assert!(takes_writes(&old).await, "a source that is in use again is not fenced");
        refused(&live, 7, "writes up to revision 4 that Cairn lacks");
        for line in ["put own 2", "put own 3", "compaction 5"] {
            etcdctl(&new[0], line);
        }
        refused(&cut_over, 7, "2 keys of the source are missing or newer in Cairn");
    }
}

#[tokio::test]
async fn a_repeated_cut_over_succeeds_after_cairn_has_compacted_and_notices_new_users() {
    let Some(etcd) = tools::etcd() else { return };
    for program in etcds(&etcd) {
        let (old, new) = start(program).await;
        let cut_over = format!("migrate live {} --cut-over", sides(&old, &new));
        cairnctl(&cut_over);
        for line in ["del k0000001", "put k0000002 new", "compaction 4"] {
            etcdctl(&new[0], line);
        }
        assert!(cairnctl(&cut_over).contains("the keys that Cairn has not changed since are equal"));
        etcdctl(&old, "role add late");
        refused(&cut_over, 7, "users or roles changed at the source");
        etcdctl(&new[0], "role add other");
        refused(&cut_over, 7, "users or roles changed at the source");
    }
}

#[tokio::test]
async fn one_snapshot_is_enough_beside_compactions_and_its_half_is_no_backup() {
    let Some(etcd) = tools::etcd() else { return };
    for program in etcds(&etcd) {
        let (old, new) = start(program).await;
        let source = old.client().await;
        write(&source, 0..300, 5_000, 0).await;
        let gate = Gate::before(&new[0], b"k0000250");
        let dir = tempfile::tempdir().expect("a directory");
        let dir_name = dir.path().display();
        let target = format!("--endpoints={}", new[0].url());
        let job = Job::start(&format!(
            "migrate live --from={} --to={} --cut-over --work-dir={dir_name}",
            old.url(),
            gate.url
        ));
        gate.holds_the_request();
        assert!(revision(&new[0].client().await).await > 1, "Cairn has some keys");
        let (status, said) = crate::moving::support::run(
            &tools::cairnctl(),
            &format!("{target} snapshot save {dir_name}/half"),
        );
        assert!(status != 0 && said.contains("only a part of its source's data"), "{said}");
        refused(&format!("{target} migrate force-open"), 1, "only a part of the keys");
        let (status, said) =
            crate::moving::support::run(&tools::engine(), &format!("export {}", new[0].data_dir().display()));
        assert!(status == 2 && said.contains("only a part of its source's data"), "{said}");
        for keys in [0..50, 20..70, 290..310] {
            write(&source, keys, 100, 0).await;
            etcdctl(&old, "del k0000025");
            etcdctl(&old, &format!("compaction --physical {}", revision(&source).await));
        }
        assert_eq!(std::fs::read_dir(dir.path()).expect("ours").count(), 0, "work files have no names");
        drop(gate);
        assert_eq!(job.ends(0, "hashes are equal").await.matches("copying a snapshot").count(), 1);
        assert!(cairnctl(&format!("migrate verify {}", sides(&old, &new))).contains("by HashKV"));
    }
}

#[tokio::test]
async fn an_empty_source_that_was_compacted_is_cut_over() {
    let Some(etcd) = tools::etcd() else { return };
    for program in etcds(&etcd) {
        let (old, new) = tokio::join!(Server::start(program), Server::start(Program::cairn()));
        etcdctl(&old, "compaction 1");
        let said = cairnctl(&format!(
            "migrate live {} --cut-over --compare-after --retry-for=0",
            sides(&old, std::slice::from_ref(&new))
        ));
        assert_eq!(said.matches("copying a snapshot").count(), 1);
    }
}

#[tokio::test]
async fn verify_compares_passwords_authentication_and_alarms() {
    let Some(etcd) = tools::etcd() else { return };
    for program in etcds(&etcd) {
        let (old, new) = start(program).await;
        protect(&old);
        let sides = sides(&old, &new) + " --from-user=root:secret";
        let verify = format!("migrate verify {sides}");
        Running::start(&format!("migrate live {sides}")).says("following");
        assert!(cairnctl(&verify).contains("no difference in passwords, authentication, alarms"));
        cairnctl(&format!("migrate live {sides} --cut-over"));
        assert!(cairnctl(&format!("{verify} --skip-passwords")).contains("not compared: passwords"));
        assert!(cairnctl(&format!("{verify} --work-dir=/dev/null/none")).contains("not compared: passwords"));

        for line in ["user delete ann", "user add ann:second", "user grant-role ann reader", "auth disable"] {
            etcdctl(&new[0], line);
        }
        set_alarm(&new[0], AlarmAction::Activate, AlarmType::Corrupt).await;
        for words in
            ["\"ann\": the passwords differ", "authentication: on", "alarm CORRUPT: only at the target"]
        {
            refused(&verify, 7, words);
        }
    }
}

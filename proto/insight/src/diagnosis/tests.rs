// SPDX-License-Identifier: Apache-2.0
//! Tests the findings that are easy to confuse. `tests/tests/insight` makes the causes real.

use super::*;
use crate::*;
use cairn_common::alarms::revert_alarm_id;

fn healthy_member(name: &str) -> MemberFacts {
    MemberFacts {
        id: name.into(),
        name: name.into(),
        leader_id: "a".into(),
        time_ms: 1,
        store: Some(store(10, 10)),
        disk: Some(DiskFacts { free_bytes: 500, total_bytes: 1000, ..DiskFacts::default() }),
        ..MemberFacts::default()
    }
}

/// Returns the ids of the findings about three healthy members, after a change.
fn ids(change: impl FnOnce(&mut ClusterFacts)) -> Vec<&'static str> {
    let mut facts =
        ClusterFacts { members: ["a", "b", "c"].map(healthy_member).into(), ..ClusterFacts::default() };
    change(&mut facts);
    facts.derive_from_members();
    Diagnosis::of(&facts).findings.iter().map(|finding| finding.id).collect()
}

fn store(live_bytes: u64, history_bytes: u64) -> StoreFacts {
    let (used_bytes, live_bytes, history_bytes) =
        (live_bytes + history_bytes, Some(live_bytes), Some(history_bytes));
    StoreFacts { keys: 1, used_bytes, quota_bytes: 100, live_bytes, history_bytes, saved_bytes: 0 }
}

fn load(requests_per_second: f64, in_flight: f64) -> Option<Load> {
    let row = LoadRow { name: "10.0.0.1".into(), requests_per_second, in_flight, ..LoadRow::default() };
    Some(Load { seconds: 10.0, total: Some(row.clone()), addresses: vec![row], ..Load::default() })
}

fn syncs(syncs: u64, slow_syncs: u64) -> Vec<Sample> {
    vec![Sample { seconds: 2.0, syncs, slow_syncs, ..Sample::default() }]
}

#[test]
fn a_missing_learner_costs_no_quorum() {
    let down = |members: &[usize], learner: Option<usize>| {
        ids(|facts| {
            members.iter().for_each(|at| facts.members[*at].set_presence(Presence::Down));
            learner.into_iter().for_each(|at| facts.members[at].set_role(Role::Learner));
        })
    };
    assert_eq!(down(&[], None), [""; 0]);
    assert_eq!(down(&[2], Some(2)), ["member-down"]);
    assert_eq!(down(&[1], Some(2)), ["no-quorum"]);
    assert_eq!(down(&[0], None), ["no-leader", "member-down"]);
}

#[test]
fn silent_members_are_no_lost_quorum_while_heartbeats_arrive() {
    for (health, finding) in [("healthy", "facts-lost"), ("disconnected", "no-quorum")] {
        let found = ids(|facts| {
            facts.reported_by = "c".into();
            facts.members[2].health = health.into();
            facts.members[..2].iter_mut().for_each(|member| member.set_presence(Presence::Silent));
        });
        assert_eq!(found, [finding]);
    }
}

#[test]
fn a_cluster_is_not_healthy_while_a_member_that_follows_the_leader_serves_no_clients() {
    assert_eq!(ids(|facts| facts.members[2].is_starting = true), ["member-starting"]);
    let without_leader = |facts: &mut ClusterFacts| {
        facts.members[2].is_starting = true;
        facts.members[2].leader_id.clear();
    };
    assert_eq!(ids(without_leader), ["member-lags"]);
}

#[test]
fn the_alarm_nospace_is_blamed_on_what_has_raised_it() {
    let alarmed = |store: StoreFacts, wanted_bytes| {
        ids(|facts| {
            facts.alarms.push(Alarm { kind: "NOSPACE".into(), member_id: "a".into() });
            facts.members[0].store = Some(store);
            facts.members[1].disk.as_mut().expect("it has one").wanted_bytes = wanted_bytes;
        })
    };
    assert_eq!(alarmed(store(10, 90), 0), ["quota-history"]);
    assert_eq!(alarmed(store(90, 10), 0), ["quota-live"]);
    assert_eq!(alarmed(store(10, 10), 0), ["nospace-alarm"]);
    assert_eq!(alarmed(store(10, 10), 1), ["disk-full"]);
}

#[test]
fn a_disk_that_refuses_writes_beside_free_bytes_points_to_its_inodes() {
    let advice = |wanted_bytes| {
        let disk = DiskFacts { free_bytes: 100, total_bytes: 200, wanted_bytes, ..DiskFacts::default() };
        let finding = super::storage::disk_space(&MemberFacts { disk: Some(disk), ..MemberFacts::default() });
        format!("{finding:?}").contains("df -i")
    };
    assert_eq!([100, 101].map(advice), [true, false]);
}

#[test]
fn a_majority_with_the_alarm_corrupt_is_not_told_to_replace_its_members() {
    let names_recover = |alarmed: &[&str]| {
        let members = ["a", "b", "c"].map(|id| MemberFacts { id: id.into(), ..MemberFacts::default() });
        let alarms = alarmed.iter().map(|id| Alarm { kind: "CORRUPT".into(), member_id: (*id).into() });
        let facts =
            ClusterFacts { members: members.into(), alarms: alarms.collect(), ..ClusterFacts::default() };
        format!("{:?}", Vec::from_iter(super::storage::corruption(&facts))).contains("cairnctl recover")
    };
    assert_eq!([&["a"][..], &["a", "b"]].map(names_recover), [false, true]);
}

#[test]
fn the_fence_of_a_migration_is_no_damage() {
    let alarmed =
        |id: &str| ids(|facts| facts.alarms.push(Alarm { kind: "CORRUPT".into(), member_id: id.into() }));
    assert_eq!(["a", "0", "fe9ced0012345678"].map(alarmed), [["corrupt"], ["corrupt"], ["fenced"]]);
}

/// Returns the findings of the intact member `c`, whose last write was in the second 20.
fn findings_after_revert(marks: &[(i64, i64)]) -> Vec<Finding> {
    let time_marks = |marks: &[(i64, i64)]| {
        Vec::from_iter(marks.iter().map(|&(second, revision)| TimeMark { second, revision, is_exact: true }))
    };
    let reverted = |name| MemberFacts {
        revision: 9,
        revert_alarm_ids: vec![format!("{:x}", revert_alarm_id(0xc))],
        time_marks: time_marks(marks),
        ..healthy_member(name)
    };
    let intact = MemberFacts {
        revision: 30,
        time_marks: time_marks(&[(20, 25)]),
        health: "entries-missing".into(),
        is_starting: true,
        ..healthy_member("c")
    };
    let mut facts =
        ClusterFacts { members: vec![reverted("a"), reverted("b"), intact], ..ClusterFacts::default() };
    facts.derive_from_members();
    Diagnosis::of(&facts).findings
}

#[test]
fn a_stop_for_reverted_disks_names_the_intact_member_and_the_later_writes_of_the_others() {
    for (marks, written) in [
        (&[(10, 1), (40, 5), (41, 8)][..], "written 4 revisions: 6 to 9"),
        (&[(10, 1), (40, 9)], "written nothing"),
        (&[(41, 8)], "written at least 1 revision: 9 to 9"),
    ] {
        let findings = findings_after_revert(marks);
        let [finding] = &findings[..] else { panic!("{findings:?}") };
        assert!(finding.cause.starts_with("only c is intact"), "{finding:?}");
        assert!(finding.measurements[2].ends_with(written), "{finding:?}");
        assert!(finding.next_step.contains("`cairnctl member remove c`"), "{finding:?}");
    }
    let member_id = format!("{:x}", revert_alarm_id(0xd));
    assert_eq!(
        ids(|facts| facts.alarms.push(Alarm { kind: "CORRUPT".into(), member_id })),
        ["disks-reverted"]
    );
}

#[test]
fn the_only_client_is_no_flood_and_neither_is_one_that_waits_for_a_slow_disk() {
    assert_eq!(ids(|facts| facts.members[0].load = load(5000.0, 10.0)), [""; 0]);
    assert_eq!(ids(|facts| facts.members[0].load = load(5000.0, 500.0)), ["flooding-client"]);
    let slow = |facts: &mut ClusterFacts| {
        (facts.members[0].load, facts.members[0].history) = (load(5000.0, 500.0), syncs(10, 9));
    };
    assert_eq!(ids(slow), ["slow-disk"]);
}

#[test]
fn each_lasting_state_of_poor_health_has_a_finding() {
    let found = |health: &str| ids(|facts| facts.members[0].health = health.into());
    assert_eq!(found("disk-hung"), ["disk-hangs"]);
    assert_eq!(["apply-stalled", "entries-missing", "catching-up"].map(found), [["member-lags"]; 3]);
}

#[test]
fn a_few_slow_syncs_raise_nothing() {
    assert_eq!(ids(|facts| facts.members[0].history = syncs(4, 4)), [""; 0]);
    assert_eq!(ids(|facts| facts.members[0].history = syncs(100, 20)), [""; 0]);
}

#[test]
fn the_clock_that_differs_from_most_is_blamed_even_if_its_member_tells_the_facts() {
    let causes = |offsets_ms: &[i64], client_clock_offset_ms| {
        let member = |(name, &clock_offset_ms): (&str, &i64)| MemberFacts {
            name: name.into(),
            time_ms: 1,
            clock_offset_ms,
            ..MemberFacts::default()
        };
        let members = ["a", "b", "c"].into_iter().zip(offsets_ms).map(member).collect();
        let facts = ClusterFacts { members, client_clock_offset_ms, ..ClusterFacts::default() };
        Vec::from_iter(members::wrong_clocks(&facts).into_iter().map(|finding| finding.cause))
    };
    let (hour_ms, a_is_ahead) = (3_600_000, ["the clock of a is 60 min ahead of the cluster's."]);
    assert_eq!(causes(&[0, -hour_ms, -hour_ms], None), a_is_ahead);
    assert_eq!(causes(&[0, -hour_ms], Some(-hour_ms)), a_is_ahead);
    assert_eq!(causes(&[0], Some(-hour_ms)), ["the clock of this machine is 60 min behind that of a."]);
    assert_eq!(causes(&[0, 900, -900], Some(2000)), [""; 0]);
}

#[test]
fn a_link_counts_as_cut_only_between_members_that_have_run_for_a_while() {
    let cut = |periods: usize| {
        ids(|facts| {
            for member in &mut facts.members {
                member.history = vec![Sample { seconds: 2.0, ..Sample::default() }; periods];
            }
            facts.members[1].unconnected_ids = vec!["c".into()];
        })
    };
    assert_eq!(cut(3), ["link-cut"]);
    assert_eq!(cut(2), [""; 0]);
}

#[test]
fn a_member_that_lags_differs_in_no_setting_and_one_that_has_skipped_a_change_is_named() {
    let with_old_quota = |version: u64, applied_index: u64| {
        ids(|facts| {
            for member in &mut facts.members {
                member.settings.insert("quota-backend-bytes".into(), "8".into());
                member.registry_version = Some(2);
                member.registry_index = 10;
                member.applied_index = 10;
            }
            facts.members[2].settings.insert("quota-backend-bytes".into(), "2".into());
            facts.members[2].registry_version = Some(version);
            facts.members[2].applied_index = applied_index;
        })
    };
    assert_eq!(with_old_quota(2, 10), ["settings-differ"]);
    assert_eq!(with_old_quota(1, 9), [""; 0]);
    assert_eq!(with_old_quota(1, 10), ["changes-skipped"]);
}

#[test]
fn only_a_certificate_that_does_not_renew_itself_needs_an_operator() {
    let ending = |renews_certificates: bool, renewal_error: &str| {
        ids(|facts| {
            let member = &mut facts.members[0];
            member.certificates.push(CertificateEnd { days_left: 3, ..CertificateEnd::default() });
            member.renews_certificates = renews_certificates;
            member.renewal_error = renewal_error.into();
        })
    };
    assert_eq!(ending(false, ""), ["certificate-ends"]);
    assert_eq!(ending(true, ""), [""; 0]);
    assert_eq!(ending(true, "no space"), ["renewal-fails"]);
}

#[test]
fn a_live_backup_does_not_hide_a_dead_one_with_another_target() {
    let with_reports = |reports: [(&str, i64); 2]| {
        ids(|facts| {
            for (member, (target, point_ms)) in facts.members.iter_mut().zip(reports) {
                let target = target.to_owned();
                let backup =
                    BackupFacts { target, point_ms, reported_ms: point_ms, ..BackupFacts::default() };
                member.time_ms = 100_000;
                member.backups = vec![backup.clone()];
                member.backup = Some(backup);
            }
        })
    };
    assert_eq!(with_reports([("local", 99_000), ("s3://b", 1_000)]), ["backup-behind"]);
    assert_eq!(with_reports([("s3://b", 99_000), ("s3://b", 1_000)]), [""; 0]);
}

#[test]
fn a_target_that_no_member_has_heard_since_its_start_is_behind() {
    let with_live = |targets: &[&str]| {
        ids(|facts| {
            let unheard = BackupFacts {
                target: "s3://b".into(),
                is_unheard: true,
                is_remembered: true,
                ..Default::default()
            };
            for member in &mut facts.members {
                member.time_ms = 100_000;
                member.backups = vec![unheard.clone()];
            }
            for target in targets {
                let target = (*target).to_owned();
                let live =
                    BackupFacts { target, point_ms: 99_000, reported_ms: 99_000, ..Default::default() };
                facts.members[0].backups.push(live);
            }
        })
    };
    assert_eq!(with_live(&["local"]), ["backup-behind"]);
    assert_eq!(with_live(&["local", "s3://b"]), [""; 0]);
}

#[test]
fn an_audit_log_that_cannot_be_opened_is_a_finding() {
    assert_eq!(ids(|facts| facts.members[0].audit_error = "Is a directory".into()), ["audit-closed"]);
}

#[test]
fn a_cluster_of_init_needs_a_backup_after_its_first_day_unless_that_is_waived() {
    let without_backup = |uptime_s: u64, waives_backup: bool| {
        ids(|facts| {
            facts.authority = Some(AuthorityFacts::default());
            facts.members[0].uptime_s = uptime_s;
            facts.waives_backup = waives_backup;
        })
    };
    assert_eq!(without_backup(3600, false), [""; 0]);
    assert_eq!(without_backup(90_000, false), ["no-backup"]);
    assert_eq!(without_backup(90_000, true), [""; 0]);
}

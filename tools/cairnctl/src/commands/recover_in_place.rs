// SPDX-License-Identifier: Apache-2.0
//! `recover --in-place`: lets the survivor of a `--members-file` cluster continue in its own data directory.
//!
//! A pod cannot be stopped while a command works on its volume. So the running member asks the others for their state,
//! and pauses while this command replaces its store.
//!
//! Owns      the choice of the survivor, and the order of the steps: look, show, ask, build, install, verify.
//! Holds     1. it refuses while the cluster has or can form a quorum, and on every survivor but the newest;
//!           2. it succeeds only after the member leads the new cluster.
//! Never     removes the old store.

use super::restore::accepted_losses;
use crate::{
    failure::{Failure, FailureCode, Outcome},
    flags::FlagValues,
    json::Object,
    print,
    report::EventReporter,
};
use cairn_engine_tool::{
    cli,
    tasks::{self, BumpRule, RestoreRequest, SourceAddress},
};
use cairn_host::process::{RecoveryDir, RecoveryReply, RecoveryRequest, StoreState, SurveyedMember};
use cairn_restore::LossName;
use std::{
    cmp::Reverse,
    fs,
    os::unix::fs::MetadataExt as _,
    path::Path,
    time::{Duration, Instant},
};

/// The member has this long for each reply, which includes a restart and its questions to the others.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(PartialEq, Debug, thiserror::Error)]
enum Refusal {
    #[error("{0} has a leader, so there is nothing to recover. See `cairnctl doctor`")]
    HasLeader(String),
    #[error(
        "most voters run and have their data, so they can form a quorum. Check their logs, certificates and network"
    )]
    CanElect,
    #[error("{0} has newer data, or the same data and a name that sorts first. Run this command there")]
    NotNewest(String),
    #[error(
        "{0} has data of another cluster. Recover on the member whose data you want to keep, with --force"
    )]
    OtherCluster(String),
    #[error(
        "{name} may have newer writes: {reason}. Bring it back, which may need more replicas, or let it start \
         with an empty data directory. If it will never return with its data, add --force"
    )]
    Unknown { name: String, reason: String },
}

pub(super) fn run(data_dir: &Path, values: &FlagValues) -> Outcome {
    let report = EventReporter::new(values)?;
    check_data_dir(data_dir)?;
    let dir = RecoveryDir::of(data_dir);
    let _lock = dir.lock()?;
    let force = values.switch("force");
    let mut accepted = accepted_losses(values)?;

    let members = ask(&dir, false)?.members;
    show(&report, &members)?;
    judge(&members, force).map_err(refused)?;
    confirm(&report, values, &members)?;
    accepted.push(LossName::MissingVoters);

    // The operator may have thought for a long time.
    let members = ask(&dir, false)?.members;
    judge(&members, force).map_err(refused)?;
    if !ask(&dir, true)?.is_paused {
        return Err(refused(Refusal::HasLeader(members[0].name.clone())));
    }
    let cluster_id = build(&dir, data_dir, &members[0], accepted)?;
    let (old_id, _) = end_of(&members[0]).expect("a member replies only while its store is open");
    dir.record_succession(old_id, &cluster_id)?;
    let old_store = dir.install()?;
    let revision = wait_for_new_cluster(&dir, &cluster_id)?;
    dir.withdraw_request()?;
    finish(&report, &members, &cluster_id, revision, &old_store)
}

fn check_data_dir(data_dir: &Path) -> Outcome {
    let path = data_dir.display();
    let unreadable = |error| {
        Failure::arguments(format!("{path}: {error}. Run this command on a member that has its data"))
    };
    let owner = fs::metadata(data_dir).map_err(unreadable)?.uid();
    // The member must be able to read the request, and to open the new store. In a pod, root may own the volume.
    let owner = fs::metadata(data_dir.join("member")).map_or(owner, |member| member.uid());
    let text = if owner != rustix::process::geteuid().as_raw() {
        format!("{path} belongs to the user with ID {owner}. Run this command as that user")
    } else if data_dir.join("member/wal").is_dir() {
        return Ok(());
    } else if data_dir.join("member/engine.db").exists() {
        format!(
            "{path} has no WAL. With --wal-dir, stop the member, and use --from-wal-dir without --in-place"
        )
    } else {
        format!("{path} has no data. Run this command on a member that has survived")
    };
    Err(Failure::arguments(text))
}

fn refused(refusal: Refusal) -> Failure {
    Failure::error(format!("nothing was changed: {refusal}"))
}

fn ask(dir: &RecoveryDir, wants_pause: bool) -> Outcome<RecoveryReply> {
    let request = RecoveryRequest { id: fastrand::u64(..), wants_pause };
    dir.write_request(request)?;
    let began = Instant::now();
    while began.elapsed() < REPLY_TIMEOUT {
        if let Some(reply) = dir.reply_to(request) {
            return Ok(reply);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    let text = "no member with --members-file responds in this data directory. Check that it runs and has opened its \
                store, and run the same command again";
    Err(Failure::error(text))
}

/// Returns the cluster of a member with data, and the position by which Raft ranks its log.
fn end_of(member: &SurveyedMember) -> Option<(&str, (u64, u64))> {
    match &member.store {
        StoreState::Open { cluster_id, term, index, .. } => Some((cluster_id, (*term, *index))),
        _ => None,
    }
}

/// The first member is the one in this data directory.
fn judge(members: &[SurveyedMember], force: bool) -> Result<(), Refusal> {
    if let Some(led) =
        members.iter().find(|each| matches!(each.store, StoreState::Open { has_leader: true, .. }))
    {
        return Err(Refusal::HasLeader(led.name.clone()));
    }
    let (own_cluster, _) = end_of(&members[0]).expect("a member replies only while its store is open");
    let is_survivor =
        |each: &&SurveyedMember| end_of(each).is_some_and(|(cluster, _)| cluster == own_cluster);
    let voters = members.iter().filter(|each| each.is_voter);
    if voters.clone().filter(is_survivor).count() > voters.count() / 2 {
        return Err(Refusal::CanElect);
    }
    // The name breaks a tie, so that two operators cannot recover two members.
    let newest = members.iter().filter(is_survivor).max_by_key(|each| (end_of(each), Reverse(&each.name)));
    if let Some(newest) = newest.filter(|newest| newest.name != members[0].name) {
        return Err(Refusal::NotNewest(newest.name.clone()));
    }
    for other in members.iter().filter(|each| !force && !is_survivor(each)) {
        let name = other.name.clone();
        match &other.store {
            StoreState::Empty => {}
            StoreState::Open { .. } => return Err(Refusal::OtherCluster(name)),
            StoreState::Unknown { reason } => return Err(Refusal::Unknown { name, reason: reason.clone() }),
        }
    }
    Ok(())
}

fn show(report: &EventReporter, members: &[SurveyedMember]) -> Outcome {
    let row = |member: &SurveyedMember| {
        let name = member.name.clone();
        match &member.store {
            StoreState::Open { cluster_id, term, index, has_leader, .. } => {
                let state = if *has_leader { "has a leader" } else { "has no leader" };
                vec![name, state.to_owned(), cluster_id.clone(), term.to_string(), index.to_string()]
            }
            StoreState::Empty => vec![name, "has no data".into(), "-".into(), "-".into(), "-".into()],
            StoreState::Unknown { .. } => vec![name, "unknown".into(), "-".into(), "-".into(), "-".into()],
        }
    };
    let rows = Vec::from_iter(members.iter().map(row));
    let text = print::fitted_table(&["member", "state", "cluster", "term", "index"], &rows);
    report.event("members", Object::new().field("members", members), text.trim_end())
}

fn confirm(report: &EventReporter, values: &FlagValues, members: &[SurveyedMember]) -> Outcome {
    let own = &members[0];
    let StoreState::Open { revision, .. } = own.store else { unreachable!("its store is open") };
    let plan = format!(
        "\n{} continues alone as a new cluster, and members without data join it.\n\
         Writes after revision {revision} are lost if only the other members had them.\n\
         A continuous backup may have those: compare with `cairnctl backup list TARGET`.",
        own.name
    );
    report.event("plan", Object::new().field("name", &own.name).field("revision", revision), &plan)?;
    match if values.switch("yes") { Some(true) } else { print::confirm("Go on?")? } {
        Some(true) => Ok(()),
        Some(false) => Err(Failure::error("nothing was changed")),
        None => {
            Err(Failure::arguments("nothing was changed, because there is no terminal to ask at: add --yes"))
        }
    }
}

/// Builds the store of the new cluster beside the old one, and returns that cluster's id.
fn build(
    dir: &RecoveryDir,
    data_dir: &Path,
    own: &SurveyedMember,
    accepted: Vec<LossName>,
) -> Outcome<String> {
    let stage = dir.stage();
    if stage.exists() {
        fs::remove_dir_all(&stage)?;
    }
    let new = cli::RestoreArgs {
        dir: stage,
        name: Some(own.name.clone()),
        initial_advertise_peer_urls: Some(own.peer_urls.join(",")),
        ..cli::RestoreArgs::default()
    };
    let dirs = vec![cli::MemberArgs { dir: data_dir.to_owned(), wal_dir: None }];
    let source = SourceAddress::Dirs { dirs, root_password: None, release: None };
    let request =
        RestoreRequest { source, accepted, bump: BumpRule::Always, ..RestoreRequest::of_backup(new) };
    let report = tasks::restore(request)?;
    tasks::take_over_result();
    Ok(report.cluster.expect("a recovery makes a new cluster").cluster_id)
}

/// Ends the member's pause, and returns its revision once it leads the new cluster.
fn wait_for_new_cluster(dir: &RecoveryDir, wanted_id: &str) -> Outcome<i64> {
    let began = Instant::now();
    while began.elapsed() < REPLY_TIMEOUT {
        let Ok(reply) = ask(dir, false) else { break };
        if let StoreState::Open { cluster_id, revision, has_leader: true, .. } = &reply.members[0].store
            && cluster_id == wanted_id
        {
            return Ok(*revision);
        }
    }
    let text = "the new store is in place, but the member does not serve it yet. Read the member's log";
    Err(Failure::new(FailureCode::Error, text))
}

fn finish(
    report: &EventReporter,
    members: &[SurveyedMember],
    cluster_id: &str,
    revision: i64,
    old_store: &Path,
) -> Outcome {
    let outdated = members[1..].iter().filter(|other| other.store != StoreState::Empty);
    let outdated = Vec::from_iter(outdated.map(|other| other.name.as_str()));
    let mut text = format!(
        "\nRecovered: {} leads the cluster {cluster_id} at revision {revision}.\nThe old store is in {}.",
        members[0].name,
        old_store.display()
    );
    if !outdated.is_empty() {
        text += &format!(
            "\nEmpty the data directories of these members before they start again: {}.\n\
             Otherwise they can form the old cluster, and no member is ready.",
            outdated.join(", ")
        );
    }
    let fields = Object::new()
        .field("cluster_id", cluster_id)
        .field("revision", revision)
        .field("old_store", old_store)
        .field("outdated", &outdated);
    report.event("recovered", fields, &text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(cluster_id: &str, term: u64, index: u64) -> StoreState {
        StoreState::Open { cluster_id: cluster_id.to_owned(), term, index, revision: 1, has_leader: false }
    }

    /// Judges voters that are called m0, m1 and so on, in the data directory of the one at `own`.
    fn judged(stores: &[StoreState], own: usize, force: bool) -> Result<(), Refusal> {
        let member = |(at, store): (usize, &StoreState)| SurveyedMember {
            name: format!("m{at}"),
            peer_urls: Vec::new(),
            is_voter: true,
            store: store.clone(),
        };
        let mut members = Vec::from_iter(stores.iter().enumerate().map(member));
        members.swap(0, own);
        judge(&members, force)
    }

    #[test]
    fn only_the_survivor_that_raft_would_elect_recovers() {
        let with_empty = |a, b| [a, b, StoreState::Empty, StoreState::Empty, StoreState::Empty];
        let later_term = with_empty(open("a", 2, 90), open("a", 3, 50));
        assert_eq!(judged(&later_term, 0, true), Err(Refusal::NotNewest("m1".to_owned())));
        assert_eq!(judged(&later_term, 1, false), Ok(()));
        let equal = with_empty(open("a", 2, 90), open("a", 2, 90));
        assert_eq!(judged(&equal, 0, false), Ok(()));
        assert_eq!(judged(&equal, 1, false), Err(Refusal::NotNewest("m0".to_owned())));
    }

    #[test]
    fn no_force_recovers_a_cluster_that_has_or_can_form_a_quorum() {
        let mut stores = [open("a", 2, 9), open("a", 2, 8), StoreState::Empty];
        assert_eq!(judged(&stores, 0, true), Err(Refusal::CanElect));
        stores[1] =
            StoreState::Open { cluster_id: "b".into(), term: 1, index: 1, revision: 1, has_leader: true };
        assert_eq!(judged(&stores, 0, true), Err(Refusal::HasLeader("m1".to_owned())));
    }

    #[test]
    fn a_member_that_may_have_other_data_needs_force() {
        for other in [open("b", 1, 1), StoreState::Unknown { reason: "no response".to_owned() }] {
            let stores = [open("a", 2, 9), other, StoreState::Empty];
            assert!(judged(&stores, 0, false).is_err());
            assert_eq!(judged(&stores, 0, true), Ok(()));
        }
    }
}

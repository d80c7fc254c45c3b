// SPDX-License-Identifier: Apache-2.0
//! The part of a listed member in `cairnctl recover --in-place`.
//!
//! Owns      the survey of the other members, and the pause in which the command replaces the store.
//! Holds     a member that has a leader does not stop for the command.
//! Never     decides whether to recover, or builds a store: the command does.

use crate::{
    api::ApiState,
    enrollment::{
        listed_clusters::{ask_for_store, store_state},
        members_file::{MembersFile, is_entry_of},
    },
};
use cairn_host::{
    process::{RecoveryDir, RecoveryReply, RecoveryRequest, SurveyedMember},
    run_blocking,
};
use cairn_member::Member;
use cairn_proto::etcdserverpb as pb;
use futures_util::future::join_all;
use std::{sync::Arc, time::Duration};
use tracing::warn;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Answers the command until it wants a pause. The process then restarts, and finds that request in [`pause_if_asked`].
pub(super) async fn serve_requests(api: Arc<ApiState>, member: Member) {
    let Some(file) = &api.members_file else { return };
    let dir = Arc::new(RecoveryDir::of(&api.options().data_dir));
    let mut answered = None;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Some(request) = live_request(&dir).await.filter(|request| answered != Some(request.id)) else {
            continue;
        };
        if request.wants_pause && !member.has_leader() {
            warn!("this member stops for `cairnctl recover --in-place`");
            file.begin_recovery();
            return member.stop().await;
        }
        let members = survey(&api, file, &member).await;
        reply(&dir, RecoveryReply { request_id: request.id, is_paused: false, members }).await;
        answered = Some(request.id);
    }
}

/// Waits while the command replaces the store. Returns whether it has waited.
pub(super) async fn pause_if_asked(api: &ApiState, file: &MembersFile) -> bool {
    let dir = Arc::new(RecoveryDir::of(&api.options().data_dir));
    let Some(request) = live_request(&dir).await.filter(|request| request.wants_pause) else { return false };
    file.begin_recovery();
    reply(&dir, RecoveryReply { request_id: request.id, is_paused: true, members: Vec::new() }).await;
    while live_request(&dir).await.is_some_and(|live| live.id == request.id) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    true
}

/// A disk that hangs must not block the thread that handles signals and probes.
async fn live_request(dir: &Arc<RecoveryDir>) -> Option<RecoveryRequest> {
    let dir = dir.clone();
    run_blocking(move || dir.live_request()).await
}

async fn reply(dir: &Arc<RecoveryDir>, reply: RecoveryReply) {
    let dir = dir.clone();
    if let Err(error) = run_blocking(move || dir.write_reply(&reply)).await {
        warn!(%error, "cannot reply to `cairnctl recover --in-place`");
    }
}

async fn survey(api: &ApiState, file: &MembersFile, member: &Member) -> Vec<SurveyedMember> {
    let options = api.options();
    let known = member.member_list(pb::MemberListRequest { linearizable: false }).await;
    let members = known.map(|known| known.members).unwrap_or_default();
    let voters = Vec::from_iter(members.iter().filter(|member| !member.is_learner));

    let mut others = Vec::from_iter(file.list.read().await.unwrap_or_default());
    // A voter that is no longer listed may still have the newest writes on its volume.
    for voter in &voters {
        if !others.iter().any(|(name, urls)| is_entry_of(voter, &members, name, urls)) {
            others.push((voter.name.clone(), voter.peer_urls.clone()));
        }
    }
    others.retain(|(name, _)| *name != options.name);

    let stores = join_all(others.iter().map(|(_, urls)| ask_for_store(member, urls))).await;
    let own = ((options.name.clone(), options.advertise_peer.clone()), store_state(file, Some(member)));
    let describe = |((name, peer_urls), store): ((String, Vec<String>), _)| {
        let is_voter = voters.iter().any(|voter| is_entry_of(voter, &members, &name, &peer_urls));
        SurveyedMember { name, peer_urls, is_voter, store }
    };
    [own].into_iter().chain(others.into_iter().zip(stores)).map(describe).collect()
}

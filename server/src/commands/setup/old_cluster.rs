// SPDX-License-Identifier: Apache-2.0
//! Finds the members of the cluster that `cairn init --from` is about to succeed.
//!
//! Owns      their peer URLs for each kind of source, and the calls that show whether they still run.
//! Holds     the new member learns of each one that its registry will not name, so `doctor` reports its return.
//! Never     stops a member.

use super::{
    error::SetupError,
    machine::{MEMBERS_TIMEOUT, Machine, peer_dialer},
    source::Source,
    stores,
};
use crate::enrollment::replacement::{FORMER_MEMBERS_FILE, FormerMember, FormerMembers, recorded_peer_urls};
use cairn_client::race;
use cairn_core::{registry::Registry, state::members::peer_urls_of};
use cairn_etcd::EtcdDatabase;
use cairn_host::{net::urls::PeerUrl, security::pki::PkiDir};
use cairn_member::{offline, peer::client::members::fetch_members};
use cairn_proto::membershippb::Member;
use futures_util::future::join_all;
use std::{
    fs::File,
    path::{Path, PathBuf},
};
use tokio::time::timeout;

/// Returns the members whose keys a restore has ended.
pub(super) fn recorded_members(registry: &Registry) -> FormerMembers {
    let urls = registry.authority.iter().flat_map(|authority| recorded_peer_urls(authority, &registry.keys));
    urls.map(|url| (url, FormerMember::OfInit)).collect()
}

/// Returns the members of a source that records no CA, as far as it names them.
pub(crate) fn members_with_flags(source: &Source) -> FormerMembers {
    let members = match source {
        Source::Survivors(dirs) => dirs.iter().flat_map(|dir| stores::voters(dir)).collect(),
        Source::StoppedEtcd(dirs) => {
            dirs.iter().flat_map(|dir| members_in_database(&dir.join("member/snap/db"))).collect()
        }
        Source::Backup(address) => members_in_database(Path::new(address)),
        Source::RunningEtcd(_) => Vec::new(),
    };
    let mut former = FormerMembers::new();
    for member in &members {
        former.extend(peer_urls_of(member).iter().map(|url| (url.clone(), FormerMember::WithId(member.id))));
    }
    former
}

/// Only etcd's database and an uncompressed snapshot have such a list.
fn members_in_database(file: &Path) -> Vec<Member> {
    let database = File::open(file).ok().and_then(|file| EtcdDatabase::open(file).ok());
    database.and_then(|database| database.members().ok()).unwrap_or_default()
}

/// Adds them to those of earlier restores on this machine, which may return too.
pub(super) fn remember(pki: &PkiDir, members: FormerMembers) -> Result<(), SetupError> {
    if members.is_empty() {
        return Ok(());
    }
    let mut all: FormerMembers = pki.read_json(FORMER_MEMBERS_FILE).unwrap_or_default();
    all.extend(members);
    Ok(pki.write_json(FORMER_MEMBERS_FILE, &all)?)
}

pub(super) fn forget(pki: &PkiDir) -> Result<(), SetupError> {
    Ok(pki.remove(FORMER_MEMBERS_FILE)?)
}

/// Returns the peer URLs at which something listens.
pub(super) async fn running(members: &FormerMembers) -> Vec<String> {
    let open = join_all(members.keys().map(|url| first_open(vec![url.clone()]))).await;
    open.into_iter().flatten().collect()
}

/// This is no refusal, because the new cluster has another CA than these members, or has served already.
pub(crate) async fn warn_if_running(members: &FormerMembers) {
    let open = running(members).await;
    if !open.is_empty() {
        eprintln!(
            "Warning: members of the source may still run, at\n  {}\n\
             Stop them, or two clusters accept writes. For a separate cluster beside the\n\
             source, start over on a fresh machine with --copy.",
            open.join("\n  ")
        );
    }
}

/// A cluster with etcd's flags has other certificates than this machine, so an open peer port counts as a running member.
pub(crate) async fn check_stopped(survivors: &[PathBuf]) -> Result<(), SetupError> {
    let is_of_flags =
        |dir: &&PathBuf| matches!(stores::read(dir), Ok(Some(store)) if store.registry.authority.is_none());
    for dir in survivors.iter().filter(is_of_flags) {
        let voters = stores::voters(dir);
        let running = join_all(voters.iter().map(|voter| first_open(peer_urls_of(voter)))).await;
        let running = Vec::from_iter(running.into_iter().flatten());
        if voters.len() > 1 && running.len() > voters.len() / 2 {
            return Err(SetupError::SourceRuns(running.join(", ")));
        }
    }
    Ok(())
}

/// Returns whether the member here runs with etcd's flags, and most of several voters answer at their peer ports.
pub(crate) async fn has_quorum_with_flags(machine: &Machine) -> Result<bool, SetupError> {
    let Some(old) = machine.existing_member()? else { return Ok(false) };
    if machine.is_set_up()? {
        return Ok(false);
    }
    // Without its certificates, the member cannot run either.
    let Ok(dialer) = peer_dialer(&old) else { return Ok(false) };
    let recorded = offline::recorded_peers(&old.member).map(|record| record.urls);
    let mut urls = recorded.unwrap_or_else(|| offline::peer_urls_in_store(&old.member));
    urls.extend(old.advertise_peer.iter().cloned());
    let responses = join_all(urls.iter().map(|url| fetch_members(&dialer, url, MEMBERS_TIMEOUT))).await;
    let running =
        Vec::from_iter(urls.iter().zip(responses).filter_map(|(url, response)| Some((url, response.ok()?))));
    Ok(running.iter().any(|(_, (members, cluster_id))| {
        let answers = |url: &String| running.iter().any(|(asked, (_, id))| *asked == url && id == cluster_id);
        let voters = Vec::from_iter(members.iter().filter(|member| !member.is_learner));
        let answering = voters.iter().filter(|voter| voter.peer_urls.iter().any(answers)).count();
        voters.len() > 1 && answering > voters.len() / 2
    }))
}

async fn first_open(peer_urls: Vec<String>) -> Option<String> {
    for url in peer_urls {
        let Ok(PeerUrl { authority, .. }) = PeerUrl::try_from(url.as_str()) else { continue };
        if matches!(timeout(MEMBERS_TIMEOUT, race::connect(authority)).await, Ok(Ok(_))) {
            return Some(url);
        }
    }
    None
}

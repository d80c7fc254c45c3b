// SPDX-License-Identifier: Apache-2.0
//! Checks that a data directory belongs to the member that starts in it.
//!
//! Owns      the refusal of another member's data, and the repair of one mistake: a member that was added to a
//!           running cluster was first started with the state `new`.
//! Holds     1. data that anyone wrote is never removed. A directory is only replaced if it has no key, lease, user
//!              or change of members, and if a running cluster waits for this member;
//!           2. a member in its own directory asks no other member, unless it has only just begun.
//! Never     refuses a member because of a changed name, address or token (BO-1).

use crate::{
    config::{ConfigError, DaemonOptions, parse_members, position_by_urls},
    daemon::bootstrap::{BootstrapError, members_at},
};
use cairn_core::{
    data_dir_owner::{DataDirOwner, OwnerClaim, is_abandoned, name_of},
    state::members::peer_urls_of,
};
use cairn_engine::io::{StdVfs, Vfs};
use cairn_member::{
    ClusterId, MemberId, StartError, offline,
    peer::transport::dialer::PeerDialer,
    settings::flags::{DEFAULT_NAME, DEFAULT_PEER_URL},
};
use cairn_proto::{etcdserverpb as pb, membershippb};
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};
use tracing::warn;

/// Why a member cannot start in its data directory, and what to do.
#[derive(Debug, thiserror::Error)]
pub(super) enum DataDirError {
    #[error(
        "{dir} holds the data of {owner}, and this is {claimed}: name the data directory of {name} with --data-dir; if \
         that is lost, remove the member and add it again with an empty directory"
    )]
    OtherMember { dir: PathBuf, owner: String, claimed: String, name: String },
    #[error(
        "{dir} holds data of cluster {own}, and {url} is a member of cluster {cluster}, to which this member was \
         added: move the directory away to join that cluster, or start without --initial-cluster to keep these data"
    )]
    OtherCluster { dir: PathBuf, own: ClusterId, url: String, cluster: ClusterId },
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    #[error(transparent)]
    Inspect(#[from] cairn_engine::Error),
    #[error(transparent)]
    Clear(#[from] Box<StartError>),
    #[error(transparent)]
    Members(#[from] ConfigError),
}

/// Returns the configuration to start with. If the member has yet to join, it has the listed members.
pub(super) async fn check_owner(
    options: DaemonOptions,
    dialer: &PeerDialer,
) -> Result<DaemonOptions, DataDirError> {
    let dir = options.data_dir.join("member");
    let wal_dir = options.wal_dir.clone().unwrap_or_else(|| dir.join("wal"));
    if is_abandoned(&StdVfs, &dir)? {
        return discard_data(options);
    }
    if !options.has_member() {
        return Ok(options);
    }
    let claim = claim(&options);
    let inspect = {
        let claim = claim.clone();
        move || inspect_data(&dir, &wal_dir, &claim)
    };
    let found = tokio::task::spawn_blocking(inspect).await.expect("looking at files does not panic");
    // If the data are damaged or not a member's, the start itself reports that.
    let Ok(Some(found)) = found else { return Ok(options) };
    if let Some((own, claimed)) = found.other_than(&claim) {
        return Err(DataDirError::OtherMember {
            dir: options.data_dir.clone(),
            owner: describe(own),
            claimed: describe(claimed),
            name: options.name.clone(),
        });
    }
    if options.found_cluster || options.force_new_cluster || is_at_home(&options, &found) {
        return Ok(options);
    }
    match find_waiting_cluster(&options, &found, dialer).await {
        None => Ok(options),
        Some((url, cluster, _)) if found.is_used => {
            let own = found.cluster_id.unwrap_or(ClusterId(0));
            Err(DataDirError::OtherCluster { dir: options.data_dir.clone(), own, url, cluster })
        }
        Some((url, _, member)) if !member.name.is_empty() => {
            if found.cluster_id.is_none() && found.member_id.0 == member.id {
                // The member has joined in this directory, and stopped before its first snapshot was complete.
                return with_listed_members(options);
            }
            Err(BootstrapError::already_bootstrapped(&options, MemberId(member.id), &url).into())
        }
        Some(_) => discard_data(options),
    }
}

/// Returns the name and URLs that the flags give this member, without defaults.
fn claim(options: &DaemonOptions) -> OwnerClaim {
    let name = Some(options.name.clone()).filter(|name| name != DEFAULT_NAME).unwrap_or_default();
    let is_explicit = |url: &&String| *url != DEFAULT_PEER_URL;
    OwnerClaim { name, peer_urls: options.advertise_peer.iter().filter(is_explicit).cloned().collect() }
}

/// Looks at the data. Reads the WAL only if the store does not know this member, or is empty.
fn inspect_data(
    dir: &Path,
    wal_dir: &Path,
    claim: &OwnerClaim,
) -> Result<Option<DataDirOwner>, cairn_engine::Error> {
    let vfs: Arc<dyn Vfs> = Arc::new(StdVfs);
    let mut found = DataDirOwner::inspect(&vfs, dir, wal_dir)?;
    if let Some(found) = found.as_mut().filter(|found| !found.is_used || !found.is_of(claim)) {
        found.read_log(&*vfs, wal_dir)?;
    }
    Ok(found)
}

fn describe(member: &membershippb::Member) -> String {
    let name = name_of(member);
    let urls = peer_urls_of(member).join(",");
    let name = if name.is_empty() { "without a name" } else { name };
    format!("member {name} ({}, {urls})", MemberId(member.id))
}

/// Returns true if these data are in use and list one of the other members in `--initial-cluster`, or if the flag
/// lists no others.
fn is_at_home(options: &DaemonOptions, found: &DataDirOwner) -> bool {
    let known = |url: &String| found.members.iter().any(|member| peer_urls_of(member).contains(url));
    options.others_named.is_empty() || (found.is_used && options.others_named.iter().any(known))
}

/// Looks for a running cluster that has this member's URLs, and that is not the cluster of these data. Returns the
/// URL that answered, the cluster's id, and the member's record.
async fn find_waiting_cluster(
    options: &DaemonOptions,
    found: &DataDirOwner,
    dialer: &PeerDialer,
) -> Option<(String, ClusterId, pb::Member)> {
    for url in &options.others_named {
        let Some((mut members, cluster)) =
            members_at(dialer, url, options.member.peer_timeouts().request()).await
        else {
            continue;
        };
        if found.cluster_id == Some(ClusterId(cluster)) {
            return None;
        }
        if let Some(own) = position_by_urls(&members, &options.advertise_peer).await {
            return Some((url.clone(), ClusterId(cluster), members.swap_remove(own)));
        }
    }
    None
}

/// Empties the directory, which holds only the data of the mistaken start.
fn discard_data(options: DaemonOptions) -> Result<DaemonOptions, DataDirError> {
    offline::clear_data_dir(&options.member).map_err(Box::new)?;
    let message = "the data directory held nothing but a start of this member as one of a new cluster; it joins the \
                   cluster to which it was added";
    warn!("data-dir" = %options.data_dir.display(), "{message}");
    with_listed_members(options)
}

/// Adds the members of `--initial-cluster`, which a start with data does not need otherwise.
fn with_listed_members(options: DaemonOptions) -> Result<DaemonOptions, DataDirError> {
    let initial_cluster = parse_members(&options, &options.initial_cluster_given)?;
    Ok(DaemonOptions { initial_cluster, ..options })
}

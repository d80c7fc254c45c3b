// SPDX-License-Identifier: Apache-2.0
//! Stops a member whose cluster an operator has replaced.
//!
//! Owns      the search for a proof at the URLs of missing peers, and the file that keeps the member stopped.
//! Holds     a proof counts only against a registry that a quorum has just confirmed. So the key of a removed machine
//!           stops nobody, not even a member that lags.
//! Never     changes the store or the WAL, or acts without `--pki-dir`.

mod predecessors;

use crate::{
    api::ApiState,
    enrollment::replacement::{FORMER_MEMBERS_FILE, PROOFS_MAX, PROOFS_PATH, ReplacementProof},
};
use cairn_core::{registry::REPLACED_FILE, state::members::peer_urls_of};
use cairn_engine::io::{ReplaceOptions, replace_file};
use cairn_host::run_blocking;
use cairn_member::{Member, MemberId, printable};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::time::{sleep, timeout};
use tracing::warn;

const INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
#[error(
    "this member's cluster was replaced by `cairn init --from` at {signer}, and its data are kept: run `cairn join` \
     with a token of the new cluster. To return to the old one, see docs/recovery.md before you remove {file}"
)]
pub(super) struct ClusterReplaced {
    signer: String,
    file: PathBuf,
}

/// Refuses the start of a member that a proof has stopped.
#[allow(clippy::disallowed_methods, reason = "no member runs yet")]
pub(super) fn check_not_stopped(data_dir: &Path) -> Result<(), ClusterReplaced> {
    let file = data_dir.join("member").join(REPLACED_FILE);
    if !file.exists() {
        return Ok(());
    }
    let signer = printable(fs::read(&file).unwrap_or_default());
    Err(ClusterReplaced { signer, file })
}

/// Returns why the member must stop before its first client, if it must. A silent peer costs one election timeout.
pub(super) async fn check_at_start(api: &ApiState, member: &Member) -> Option<ClusterReplaced> {
    api.pki()?;
    let proof = timeout(api.options().peer_timeouts().election(), find_proof(member)).await.ok()??;
    let signer = confirm(member, proof).await?;
    Some(record_stop(api, signer).await)
}

/// Returns why the member must stop, once it must. Meanwhile looks for the clusters that came before this one.
pub(super) async fn wait_for_proof(api: &ApiState, member: &Member) -> ClusterReplaced {
    let Some(pki) = api.pki().cloned() else { return std::future::pending().await };
    let former = run_blocking(move || pki.read_json(FORMER_MEMBERS_FILE)).await.unwrap_or_default();
    tokio::select! {
        reason = poll_for_proof(api, member) => reason,
        never = predecessors::watch(member, &former) => match never {},
    }
}

async fn poll_for_proof(api: &ApiState, member: &Member) -> ClusterReplaced {
    loop {
        if let Some(proof) = find_proof(member).await
            && let Some(signer) = confirm(member, proof).await
        {
            return record_stop(api, signer).await;
        }
        sleep(INTERVAL).await;
    }
}

async fn find_proof(member: &Member) -> Option<ReplacementProof> {
    let is_missing = |id: u64| id != member.member_id().0 && !member.is_connected_to(MemberId(id));
    let cluster = member.cluster_view();
    let urls =
        Vec::from_iter(cluster.members.iter().filter(|peer| is_missing(peer.id)).flat_map(peer_urls_of));
    let mut responses = FuturesUnordered::from_iter(urls.iter().map(|url| fetch_proof(member, url)));
    loop {
        if let Some(proof) = responses.next().await? {
            return Some(proof);
        }
    }
}

/// A peer that is down or too old has no proof.
async fn fetch_proof(member: &Member, url: &str) -> Option<ReplacementProof> {
    let response = member.ask_peer_url(url, PROOFS_PATH).await.ok()?;
    let proofs: Vec<ReplacementProof> = serde_json::from_slice(&response.body).ok()?;
    proofs.into_iter().take(PROOFS_MAX).find(|proof| signer_of(member, proof).is_some())
}

/// Returns the peer URL of the member that has signed, if the proof is valid as far as this member knows.
fn signer_of(member: &Member, proof: &ReplacementProof) -> Option<String> {
    proof.verify(&member.cluster_id().to_string(), &member.registry()).map(|key| key.machine.clone())
}

/// Waits for a quorum for as long as the new cluster offers a proof.
async fn confirm(member: &Member, mut proof: ReplacementProof) -> Option<String> {
    let signer = signer_of(member, &proof)?;
    warn!(signer, "a member has replaced this cluster, so this one stops as soon as it has a quorum");
    while member.catch_up().await.is_err() {
        sleep(INTERVAL).await;
        proof = find_proof(member).await?;
    }
    signer_of(member, &proof)
}

#[allow(clippy::disallowed_methods, reason = "it runs on a blocking thread")]
async fn record_stop(api: &ApiState, signer: String) -> ClusterReplaced {
    let file = api.options().data_dir.join("member").join(REPLACED_FILE);
    let replaced = ClusterReplaced { signer: printable(signer.as_bytes()), file: file.clone() };
    let write = move || replace_file(&file, signer.as_bytes(), ReplaceOptions::default());
    if let Err(error) = run_blocking(write).await {
        warn!(%error, "cannot record that the cluster was replaced, so the next start must find the proof again");
    }
    replaced
}

// SPDX-License-Identifier: Apache-2.0
//! The members that a cluster with `--members-file` should have.
//!
//! Owns      the syntax of the file, and the replica count of `--members-statefulset`, which overrules its length. The
//!           kubelet updates a mounted file a minute late, but stops a surplus pod at once.
//! Holds     a StatefulSet that is deleted or scaled to zero excludes no member.

use crate::{
    config::DaemonOptions,
    kubernetes::{KubernetesError, ObjectPath},
};
use cairn_common::syntax::decode_text;
use cairn_core::founders::{InitialCluster, InitialClusterError, parse_initial_cluster};
use cairn_host::run_blocking;
use parking_lot::Mutex;
use std::{
    fs, io,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{sync::Mutex as AsyncMutex, time::timeout};

const READ_TIMEOUT: Duration = Duration::from_secs(10);
const DEPARTURE_AGE_MAX: Duration = Duration::from_secs(5);
/// The chart's Role lets a member read the PVCs of this many pods.
const SUPPORTED_REPLICAS_MAX: u64 = 7;
/// A mistyped replica count must not make each member dial thousands of names.
const REPLICAS_MAX: u64 = 255;

#[derive(Debug, thiserror::Error)]
pub(crate) enum ListError {
    #[error("cannot read --members-file: {0}")]
    Read(#[from] io::Error),
    #[error("--members-file: {0}")]
    Syntax(#[from] InitialClusterError),
    #[error("--members-file does not list {0}")]
    Unlisted(String),
    #[error("the replicas of the StatefulSet do not include {0}")]
    Surplus(String),
    #[error("--members-statefulset: {0}")]
    Kubernetes(#[from] KubernetesError),
    #[error("the StatefulSet is deleted or has no replicas")]
    Stopped,
    #[error("--members-statefulset needs --members-file")]
    NoFile,
    #[error(
        "--members-statefulset={0} needs the pod's name, such as {0}-0, as --name and in \
         --initial-advertise-peer-urls"
    )]
    NoPodName(String),
}

pub(crate) struct MemberList {
    /// A read holds the lock, so a file system that hangs takes only one thread.
    path: Arc<AsyncMutex<PathBuf>>,
    own_name: String,
    stateful_set: Option<StatefulSet>,
    pub last_departure: LastDeparture,
}

/// When this member last proposed its own removal, right after a quorum had confirmed its log.
#[derive(Default)]
pub(crate) struct LastDeparture(Mutex<Option<Instant>>);

impl LastDeparture {
    pub(crate) fn record(&self) {
        *self.0.lock() = Some(Instant::now());
    }

    /// If so, a removal is the answer to that proposal, and the cluster has all writes of this member.
    pub(crate) fn is_recent(&self) -> bool {
        self.0.lock().is_some_and(|at| at.elapsed() < DEPARTURE_AGE_MAX)
    }
}

struct StatefulSet {
    name: String,
    /// Those of other pods differ only in the pod's name.
    own_peer_urls: Vec<String>,
    /// The last count above zero that the API server has given.
    replicas: Mutex<Option<u64>>,
}

impl MemberList {
    /// Returns `None` without `--members-file`.
    pub(crate) fn of(options: &DaemonOptions) -> Result<Option<MemberList>, ListError> {
        let set_name = &options.flags.members_statefulset;
        let Some(path) = options.flags.members_file.clone() else {
            return if set_name.is_empty() { Ok(None) } else { Err(ListError::NoFile) };
        };
        let path = Arc::new(AsyncMutex::new(path));
        let own_name = options.name.clone();
        let last_departure = LastDeparture::default();
        if set_name.is_empty() {
            return Ok(Some(MemberList { path, own_name, stateful_set: None, last_departure }));
        }
        let ordinal = own_name.strip_prefix(&format!("{set_name}-")).and_then(|end| end.parse::<u64>().ok());
        if ordinal.is_none() || !options.advertise_peer.iter().all(|url| url.contains(&own_name)) {
            return Err(ListError::NoPodName(set_name.clone()));
        }
        let own_peer_urls = options.advertise_peer.clone();
        let stateful_set = StatefulSet { name: set_name.clone(), own_peer_urls, replicas: Mutex::new(None) };
        Ok(Some(MemberList { path, own_name, stateful_set: Some(stateful_set), last_departure }))
    }

    pub(crate) fn own_name(&self) -> &str {
        &self.own_name
    }

    pub(crate) fn stateful_set_name(&self) -> Option<&str> {
        self.stateful_set.as_ref().map(|set| set.name.as_str())
    }

    pub(crate) fn follows_stateful_set(&self) -> bool {
        self.stateful_set.is_some()
    }

    /// Returns whether this process has ever read the replica count.
    pub(crate) fn knows_replicas(&self) -> bool {
        self.replicas().is_some()
    }

    fn replicas(&self) -> Option<u64> {
        *self.stateful_set.as_ref()?.replicas.lock()
    }

    /// Returns the list as it was last known.
    pub(crate) async fn read(&self) -> Result<InitialCluster, ListError> {
        let text = timeout(READ_TIMEOUT, self.read_file()).await.map_err(io::Error::from)??;
        let in_file = parse(&text)?;
        Ok(match self.stateful_set.as_ref().zip(self.replicas()) {
            Some((set, replicas)) => set.pods(replicas, in_file, &self.own_name),
            None => in_file,
        })
    }

    #[allow(clippy::disallowed_methods, reason = "it runs on a blocking thread")]
    async fn read_file(&self) -> io::Result<String> {
        let path = self.path.clone().lock_owned().await;
        run_blocking(move || decode_text(&fs::read(&*path)?)).await
    }

    /// Like [`MemberList::read`], for a list that must have the member with this name.
    pub(crate) async fn read_with(&self, name: &str) -> Result<InitialCluster, ListError> {
        let listed = self.read().await?;
        match listed.contains_key(name) {
            true => Ok(listed),
            false if self.knows_replicas() => Err(ListError::Surplus(name.to_owned())),
            false => Err(ListError::Unlisted(name.to_owned())),
        }
    }

    /// Asks the API server for the replica count, if there is a StatefulSet.
    pub(crate) async fn refresh(&self) -> Result<(), ListError> {
        let Some(set) = &self.stateful_set else { return Ok(()) };
        let scale = ObjectPath::scale_of(&set.name).get().await?;
        // Kubernetes omits a count of zero.
        let replicas = scale.and_then(|scale| scale["spec"]["replicas"].as_u64());
        let replicas = replicas.filter(|replicas| *replicas > 0).ok_or(ListError::Stopped)?;
        *set.replicas.lock() = Some(replicas.min(REPLICAS_MAX));
        Ok(())
    }

    /// Returns the pods that a scale-down may have excluded, while they still have the cluster's data.
    pub(crate) fn surplus_pods(&self, listed: &InitialCluster) -> InitialCluster {
        let Some(set) = &self.stateful_set else { return InitialCluster::new() };
        let mut pods = set.pods(SUPPORTED_REPLICAS_MAX, InitialCluster::new(), &self.own_name);
        pods.retain(|name, _| !listed.contains_key(name));
        pods
    }

    /// Returns the name of a surplus pod's PVC that has a volume.
    pub(crate) async fn find_surplus_volume(&self) -> Result<Option<String>, ListError> {
        self.refresh().await?;
        let listed = self.read().await?;
        for pod in self.surplus_pods(&listed).into_keys() {
            let claim = format!("data-{pod}");
            let path = ObjectPath { group: "api/v1", resource: format!("persistentvolumeclaims/{claim}") };
            if path.get().await?.is_some_and(|claim| claim["spec"]["volumeName"].is_string()) {
                return Ok(Some(claim));
            }
        }
        Ok(None)
    }
}

impl StatefulSet {
    fn pods(&self, replicas: u64, mut in_file: InitialCluster, own_name: &str) -> InitialCluster {
        let pod = |ordinal| {
            let name = format!("{}-{ordinal}", self.name);
            let derived =
                || Vec::from_iter(self.own_peer_urls.iter().map(|url| url.replacen(own_name, &name, 1)));
            let urls = in_file.remove(&name).unwrap_or_else(derived);
            (name, urls)
        };
        (0..replicas).map(pod).collect()
    }
}

/// The file has the form of `--initial-cluster`, a line break counts as a comma, and `#` begins a comment.
fn parse(text: &str) -> Result<InitialCluster, InitialClusterError> {
    let lines = text.lines();
    let entries = Vec::from_iter(lines.map(|line| line.split_once('#').map_or(line, |(entries, _)| entries)));
    parse_initial_cluster(&entries.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_replica_count_shortens_and_extends_a_file_that_is_late() {
        let own_peer_urls = vec!["https://db-1.db-1-peers:2380".to_owned()];
        let set = StatefulSet { name: "db".to_owned(), own_peer_urls, replicas: Mutex::new(None) };
        let list = |text| parse(text).expect("it is well formed");
        let two = "db-0=https://first:2380\ndb-1=https://db-1.db-1-peers:2380";
        assert_eq!(set.pods(1, list(two), "db-1"), list("db-0=https://first:2380"));
        let mut three = list(two);
        three.extend(list("db-2=https://db-2.db-1-peers:2380"));
        assert_eq!(set.pods(3, list(two), "db-1"), three);
    }
}

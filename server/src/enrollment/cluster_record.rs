// SPDX-License-Identifier: Apache-2.0
//! What the members of `--members-statefulset` record outside their volumes, in a ConfigMap.
//!
//! A lost volume does not know that it had data, and an old one does not know that its cluster was given up.
//!
//! Owns      the ConfigMap `NAME-cairn-record`. It exists once a cluster has served, and has a key for the id of each cluster
//!           that a recovery has replaced. Kubernetes deletes it with the StatefulSet.
//! Holds     1. a write only adds keys, so members that write at the same time lose nothing;
//!           2. only a record with a cluster's own id stops that cluster. So an outdated record stops none that is current,
//!              and neither does a pod that shares the service account but does not know that id;
//!           3. while the API server does not respond, the last known record stands.

use crate::kubernetes::{ApplyMode, KubernetesError, ObjectPath};
use serde_json::{Value, json};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

pub(crate) struct ClusterRecord {
    stateful_set: String,
    /// Each request of a client reads this, so it needs no lock.
    is_replaced: AtomicBool,
}

impl ClusterRecord {
    pub(crate) fn new(stateful_set: &str) -> ClusterRecord {
        ClusterRecord { stateful_set: stateful_set.to_owned(), is_replaced: AtomicBool::new(false) }
    }

    pub(crate) fn name(&self) -> String {
        format!("{}-cairn-record", self.stateful_set)
    }

    /// Returns whether a recovery has replaced this member's cluster.
    pub(crate) fn is_replaced(&self) -> bool {
        self.is_replaced.load(Relaxed)
    }

    pub(crate) async fn exists(&self) -> Result<bool, KubernetesError> {
        Ok(self.path().get().await?.is_some())
    }

    /// Reads the record, and adds what it lacks. `predecessors` are the clusters that this member's has replaced.
    pub(crate) async fn update(
        &self,
        cluster_id: &str,
        predecessors: &[&str],
    ) -> Result<(), KubernetesError> {
        let stored = self.path().get().await?;
        let has = |id: &str| stored.as_ref().is_some_and(|record| record["data"].get(id).is_some());
        self.is_replaced.store(has(cluster_id), Relaxed);
        if stored.is_some() && predecessors.iter().all(|id| has(id)) {
            return Ok(());
        }

        let mut record =
            json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": self.name() } });
        // Some clusters let only those who may delete an object change its owner, so it is set just once.
        if stored.is_none() {
            let Some(owner) = self.owner().await? else { return Ok(()) };
            record["metadata"]["ownerReferences"] = json!([owner]);
        }
        // An empty `data` must be absent. Otherwise this write would own the whole map, and a later key would conflict.
        for id in predecessors {
            record["data"][id] = json!("replaced");
        }
        self.path().apply(&record, ApplyMode::Create).await
    }

    /// Returns a reference to the StatefulSet, unless it is deleted.
    async fn owner(&self) -> Result<Option<Value>, KubernetesError> {
        let name = &self.stateful_set;
        let Some(scale) = ObjectPath::scale_of(name).get().await? else { return Ok(None) };
        let uid = &scale["metadata"]["uid"];
        Ok(Some(json!({ "apiVersion": "apps/v1", "kind": "StatefulSet", "name": name, "uid": uid })))
    }

    fn path(&self) -> ObjectPath {
        ObjectPath { group: "api/v1", resource: format!("configmaps/{}", self.name()) }
    }
}

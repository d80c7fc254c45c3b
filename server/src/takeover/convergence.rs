// SPDX-License-Identifier: Apache-2.0
//! Finds a running etcd that has missed a change which no hash shows: the last write, or a change of users and roles.
//!
//! Owns      the counters that etcd exposes without authentication, and their comparison.
//! Holds     each member must only reach what another one had before, so a busy cluster passes too.
//! Never     holds up a swapped member, because one that lags for long looks the same. Only the rehearsal calls it.

use super::{Takeover, progress::highest_gauge, survey::name_of};
use futures_util::future::join_all;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

const INTERVAL: Duration = Duration::from_millis(500);
const AUTH_REVISION_GAUGE: &str = "etcd_debugging_auth_revision ";

/// The counters of all voters, of which one lacks a change.
#[derive(Debug, thiserror::Error)]
#[error(
    "the voters differ ({}): rehearse again, in case one only lags. If the difference stays, replace the one that \
     differs from the majority",
    Vec::from_iter(.0.iter().map(EtcdCounters::describe)).join("; ")
)]
pub(super) struct VotersDiffer(Vec<EtcdCounters>);

#[derive(Clone, Debug)]
struct EtcdCounters {
    name: String,
    revision: i64,
    /// The first releases of etcd 3.4 lack the gauge, and HTTP may have a port of its own.
    auth_revision: Option<u64>,
    is_auth_enabled: bool,
}

impl EtcdCounters {
    fn lacks_change_of(&self, other: &EtcdCounters) -> bool {
        let lacks_auth_change = match self.auth_revision.zip(other.auth_revision) {
            Some((own, theirs)) if own != theirs => own < theirs,
            // `auth enable` is the only change that does not raise the auth revision.
            _ => other.is_auth_enabled && !self.is_auth_enabled,
        };
        self.revision < other.revision || lacks_auth_change
    }

    fn describe(&self) -> String {
        let auth_revision = self.auth_revision.map(|revision| format!(", auth revision {revision}"));
        let status = if self.is_auth_enabled { "enabled" } else { "disabled" };
        format!(
            "{}: revision {}{}, auth {status}",
            self.name,
            self.revision,
            auth_revision.unwrap_or_default()
        )
    }
}

impl Takeover {
    /// Describes what was compared, and what was not.
    ///
    /// # Errors
    /// If a member still lacks a change after `time_limit`.
    pub(super) async fn check_convergence(&self, time_limit: Duration) -> Result<String, VotersDiffer> {
        let earlier = self.fetch_all_counters().await;
        let began = Instant::now();
        let mut later = earlier.clone();
        while later.iter().any(|one| earlier.iter().any(|other| one.lacks_change_of(other))) {
            if began.elapsed() > time_limit {
                later.sort_by(|one, other| one.name.cmp(&other.name));
                return Err(VotersDiffer(later));
            }
            sleep(INTERVAL).await;
            for counters in self.fetch_all_counters().await {
                later.retain(|known| known.name != counters.name);
                later.push(counters);
            }
        }
        Ok(self.describe_coverage(&later))
    }

    fn describe_coverage(&self, compared: &[EtcdCounters]) -> String {
        let mut others = Vec::from_iter(self.survey.borrow().voters().map(name_of));
        let mut text = format!("compared the revisions of {} of {} voters", compared.len(), others.len());
        others.retain(|name| compared.iter().all(|counters| counters.name != *name));
        if !others.is_empty() {
            text += &format!("; no etcd was reached at the client URL of {}", others.join(", "));
        }
        let lacks_gauges =
            compared.len() < 2 || compared.iter().any(|counters| counters.auth_revision.is_none());
        if let Some(own) = self.auth_digest.filter(|_| lacks_gauges) {
            let revision = own.revision;
            text += &format!(
                ". The auth revision here is {revision}: CHECK that each voter's rehearsal says the same"
            );
        }
        text
    }

    async fn fetch_all_counters(&self) -> Vec<EtcdCounters> {
        let mut members = self.forwarder.usable_members();
        members.sort();
        members.dedup_by_key(|(id, _)| *id);
        let limit = self.options.peer_timeouts().silence();
        let requests = members.iter().map(|(id, url)| timeout(limit, self.fetch_counters(*id, url)));
        join_all(requests).await.into_iter().flatten().flatten().collect()
    }

    async fn fetch_counters(&self, id: u64, url: &str) -> Option<EtcdCounters> {
        let name = self.survey.borrow().members.iter().find(|member| member.id == id).map(name_of)?;
        let channel = self.forwarder.channel_to(url);
        // A URL that several members advertise may lead to another one.
        let revision = self
            .forwarder
            .fetch_header(&channel)
            .await
            .ok()
            .filter(|header| header.member_id == id)?
            .revision;
        let metrics = self.forwarder.fetch_page(url, "/metrics").await;
        let auth_revision = metrics.and_then(|page| highest_gauge(&page.body, &[AUTH_REVISION_GAUGE]));
        let is_auth_enabled = self.forwarder.requires_user(channel, true).await.ok()?;
        Some(EtcdCounters { name, revision, auth_revision, is_auth_enabled })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_lacks_a_change_only_if_no_later_one_explains_the_difference() {
        let counters = |revision, auth_revision, is_auth_enabled| EtcdCounters {
            name: String::new(),
            revision,
            auth_revision,
            is_auth_enabled,
        };
        let earlier = counters(10, Some(5), true);
        for (case, later, lacks) in [
            ("the same", counters(10, Some(5), true), false),
            ("later changes", counters(11, Some(6), true), false),
            ("disabled later", counters(10, Some(6), false), false),
            ("no gauge", counters(10, None, true), false),
            ("a missed write", counters(9, Some(5), true), true),
            ("a missed change of a user", counters(11, Some(4), true), true),
            ("a missed enabling", counters(11, Some(5), false), true),
        ] {
            assert_eq!(later.lacks_change_of(&earlier), lacks, "{case}");
        }
    }
}

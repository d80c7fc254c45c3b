// SPDX-License-Identifier: Apache-2.0
//! The members of one cluster under test.
//!
//! Owns      the search for the leader.
//! Holds     all members have the same timeouts, set by flags and not left to a default.

use std::time::{Duration, Instant};

use cairn_proto::etcdserverpb::{StatusRequest, StatusResponse};

use crate::client::{Connection, Endpoint};
use crate::credentials::{ServerCertificate, TlsMode};
use crate::error::{BenchError, Result};
use crate::request::encode_frame;
use crate::response;
use crate::server::{Server, ServerLauncher, ServerSpec};

/// The usual size of a cluster.
pub(crate) const MEMBERS: usize = 3;
const ELECTION_TIMEOUT_MS: u64 = 1000;
const HEARTBEAT_INTERVAL_MS: u64 = 100;
/// How long the members may take to agree on a leader after a change.
const LEADER_TIMEOUT: Duration = Duration::from_secs(60);
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// A member that does not report its status in this time counts as absent.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) struct Cluster {
    pub members: Vec<Server>,
    /// The members read its files as long as they run.
    _certificate: Option<ServerCertificate>,
}

impl Cluster {
    /// Starts `count` members in empty directories, and waits until all respond.
    pub(crate) async fn start(
        launcher: &ServerLauncher,
        spec: &ServerSpec,
        count: usize,
        flags: &[&str],
        tls: Option<TlsMode>,
    ) -> Result<Cluster> {
        let election = format!("--election-timeout={ELECTION_TIMEOUT_MS}");
        let heartbeat = format!("--heartbeat-interval={HEARTBEAT_INTERVAL_MS}");
        let flags = [&[election.as_str(), heartbeat.as_str()], flags].concat();
        let certificate = tls.map(ServerCertificate::new).transpose()?;
        let members = launcher.spawn(spec, count, &flags, certificate.as_ref())?;
        let mut cluster = Cluster { members, _certificate: certificate };
        cluster.ready().await?;
        Ok(cluster)
    }

    /// Waits until each running member has every write that was acknowledged before.
    pub(crate) async fn ready(&mut self) -> Result {
        for member in self.members.iter_mut().filter(|member| member.is_up()) {
            member.ready().await?;
        }
        Ok(())
    }

    pub(crate) fn endpoints(&self) -> Vec<Endpoint> {
        self.members.iter().map(|member| member.endpoint.clone()).collect()
    }

    /// Returns the index of the leader once all running members name the same one.
    pub(crate) async fn leader(&self) -> Result<usize> {
        let begin = Instant::now();
        while begin.elapsed() < LEADER_TIMEOUT {
            if let Some(leader) = self.agreed_leader().await {
                return Ok(leader);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(BenchError::NoLeader { server: self.members[0].name.clone(), timeout: LEADER_TIMEOUT })
    }

    async fn agreed_leader(&self) -> Option<usize> {
        let mut leader = None;
        let mut leader_id = None;
        for (index, member) in self.members.iter().enumerate().filter(|(_, member)| member.is_up()) {
            let status =
                tokio::time::timeout(STATUS_TIMEOUT, fetch_status(&member.endpoint)).await.ok()??;
            if status.leader == 0 || *leader_id.get_or_insert(status.leader) != status.leader {
                return None;
            }
            if status.header?.member_id == status.leader {
                leader = Some(index);
            }
        }
        leader
    }

    /// Kills all running members. Fails if one has ended by itself.
    pub(crate) fn kill(mut self) -> Result {
        self.members.iter_mut().filter(|member| member.is_up()).try_for_each(Server::kill)
    }
}

/// Does the same as [`fetch_status`], but gives up on a member that hangs.
pub(crate) async fn probe_status(endpoint: &Endpoint) -> Option<StatusResponse> {
    tokio::time::timeout(PROBE_TIMEOUT, fetch_status(endpoint)).await.ok()?
}

pub(crate) async fn fetch_status(endpoint: &Endpoint) -> Option<StatusResponse> {
    let connection = Connection::open(endpoint).await.ok()?;
    let mut caller = connection.caller("/etcdserverpb.Maintenance/Status");
    response::decode(&caller.call(encode_frame(&StatusRequest {})).await.ok()?).ok()
}

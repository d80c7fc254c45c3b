// SPDX-License-Identifier: Apache-2.0
//! The members of one cluster under test.
//!
//! Owns      the search for the leader, and the actions on one member: kill, pause, start again.
//! Holds     1. all members have the same timeouts, set by flags and not left to a default;
//!           2. all members end when the value is dropped, even after an error.
//! Never     puts a load on them.

use std::path::Path;
use std::time::{Duration, Instant};

use cairn_proto::etcdserverpb::{StatusRequest, StatusResponse};
use prost::Message;

use crate::client::{Connection, Endpoint};
use crate::request::encode_frame;
use crate::response;
use crate::server::{CpuLayout, Place, Server, ServerSpec};

pub const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);
const STATUS_PATH: &str = "/etcdserverpb.Maintenance/Status";
/// How long the members may take to agree on a leader after a change.
const ELECTION_WAIT_MAX: Duration = Duration::from_secs(60);
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub struct Cluster {
    spec: ServerSpec,
    cpus: CpuLayout,
    places: Vec<Place>,
    /// `None` while the member is down.
    servers: Vec<Option<Server>>,
}

impl Cluster {
    /// Starts `count` members in empty directories, and waits until all answer.
    ///
    /// # Errors
    /// If a member cannot be started, ends, or stays silent.
    pub async fn start(
        spec: &ServerSpec,
        parent: &Path,
        count: usize,
        flags: &[String],
        cpus: CpuLayout,
    ) -> Result<Cluster, String> {
        let mut places = Place::of_members(parent, count)?;
        let timeouts = [
            format!("--election-timeout={}", ELECTION_TIMEOUT.as_millis()),
            format!("--heartbeat-interval={}", HEARTBEAT_INTERVAL.as_millis()),
        ];
        for place in &mut places {
            place.add_flags(timeouts.iter().chain(flags).cloned());
        }
        let servers = places.iter().map(|place| Server::start(spec, place, cpus).map(Some));
        let servers = servers.collect::<Result<Vec<_>, _>>()?;
        let mut members = Cluster { spec: spec.clone(), cpus, places, servers };
        members.ready().await?;
        Ok(members)
    }

    /// Waits until each running member has answered a linearizable read. It then has everything that was acknowledged
    /// before.
    ///
    /// # Errors
    /// If a member has ended, or does not answer in time.
    pub async fn ready(&mut self) -> Result<(), String> {
        for server in self.servers.iter_mut().flatten() {
            server.ready().await?;
        }
        Ok(())
    }

    pub fn endpoints(&self) -> Vec<Endpoint> {
        self.places.iter().map(Place::endpoint).collect()
    }

    /// Returns the process of a member, if it runs.
    pub fn pid(&self, member: usize) -> Option<u32> {
        self.servers[member].as_ref().map(Server::pid)
    }

    /// Returns the processes of all running members.
    pub fn pids(&self) -> Vec<u32> {
        self.servers.iter().flatten().map(Server::pid).collect()
    }

    /// Returns the leader once all running members name the same one.
    ///
    /// # Errors
    /// If they do not agree in time.
    pub async fn leader(&self) -> Result<usize, String> {
        let begin = Instant::now();
        while begin.elapsed() < ELECTION_WAIT_MAX {
            if let Some(leader) = self.agreed_leader().await {
                return Ok(leader);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(format!(
            "{}: no leader that all agree on after {} s",
            self.spec.name,
            ELECTION_WAIT_MAX.as_secs()
        ))
    }

    async fn agreed_leader(&self) -> Option<usize> {
        let mut leader = None;
        let mut named = None;
        for (at, place) in self.places.iter().enumerate() {
            if self.servers[at].is_none() {
                continue;
            }
            let status = tokio::time::timeout(STATUS_TIMEOUT, status(&place.endpoint())).await.ok()??;
            if status.leader == 0 || *named.get_or_insert(status.leader) != status.leader {
                return None;
            }
            if status.header?.member_id == status.leader {
                leader = Some(at);
            }
        }
        leader
    }

    /// Ends a member as a crash would.
    ///
    /// # Errors
    /// If the member has already ended.
    pub fn kill(&mut self, member: usize) -> Result<(), String> {
        self.servers[member].take().ok_or_else(|| self.down(member))?.kill()
    }

    /// Starts a killed member again. Does not wait for it.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn restart(&mut self, member: usize) -> Result<&mut Server, String> {
        let server = Server::start(&self.spec, &self.places[member], self.cpus)?;
        Ok(self.servers[member].insert(server))
    }

    /// Pauses a member.
    ///
    /// # Errors
    /// If it is down.
    pub fn pause(&self, member: usize) -> Result<(), String> {
        self.running(member)?.pause()
    }

    /// Resumes a paused member.
    ///
    /// # Errors
    /// If it is down.
    pub fn resume(&self, member: usize) -> Result<(), String> {
        self.running(member)?.resume()
    }

    fn running(&self, member: usize) -> Result<&Server, String> {
        self.servers[member].as_ref().ok_or_else(|| self.down(member))
    }

    fn down(&self, member: usize) -> String {
        format!("{}: member {member} is down", self.spec.name)
    }

    /// Ends all members.
    ///
    /// # Errors
    /// If a member has already ended.
    pub fn end(self) -> Result<(), String> {
        self.servers.into_iter().flatten().try_for_each(Server::kill)
    }
}

pub async fn status(endpoint: &Endpoint) -> Option<StatusResponse> {
    let connection = Connection::open(endpoint).await.ok()?;
    let response = connection.caller(STATUS_PATH).call(encode_frame(&StatusRequest {})).await.ok()?;
    StatusResponse::decode(response::message(&response).ok()?).ok()
}

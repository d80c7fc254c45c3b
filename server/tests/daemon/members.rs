// SPDX-License-Identifier: Apache-2.0
//! Several members of a cluster. Each is a process that keeps its ports and its directory.
//!
//! Owns      the list of members, and the URLs of each.
//! Holds     a member that ended can start again with its old data and addresses.
//! Never     sleeps: it waits for the expected event.

use crate::support::{WAIT_MAX, idle_daemon, kill_running, until};
use cairn_proto::etcdserverpb::{
    self as pb, auth_client::AuthClient, cluster_client::ClusterClient, kv_client::KvClient,
    lease_client::LeaseClient, maintenance_client::MaintenanceClient, watch_client::WatchClient,
};
use cairn_tests::process::{free_port, url_flags};
use cairn_tests::server::Server;
use std::{collections::BTreeSet, future::Future};
use tonic::transport::{Channel, Endpoint};

/// The name and URLs of a member.
#[derive(Clone)]
pub(crate) struct MemberUrls {
    pub name: String,
    pub peer: String,
    pub client: String,
}

impl MemberUrls {
    pub(crate) fn new(name: impl Into<String>) -> MemberUrls {
        MemberUrls { name: name.into(), peer: free_url("http"), client: free_url("http") }
    }

    /// Returns the URLs of a member that its peers dial over TLS.
    pub(crate) fn secure(name: impl Into<String>) -> MemberUrls {
        MemberUrls { peer: free_url("https"), ..MemberUrls::new(name) }
    }

    fn named(&self) -> String {
        format!("{}={}", self.name, self.peer)
    }

    /// Returns a server with this name and these URLs that is not started yet, and knows no peer.
    pub(crate) fn idle_member(&self) -> Server {
        let mut server = idle_daemon(&[&format!("--name={}", self.name)]);
        server.give(url_flags(&self.client, &self.peer, &self.peer));
        server
    }

    pub(crate) async fn channel(&self) -> Channel {
        let endpoint = Endpoint::from_shared(self.client.clone()).expect("a URL");
        until(|| async { endpoint.connect().await.ok() }).await
    }

    pub(crate) async fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel().await).max_decoding_message_size(usize::MAX)
    }

    pub(crate) async fn watch(&self) -> WatchClient<Channel> {
        WatchClient::new(self.channel().await)
    }

    pub(crate) async fn lease(&self) -> LeaseClient<Channel> {
        LeaseClient::new(self.channel().await)
    }

    pub(crate) async fn cluster(&self) -> ClusterClient<Channel> {
        ClusterClient::new(self.channel().await)
    }

    pub(crate) async fn maintenance(&self) -> MaintenanceClient<Channel> {
        MaintenanceClient::new(self.channel().await)
    }

    pub(crate) async fn auth(&self) -> AuthClient<Channel> {
        AuthClient::new(self.channel().await)
    }
}

fn free_url(scheme: &str) -> String {
    format!("{scheme}://127.0.0.1:{}", free_port())
}

pub(crate) struct Members {
    all_urls: Vec<MemberUrls>,
    servers: Vec<Server>,
}

impl Members {
    /// Starts a new cluster of `count` members. `more` adds to the flags of each.
    pub(crate) async fn start(count: usize, more: &[&str]) -> Members {
        Self::start_each(count, |_| more).await
    }

    /// Does the same with different flags for each.
    pub(crate) async fn start_each<'a>(count: usize, more: impl Fn(usize) -> &'a [&'a str]) -> Members {
        let all_urls = (0..count).map(|i| MemberUrls::new(format!("m{i}"))).collect();
        Self::start_at(all_urls, |i, _| more(i).iter().map(|flag| (*flag).to_owned()).collect()).await
    }

    /// Does the same with these URLs.
    pub(crate) async fn start_at(
        all_urls: Vec<MemberUrls>,
        more: impl Fn(usize, &MemberUrls) -> Vec<String>,
    ) -> Members {
        let named: Vec<String> = all_urls.iter().map(MemberUrls::named).collect();
        let mut members = Members { all_urls: Vec::new(), servers: Vec::new() };
        for (i, urls) in all_urls.into_iter().enumerate() {
            let own = more(i, &urls);
            members.push(urls, &named, own);
        }
        members.start_all(&[]).await;
        members
    }

    /// Starts all members together, with more flags for this start, and waits until they are ready.
    pub(crate) async fn start_all(&mut self, more: &[&str]) {
        self.servers.iter_mut().for_each(|server| server.begin_with(more));
        for server in &mut self.servers {
            server.begun().await;
        }
    }

    /// Adds a new member that will join the running ones. `more` adds to its flags.
    pub(crate) fn join(&mut self, urls: MemberUrls, more: &[String]) -> usize {
        let mut named: Vec<String> = self.live().into_iter().map(|i| self.all_urls[i].named()).collect();
        named.push(urls.named());
        self.push(urls, &named, [&["--initial-cluster-state=existing".to_owned()], more].concat());
        self.len() - 1
    }

    fn push(&mut self, urls: MemberUrls, cluster: &[String], more: Vec<String>) {
        let mut server = urls.idle_member();
        server.give([format!("--initial-cluster={}", cluster.join(","))]);
        server.give(more);
        self.all_urls.push(urls);
        self.servers.push(server);
    }

    pub(crate) fn len(&self) -> usize {
        self.all_urls.len()
    }

    pub(crate) fn urls(&self, i: usize) -> MemberUrls {
        self.all_urls[i].clone()
    }

    /// Returns the running members.
    pub(crate) fn live(&self) -> Vec<usize> {
        (0..self.len()).filter(|i| self.servers[*i].is_running()).collect()
    }

    pub(crate) fn member(&mut self, i: usize) -> &mut Server {
        &mut self.servers[i]
    }

    /// Starts a member with more flags for this start, and does not wait for it.
    pub(crate) fn spawn(&mut self, i: usize, more: &[&str]) -> &mut Server {
        self.servers[i].begin_with(more);
        &mut self.servers[i]
    }

    /// Kills a member with SIGKILL.
    pub(crate) fn kill(&mut self, i: usize) {
        kill_running(&mut self.servers[i]);
    }

    pub(crate) async fn restart(&mut self, i: usize) {
        self.servers[i].restart().await;
    }

    /// Returns the members of the cluster, as this one has applied them.
    pub(crate) async fn list(&self, i: usize) -> Vec<pb::Member> {
        let mut cluster = self.all_urls[i].cluster().await;
        cluster
            .member_list(pb::MemberListRequest { linearizable: true })
            .await
            .expect("a list")
            .into_inner()
            .members
    }

    pub(crate) async fn id(&self, i: usize) -> u64 {
        let status =
            self.all_urls[i].maintenance().await.status(pb::StatusRequest {}).await.expect("a status");
        status.into_inner().header.expect("a header").member_id
    }

    /// Returns the leader, once all running members agree on it.
    pub(crate) async fn leader(&self) -> usize {
        let mut clients = Vec::new();
        for i in self.live() {
            clients.push((i, self.all_urls[i].maintenance().await));
        }
        until(|| async {
            let mut statuses = Vec::new();
            for (i, mut client) in clients.clone() {
                let status = client.status(pb::StatusRequest {}).await.ok()?.into_inner();
                statuses.push((i, status.header?.member_id, status.leader));
            }
            let leader = statuses[0].2;
            let agreed = leader != 0 && statuses.iter().all(|(.., known)| *known == leader);
            statuses.iter().find(|(_, id, _)| agreed && *id == leader).map(|(i, ..)| *i)
        })
        .await
    }

    /// Returns the different hashes of all running members, with their revisions.
    pub(crate) async fn hashes(&self) -> BTreeSet<(u32, i64)> {
        let mut hashes = BTreeSet::new();
        for i in self.live() {
            // A linearizable read makes sure that the member has applied everything.
            let all = pb::RangeRequest { key: "x".into(), ..Default::default() };
            self.all_urls[i].kv().await.range(all).await.expect("read");
            let of_now = pb::HashKvRequest { revision: 0 };
            let hash =
                self.all_urls[i].maintenance().await.hash_kv(of_now).await.expect("a hash").into_inner();
            hashes.insert((hash.hash, hash.hash_revision));
        }
        hashes
    }
}

/// Runs a test with several processes, within a time limit.
pub(crate) fn run<T>(test: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let bounded = async { tokio::time::timeout(4 * WAIT_MAX, test).await };
    runtime.expect("a runtime").block_on(bounded).expect("the test ends in time")
}

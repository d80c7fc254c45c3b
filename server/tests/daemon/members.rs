// SPDX-License-Identifier: Apache-2.0
//! Several members of a cluster. Each is a process that keeps its ports and its directory.
//!
//! Owns      the list of members, and the flags of each.
//! Holds     a member that ended can start again with its old data and addresses.
//! Never     sleeps: it waits for the expected event.

use crate::support::{Daemon, WAIT_MAX, until};
use cairn_proto::etcdserverpb::{
    self as pb, auth_client::AuthClient, cluster_client::ClusterClient, kv_client::KvClient,
    lease_client::LeaseClient, maintenance_client::MaintenanceClient, watch_client::WatchClient,
};
use cairn_tests::process::{cluster_flags, free_port, url_flags};
use rustix::process::Signal;
use std::{collections::BTreeSet, future::Future};
use tempfile::TempDir;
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

    fn flags(&self, cluster: &[String]) -> Vec<String> {
        cluster_flags(&self.name, cluster)
            .into_iter()
            .chain(url_flags(&self.client, &self.peer, &self.peer))
            .collect()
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
    flags: Vec<Vec<String>>,
    running: Vec<Option<Daemon>>,
}

impl Members {
    /// Starts a new cluster of `count` members. `more` adds to the flags of each.
    pub(crate) fn start(count: usize, more: &[&str]) -> Members {
        Self::start_each(count, |_| more)
    }

    /// Does the same with different flags for each.
    pub(crate) fn start_each<'a>(count: usize, more: impl Fn(usize) -> &'a [&'a str]) -> Members {
        let all_urls = (0..count).map(|i| MemberUrls::new(format!("m{i}"))).collect();
        Self::start_at(all_urls, |i, _| more(i).iter().map(|flag| (*flag).to_owned()).collect())
    }

    /// Does the same with these URLs.
    pub(crate) fn start_at(
        all_urls: Vec<MemberUrls>,
        more: impl Fn(usize, &MemberUrls) -> Vec<String>,
    ) -> Members {
        let named: Vec<String> = all_urls.iter().map(MemberUrls::named).collect();
        let mut members = Members { all_urls: Vec::new(), flags: Vec::new(), running: Vec::new() };
        let mut spawned = Vec::new();
        for urls in all_urls {
            let own = more(spawned.len(), &urls);
            members.flags.push([urls.flags(&named), own].concat());
            members.all_urls.push(urls);
            spawned.push(members.spawn(spawned.len(), tempfile::tempdir().expect("a directory")));
        }
        members.running = spawned.into_iter().map(|daemon| Some(daemon.ready())).collect();
        members
    }

    /// Adds a new member that will join the running ones. `more` adds to its flags.
    pub(crate) fn join(&mut self, urls: MemberUrls, more: &[String]) -> usize {
        let named: Vec<String> = self.live().into_iter().map(|i| self.all_urls[i].named()).collect();
        let mut flags = urls.flags(&[named, vec![urls.named()]].concat());
        flags.push("--initial-cluster-state=existing".to_owned());
        flags.extend_from_slice(more);
        self.all_urls.push(urls);
        self.flags.push(flags);
        self.running.push(None);
        self.len() - 1
    }

    pub(crate) fn len(&self) -> usize {
        self.all_urls.len()
    }

    pub(crate) fn urls(&self, i: usize) -> MemberUrls {
        self.all_urls[i].clone()
    }

    /// Returns the running members.
    pub(crate) fn live(&self) -> Vec<usize> {
        (0..self.len()).filter(|i| self.running[*i].is_some()).collect()
    }

    pub(crate) fn spawn(&self, i: usize, dir: TempDir) -> Daemon {
        self.spawn_with(i, dir, &[])
    }

    /// Does the same with more flags.
    pub(crate) fn spawn_with(&self, i: usize, dir: TempDir, more: &[&str]) -> Daemon {
        let flags = self.flags[i].iter().map(String::as_str).chain(more.iter().copied());
        Daemon::spawn(dir, &flags.collect::<Vec<_>>())
    }

    pub(crate) fn member(&mut self, i: usize) -> &mut Daemon {
        self.running[i].as_mut().expect("it runs")
    }

    /// Takes a member out of the list, so that the test can end or inspect it.
    pub(crate) fn take(&mut self, i: usize) -> Daemon {
        self.running[i].take().expect("it runs")
    }

    /// Puts a member that the test has started back into the list.
    pub(crate) fn put_back(&mut self, i: usize, daemon: Daemon) {
        self.running[i] = Some(daemon);
    }

    /// Kills a member with SIGKILL.
    pub(crate) fn kill(&mut self, i: usize) -> TempDir {
        let mut daemon = self.take(i);
        daemon.signal(Signal::KILL);
        daemon.wait_for_any_end();
        daemon.stop_ended()
    }

    pub(crate) fn restart(&mut self, i: usize, dir: TempDir) {
        self.running[i] = Some(self.spawn(i, dir).ready());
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
pub(crate) fn run(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let bounded = async { tokio::time::timeout(4 * WAIT_MAX, test).await };
    runtime.expect("a runtime").block_on(bounded).expect("the test ends in time");
}

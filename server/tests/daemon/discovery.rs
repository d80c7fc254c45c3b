// SPDX-License-Identifier: Apache-2.0
//! Tests members that find each other through DNS, or in the registry of another cluster.
//!
//! Owns      a DNS server that only knows the records of a test.
//! Never     asks the system's DNS: all names except `localhost` belong to the test.

use crate::{
    members::{MemberUrls, run},
    support::{assert_hidden, everything, start_daemon, until},
};
use cairn_proto::etcdserverpb as pb;
use cairn_tests::server::Server;
use std::{
    collections::BTreeMap,
    net::{SocketAddr, UdpSocket},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::JoinHandle,
    time::Duration,
};

const SRV: u16 = 33;

/// The ports at `localhost`, by the name of a service.
type Zone = BTreeMap<String, Vec<u16>>;

/// A DNS server that runs until it is dropped.
pub(crate) struct Dns {
    pub address: SocketAddr,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Dns {
    pub(crate) fn start(zone: Zone) -> Dns {
        let socket = UdpSocket::bind("127.0.0.1:0").expect("a port");
        let address = socket.local_addr().expect("bound");
        socket.set_read_timeout(Some(Duration::from_millis(50))).expect("set");
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let thread = std::thread::spawn(move || {
            let mut packet = [0; 1500];
            while !stopped.load(Ordering::Relaxed) {
                let Ok((len, from)) = socket.recv_from(&mut packet) else { continue };
                if let Some(response) = response(&packet[..len], &zone) {
                    socket.send_to(&response, from).expect("the loopback takes it");
                }
            }
        });
        Dns { address, stop, thread: Some(thread) }
    }
}

impl Drop for Dns {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            thread.join().expect("it does not panic");
        }
    }
}

/// Answers a packet with one question.
fn response(packet: &[u8], zone: &Zone) -> Option<Vec<u8>> {
    const HEAD: usize = 12;
    let (mut name, mut at) = (String::new(), HEAD);
    while let len @ 1.. = usize::from(*packet.get(at)?) {
        name += &String::from_utf8_lossy(packet.get(at + 1..=at + len)?).to_lowercase();
        name.push('.');
        at += len + 1;
    }
    let question = packet.get(HEAD..at + 5)?;
    let kind = u16::from_be_bytes([packet[at + 1], packet[at + 2]]);
    let ports = zone.get(&name).filter(|_| kind == SRV);
    let (found, code) = ports.map_or((&[][..], 3), |ports| (&ports[..], 0));
    // The flags say that recursion was asked for, and is available.
    let mut out =
        [&packet[..2], &[0x81, 0x80 | code, 0, 1, 0, found.len() as u8, 0, 0, 0, 0], question].concat();
    for port in found {
        // A pointer to the question's name; one minute to live; priority, weight, port, target.
        out.extend([0xc0, HEAD as u8, 0, SRV as u8, 0, 1, 0, 0, 0, 60, 0, 17, 0, 0, 0, 1]);
        out.extend(port.to_be_bytes());
        out.extend(b"\x09localhost\0");
    }
    Some(out)
}

fn port(urls: &MemberUrls) -> u16 {
    urls.peer.rsplit(':').next().and_then(|port| port.parse().ok()).expect("a port")
}

fn spawn(urls: &MemberUrls, more: &[String]) -> Server {
    let mut daemon = urls.idle_member();
    daemon.give(more.to_vec());
    daemon.begin();
    daemon
}

/// Waits until a member that cannot start ends, and checks its reason.
async fn refused(urls: &MemberUrls, more: &[String], reason: &str) {
    let mut daemon = spawn(urls, more);
    assert_eq!(daemon.ended().await.code(), Some(1), "{:#?}", daemon.lines());
    assert!(daemon.has_logged(reason), "{reason}: {:#?}", daemon.lines());
}

/// Checks that these members form one cluster: all can read a put through one of them, and all list the same members.
async fn are_one(all_urls: &[MemberUrls], named: &[&str]) {
    let put = pb::PutRequest { key: "k".into(), value: "v".into(), ..Default::default() };
    all_urls[0].kv().await.put(put).await.expect("put");
    for urls in all_urls {
        let get = pb::RangeRequest { key: "k".into(), ..Default::default() };
        assert_eq!(urls.kv().await.range(get).await.expect("read").into_inner().count, 1);
        let names = || async {
            let list = urls.cluster().await.member_list(pb::MemberListRequest { linearizable: true }).await;
            let list = list.expect("a list").into_inner().members;
            let mut names: Vec<String> = list.into_iter().map(|member| member.name).collect();
            names.sort();
            (names == named).then_some(())
        };
        until(names).await;
    }
}

// rule: DI-5, BO-1
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn members_find_each_other_by_dns() {
    run(async {
        let all_urls: Vec<MemberUrls> = ["a", "b", "c"].map(MemberUrls::new).into();
        let stranger = MemberUrls::new("stranger");
        let zone = Zone::from([
            ("_etcd-server-eu._tcp.cairn.test.".to_owned(), all_urls.iter().map(port).collect()),
            ("_etcd-server-ssl._tcp.other.test.".to_owned(), vec![port(&stranger)]),
        ]);
        let dns = Dns::start(zone);
        let server = format!("--discovery-srv-server={}", dns.address);
        let of = |domain: &str| vec![format!("--discovery-srv={domain}"), server.clone()];
        let more = [of("cairn.test"), vec!["--discovery-srv-name=eu".to_owned()]].concat();
        let mut daemons: Vec<Server> = all_urls.iter().map(|urls| spawn(urls, &more)).collect();
        for daemon in &mut daemons {
            daemon.begun().await;
        }
        are_one(&all_urls, &["a", "b", "c"]).await;
        let found = format!("a=http://localhost:{}", port(&all_urls[0]));
        assert!(
            daemons[0].lines().iter().any(|line| line["node"] == found.as_str()),
            "{:#?}",
            daemons[0].lines()
        );

        refused(&stranger, &more, "cannot find local etcd member \"stranger\" in SRV records").await;
        refused(&stranger, &of("nowhere.test"), "DNS must have SRV records for the members' peer URLs").await;
        refused(&stranger, &of("other.test"), "has scheme mismatch with expected peer http://127.0.0.1:")
            .await;

        // A member that has data does not ask.
        drop(dns);
        let again = &mut daemons[2];
        again.stop().await;
        again.restart().await;
        again
            .wait_for("discovery token is ignored since cluster already initialized; valid logs are found")
            .await;
        are_one(&all_urls, &["a", "b", "c"]).await;
    });
}

async fn register(registry: &Server, token: &str, size: &str) {
    let key = format!("/_etcd/registry/{token}/_config/size");
    let put = pb::PutRequest { key: key.into(), value: size.to_owned().into(), ..Default::default() };
    registry.client().await.kv.put(put).await.expect("put");
}

// rule: DI-1, DI-2, DI-3
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn members_find_each_other_by_a_register() {
    run(async {
        let registry = start_daemon(&[]).await;
        register(&registry, "one", "3").await;
        register(&registry, "none", "0").await;
        // No server listens at the first endpoint, so it is skipped.
        let nobody = MemberUrls::new("nobody").client;
        let endpoints = format!("--discovery-endpoints={nobody},{}", registry.url());
        let of = |token: &str| vec![endpoints.clone(), format!("--discovery-token={token}")];
        let all_urls: Vec<MemberUrls> = ["a", "b", "c"].map(MemberUrls::new).into();
        let mut daemons: Vec<Server> = all_urls[..2].iter().map(|urls| spawn(urls, &of("one"))).collect();
        for daemon in &mut daemons {
            daemon.wait_for("failed to talk to the discovery service").await;
            daemon.wait_for("waiting for other members of the cluster at the discovery service").await;
        }
        daemons.push(spawn(&all_urls[2], &of("one")));
        for daemon in &mut daemons {
            daemon.begun().await;
        }
        are_one(&all_urls, &["a", "b", "c"]).await;
        let range = pb::RangeRequest {
            key: "/_etcd/registry/one/members/".into(),
            range_end: "/_etcd/registry/one/members0".into(),
            ..Default::default()
        };
        let entries = registry.client().await.kv.range(range).await.expect("read").into_inner().kvs;
        let mut values: Vec<String> =
            entries.iter().map(|kv| String::from_utf8_lossy(&kv.value).into_owned()).collect();
        values.sort();
        let expected: Vec<String> =
            all_urls.iter().map(|urls| format!("{}={}", urls.name, urls.peer)).collect();
        assert_eq!(values, expected);

        let late = MemberUrls::new("late");
        refused(&late, &of("one"), "discovery: cluster is full").await;
        refused(&late, &of("unknown"), "discovery: size key not found").await;
        refused(&late, &of("none"), "discovery: size key is bad").await;

        drop(registry);
        daemons[0].stop().await;
        daemons[0].restart().await;
        are_one(&all_urls, &["a", "b", "c"]).await;
    });
}

// rule: DI-4
#[test]
fn a_register_may_want_to_know_who_asks() {
    run(async {
        let registry = start_daemon(&["--bcrypt-cost=4"]).await;
        register(&registry, "t", "1").await;
        let mut auth = registry.client().await.auth;
        let user = pb::AuthUserAddRequest {
            name: "root".into(),
            password: "a long password".into(),
            ..Default::default()
        };
        auth.user_add(user).await.expect("added");
        auth.role_add(pb::AuthRoleAddRequest { name: "root".into() }).await.expect("added");
        let grant = pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
        auth.user_grant_role(grant).await.expect("granted");
        auth.auth_enable(pb::AuthEnableRequest {}).await.expect("enabled");
        let urls = MemberUrls::new("a");
        let of = |user: &str| {
            vec![
                format!("--discovery-endpoints={}", registry.url()),
                "--discovery-token=t".to_owned(),
                format!("--discovery-user={user}"),
            ]
        };
        let mut wrong = spawn(&urls, &of("root:another one"));
        wrong.wait_for("authentication failed, invalid user ID or password").await;
        drop(wrong);
        let mut daemon = spawn(&urls, &of("root:a long password"));
        daemon.begun().await;
        are_one(std::slice::from_ref(&urls), &["a"]).await;
        assert_hidden(&everything(&daemon, &[]), &["a long password"]);
    });
}

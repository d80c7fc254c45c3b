// SPDX-License-Identifier: Apache-2.0
//! Three members of Cairn with one fault, and both gRPC proxies in front of them.
//!
//! Owns      the processes, the fault, and the phase that the tries wait for.
//! Holds     1. until the fault is imminent, proxies and lasting commands reach only the member that becomes sick;
//!           2. the sick member is a follower, except in a rolling restart, which stops the leader too;
//!           3. no member stops while a short command runs. Nobody can know whether its write happened then.
//! Never     heals a member that is frozen, killed or cut off.

use std::sync::atomic::AtomicI64;
use std::sync::{Arc, LazyLock};
use std::time::Instant;

use cairn_tests::client::Client;
use cairn_tests::cluster::{HUNG, leader};
use cairn_tests::proxy::{Net, Way};
use cairn_tests::server::{Program, Server};
use rustix::process::Signal;
use tokio::runtime::Runtime;
use tokio::sync::{Mutex, OnceCell, OwnedRwLockWriteGuard, RwLock, Semaphore, watch};

use super::admin::{Admin, PASSWORD};
use super::operator::await_version;
use super::relay::{Delay, Relay};
use super::{Fault, Programs, Subject};
use crate::etcdctl::process::{LIFE_S, POLL, Process};

pub(super) const MEMBERS: usize = 3;

/// Tries that may start at a time. More would make commands miss their timeouts for lack of CPU. With tokens it
/// is only one, because each change of a user makes the member refuse the calls that are under way.
const STARTING_MAX: usize = 2;

/// Revisions that are written before any try, so that a compaction of them disturbs no watcher.
pub(super) const OLD_REVISIONS: i64 = 20;

/// Carries the bytes between members. The test's own threads block while they start processes.
static NET_RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().expect("a runtime"));

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Phase {
    /// The lasting commands start.
    Healthy,
    Imminent,
    Begun,
    /// Clients have had time to notice the fault, or the restarts and changes of users are over.
    Settled,
}

/// The state of the cluster. No member stops while a try holds it.
pub(super) struct View {
    pub sick: usize,
    /// A client of a healthy member.
    pub admin: Admin,
}

/// What all tries on one cluster share.
pub(super) struct Shared {
    pub fault: Fault,
    pub programs: Arc<Programs>,
    pub addresses: Vec<String>,
    /// The sick member, and then relays to the two others.
    pub pinned: Vec<String>,
    pub proxies: Vec<(Subject, String)>,
    /// Another cluster, for `make-mirror`.
    pub destination: Server,
    pub net: Option<Net>,
    pub view: Arc<RwLock<View>>,
    pub phase: watch::Sender<Phase>,
    pub starting: Arc<Semaphore>,
    /// Held by a try that changes the members or compacts.
    pub turn: Mutex<()>,
    /// The users of the lasting tries.
    pub lasting_logins: Mutex<Vec<Arc<Login>>>,
    pub compacted: AtomicI64,
    /// A lease that every member knows.
    pub old_lease: i64,
}

pub(super) struct Cluster {
    pub shared: Arc<Shared>,
    members: Vec<Server>,
    _relays: Vec<Relay>,
    _proxies: Vec<Process>,
}

/// A user of one try.
pub(super) struct Login {
    pub user: String,
    /// A client of each member.
    admins: Vec<Admin>,
    ended: OnceCell<()>,
}

impl Cluster {
    pub(super) async fn start(fault: Fault, programs: Arc<Programs>) -> Cluster {
        let net = (fault == Fault::CutOff).then(Net::default);
        let mut members = Vec::new();
        for number in 0..MEMBERS {
            members.push(idle_member(net.as_ref(), number).await);
        }
        Server::found_cluster(&mut members).await;
        let leader = leader(&members).await;
        let sick = (leader + 1) % MEMBERS;
        let admin = Admin::new(members[leader].client().await);
        let old_lease = admin.grant_lease(LIFE_S.into()).await;
        prepare(&admin, fault).await;
        admin.on(members[sick].client().await).catch_up().await;

        let addresses: Vec<String> =
            members.iter().map(|m| format!("127.0.0.1:{}", m.client_port())).collect();
        let phase = watch::Sender::new(Phase::Healthy);
        let mut relays = Vec::new();
        let mut pinned = vec![addresses[sick].clone()];
        for healthy in (0..MEMBERS).filter(|member| *member != sick) {
            let relay = Relay::start(addresses[healthy].clone(), Delay::UntilFault(phase.subscribe())).await;
            pinned.push(relay.address.clone());
            relays.push(relay);
        }
        let mut processes = Vec::new();
        let mut proxies = Vec::new();
        for (subject, server) in
            [(Subject::EtcdProxy, &programs.etcd), (Subject::CairnProxy, &programs.cairn)]
        {
            let started = Process::start_proxy(server, &pinned.join(","), Instant::now() + HUNG).await;
            let (process, address) = started.expect("the proxy starts");
            processes.push(process);
            proxies.push((subject, address));
        }
        let shared = Shared {
            fault,
            programs,
            addresses,
            pinned,
            proxies,
            destination: Server::start(Program::cairn()).await,
            net,
            view: Arc::new(RwLock::new(View { sick, admin })),
            phase,
            starting: Arc::new(Semaphore::new(if fault == Fault::Token { 1 } else { STARTING_MAX })),
            turn: Mutex::new(()),
            lasting_logins: Mutex::default(),
            compacted: AtomicI64::new(1),
            old_lease,
        };
        Cluster { shared: Arc::new(shared), members, _relays: relays, _proxies: processes }
    }

    /// Causes a fault that stays. [`Cluster::restart_until`] causes the restarts.
    pub(super) async fn strike(&mut self, view: &View) {
        let sick = &mut self.members[view.sick];
        match (self.shared.fault, &self.shared.net) {
            (Fault::Frozen, _) => sick.signal(Signal::STOP),
            (Fault::Killed, _) => sick.kill(),
            (Fault::Token, _) => {
                let logins = self.shared.lasting_logins.lock().await.clone();
                for login in logins {
                    login.end_token().await;
                }
            }
            (Fault::CutOff, Some(net)) => {
                // The last number is that of a learner.
                let peers = 0..=MEMBERS;
                net.set(peers.flat_map(|peer| [(peer, view.sick), (view.sick, peer)]), Way::Held);
                let admin = Admin::new(sick.client().await);
                let deadline = Instant::now() + HUNG;
                while must!(admin, maintenance.status, StatusRequest {}).leader != 0 {
                    assert!(Instant::now() < deadline, "the member keeps its leader");
                    tokio::time::sleep(POLL).await;
                }
            }
            _ => {}
        }
    }

    /// Restarts the sick member, or all in turn, again and again until `done`. Tries begin while a member is down or
    /// starts. Does nothing for other faults.
    pub(super) async fn restart_until(
        &mut self,
        mut view: OwnedRwLockWriteGuard<View>,
        done: impl Fn() -> bool,
    ) {
        let (step, restarts_min) = match self.shared.fault {
            Fault::Restart => (0, 1),
            Fault::Rolling => (1, MEMBERS),
            _ => return,
        };
        for restarts in 1.. {
            let sick = view.sick;
            self.members[sick].stop().await;
            for healthy in (0..MEMBERS).filter(|member| *member != sick) {
                let admin = view.admin.on(self.members[healthy].client().await);
                await_leader(&admin).await;
                view.admin = admin;
            }
            drop(view);
            self.members[sick].restart().await;
            view = self.shared.view.clone().write_owned().await;
            if restarts >= restarts_min && done() {
                return;
            }
            view.sick = (sick + step) % MEMBERS;
        }
    }
}

impl Login {
    /// Adds a user with the role root.
    pub(super) async fn add(shared: &Shared, admin: &Admin, user: String) -> Login {
        admin.add_user(&user).await;
        admin.grant_role(&user, "root").await;
        let admins =
            shared.addresses.iter().map(|address| admin.on(Client::lazy(&format!("http://{address}"))));
        let login = Login { user, admins: admins.collect(), ended: OnceCell::new() };
        login.reach_all_members().await;
        login
    }

    /// Ends the user's tokens on all members, once. The password stays valid.
    pub(super) async fn end_token(&self) {
        let end = || async {
            set_password_again(&self.admins[0], &self.user).await;
            self.reach_all_members().await;
        };
        self.ended.get_or_init(end).await;
    }

    pub(super) fn has_ended(&self) -> bool {
        self.ended.initialized()
    }

    async fn reach_all_members(&self) {
        for admin in &self.admins {
            admin.catch_up().await;
        }
    }
}

/// Returns a member that is not started yet. Its flags allow changes of the members while one is sick.
pub(super) async fn idle_member(net: Option<&Net>, number: usize) -> Server {
    let program = Program::cairn().arg("--bcrypt-cost=4").arg("--strict-reconfig-check=false");
    // No fault here needs an election. A long timeout keeps a busy machine from causing one.
    let program = program.arg("--election-timeout=2500");
    match net {
        Some(net) => {
            let net = net.clone();
            let member = NET_RUNTIME.spawn(async move { Server::idle_behind(program, &net, number).await });
            member.await.expect("the loopback has ports")
        }
        None => Server::idle(program),
    }
}

/// Waits until a member has a leader that answers.
pub(super) async fn await_leader(admin: &Admin) {
    let deadline = Instant::now() + HUNG;
    while let Err(rejection) = ask!(admin, kv.range, RangeRequest { key: "any".into() }) {
        assert!(Instant::now() < deadline, "the member has no leader: {rejection}");
        tokio::time::sleep(POLL).await;
    }
}

async fn prepare(admin: &Admin, fault: Fault) {
    await_version(admin).await;
    for _ in 0..OLD_REVISIONS {
        admin.put("old", "").await;
    }
    admin.add_user("root").await;
    admin.add_role("root").await;
    admin.grant_role("root", "root").await;
    if fault == Fault::Token {
        admin.set_auth(true).await;
        admin.add_user("probe").await;
        let probe = Admin::new(admin.client.clone());
        probe.log_in("probe").await;
        set_password_again(admin, "probe").await;
        let rejection =
            ask!(probe, kv.range, RangeRequest { key: "old".into() }).expect_err("the token has ended");
        assert!(rejection.message().contains("invalid auth token"), "{rejection}");
    }
}

async fn set_password_again(admin: &Admin, user: &str) {
    must!(
        admin,
        auth.user_change_password,
        AuthUserChangePasswordRequest { name: user.into(), password: PASSWORD.into() }
    );
}

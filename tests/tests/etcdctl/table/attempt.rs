// SPDX-License-Identifier: Apache-2.0
//! One try of one row, with one tool or through one proxy.
//!
//! Owns      the try's name, endpoints, user and deadline, and its steps through the phases of the fault.
//! Holds     1. the sick member stands first in `--endpoints`;
//!           2. a short command's first token has ended before the command gets it, in the column of tokens.
//! Never     shares a key, a lease, a user or a role with another try.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use cairn_tests::scale;
use rustix::process::Signal;
use tokio::sync::{OwnedRwLockReadGuard, mpsc};
use tokio::task::JoinSet;

use super::admin::{Admin, PASSWORD};
use super::cluster::{Login, Phase, Shared, View};
use super::relay::{Delay, Relay};
use super::rows::{Kind, Row};
use super::{Fault, Subject};
use crate::etcdctl::process::{Failure, Outcome, Process, ensure};
use crate::etcdctl::words;

/// After this time a try counts as waiting, and the next one may start.
const STARTING: Duration = Duration::from_millis(700);
const STARTING_WITH_TOKENS: Duration = Duration::from_secs(5);

/// The time for a short try, and for each of the two parts of a lasting one. etcd's tool notices a frozen member after
/// 16 seconds, and a candidate renews its lease every 20 seconds.
const TIMEOUT: Duration = Duration::from_secs(45);

/// In CI, etcd's tool and proxy get less time, because some of their tries never end.
const LASTING_REFERENCE_TIMEOUT_IN_CI: Duration = Duration::from_secs(24);
const SHORT_REFERENCE_TIMEOUT_IN_CI: Duration = Duration::from_secs(8);

pub(super) struct Attempt {
    pub shared: Arc<Shared>,
    pub subject: Subject,
    /// Stands for `NAME` in arguments and expected outputs.
    pub name: String,
    pub admin: Admin,
    pub endpoints: Vec<String>,
    pub deadline: Instant,
    pub login: Option<Arc<Login>>,
    relays: Vec<Relay>,
    /// A task that keeps further tries from starting, until this one waits or ends.
    permit: JoinSet<()>,
    view: Option<OwnedRwLockReadGuard<View>>,
    /// The fault waits until all lasting tries have dropped this.
    starting: Option<mpsc::Sender<()>>,
}

/// Runs one try.
pub(super) async fn run(
    shared: Arc<Shared>,
    row: &Row,
    subject: Subject,
    starting: Option<mpsc::Sender<()>>,
) -> Outcome {
    let _turn = if row.kind == Kind::InTurn { Some(shared.turn.lock().await) } else { None };
    let permit = shared.starting.clone().acquire_owned().await.expect("nobody closes the semaphore");
    let mut attempt = Attempt::new(shared.clone(), subject, starting).await;
    let pause = if shared.fault == Fault::Token { STARTING_WITH_TOKENS } else { STARTING };
    attempt.permit.spawn(async move {
        tokio::time::sleep(pause).await;
        drop(permit);
    });
    (row.run)(&mut attempt).await?;
    assert!(attempt.starting.is_none(), "`{}` did not wait for the fault", row.name);
    assert!(attempt.login.is_none_or(|login| login.has_ended()), "the token of `{}` did not end", row.name);
    Ok(())
}

impl Attempt {
    async fn new(shared: Arc<Shared>, subject: Subject, starting: Option<mpsc::Sender<()>>) -> Attempt {
        static COUNT: AtomicUsize = AtomicUsize::new(0);
        let name = format!("try{:05}", COUNT.fetch_add(1, Ordering::Relaxed));
        let view = shared.view.clone().read_owned().await;
        let mut endpoints = match shared.proxies.iter().find(|(known, _)| *known == subject) {
            Some((_, proxy)) => vec![proxy.clone()],
            None if starting.is_some() => shared.pinned.clone(),
            None => [&shared.addresses[view.sick..], &shared.addresses[..view.sick]].concat(),
        };
        let mut login = None;
        let mut relays = Vec::new();
        if shared.fault == Fault::Token {
            let user = Arc::new(Login::add(&shared, &view.admin, format!("operator{}", &name[3..])).await);
            let delayed = if starting.is_none() { endpoints.as_mut_slice() } else { &mut [] };
            for endpoint in delayed {
                let relay = Relay::start(endpoint.clone(), Delay::UntilTokenEnds(user.clone())).await;
                endpoint.clone_from(&relay.address);
                relays.push(relay);
            }
            if starting.is_some() {
                shared.lasting_logins.lock().await.push(user.clone());
            }
            login = Some(user);
        }
        let admin = view.admin.clone();
        let deadline = deadline(subject, starting.is_some());
        Attempt {
            shared,
            subject,
            name,
            admin,
            endpoints,
            deadline,
            login,
            relays,
            permit: JoinSet::new(),
            view: Some(view),
            starting,
        }
    }

    /// Replaces `NAME` in a text.
    pub(super) fn fill(&self, text: &str) -> String {
        text.replace("NAME", &self.name)
    }

    pub(super) fn sick(&self) -> usize {
        self.view.as_ref().expect("a short try holds the view").sick
    }

    /// Returns the endpoints at which a command must get an answer.
    pub(super) fn healthy_endpoints(&self) -> &[String] {
        let all = self.subject.is_proxy() || self.shared.fault == Fault::Token;
        &self.endpoints[usize::from(!all)..]
    }

    pub(super) fn start(&self, args: &str) -> Process {
        let mut flags = vec![format!("--endpoints={}", self.endpoints.join(","))];
        flags.extend(self.login.iter().map(|login| format!("--user={}:{PASSWORD}", login.user)));
        if !self.relays.is_empty() {
            // The login counts as part of the dial, and the relay delays it.
            flags.push("--dial-timeout=20s".to_owned());
        }
        flags.extend(words(&self.fill(args)));
        Process::start(self.shared.programs.tool(self.subject), flags)
    }

    /// Runs a command, which must succeed and print `text`. Returns its output.
    pub(super) async fn expect(&self, args: &str, text: &str) -> Outcome<String> {
        self.expect_with_input(args, "", text).await
    }

    pub(super) async fn expect_with_input(&self, args: &str, input: &str, text: &str) -> Outcome<String> {
        let mut process = self.start(args);
        process.input(&self.fill(input));
        let output = process.succeeded(self.deadline).await?;
        if output.contains(&self.fill(text)) {
            Ok(output)
        } else {
            Err(Failure(format!("prints {output:?}")))
        }
    }

    /// Lets the fault come, and returns once it has begun. No further member stops before [`Attempt::fault_settled`].
    pub(super) async fn fault_begun(&mut self) {
        self.allow_fault();
        self.reach(Phase::Begun).await;
    }

    /// Lets the fault come, and returns once the commands must work again.
    pub(super) async fn fault_settled(&mut self) {
        self.fault_begun().await;
        self.reach(Phase::Settled).await;
        self.view = None;
        self.deadline = deadline(self.subject, true);
    }

    /// Stops a command until the fault is imminent, so that it cannot finish before.
    pub(super) async fn hold_back(&mut self, process: &Process) -> Outcome {
        process.signal_group(Signal::STOP);
        ensure(process.status().is_none(), "ends before the fault")?;
        self.allow_fault();
        self.await_phase(Phase::Imminent).await;
        process.signal_group(Signal::CONT);
        Ok(())
    }

    fn allow_fault(&mut self) {
        self.view = None;
        self.starting = None;
        self.permit.abort_all();
    }

    async fn reach(&mut self, phase: Phase) {
        self.view = None;
        self.await_phase(phase).await;
        let view = self.shared.view.clone().read_owned().await;
        self.admin = view.admin.clone();
        self.view = Some(view);
    }

    async fn await_phase(&self, phase: Phase) {
        self.shared.phase.subscribe().wait_for(|now| *now >= phase).await.expect("the try keeps the sender");
    }
}

fn deadline(subject: Subject, lasting: bool) -> Instant {
    let timeout = match (subject.is_reference() && !scale::is_full(), lasting) {
        (true, true) => LASTING_REFERENCE_TIMEOUT_IN_CI,
        (true, false) => SHORT_REFERENCE_TIMEOUT_IN_CI,
        (false, _) => TIMEOUT,
    };
    Instant::now() + timeout
}

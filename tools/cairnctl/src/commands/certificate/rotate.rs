// SPDX-License-Identifier: Apache-2.0
//! `certificate rotate-ca`: rotates the cluster's CA.
//!
//! Owns      the order of the steps, and which clients keep a CA from being dropped. `abort.rs` shares both.
//! Holds     1. all progress is in the cluster, so the same command continues on any machine;
//!           2. without `--force`, no client that the cluster knows of loses its access;
//!           3. after exit code 0, no member has the old CA in its files, and no machine that has left during the
//!              rotation has the key of the new one.
//! Never     moves a key: the members do.

use super::{Invocation, check_usage, explained, fetch, has_ended};
use crate::{
    connect::Client,
    failure::{Failure, FailureCode, Outcome, until_signal},
    json::{Array, Object},
    print,
    report::EventReporter,
};
use cairn_common::text::{listed, shell_word};
use cairn_core::registry::ABORT_UNDER_WAY;
use cairn_insight::{
    AuthorityFacts, CertifiedKey, ClusterFacts, MemberFacts, Presence, RotateRequest, RotationStep,
};
use cairn_proto::etcdserverpb::AuthUserListRequest;
use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};
use tokio::time::sleep;

pub(super) const POLL_PAUSE: Duration = Duration::from_millis(200);
/// How long clients may take to come back with their new files.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// A connection that has only just begun ignores a request to reconnect, so the request is repeated.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(4);
/// Each further rotation needs the removal of another member.
const ROTATIONS_MAX: usize = 3;
const EXPOSED: &str = "A machine that had the key of the new CA has left the cluster during the rotation,\n\
                       so another rotation must follow.";
const UNFINISHED: &str = "Clients of the old authority still work: run the same command again to go on.";
const FINISHED: &str = "The cluster has dropped the old authority: a further run would begin a new change.";

const ABORTED: &str = "another run has aborted this rotation: run the same command again to begin a new one";

pub(super) struct Rotation {
    pub client: Client,
    pub report: EventReporter,
}

/// A client that would lose its access.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct OldClient {
    user: String,
    reason: String,
    /// The cluster has signed new files for it.
    is_renewed: bool,
}

pub(super) async fn run(call: Invocation) -> Outcome {
    let rotation = Rotation::connect(&call).await?;
    let timeout = call.values.duration("wait-for");
    let mut is_forced = call.values.switch("force");
    for _ in 0..ROTATIONS_MAX {
        let finished = rotation.rotate(timeout, is_forced).await?;
        if !finished.is_next_exposed {
            return rotation.report_end(&finished.id).await;
        }
        rotation.report.event("restarted", Object::new().optional("exposed", &finished.next_id), EXPOSED)?;
        // The operator has given up the clients of the first CA, and not those that have just been renewed.
        is_forced = false;
    }
    Err(Failure::error("members keep leaving during the rotation: run the same command again"))
}

impl Rotation {
    pub(super) async fn connect(call: &Invocation) -> Outcome<Rotation> {
        check_usage(call, 0)?;
        let client = call.client().await?.repeating_writes();
        Ok(Rotation { client, report: EventReporter::new(&call.values)? })
    }

    /// Takes the cluster to its next CA. Returns the facts from just before the last step.
    async fn rotate(&self, timeout: Duration, is_forced: bool) -> Outcome<AuthorityFacts> {
        let present = self.step(RotationStep::None, "").await?;
        if present.is_aborting {
            return Err(Failure::error(ABORT_UNDER_WAY.text));
        }
        let rotate = async {
            self.step(RotationStep::Begin, &present.id).await?;
            let authority = self.wait_for_members(&present.id, timeout).await?;
            if authority.next_id.is_empty() {
                // Another run has finished it.
                return Ok(present.clone());
            }
            self.check_clients(&authority, is_forced).await?;
            let last = self.step(RotationStep::None, "").await?;
            self.step(RotationStep::Finish, &authority.next_id).await?;
            Ok(if last.next_id == authority.next_id { last } else { authority })
        };
        let finished = until_signal(rotate).await.map_err(|failure| match failure.code {
            FailureCode::Warning => failure,
            _ if failure.is(ABORT_UNDER_WAY) || failure.text == ABORTED => failure,
            _ => failure.and_line(UNFINISHED),
        })?;
        let dropped = until_signal(self.wait_until_dropped(&present.id, timeout)).await;
        dropped
            .map_err(|failure| failure.and_line(if finished.is_next_exposed { EXPOSED } else { FINISHED }))?;
        Ok(finished)
    }

    /// A client's `ca.pem` is from the middle of the rotation, so it still has the old CA.
    async fn report_end(&self, dropped_id: &str) -> Outcome {
        let keys = fetch(&self.client).await.map_err(|failure| failure.and_line(FINISHED))?.keys;
        let users =
            BTreeSet::from_iter(keys.iter().filter(|key| is_of_user(key)).map(|key| key.name.clone()));
        let users = Vec::from_iter(users);
        let mut text = format!("Done. The old authority {dropped_id} opens nothing any more.");
        if !users.is_empty() {
            text += "\n\nClients still trust it, because their ca.pem has it. To end that, run this\n\
                     once more, copy the new files to each client, and restart the client:";
            for user in &users {
                text += &format!("\n  cairnctl user add {} --with-certificate", shell_word(user));
            }
        }
        let fields = Object::new().optional("dropped", dropped_id).field("users_with_old_ca", &users);
        self.report.event("done", fields, &text)
    }

    pub(super) async fn step(&self, step: RotationStep, id: &str) -> Outcome<AuthorityFacts> {
        let request = RotateRequest { step: step.into(), authority_id: id.to_owned() };
        self.client
            .read(async || self.client.certificates().rotate(request.clone()).await.map_err(explained))
            .await
    }

    async fn wait_for_members(&self, old_id: &str, timeout: Duration) -> Outcome<AuthorityFacts> {
        let began = Instant::now();
        loop {
            let authority = self.step(RotationStep::None, "").await?;
            let is_aborted = authority.id == old_id && authority.next_id.is_empty();
            if is_aborted {
                return Err(Failure::error(ABORTED));
            }
            if authority.is_aborting {
                return Err(Failure::error(ABORT_UNDER_WAY.text));
            }
            if authority.waiting_for.is_empty() {
                let fields = Object::new().optional("authority", &authority.next_id);
                self.report.event("members", fields, "All members have the new authority.")?;
                return Ok(authority);
            }
            let names = listed(&Vec::from_iter(authority.waiting_for.iter().map(String::as_str)));
            if began.elapsed() >= timeout {
                return Err(Failure::error(format!(
                    "{names} did not take up the new authority: see `cairnctl doctor`"
                )));
            }
            let fields = Object::new().field("members", &authority.waiting_for);
            self.report.status("waiting", fields, &format!("Waiting for {names}."))?;
            sleep(POLL_PAUSE).await;
        }
    }

    /// Each member changes its files a moment after the cluster. Until then, its `ca.pem` has the old CA, and
    /// `cairn token` makes tokens that the member withdraws at once.
    async fn wait_until_dropped(&self, old_id: &str, timeout: Duration) -> Outcome {
        let began = Instant::now();
        loop {
            let members = self.client.facts().await?.members;
            let holders = members.iter().filter(|member| may_hold(member, old_id));
            let holders = Vec::from_iter(holders.map(|member| member.name.clone()));
            if holders.is_empty() {
                return Ok(());
            }
            let names = listed(&Vec::from_iter(holders.iter().map(String::as_str)));
            if began.elapsed() >= timeout {
                let text =
                    format!("the files of {names} may still have the old authority: see the log there");
                return Err(Failure::error(text));
            }
            let fields = Object::new().field("members", &holders);
            self.report.status(
                "dropping",
                fields,
                &format!("Waiting for {names} to drop the old authority."),
            )?;
            sleep(POLL_PAUSE).await;
        }
    }

    /// Fails with exit code 8 while clients need the CA that is to be dropped.
    pub(crate) async fn check_clients(&self, authority: &AuthorityFacts, is_forced: bool) -> Outcome {
        let mut clients = self.old_clients(authority).await?;
        let began = Instant::now();
        let mut next_request = began;
        while clients.iter().any(|client| client.is_renewed) && began.elapsed() < RECONNECT_TIMEOUT {
            if Instant::now() >= next_request {
                self.step(RotationStep::Reconnect, "").await?;
                next_request = Instant::now() + RECONNECT_INTERVAL;
            }
            self.report.status(
                "reconnecting",
                Object::new(),
                "Waiting for clients to load their new files.",
            )?;
            sleep(POLL_PAUSE).await;
            clients = self.old_clients(authority).await?;
        }
        if authority.needs_restarts && !authority.is_aborting {
            clients.extend(self.clients_to_restart(&clients).await?);
        }
        if clients.is_empty() {
            return Ok(());
        }
        self.name_clients(&clients, authority, is_forced)?;
        if is_forced { Ok(()) } else { Err(Failure::new(FailureCode::Warning, "")) }
    }

    async fn old_clients(&self, authority: &AuthorityFacts) -> Outcome<Vec<OldClient>> {
        let keys = fetch(&self.client).await?.keys;
        let facts = self.client.facts().await?;
        let leaving_id = if authority.is_aborting { &authority.next_id } else { &authority.id };
        let staying_id = if authority.is_aborting { &authority.id } else { &authority.next_id };
        let mut clients = connected_with(leaving_id, staying_id, &facts, &keys);
        // After a forced abort, a client may still work with the certificate that its key had before.
        let may_need_old_ca =
            |key: &CertifiedKey| !authority.is_aborting && authority.aborted_ids.contains(&key.authority_id);
        let is_affected = |key: &CertifiedKey| key.authority_id == *leaving_id || may_need_old_ca(key);
        for key in keys.iter().filter(|key| is_of_user(key) && is_affected(key)) {
            let reason = format!("certificate {} is not renewed", super::short_id(key));
            clients.push(OldClient { user: key.name.clone(), reason, is_renewed: false });
        }
        if authority.admits_unrecorded && !authority.is_aborting {
            let users = self.client.soon(self.client.auth().user_list(AuthUserListRequest {})).await?.users;
            let users = users.iter().map(|user| cairn_common::syntax::escape_bytes(user.as_bytes()));
            for user in users.filter(|user| !keys.iter().any(|key| key.name == *user)) {
                clients.push(OldClient {
                    user,
                    reason: "may have an older certificate".into(),
                    is_renewed: false,
                });
            }
        }
        for member in facts.members.iter().filter(|member| member.presence() != Presence::Up) {
            let reason = format!("{} does not tell its clients", member.name);
            clients.push(OldClient { user: "?".into(), reason, is_renewed: false });
        }
        clients.sort();
        clients.dedup();
        Ok(clients)
    }

    /// No member can see which `ca.pem` a client has loaded.
    async fn clients_to_restart(&self, named: &[OldClient]) -> Outcome<Vec<OldClient>> {
        let mut keys = fetch(&self.client).await?.keys;
        keys.retain(|key| is_of_user(key) && !named.iter().any(|client| client.user == key.name));
        let reason = "must have restarted with the new ca.pem";
        Ok(keys
            .into_iter()
            .map(|key| OldClient { user: key.name, reason: reason.into(), is_renewed: true })
            .collect())
    }

    fn name_clients(&self, clients: &[OldClient], authority: &AuthorityFacts, is_forced: bool) -> Outcome {
        let rows =
            Vec::from_iter(clients.iter().map(|client| vec![client.user.clone(), client.reason.clone()]));
        let leaving = if authority.is_aborting { "new CA" } else { "old authority" };
        let mut text = format!(
            "\nThese clients may still use the {leaving}:\n\n{}",
            print::fitted_table(&["user", "why"], &rows)
        );
        if !is_forced {
            text += &advice(clients, authority);
        }
        let json = |client: &OldClient| {
            Object::new().optional("user", &client.user).optional("reason", &client.reason)
        };
        self.report.event("clients", Object::new().field("clients", Array(clients.iter().map(json))), &text)
    }
}

fn may_hold(member: &MemberFacts, authority_id: &str) -> bool {
    let is_unknown = matches!(member.presence(), Presence::Silent | Presence::Down);
    is_unknown || member.authority_id == authority_id
}

fn is_of_user(key: &CertifiedKey) -> bool {
    key.machine.is_empty() && key.revocation.is_empty() && !has_ended(key) && key.successor_id.is_empty()
}

/// Returns the clients whose open connections have a certificate from the CA `leaving_id`.
fn connected_with(
    leaving_id: &str,
    staying_id: &str,
    facts: &ClusterFacts,
    keys: &[CertifiedKey],
) -> Vec<OldClient> {
    let certificates = facts.members.iter().flat_map(|member| &member.client_certificates);
    let mut clients = Vec::new();
    for certificate in certificates
        .filter(|certificate| certificate.authority_id == leaving_id && certificate.connections > 0)
    {
        let record = keys.iter().find(|key| key.id == certificate.key_id);
        let has_new_files =
            |key: &CertifiedKey| key.name == certificate.user && key.authority_id == staying_id;
        let is_renewed = certificate.is_of_machine || keys.iter().any(has_new_files);
        if certificate.is_of_machine || record.is_none_or(|key| key.revocation.is_empty()) {
            let reason = format!("is connected from {}", certificate.address);
            clients.push(OldClient { user: certificate.user.clone(), reason, is_renewed });
        }
    }
    clients
}

fn advice(clients: &[OldClient], authority: &AuthorityFacts) -> String {
    let example = clients.iter().find(|client| !client.is_renewed && client.user != "?");
    let mut text = match example {
        Some(client) => format!(
            "\nGive each its new files, from the directory that has its present ones:\n  \
             cairnctl user add {} --with-certificate\n",
            shell_word(&client.user)
        ),
        None => "\nGive each its new files, and restart those that have them already.\n".to_owned(),
    };
    if authority.is_aborting {
        return text + "Then run this command again. With --force it drops the new CA at once.";
    }
    text += match authority.needs_restarts {
        true => "Restart each client with them. Then run this command with --force.",
        false => "Then run this command again. With --force it drops the old authority at once.",
    };
    text + "\nIf you did not mean to begin a rotation, run it with --abort."
}

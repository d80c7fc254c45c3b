// SPDX-License-Identifier: Apache-2.0
//! `cairn join`: a new member of a cluster that `cairn init` created.
//!
//! Owns      the order of its steps: token, certificates, learner, start, catching up, vote.
//! Holds     the member votes only after it has caught up and answers clients.
//! Never     removes a member.

use super::{
    admission::{Admission, admit},
    cluster::{ClusterClient, RETRY_PAUSE, STEP_TIMEOUT, voter_urls},
    config_file::text,
    error::SetupError,
    flags::{JoinFlags, TOKEN_VARIABLE},
    machine::Machine,
    rebuild,
    relocate::relocate,
    settings, summary,
};
use cairn_common::syntax::decode_text;
use cairn_host::security::pki::{MemberAddress, PkiSettings, token::JoinToken};
use cairn_member::ClusterSetting;
use cairn_proto::etcdserverpb as pb;
use indicatif::{ProgressBar, ProgressStyle};
use std::{fs, os::unix::fs::MetadataExt as _, path::Path, time::Instant};
use tokio::time::sleep;
use yaml_rust2::Yaml;

/// A new member exits if another one is added while it starts. It then restarts with the new list.
const STARTS_MAX: usize = 5;

pub(super) async fn run(flags: &JoinFlags) -> Result<(), SetupError> {
    let token = read_token(flags)?;
    let machine = Machine::find(&flags.member.machine)?;
    let _lock = machine.lock().await?;
    machine.check_old_member(false).await?;
    machine.check_unchanged(
        "learner",
        "learner-serves-clients",
        flags.learner.then_some(Yaml::Boolean(true)),
    )?;
    let Admission { mut settings, member } = admit(&machine, flags, token).await?;
    let is_member = machine.has_secured_store()?;
    if !is_member {
        settings.member = member.clone();
        machine.forget_member_id()?;
        rebuild::abandon(&machine)?;
    }
    machine.pki.set_settings(&settings)?;
    if settings.member != member {
        relocate(&machine, &settings.member, &member).await?;
    }
    machine.pki.renew()?;
    if is_member {
        // The quorum may need this member.
        machine.service.start().await?;
    }
    let client = ClusterClient::as_root(&settings.endpoints, &machine.pki).await?.ending_at_refusal();
    let joiner = Joiner { machine: &machine, client: &client, member: &member, flags };
    joiner.add_learner().await?;
    let record = joiner.start_and_catch_up().await?;
    let needs_vote = record.is_learner && !flags.learner;
    if !is_member || needs_vote {
        settings::fit_quota(&machine, &client).await?;
    }
    if needs_vote {
        eprintln!("Becoming a voter.");
        client.promote(record.id, &machine.service).await?;
    }
    let list = client.members(Some(&machine.service)).await?;
    machine.pki.set_settings(&PkiSettings { member, endpoints: voter_urls(&list.members), ..settings })?;
    summary::print(&machine, &list, &flags.member.machine)
}

fn read_token(flags: &JoinFlags) -> Result<Option<JoinToken>, SetupError> {
    let read = |file: &Path| {
        let text = fs::read(file).and_then(|bytes| decode_text(&bytes));
        text.map_err(SetupError::io(format_args!("read {}", file.display())))
    };
    let text = flags.token_file.as_deref().map(read).transpose()?.or_else(|| flags.token.clone());
    Ok(text.or_else(|| std::env::var(TOKEN_VARIABLE).ok()).map(|text| text.parse()).transpose()?)
}

struct Joiner<'a> {
    machine: &'a Machine,
    client: &'a ClusterClient,
    member: &'a MemberAddress,
    flags: &'a JoinFlags,
}

impl Joiner<'_> {
    /// Returns all members, and this one if it is among them.
    async fn members(&self) -> Result<(Vec<pb::Member>, Option<pb::Member>), SetupError> {
        let members = self.client.members(None).await?.members;
        self.client.follow(&members);
        let own = self.machine.find_own(&members, self.member).cloned();
        Ok((members, own))
    }

    async fn add_learner(&self) -> Result<(), SetupError> {
        let (members, own) = self.members().await?;
        let has_store = self.machine.has_secured_store()?;
        match own {
            Some(own) if !has_store && !own.name.is_empty() => Err(SetupError::LostData(own.name)),
            // A member that was alone at its move has not told the cluster yet.
            Some(own) if !own.peer_urls.contains(&self.member.peer_url()) => {
                self.client.set_peer_url(own.id, self.member.peer_url()).await
            }
            Some(_) => Ok(()),
            None if has_store => Err(SetupError::Removed),
            None if members.iter().any(|other| other.name == self.member.name) => {
                Err(SetupError::NameTaken(self.member.name.clone()))
            }
            None => {
                eprintln!("Adding {} as a learner, at {}.", self.member.name, self.member.peer_url());
                self.client.add_learner(self.member.peer_url()).await
            }
        }
    }

    /// Returns the member's record once it has caught up.
    async fn start_and_catch_up(&self) -> Result<pb::Member, SetupError> {
        let mut starts = 0;
        let mut last_list = String::new();
        loop {
            let (members, own) = self.members().await?;
            let own = own.ok_or(SetupError::Removed)?;
            let list = initial_cluster(&members, self.member);
            if !self.machine.is_set_up()? || !self.machine.service.is_running() {
                if list == last_list || starts == STARTS_MAX {
                    self.machine.service.check_running()?;
                }
                self.start(&list).await?;
                starts += 1;
                last_list = list;
            }
            if self.catch_up().await? {
                return Ok(own);
            }
        }
    }

    async fn start(&self, initial_cluster: &str) -> Result<(), SetupError> {
        self.machine.retire_old_member(false).await?;
        let mut file = self.machine.secured_config(self.member, &self.flags.member)?;
        if self.client.settings().await?.contains_key(ClusterSetting::Retention.name()) {
            file.leave_retention_to_cluster();
        } else {
            file.set_default_retention();
        }
        file.set("initial-cluster", text(initial_cluster));
        file.set("initial-cluster-state", text("existing"));
        if self.flags.learner {
            file.set("learner-serves-clients", Yaml::Boolean(true));
        }
        file.write()?;
        eprintln!("Starting the member.");
        self.machine.service.start().await
    }

    /// Waits until the member has applied what the cluster has now. Returns false if the member ends before.
    async fn catch_up(&self) -> Result<bool, SetupError> {
        let own = ClusterClient::as_root(&[self.member.client_url()], &self.machine.pki).await?;
        let data_dir =
            self.machine.config()?.map(|config| config.data_dir.join("member")).unwrap_or_default();
        let goal = self.client.wait_for_status().await?;
        eprintln!("Catching up.");
        let style = ProgressStyle::with_template("{wide_bar} {decimal_bytes} of {decimal_total_bytes}")
            .expect("a right template");
        let bar = ProgressBar::new(goal.db_size_in_use.unsigned_abs()).with_style(style);
        let mut reached = (0, 0);
        let mut advanced_at = Instant::now();
        while self.machine.service.is_running() {
            let applied = own.status().await.map(|status| status.raft_applied_index);
            if applied.is_some_and(|applied| applied >= goal.raft_index) {
                return Ok(true);
            }
            let now = (applied.unwrap_or_default(), store_bytes(&data_dir));
            bar.set_position(now.1.min(goal.db_size_in_use.unsigned_abs()));
            if now != reached {
                reached = now;
                advanced_at = Instant::now();
            } else if advanced_at.elapsed() > STEP_TIMEOUT {
                let reason =
                    format!("nothing arrives. The other members must reach {}", self.member.peer_url());
                return Err(SetupError::Stalled { what: "catch up", reason });
            }
            sleep(RETRY_PAUSE).await;
        }
        Ok(false)
    }
}

/// Returns the value of `initial-cluster`. A member that has not started has no name, so its id stands in.
fn initial_cluster(members: &[pb::Member], own: &MemberAddress) -> String {
    let entries = |member: &pb::Member| {
        let name = match member.name.as_str() {
            _ if member.peer_urls.contains(&own.peer_url()) => own.name.clone(),
            name if name.is_empty() || name == own.name => format!("{:x}", member.id),
            name => name.to_owned(),
        };
        Vec::from_iter(member.peer_urls.iter().map(|url| format!("{name}={url}")))
    };
    Vec::from_iter(members.iter().flat_map(entries)).join(",")
}

/// Returns the space of the store and of a snapshot that arrives.
fn store_bytes(dir: &Path) -> u64 {
    let files =
        fs::read_dir(dir).into_iter().flatten().flatten().filter(|entry| entry.file_name() != "reserve");
    files.filter_map(|entry| entry.metadata().ok()).map(|file| file.blocks() * 512).sum()
}

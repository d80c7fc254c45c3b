// SPDX-License-Identifier: Apache-2.0
//! `cairn join`: a new member of a cluster that `cairn init` made.
//!
//! Owns      the order of its steps: token, certificates, learner, start, catching up, vote.
//! Holds     1. the member votes only after it has caught up and answers clients;
//!           2. a refused token changes nothing here.
//! Never     needs the token again once this machine has the authority.

use super::{
    address::PEER_PORT,
    cluster::{ClusterClient, RETRY_PAUSE, STEP_TIMEOUT, voter_urls},
    config_file::text,
    error::SetupError,
    flags::{self, JoinFlags, TOKEN_VARIABLE},
    machine::Machine,
    summary,
};
use crate::{
    config::encoding,
    security::pki::{
        MemberAddress, PkiDir, PkiSettings, host_and_port,
        join::{JoinError, JoinGrant, request_grant},
        token::{JoinRefusal, JoinToken, random_secret},
    },
};
use cairn_proto::etcdserverpb as pb;
use indicatif::{ProgressBar, ProgressStyle};
use std::{
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::Path,
    time::{Duration, Instant},
};
use tokio::{
    net::TcpStream,
    time::{sleep, timeout},
};
use yaml_rust2::Yaml;

const CLAIM_FILE: &str = "claim";
/// The time for the connection, and again for the exchange with a near server.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// A far server gets this many round trips more: for TLS, and for the write that uses up the token.
const EXCHANGE_ROUND_TRIPS: u32 = 20;
/// A new member ends if another one is added while it starts. It then starts again with the new list.
const STARTS_MAX: usize = 5;

pub async fn run(flags: &JoinFlags) -> Result<(), SetupError> {
    let (token, machine) = (read_token(flags)?, Machine::find(&flags.member.machine)?);
    let _lock = machine.lock().await?;
    machine.check_old_member(false).await?;
    machine.check_unchanged(
        "learner",
        "learner-serves-clients",
        flags.learner.then_some(Yaml::Boolean(true)),
    )?;
    let settings = settings(&machine, flags, token).await?;
    machine.pki.set_settings(&settings)?;
    machine.pki.renew()?;
    let client = ClusterClient::as_root(&settings.endpoints, &machine.pki)?;
    let joiner = Joiner { machine: &machine, client: &client, member: &settings.member, flags };
    if machine.has_secured_store()? {
        // The quorum may need this member.
        machine.service.start().await?;
    }
    joiner.add_learner().await?;
    let record = joiner.start_and_catch_up().await?;
    if record.is_learner && !flags.learner {
        eprintln!("Becoming a voter.");
        client.promote(record.id, &machine.service).await?;
    }
    let list = client.members(Some(&machine.service)).await?;
    machine.pki.set_settings(&PkiSettings { endpoints: voter_urls(&list.members), ..settings.clone() })?;
    summary::print(&machine, &list, &flags.member.machine)
}

fn read_token(flags: &JoinFlags) -> Result<Option<JoinToken>, SetupError> {
    let read = |file: &Path| {
        let text = fs::read(file).and_then(|bytes| encoding::decode(&bytes).map_err(io::Error::other));
        text.map_err(SetupError::io(format_args!("read {}", file.display())))
    };
    let text = flags.token_file.as_deref().map(read).transpose()?.or_else(|| flags.token.clone());
    Ok(text.or_else(|| std::env::var(TOKEN_VARIABLE).ok()).map(|text| text.parse()).transpose()?)
}

fn host_and_peer_port(server: &str) -> (String, u16) {
    let server = server.trim_start_matches("https://").trim_end_matches('/');
    let with_port = || {
        server.rsplit_once(':').and_then(|(host, port)| Some((flags::host(host).ok()?, port.parse().ok()?)))
    };
    flags::host(server)
        .ok()
        .map(|host| (host, PEER_PORT))
        .or_else(with_port)
        .unwrap_or((server.to_owned(), PEER_PORT))
}

/// Returns the settings of an earlier run, or else those that the token gets.
async fn settings(
    machine: &Machine,
    flags: &JoinFlags,
    token: Option<JoinToken>,
) -> Result<PkiSettings, SetupError> {
    let earlier = machine.pki.settings_if_any()?;
    if earlier.is_some() && token.as_ref().is_some_and(|token| !machine.pki.is_pinned_by(token)) {
        return Err(SetupError::OtherCluster(machine.pki.0.clone()));
    }
    match earlier {
        Some(earlier) if !earlier.endpoints.is_empty() => {
            let member =
                machine.address(&flags.member, Some(&earlier), || Ok(earlier.member.host.clone()))?;
            Ok(PkiSettings { member, ..earlier })
        }
        // A founder knows no other member.
        earlier => enrol(machine, flags, &token.ok_or(SetupError::NoToken)?, earlier.as_ref()).await,
    }
}

/// Trades the token for the cluster's authority.
async fn enrol(
    machine: &Machine,
    flags: &JoinFlags,
    token: &JoinToken,
    earlier: Option<&PkiSettings>,
) -> Result<PkiSettings, SetupError> {
    let (host, port) = host_and_peer_port(&flags.server);
    let server = host_and_port(&host, port);
    let failed = |error| SetupError::Join { server: server.clone(), error };
    eprintln!("Asking {server} for admission.");
    let began = Instant::now();
    let connected = async { timeout(EXCHANGE_TIMEOUT, TcpStream::connect(&server)).await? }.await;
    let stream = connected.map_err(|error| failed(error.into()))?;
    let limit = EXCHANGE_TIMEOUT + EXCHANGE_ROUND_TRIPS * began.elapsed();
    let own_host =
        || stream.local_addr().map(|own| own.ip().to_string()).map_err(|error| failed(error.into()));
    let member = machine.address(&flags.member, earlier, own_host)?;
    let grant = redeem(&machine.pki, stream, token, limit).await?.map_err(failed)?;
    machine.pki.set_authority(&grant.authority)?;
    Ok(PkiSettings { member, certificate_ttl_s: grant.certificate_ttl_s, endpoints: grant.endpoints })
}

async fn redeem(
    pki: &PkiDir,
    stream: TcpStream,
    token: &JoinToken,
    limit: Duration,
) -> Result<Result<JoinGrant, JoinError>, SetupError> {
    let is_first_attempt = !pki.file(CLAIM_FILE).exists();
    if is_first_attempt {
        pki.write_json(CLAIM_FILE, &random_secret())?;
    }
    let exchange = timeout(limit, request_grant(stream, token, pki.read_json(CLAIM_FILE)?)).await;
    let result = exchange.unwrap_or_else(|late| Err(JoinError::Io(late.into())));
    let may_be_used =
        matches!(result, Ok(_) | Err(JoinError::Io(_) | JoinError::Refused(JoinRefusal::Unavailable)));
    if is_first_attempt && !may_be_used {
        fs::remove_file(pki.file(CLAIM_FILE)).map_err(SetupError::io("remove the claim"))?;
    }
    Ok(result)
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
        let own = members.iter().find(|member| member.peer_urls.contains(&self.member.peer_url())).cloned();
        Ok((members, own))
    }

    async fn add_learner(&self) -> Result<(), SetupError> {
        let (members, own) = self.members().await?;
        let has_store = self.machine.has_secured_store()?;
        match own {
            Some(own) if !has_store && !own.name.is_empty() => Err(SetupError::LostData(own.name)),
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
        let (mut starts, mut last_list) = (0, String::new());
        loop {
            let (members, own) = self.members().await?;
            let (own, list) = (own.ok_or(SetupError::Removed)?, initial_cluster(&members, self.member));
            if !self.machine.is_set_up()? || !self.machine.service.is_running() {
                if list == last_list || starts == STARTS_MAX {
                    self.machine.service.check_running()?;
                }
                self.start(&list).await?;
                (starts, last_list) = (starts + 1, list);
            }
            if self.catch_up().await? {
                return Ok(own);
            }
        }
    }

    async fn start(&self, initial_cluster: &str) -> Result<(), SetupError> {
        self.machine.retire_old_member(false).await?;
        let mut file = self.machine.secured_config(self.member, &self.flags.member)?;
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
        let own = ClusterClient::as_root(&[self.member.client_url()], &self.machine.pki)?;
        let data_dir =
            self.machine.config()?.map(|config| config.data_dir.join("member")).unwrap_or_default();
        let goal = self.client.wait_for_status().await?;
        eprintln!("Catching up.");
        let style = ProgressStyle::with_template("{wide_bar} {decimal_bytes} of {decimal_total_bytes}")
            .expect("a right template");
        let bar = ProgressBar::new(goal.db_size_in_use.unsigned_abs()).with_style(style);
        let (mut reached, mut advanced_at) = ((0, 0), Instant::now());
        while self.machine.service.is_running() {
            let applied = own.status().await.map(|status| status.raft_applied_index);
            if applied.is_some_and(|applied| applied >= goal.raft_index) {
                return Ok(true);
            }
            let now = (applied.unwrap_or_default(), store_bytes(&data_dir));
            bar.set_position(now.1.min(goal.db_size_in_use.unsigned_abs()));
            if now != reached {
                (reached, advanced_at) = (now, Instant::now());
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

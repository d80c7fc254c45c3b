// SPDX-License-Identifier: Apache-2.0
//! The calls that `cairn init` and `cairn join` make to a cluster.
//!
//! Owns      their retries across elections and restarts, and the timeout for those.
//! Holds     each call may be executed twice.
//! Never     removes a member.

use super::{error::SetupError, service::MemberService};
use crate::api::gate::is_certificate_refusal;
use cairn_client::{Channel, ConnectionOptions, Endpoint};
use cairn_core::RpcError;
use cairn_host::security::{
    pki::{PkiDir, token::random_secret},
    tls::{
        DialTls,
        load::TlsError,
        settings::{AllowedSubjects, DialTlsSettings, ServerTrust, TlsProtocol},
    },
};
use cairn_insight::{SettingsRequest, settings_client::SettingsClient};
use cairn_member::peer::transport::dialer::PeerDialer;
use cairn_proto::{
    errors,
    etcdserverpb::{
        self as pb, auth_client::AuthClient, cluster_client, kv_client::KvClient,
        maintenance_client::MaintenanceClient,
    },
};
use futures_util::future::join_all;
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    task::spawn_blocking,
    time::{sleep, timeout},
};
use tonic::{Code, Status};

/// A step fails after this time without progress.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a near cluster may be silent before a call is retried.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// A step that takes longer says what it waits for.
const QUIET_TIME: Duration = Duration::from_secs(8);
const UNHEALTHY: &str = "a voter is down. Start it, or run `cairnctl member remove` on another member";

/// The settings of a cluster, by name.
pub(super) type SettingValues = BTreeMap<String, String>;

fn endpoints(urls: &[String]) -> Vec<Endpoint> {
    urls.iter().map(|url| Endpoint::new(url)).collect()
}

/// Treats the error that says that a change was already made as success.
fn unless_done<T>(result: Result<T, Status>, done: RpcError) -> Result<(), Status> {
    result.map(drop).or_else(|status| if status.message() == done.text { Ok(()) } else { Err(status) })
}

/// Reads the certificate of the user root. This blocks while another process changes the directory.
fn load_root_tls(pki: &PkiDir) -> Result<DialTls, TlsError> {
    let trust =
        ServerTrust::Authorities { file: pki.file("ca.pem"), revoked: None, allowed: AllowedSubjects::Any };
    // The running member holds this lock while it replaces the key and the certificate, as after a recovery.
    let _lock = pki.lock()?;
    let identity = Some((pki.file("root.pem"), pki.file("root.key")));
    DialTls::new(DialTlsSettings { shown: identity, trust, protocol: TlsProtocol::default() })
}

pub(super) struct ClusterClient {
    channel: Channel,
    /// A refusal of this machine's certificate is permanent.
    ends_at_refusal: bool,
}

impl ClusterClient {
    pub(super) fn new(urls: &[String], dialer: PeerDialer) -> ClusterClient {
        let channel = Channel::new(endpoints(urls), Arc::new(dialer), ConnectionOptions::default());
        ClusterClient { channel, ends_at_refusal: false }
    }

    /// Returns a client whose calls end with [`SetupError::Removed`] if the cluster refuses its certificate.
    pub(crate) fn ending_at_refusal(self) -> ClusterClient {
        ClusterClient { ends_at_refusal: true, ..self }
    }

    /// Returns a client that presents the certificate of the user root.
    pub(super) async fn as_root(urls: &[String], pki: &PkiDir) -> Result<ClusterClient, SetupError> {
        let pki = pki.clone();
        let loaded = spawn_blocking(move || load_root_tls(&pki)).await;
        let tls = loaded.expect("reading certificates does not panic")?;
        Ok(ClusterClient::new(urls, PeerDialer::new(Some(Arc::new(tls)))))
    }

    async fn attempt<T>(&self, call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
        let late = || {
            self.channel
                .last_failure()
                .map_or_else(|| "no answer in time".to_owned(), |error| error.to_string())
        };
        self.channel
            .idle_timeout(CALL_TIMEOUT, call)
            .await
            .unwrap_or_else(|_| Err(Status::unavailable(late())))
    }

    /// Retries a call until it succeeds, or until `service` has ended.
    pub(super) async fn retry<T>(
        &self,
        what: &'static str,
        service: Option<&MemberService>,
        call: impl AsyncFn() -> Result<T, Status>,
    ) -> Result<T, SetupError> {
        let began = Instant::now();
        let mut has_reported = false;
        loop {
            let reason = match self.attempt(call()).await {
                Ok(response) => return Ok(response),
                Err(status) if self.ends_at_refusal && is_certificate_refusal(status.message()) => {
                    return Err(SetupError::Removed);
                }
                Err(status) if status.message() == errors::UNHEALTHY.text => UNHEALTHY.to_owned(),
                Err(status) => status.message().to_owned(),
            };
            service.map_or(Ok(()), MemberService::check_running)?;
            if began.elapsed() > STEP_TIMEOUT {
                return Err(SetupError::Stalled { what, reason });
            }
            if began.elapsed() > QUIET_TIME && !has_reported {
                eprintln!("Still trying to {what}: {reason}");
                has_reported = true;
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    fn cluster(&self) -> cluster_client::ClusterClient<Channel> {
        cluster_client::ClusterClient::new(self.channel.clone())
    }

    pub(super) async fn members(
        &self,
        service: Option<&MemberService>,
    ) -> Result<pb::MemberListResponse, SetupError> {
        let list = async || self.cluster().member_list(pb::MemberListRequest { linearizable: true }).await;
        Ok(self.retry("reach a member with a quorum", service, list).await?.into_inner())
    }

    /// Asks once. Returns whether a member has a quorum, or belongs to a cluster that has shut this machine out.
    pub(crate) async fn finds_live_cluster(&self) -> bool {
        let is_live = async |endpoint: &Endpoint| {
            let mut cluster = cluster_client::ClusterClient::new(self.channel.to_endpoint(endpoint));
            let request = pb::MemberListRequest { linearizable: true };
            match timeout(CALL_TIMEOUT, cluster.member_list(request)).await {
                Ok(Ok(_)) => true,
                Ok(Err(status)) => is_certificate_refusal(status.message()),
                Err(_) => false,
            }
        };
        join_all(self.channel.endpoints().iter().map(is_live)).await.contains(&true)
    }

    /// Asks once. Returns whether a quorum of the cluster with this hexadecimal id counts this member as its own.
    pub(crate) async fn finds_membership(&self, cluster_id: &str, member_id: &str) -> bool {
        let confirms = async |endpoint: &Endpoint| {
            let mut cluster = cluster_client::ClusterClient::new(self.channel.to_endpoint(endpoint));
            let request = pb::MemberListRequest { linearizable: true };
            let Ok(Ok(list)) = timeout(CALL_TIMEOUT, cluster.member_list(request)).await else {
                return false;
            };
            let list = list.into_inner();
            format!("{:x}", list.header.unwrap_or_default().cluster_id) == cluster_id
                && list.members.iter().any(|member| format!("{:x}", member.id) == member_id)
        };
        join_all(self.channel.endpoints().iter().map(confirms)).await.contains(&true)
    }

    /// Returns all settings of the cluster afterwards.
    pub(super) async fn change_settings(
        &self,
        values: SettingValues,
        is_automatic: bool,
    ) -> Result<SettingValues, SetupError> {
        let request = SettingsRequest { values, is_automatic };
        let change =
            async || match SettingsClient::new(self.channel.clone()).change_settings(request.clone()).await {
                Ok(response) => Ok(Ok(response.into_inner().values)),
                // A member of 0.4.0 refuses the first change until it has heard from every other member.
                Err(status) if status.code() == Code::FailedPrecondition => Ok(Ok(BTreeMap::new())),
                Err(status) if status.code() == Code::InvalidArgument => Ok(Err(status.message().to_owned())),
                Err(status) => Err(status),
            };
        let what = "give the cluster its settings";
        self.retry(what, None, change).await?.map_err(|reason| SetupError::Stalled { what, reason })
    }

    pub(super) async fn settings(&self) -> Result<SettingValues, SetupError> {
        self.change_settings(BTreeMap::new(), false).await
    }

    /// Sends later calls to these voters.
    pub(super) fn follow(&self, members: &[pb::Member]) {
        self.channel.set_endpoints(endpoints(&voter_urls(members)));
    }

    /// Returns `None` if authentication is on.
    pub(super) async fn count_keys(&self, service: &MemberService) -> Result<Option<u64>, SetupError> {
        let all = pb::RangeRequest {
            key: vec![0].into(),
            range_end: vec![0].into(),
            count_only: true,
            ..Default::default()
        };
        let count = async || match KvClient::new(self.channel.clone()).range(all.clone()).await {
            Err(status) if status.code() == Code::InvalidArgument => Ok(None),
            counted => counted.map(|response| Some(response.get_ref().count.unsigned_abs())),
        };
        self.retry("count the keys of the member that is here", Some(service), count).await
    }

    /// Gives each user a random password, unless authentication is on. Returns the names of those users.
    pub(super) async fn drop_unused_passwords(&self) -> Result<Vec<String>, SetupError> {
        let list = async || {
            let mut auth = AuthClient::new(self.channel.clone());
            if auth.auth_status(pb::AuthStatusRequest {}).await?.get_ref().enabled {
                return Ok(Vec::new());
            }
            Ok(auth.user_list(pb::AuthUserListRequest {}).await?.into_inner().users)
        };
        let names = self.retry("list the users", None, list).await?;
        for name in &names {
            let request = pb::AuthUserChangePasswordRequest {
                name: name.clone(),
                password: random_password(),
                ..Default::default()
            };
            let change =
                async || AuthClient::new(self.channel.clone()).user_change_password(request.clone()).await;
            self.retry("replace a password", None, change).await?;
        }
        Ok(names)
    }

    /// Creates the user root, and enables authentication. Nobody learns root's password, but `user passwd` can replace
    /// it. A user without a password could never get one.
    pub(super) async fn enable_auth(&self) -> Result<(), SetupError> {
        let root = || "root".to_owned();
        let password = random_password();
        let enable = async || {
            let mut auth = AuthClient::new(self.channel.clone());
            let user =
                pb::AuthUserAddRequest { name: root(), password: password.clone(), ..Default::default() };
            unless_done(auth.user_add(user).await, errors::USER_ALREADY_EXIST)?;
            unless_done(
                auth.role_add(pb::AuthRoleAddRequest { name: root() }).await,
                errors::ROLE_ALREADY_EXIST,
            )?;
            auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: root(), role: root() }).await?;
            auth.auth_enable(pb::AuthEnableRequest {}).await.map(drop)
        };
        self.retry("turn authentication on", None, enable).await
    }

    pub(crate) async fn set_peer_url(&self, id: u64, url: String) -> Result<(), SetupError> {
        let update = async || {
            self.cluster()
                .member_update(pb::MemberUpdateRequest { id, peer_urls: vec![url.clone()] })
                .await
                .map(drop)
        };
        self.retry("change the member's peer URL", None, update).await
    }

    pub(super) async fn add_learner(&self, url: String) -> Result<(), SetupError> {
        let request = pb::MemberAddRequest { peer_urls: vec![url], is_learner: true };
        let add =
            async || unless_done(self.cluster().member_add(request.clone()).await, errors::PEER_URL_EXIST);
        self.retry("add a learner", None, add).await
    }

    pub(super) async fn promote(&self, id: u64, service: &MemberService) -> Result<(), SetupError> {
        let promote = async || {
            unless_done(
                self.cluster().member_promote(pb::MemberPromoteRequest { id }).await,
                errors::MEMBER_NOT_LEARNER,
            )
        };
        self.retry("promote the learner", Some(service), promote).await
    }

    /// Asks until a member answers.
    pub(crate) async fn wait_for_status(&self) -> Result<pb::StatusResponse, SetupError> {
        let status = async || MaintenanceClient::new(self.channel.clone()).status(pb::StatusRequest {}).await;
        Ok(self.retry("ask a member for its status", None, status).await?.into_inner())
    }

    /// Asks once.
    pub(super) async fn status(&self) -> Option<pb::StatusResponse> {
        let mut maintenance = MaintenanceClient::new(self.channel.clone());
        self.attempt(maintenance.status(pb::StatusRequest {})).await.ok().map(tonic::Response::into_inner)
    }
}

fn random_password() -> String {
    format!("{:032x}", u128::from_le_bytes(random_secret()))
}

pub(crate) fn voter_urls(members: &[pb::Member]) -> Vec<String> {
    members.iter().filter(|member| !member.is_learner).flat_map(|member| member.client_urls.clone()).collect()
}

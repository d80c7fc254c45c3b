// SPDX-License-Identifier: Apache-2.0
//! The first step of `cairn join`: this machine trades its token for the cluster's CA.
//!
//! Owns      the claim and the keys that go with the token, and what becomes of a membership from before.
//! Holds     1. a refused token changes nothing here, and starts no member of another cluster than the server's;
//!           2. a machine that has its CA and its keys continues without a token;
//!           3. the store of a membership that has ended is moved aside, unless its own cluster still has a quorum.
//! Never     discards the CA key of another cluster.

use super::{
    address::PEER_PORT,
    cluster::ClusterClient,
    error::SetupError,
    flags::{self, JoinFlags},
    machine::{Machine, peer_dialer},
    service::MemberService,
    stores,
};
use crate::enrollment::{
    join::{JoinError, JoinGrant, JoiningMachine, request_grant},
    membership::now_s,
    replacement::write_proofs,
};
use bytes::Bytes;
use cairn_client::race;
use cairn_host::security::pki::{
    MemberAddress, PkiSettings, host_and_port,
    renewal::{OwnCertificate, id_of, new_key},
    token::{JoinRefusal, JoinToken, random_secret},
};
use cairn_member::{
    ClusterOrigin,
    peer::{
        client::members::{CLUSTER_ID, MEMBERS},
        transport::http::request_peer,
    },
};
use http::{Method, StatusCode};
use rcgen::KeyPair;
use std::time::{Duration, Instant};
use tokio::time::timeout;

const CLAIM_FILE: &str = "claim";
/// It has the id of the last token that was granted to this machine.
const TOKEN_ID_FILE: &str = "joined-with";
/// The timeout for the connection, and again for the exchange with a near server.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// A far server gets this many round trips more: for TLS, and for the writes that use up the token.
const EXCHANGE_ROUND_TRIPS: u32 = 20;

/// How this machine belongs to the cluster.
pub(super) struct Admission {
    /// They have the address from before, if the member is to move.
    pub settings: PkiSettings,
    /// The address that the flags ask for.
    pub member: MemberAddress,
}

struct Applicant<'a> {
    machine: &'a Machine,
    flags: &'a JoinFlags,
    token: &'a JoinToken,
    earlier: Option<&'a PkiSettings>,
}

pub(super) async fn admit(
    machine: &Machine,
    flags: &JoinFlags,
    token: Option<JoinToken>,
) -> Result<Admission, SetupError> {
    let earlier = machine.pki.settings_if_any()?;
    let enrolled = match &token {
        Some(token) => Applicant { machine, flags, token, earlier: earlier.as_ref() }.enrol().await,
        None => Err(SetupError::NoToken),
    };
    let is_of_this_cluster = token.as_ref().is_none_or(|token| machine.pki.is_pinned_by(token));
    let is_member = machine.has_secured_store()?;
    let has_joined = |earlier: &PkiSettings| !earlier.endpoints.is_empty() || is_member;
    match (enrolled, earlier) {
        (Err(SetupError::Join { error: JoinError::Refused(JoinRefusal::OtherCluster), .. }), _) => {
            Err(SetupError::OtherCluster(machine.pki.0.clone()))
        }
        // Continuing would start a member that the operator may have stopped for good.
        (Err(SetupError::Join { server, error }), _)
            if is_member && !is_own_cluster(machine, token.as_ref(), &server, &error).await? =>
        {
            Err(SetupError::NotAdmitted { server, error })
        }
        // The token of the first day is used up by now, and may be of an earlier authority.
        (Err(SetupError::NoToken | SetupError::Join { .. }), Some(earlier))
            if machine.pki.has_authority() && has_joined(&earlier) && (is_of_this_cluster || is_member) =>
        {
            let member =
                machine.address(&flags.member, Some(&earlier), || Ok(earlier.member.host.clone()))?;
            Ok(Admission {
                settings: PkiSettings { endpoints: machine.known_endpoints()?, ..earlier },
                member,
            })
        }
        (enrolled, _) => enrolled,
    }
}

/// Returns whether a server that has not granted the token belongs to the cluster of the member here.
async fn is_own_cluster(
    machine: &Machine,
    token: Option<&JoinToken>,
    server: &str,
    error: &JoinError,
) -> Result<bool, SetupError> {
    let own_id = machine.pki.members().cluster_id;
    // A member that has recorded no cluster has never served one.
    let Some(own) = machine.existing_member()?.filter(|_| !own_id.is_empty()) else { return Ok(true) };
    if !matches!(error, JoinError::Io(_)) {
        // The member may have been down for longer than its certificates last.
        machine.pki.renew()?;
        let (dialer, url) = (peer_dialer(&own)?, format!("https://{server}"));
        let request = request_peer(&dialer, &url, Method::GET, MEMBERS, &[], Bytes::new(), EXCHANGE_TIMEOUT);
        match request.await {
            Ok(response) if response.status == StatusCode::SERVICE_UNAVAILABLE => {}
            Ok(response) => return Ok(response.headers.get(CLUSTER_ID).is_some_and(|id| *id == own_id)),
            Err(_) => return Ok(false),
        }
    }
    // The server is down or starting, as after a reboot of all machines. Only the command that has joined may go on.
    if let Ok(joined_with) = machine.pki.read(TOKEN_ID_FILE) {
        return Ok(token.is_some_and(|token| token.id() == *joined_with));
    }
    // 0.3.0 did not record its token. Under systemd, a member needs no command after a reboot.
    let is_expected = machine.service.is_running() || matches!(machine.service, MemberService::Background(_));
    let has_joined = machine.pki.settings_if_any()?.is_some_and(|settings| !settings.endpoints.is_empty());
    let prefix = format!("https://{}:", server.rsplit_once(':').map_or(server, |(host, _)| host));
    Ok(is_expected && has_joined && own.initial_cluster_given.contains(&prefix))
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

impl Applicant<'_> {
    async fn enrol(&self) -> Result<Admission, SetupError> {
        let pki = &self.machine.pki;
        let (host, port) = host_and_peer_port(&self.flags.server);
        let server = host_and_port(&host, port);
        eprintln!("Asking {server} for admission.");
        // A machine without a store is a new member. The keys that it has may be those of the member that it was.
        let has_keys = OwnCertificate::CALLING.into_iter().all(|own| pki.key_id(own).is_some());
        let mut new_keys =
            if has_keys && self.machine.has_secured_store()? { None } else { Some(make_keys()?) };
        let mut response = self.exchange(&server, new_keys.as_ref()).await;
        if matches!(
            response,
            Err(SetupError::Join { error: JoinError::Refused(JoinRefusal::KeysRevoked), .. })
        ) {
            new_keys = Some(make_keys()?);
            response = self.exchange(&server, new_keys.as_ref()).await;
        }
        let (member, grant) = response?;
        if pki.has_authority() && !grant.knows_authority && !pki.is_pinned_by(self.token) {
            return Err(SetupError::OtherCluster(pki.0.clone()));
        }
        let is_foreign = pki.has_authority()
            && !pki.is_pinned_by(self.token)
            && pki.members().cluster_id != grant.cluster_id;
        // A copy knows the CA of its source, but has not replaced that cluster.
        if is_foreign && ClusterOrigin::parse(&grant.recovered_from).is_some_and(|origin| origin.is_copy) {
            return Err(SetupError::JoinsCopy(pki.0.clone()));
        }
        self.leave_old_cluster(&grant).await?;
        pki.write(TOKEN_ID_FILE, &self.token.id())?;

        let is_member = self.machine.has_secured_store()?;
        // A member follows a rotation by itself.
        if !is_member || !pki.has_authority() {
            if is_foreign {
                self.machine.archive_authority()?;
            }
            pki.set_authority(&grant.authority)?;
        }
        for (own, key) in OwnCertificate::CALLING.into_iter().zip(new_keys.iter().flatten()) {
            pki.write_key(own, key)?;
        }
        if !is_member {
            write_proofs(pki, &grant.replaces)?;
        }
        let present = match self.earlier {
            Some(earlier) if is_member => earlier.member.clone(),
            _ => member.clone(),
        };
        let JoinGrant { certificate_ttl_s, endpoints, .. } = grant;
        Ok(Admission { settings: PkiSettings { member: present, certificate_ttl_s, endpoints }, member })
    }

    /// Makes one exchange. Returns the member's address too, which may be the one from which this machine calls.
    async fn exchange(
        &self,
        server: &str,
        new_keys: Option<&[KeyPair; 2]>,
    ) -> Result<(MemberAddress, JoinGrant), SetupError> {
        let pki = &self.machine.pki;
        let failed = |error| SetupError::Join { server: server.to_owned(), error };
        let began = Instant::now();
        let connected = async { timeout(EXCHANGE_TIMEOUT, race::connect(server)).await? }.await;
        let stream = connected.map_err(|error| failed(error.into()))?;
        let limit = EXCHANGE_TIMEOUT + EXCHANGE_ROUND_TRIPS * began.elapsed();
        let own_host =
            || stream.local_addr().map(|own| own.ip().to_string()).map_err(|error| failed(error.into()));
        let member = self.machine.address(&self.flags.member, self.earlier, own_host)?;
        let own_id = |own| pki.key_id(own).unwrap_or_default();
        let machine = JoiningMachine {
            peer_url: member.peer_url(),
            key_ids: new_keys.map_or(OwnCertificate::CALLING.map(own_id), |keys| keys.each_ref().map(id_of)),
            authority_id: pki.authorities().ok().map(|mut held| held.remove(0).id),
            time_s: now_s(),
        };

        let is_first_attempt = !pki.file(CLAIM_FILE).exists();
        if is_first_attempt {
            pki.write_json(CLAIM_FILE, &random_secret())?;
        }
        let exchange =
            timeout(limit, request_grant(stream, self.token, pki.read_json(CLAIM_FILE)?, machine)).await;
        let result = exchange.unwrap_or_else(|late| Err(JoinError::Io(late.into())));
        let may_be_used =
            matches!(result, Ok(_) | Err(JoinError::Io(_) | JoinError::Refused(JoinRefusal::Unavailable)));
        if is_first_attempt && !may_be_used {
            pki.remove(CLAIM_FILE)?;
        }
        Ok((member, result.map_err(failed)?))
    }

    /// Stops a member that was removed, or whose cluster was replaced, and moves its store aside.
    async fn leave_old_cluster(&self, grant: &JoinGrant) -> Result<(), SetupError> {
        let own = self.machine.pki.members();
        let is_known = !own.member_id.is_empty() && !grant.member_ids.is_empty();
        let is_member = own.cluster_id == grant.cluster_id && grant.member_ids.contains(&own.member_id);
        let Some(earlier) = self.earlier else { return Ok(()) };
        if !is_known || is_member || !self.machine.has_secured_store()? {
            return Ok(());
        }
        if own.cluster_id != grant.cluster_id && self.machine.service.is_running() {
            let client = ClusterClient::as_root(&[earlier.member.client_url()], &self.machine.pki).await?;
            if client.finds_live_cluster().await {
                return Err(SetupError::OldClusterRuns);
            }
        }
        // A staging copy of 0.3.0 does not say that it is one. It must not take a member from its source either.
        if own.cluster_id != grant.cluster_id && !self.machine.pki.is_pinned_by(self.token) {
            let client = ClusterClient::as_root(&self.machine.known_endpoints()?, &self.machine.pki).await?;
            if client.finds_membership(&own.cluster_id, &own.member_id).await {
                return Err(SetupError::StillMember(own.cluster_id));
            }
        }
        self.machine.stop_member().await?;
        if own.cluster_id != grant.cluster_id {
            eprintln!("Comparing the previous store with the cluster.");
            let end = stores::read_end(&self.machine.data_dir()?);
            // The warning comes first, because a repeated command no longer finds a store that was moved.
            if let Some(warning) =
                stores::lost_writes_warning(end, ClusterOrigin::parse(&grant.recovered_from))
            {
                eprintln!(
                    "Warning: {warning}\nIf its cluster has revoked certificates or rotated the CA, repeat that here.\n\
                     Keep the store, and see \"Writes in an old store\" in docs/recovery.md."
                );
            }
        }
        self.machine.archive_store()
    }
}

fn make_keys() -> Result<[KeyPair; 2], SetupError> {
    Ok([new_key()?, new_key()?])
}

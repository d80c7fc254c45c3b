// SPDX-License-Identifier: Apache-2.0
//! Changes the address or the ports of an existing member.
//!
//! Holds     1. the address is checked before the cluster hears of it;
//!           2. the cluster knows the new address before the member restarts, because a member that the others cannot
//!              reach cannot tell them.
//! Never     changes the member's name, id or data.

use super::{
    cluster::ClusterClient,
    config_file::{ConfigFile, text},
    error::SetupError,
    machine::Machine,
};
use cairn_client::race;
use cairn_host::{
    dns::resolve,
    security::pki::{MemberAddress, host_and_port},
};
use std::time::Duration;
use tokio::{net::TcpListener, time::timeout};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Leaves the member stopped, with a config file for its new address.
pub(super) async fn relocate(
    machine: &Machine,
    old: &MemberAddress,
    new: &MemberAddress,
) -> Result<(), SetupError> {
    check_address(old, new).await?;
    eprintln!("Moving {} to {}.", new.name, new.peer_url());
    let endpoints = machine.known_endpoints()?;
    if endpoints.iter().any(|url| *url != old.client_url()) {
        // The quorum may need this member.
        machine.service.start().await?;
        let client = ClusterClient::as_root(&endpoints, &machine.pki).await?.ending_at_refusal();
        let members = client.members(None).await?.members;
        let own = machine.find_own(&members, old).or_else(|| machine.find_own(&members, new));
        client.set_peer_url(own.ok_or(SetupError::Removed)?.id, new.peer_url()).await?;
    }
    machine.service.stop().await?;
    let mut file = ConfigFile::read(&machine.config_file)?;
    file.set_address(new);
    if let Some(members) = file.get("initial-cluster").and_then(|members| members.as_str()) {
        let is_own = |entry: &str| entry.split_once('=').is_some_and(|(name, _)| name == new.name);
        let mut entries =
            Vec::from_iter(members.split(',').filter(|entry| !is_own(entry)).map(str::to_owned));
        entries.retain(|entry| !entry.ends_with(&format!("={}", new.peer_url())));
        entries.push(format!("{}={}", new.name, new.peer_url()));
        file.set("initial-cluster", text(entries.join(",")));
    }
    file.write()?;
    let mut settings = machine.pki.settings()?;
    settings.member = new.clone();
    Ok(machine.pki.set_settings(&settings)?)
}

/// An address is this machine's if it can listen there, or if the running member answers there, as behind NAT.
async fn check_address(old: &MemberAddress, new: &MemberAddress) -> Result<(), SetupError> {
    for (old_port, port) in [(old.client_port, new.client_port), (old.peer_port, new.peer_port)] {
        let is_own = [old.client_port, old.peer_port].contains(&port);
        let authority = host_and_port(&new.host, if is_own { 0 } else { port });
        let listener = async { TcpListener::bind(resolve(&authority).await?.as_slice()).await }.await;
        let error = match listener {
            Ok(_) => continue,
            Err(error) => error,
        };
        let is_taken = error.kind() == std::io::ErrorKind::AddrInUse;
        let connected = timeout(CONNECT_TIMEOUT, race::connect(&host_and_port(&new.host, old_port))).await;
        if is_taken || !matches!(connected, Ok(Ok(_))) {
            return Err(SetupError::CannotMove { url: new.peer_url(), error });
        }
    }
    Ok(())
}

// SPDX-License-Identifier: Apache-2.0
//! `cairn init`: a cluster of one, with TLS and authentication.
//!
//! Owns      the order of its steps.
//! Holds     1. the member asks for a certificate from its first moment on the network;
//!           2. a founder that loses its data does not found the cluster again.
//! Never     makes a second authority.

use super::{
    address,
    cluster::ClusterClient,
    config_file::{ConfigFile, text},
    error::SetupError,
    flags::InitFlags,
    machine::Machine,
    summary,
};
use crate::security::pki::{AuthorityPem, PkiSettings, SETTINGS_FILE};

/// A certificate is renewed with 60 days left, so the warnings at 30 and 14 days mean trouble.
const CERTIFICATE_TTL_S: u64 = 90 * 24 * 3600;

pub async fn run(flags: &InitFlags) -> Result<(), SetupError> {
    let machine = Machine::find(&flags.member.machine)?;
    let (_lock, pki, earlier) = (machine.lock().await?, &machine.pki, machine.pki.settings_if_any()?);
    if earlier.as_ref().is_some_and(|settings| !settings.endpoints.is_empty()) {
        return Err(SetupError::HasJoined(pki.0.clone()));
    }
    machine.check_old_member(flags.keep_data).await?;
    let member = machine.address(&flags.member, earlier.as_ref(), address::find_host)?;
    let ttl_s =
        flags.certificate_ttl.map(|ttl| ttl.as_secs()).or(earlier.as_ref().map(|old| old.certificate_ttl_s));
    if earlier.is_none() {
        eprintln!("Making an authority and certificates.");
        pki.set_authority(&AuthorityPem::generate()?)?;
    }
    let was_set_up = machine.is_set_up()?;
    if !was_set_up || machine.existing_member()?.is_none() && !has_founded(&machine)? {
        let certificate_ttl_s = ttl_s.unwrap_or(CERTIFICATE_TTL_S);
        machine.retire_old_member(flags.keep_data).await?;
        pki.set_settings(&PkiSettings { member: member.clone(), certificate_ttl_s, endpoints: Vec::new() })?;
        let mut file = machine.secured_config(&member, &flags.member)?;
        file.set("initial-cluster", text(format_args!("{}={}", member.name, member.peer_url())));
        file.set("initial-cluster-state", text("new"));
        // The member's id follows from the token, and an interrupted start may have written that id to its log.
        if !was_set_up {
            file.set("initial-cluster-token", text(format_args!("cairn-{:016x}", fastrand::u64(..))));
        }
        file.write()?;
    } else if ttl_s != earlier.map(|old| old.certificate_ttl_s) {
        return Err(SetupError::TooLate { flag: "certificate-ttl", file: pki.file(SETTINGS_FILE) });
    }
    pki.renew()?;
    eprintln!("Starting the member.");
    machine.service.start().await?;
    let client = ClusterClient::as_root(&[member.client_url()], pki)?;
    if let [only] = &client.members(Some(&machine.service)).await?.members[..]
        && only.peer_urls != [member.peer_url()]
    {
        client.set_peer_url(only.id, member.peer_url()).await?;
    }
    eprintln!("Turning authentication on.");
    client.enable_auth().await?;
    let mut file = ConfigFile::read(&machine.config_file)?;
    file.set("initial-cluster-state", text("existing"));
    file.write()?;
    summary::print(&machine, &client.members(None).await?, &flags.member.machine)
}

fn has_founded(machine: &Machine) -> Result<bool, SetupError> {
    Ok(machine.config()?.is_some_and(|config| !config.found_cluster))
}

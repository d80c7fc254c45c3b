// SPDX-License-Identifier: Apache-2.0
//! The name and the address that a new member advertises. If the machine has several addresses, the operator chooses.

use super::{
    error::SetupError,
    flags::{self, MemberFlags},
};
use cairn_host::security::pki::MemberAddress;
use std::{
    fs,
    io::{self, IsTerminal as _},
    net::IpAddr,
};

const CLIENT_PORT: u16 = 2379;
pub(crate) const PEER_PORT: u16 = 2380;

/// Takes each part from the flags, or from an earlier run, or from this machine.
pub(super) fn choose(
    flags: &MemberFlags,
    earlier: Option<&MemberAddress>,
    find_host: impl FnOnce() -> Result<String, SetupError>,
) -> Result<MemberAddress, SetupError> {
    let own_name = || flags::name(fs::read_to_string("/proc/sys/kernel/hostname").ok()?.trim()).ok();
    let name = flags.name.clone().or_else(|| Some(earlier?.name.clone())).or_else(own_name);
    Ok(MemberAddress {
        name: name.ok_or(SetupError::NoName)?,
        host: flags.address.clone().or_else(|| Some(earlier?.host.clone())).map_or_else(find_host, Ok)?,
        client_port: flags.client_port.or(earlier.map(|earlier| earlier.client_port)).unwrap_or(CLIENT_PORT),
        peer_port: flags.peer_port.or(earlier.map(|earlier| earlier.peer_port)).unwrap_or(PEER_PORT),
    })
}

/// Returns the only address of this machine, or asks a terminal for one of several. IPv6 counts only without IPv4.
pub(crate) fn find_host() -> Result<String, SetupError> {
    let mut found = if_addrs::get_if_addrs().map_err(SetupError::io("list the addresses of this machine"))?;
    found
        .retain(|interface| interface.is_oper_up() && !interface.is_loopback() && !interface.is_link_local());
    if found.iter().any(|interface| interface.ip().is_ipv4()) {
        found.retain(|interface| interface.ip().is_ipv4());
    }
    let listed =
        Vec::from_iter(found.iter().map(|interface| format!("{} ({})", interface.ip(), interface.name)));
    let chosen = match &found[..] {
        [] => return Err(SetupError::Address("this machine has only its loopback".into())),
        [only] => Some(only.ip()),
        _ if io::stdin().is_terminal() => {
            prompt_for_address(&listed).and_then(|at| found.get(at)).map(if_addrs::Interface::ip)
        }
        _ => None,
    };
    chosen
        .as_ref()
        .map(IpAddr::to_string)
        .ok_or_else(|| SetupError::Address(format!("this machine has {}", listed.join(", "))))
}

fn prompt_for_address(addresses: &[String]) -> Option<usize> {
    eprintln!("This machine has several addresses:");
    addresses.iter().zip(1..).for_each(|(address, number)| eprintln!("  {number}  {address}"));
    eprint!("At which do the other machines reach it? Type its number: ");
    io::stdin().lines().next()?.ok()?.trim().parse::<usize>().ok()?.checked_sub(1)
}

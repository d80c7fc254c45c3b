// SPDX-License-Identifier: Apache-2.0
//! Finds the member that has dialled a connection.
//!
//! Owns      the question to the kernel about one socket, and the search among the members' files.
//! Holds     1. it works for any program, so for etcd too;
//!           2. its cost does not grow with the number of sockets on the machine, if the kernel has `sock_diag`.
//! Never     reads a byte of the connection.

use std::fs;
use std::io::{self, Read as _};
use std::net::Ipv4Addr;
use std::time::Duration;

use rustix::process::Pid;
use socket2::{Domain, Protocol, Socket, Type};

use crate::proxy::Shared;

/// How often to look for the dialling process, and the pause between two looks.
const TRIES: u32 = 20;
const WAIT: Duration = Duration::from_millis(25);

/// The inode of a socket that its process has closed.
const CLOSED: u32 = 0;

/// Returns the member whose process owns the connection between two ports. A new process may become known only a
/// moment later, so this tries several times. `None` if the process has closed the connection.
pub(super) async fn find(shared: &Shared, from: u16, to: u16) -> Option<usize> {
    for _ in 0..TRIES {
        let inode = match query_inode(from, to) {
            Ok(inode) => Some(inode),
            Err(_) => tokio::task::spawn_blocking(move || search_inode(from, to)).await.ok()?,
        };
        if inode == Some(CLOSED) {
            return None;
        }
        let pids = shared.state().pids.clone();
        let is_owner = |pid: Pid| inode.is_some_and(|inode| has_socket(pid, inode));
        if let Some((member, _)) = pids.into_iter().find(|(_, pid)| is_owner(*pid)) {
            return Some(member);
        }
        tokio::time::sleep(WAIT).await;
    }
    None
}

/// Asks the kernel for the inode of the socket between two loopback ports. `man 7 sock_diag` has the layouts.
fn query_inode(from: u16, to: u16) -> io::Result<u32> {
    const AF_NETLINK: i32 = 16;
    const NETLINK_SOCK_DIAG: i32 = 4;
    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    const NLM_F_REQUEST: u16 = 1;
    const AF_INET: u8 = 2;
    const IPPROTO_TCP: u8 = 6;
    const REQUEST_BYTES: u32 = 72;
    const KIND_OFFSET: usize = 4;
    const INODE_OFFSET: usize = 84;
    let address = [&Ipv4Addr::LOCALHOST.octets()[..], &[0; 12]].concat();
    let request = [
        // `nlmsghdr`, without a sequence number or a sender.
        &REQUEST_BYTES.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &[0; 8],
        // `inet_diag_req_v2`, for all states.
        &[AF_INET, IPPROTO_TCP, 0, 0],
        &[0xff; 4],
        // `inet_diag_sockid`, for any interface and any cookie.
        &from.to_be_bytes(),
        &to.to_be_bytes(),
        &address,
        &address,
        &[0; 4],
        &[0xff; 8],
    ];
    let mut socket =
        Socket::new(Domain::from(AF_NETLINK), Type::DGRAM, Some(Protocol::from(NETLINK_SOCK_DIAG)))?;
    // The kernel answers before this returns.
    socket.send(&request.concat())?;
    let mut response = [0; 512];
    let len = socket.read(&mut response)?;
    let is_found = response[KIND_OFFSET..].starts_with(&SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    match response[..len].get(INODE_OFFSET..).and_then(|rest| rest.first_chunk()) {
        Some(inode) if is_found => Ok(u32::from_ne_bytes(*inode)),
        _ => Err(io::ErrorKind::NotFound.into()),
    }
}

/// Does what [`query_inode`] does by a read of all sockets, which is slow and may skip lines.
fn search_inode(from: u16, to: u16) -> Option<u32> {
    let table = fs::read_to_string("/proc/net/tcp").ok()?;
    let ends = format!(" 0100007F:{from:04X} 0100007F:{to:04X} ");
    let line = table.lines().find(|line| line.contains(&ends))?;
    line.split_whitespace().nth(9)?.parse().ok()
}

fn has_socket(pid: Pid, inode: u32) -> bool {
    let socket = format!("socket:[{inode}]");
    let Ok(files) = fs::read_dir(format!("/proc/{}/fd", pid.as_raw_nonzero())) else { return false };
    files.flatten().any(|file| fs::read_link(file.path()).is_ok_and(|to| to.to_string_lossy() == socket))
}

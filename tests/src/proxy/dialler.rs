// SPDX-License-Identifier: Apache-2.0
//! Finds the member that has dialled a connection.
//!
//! Owns      the search in `/proc`.
//! Holds     it works for any program, so for etcd too.
//! Never     reads a byte of the connection.

use std::fs;
use std::time::Duration;

use rustix::process::Pid;

use crate::proxy::Shared;

/// How often to look for the dialling process, and the pause between two looks.
const TRIES: u32 = 20;
const WAIT: Duration = Duration::from_millis(25);

/// Returns the member whose process owns the connection between two ports. A new process may become known only a
/// moment later, and a read of a busy table of sockets may skip lines, so this tries several times. `None` if the
/// process has ended.
pub(super) async fn find(shared: &Shared, from: u16, to: u16) -> Option<usize> {
    for _ in 0..TRIES {
        let pids = shared.state().pids.clone();
        let find_member = move || {
            let inode = inode_of(from, to)?;
            pids.into_iter().find(|(_, pid)| has_socket(*pid, &inode))
        };
        if let Some((member, _)) = tokio::task::spawn_blocking(find_member).await.ok()? {
            return Some(member);
        }
        tokio::time::sleep(WAIT).await;
    }
    None
}

/// Returns the inode of the socket between two loopback ports. Sockets to other ports may send from the same one.
fn inode_of(from: u16, to: u16) -> Option<String> {
    let table = fs::read_to_string("/proc/net/tcp").ok()?;
    let ends = format!(" 0100007F:{from:04X} 0100007F:{to:04X} ");
    let line = table.lines().find(|line| line.contains(&ends))?;
    Some(line.split_whitespace().nth(9)?.to_owned())
}

fn has_socket(pid: Pid, inode: &str) -> bool {
    let socket = format!("socket:[{inode}]");
    let Ok(files) = fs::read_dir(format!("/proc/{}/fd", pid.as_raw_nonzero())) else { return false };
    files.flatten().any(|file| fs::read_link(file.path()).is_ok_and(|to| to.to_string_lossy() == socket))
}

// SPDX-License-Identifier: Apache-2.0
//! Tells systemd that the service is ready.
//!
//! Owns      one datagram to the socket in `NOTIFY_SOCKET`.
//! Never     sends anything else: no STOPPING, no watchdog (SD-1).

use std::{
    io,
    os::{
        linux::net::SocketAddrExt as _,
        unix::net::{SocketAddr, UnixDatagram},
    },
};
use tracing::{info, warn};

/// Tells the init system, if there is one, and logs the result.
pub fn notify_ready() {
    info!("notifying init daemon");
    let Some(socket) = std::env::var("NOTIFY_SOCKET").ok().filter(|socket| !socket.is_empty()) else {
        return;
    };
    match send_ready(&socket) {
        Ok(()) => info!("successfully notified init daemon"),
        Err(error) => warn!(%error, "failed to notify init daemon"),
    }
}

/// Sends `READY=1` to the socket. A name that begins with `@` is an abstract socket.
pub fn send_ready(socket: &str) -> io::Result<()> {
    let address = match socket.strip_prefix('@') {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(b"READY=1", &address).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule: SD-1
    #[test]
    fn the_socket_gets_the_one_word() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("notify");
        let socket = UnixDatagram::bind(&path).expect("bound");
        send_ready(path.to_str().expect("text")).expect("sent");
        let mut bytes = [0; 16];
        let len = socket.recv(&mut bytes).expect("received");
        assert_eq!(&bytes[..len], b"READY=1");
        assert!(send_ready("/no/such/socket").is_err());
    }
}

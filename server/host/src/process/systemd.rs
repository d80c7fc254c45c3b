// SPDX-License-Identifier: Apache-2.0
//! Notifies systemd that the service is ready, or that its start needs more time. It sends nothing else (SD-1).

use super::protections::{self, Protection};
use std::{
    io,
    os::{
        linux::net::SocketAddrExt as _,
        unix::net::{SocketAddr, UnixDatagram},
    },
    time::Duration,
};
use tracing::info;

/// How often a startup that makes progress asks for more time, and for how much.
const EXTEND_EVERY: Duration = Duration::from_secs(10);
const EXTENSION: Duration = Duration::from_secs(15 * 60);

fn notify_socket() -> Option<String> {
    std::env::var("NOTIFY_SOCKET").ok().filter(|socket| !socket.is_empty())
}

/// Extends `TimeoutStartSec` while `gets_on` returns true, until the caller drops this future.
pub async fn extend_start(gets_on: impl Fn() -> bool) {
    if let Some(socket) = notify_socket() {
        extend_start_at(&socket, gets_on).await;
    }
}

async fn extend_start_at(socket: &str, gets_on: impl Fn() -> bool) {
    let message = format!("EXTEND_TIMEOUT_USEC={}", EXTENSION.as_micros());
    loop {
        tokio::time::sleep(EXTEND_EVERY).await;
        if gets_on()
            && let Err(error) = send(socket, &message)
        {
            protections::report(Protection::SYSTEMD_NOTIFY, error);
        }
    }
}

/// Notifies the init system, if there is one, and logs the result.
pub fn notify_ready() {
    info!("notifying init daemon");
    let Some(socket) = notify_socket() else { return };
    match send_ready(&socket) {
        Ok(()) => info!("successfully notified init daemon"),
        Err(error) => protections::report(Protection::SYSTEMD_NOTIFY, error),
    }
}

/// Sends `READY=1` to the socket. A name that begins with `@` is an abstract socket.
pub(crate) fn send_ready(socket: &str) -> io::Result<()> {
    send(socket, "READY=1")
}

fn send(socket: &str, message: &str) -> io::Result<()> {
    let address = match socket.strip_prefix('@') {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &address).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_start_asks_for_more_time_only_while_it_gets_on() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("notify");
        let (socket, mut bytes) = (UnixDatagram::bind(&path).expect("bound"), [0; 64]);
        socket.set_nonblocking(true).expect("a socket");
        for gets_on in [false, true] {
            let extending = extend_start_at(path.to_str().expect("text"), || gets_on);
            tokio::time::timeout(EXTEND_EVERY * 3 / 2, extending).await.expect_err("it never ends");
            let received = socket.recv(&mut bytes).ok().map(|len| &bytes[..len]);
            assert_eq!(received, gets_on.then_some(&b"EXTEND_TIMEOUT_USEC=900000000"[..]));
        }
    }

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

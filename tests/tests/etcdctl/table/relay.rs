// SPDX-License-Identifier: Apache-2.0
//! A TCP relay between a client and a server. It makes sure that a command meets its fault.
//!
//! Owns      a listening port, and the connections through it.
//! Never     changes or drops a byte: it only delays them.

use std::io;
use std::sync::{Arc, LazyLock};

use regex::bytes::Regex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

use super::cluster::{Login, Phase};

const CHUNK_BYTES: usize = 16 << 10;

static TOKEN: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"[a-zA-Z]{16}\.[0-9]+").expect("a pattern"));

#[derive(Clone)]
pub(super) enum Delay {
    /// Holds all connections until the fault is imminent, so that the client begins on another member.
    UntilFault(watch::Receiver<Phase>),
    /// Holds the first token on its way to the client until that token has ended.
    UntilTokenEnds(Arc<Login>),
}

pub(super) struct Relay {
    pub address: String,
    task: JoinHandle<()>,
}

impl Relay {
    pub(super) async fn start(target: String, delay: Delay) -> Relay {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("the loopback has ports");
        let address = listener.local_addr().expect("it is bound").to_string();
        let task = tokio::spawn(async move {
            // A connection that fails closes both ends, so the client learns of it.
            let mut connections = JoinSet::new();
            loop {
                let (client, _) = listener.accept().await.expect("the relay takes a connection");
                connections.spawn(carry(client, target.clone(), delay.clone()));
            }
        });
        Relay { address, task }
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn carry(mut client: TcpStream, target: String, mut delay: Delay) -> io::Result<()> {
    if let Delay::UntilFault(phase) = &mut delay {
        phase.wait_for(|phase| *phase >= Phase::Imminent).await.map_err(io::Error::other)?;
    }
    let mut server = TcpStream::connect(target).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (mut from_client, mut to_client) = client.split();
    let (mut from_server, mut to_server) = server.split();
    let responses = async {
        let mut chunk = vec![0; CHUNK_BYTES];
        loop {
            let length = from_server.read(&mut chunk).await?;
            match &delay {
                _ if length == 0 => return Ok(()),
                Delay::UntilTokenEnds(login) if TOKEN.is_match(&chunk[..length]) => login.end_token().await,
                _ => {}
            }
            to_client.write_all(&chunk[..length]).await?;
        }
    };
    tokio::select! {
        sent = tokio::io::copy(&mut from_client, &mut to_server) => sent.map(drop),
        received = responses => received,
    }
}

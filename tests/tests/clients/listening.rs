// SPDX-License-Identifier: Apache-2.0
//! A daemon with an empty store that listens on one transport.
//!
//! Owns      its certificates and its Unix socket.
//! Holds     when `start` returns, the daemon has answered a read.
//! Never     runs a client.

use std::process::Command;

use cairn_tests::server::{Program, Server, free_ports};
use cairn_tests::tools;
use tempfile::TempDir;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Transport {
    Tcp,
    Tls,
    Unix,
    /// Three addresses of the daemon, which a client takes for a list of members.
    Members,
}

pub(super) struct Listening {
    /// The URLs of the transport, with commas between them.
    pub urls: String,
    /// The file of the authority that has signed the daemon's certificate. It exists only for TLS.
    pub authority: String,
    _server: Server,
    _dir: TempDir,
}

impl Listening {
    pub(super) async fn start(transport: Transport, program: Program) -> Listening {
        let dir = tempfile::tempdir().expect("a directory");
        let file = |name| dir.path().join(name).display().to_string();
        let mut server = Server::idle(program);
        let first = server.url();
        let (second, third) = free_ports();
        let urls = match transport {
            Transport::Tcp => first.clone(),
            Transport::Tls => format!("https://127.0.0.1:{second}"),
            Transport::Unix => format!("unix://{}", file("cairn.sock")),
            Transport::Members => format!("{first},http://127.0.0.1:{second},http://127.0.0.1:{third}"),
        };
        if transport == Transport::Tls {
            for args in [&["init"][..], &["issue", "server", "server", "--hosts=127.0.0.1,localhost"]] {
                let args = [&["cert"], args, &["--dir=."]].concat();
                let output = Command::new(tools::cairn())
                    .args(args)
                    .current_dir(&dir)
                    .output()
                    .expect("the daemon runs");
                assert!(output.status.success(), "{output:?}");
            }
            server.give([
                format!("--cert-file={}", file("server.pem")),
                format!("--key-file={}", file("server.key")),
            ]);
        }
        // `begun` asks at `first`.
        let all = if urls.starts_with(&first) { urls.clone() } else { format!("{urls},{first}") };
        server.give([format!("--listen-client-urls={all}")]);
        server.begin();
        server.begun().await;
        Listening { urls, authority: file("ca.pem"), _server: server, _dir: dir }
    }
}

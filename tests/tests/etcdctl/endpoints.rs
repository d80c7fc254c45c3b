// SPDX-License-Identifier: Apache-2.0
//! The forms of `--endpoints` that etcd's tool and proxy take.
//!
//! Holds     each form reaches the member with etcd's program and with ours.

use std::path::Path;
use std::time::Instant;

use cairn_tests::cluster::HUNG;
use cairn_tests::server::{Program, Server};
use cairn_tests::{scale, tools};

use crate::etcdctl::process::{Outcome, Process, link_as_etcdctl};

const FORMS: &[&str] = &[
    "127.0.0.1:PORT",
    ":PORT",
    "http://:PORT",
    "http://127.0.0.1:PORT/",
    "http://127.0.0.1:PORT/v3",
    "\"127.0.0.1:PORT\"",
    "127.0.0.1:PORT,",
];

async fn put(tool: &Path, endpoints: &str) -> Outcome {
    let process = Process::start(tool, [&format!("--endpoints={endpoints}"), "put", "k", "v"]);
    assert_eq!(process.succeeded(Instant::now() + HUNG).await?, "OK\n");
    Ok(())
}

fn forms(server: &Server) -> impl Iterator<Item = String> {
    FORMS.iter().map(|form| form.replace("PORT", &server.client_port().to_string()))
}

#[tokio::test]
async fn our_tool_takes_the_endpoints_that_etcds_takes() {
    let Some(etcd) = tools::etcd() else { return };
    let server = Server::start(Program::cairn()).await;
    let dir = tempfile::tempdir().expect("a directory");
    let mut programs = vec![etcd.etcdctl, link_as_etcdctl(dir.path()), tools::cairnctl()];
    programs.extend(scale::is_full().then(tools::etcd_3_7_tools).flatten().map(|dir| dir.join("etcdctl")));
    let mut wrong = Vec::new();
    for form in forms(&server) {
        for tool in &programs {
            wrong
                .extend(put(tool, &form).await.err().map(|e| format!("{} with {form}: {e}", tool.display())));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[tokio::test]
async fn our_tool_refuses_the_endpoints_of_two_clusters() {
    let deadline = Instant::now() + HUNG;
    let program = Program::cairn().arg("--bcrypt-cost=4");
    let (first, second) = tokio::join!(Server::start(program.clone()), Server::start(program));
    let start = |endpoints: &str, command: &str| {
        Process::start(&tools::cairnctl(), ["--endpoints", endpoints].into_iter().chain(command.split(' ')))
    };
    let both = format!("{},{}", first.url(), second.url());
    let is_refused = async |command| {
        // An endpoint that responds late passes the check, as it may on a busy machine.
        loop {
            let process = start(&both, command);
            let status = process.ended(deadline).await.expect("it is refused in time");
            if status == 128 && process.stderr().contains("list only the endpoints of one cluster") {
                return;
            }
        }
    };
    is_refused("put k v").await;
    is_refused("status").await;
    for server in [&first, &second] {
        for command in ["user add root:secret", "user grant-role root root", "auth enable"] {
            start(&server.url(), command).succeeded(deadline).await.expect("a step to authentication");
        }
    }
    is_refused("--user=root:secret put k v").await;
}

#[tokio::test]
async fn our_proxy_takes_the_endpoints_that_etcds_takes() {
    let Some(etcd) = tools::etcd() else { return };
    let server = Server::start(Program::cairn()).await;
    let mut wrong = Vec::new();
    for form in forms(&server) {
        for program in [&etcd.etcd, &tools::cairn()] {
            let outcome = match Process::start_proxy(program, &form, Instant::now() + HUNG).await {
                Ok((_proxy, address)) => put(&etcd.etcdctl, &address).await,
                Err(failure) => Err(failure),
            };
            wrong.extend(outcome.err().map(|e| format!("{} with {form}: {e}", program.display())));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

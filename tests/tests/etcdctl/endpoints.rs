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

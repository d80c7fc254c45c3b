// SPDX-License-Identifier: Apache-2.0
//! docs/security-setup.md: change the certificate authority of running members.
//!
//! Owns      the files of both authorities, and the three phases of the change.
//! Holds     1. in each phase members accept each other, and every member accepts the client;
//!           2. in the end no member accepts a certificate of the old authority.

use std::fs;

use cairn_tests::server::{Server, free_ports};
use cairn_tests::tools;
use rand::Rng as _;

use crate::drills::drill::{Drill, LONG_TIMEOUTS, finish, start};
use crate::drills::operator::Step;
use crate::drills::record::{Operation, Put};

pub(super) async fn change_authority(drill: &mut Drill) {
    make_authority(drill, "certs").await;
    let mut members = drill.new_members(&drill.cairn_program());
    let secure_urls = secure(drill, &mut members);
    start(&mut members).await;
    drill.write_history(&mut members).await;
    fs::create_dir(drill.path("old")).expect("the directory is ours");
    copy(drill, "certs", "old", &["root.pem", "root.key"]);
    make_authority(drill, "new").await;

    for phase in 1..=3 {
        let writer = drill.start_writer(&members);
        match phase {
            1 => trust_both(drill),
            2 => copy(drill, "new", "certs", &["members.key", "members.pem", "root.key", "root.pem"]),
            _ => copy(drill, "new", "certs", &["ca.pem", "ca.key"]),
        }
        // Open connections stay, so only a restart shows that the members accept each other.
        let member = &mut members[drill.rng.random_range(0..secure_urls.len())];
        drill.stop(member).await;
        member.restart().await;
        finish(writer).await;
        for url in &secure_urls {
            let line = format!("{} lease list {LONG_TIMEOUTS}", client_flags(url, "certs"));
            drill.run(Step::plain(drill.etcd.etcdctl.clone(), line), &mut members).await;
        }
        let line = format!("{} put phase {phase}", client_flags(&secure_urls.join(","), "certs"));
        let output = drill.run_once(&mut Step::plain(tools::cairnctl(), line), &mut []).await;
        let put = Operation::Put(Put { key: "phase".into(), value: phase.to_string().into(), lease: 0 });
        match output.status.success() {
            true => drill.workload.record.borrow_mut().acknowledge(put),
            false => drill.workload.record.borrow_mut().pending = Some(put),
        }
        drill.verify(&members).await;
    }
    for url in &secure_urls {
        let line = format!("{} lease list", client_flags(url, "old"));
        let output = drill.run_once(&mut Step::plain(tools::cairnctl(), line), &mut []).await;
        assert!(!output.status.success(), "{url} accepts a certificate of the old authority");
    }
}

async fn make_authority(drill: &mut Drill, dir: &str) {
    let init = format!("init --name={dir}");
    for command in [&init, "issue peer members --hosts=localhost,127.0.0.1", "issue client root"] {
        drill.run(Step::plain(tools::cairn(), format!("cert {command} --dir={dir}")), &mut []).await;
    }
}

/// Gives the members TLS among each other, and a second port with TLS for clients. Returns the URLs of these ports.
fn secure(drill: &Drill, members: &mut [Server]) -> Vec<String> {
    let certs = drill.path("certs");
    let https = |url: String| url.replace("http://", "https://");
    let cluster = https(crate::drills::drill::initial_cluster(members));
    let secure_one = |member: &mut Server| {
        let url = format!("https://127.0.0.1:{}", free_ports().0);
        let peer = https(member.peer_url());
        member.give([
            cluster.clone(),
            format!("--listen-client-urls={},{url}", member.url()),
            format!("--listen-peer-urls={}", https(drill.world.listen_peer_url(member))),
            format!("--initial-advertise-peer-urls={peer}"),
        ]);
        for side in ["", "peer-"] {
            member.give([
                format!("--{side}cert-file={}", certs.join("members.pem").display()),
                format!("--{side}key-file={}", certs.join("members.key").display()),
                format!("--{side}trusted-ca-file={}", certs.join("ca.pem").display()),
                format!("--{side}client-cert-auth"),
            ]);
        }
        drill.world.expose(member, &url)
    };
    members.iter_mut().map(secure_one).collect()
}

fn client_flags(urls: &str, dir: &str) -> String {
    format!("--endpoints={urls} --cacert=certs/ca.pem --cert={dir}/root.pem --key={dir}/root.key")
}

fn trust_both(drill: &Drill) {
    let [old, new] =
        ["certs/ca.pem", "new/ca.pem"].map(|file| fs::read(drill.path(file)).expect("an authority"));
    fs::write(drill.path("certs/ca.pem"), [old, new].concat()).expect("the file is ours");
}

fn copy(drill: &Drill, from: &str, to: &str, files: &[&str]) {
    for file in files {
        fs::copy(drill.path(from).join(file), drill.path(to).join(file)).expect("the files are ours");
    }
}

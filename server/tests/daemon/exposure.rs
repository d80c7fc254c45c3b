// SPDX-License-Identifier: Apache-2.0
//! Tests that a mistake of an operator exposes neither a key nor the data.

use crate::support::{run, run_to_end, start_daemon};
use cairn_insight::{FactsRequest, diagnosis::Diagnosis, insight_client::InsightClient};
use cairn_tests::request::with_token;
use cairn_tests::server::Server;
use std::fs;

#[test]
fn no_error_has_a_part_of_a_key_that_has_lost_its_line_breaks() {
    let dir = tempfile::tempdir().expect("a directory");
    let cairn = |line: &str| run_to_end(&Vec::from_iter(line.split(' ')), dir.path());
    for line in ["cert init", "cert issue server m --hosts=localhost"] {
        assert_eq!(cairn(line).0, Some(0), "{line}");
    }
    let key = fs::read_to_string(dir.path().join("certs/ca.key")).expect("a key");
    let part = &key.lines().nth(2).expect("a third line")[..16];
    let codes = format!("{:?}", part.as_bytes());
    let member = "--listen-client-urls=https://127.0.0.1:0 --advertise-client-urls=https://127.0.0.1:1 \
                  --listen-peer-urls=http://127.0.0.1:0 --cert-file=certs/m.pem --key-file=certs/m.key";
    let mut commands = Vec::from_iter(
        ["key-file", "cert-file", "trusted-ca-file"].map(|flag| format!("{member} --{flag}=certs/ca.key")),
    );
    commands.push("cert issue client alice".to_owned());
    let as_header = key.replacen("-----\n", "-----\nnote\n\n", 1).replace("note", part);
    for damaged in [key.replace('\n', " "), key.replace('\n', "\\n"), key.replace('\n', ""), as_header] {
        fs::write(dir.path().join("certs/ca.key"), &damaged).expect("written");
        for command in &commands {
            let (status, output, errors) = cairn(command);
            let printed = output + &errors;
            // `cairn cert` can read some of these forms.
            let is_refused = status == Some(1) && printed.contains("ca.key");
            assert!(is_refused || command.starts_with("cert"), "{command}: {printed}");
            assert!(
                !printed.contains(part) && !printed.contains(codes.trim_matches(['[', ']'])),
                "{printed}"
            );
        }
    }
}

async fn findings(daemon: &Server, token: &str) -> Vec<&'static str> {
    let facts = InsightClient::new(daemon.client().await.channel)
        .facts(with_token(token, FactsRequest::default()))
        .await;
    let diagnosis = Diagnosis::of(facts.expect("facts").get_ref());
    diagnosis.findings.iter().map(|finding| finding.id).filter(|id| id.ends_with("-port-open")).collect()
}

#[test]
fn certificates_that_no_listener_asks_for_stop_a_new_member_and_are_reported_for_an_old_one() {
    let flags = ["--client-cert-auth", "--peer-client-cert-auth", "--bcrypt-cost=4"];
    let empty = tempfile::tempdir().expect("a directory");
    for flag in &flags[..2] {
        let urls = ["--listen-client-urls=http://127.0.0.1:0", "--advertise-client-urls=http://127.0.0.1:1"];
        let (status, _, errors) =
            run_to_end(&[flag, urls[0], urls[1], "--listen-peer-urls=http://127.0.0.1:0"], empty.path());
        assert!(
            status == Some(1) && errors.contains(&format!("{flag} has no effect without TLS")),
            "{errors}"
        );
    }

    let mut daemon = run(start_daemon(&[]));
    assert_eq!(run(findings(&daemon, "")), [""; 0]);
    run(async {
        daemon.stop().await;
        daemon.give(flags.map(str::to_owned));
        daemon.restart().await;
        assert_eq!(findings(&daemon, "").await, ["client-port-open", "peer-port-open"]);
        let users = crate::auth::Users::of(&daemon, &[]).await;
        assert_eq!(findings(&daemon, &users.tokens["root"]).await, ["peer-port-open"]);
    });
}

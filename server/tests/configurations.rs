// SPDX-License-Identifier: Apache-2.0
//! Tests the configurations of real tools in `tests/data/configurations.txt`, with the results of etcd and of Cairn.

use cairn::config::{
    DaemonOptions,
    raw::{ConfigWarning, Invocation, RawConfig},
};
use cairn_common::syntax::format_duration;
use cairn_member::AutoCompaction;
use std::{collections::BTreeMap, net::IpAddr, time::Duration};

const TABLE: &str = include_str!("../../tests/data/configurations.txt");

#[derive(Default)]
struct Case {
    name: &'static str,
    arguments: Vec<String>,
    environment: Vec<(String, String)>,
    file: Option<String>,
    etcd_starts: Option<bool>,
    cairn_starts: Option<bool>,
    /// The values in etcd, or in Cairn if they differ.
    values: BTreeMap<&'static str, &'static str>,
    says: Vec<&'static str>,
}

fn cases() -> Vec<Case> {
    let mut cases: Vec<Case> = Vec::new();
    for line in TABLE.lines() {
        if let Some(name) = line.strip_prefix("== ") {
            cases.push(Case { name, ..Case::default() });
            continue;
        }
        let Some(case) = cases.last_mut() else { continue };
        let word = line.split([' ', ':']).nth(1);
        if line.starts_with("--") {
            case.arguments.extend(line.split(' ').map(str::to_owned));
        } else if let Some(variable) = line.strip_prefix("$ ") {
            let (name, value) = variable.split_once('=').expect("a variable");
            let value = value.replace("\\r", "\r").replace("\\n", "\n");
            case.environment.push((name.to_owned(), value));
        } else if let Some(text) = line.strip_prefix('|') {
            let file = case.file.get_or_insert_default();
            file.push_str(text.strip_prefix(' ').unwrap_or(text));
            file.push('\n');
        } else if line.starts_with("etcd ") {
            case.etcd_starts = Some(word == Some("starts"));
        } else if line.starts_with("cairn ") {
            assert!(line.contains(": "), "{line}: a difference has a reason");
            case.cairn_starts = Some(word == Some("starts"));
            case.values.clear();
        } else if let Some(text) = line.strip_prefix("says ") {
            case.says.push(text);
        } else if let Some((key, value)) = line.trim_start().split_once(" = ") {
            case.values.insert(key, value);
        } else {
            assert!(line.is_empty(), "{}: {line}", case.name);
        }
    }
    cases
}

fn validate(case: &Case) -> Result<(DaemonOptions, Vec<ConfigWarning>), String> {
    let mut arguments = case.arguments.clone();
    let dir = tempfile::tempdir().expect("a directory");
    if let Some(text) = &case.file {
        let path = dir.path().join("etcd.yml");
        std::fs::write(&path, text).expect("written");
        arguments.push(format!("--config-file={}", path.display()));
    }
    match RawConfig::read(&arguments, case.environment.iter().cloned()) {
        Ok(Invocation::Serve(given)) => {
            let address = || Some(IpAddr::from([10, 0, 0, 1]));
            DaemonOptions::on_host(&given, address).map_err(|error| error.to_string())
        }
        Ok(other) => panic!("{}: {other:?}", case.name),
        Err(error) => Err(error.to_string()),
    }
}

/// Returns the values in etcd's words and order. URLs are in alphabetical order.
fn settings_of(config: &DaemonOptions) -> BTreeMap<&'static str, String> {
    let sorted = |mut urls: Vec<String>| {
        urls.sort_unstable();
        urls.join(",")
    };
    let listen =
        |urls: &[cairn_host::net::urls::ListenUrl]| sorted(urls.iter().map(|u| u.text.clone()).collect());
    let ms = |ms| format_duration(Duration::from_millis(ms));
    let (mode, retention) = match config.auto_compaction {
        AutoCompaction::Off => ("periodic", Duration::ZERO),
        AutoCompaction::Periodic { period_ms } => ("periodic", Duration::from_millis(period_ms)),
        AutoCompaction::Revision { retention } => ("revision", Duration::from_nanos(retention as u64)),
    };
    BTreeMap::from([
        ("name", config.name.clone()),
        ("data-dir", config.data_dir.display().to_string()),
        ("heartbeat-interval", ms(config.heartbeat_ms)),
        ("election-timeout", ms(config.election_ms)),
        ("initial-advertise-peer-urls", sorted(config.advertise_peer.clone())),
        ("listen-peer-urls", listen(&config.listen_peer)),
        ("advertise-client-urls", sorted(config.advertise_client.clone())),
        ("listen-client-urls", listen(&config.listen_client)),
        ("listen-metrics-urls", listen(&config.listen_metrics)),
        ("initial-cluster-state", if config.found_cluster { "new" } else { "existing" }.to_owned()),
        ("initial-cluster-token", config.cluster_token.clone()),
        ("quota-backend-bytes", config.effective_quota().to_string()),
        ("max-request-bytes", config.max_request_bytes.to_string()),
        ("pre-vote", config.pre_vote.to_string()),
        ("auto-compaction-mode", mode.to_owned()),
        ("auto-compaction-retention", format_duration(retention)),
    ])
}

// rule: FL-1, FL-2, FL-3, FL-6, BO-9
#[test]
fn configurations_of_real_tools_come_to_what_they_come_to_in_etcd() {
    let cases = cases();
    assert!(cases.len() >= 30, "only {} cases", cases.len());
    let defaults = settings_of(&validate(&Case::default()).expect("nothing is a good configuration").0);
    for case in &cases {
        let name = case.name;
        let starts = case.cairn_starts.or(case.etcd_starts).expect("what etcd does");
        assert_ne!(case.cairn_starts, case.etcd_starts, "{name}: no difference");
        let said = match validate(case) {
            Ok((config, remarks)) => {
                assert!(starts, "{name}: it is accepted");
                let found = settings_of(&config);
                let mut expected = defaults.clone();
                for (key, value) in &case.values {
                    assert!(expected.insert(key, (*value).to_owned()).is_some(), "{name}: {key}");
                }
                assert_eq!(found, expected, "{name}");
                remarks.iter().map(|remark| format!("{}: {}\n", remark.message, remark.value)).collect()
            }
            Err(why) => {
                assert!(!starts, "{name}: {why}");
                why
            }
        };
        for words in &case.says {
            assert!(said.contains(words), "{name}: {words:?} is not in {said}");
        }
    }
}

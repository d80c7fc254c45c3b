// SPDX-License-Identifier: Apache-2.0
//! Fuzzes an operator's input: flags, the environment, URLs and other values, and the config file.
//!
//! Holds     1. any input is either a configuration, or refused with a reason;
//!           2. a printed value is read again as the same value.

use cairn::config::{
    DaemonOptions, file,
    raw::{Invocation, RawConfig},
};
use cairn_engine::fuzz::Target;
use cairn_host::net::urls;
use std::time::Duration;

/// Each line is an argument. Those after an empty line are environment variables.
pub(crate) const FLAGS: Target =
    Target { name: "flags", run: flags, fix: |_| {}, samples: flag_samples, anchors: super::spread };

/// Each line is a value of any kind.
pub(crate) const URLS: Target =
    Target { name: "urls", run: values, fix: |_| {}, samples: value_samples, anchors: super::spread };

pub(crate) const FILE: Target = Target {
    name: "config-file",
    run: read_file,
    fix: |_| {},
    samples: file_samples,
    anchors: super::spread,
};

fn flags(input: &[u8]) -> bool {
    let text = String::from_utf8_lossy(input);
    let (arguments, environment) = text.split_once("\n\n").unwrap_or((&text, ""));
    let arguments: Vec<String> = arguments.lines().map(str::to_owned).collect();
    // Another target tests config files.
    if text.contains("config-file") || text.contains("CONFIG_FILE") {
        return false;
    }
    let variables = environment.lines().filter_map(|line| line.split_once('='));
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
    match RawConfig::read(&arguments, variables) {
        Err(why) => {
            assert!(!why.to_string().is_empty());
            false
        }
        Ok(Invocation::Help | Invocation::Version) => false,
        Ok(Invocation::Serve(given)) => match DaemonOptions::new(&given) {
            Ok((config, _)) => {
                assert!(!config.listen_client.is_empty() && config.heartbeat_ms > 0);
                true
            }
            Err(why) => {
                assert!(!why.to_string().is_empty());
                false
            }
        },
    }
}

fn flag_samples() -> Vec<Vec<u8>> {
    let samples = [
        "--name=m1\n--data-dir\n/tmp/x\n-quota-backend-bytes=0x10000000\n--pre-vote=false\n--log-level=debug",
        "--listen-client-urls=http://127.0.0.1:2379,https://[::1]:1\n--advertise-client-urls=http://a.b:2379\n\
         --cert-file=c\n--key-file=k\n--max-concurrent-streams=4294967295\n--auth-failure-rate=7",
        "--initial-cluster=m1=http://a:1,m2=http://b:1\n--name=m1\n--initial-advertise-peer-urls=http://a:1\n\
         --initial-cluster-state=existing\n--auto-compaction-mode=revision\n--auto-compaction-retention=5",
        "--log-level=info\n--max-learners=2\n\nETCD_NAME=e\nETCD_HEARTBEAT_INTERVAL=50\n\
         ETCD_ELECTION_TIMEOUT=500\nETCD_AUTH_TOKEN=simple\nETCD_CORS=*\nETCD_UNKNOWN=1",
    ];
    samples.iter().map(|sample| sample.as_bytes().to_vec()).collect()
}

fn values(input: &[u8]) -> bool {
    let text = String::from_utf8_lossy(input);
    let mut good = 0;
    for line in text.lines() {
        if let Ok(url) = line.parse::<urls::ListenUrl>() {
            assert_eq!(urls::validate_url(line), Ok(()), "{line}");
            assert!(!url.host().is_empty() || line.contains(":///"), "{line}");
            good += 1;
        }
        if let Some(ns) = cairn_common::syntax::parse_duration_ns(line) {
            if let Ok(positive) = u64::try_from(ns) {
                let printed = cairn_common::syntax::format_duration(Duration::from_nanos(positive));
                assert_eq!(
                    cairn_common::syntax::parse_duration_ns(&printed),
                    Some(ns),
                    "{line} is {printed}"
                );
            }
            good += 1;
        }
        if let Some(number) = cairn_common::syntax::parse_int(line) {
            assert_eq!(cairn_common::syntax::parse_int(&number.to_string()), Some(number), "{line}");
            let digits = line.trim_start_matches(['+', '-']);
            assert_eq!(cairn_common::syntax::parse_uint(digits), Some(number.unsigned_abs()), "{line}");
            good += 1;
        }
        let list = cairn_common::syntax::parse_list(line);
        assert_eq!(list.is_empty(), line.split(',').all(|part| part.trim().is_empty()));
        cairn_common::syntax::nearest(line, ["data-dir", "name", "listen-client-urls"].into_iter());
    }
    // All values of an unchanged sample, and most of a changed one.
    good > 5
}

fn value_samples() -> Vec<Vec<u8>> {
    let samples = [
        "http://127.0.0.1:2379\nhttps://[::1]:0\nunix://etcd.sock:1\nhttp://localhost:65535\nunixs:///run/x\n0x1f\n-9223372036854775808",
        "1h2m3.5s\n300ms\n-1.5h\n0\n9223372036854775807ns\n1.000000001s\n7us\n0b1_1\n0o17\n+5\n010",
    ];
    samples.iter().map(|sample| sample.as_bytes().to_vec()).collect()
}

fn read_file(input: &[u8]) -> bool {
    match String::from_utf8_lossy(input).parse().map(|settings: file::FileSettings| settings.values) {
        Ok(entries) => !entries.is_empty(),
        Err(why) => {
            assert!(!why.0.is_empty());
            false
        }
    }
}

fn file_samples() -> Vec<Vec<u8>> {
    let samples = [
        "name: m1\nlisten-client-urls: http://127.0.0.1:1,http://127.0.0.1:2\nlog-outputs: [stderr, /tmp/x.log]\n\
         grpc-keepalive-interval: 7200000000000\nsocket-options:\n  reuse-port: true\nclient-transport-security:\n  \
         cert-file: ''\nwal-dir:\n",
        "{\"name\": \"j\", \"quota-backend-bytes\": 8589934592, \"pre-vote\": false, \"max-txn-ops\": 0x80}",
        "# a comment\n---\nname: &a \"m\\u00fc\"\ndata-dir: *a\nelection-timeout: 1000\nheartbeat-interval: !!int 100\n...\n",
    ];
    samples.iter().map(|sample| sample.as_bytes().to_vec()).collect()
}

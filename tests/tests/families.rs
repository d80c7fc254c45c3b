// SPDX-License-Identifier: Apache-2.0
//! Tests members and clients in networks with one address family, with both, and with both where IPv6 loses every
//! packet.
//!
//! Owns      a network namespace for each, with a cluster of two members that use host names.
//! Holds     1. connections succeed within a second, for all kinds of addresses;
//!           2. all processes end with their namespace.
//! Never     changes the machine: the namespace has its own hosts file.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};

use cairn_tests::tools::{cairn, denied, etcd};

/// The time in which members must connect to each other.
const CONNECTED: Duration = Duration::from_secs(1);
/// On a busy machine a single attempt may be late. An address that loses packets would be late every time.
const ATTEMPTS: usize = 4;

/// Runs two members and a client. `$1` is the daemon, `$2` is etcdctl, and `$3` has the client's endpoints, separated
/// by spaces.
const CLUSTER: &str = r#"
mount --bind hosts /etc/hosts
cluster=m0=http://m0.test:12380,m1=http://m1.test:22380
for n in 0 1; do
    p=$((n + 1))
    timeout 60 "$1" --name=m$n --data-dir=m$n --initial-cluster=$cluster --initial-cluster-state=new \
        --listen-peer-urls=http://0.0.0.0:${p}2380 --initial-advertise-peer-urls=http://m$n.test:${p}2380 \
        --listen-client-urls=http://0.0.0.0:${p}2379 --advertise-client-urls=http://m$n.test:${p}2379 2>m$n.log &
done
for endpoint in $3; do
    for attempt in $(seq 60); do
        "$2" --endpoints="$endpoint" --command-timeout=1s put "$endpoint" x >/dev/null 2>&1 && echo "$endpoint" && break
        sleep 0.1
    done
done
"#;

struct Network {
    name: &'static str,
    /// Commands that make the network, after the loopback is up.
    made: &'static str,
    hosts: &'static str,
    endpoints: &'static str,
}

const NETWORKS: [Network; 3] = [
    Network {
        name: "IPv6 alone",
        made: "ip address delete 127.0.0.1/8 dev lo
               ip address add fd00::1/128 dev lo nodad; ip address add fd00::2/128 dev lo nodad",
        hosts: "fd00::1 m0.test\nfd00::2 m1.test\n",
        endpoints: "http://[fd00::1]:12379 http://m1.test:22379",
    },
    Network {
        name: "both families",
        made: "ip address add 10.0.0.1/32 dev lo; ip address add fd00::1/128 dev lo nodad",
        hosts: "fd00::1 m0.test m1.test\n10.0.0.1 m0.test m1.test\n",
        endpoints: "http://[fd00::1]:12379 http://10.0.0.1:12379 http://m1.test:22379",
    },
    Network {
        name: "both families, and IPv6 loses every packet",
        // The frames go to a link address that does not exist.
        made: "ip address add 10.0.0.1/32 dev lo
               ip link add far type veth peer name near; ip link set far up; ip link set near up
               ip address add fd00::9/64 dev near nodad
               ip neighbour add fd00::1 lladdr 02:00:00:00:00:01 dev near nud permanent",
        hosts: "fd00::1 m0.test m1.test\n10.0.0.1 m0.test m1.test\n",
        endpoints: "http://m0.test:12379 http://m1.test:22379",
    },
];

/// Runs a script in its own network, mount and process namespaces.
fn in_namespace(dir: &Path, script: &str, args: &[&str]) -> Result<String, String> {
    let spaces = ["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"];
    let shell = ["sh", "-e", "-c", script, "-"];
    let output = Command::new("unshare").args(spaces).args(shell).args(args).current_dir(dir).output();
    let output = output.map_err(|error| format!("unshare: {error}"))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    Err(String::from_utf8_lossy(&output.stderr).lines().last().unwrap_or("failed").to_owned())
}

/// Returns the time at which a member first logged `message`, in seconds of the hour.
fn said(log: &str, message: &str) -> Option<f64> {
    let line = log.lines().find(|line| line.contains(&format!("\"msg\":\"{message}\"")))?;
    let (_, time) = line.split_once("\"ts\":\"")?;
    let (minutes, seconds) = time.get(14..26)?.split_once(':')?;
    Some(minutes.parse::<f64>().ok()? * 60.0 + seconds.parse::<f64>().ok()?)
}

/// Returns the time from the moment when both members listened until each had a connection to the other.
fn members_connected(dir: &Path) -> Option<Duration> {
    let logs = ["m0.log", "m1.log"].map(|name| fs::read_to_string(dir.join(name)).unwrap_or_default());
    let last = |message: &str| {
        let times: Option<Vec<f64>> = logs.iter().map(|log| said(log, message)).collect();
        times.map(|times| times.into_iter().fold(0.0, f64::max))
    };
    let took = last("established connection to a peer")? - last("serving peer traffic")?;
    // A new hour may begin between the two times.
    Some(Duration::from_secs_f64(took.rem_euclid(3600.0)))
}

#[test]
fn members_and_clients_connect_within_a_second_whatever_family_works() {
    let Some(etcd) = etcd() else { return };
    let probe = tempfile::tempdir().expect("a directory");
    let veth = "ip link set lo up; ip link add far type veth peer name near";
    if let Err(reason) = in_namespace(probe.path(), veth, &[]) {
        return denied("network namespaces", &reason);
    }
    let daemon = cairn();
    let etcdctl = etcd.etcdctl;
    for Network { name, made, hosts, endpoints } in NETWORKS {
        let script = format!("ip link set lo up\n{made}\n{CLUSTER}");
        let mut fastest = Duration::MAX;
        for _ in 0..ATTEMPTS {
            let dir = tempfile::tempdir().expect("a directory");
            fs::write(dir.path().join("hosts"), hosts).expect("written");
            let args = [daemon.to_str().expect("text"), etcdctl.to_str().expect("text"), endpoints];
            let begin = SystemTime::now();
            let served =
                in_namespace(dir.path(), &script, &args).unwrap_or_else(|reason| panic!("{name}: {reason}"));
            let log = || fs::read_to_string(dir.path().join("m0.log")).unwrap_or_default();
            let expected: Vec<&str> = endpoints.split(' ').collect();
            assert_eq!(
                served.lines().collect::<Vec<_>>(),
                expected,
                "{name}: a client got no answer\n{}",
                log()
            );
            let took =
                members_connected(dir.path()).unwrap_or_else(|| panic!("{name}: no connection\n{}", log()));
            println!("{name}: members connected after {took:?}, all after {:?}", begin.elapsed());
            fastest = fastest.min(took);
            if fastest <= CONNECTED {
                break;
            }
        }
        assert!(fastest <= CONNECTED, "{name}: members connected after {fastest:?}");
    }
}

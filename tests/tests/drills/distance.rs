// SPDX-License-Identifier: Apache-2.0
//! `cairnctl` with its default timeouts, far from its members and behind a slow link.
//!
//! Owns      one case for each way in which a timeout can assume a near member.
//! Holds     a slow machine cannot make a command succeed that should fail.
//! Never     disturbs a link. The drills do.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use cairn_tests::cluster::RETRY;
use cairn_tests::proxy::Link;
use cairn_tests::request;
use cairn_tests::server::{Program, Server, free_ports};
use cairn_tests::tools;
use tempfile::TempDir;

use crate::drills::drill::{initial_cluster, program, start};
use crate::drills::operator::Output;
use crate::drills::record::ROOT_PASSWORD;
use crate::drills::session::{OUTAGE_TIMEOUT, Session};
use crate::drills::surroundings::{Network, Surroundings};
use crate::drills::tool::Tool;
use crate::drills::workload::Workload;
use crate::drills::world::World;

/// This takes 6 s at 2 Mbit/s, and the default of `--command-timeout` is 5 s.
const VALUE_BYTES: usize = 1_500_000;

fn worst_link() -> Link {
    Link::with_round_trip(Duration::from_millis(500)).with_rate(2_000_000)
}

/// The machine of the tools, and the link from there to each member.
struct FarSite {
    world: World,
    dir: TempDir,
}

impl FarSite {
    fn new(to_tools: Link) -> FarSite {
        let network = Some(Network { to_tools, ..Network::default() });
        let world = World::new(Surroundings { network, ..Surroundings::default() }, 0, 0);
        FarSite { world, dir: tempfile::tempdir().expect("a directory") }
    }

    fn new_cluster(&mut self, program: &Program, size: usize) -> Vec<Server> {
        let mut members = Vec::from_iter((0..size).map(|_| Server::idle(program.clone())));
        members.iter_mut().for_each(|member| self.world.place(member));
        let cluster = initial_cluster(&members);
        for (index, member) in members.iter_mut().enumerate() {
            member.give([format!("--name=m{index}"), cluster.clone()]);
        }
        members
    }

    fn spawn(&self, program: &Path, line: &str, input: &str) -> Tool {
        Tool::spawn(self.world.command(program), line, input, self.dir.path())
    }

    async fn run(&self, program: &Path, line: &str, input: &str) -> Output {
        let mut tool = self.spawn(program, line, input);
        let start = Instant::now();
        loop {
            if let Some(status) = tool.status() {
                return Output { status, stdout: tool.stdout(), stderr: tool.stderr() };
            }
            assert!(start.elapsed() < OUTAGE_TIMEOUT, "{line} hangs:\n{}", tool.stderr());
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Returns the output of a command that succeeds.
    async fn succeed(&self, program: &Path, line: &str, input: &str) -> String {
        let output = self.run(program, line, input).await;
        assert!(output.status.success(), "{line}: {}\n{}{}", output.status, output.stdout, output.stderr);
        output.stdout
    }
}

#[tokio::test]
async fn a_large_value_passes_a_slow_link_with_tls_and_a_login_unless_the_user_limits_the_time() {
    let mut site = FarSite::new(worst_link());
    for command in ["init", "issue server member --hosts=127.0.0.1"] {
        site.succeed(&tools::cairn(), &format!("cert {command} --dir=certs"), "").await;
    }
    let mut members = site.new_cluster(&program(tools::cairn()), 1);
    let url = format!("https://127.0.0.1:{}", free_ports().0);
    let flags = [
        format!("--listen-client-urls={},{url}", members[0].url()),
        format!("--cert-file={}", site.dir.path().join("certs/member.pem").display()),
        format!("--key-file={}", site.dir.path().join("certs/member.key").display()),
    ];
    members[0].give(flags);
    start(&mut members).await;
    Workload::new(0).enable_auth(&mut Session::new(&members)).await;

    let url = site.world.expose(&members[0], &url);
    let access = format!("--endpoints={url} --cacert=certs/ca.pem --user=root:{ROOT_PASSWORD}");
    let cairnctl = tools::cairnctl();
    let value = "v".repeat(VALUE_BYTES);
    site.succeed(&cairnctl, &format!("{access} put k"), &value).await;
    let read = site.succeed(&cairnctl, &format!("{access} get k --print-value-only"), "").await;
    assert!(read.trim_end() == value, "{} bytes came back", read.len());

    let limited = site.run(&cairnctl, &format!("{access} get k --command-timeout=2s"), "").await;
    assert!(limited.stderr.contains("context deadline exceeded"), "{}", limited.stderr);
}

#[tokio::test]
async fn status_does_not_take_a_far_member_of_etcd_for_a_silent_one() {
    let Some(etcd) = tools::etcd() else { return };
    // The status of a further member arrives after three of these.
    let mut site = FarSite::new(Link::with_round_trip(Duration::from_millis(520)));
    let mut members = site.new_cluster(&Program::etcd(&etcd), 3);
    start(&mut members).await;
    let line = format!("--endpoints={} status --json", site.world.url(&members[0]));
    let start = Instant::now();
    // A busy machine may delay the first bytes of a member too.
    loop {
        let report = site.run(&tools::cairnctl(), &line, "").await.stdout;
        let json: serde_json::Value = serde_json::from_str(&report).expect("the report is JSON");
        let facts = json["cluster"]["members"].as_array().into_iter().flatten();
        if facts.filter(|member| member["version"].as_str().is_some_and(|it| !it.is_empty())).count() == 3 {
            return;
        }
        assert!(start.elapsed() < OUTAGE_TIMEOUT, "{report}");
    }
}

#[tokio::test]
async fn a_migration_between_far_clusters_reports_that_it_follows_a_busy_source() {
    let Some(etcd) = tools::etcd() else { return };
    // A call takes this long at a far cluster whose members are far from each other too. A turn has two.
    let mut site = FarSite::new(Link::with_round_trip(Duration::from_millis(1_100)));
    let mut source = site.new_cluster(&Program::etcd(&etcd), 1);
    let mut target = site.new_cluster(&program(tools::cairn()), 1);
    start(&mut source).await;
    start(&mut target).await;
    let line =
        format!("migrate live --from={} --to={}", site.world.url(&source[0]), site.world.url(&target[0]));
    let tool = site.spawn(&tools::cairnctl(), &line, "");
    let mut client = source[0].client().await;
    let start = Instant::now();
    while !tool.stdout().contains("following: revision") {
        client.kv.put(request::put("k", "v")).await.expect("the source takes writes");
        assert!(start.elapsed() < OUTAGE_TIMEOUT, "{}{}", tool.stdout(), tool.stderr());
        tokio::time::sleep(10 * RETRY).await;
    }
}

#[tokio::test]
async fn a_continuous_backup_saves_a_change_that_needs_longer_than_its_timeout() {
    let mut site = FarSite::new(worst_link());
    let mut members = site.new_cluster(&program(tools::cairn()), 1);
    start(&mut members).await;
    let backup_dir = site.dir.path().join("running");
    fs::create_dir(&backup_dir).expect("the directory is ours");
    let line = format!("--endpoints={} backup ../target --continuous", site.world.url(&members[0]));
    let backup = Tool::spawn(site.world.command(&tools::cairnctl()), &line, "", &backup_dir);
    let wait_until_saved = async |revision: i64| {
        let start = Instant::now();
        loop {
            let list = site.run(&tools::cairnctl(), "backup list target --json", "").await.stdout;
            let list: serde_json::Value = serde_json::from_str(&list).unwrap_or_default();
            if list["lines"][0]["spans"][0]["to_revision"] == revision {
                return;
            }
            assert!(start.elapsed() < OUTAGE_TIMEOUT, "{list}\n{}{}", backup.stdout(), backup.stderr());
            tokio::time::sleep(10 * RETRY).await;
        }
    };
    wait_until_saved(1).await;
    members[0].client().await.kv.put(request::put("k", "v".repeat(VALUE_BYTES))).await.expect("a put");
    wait_until_saved(2).await;
}

// SPDX-License-Identifier: Apache-2.0
//! What a continuous backup costs the clients of a large member, and how fast it is restored beside etcd.
//!
//! Owns      the windows with and without a backup, which take turns.
//! Holds     both restores begin with the same point, and end with the first answer of a member.
//! Never     fails for a time: it prints whether a goal is met.

use std::process::Command;
use std::time::Instant;

use cairn_tests::server::{Program, Server};
use cairn_tests::{scale, tools};
use serde_json::Value;

use super::s3::{self, S3Server, TARGET};
use super::{Cairnctl, member_flags};

const QUOTA: &str = "--quota-backend-bytes=17179869184";
const SLOW_BASE: &str = "--base-rate=12MiB";

async fn run(mut command: Command) -> String {
    let output =
        tokio::task::spawn_blocking(move || command.output()).await.expect("no panic").expect("it runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("text")
}

/// Runs `cairn-bench kubernetes`, and returns its p99 in milliseconds.
async fn load(member: &Server, flags: &[String]) -> f64 {
    let mut bench = Command::new(tools::cairn_bench());
    bench.args(["kubernetes", "--json", "--compact-every=0", "--endpoint", &member.url()]).args(flags);
    bench.arg(format!("--nodes={}", scale::count(50, 5000)));
    let report: Value = serde_json::from_str(&run(bench).await).expect("JSON");
    report["load"]["p99_ms"].as_f64().unwrap_or_default()
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

fn goal(name: &str, ours: f64, theirs: f64, ratio_max: f64) {
    let verdict = if ours <= theirs * ratio_max { "ok" } else { "miss" };
    println!("score: backup.{name} {ours:.2} / {theirs:.2} = {:.2} <={ratio_max} {verdict}", ours / theirs);
}

/// Measures the p99 without a backup, with one that only follows, and while a base is made at two rates.
async fn measure_clients(member: &Server, tool: &Cairnctl) {
    let window = [format!("--seconds={}", scale::count(1, 5))];
    let [mut alone, mut following, mut with_base, mut with_slow_base] = [(); 4].map(|()| Vec::new());
    for round in 0..scale::count(1, 15) {
        alone.push(load(member, &window).await);
        let backup = tool.start_backup(TARGET, "").await;
        following.push(load(member, &window).await);
        drop(backup);
        // A new line begins with a base, which takes longer than the window.
        for (name, flags, p99s) in [("usual", "", &mut with_base), ("slow", SLOW_BASE, &mut with_slow_base)] {
            let line = format!("backup s3://backups/{name}-{round} --continuous --unencrypted {flags}");
            let _backup = tool.spawn(line.trim_end(), "base.log");
            p99s.push(load(member, &window).await);
        }
    }
    println!("p99 in ms: alone {alone:.1?}, following {following:.1?}");
    println!("p99 in ms: with a base {with_base:.1?}, with a slow one {with_slow_base:.1?}");
    let alone = median(alone);
    goal("p99-ms-while-following", median(following), alone, 1.2);
    goal("p99-ms-during-a-base", median(with_base), alone, 1.2);
    goal("p99-ms-during-a-slow-base", median(with_slow_base), alone, 1.2);
}

#[tokio::test]
async fn a_large_backup_is_measured_beside_its_clients_and_restored_beside_etcd() {
    let Some(s3) = S3Server::start().await else { return };
    let Some(old) = tools::etcd() else { return };
    let newest = scale::is_full().then(|| tools::etcd_3_7().zip(tools::etcd_3_7_tools())).flatten();
    let (etcd, etcdutl, version) =
        newest.map_or((old.etcd, old.etcdutl, "3.5"), |(etcd, bin)| (etcd, bin.join("etcdutl"), "3.7"));
    let member = Server::start(Program::cairn().arg(QUOTA)).await;
    load(&member, &["--seconds=0".to_owned(), format!("--objects={}", scale::count(3000, 1_000_000))]).await;
    let mut tool = Cairnctl::new([&member]);
    tool.variables = s3::variables(s3.port);
    let began = Instant::now();
    let backup =
        tool.spawn(&format!("backup {TARGET} --continuous --unencrypted --base-rate=1GiB"), "backup.log");
    backup.wait_for("saved a base").await;
    println!("score: backup.base-without-load {:.1?}", began.elapsed());
    drop(backup);
    measure_clients(&member, &tool).await;
    drop(tool.start_backup(TARGET, "").await);
    println!(
        "{}{}",
        tool.ok(&format!("backup list {TARGET}")).await,
        tool.ok(&format!("backup verify {TARGET}")).await
    );
    drop(member);

    tool.ok(&format!("restore {TARGET} --snapshot=point.db --storage-version={version}")).await;
    let mut ours = Vec::new();
    let mut theirs = Vec::new();
    for _ in 0..scale::count(1, 3) {
        let began = Instant::now();
        let (restored, report) = tool.restore(TARGET, "").await;
        ours.push(began.elapsed().as_secs_f64());
        drop(restored);

        let program =
            Program { path: etcd.clone(), args: vec![QUOTA.to_owned()], env: Vec::new(), secure: false };
        let mut member = Server::idle(program);
        let mut restore = Command::new(&etcdutl);
        let began = Instant::now();
        restore
            .args(["snapshot", "restore", "point.db"])
            .args(member_flags(&member).split(' '))
            .current_dir(tool.path(""));
        restore.arg(format!("--initial-cluster=test={}", member.peer_url()));
        run(restore).await;
        member.restart().await;
        theirs.push(began.elapsed().as_secs_f64());
        assert_eq!(
            Cairnctl::new([&member]).json("get '' --prefix --count-only").await["count"],
            report["keys"]
        );
    }
    println!("restores in s: ours {ours:.1?}, etcd {version} {theirs:.1?}");
    goal("restore-s", median(ours), median(theirs), 1.0);
}

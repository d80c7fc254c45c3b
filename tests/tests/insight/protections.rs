// SPDX-License-Identifier: Apache-2.0
//! A member on a machine that refuses something: it works, logs that once, and `doctor` names it.
//!
//! Owns      the refusals. Each is real: a filter in the kernel, a mount, or a file system.
//! Holds     a filter or a mount affects only the member under test.
//! Never     fills a disk to test the member's reserve: `server/tests/daemon/full.rs` does.

use super::{Operator, fill, put};
use cairn_tests::{
    request,
    server::{Program, Server},
    volume::{FileSystem, Volume},
};
use serde_json::Value;
use std::{collections::BTreeSet, path::Path, process::Command};
use tempfile::TempDir;

const WARNING: i32 = 8;
const KEYS: i64 = 40;
const VALUE_BYTES: usize = 30_000;

/// The rules for `refuse.c`, the protections that they take away, and the exit status of `doctor`.
const REFUSALS: [(&str, &[&str], i32); 10] = [
    ("REFUSE(mincore)", &["mincore"], WARNING),
    ("KILL(mincore)", &["mincore"], WARNING),
    ("REFUSE(madvise)", &["madvise"], WARNING),
    ("REFUSE_IF(prlimit64, 2, BPF_JGT, 0)", &["core-dumps"], WARNING),
    ("REFUSE(fallocate)", &["fallocate", "punch-hole"], 0),
    ("REFUSE(sync_file_range)", &["sync-file-range"], 0),
    ("REFUSE(statfs) REFUSE(fstatfs)", &["statfs"], 0),
    ("REFUSE_IF(openat, 2, BPF_JSET, O_DIRECT)", &["direct-io"], 0),
    ("REFUSE(setpriority)", &["setpriority"], 0),
    ("REFUSE_IF(setsockopt, 2, BPF_JEQ, TCP_NOTSENT_LOWAT)", &["socket-options"], 0),
];

/// Returns the names of the protections in a report of `doctor`.
fn named(report: &Value) -> BTreeSet<String> {
    let entries =
        ["findings", "notices"].into_iter().flat_map(|list| report[list].as_array().expect("a list"));
    let name = |entry: &Value| {
        let (_, name) = entry["cause"].as_str().and_then(|cause| cause.rsplit_once(": ")).expect("a name");
        name.trim_end_matches('.').to_owned()
    };
    entries.filter(|entry| entry["id"] == "missing-protection").map(name).collect()
}

/// Waits until `doctor` names these protections. Checks its screen, and that the log has each once.
async fn expect(server: &Server, names: &[&str]) -> Value {
    let operator = Operator::of([server]);
    let report =
        operator.until(&["doctor"], |report| names.iter().all(|name| named(report).contains(*name))).await;
    let (_, screen) = operator.screen(&["doctor"]);
    let log = server.log();
    let this_run = log.rsplit("starting an etcd server").next().expect("a text has a last part");
    for name in names {
        assert!(screen.contains(&format!(": {name}.\n  - ")) && screen.contains("\n  Next: "), "{name}");
        // Some lines come before the one that begins a run.
        let field = format!(r#""protection":"{name}""#);
        assert!(log.contains(&field) && this_run.matches(&field).count() <= 1, "{name}:\n{log}");
    }
    report
}

async fn write(server: &Server) {
    fill(&server.client().await, (0..KEYS).map(|number| put(format!("k{number}"), VALUE_BYTES))).await;
}

async fn assert_written(server: &Server) {
    let found = server.client().await.kv.range(request::all_keys()).await.expect("a list").into_inner();
    assert_eq!(found.count, KEYS);
    assert!(found.kvs.iter().all(|pair| pair.value == vec![b'v'; VALUE_BYTES]));
}

fn run(command: &mut Command) -> String {
    let output = command.output().expect("the program is installed");
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("text")
}

/// Returns the path of a library that installs a filter with these rules.
fn build_filter(dir: &Path, rules: &str) -> String {
    let library = format!("{}/refuse.so", dir.display());
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/insight/refuse.c");
    run(Command::new("cc").args([&format!("-DRULES={rules}"), "-shared", "-fPIC", source, "-o", &library]));
    library
}

/// Starts a member under a filter. Its data are in memory, so that no slow disk changes the status of `doctor`.
async fn start_refusing(rules: &str) -> (Server, [TempDir; 2]) {
    let dir = tempfile::tempdir().expect("a directory");
    let data = tempfile::tempdir_in("/dev/shm").expect("a directory in memory");
    let mut program = Program::cairn().arg(format!("--data-dir={}/data", data.path().display()));
    program.env.push(("LD_PRELOAD".into(), build_filter(dir.path(), rules)));
    (Server::start(program).await, [dir, data])
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_works_without_each_optional_system_call_and_names_it() {
    let (control, _dirs) = start_refusing("").await;
    let of_machine = named(&expect(&control, &["volatile-disk"]).await);
    assert!(Operator::of([&control]).ok(&["status"]).ends_with("Nothing to do.\n"));
    for (rules, names, status) in REFUSALS {
        println!("{rules}");
        let (mut server, dirs) = start_refusing(rules).await;
        let operator = Operator::of([&server]);
        write(&server).await;
        operator.ok(&["defrag"]);
        for _ in 0..2 {
            operator.ok(&["snapshot", "save", &format!("{}/snapshot", dirs[0].path().display())]);
        }
        let mut found = named(&expect(&server, names).await);
        // The limit of open files needs a change only on some machines.
        found.retain(|name| !of_machine.contains(name) && name != "open-files");
        assert!(found.iter().all(|name| names.contains(&name.as_str())), "{found:?}");
        assert_eq!(operator.run(&["doctor"]).code, status);
        server.kill();
        server.restart().await;
        assert_written(&server).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_cannot_drop_its_cache_warns_that_it_will_not_start_again() {
    let (mut server, _dirs) = start_refusing("REFUSE(fadvise64)").await;
    write(&server).await;
    assert_eq!(expect(&server, &["fadvise"]).await["severity"], "warning");
    server.kill();
    server.begin();
    assert!(!server.ended().await.success());
    assert!(server.log().contains("drop the cache of"), "{}", server.log());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_names_what_it_cannot_read_below_proc_and_sys() {
    let Some(_may_mount) = Volume::make(1) else { return };
    let hidden: [(&str, &[&str]); 2] =
        [("/proc", &["proc", "memory-limit", "direct-io"]), ("/sys/fs/cgroup", &["memory-limit"])];
    for (dir, names) in hidden {
        let script = format!(r#"mount -t tmpfs none {dir} && exec "$0" "$@""#);
        let within = ["unshare", "--mount", "sh", "-c", &script].map(str::to_owned);
        let mut server = Server::idle_within(Program::cairn(), "127.0.0.1".into(), within.into());
        server.restart().await;
        write(&server).await;
        expect(&server, names).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_names_a_log_that_loses_lines_and_an_init_system_that_does_not_listen() {
    let Some(volume) = Volume::make(1) else { return };
    volume.fill();
    let dir = volume.path().display();
    let mut program = Program::cairn().arg(format!("--log-outputs=stderr,{dir}/log"));
    program.env.push(("NOTIFY_SOCKET".into(), format!("{dir}/no-socket")));
    expect(&Server::start(program).await, &["log-output", "systemd-notify"]).await;
}

/// Returns the files of the store and the log below `dir` that btrfs copies at each write, as `lsattr` tells.
fn copied_on_write(dir: &Path) -> Vec<String> {
    let script = r#"find "$0" \( -name engine.db -o -name '*.wal' \) -exec lsattr {} +"#;
    let listing = run(Command::new("sh").args(["-c", script]).arg(dir));
    assert!(listing.contains("engine.db") && listing.contains(".wal"), "{listing}");
    let files = listing.lines().filter_map(|line| line.split_once(' '));
    files.filter(|(attributes, _)| !attributes.contains('C')).map(|(_, file)| file.to_owned()).collect()
}

fn dir_flags(dir: &Path) -> [String; 2] {
    ["data", "wal"].map(|name| format!("--{name}-dir={}/{name}", dir.display()))
}

async fn start_in(dir: &Path) -> Server {
    Server::start(Program { args: dir_flags(dir).into(), ..Program::cairn() }).await
}

#[tokio::test(flavor = "multi_thread")]
async fn on_btrfs_new_and_restored_files_are_overwritten_in_place_and_old_ones_are_rewritten() {
    let Some(volume) = Volume::format(FileSystem::Btrfs, 256) else { return };
    let [new, restored, old] = ["new", "restored", "old"].map(|name| volume.path().join(name));
    // New files inherit the wish for compression, which excludes an overwrite in place.
    run(Command::new("chattr").arg("+c").arg(volume.path()));
    let mut server = start_in(&new).await;
    let operator = Operator::of([&server]);
    write(&server).await;
    let snapshot = format!("{}/snapshot", volume.path().display());
    operator.ok(&["snapshot", "save", &snapshot]);
    server.stop().await;
    let [data_flag, wal_flag] = dir_flags(&restored);
    Operator(Vec::new()).ok(&["snapshot", "restore", &snapshot, &data_flag, &wal_flag]);
    assert_eq!([copied_on_write(&new), copied_on_write(&restored)], [[""; 0]; 2]);

    // A plain copy has the files of an older Cairn. The first start may not set their attribute.
    run(Command::new("cp").args(["-r", "--reflink=never"]).args([&new, &old]));
    assert!(copied_on_write(&old).len() >= 2);
    let store = old.join("data/member/engine.db");
    let tools_dir = tempfile::tempdir().expect("a directory");
    let library = build_filter(tools_dir.path(), "REFUSE_IF(ioctl, 1, BPF_JEQ, FS_IOC_SETFLAGS)");
    server.set_env("LD_PRELOAD", Some(&library));
    server.give(dir_flags(&old));
    server.restart().await;
    let report = expect(&server, &["copy-on-write"]).await;
    assert!(report["findings"].to_string().contains(store.to_str().expect("text")), "{report}");
    server.kill();

    server.set_env("LD_PRELOAD", None);
    // A tool that has the store open keeps its file.
    let lock = std::fs::File::open(store.with_file_name("LOCK")).expect("a store has a lock");
    lock.lock().expect("no member runs");
    server.begin();
    assert!(!server.ended().await.success());
    assert!(copied_on_write(&old).len() >= 2);
    drop(lock);

    std::fs::write(store.with_file_name("rewrite.tmp"), "left by a kill").expect("written");
    server.restart().await;
    assert_eq!(copied_on_write(&old), [""; 0]);
    assert!(!named(&operator.json(&["doctor"])).contains("copy-on-write"));
    // The rewritten files are durable.
    volume.cut_power();
    server.kill();
    volume.restore_power();
    server.restart().await;
    assert_written(&server).await;

    server.stop().await;
    run(Command::new("btrfs")
        .args(["subvolume", "snapshot"])
        .arg(volume.path())
        .arg(volume.path().join("all")));
    server.restart().await;
    expect(&server, &["shared-blocks"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_that_shares_the_blocks_of_a_running_member_is_named_until_it_is_removed() {
    let Some(volume) = Volume::format(FileSystem::Xfs, 300) else { return };
    let server = start_in(volume.path()).await;
    let operator = Operator::of([&server]);
    let is_named = |report: &Value| named(report).contains("shared-blocks");
    assert!(!is_named(&operator.json(&["doctor"])));
    let copy = volume.path().join("copy");
    run(Command::new("cp")
        .arg("--reflink=always")
        .arg(volume.path().join("data/member/engine.db"))
        .arg(&copy));
    expect(&server, &["shared-blocks"]).await;
    std::fs::remove_file(copy).expect("it was made");
    operator.until(&["doctor"], |report| !is_named(report)).await;
}

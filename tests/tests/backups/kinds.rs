// SPDX-License-Identifier: Apache-2.0
//! docs/backups.md: each command that reads backups takes each kind of backup.
//!
//! Owns      one backup of each kind, all of the same keys, and the table of what each command made of it.
//! Holds     a cell counts only if the command has got those keys.
//! Never     damages a backup.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::process::Command;

use cairn_tests::server::{Program, Server};
use cairn_tests::tools;

use super::s3::{self, S3Server, TARGET};
use super::{Cairnctl, files, member_flags};

const COMMANDS: [&str; 6] =
    ["restore", "snapshot restore", "engine restore", "list", "verify", "undo --from"];
/// The revision after the two puts that each backup has.
const REVISION: i64 = 3;

fn succeeds(command: &mut Command) -> bool {
    let output = command.output().expect("it runs");
    print!("{}", String::from_utf8_lossy(&output.stderr));
    output.status.success()
}

async fn put_keys(member: &Server) {
    let tool = Cairnctl::new([member]);
    tool.put("k/a 1").await;
    assert_eq!(tool.put("k/b 2").await, REVISION);
}

/// Returns the name and the place of each kind.
async fn make_backups(
    tool: &Cairnctl,
    member: &Server,
    etcd: &tools::Etcd,
) -> [(&'static str, &'static str); 7] {
    let theirs = Server::start(Program::etcd(etcd)).await;
    put_keys(&theirs).await;
    let mut save = Command::new(&etcd.etcdctl);
    assert!(succeeds(
        save.args(["--endpoints", &theirs.url(), "snapshot", "save"]).arg(tool.path("etcd.db"))
    ));
    assert!(succeeds(Command::new("gzip").arg("-k").arg(tool.path("etcd.db"))));
    tool.ok("snapshot save cairn.db").await;
    tool.ok("backup snapshots").await;
    assert!(succeeds(
        Command::new(tools::engine()).arg("backup").args([member.data_dir(), tool.path("file")])
    ));
    for target in ["continuous", TARGET] {
        tool.start_backup(target, "").await.stop();
    }
    [
        ("snapshot of etcd", "etcd.db"),
        ("the same in gzip", "etcd.db.gz"),
        ("snapshot of Cairn", "cairn.db"),
        ("folder of snapshots", "snapshots"),
        ("engine backup", "file"),
        ("continuous, local", "continuous"),
        ("continuous, in S3", TARGET),
    ]
}

async fn restores(tool: &Cairnctl, command: &str, place: &str) -> bool {
    let mut member = Server::idle(Program::cairn());
    let is_made = if command == "engine restore" {
        let mut engine = Command::new(tools::engine());
        engine.envs(tool.variables.iter().cloned()).current_dir(tool.path(""));
        engine.args(["restore", place]).arg(member.data_dir());
        succeeds(engine.args(["--name=test", "--initial-advertise-peer-urls", &member.peer_url()]))
    } else {
        tool.run(&format!("{command} {place} {}", member_flags(&member))).await.code == 0
    };
    if !is_made {
        return false;
    }
    member.restart().await;
    Cairnctl::new([&member]).values("k/").await == ["1", "2"]
}

async fn takes(tool: &Cairnctl, command: &str, place: &str) -> bool {
    match command {
        "list" => {
            let list = tool.json(&format!("backup list {place}")).await;
            list["lines"][0]["newest_revision"] == REVISION
                || list["snapshots"][0]["bytes"].as_u64() > Some(0)
        }
        "verify" => {
            let verified = tool.run(&format!("backup verify {place}")).await;
            verified.code == 0 && verified.out.contains("as in the cluster")
        }
        "undo --from" => {
            tool.ok("del k/ --prefix").await;
            let undone = tool.run(&format!("undo k/ --prefix --from={place} --to={REVISION} --yes")).await;
            undone.code == 0 && tool.values("k/").await == ["1", "2"]
        }
        _ => restores(tool, command, place).await,
    }
}

#[tokio::test]
async fn each_command_takes_each_kind_of_backup() {
    let Some(s3) = S3Server::start().await else { return };
    let Some(etcd) = tools::etcd() else { return };
    let member = Server::start(Program::cairn()).await;
    put_keys(&member).await;
    let mut tool = Cairnctl::new([&member]);
    tool.variables = s3::variables(s3.port);
    let backups = make_backups(&tool, &member, &etcd).await;
    let mut rows = backups.map(|(kind, _)| format!("{kind:19}"));
    // The last command writes, and the backups are then no longer current.
    for command in COMMANDS {
        for (row, (_, place)) in rows.iter_mut().zip(backups) {
            let cell = if takes(&tool, command, place).await { "yes" } else { "NO" };
            *row += &format!("  {cell:0$}", command.len());
        }
    }
    let table = format!("{:19}  {}\n{}", "", COMMANDS.join("  "), rows.join("\n"));
    println!("{table}");
    assert!(!table.contains("NO"));
}

#[tokio::test]
async fn what_root_restores_belongs_to_the_owner_of_its_place() {
    const SERVICE: u32 = 65_532;
    if !rustix::process::geteuid().is_root() {
        return tools::not_here("it needs root");
    }
    let member = Server::start(Program::cairn()).await;
    let tool = Cairnctl::new([&member]);
    tool.ok("snapshot save cairn.db").await;
    fs::create_dir(tool.path("place")).expect("it is ours");
    std::os::unix::fs::chown(tool.path("place"), Some(SERVICE), Some(SERVICE)).expect("root may");
    tool.ok("restore cairn.db --data-dir=place/new/data --wal-dir=place/log").await;
    let made = files(&tool.path("place"));
    assert!(made.len() >= 3);
    for path in made.iter().flat_map(|file| file.ancestors().take_while(|path| !path.ends_with("place"))) {
        let metadata = fs::metadata(path).expect("it is there");
        assert_eq!([metadata.uid(), metadata.gid()], [SERVICE; 2], "{}", path.display());
    }
}

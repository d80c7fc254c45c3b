// SPDX-License-Identifier: Apache-2.0
//! Crosses the kinds of sources and their losses with the commands that restore.
//!
//! Holds     no cell succeeds or makes anything before its own loss is accepted by name.
//! Never     starts a restored member. `tests/shipped/recovering.py` has the losses that only `cairn init` can know of.

use std::fs;
use std::process::Command;

use cairn_proto::etcdserverpb::StatusRequest;
use cairn_tests::server::{Program, Server};
use cairn_tests::tools;

use super::{Cairnctl, words};
use crate::compression::compressed_member;

const INIT: &str = "cairn init --dir=machine --name=m --address=127.0.0.1 --from SOURCE";
const IN_PLACE: &str =
    "cairnctl restore SOURCE --in-place --data-dir=new --name=m --initial-cluster=m=http://127.0.0.1:1";
/// Each makes `new`, except `init`.
const COMMANDS: [&str; 7] = [
    "cairnctl restore SOURCE --data-dir=new",
    "cairnctl restore SOURCE --snapshot=new",
    "cairnctl snapshot restore SOURCE --data-dir=new",
    "engine restore SOURCE new",
    "cairnctl recover SOURCE --data-dir=new",
    IN_PLACE,
    INIT,
];

/// `takers` has an `x` for each of `COMMANDS` that takes such a source.
struct Row {
    source: String,
    loss: &'static str,
    takers: &'static str,
}

fn row(source: impl Into<String>, loss: &'static str, takers: &'static str) -> Row {
    Row { source: source.into(), loss, takers }
}

/// Returns whether the line succeeds, and its standard error.
fn attempt(tool: &Cairnctl, line: &str) -> (bool, String) {
    let words = words(line);
    let mut command = Command::new(tool.path("bin").join(&words[0]));
    command.env_clear().env("HOME", tool.path("")).current_dir(tool.path(""));
    let output = command.args(&words[1..]).output().expect("it runs");
    (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
}

async fn check(tool: &Cairnctl, rows: &[Row]) {
    // `init` looks for `cairnctl` beside its own binary.
    fs::create_dir(tool.path("bin")).expect("it is ours");
    for (name, file) in
        [("cairn", tools::cairn()), ("cairnctl", tools::cairnctl()), ("engine", tools::engine())]
    {
        assert!(
            Command::new("cp")
                .arg(file)
                .arg(tool.path("bin").join(name))
                .status()
                .expect("cp runs")
                .success()
        );
    }
    let mut blank = Server::start(Program::cairn()).await;
    blank.stop().await;
    assert!(attempt(tool, &format!("engine backup {} blank.backup", blank.data_dir().display())).0);
    let new = tool.path("new");
    for Row { source, loss, takers } in rows {
        for (command, taker) in COMMANDS.into_iter().zip(takers.chars()) {
            let line = command.replace("SOURCE", source);
            if command == IN_PLACE {
                assert!(attempt(tool, "engine restore blank.backup new --name=m").0);
            }
            let entries = || fs::read_dir(&new).ok().map(Iterator::count);
            let before = entries();
            let (succeeds, said) = attempt(tool, &format!("{line} --accept-loss=running-source"));
            let has_made = entries() != before || new.is_file() || tool.path("machine/data/member").exists();
            assert!(!succeeds && !has_made, "{line}: {said}");
            let names_loss = said.contains(&format!(" --accept-loss {loss}\n"));
            assert_eq!(names_loss, taker == 'x', "{line}: {said}");
            if names_loss && command != INIT {
                let (succeeds, said) = attempt(tool, &format!("{line} --accept-loss={loss}"));
                assert!(succeeds, "{line}: {said}");
                fs::remove_dir_all(&new).or_else(|_| fs::remove_file(&new)).expect("it was made");
            } else if command == IN_PLACE {
                fs::remove_dir_all(&new).expect("it is ours");
            }
        }
    }
}

#[tokio::test]
async fn no_command_restores_a_backup_with_a_loss_that_was_not_accepted() {
    let member = Server::start(Program::cairn()).await;
    let mut tool = Cairnctl::new([&member]);
    let point = tool.put("k point").await;
    let backups = [tool.start_backup("users", "").await, tool.start_backup("rivalled", "").await];
    tool.ok("backup held").await;
    tool.put("k later").await;
    tool.ok("role add later").await;
    let last = tool.put("k last").await;
    tool.wait_until_saved("users").await;
    tool.wait_until_saved("rivalled").await;
    for backup in backups {
        backup.stop();
    }
    let first = tool.json("backup list held").await["snapshots"][0]["name"].clone();
    let first = first.as_str().expect("a name");
    for line in
        ["put k newest", "backup held", "backup rivalled", "backup mixed", "snapshot save mixed/own.db"]
    {
        tool.ok(line).await;
    }
    fs::write(tool.path(&format!("held/{first}.held")), "").expect("it is ours");

    tool.start_backup("lines", "").await.stop();
    let line = tool.json("backup list lines").await["lines"][0]["line"].clone();
    let (successor, _) = tool.restore("lines", "").await;
    tool.aim_at([&successor]);
    tool.start_backup("lines", "").await.stop();

    check(
        &tool,
        &[
            row("held", "other-snapshot", "x-xx-xx"),
            row("mixed", "other-snapshot", "x-xx-xx"),
            row("rivalled", "other-snapshot", "xxxx-xx"),
            row(format!("users --to={point}"), "newer-users", "xx---xx"),
            row(format!("rivalled --to={last}"), "revocations", "xx---xx"),
            row(
                format!("lines --line={}", line.as_str().expect("an id")),
                "later-writes,revocations",
                "xx---xx",
            ),
        ],
    )
    .await;
}

#[tokio::test]
async fn no_command_restores_a_snapshot_that_may_outgrow_its_quota_without_saying_so() {
    let mut member = compressed_member(Program::cairn()).await;
    let tool = Cairnctl::new([&member]);
    tool.ok("snapshot save roomy.db").await;
    tool.ok("restore roomy.db --data-dir=roomy").await;
    let status = member.client().await.maintenance.status(StatusRequest {}).await.expect("a status");
    member.stop().await;
    member.give([format!("--quota-backend-bytes={}", status.into_inner().db_size_in_use)]);
    member.restart().await;
    tool.ok("snapshot save full.db").await;
    tool.ok("backup verify full.db --offline").await;
    check(&tool, &[row("full.db", "quota", "x-xx-xx")]).await;
}

#[tokio::test]
async fn no_command_restores_a_data_directory_with_a_loss_that_was_not_accepted() {
    let Some(etcd) = tools::etcd() else { return };
    let mut replaced = Server::start(Program::cairn()).await;
    let mut of_cairn = [(); 3].map(|()| Server::idle(Program::cairn()));
    let mut of_etcd = [(); 3].map(|()| Server::idle(Program::etcd(&etcd)));
    Server::found_cluster(&mut of_cairn).await;
    Server::found_cluster(&mut of_etcd).await;
    for member in [&replaced, &of_cairn[0], &of_etcd[0]] {
        Cairnctl::new([member]).put("k v").await;
    }
    replaced.kill();
    of_cairn.iter_mut().chain(&mut of_etcd).for_each(Server::kill);
    fs::write(replaced.data_dir().join("member/replaced"), "").expect("it is ours");

    let dir = |member: &Server| member.data_dir().display().to_string();
    check(
        &Cairnctl::new([]),
        &[
            row(dir(&of_cairn[0]), "missing-voters", "x---xxx"),
            row(dir(&replaced), "later-writes", "x---xxx"),
            row(dir(&of_etcd[0]), "missing-voters", "x---xxx"),
        ],
    )
    .await;
}

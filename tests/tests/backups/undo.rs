// SPDX-License-Identifier: Apache-2.0
//! `cairnctl undo`, as docs/backups.md describes it.
//!
//! Owns      the mistakes that it undoes, and the writes that come between its plan and its transactions.
//! Holds     the commands that it prints are run as they stand.
//! Never     needs a Kubernetes: `tests/shipped/kubernetes.py` does.

use cairn_proto::etcdserverpb as pb;
use cairn_tests::request;
use cairn_tests::server::{Program, Server};

use super::{Cairnctl, fill, next_second, read, until};

/// Returns the arguments of the last `cairnctl undo` in a text.
fn printed_command(text: &str) -> String {
    let (_, rest) = text.rsplit_once("cairnctl undo ").unwrap_or_else(|| panic!("no command in {text}"));
    format!("undo {}", rest.split(['`', '\n']).next().unwrap_or_default())
}

async fn grant(tool: &Cairnctl) -> String {
    format!("{:016x}", tool.json("lease grant 600").await["ID"].as_i64().expect("an id"))
}

#[tokio::test]
async fn a_prefix_goes_back_in_one_revision_with_the_leases_that_still_live() {
    let member = Server::start(Program::cairn()).await;
    let tool = Cairnctl::new([&member]);
    let living = grant(&tool).await;
    let gone = grant(&tool).await;
    for put in [
        "app/changed old",
        "app/same same",
        &format!("app/leased l --lease={living}"),
        &format!("app/orphan o --lease={gone}"),
    ] {
        tool.put(put).await;
    }
    let time = next_second().await;
    for line in [
        "put app/changed new",
        "put app/added a",
        "del app/leased",
        &format!("lease revoke {gone}"),
        "put other kept",
    ] {
        tool.ok(line).await;
    }
    let undo = format!("undo --prefix app/ --to={time}");
    let plan = format!(
        "delete   \"app/added\"  \"a\"\n\
         revert   \"app/changed\"  \"new\" -> \"old\"\n\
         restore  \"app/leased\"  \"l\", lease {living}\n\
         restore  \"app/orphan\"  \"o\"\n\
         Back to revision 5: 2 to restore, 1 to revert, 1 to delete.\n\
         Lease {gone} is gone: 1 key without a lease.\n\
         One transaction changes all of them, or none.\n"
    );
    assert_eq!(tool.ok(&format!("{undo} --dry-run")).await, plan);
    tool.run(&undo).await.fails(128, &["nothing was changed, because there is no terminal"]);
    assert_eq!(tool.on_terminal(&undo, "n").await.code, 1);
    assert_eq!(tool.values("").await, ["a", "new", "same", "kept"]);

    let done = tool.on_terminal(&undo, "y").await;
    assert!(
        done.code == 0 && done.out.ends_with("Done: 4 keys as at revision 5, now at revision 11.\n"),
        "{done:?}"
    );
    assert_eq!(tool.values("").await, ["old", "l", "o", "same", "kept"]);
    assert!(tool.ok(&format!("lease timetolive {living} --keys")).await.contains("[app/leased]"));
    assert!(tool.ok(&format!("{undo} --yes")).await.starts_with("Nothing to undo"));
}

#[tokio::test]
async fn del_prints_the_command_that_undoes_it_and_that_uses_the_current_context() {
    let member = Server::start(Program::cairn()).await;
    let mut tool = Cairnctl::new([&member]);
    fill(&member, "my app/", 3, 0).await;
    tool.variables.push(("CAIRNCTL_CONTEXTS".to_owned(), "contexts.json".to_owned()));
    tool.ok("ctx set here").await;
    tool.ok("ctx use here").await;
    tool.flags.clear();
    let screen = tool.on_terminal("del --prefix 'my app/'", "").await.out;
    assert_eq!(screen, "3\nTo undo: cairnctl undo 'my app/' --prefix --only-deleted --to=2\n");
    tool.put("'my app/000001' newer").await;
    assert_eq!(tool.on_terminal(&printed_command(&screen), "yes").await.code, 0);
    assert_eq!(tool.values("my app/").await, ["0", "newer", "2"]);
    assert_eq!(tool.run("del --prefix 'my app/'").await.err, "", "a script gets no hint");
}

#[tokio::test]
async fn a_key_that_changed_after_the_plan_is_never_overwritten() {
    let member = Server::start(Program::cairn()).await;
    let tool = Cairnctl::new([&member]);
    // The first plan is atomic, so one changed key stops all of it.
    for (prefix, count, restored) in [("few/", 100, 0), ("many/", 1000, 999)] {
        fill(&member, prefix, count, 0).await;
        let to = tool.json(&format!("del {prefix} --prefix")).await["header"]["revision"]
            .as_i64()
            .expect("a revision")
            - 1;
        let planned = printed_command(&tool.run(&format!("undo {prefix} --prefix --to={to}")).await.err);
        tool.put(&format!("{prefix}000050 theirs")).await;
        let output = tool.run(&planned).await;
        output.fails(7, &["1 key changed after the plan was made"]);
        assert!(
            output.out.contains(&format!("left     \"{prefix}000050\"  changed after the plan")),
            "{output:?}"
        );
        let values = tool.values(prefix).await;
        assert!(values.len() == restored + 1 && values.contains(&"theirs".to_owned()), "{values:?}");
    }
}

#[tokio::test]
async fn an_undo_of_many_transactions_continues_after_a_kill() {
    const KEYS: usize = 4000;
    let member = Server::start(Program::cairn().arg("--max-txn-ops=100")).await;
    let tool = Cairnctl::new([&member]);
    let client = member.client().await;
    fill(&member, "k/", KEYS, 0).await;
    tool.ok("del k/ --prefix").await;
    let count = async || {
        let all = pb::RangeRequest {
            key: "k/".into(),
            range_end: "k0".into(),
            count_only: true,
            ..Default::default()
        };
        client.kv.clone().range(all).await.expect("a count").into_inner().count as usize
    };
    // With one key in each transaction, it takes long enough to be killed halfway.
    let undo = tool.spawn("undo k/ --prefix --to=41 --yes --max-request-bytes=150", "undo.log");
    until(async || (count().await > 0).then_some(()), || read(&undo.log)).await;
    let log = undo.log.clone();
    drop(undo);
    assert!(count().await < KEYS && read(&log).contains("That takes several transactions"));
    let done = tool.ok(&printed_command(&read(&log)).replace("--max-request-bytes=150", "")).await;
    assert!(done.contains("Done: 4,000 keys as at revision 41"), "{done}");
    assert_eq!(tool.values("k/").await, Vec::from_iter((0..KEYS).map(|number| number.to_string())));
}

#[tokio::test]
async fn a_cluster_that_takes_larger_transactions_gets_a_larger_undo_in_one() {
    let member = Server::start(Program::cairn().arg("--max-txn-ops=2000")).await;
    let tool = Cairnctl::new([&member]);
    fill(&member, "k/", 1500, 0).await;
    tool.ok("del k/ --prefix").await;
    assert_eq!(tool.json("undo k/ --prefix --to=16 --yes").await["revision"], 18);
}

#[tokio::test]
async fn a_backup_or_a_snapshot_reaches_behind_the_compaction() {
    let member = Server::start(Program::cairn()).await;
    let tool = Cairnctl::new([&member]);
    tool.put("k/in-the-base 1").await;
    let _backup = tool.start_backup("b", "--interval=50ms").await;
    tool.put("k/in-a-segment 2").await;
    tool.ok("snapshot save today.db").await;
    let time = next_second().await;
    for from in [format!("--from=b --to={time}"), "--from=today.db".to_owned()] {
        tool.ok("del k/ --prefix").await;
        tool.ok(&format!("compaction {}", tool.put("other v").await)).await;
        tool.wait_until_saved("b").await;
        tool.run(&format!("undo k/ --prefix --to={time} --yes"))
            .await
            .fails(1, &["compacted", "add --from BACKUP"]);
        tool.ok(&format!("undo k/ --prefix {from} --yes")).await;
        assert_eq!(tool.values("").await, ["2", "1", "v"]);
    }
}

#[tokio::test]
async fn an_undo_fits_the_limits_that_its_result_fits_and_writes_back_the_largest_value() {
    let member = Server::start(Program::cairn().arg("--max-request-bytes=100000")).await;
    let tool = Cairnctl::new([&member]);
    let mut kv = member.client().await.kv;
    let mut bytes = 100_000;
    while kv.put(request::put("k/large", vec![b'v'; bytes])).await.is_err() {
        bytes -= 1;
    }
    fill(&member, "k/a/", 200, 0).await;
    let to = tool.json("del k/ --prefix").await["header"]["revision"].as_i64().expect("a revision") - 1;
    // These sort after the keys that come back.
    fill(&member, "k/z/", 200, 0).await;
    tool.ok("limit set prefix k/ --keys=250").await;
    tool.ok(&format!("undo k/ --prefix --to={to} --yes --max-request-bytes=100000")).await;
    assert_eq!(tool.values("k/a/").await.len(), 200);
    assert_eq!(tool.values("k/l").await, ["v".repeat(bytes)]);
    assert!(tool.values("k/z/").await.is_empty());
}

#[tokio::test]
async fn the_history_of_a_deleted_key_needs_only_the_right_to_that_key() {
    let member = Server::start(Program::cairn()).await;
    let tool = Cairnctl::new([&member]);
    for line in [
        "put app/k v",
        "del app/k",
        "put other v",
        "role add app",
        "role grant-permission app read app/ --prefix",
        "user add ann:secret",
        "user grant-role ann app",
        "user add root:secret",
        "auth enable",
    ] {
        tool.ok(line).await;
    }
    assert_eq!(tool.ok("history app/k --user=ann:secret").await, "2  created  \"v\"\n3  deleted  \"v\"\n");
}

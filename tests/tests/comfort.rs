// SPDX-License-Identifier: Apache-2.0
//! Types the page about `cairnctl`'s own commands against Cairn and against etcd, and tries them on a terminal.

use std::path::Path;

use cairn_tests::process::bounded_command;
use cairn_tests::server::{Program, Server};
use cairn_tests::tools;

const PAGE: &str = include_str!("../../docs/cairnctl.md");

/// Makes `etcdctl` a link to `cairnctl`.
const LINK: &str = "mkdir -p ~/bin; ln -s $(command -v cairnctl) ~/bin/etcdctl; PATH=~/bin:$PATH";

/// Runs a line in bash with an empty home. Returns its output, and then its errors.
fn typed(server: &Server, line: &str) -> String {
    let program = tools::cairnctl();
    let home = server.data_dir().with_file_name("home");
    let path = format!(
        "{}:{}",
        program.parent().unwrap_or(Path::new(".")).display(),
        std::env::var("PATH").expect("a path")
    );
    let mut bash = bounded_command(60);
    bash.args(["bash", "-c", &line.replace("localhost:2379", &server.url())]);
    let output = bash.env_clear().env("PATH", path).env("HOME", home).output().expect("bash runs");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).replace(&server.url(), "localhost:2379")
}

/// Returns each line to type on a page, followed by its output.
fn examples(page: &str) -> Vec<&str> {
    let blocks = page.split("```console").skip(1).filter_map(|block| block.split("\n```").next());
    blocks.flat_map(|block| block.split("\n$ ").skip(1)).collect()
}

/// Starts a server at the tutorial's last revision, and types the page. Its first lines make a context for that server.
async fn after_the_page(program: Program) -> Server {
    let server = Server::start(program).await;
    typed(&server, "for n in {2..10}; do cairnctl --endpoints localhost:2379 put k $n; done");
    let lines = examples(PAGE);
    assert!(lines.len() >= 9);
    for text in lines {
        let (line, expected) = text.split_once('\n').unwrap_or((text, ""));
        let output = typed(&server, line);
        match expected.strip_prefix("...") {
            Some(end) => assert!(output.trim_end().ends_with(end), "$ {line}\n{output}"),
            None => assert_eq!(output.trim_end(), expected, "$ {line}"),
        }
    }
    server
}

#[tokio::test]
async fn the_page_holds_for_cairn_and_for_etcd_and_a_history_begins_at_the_compaction() {
    let Some(etcd) = tools::etcd() else { return };
    for program in [Program::cairn(), Program::etcd(&etcd)] {
        let server = after_the_page(program).await;
        let history =
            typed(&server, "cairnctl compact 15; cairnctl history /app/db/host; cairnctl history never");
        assert_eq!(history, "compacted revision 15\n14  oldest   \"db2\"\n");
    }
}

#[tokio::test]
async fn bash_completes_commands_flags_contexts_and_harmless_keys() {
    let server = after_the_page(Program::cairn()).await;
    typed(&server, "cairnctl put '/app/$(true)' 1; for n in {1..210}; do cairnctl put /app/a:b/$n 1; done");
    typed(&server, "cairnctl put -- --from-key 1");
    for (line, wanted) in [
        ("del ", "/ k"),
        ("member re", "remove replace"),
        ("get --tr", "--tree"),
        ("--context ", "local"),
        ("get /app/", "/app/a:b/ /app/db/"),
        ("--endpoints=localhost:2379 history /app/a:", "b/"),
        ("--user=ann get /", ""),
    ] {
        let part = line.rsplit([' ', ':']).next().expect("a last part");
        let script = format!(
            "source <(cairnctl completion bash); COMP_LINE='cairnctl {line}'; COMP_POINT=999; _cairnctl cairnctl '{part}'"
        );
        assert_eq!(typed(&server, &format!("{script}; echo -n \"${{COMPREPLY[*]}}\"")), wanted, "{line}");
    }
}

#[tokio::test]
async fn only_a_terminal_gets_tables_colour_and_hints() {
    let server = after_the_page(Program::cairn()).await;
    let on_terminal = |line: &str| typed(&server, &format!("script -qc '{line}' /dev/null"));
    typed(&server, "cairnctl compact 3");
    for (line, mark) in [
        ("cairnctl member list", "PEER URLS"),
        ("cairnctl diff 3 0", "\x1b["),
        ("cairnctl get k --rev=2", "Hint: "),
    ] {
        assert!(on_terminal(line).contains(mark) && !typed(&server, line).contains(mark), "{line}");
    }
    let plain = on_terminal("NO_COLOR=1 cairnctl diff 3 0; cairnctl member list -w simple");
    assert!(!plain.contains("PEER URLS") && !plain.contains('\x1b'));
}

#[tokio::test]
async fn a_context_keeps_no_password_and_does_not_count_beside_other_endpoints() {
    let server = after_the_page(Program::cairn()).await;
    let set = "cairnctl ctx set local --endpoints localhost:2379";
    assert!(typed(&server, &format!("{set} --user ann:secret")).contains("keeps no secret"));
    assert!(
        typed(&server, &format!("{set} --cacert missing.pem; cairnctl put k v"))
            .contains("/missing.pem cannot be used")
    );
    assert_eq!(typed(&server, "cairnctl --endpoints localhost:2379 put k v"), "OK\n");
    assert!(
        typed(&server, "cairnctl ctx remove local; cairnctl --context local get k")
            .contains("there is no context")
    );
}

#[tokio::test]
async fn no_variable_leads_a_named_context_to_another_cluster_or_user() {
    let staging = Server::start(Program::cairn()).await;
    let other = Server::start(Program::cairn()).await;
    let elsewhere = format!("ETCDCTL_ENDPOINTS={}", other.url());
    typed(&staging, "cairnctl ctx set staging --endpoints localhost:2379");
    typed(&staging, &format!("{elsewhere} cairnctl put k there; cairnctl --context staging put k here"));
    let output =
        typed(&staging, &format!("{elsewhere} ETCDCTL_CERT=prod.pem cairnctl --context staging del k"));
    assert_eq!(output, "1\nNote: --context staging overrules ETCDCTL_ENDPOINTS, ETCDCTL_CERT\n");
    let output = typed(&staging, &format!("{elsewhere} ETCDCTL_CONTEXT=staging cairnctl del k"));
    assert!(output.contains("both name a cluster"), "{output}");
    assert_eq!(typed(&staging, &format!("{elsewhere} cairnctl get k")), "k\nthere\n");

    typed(&staging, "cairnctl ctx set staging --merge --user ann");
    for (variables, password) in
        [("", "***"), ("ETCDCTL_USER=ann", "***"), ("ETCDCTL_USER=root", ""), (elsewhere.as_str(), "")]
    {
        // The command ends at its missing argument, before it would ask for a password.
        let output = typed(
            &staging,
            &format!("{variables} ETCDCTL_PASSWORD=p cairnctl --context staging --debug history"),
        );
        assert!(
            output.contains("_USER=ann\n") && output.contains(&format!("_PASSWORD={password}\n")),
            "{variables}: {output}"
        );
    }
}

#[tokio::test]
async fn contexts_tell_of_dropped_settings_and_of_a_current_one_that_is_missing() {
    let server = Server::start(Program::cairn()).await;
    let set = "cairnctl ctx set prod --endpoints localhost:2379";
    let output = typed(&server, &format!("{set} --cacert /ca.pem; {set} --merge; cairnctl ctx list -w json"));
    assert!(output.contains("/ca.pem") && !output.contains("Warning"), "{output}");
    assert!(typed(&server, set).ends_with("would have kept:\n  --cacert=/ca.pem\n"));
    let output =
        typed(&server, r#"echo '{"current": "gone"}' >~/.config/cairn/contexts.json; cairnctl ctx list"#);
    assert!(output.contains("no context \"gone\", but it is current"), "{output}");
}

#[tokio::test]
async fn mistakes_get_advice_but_not_under_the_name_etcdctl() {
    let server = Server::start(Program::cairn()).await;
    typed(&server, LINK);
    for (line, advice) in [
        ("--version", "ctl version: "),
        ("memebr list", "Did you mean member?"),
        ("get k --prefx", "Did you mean --prefix?"),
        ("get k --dial-timeout=1w", "such as 90s, 1h30m or 7d"),
        ("member list --dial-timeout=7d", "started"),
        (
            "put k v --max-request-bytes=1MiB --max-recv-bytes=1MB",
            "(1000000 bytes) must be greater than send limit (1048576 bytes)",
        ),
        ("get k --max-recv-bytes=1Mbit", "a size such as 512MiB or 8GB"),
        ("lease grant 7d", "TTL(604800s)"),
        (
            "lock --ttl=1m30s l -- sh -c 'cairnctl --endpoints=localhost:2379 lease timetolive ${ETCD_LOCK_KEY#l/}'",
            "TTL(90s)",
        ),
        ("member remove typo", "no member has the name"),
        ("move-leader typo", "no member has the name"),
        ("txn <<< $'\\nput k v'", "ends within the success block"),
    ] {
        let run = |program: &str| typed(&server, &format!("{program} --endpoints=localhost:2379 {line}"));
        assert!(run("cairnctl").contains(advice), "{line}: {}", run("cairnctl"));
        assert!(!run("~/bin/etcdctl").contains(advice), "{line}");
    }
}

#[tokio::test]
async fn a_terminal_gets_names_and_lines_of_80_columns() {
    let server = after_the_page(Program::cairn()).await;
    let write = "for n in {1..105}; do printf '%05000d' $n | cairnctl put large; done";
    typed(
        &server,
        &format!("{write}; cairnctl ctx set long --endpoints=unix:$(printf %040d 1),unix:$(printf %040d 2)"),
    );
    for (line, wanted) in [
        ("member list", "test  "),
        ("endpoint status", "test  "),
        ("ctx list", "NAME        long"),
        ("history large", "…\"00104\" (5.0 kB) -> …\"00105\" (5.0 kB)\r\n5 earlier changes are left out"),
        ("diff 20 0", "\"large\""),
    ] {
        let output = typed(&server, &format!("NO_COLOR=1 script -qc 'cairnctl {line}' /dev/null"));
        assert!(output.contains(wanted) && output.lines().all(|line| line.chars().count() <= 80), "{output}");
    }
    assert!(typed(&server, "cairnctl history large").len() > 1_000_000, "a pipe gets every value");
}

#[tokio::test]
async fn a_new_file_takes_neither_the_mode_nor_the_target_of_what_had_its_temporary_name() {
    let server = Server::start(Program::cairn()).await;
    let script = "mkdir ~; cd; umask 022; export ETCDCTL_ENDPOINTS=localhost:2379
        echo old | tee other >a.part; chmod 666 other a.part; ln -s other b.part; ln other c.part; mkfifo d.part
        ln -s other metrics.part
        for file in a b c d; do cairnctl snapshot save $file &>/dev/null; done
        cairnctl backup backups --metrics-file=metrics &>/dev/null
        cairnctl ctx set local &>/dev/null
        stat -c '%n %a' a b c d metrics .config/cairn; cat other; find . -name '*.part'";
    assert_eq!(typed(&server, script), "a 600\nb 600\nc 600\nd 600\nmetrics 644\n.config/cairn 700\nold\n");
}

#[tokio::test]
async fn characters_that_a_reader_cannot_see_are_printed_as_escapes() {
    let server = Server::start(Program::cairn()).await;
    let name = "ä\u{202e}\u{9b}\u{e0001}";
    let escaped = r"ä\u202e\u009b\U000e0001";
    let run = |line: &str| typed(&server, &format!("cairnctl --endpoints=localhost:2379 {line}"));
    run(&format!("put {name} {name}"));
    run(&format!("role add {name}"));
    let history = format!("history {name}");
    for line in
        ["get '' --prefix --tree", "get '' --prefix -w fields", "diff 1 0", &history, "role list -w yaml"]
    {
        let output = run(line);
        assert!(
            output.contains(escaped) && output.replace('ä', "").chars().all(|c| !name.contains(c)),
            "{line}: {output:?}"
        );
    }
}

#[tokio::test]
async fn limits_survive_a_backup_and_their_commands_have_stable_statuses() {
    let mut server = Server::start(Program::cairn()).await;
    let ctl = |server: &Server, line: &str| {
        typed(server, &format!("export ETCDCTL_ENDPOINTS=localhost:2379; mkdir -p ~; cd; {line}"))
    };
    for (line, status) in [
        ("set prefix /a/ --keys 1 --bytes 1KiB", 0),
        ("set prefix /a/", 128),
        ("set prefix /a/ --keys -1", 128),
        ("set prefix /a/ --requests-per-second 1", 128),
        ("set prefix /a/ --mode maybe", 128),
        ("set /a/ --keys 1", 128),
        ("set prefix /a/ --keys 0 --bytes 0", 1),
        ("set user nobody --requests-per-second 1", 1),
        ("get prefix /b/", 1),
        ("remove prefix /b/", 1),
    ] {
        assert_eq!(
            ctl(&server, &format!("cairnctl limit {line} &>out; echo $?")),
            format!("{status}\n"),
            "{line}"
        );
    }
    assert!(ctl(&server, "cairnctl limit set --help").lines().all(|line| line.len() <= 80));
    assert!(ctl(&server, &format!("{LINK}; etcdctl limit list")).contains("unknown command"));

    ctl(&server, "cairnctl put /a/1 value; cairnctl backup backups");
    server.stop().await;
    let dir = server.data_dir().display().to_string();
    ctl(&server, &format!("rm -r '{dir}'; cairnctl snapshot restore backups/*.db --data-dir '{dir}'"));
    server.restart().await;
    let wanted = r#"{"limits":[{"prefix":"L2Ev","mode":"enforce","max":{"keys":1,"bytes":1024},"usage":{"keys":1,"bytes":9},"refused":0,"reported":0,"counting":false}]}"#;
    assert_eq!(ctl(&server, "cairnctl limit list --json").trim_end(), wanted);
    assert!(ctl(&server, "cairnctl put /a/2 value").contains("prefix \"/a/\""));
}

// SPDX-License-Identifier: Apache-2.0
//! Types the page about `cairnctl`'s own commands against Cairn and against etcd, and tries them on a terminal.

use std::path::Path;
use std::process::{Command, Stdio};

use cairn_tests::server::{Program, Server};
use cairn_tests::tools;

const PAGE: &str = include_str!("../../docs/cairnctl.md");

/// Runs a line in bash with an empty home. Returns its output, and then its errors.
fn typed(server: &Server, line: &str) -> String {
    let (program, home) = (tools::cairnctl(), server.data_dir().with_file_name("home"));
    let path = format!(
        "{}:{}",
        program.parent().unwrap_or(Path::new(".")).display(),
        std::env::var("PATH").expect("a path")
    );
    let mut bash = Command::new("timeout");
    bash.args(["60", "bash", "-c", &line.replace("localhost:2379", &server.url())]).stdin(Stdio::null());
    let output = bash.env_clear().env("PATH", path).env("HOME", home).output().expect("bash runs");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).replace(&server.url(), "localhost:2379")
}

/// Starts a server, and types the page. Its first lines make a context for that server.
async fn after_the_page(program: Program) -> Server {
    let server = Server::start(program).await;
    let blocks = PAGE.split("```console").skip(1).filter_map(|block| block.split("\n```").next());
    let lines: Vec<&str> = blocks.flat_map(|block| block.split("\n$ ").skip(1)).collect();
    assert!(lines.len() >= 9);
    for text in lines {
        let (line, answer) = text.split_once('\n').unwrap_or((text, ""));
        assert_eq!(typed(&server, line).trim_end(), answer, "$ {line}");
    }
    server
}

#[tokio::test]
async fn the_page_holds_for_cairn_and_for_etcd_and_a_history_begins_at_the_compaction() {
    let Some(etcd) = tools::etcd() else { return };
    for program in [Program::cairn(), Program::etcd(&etcd)] {
        let server = after_the_page(program).await;
        let history =
            typed(&server, "cairnctl compact 6; cairnctl history /app/db/host; cairnctl history never");
        assert_eq!(history, "compacted revision 6\n5  oldest   \"db2\"\n");
    }
}

#[tokio::test]
async fn bash_completes_commands_flags_contexts_and_harmless_keys() {
    let server = after_the_page(Program::cairn()).await;
    typed(&server, "cairnctl put '/app/$(true)' 1; for n in {1..210}; do cairnctl put /app/a:b/$n 1; done");
    for (line, wanted) in [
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
    for (line, mark) in
        [("cairnctl member list", "┌"), ("cairnctl diff 3 0", "\x1b["), ("cairnctl get k --rev=2", "Hint: ")]
    {
        assert!(on_terminal(line).contains(mark) && !typed(&server, line).contains(mark), "{line}");
    }
    assert!(
        !on_terminal("NO_COLOR=1 cairnctl diff 3 0; cairnctl member list -w simple").contains(['┌', '\x1b'])
    );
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

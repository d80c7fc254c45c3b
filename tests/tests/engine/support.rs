// SPDX-License-Identifier: Apache-2.0
//! Runs `cairnctl` for the tests of the tools on files.

use std::io::Write as _;
use std::process::{Command, Output, Stdio};

use cairn_tests::process::ChildGuard;
use cairn_tests::server::Server;
use cairn_tests::tools;

/// Runs `cairnctl` with the words of `line`, and with `input` on its standard input.
pub(super) fn try_cairnctl(line: &str, input: &str) -> Output {
    let mut command = Command::new(tools::cairnctl());
    command.args(line.split_whitespace()).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = ChildGuard::spawn(&mut command);
    if !input.is_empty() {
        child.stdin.take().expect("a pipe").write_all(input.as_bytes()).expect("it reads its input");
    }
    child.wait_with_output()
}

/// Runs `cairnctl`, which must succeed. Returns its output.
pub(super) fn cairnctl(line: &str, input: &str) -> String {
    let output = try_cairnctl(line, input);
    assert!(output.status.success(), "cairnctl {line}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("text")
}

/// Runs a command of `cairnctl` on `server`. It must succeed.
pub(super) fn on(server: &Server, line: &str) -> String {
    cairnctl(&format!("--endpoints={} {line}", server.url()), "")
}

/// Returns true if a command of `cairnctl` succeeds on `server`.
pub(super) fn is_allowed(server: &Server, line: &str) -> bool {
    try_cairnctl(&format!("--endpoints={} {line}", server.url()), "").status.success()
}

/// Writes `open` and `secret`, lets `reader` read the first, and switches authentication on. `root_flag` gives root
/// its password, or none.
pub(super) fn protect(server: &Server, root_flag: &str) {
    for line in [
        "put open 1",
        "put secret 2",
        &format!("user add root {root_flag}"),
        "user grant-role root root",
        "user add reader:word",
        "role add readers",
        "role grant-permission readers read open --prefix",
        "user grant-role reader readers",
        "auth enable",
    ] {
        on(server, line);
    }
}

/// Checks that everything that [`protect`] set up still holds.
pub(super) fn assert_protected(server: &Server, root_password: &str) {
    assert_eq!(on(server, "--user=reader:word get open"), "open\n1\n");
    assert_eq!(on(server, &format!("--user=root:{root_password} get secret")), "secret\n2\n");
    for line in ["get open", "--user=reader:word get secret", "--user=reader:word put open 2"] {
        assert!(!is_allowed(server, line), "{line}");
    }
}

// SPDX-License-Identifier: Apache-2.0
//! Checks what a release contains, and what it must not contain.

use std::path::Path;
use std::process::Command;

use cairn_tests::{failpoints, tools};

/// A text of the engine that every build contains. It proves that the search below works.
const OF_THE_ENGINE: &str = "writes stopped because an earlier write or sync of";

/// Returns whether a program contains a text. A search in this test's own code, which is not optimised, takes a minute.
fn holds(program: &Path, text: &str) -> bool {
    let status = Command::new("grep")
        .env("LC_ALL", "C")
        .args(["-qaF", "-e", text])
        .arg(program)
        .status()
        .expect("grep runs");
    assert!(matches!(status.code(), Some(0 | 1)), "grep cannot read {}", program.display());
    status.success()
}

/// A text that only a build with the feature `next` contains.
const OF_THE_NEXT: &str = "applied a request of the next version";

#[test]
fn the_daemon_as_released_knows_nothing_of_the_next_version() {
    let released = tools::cairn();
    assert!(!holds(&released, OF_THE_NEXT));
    let next = tools::cairn_next();
    assert!(holds(&next, OF_THE_NEXT), "the search proves nothing");
}

#[test]
fn the_daemon_as_released_has_no_failpoint() {
    let released = tools::cairn();
    let next = tools::cairn_next();
    for name in ["GOFAIL_HTTP", "GOFAIL_FAILPOINTS"] {
        assert!(holds(&next, name), "the search for {name} proves nothing");
        assert!(!holds(&released, name), "a release reads {name}");
    }
    for row in failpoints::table() {
        assert_eq!(holds(&next, &row.name), row.is_there, "{}", row.name);
        assert!(!holds(&released, &row.name), "a release has {}", row.name);
    }
}

#[test]
fn the_daemon_as_released_knows_no_planted_mistake() {
    let path = tools::cairn();
    assert!(holds(&path, OF_THE_ENGINE), "{} has no text of the engine", path.display());
    let names = xtask::sabotage::names(&xtask::root()).expect("the list of mistakes is read");
    let known: Vec<&String> = names.iter().filter(|name| holds(&path, name)).collect();
    assert!(known.is_empty(), "{} knows {known:?}", path.display());
}

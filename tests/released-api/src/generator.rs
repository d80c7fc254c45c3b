// SPDX-License-Identifier: Apache-2.0
//! Shows that a generated guard fails when a released item is removed or changed.
//!
//! Owns      the changes that are tried on `fixture/library.rs`.
//! Holds     each changed library compiles, so only the guard can reject it.
//! Never     calls Cargo.

use std::fs;
use std::path::Path;
use std::process::Command;

const LIBRARY: &str = include_str!("../fixture/library.rs");

/// Each change replaces the first text with the second.
const BREAKING_CHANGES: [(&str, &str); 16] = [
    ("pub fn close(_store: Store) {}", ""),
    ("_store: Store", "_store: &Store"),
    ("_ttl_s: u32", "_ttl_s: u64"),
    ("K: AsRef<[u8]>", "K: AsRef<[u8]> + Send"),
    ("_scope: &str) -> &str", "_scope: &'static str) -> &str"),
    ("pub const fn", "pub fn"),
    ("MAX: usize", "MAX: u32"),
    ("pub use limits::KEY_BYTES_MAX;", ""),
    ("pub timeout_ms: u64,", "pub timeout_ms: u32,"),
    ("pub timeout_ms: u64,", "pub timeout_ms: u64, retries: u8,"),
    ("Delete(Revision),", "Delete(Revision), Expire,"),
    ("pub struct Revision(pub i64);", "pub struct Main(pub i64); pub type Revision = Main;"),
    ("pub enum Event {", "pub type Event = Change; pub enum Change {"),
    ("fn now_ms(&self) -> u64;", "fn now_ms(&self) -> u64; fn sleep(&self);"),
    ("#[derive(Clone)]", ""),
    ("name: String,", "name: std::rc::Rc<str>,"),
];

const COMPATIBLE_CHANGES: [(&str, &str); 4] = [
    ("name: String,", "name: String, revision: i64,"),
    ("pub fn close(", "pub use shut_down as close; pub fn shut_down("),
    ("pub enum Event {", "#[doc(hidden)] pub use Change as Event; pub enum Change {"),
    ("fn now_ms(&self) -> u64;", "fn now_ms(&self) -> u64; fn sleep(&self) {}"),
];

#[test]
fn the_guard_rejects_each_breaking_change_and_accepts_each_compatible_one() {
    let dir = tempfile::tempdir().expect("a directory");
    let dir = dir.path();
    fs::write(dir.join("library.rs"), LIBRARY).expect("the library is written");
    let mut rustdoc = rust_tool("rustdoc", dir, "library.rs");
    rustdoc.env("RUSTC_BOOTSTRAP", "1").args(["-Zunstable-options", "--output-format=json"]);
    run(rustdoc.arg("--document-hidden-items"));
    let generator = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tools/released_api.py");
    run(Command::new("python3").args([generator, "fixture"]).args([dir, dir]));
    fs::rename(dir.join("library.rs"), dir.join("guard.rs")).expect("the generator names its file so");

    let guard_accepts = |(old, new): (&str, &str)| {
        assert_eq!(LIBRARY.matches(old).count(), 1, "{old}");
        fs::write(dir.join("library.rs"), LIBRARY.replace(old, new)).expect("the library is written");
        run(rust_tool("rustc", dir, "library.rs").arg("--emit=metadata"));
        let mut guard = rust_tool("rustc", dir, "guard.rs");
        guard.args(["--emit=metadata", "--extern=library", "-L"]).arg(dir);
        guard.output().expect("rustc runs").status.success()
    };
    for change in COMPATIBLE_CHANGES {
        assert!(guard_accepts(change), "{change:?}");
    }
    for change in BREAKING_CHANGES {
        assert!(!guard_accepts(change), "{change:?}");
    }
}

/// Makes a command that reads a library from `dir` and writes its results there.
fn rust_tool(name: &str, dir: &Path, file: &str) -> Command {
    let mut command = Command::new(name);
    command.args(["--edition=2024", "--crate-type=lib", "--out-dir"]).arg(dir).arg(dir.join(file));
    command
}

fn run(command: &mut Command) {
    let output = command.output().expect("the program runs");
    assert!(output.status.success(), "{command:?}:\n{}", String::from_utf8_lossy(&output.stderr));
}

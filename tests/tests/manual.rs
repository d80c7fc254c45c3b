// SPDX-License-Identifier: Apache-2.0
//! The manual's references and charts are current, and its links work in the repository and on the site.
//!
//! Owns      the calls of the programs that write them, and of the link checker.
//! Never     types a command of a page, which `tour` and `shipped` do, or follows a link to another host.

use std::ffi::OsStr;
use std::fs;

use cairn_tests::{process::bounded_command, tools};

const LIFE_S: u32 = 300;

/// Runs a command at the top of the repository. The error is its output.
fn run(line: &str, paths: &[impl AsRef<OsStr>]) -> Result<(), String> {
    let mut command = bounded_command(LIFE_S);
    command.args(line.split(' ')).args(paths).current_dir(xtask::root());
    let output = command.output().expect("the command starts");
    if output.status.success() {
        return Ok(());
    }
    Err(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

fn check_links(paths: &[impl AsRef<OsStr>]) -> Result<(), String> {
    run("lychee --offline --include-fragments --no-progress", paths)
}

fn is_installed(program: &str) -> bool {
    run(program, &["--version"]).inspect_err(|_| tools::skip(&format!("{program} is missing"))).is_ok()
}

#[test]
fn the_references_say_what_the_programs_and_the_chart_say() {
    let programs = [tools::cairn(), tools::cairnctl(), tools::engine()];
    run("python3 -B tools/manual/references.py --check", &programs).unwrap_or_else(|text| panic!("{text}"));
}

#[test]
fn each_command_and_flag_of_the_released_docs_still_exists() {
    let programs = [tools::cairn(), tools::cairnctl(), tools::engine(), tools::cairn_bench()];
    run("python3 -B tools/manual/released_commands.py", &programs).unwrap_or_else(|text| panic!("{text}"));
}

#[test]
fn the_charts_show_the_figures_of_their_tables() {
    run("python3 -B benches/cairn-bench/chart.py", &["--check"]).unwrap_or_else(|text| panic!("{text}"));
}

#[test]
fn each_sh_block_is_typed_by_a_test_or_listed_with_a_reason() {
    run("python3 -B", &["tests/shipped/blocks.py"]).unwrap_or_else(|text| panic!("{text}"));
}

#[test]
fn each_link_of_a_markdown_file_reaches_its_file_and_its_heading() {
    if !is_installed("lychee") {
        return;
    }
    let mut pages = xtask::sources::tracked(&xtask::root()).expect("a repository");
    pages.retain(|name| name.ends_with(".md"));
    check_links(&pages).unwrap_or_else(|text| panic!("{text}"));

    let dir = tempfile::tempdir().expect("a directory");
    let control = dir.path().join("page.md");
    for (link, is_alive) in [("page.md#title", true), ("page.md#other", false), ("other.md", false)] {
        fs::write(&control, format!("# Title\n\n[link]({link})\n")).expect("ours");
        assert_eq!(check_links(&[&control]).is_ok(), is_alive, "{link}");
    }
}

#[test]
fn the_site_has_every_page_and_no_dead_link() {
    if !is_installed("mdbook") || !is_installed("lychee") {
        return;
    }
    let dir = tempfile::tempdir().expect("a directory");
    let site = dir.path().join("site");
    run("python3 -B tools/manual/build_site.py", &[&site]).unwrap_or_else(|text| panic!("{text}"));
    assert!(site.join("docs/recovery.html").exists());
    check_links(&[site.join("**/*.html")]).unwrap_or_else(|text| panic!("{text}"));
}

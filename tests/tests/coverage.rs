// SPDX-License-Identifier: Apache-2.0
//! Checks that every rule of `semantics-kv.md`, and of the sections on clusters, users and TLS in `semantics-ops.md`,
//! has a test or a reason for having none. Also checks past cases, the fuzz targets of functions that take bytes, the
//! list of test files, and the places of unsafe code.

use cairn_tests::scale;
use xtask::rules::RuleCoverage;

#[test]
fn every_rule_has_a_test_or_a_reason() {
    let report = RuleCoverage::read(&xtask::root()).expect("the rules and the sources are read");
    println!("{}", report.table());
    let problems = report.problems();
    assert!(problems.is_empty(), "{} problems:\n{}", problems.len(), problems.join("\n"));
    assert_eq!(report.open(), 0, "rules are owed a test");
}

/// Number of cases of each kind: correctness, then security.
const CASES: [(char, usize); 2] = [('R', 38), ('S', 28)];

#[test]
fn every_case_of_the_past_names_its_tests_or_what_is_missing() {
    let root = xtask::root();
    let tests = xtask::rules::test_names(&root).expect("the sources are read");
    let text = std::fs::read_to_string(root.join("tests/rules/cases.tsv")).expect("the table is there");
    let mut cases = Vec::new();
    let mut open = Vec::new();
    for line in text.lines().skip(1) {
        let cells: Vec<&str> = line.split('\t').collect();
        let [case, named, what] = cells.as_slice() else { panic!("three cells, not {line:?}") };
        assert!(!what.is_empty(), "{case} says nothing");
        match *named {
            "open" => open.push(format!("{case}: {what}")),
            named => {
                let missing: Vec<&str> = named.split(", ").filter(|name| !tests.contains(*name)).collect();
                assert!(missing.is_empty(), "{case}: no test is called {missing:?}");
            }
        }
        cases.push((*case).to_owned());
    }
    let of = |(kind, count)| (1..=count).map(move |n| format!("{kind}{n:02}"));
    let all: Vec<String> = CASES.into_iter().flat_map(of).collect();
    assert_eq!(cases, all);
    assert!(
        scale::score("cases-of-the-past-with-tests", cases.len() - open.len(), all.len()),
        "cases are open: {open:#?}"
    );
}

/// The folders of fuzz tests. Each target has a directory with its corpus there.
const CORPORA: [&str; 6] = ["engine", "server/etcd", "engine/mvcc", "server/core", "server/http2", "server"];
const FUZZ_TARGETS_MIN: usize = 30;

#[test]
fn there_are_fuzz_targets_for_all_that_takes_bytes() {
    let root = xtask::root();
    let mut targets = Vec::new();
    for of in CORPORA {
        let dir = root.join(of).join("tests/fuzz/corpus");
        for entry in std::fs::read_dir(&dir).expect("a directory of corpora") {
            let path = entry.expect("an entry").path();
            assert!(
                std::fs::read_dir(&path).expect("a corpus").next().is_some(),
                "{} is empty",
                path.display()
            );
            targets.push(path.file_name().expect("it has a name").to_string_lossy().into_owned());
        }
    }
    targets.sort();
    println!("{}", targets.join(" "));
    assert!(scale::score("fuzz-targets", targets.len(), FUZZ_TARGETS_MIN));
}

/// Cargo does not search for test files in a package that has a `tests/main.rs`, so a forgotten one would never run.
#[test]
fn every_test_file_is_part_of_a_test_program() {
    let root = xtask::root();
    let files = xtask::sources::tracked(&root).expect("the files are listed");
    let read = |path: String| std::fs::read_to_string(root.join(path)).expect("a tracked file");
    for package in files.iter().filter_map(|file| file.strip_suffix("/tests/main.rs")) {
        let main = read(format!("{package}/tests/main.rs"));
        let manifest = read(format!("{package}/Cargo.toml"));
        let folder = format!("{package}/tests/");
        for file in files.iter().filter_map(|file| file.strip_prefix(&folder)?.strip_suffix(".rs")) {
            let top = file.split_once('/').map_or(file, |(top, _)| top);
            let is_module = main.contains(&format!("mod {top};"));
            let is_program = manifest.contains(&format!("[[test]]\nname = \"{top}\""));
            assert!(top == "main" || is_module || is_program, "{folder}main.rs lacks `mod {top};`");
        }
    }
}

/// Files that may use unsafe code: first those of the product, then those of tests and comparisons.
const UNSAFE: [&str; 2] = ["engine/src/io/map.rs", "engine/src/io/sys.rs"];
const UNSAFE_BESIDE: [&str; 2] = ["benches/rivals/peers/src/lmdb.rs", "engine/mvcc/tests/counted/alloc.rs"];

#[test]
fn unsafe_code_is_in_the_mapping_and_the_signal_handler_alone() {
    let root = xtask::root();
    let found = xtask::sources::with_unsafe(&root).expect("the sources are read");
    let mut files: Vec<&str> = found.keys().map(String::as_str).collect();
    files.retain(|file| !UNSAFE_BESIDE.contains(file));
    for (file, count) in &found {
        println!("{count:3} {file}");
    }
    assert_eq!(files, UNSAFE);
    let manifest = std::fs::read_to_string(root.join("Cargo.toml")).expect("the manifest");
    for lint in ["unsafe_code = \"deny\"", "undocumented_unsafe_blocks = \"deny\""] {
        assert!(manifest.contains(lint), "{lint} is gone");
    }
    println!("score: unsafe-files {} <={} ok", files.len(), UNSAFE.len());
}

// SPDX-License-Identifier: Apache-2.0
//! The modules of a crate import each other one way only.

use std::collections::BTreeSet;
use std::fs;

use regex::Regex;

/// The first module imports the second.
type Imports = BTreeSet<(String, String)>;

/// Each crate with the pairs of its top modules that still import each other. These lists only get shorter.
const CRATES: [(&str, &str); 4] = [
    ("server/src/", ""),
    ("server/core/src/", "auth-command"),
    ("engine/mvcc/src/", "parts-read"),
    // These files hold the parts of one type, `Db`.
    (
        "engine/src/",
        "checkpoint-db checkpoint-recover checkpoint-shrink checkpoint-view cursor-view db-recover db-size \
         db-snapshot db-txn fold-shrink",
    ),
];

/// Returns the top modules that a source names after `crate::`. Comments, its tests and deprecated names do not count.
fn modules_named(source: &str) -> BTreeSet<String> {
    let left_out = r"//[^\n]*|#\[deprecated[^\n]*\npub use [^;]*;|#\[cfg\(test\)\]\nmod \w+ \{(?s:.*)";
    let code = Regex::new(left_out).expect("a pattern").replace_all(source, "");
    let word =
        |text: &str| text.trim_start().chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect();
    let mut named: BTreeSet<String> = BTreeSet::new();
    for path in code.split("crate::").skip(1) {
        named.insert(word(path));
        let mut depth = 0;
        for (at, c) in path.char_indices() {
            depth += i32::from(c == '{') - i32::from(c == '}');
            match (depth, c) {
                (0, _) => break,
                (1, '{' | ',') => drop(named.insert(word(&path[at + 1..]))),
                _ => {}
            }
        }
    }
    named.remove("");
    named
}

fn imports(sources: &str) -> Imports {
    let mut imports = Imports::new();
    for file in xtask::sources::tracked(&xtask::root()).expect("git lists the files") {
        let Some(path) = file.strip_prefix(sources).and_then(|path| path.strip_suffix(".rs")) else {
            continue;
        };
        let module = path.split('/').next().expect("a path has a first part");
        let named = modules_named(&fs::read_to_string(xtask::root().join(&file)).expect("a source"));
        imports.extend(
            named.into_iter().filter(|other| other != module).map(|other| (module.to_owned(), other)),
        );
    }
    assert!(!imports.is_empty(), "{sources} has sources");
    imports
}

#[test]
fn no_new_pair_of_modules_imports_each_other() {
    for (sources, known) in CRATES {
        let imports = imports(sources);
        let both_ways = imports.iter().filter(|(a, b)| a < b && imports.contains(&(b.clone(), a.clone())));
        let pairs: Vec<String> = both_ways.map(|(a, b)| format!("{a}-{b}")).collect();
        assert_eq!(pairs.join(" "), known, "in {sources}: move what a new pair shares below both");
    }
}

#[test]
fn the_modules_of_the_server_have_no_longer_circle_either() {
    let mut left = imports("server/src/");
    // An import of a module that imports nothing is in no circle.
    while let Some(last) = left.iter().find(|(_, to)| left.iter().all(|(from, _)| from != to)).cloned() {
        left.remove(&last);
    }
    assert!(left.is_empty(), "these imports contain a circle: {left:?}");
}

#[test]
fn imports_are_found_in_groups_and_in_code() {
    let source = "use crate::{a::{x, y}, b};\n// crate::z\nfn f() { crate::c::g(1, h) }\n#[cfg(test)]\nmod tests { crate::z }";
    assert_eq!(Vec::from_iter(modules_named(source)), ["a", "b", "c"]);
}

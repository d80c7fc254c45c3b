// SPDX-License-Identifier: Apache-2.0
//! The top modules of a crate import each other one way only.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use regex::Regex;

/// The first module imports the second.
type Imports = BTreeSet<(String, String)>;

const CRATES: [&str; 6] = [
    "server/src/",
    "server/host/src/",
    "server/core/src/",
    "engine/mvcc/src/",
    "engine/src/",
    "benches/rivals/src/",
];

/// Returns a source without its comments and its tests.
fn code_of(source: &str) -> String {
    let left_out = Regex::new(r"//[^\n]*|#\[cfg\((all\()?test\b.*\]\nmod \w+ \{(?s:.*)").expect("a pattern");
    left_out.replace_all(source, "").into_owned()
}

/// Returns the first name of each path that a source begins with `crate::`.
fn names_in_root(source: &str) -> BTreeSet<String> {
    let code = code_of(source);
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

/// Returns the module of each name that the root of a crate re-exports.
fn re_exports(root: &str) -> BTreeMap<String, String> {
    let statement = Regex::new(r"\buse (?:crate::)?(\w+)::([^;]*);").expect("a pattern");
    let name = Regex::new(r"(\w+)\s*(?:[,}]|$)").expect("a pattern");
    let mut modules = BTreeMap::new();
    for found in statement.captures_iter(&code_of(root)) {
        modules.extend(name.captures_iter(&found[2]).map(|name| (name[1].to_owned(), found[1].to_owned())));
    }
    modules
}

fn imports(sources: &str) -> Imports {
    let read = |file: &str| fs::read_to_string(xtask::root().join(file)).expect("a source");
    let re_exports = re_exports(&read(&format!("{sources}lib.rs")));
    let mut imports = Imports::new();
    for file in xtask::sources::tracked(&xtask::root()).expect("git lists the files") {
        let Some(path) = file.strip_prefix(sources).and_then(|path| path.strip_suffix(".rs")) else {
            continue;
        };
        let module = path.split('/').next().expect("a path has a first part");
        // Every module shows its released names from `compat`, which only points back at the new ones.
        if module == "compat" {
            continue;
        }
        // Enough of `super::` leads to the root too.
        let to_root = "super::".repeat(path.trim_end_matches("/mod").split('/').count());
        for name in names_in_root(&read(&file).replace(&to_root, "crate::")) {
            let other = re_exports.get(&name).unwrap_or(&name);
            if other != module {
                imports.insert((module.to_owned(), other.clone()));
            }
        }
    }
    assert!(!imports.is_empty(), "{sources} has sources");
    imports
}

/// Returns the imports that lie in a circle, or between two circles.
fn circles(mut imports: Imports) -> Imports {
    loop {
        let before = imports.clone();
        imports.retain(|(from, to)| {
            before.iter().any(|(_, b)| b == from) && before.iter().any(|(a, _)| a == to)
        });
        if imports == before {
            return imports;
        }
    }
}

#[test]
fn no_modules_import_each_other_in_a_circle() {
    for sources in CRATES {
        let circles = circles(imports(sources));
        assert!(circles.is_empty(), "in {sources}, move what these modules share below them: {circles:?}");
    }
}

#[test]
fn a_circle_of_three_is_found_without_the_imports_around_it() {
    let imports = |pairs: &[(&str, &str)]| pairs.iter().map(|&(a, b)| (a.to_owned(), b.to_owned())).collect();
    let found = circles(imports(&[("top", "a"), ("a", "b"), ("b", "c"), ("c", "a"), ("c", "bottom")]));
    assert_eq!(found, imports(&[("a", "b"), ("b", "c"), ("c", "a")]));
}

#[test]
fn a_name_from_the_root_counts_for_its_module() {
    let found = re_exports("pub mod a;\npub use a::{X, Y as Z};\npub use b::c::W;");
    assert_eq!(format!("{found:?}"), r#"{"W": "b", "X": "a", "Z": "a"}"#);
}

#[test]
fn imports_are_found_in_groups_and_in_code() {
    let source = "use crate::{a::{x, y}, b};\n// crate::z\nfn f() { crate::c::g(1, h) }\n#[cfg(test)]\nmod tests { crate::z }";
    assert_eq!(Vec::from_iter(names_in_root(source)), ["a", "b", "c"]);
}

// SPDX-License-Identifier: Apache-2.0
//! The files of the repository, the licence line that each source file must have, and the use of `unsafe`.
//!
//! Owns      the choice of files that count as source, and of the parts of a Rust file that are code.
//! Never     reads untracked files, except new ones that are not ignored.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use crate::runner::{at, git};
use crate::{Outcome, TaskError};

/// Extensions of our own files in languages that have comments.
const LICENSED: &[&str] = &["rs", "proto", "py", "js", "mjs", "go", "sh", "c", "h"];

/// Scripts without an extension.
const SCRIPTS: &[&str] = &[".ci/cache", ".ci/compile", ".ci/run"];

/// The licence line must be among the first lines. It may follow a `#!` line.
const HEAD_LINES: usize = 2;

/// Returns the paths of all files that are tracked, or new and not ignored.
pub fn tracked(root: &Path) -> Outcome<Vec<String>> {
    let names = git(root, &["ls-files", "--cached", "--others", "--exclude-standard"])?;
    Ok(names.lines().filter(|name| root.join(name).is_file()).map(str::to_owned).collect())
}

/// Returns a file itself, or the files in a folder and its subfolders in a fixed order, without the output of builds.
pub(crate) fn files_below(path: &Path) -> Outcome<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let mut files = Vec::new();
    for entry in fs::read_dir(path).map_err(|e| at(path, &e))? {
        let entry = entry.map_err(|e| at(path, &e))?;
        if !matches!(entry.file_name().to_str(), Some("target" | "node_modules" | "__pycache__")) {
            files.extend(files_below(&entry.path())?);
        }
    }
    files.sort();
    Ok(files)
}

/// Returns the files that should have a licence line but lack one.
pub fn without_licence(root: &Path, files: &[String]) -> Outcome<Vec<String>> {
    let mut without = Vec::new();
    let mut checked = 0;
    for name in files.iter().filter(|name| is_source(name)) {
        let path = root.join(name);
        let bytes = fs::read(&path).map_err(|e| at(&path, &e))?;
        checked += 1;
        if !has_licence(&String::from_utf8_lossy(&bytes)) {
            without.push(name.clone());
        }
    }
    if checked == 0 { Err(TaskError::failed("git ls-files", "it lists no source file")) } else { Ok(without) }
}

/// Returns the Rust files whose code uses the word `unsafe`, and how often.
pub fn with_unsafe(root: &Path) -> Outcome<BTreeMap<String, usize>> {
    let mut found = BTreeMap::new();
    for name in tracked(root)?.into_iter().filter(|name| name.ends_with(".rs")) {
        let path = root.join(&name);
        let text = fs::read_to_string(&path).map_err(|e| at(&path, &e))?;
        let code = code_of(&text);
        let words = code.split(|c: char| !(c.is_alphanumeric() || c == '_'));
        let count = words.filter(|word| *word == "unsafe").count();
        if count > 0 {
            found.insert(name, count);
        }
    }
    Ok(found)
}

/// Returns a Rust file without its comments and without the content of its strings.
fn code_of(text: &str) -> String {
    let mut code = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let is_inside_word = code.ends_with(|c: char| c.is_alphanumeric() || c == '_');
        let raw = if is_inside_word { None } else { rest.strip_prefix('r') };
        let marks = raw.map_or(0, |raw| raw.len() - raw.trim_start_matches('#').len());
        let skipped = if rest.starts_with("//") {
            rest.find('\n').unwrap_or(rest.len())
        } else if let Some(comment) = rest.strip_prefix("/*") {
            comment.find("*/").map_or(rest.len(), |end| end + 4)
        } else if let Some(body) = raw.and_then(|raw| raw[marks..].strip_prefix('"')) {
            let end = format!("\"{}", "#".repeat(marks));
            body.find(&end).map_or(rest.len(), |at| rest.len() - body.len() + at + end.len())
        } else if let Some(body) = rest.strip_prefix('"') {
            1 + end_of_text(body)
        } else if rest.starts_with("'\"'") || rest.starts_with("'\\") {
            // A character literal that is a quote or an escape.
            rest[2..].find('\'').map_or(rest.len(), |end| end + 3)
        } else {
            code.push(first);
            rest = &rest[first.len_utf8()..];
            continue;
        };
        code.push(' ');
        rest = &rest[skipped..];
    }
    code
}

/// Returns the end of a string: the index after its closing quote.
fn end_of_text(body: &str) -> usize {
    let mut escaped = false;
    for (at, c) in body.char_indices() {
        match c {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            '"' => return at + 1,
            _ => {}
        }
    }
    body.len()
}

fn is_source(name: &str) -> bool {
    SCRIPTS.contains(&name)
        || name.rsplit_once('.').is_some_and(|(_, extension)| LICENSED.contains(&extension))
}

fn has_licence(text: &str) -> bool {
    text.lines().take(HEAD_LINES).any(|line| line.trim_end().ends_with("SPDX-License-Identifier: Apache-2.0"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_licence_line_is_one_of_the_first_two() {
        assert!(has_licence("// SPDX-License-Identifier: Apache-2.0\nfn main() {}"));
        assert!(has_licence("#!/bin/sh\n# SPDX-License-Identifier: Apache-2.0\n"));
        assert!(!has_licence("\n\n// SPDX-License-Identifier: Apache-2.0\n"));
        assert!(!has_licence("// SPDX-License-Identifier: MIT\n"));
        assert!(!has_licence(""));
    }

    #[test]
    fn what_is_said_of_code_is_not_code() {
        let text = r###"
// unsafe in a comment, and a "quote
/* unsafe { } */ let lifetime: &'static str = "unsafe \" {"; let quote = '"'; let other = '\'';
let raw = r#"unsafe " {"#; fn expr() {} let b = b"unsafe"; let c = r"unsafe";
unsafe { unsafe_code() } // SAFETY: unsafe
"###;
        let code = code_of(text);
        let words = code.split(|c: char| !(c.is_alphanumeric() || c == '_'));
        assert_eq!(words.clone().filter(|word| *word == "unsafe").count(), 1, "{code}");
        for word in ["lifetime", "quote", "other", "raw", "expr", "b", "c", "unsafe_code"] {
            assert!(words.clone().any(|other| other == word), "{word}: {code}");
        }
    }

    #[test]
    fn code_needs_the_line_and_pages_do_not() {
        for name in ["engine/src/lib.rs", "proto/proto/mvccpb.proto", ".ci/run", "a/b.py"] {
            assert!(is_source(name), "{name}");
        }
        for name in ["README.md", "Cargo.lock", "tests/rules/wire.tsv", "LICENSE"] {
            assert!(!is_source(name), "{name}");
        }
    }
}

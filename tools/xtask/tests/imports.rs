// SPDX-License-Identifier: Apache-2.0
//! In every crate of the workspace, the top modules import each other one way only.
//!
//! Owns      what counts as an import: every path outside test code, be it in a `use`, an expression or a macro.
//! Holds     1. the items that a crate's root defines count as one more module, `crate`;
//!           2. a name that the root re-exports counts for the module that defines it.
//! Never     runs Cargo or git, expands a macro, or resolves a method call.

mod manifests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use manifests::{members, quoted_strings, read};
use proc_macro2::{Delimiter, TokenStream, TokenTree};

/// The first module imports the second. The value is one of the paths by which it does.
type Imports = BTreeMap<(String, String), ItemPath>;
/// The segments of a path, from the root of the crate. The root itself is empty.
type ItemPath = Vec<String>;

const ROOT: &str = "crate";
/// The name of a new item follows each of these.
const ITEM_KEYWORDS: [&str; 8] = ["const", "enum", "fn", "static", "struct", "trait", "type", "union"];

/// Returns the root file of each library and binary in the workspace.
fn crate_roots(workspace: &Path) -> BTreeSet<PathBuf> {
    let mut roots = BTreeSet::new();
    for (member, manifest) in members(workspace) {
        let dir = workspace.join(&member);
        let explicit = manifest.lines().filter(|line| line.starts_with("path = \"src/"));
        let candidates = explicit.flat_map(quoted_strings).chain(["src/lib.rs", "src/main.rs"]);
        let found = Vec::from_iter(candidates.map(|file| dir.join(file)).filter(|file| file.exists()));
        assert!(!found.is_empty() || !dir.join("src").exists(), "{member} has sources, but no root file");
        roots.extend(found);
    }
    roots
}

/// A position in a sequence of tokens. A bracket with its content is one token.
struct Cursor {
    tokens: Vec<TokenTree>,
    position: usize,
}

impl Cursor {
    fn new(stream: TokenStream) -> Cursor {
        Cursor { tokens: stream.into_iter().collect(), position: 0 }
    }

    fn peek(&self) -> Option<&TokenTree> {
        self.tokens.get(self.position)
    }

    fn advance(&mut self) -> Option<TokenTree> {
        let token = self.peek()?.clone();
        self.position += 1;
        Some(token)
    }

    fn eat_keyword(&mut self, keyword: &str) -> bool {
        let found = matches!(self.peek(), Some(TokenTree::Ident(ident)) if ident == keyword);
        self.position += usize::from(found);
        found
    }

    fn eat_symbol(&mut self, symbol: &str) -> bool {
        let mut rest = self.tokens[self.position..].iter();
        let found =
            symbol.chars().all(|c| matches!(rest.next(), Some(TokenTree::Punct(p)) if p.as_char() == c));
        if found {
            self.position += symbol.len();
        }
        found
    }

    fn eat_name(&mut self) -> Option<String> {
        let TokenTree::Ident(_) = self.peek()? else { return None };
        self.advance().map(|name| name.to_string())
    }

    fn eat_group(&mut self, delimiter: Delimiter) -> Option<TokenStream> {
        let content = match self.peek()? {
            TokenTree::Group(group) if group.delimiter() == delimiter => group.stream(),
            _ => return None,
        };
        self.position += 1;
        Some(content)
    }

    /// Reads `a::b::c`. The result is empty if no path begins here.
    fn eat_path(&mut self) -> Vec<String> {
        let mut segments = Vec::new();
        while let Some(segment) = self.eat_name() {
            segments.push(segment);
            if !self.eat_symbol("::") {
                break;
            }
        }
        segments
    }

    /// Reads what follows `use`. Returns each imported name, or `*`, with its path.
    fn eat_use_tree(&mut self, prefix: &[String]) -> Vec<(String, Vec<String>)> {
        let mut path = [prefix, &self.eat_path()].concat();
        if let Some(group) = self.eat_group(Delimiter::Brace) {
            let mut branches = Cursor::new(group);
            let mut names = Vec::new();
            while branches.peek().is_some() {
                names.extend(branches.eat_use_tree(&path));
                branches.advance();
            }
            return names;
        }
        if self.eat_symbol("*") {
            return vec![("*".to_owned(), path)];
        }
        path.pop_if(|last| last == "self");
        let name = if self.eat_keyword("as") { self.eat_name() } else { path.last().cloned() };
        Vec::from_iter(name.map(|name| (name, path)))
    }

    /// Returns the content of each attribute that stands here, without spaces.
    fn eat_attributes(&mut self) -> Vec<String> {
        let mut attributes = Vec::new();
        while self.eat_symbol("#") {
            let content = self.eat_group(Delimiter::Bracket).unwrap_or_default();
            attributes.push(content.to_string().replace(' ', ""));
        }
        attributes
    }

    /// Skips an item, a statement or a field.
    fn skip_item(&mut self) {
        while let Some(token) = self.advance() {
            match token {
                TokenTree::Group(group) if group.delimiter() == Delimiter::Brace => return,
                TokenTree::Punct(punct) if matches!(punct.as_char(), ';' | ',') => return,
                _ => {}
            }
        }
    }
}

/// The module whose code is being read.
#[derive(Default)]
struct Scope {
    module: ItemPath,
    file: PathBuf,
    /// The files of its submodules are here.
    dir: PathBuf,
}

impl Scope {
    fn absolute(&self, path: &[String]) -> ItemPath {
        let mut absolute = self.module.clone();
        for segment in path {
            match segment.as_str() {
                "crate" => absolute.clear(),
                "super" => absolute.truncate(absolute.len().saturating_sub(1)),
                "self" => {}
                _ => absolute.push(segment.clone()),
            }
        }
        absolute
    }
}

/// A path that the code of a top module names.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Reference {
    importer: String,
    path: ItemPath,
    /// A single word may also be a variable or a variant.
    is_single_word: bool,
}

/// The names that one crate defines and uses.
#[derive(Default)]
struct CrateIndex {
    /// Features use each other in both directions, so the top modules of such a crate are those inside its folders.
    has_feature_folders: bool,
    modules: BTreeSet<ItemPath>,
    items: BTreeSet<ItemPath>,
    /// Each name that a `use` creates, and the path that it stands for.
    aliases: BTreeMap<ItemPath, ItemPath>,
    /// For each module, those from which it imports `*`.
    globs: BTreeMap<ItemPath, Vec<ItemPath>>,
    references: BTreeSet<Reference>,
}

impl CrateIndex {
    fn from_root_file(file: &Path) -> CrateIndex {
        let scope = Scope { module: Vec::new(), file: file.to_owned(), dir: file.with_file_name("") };
        let has_feature_folders = file.ends_with("server/member/src/lib.rs");
        let mut index = CrateIndex { has_feature_folders, ..CrateIndex::default() };
        index.scan(tokenize(&read(file)), &scope);
        index
    }

    fn scan(&mut self, code: TokenStream, scope: &Scope) {
        let mut cursor = Cursor::new(code);
        while cursor.peek().is_some() {
            let attributes = cursor.eat_attributes();
            if attributes.iter().any(|text| text == "cfg(test)" || text.starts_with("cfg(all(test,")) {
                cursor.skip_item();
                continue;
            }
            let has_visibility = cursor.eat_keyword("pub");
            let restriction = if has_visibility { cursor.eat_group(Delimiter::Parenthesis) } else { None };
            let is_public = has_visibility && restriction.is_none();
            if cursor.eat_keyword("mod") {
                self.scan_module(&mut cursor, scope, &attributes);
            } else if cursor.eat_keyword("use") {
                self.scan_use(&mut cursor, scope, is_public);
            } else if cursor.eat_symbol("..") {
                // Unlike a single dot, this may stand before a path.
                continue;
            } else if cursor.eat_symbol(".") {
                // This names a field or a method.
                cursor.eat_name();
            } else if let Some(TokenTree::Ident(_)) = cursor.peek() {
                self.scan_path(&mut cursor, scope);
            } else if let Some(TokenTree::Group(group)) = cursor.advance() {
                self.scan(group.stream(), scope);
            }
        }
    }

    fn scan_module(&mut self, cursor: &mut Cursor, parent: &Scope, attributes: &[String]) {
        // In the definition of a macro, a `$` may follow instead.
        let Some(name) = cursor.eat_name() else { return };
        let dir = parent.dir.join(&name);
        let module = parent.absolute(&[name]);
        self.modules.insert(module.clone());
        if let Some(body) = cursor.eat_group(Delimiter::Brace) {
            return self.scan(body, &Scope { module, file: parent.file.clone(), dir });
        }
        let file = match attributes.iter().find_map(|text| text.strip_prefix("path=")) {
            Some(path) => parent.file.with_file_name(path.trim_matches('"')),
            None if dir.join("mod.rs").exists() => dir.join("mod.rs"),
            None => dir.with_extension("rs"),
        };
        // The submodules of a `mod.rs` lie beside it, wherever a `#[path]` has put it.
        let dir = if file.ends_with("mod.rs") { file.with_file_name("") } else { dir };
        self.scan(tokenize(&read(&file)), &Scope { module, file, dir });
    }

    fn scan_use(&mut self, cursor: &mut Cursor, scope: &Scope, is_public: bool) {
        for (name, path) in cursor.eat_use_tree(&[]) {
            let target = scope.absolute(&path);
            if name == "*" {
                self.globs.entry(scope.module.clone()).or_default().push(target.clone());
            } else {
                self.aliases.insert(scope.absolute(&[name]), target.clone());
            }
            let only_re_exports = is_public && scope.module.len() < self.depth();
            if !only_re_exports {
                let importer = self.unit_of(&scope.module);
                self.references.insert(Reference { importer, path: target, is_single_word: false });
            }
        }
    }

    fn scan_path(&mut self, cursor: &mut Cursor, scope: &Scope) {
        let path = cursor.eat_path();
        if ITEM_KEYWORDS.contains(&path[0].as_str())
            && let Some(TokenTree::Ident(name)) = cursor.peek()
        {
            self.items.insert(scope.absolute(&[name.to_string()]));
        }
        let importer = self.unit_of(&scope.module);
        self.references.insert(Reference {
            importer,
            path: scope.absolute(&path),
            is_single_word: path.len() == 1,
        });
    }

    /// Returns the top module that `path` leads to, or `None` for a local name or one of another crate.
    /// `visited` has the names that were tried already, because globs may import each other.
    fn resolve(&self, path: &[String], visited: &mut BTreeSet<ItemPath>) -> Option<String> {
        let depth = (1..=path.len()).take_while(|&depth| self.modules.contains(&path[..depth])).count();
        let (module, rest) = path.split_at(depth);
        if rest.is_empty() {
            return module.first().cloned();
        }
        let name = &path[..=depth];
        if !visited.insert(name.to_vec()) {
            return None;
        }
        if module.len() < self.depth()
            && let Some(target) = self.aliases.get(name)
        {
            return self.resolve(&[target, &rest[1..]].concat(), visited);
        }
        if self.items.contains(name) || self.aliases.contains_key(name) {
            return Some(self.unit_of(module));
        }
        self.globs.get(module)?.iter().find_map(|source| self.resolve(&[source, rest].concat(), visited))
    }

    fn depth(&self) -> usize {
        if self.has_feature_folders { 2 } else { 1 }
    }

    /// Returns the name of the top module that contains `module`.
    fn unit_of(&self, module: &[String]) -> String {
        match &module[..module.len().min(self.depth())] {
            [] => ROOT.to_owned(),
            unit => unit.join("::"),
        }
    }

    fn imported_module(&self, reference: &Reference) -> Option<String> {
        let Reference { importer, path, is_single_word } = reference;
        if *is_single_word && self.modules.contains(path) {
            return None;
        }
        // A path that names another top module needs no look-up, so it also counts if a macro defines its item.
        if let Some(named) = path.get(..self.depth())
            && self.unit_of(named) != *importer
            && self.modules.contains(named)
        {
            return Some(self.unit_of(named));
        }
        let imported = self.resolve(path, &mut BTreeSet::new())?;
        (imported != *importer).then_some(imported)
    }

    fn imports(&self) -> Imports {
        let mut imports = Imports::new();
        for reference in &self.references {
            if let Some(imported) = self.imported_module(reference) {
                imports.insert((reference.importer.clone(), imported), reference.path.clone());
            }
        }
        imports
    }
}

fn tokenize(source: &str) -> TokenStream {
    source.parse().expect("the source is Rust")
}

/// Returns the imports that lie on a cycle.
fn cycles(imports: &Imports) -> Imports {
    let mut cycles = imports.clone();
    cycles.retain(|(from, to), _| reaches(imports, to, from));
    cycles
}

fn reaches(imports: &Imports, start: &str, goal: &str) -> bool {
    let mut reached = BTreeSet::new();
    let mut pending = vec![start];
    while let Some(module) = pending.pop() {
        if reached.insert(module) {
            pending.extend(imports.keys().filter(|(from, _)| from == module).map(|(_, to)| to.as_str()));
        }
    }
    reached.contains(goal)
}

fn describe(imports: &Imports) -> String {
    Vec::from_iter(imports.keys().map(|(from, to)| format!("{from} -> {to}"))).join(", ")
}

#[track_caller]
fn check(source: &str, expected: &str) {
    let mut index = CrateIndex::default();
    index.scan(tokenize(source), &Scope::default());
    assert_eq!(describe(&index.imports()), expected);
}

#[test]
fn no_modules_import_each_other_in_a_circle() {
    let mut report = String::new();
    for root in crate_roots(&xtask::root()) {
        let imports = CrateIndex::from_root_file(&root).imports();
        for ((from, to), path) in cycles(&imports) {
            report += &format!("\n{}: {from} -> {to}, by `{}`", root.display(), path.join("::"));
        }
    }
    assert!(report.is_empty(), "move what these modules share into a module below them:{report}");
}

#[test]
fn the_crates_of_the_workspace_and_their_files_are_found() {
    let workspace = xtask::root();
    let roots = crate_roots(&workspace);
    for file in ["engine/src/lib.rs", "server/member/src/lib.rs", "server/src/main.rs"] {
        assert!(roots.contains(&workspace.join(file)), "{file}");
    }
    let imports = CrateIndex::from_root_file(&workspace.join("engine/src/lib.rs")).imports();
    assert!(reaches(&imports, "wal", "io"));
}

#[test]
fn a_circle_of_three_is_found_without_the_imports_around_it() {
    let pairs = [("top", "a"), ("a", "b"), ("b", "c"), ("c", "a"), ("c", "bottom")];
    let imports = Imports::from(pairs.map(|(from, to)| ((from.to_owned(), to.to_owned()), Vec::new())));
    assert_eq!(describe(&cycles(&imports)), "a -> b, b -> c, c -> a");
}

#[test]
fn a_name_from_the_root_counts_for_its_module() {
    let root = "mod a { struct X; struct Y; } pub use a::{X, Y as Z};
                mod b { mod c { struct W; } } pub use b::c::W;
                mod d { struct V; } pub use d::*;";
    for (name, expected) in [("X", "m -> a"), ("Z", "m -> a"), ("W", "m -> b"), ("V", "m -> d"), ("Y", "")] {
        check(&format!("{root} mod m {{ use crate::{name}; }}"), expected);
        check(&format!("{root} mod m {{ use super::*; fn f(_: {name}) {{}} }}"), expected);
    }
}

#[test]
fn imports_are_found_in_groups_and_in_code() {
    let source = r#"mod a {} mod b {} mod c {} mod d {} mod z {}
        mod m {
            use crate::{a::{x, y}, b};
            // crate::z
            fn f() { log!("http://crate::z", crate::c::g(1, h)) }
            mod inner { use super::{z, super::d}; }
            #[cfg(test)] mod tests { use crate::z; }
        }"#;
    check(source, "m -> a, m -> b, m -> c, m -> d");
}

#[test]
fn code_after_a_test_module_counts() {
    check("mod a {} mod m { #[cfg(test)] mod tests {} use crate::a; }", "m -> a");
}

#[test]
fn the_items_of_the_root_count_as_a_module() {
    let source = "mod a { struct Part(crate::Whole); } pub use a::Part; struct Whole(Part);";
    check(source, "a -> crate, crate -> a");
}

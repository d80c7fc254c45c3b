// SPDX-License-Identifier: Apache-2.0
//! `engine map`: draws the file.
//!
//! Owns      the state of each page in the newest checkpoint and the two before it.
//! Holds     every page has exactly one state, so the page counts add up to the file.

use std::fs;
use std::path::Path;

use cairn_engine::Error;
use cairn_engine::inspect::{Findings, Store, with_store};
use cairn_mvcc::SCHEMA;
use serde::Serialize;

use super::{PAGE, damage, pages, picture};
use crate::bytes::percent;
use crate::cli;
use crate::member_paths::MemberPaths;
use crate::outcome::{Failure, Outcome, Soundness};
use crate::output::{Column, Output, StreamingTable, TextStyle, left, right};
use cairn_common::text::{grouped, size};

/// The state of a run of pages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PageState {
    /// Superblocks, slots, space maps.
    System,
    /// Used by the tree at this place of the schema.
    Live(usize),
    /// Used only by one of the two previous checkpoints.
    Pending,
    Free,
}

impl PageState {
    pub(crate) fn word(self) -> &'static str {
        match self {
            PageState::System => "system",
            PageState::Live(_) => "live",
            PageState::Pending => "pending",
            PageState::Free => "free",
        }
    }

    pub(crate) fn tree(self) -> Option<&'static str> {
        match self {
            PageState::Live(paths) => Some(SCHEMA[paths].name),
            _ => None,
        }
    }

    /// Returns every possible state, in the order of the legend.
    pub(crate) fn all() -> impl Iterator<Item = PageState> {
        let trees = (0..SCHEMA.len()).map(PageState::Live);
        [PageState::System].into_iter().chain(trees).chain([PageState::Pending, PageState::Free])
    }
}

/// Consecutive pages with the same state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PageRun {
    pub page: u64,
    pub pages: u64,
    pub state: PageState,
}

#[derive(Serialize)]
struct MapReport {
    file: String,
    checkpoint: u64,
    file_pages: u64,
    sums: Vec<StateTotal>,
    runs: Vec<RunReport>,
}

#[derive(Serialize)]
struct StateTotal {
    state: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    tree: Option<&'static str>,
    pages: u64,
}

#[derive(Serialize)]
struct RunReport {
    page: u64,
    pages: u64,
    state: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    tree: Option<&'static str>,
}

/// A file and its runs.
pub(crate) struct FileMap {
    pub file: String,
    pub checkpoint: u64,
    pub file_pages: u64,
    pub runs: Vec<PageRun>,
}

const LEGEND_COLUMNS: &[Column] = &[left(""), right("PAGES"), right("SIZE"), right("SHARE"), left("WHAT")];

pub(crate) fn run(args: &cli::MapArgs, output: &mut Output) -> Outcome {
    let paths = MemberPaths::find_readable_store(&args.store)?;
    let (map, findings) = with_store(&paths.vfs, &paths.store, SCHEMA, |store| {
        let mut findings = Findings::default();
        Ok((FileMap::read(store, &mut findings)?, findings))
    })?;
    match &args.svg {
        Some(path) if path == Path::new("-") => output.raw(picture::svg(&map).as_bytes())?,
        Some(path) => write_picture(path, &paths.store, &picture::svg(&map))?,
        None if output.json => output.json(&map.report())?,
        None => draw(&map, args, output)?,
    }
    damage::print_to_stderr(&findings);
    Ok(Soundness::from_damages(findings.count))
}

/// Writes the picture. Refuses a path in the directory that the command only reads.
fn write_picture(path: &Path, dir: &Path, svg: &str) -> Outcome<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let real = |path: &Path| fs::canonicalize(path).map_err(|e| Failure::io("find", path, &e));
    if real(parent)?.starts_with(real(dir)?) {
        let dir = dir.display();
        return Err(Failure::Usage(format!("{} is in {dir}, where nothing is written", path.display())));
    }
    fs::write(path, svg).map_err(|e| Failure::io("write", path, &e))
}

fn draw(map: &FileMap, args: &cli::MapArgs, output: &mut Output) -> Outcome<()> {
    let width = u64::from(args.width);
    let (cells, pages_a_cell) = picture::cells(map, width, picture::TERMINAL_LINES);
    for line in cells.chunks(width as usize) {
        let line: String = line.iter().map(|state| painted(*state, output)).collect();
        output.line(&line)?;
    }
    output.line("")?;
    let mut table = StreamingTable::new(LEGEND_COLUMNS);
    for (state, pages) in map.sums() {
        let cells = vec![
            picture::glyph(state).to_string(),
            grouped(pages),
            size(pages * PAGE),
            percent(pages, map.file_pages),
            state.tree().map_or(state.word().to_owned(), |tree| format!("tree {tree}")),
        ];
        table.row(output, cells)?;
    }
    table.end(output)?;
    output.line("")?;
    output.line(&format!(
        "{} at checkpoint {}: {}, {} a cell",
        map.file,
        map.checkpoint,
        size(map.file_pages * PAGE),
        size(pages_a_cell * PAGE)
    ))
}

fn painted(state: PageState, output: &Output) -> String {
    output.paint(TextStyle::Palette(picture::palette(state)), &picture::glyph(state).to_string())
}

impl FileMap {
    fn read(store: &Store, findings: &mut Findings) -> Result<FileMap, Error> {
        let extents = pages::extents(store, None, findings)?;
        let tree_index = |name: &str| SCHEMA.iter().position(|tree| tree.name == name).unwrap_or(0);
        let live = extents.iter().map(|row| (row.page, row.pages, PageState::Live(tree_index(row.tree))));
        let system = store.system_runs().into_iter().map(|(page, n)| (page, n, PageState::System));
        let mut known: Vec<(u64, u64, PageState)> = live.chain(system).collect();
        known.sort_unstable_by_key(|(page, ..)| *page);
        let mut before: Vec<(u64, u64)> = Vec::new();
        for seq in store.seqs_before() {
            // If the member has reused the pages of an older checkpoint, it no longer counts.
            let runs = store.before(seq)?.map(|older| older.used_runs()).transpose()?.flatten();
            before.extend(runs.into_iter().flatten());
        }
        before.sort_unstable();
        Ok(FileMap {
            file: store.path().display().to_string(),
            checkpoint: store.slot().seq,
            file_pages: store.file_pages(),
            runs: runs(store.file_pages(), &known, &before),
        })
    }

    /// Returns how many pages have each state, without empty ones.
    pub(crate) fn sums(&self) -> Vec<(PageState, u64)> {
        let pages =
            |state: PageState| self.runs.iter().filter(move |run| run.state == state).map(|run| run.pages);
        PageState::all().map(|state| (state, pages(state).sum())).filter(|(_, pages)| *pages > 0).collect()
    }

    fn report(&self) -> MapReport {
        let runs = self.runs.iter().map(|run| {
            let PageRun { page, pages, state } = *run;
            RunReport { page, pages, state: state.word(), tree: state.tree() }
        });
        let sums = self.sums().into_iter();
        MapReport {
            file: self.file.clone(),
            checkpoint: self.checkpoint,
            file_pages: self.file_pages,
            sums: sums
                .map(|(state, pages)| StateTotal { state: state.word(), tree: state.tree(), pages })
                .collect(),
            runs: runs.collect(),
        }
    }
}

/// Returns the whole file as runs. `known` holds the pages with a certain state, `before` those that the older
/// checkpoints use. Both are in order, and `before` may overlap anything.
fn runs(file_pages: u64, known: &[(u64, u64, PageState)], before: &[(u64, u64)]) -> Vec<PageRun> {
    let mut runs = Vec::new();
    let mut before = before.iter().copied().peekable();
    let mut at = 0;
    for (page, n, state) in known.iter().copied().chain([(file_pages, 0, PageState::Free)]) {
        let start = page.clamp(at, file_pages);
        while at < start {
            while before.next_if(|(start, n)| start + n <= at).is_some() {}
            let (end, state) = match before.peek() {
                Some((older, n)) if *older <= at => (older + n, PageState::Pending),
                Some((older, _)) => (*older, PageState::Free),
                None => (start, PageState::Free),
            };
            push(&mut runs, at, end.min(start), state);
            at = end.min(start);
        }
        let end = (page + n).clamp(at, file_pages);
        push(&mut runs, at, end, state);
        at = end;
    }
    runs
}

fn push(runs: &mut Vec<PageRun>, page: u64, end: u64, state: PageState) {
    match runs.last_mut() {
        _ if page == end => {}
        Some(last) if last.state == state => last.pages += end - page,
        _ => runs.push(PageRun { page, pages: end - page, state }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_page_is_one_thing() {
        let known = [
            (0, 16, PageState::System),
            (20, 4, PageState::Live(0)),
            (24, 2, PageState::Live(2)),
            (40, 1, PageState::Live(0)),
        ];
        let before = [(18, 8), (30, 5), (33, 4)];
        let found: Vec<_> =
            runs(50, &known, &before).iter().map(|run| (run.page, run.pages, run.state)).collect();
        assert_eq!(
            found,
            [
                (0, 16, PageState::System),
                (16, 2, PageState::Free),
                (18, 2, PageState::Pending),
                (20, 4, PageState::Live(0)),
                (24, 2, PageState::Live(2)),
                (26, 4, PageState::Free),
                (30, 7, PageState::Pending),
                (37, 3, PageState::Free),
                (40, 1, PageState::Live(0)),
                (41, 9, PageState::Free),
            ]
        );
        assert_eq!(runs(4, &[], &[]), [PageRun { page: 0, pages: 4, state: PageState::Free }]);
    }
}

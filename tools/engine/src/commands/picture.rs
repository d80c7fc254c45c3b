// SPDX-License-Identifier: Apache-2.0
//! Pictures of a file: characters for a terminal, or SVG.
//!
//! Holds     a cell shows the state that most of its pages have.

use std::fmt::Write as _;

use cairn_mvcc::SCHEMA;

use super::PAGE;
use super::map::{FileMap, PageState};
use crate::bytes::percent;
use cairn_common::text::size;

/// A picture on a terminal has at most this many lines.
pub(crate) const TERMINAL_LINES: u64 = 32;

const SVG_CELLS: u64 = 128;
const SVG_CELL: u64 = 6;
const LEGEND_LINE: u64 = 18;

/// Colours of the trees. The largest trees usually come first. The colours are easy to tell apart.
const TREE_COLOURS: [(u8, &str); 11] = [
    (39, "#1f77b4"),
    (208, "#ff7f0e"),
    (34, "#2ca02c"),
    (129, "#9467bd"),
    (160, "#d62728"),
    (94, "#8c564b"),
    (205, "#e377c2"),
    (142, "#bcbd22"),
    (44, "#17becf"),
    (18, "#393b79"),
    (22, "#637939"),
];

fn colours(state: PageState) -> (u8, &'static str) {
    match state {
        PageState::System => (240, "#444444"),
        PageState::Live(paths) => TREE_COLOURS[paths % TREE_COLOURS.len()],
        PageState::Pending => (250, "#b5b5b5"),
        PageState::Free => (254, "#eeeeee"),
    }
}

pub(crate) fn palette(state: PageState) -> u8 {
    colours(state).0
}

/// Returns the letter of a state. A tree gets the first letter of its name that no earlier tree has.
pub(crate) fn glyph(state: PageState) -> char {
    match state {
        PageState::System => '#',
        PageState::Pending => '~',
        PageState::Free => '.',
        PageState::Live(paths) => letters()[paths],
    }
}

fn letters() -> Vec<char> {
    let mut letters: Vec<char> = Vec::new();
    for tree in SCHEMA {
        let free = tree.name.chars().find(|letter| !letters.contains(letter));
        letters.push(free.unwrap_or('?'));
    }
    letters
}

/// Returns the file as cells, row by row, at most `lines` rows of `width`, and the number of pages in a cell.
pub(super) fn cells(map: &FileMap, width: u64, lines: u64) -> (Vec<PageState>, u64) {
    let pages_a_cell = map.file_pages.div_ceil(width * lines).max(1);
    let count = map.file_pages.div_ceil(pages_a_cell);
    let mut cells = Vec::new();
    let mut runs = map.runs.iter().peekable();
    for cell in 0..count {
        let from = cell * pages_a_cell;
        let to = ((cell + 1) * pages_a_cell).min(map.file_pages);
        let mut most: Vec<(u64, PageState)> = Vec::new();
        while let Some(run) = runs.peek() {
            let end = run.page + run.pages;
            let pages = end.min(to) - run.page.max(from);
            match most.iter_mut().find(|(_, state)| *state == run.state) {
                Some((sum, _)) => *sum += pages,
                None => most.push((pages, run.state)),
            }
            if end > to {
                break;
            }
            runs.next();
        }
        // On a tie the first state wins, so that the same file always gives the same picture.
        let best = most.iter().rev().max_by_key(|(pages, _)| *pages);
        cells.push(best.map_or(PageState::Free, |(_, state)| *state));
    }
    (cells, pages_a_cell)
}

/// Draws the file as an SVG picture with a legend.
pub(super) fn svg(map: &FileMap) -> String {
    let (cells, pages_a_cell) = cells(map, SVG_CELLS, SVG_CELLS);
    let rows = (cells.len() as u64).div_ceil(SVG_CELLS);
    let sums = map.sums();
    let width = SVG_CELLS * SVG_CELL;
    let top = 2 * LEGEND_LINE;
    let legend = top + rows * SVG_CELL + LEGEND_LINE;
    let height = legend + sums.len() as u64 * LEGEND_LINE;
    let mut out = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width} {height}\" \
         font-family=\"sans-serif\" font-size=\"12\">\n"
    );
    let title = format!(
        "{} at checkpoint {}: {}, {} a cell",
        text(&map.file),
        map.checkpoint,
        size(map.file_pages * PAGE),
        size(pages_a_cell * PAGE)
    );
    let mut add = |line: std::fmt::Arguments<'_>| writeln!(out, "{line}").expect("a string takes all");
    add(format_args!("<rect width=\"{width}\" height=\"{height}\" fill=\"white\"/>"));
    add(format_args!("<text x=\"4\" y=\"{LEGEND_LINE}\">{title}</text>"));
    for (row, line) in cells.chunks(SVG_CELLS as usize).enumerate() {
        let mut at = 0;
        while at < line.len() {
            let state = line[at];
            let same = line[at..].iter().take_while(|other| **other == state).count();
            let x = at as u64 * SVG_CELL;
            let y = top + row as u64 * SVG_CELL;
            let first = (row as u64 * SVG_CELLS + at as u64) * pages_a_cell;
            let last = (first + same as u64 * pages_a_cell).min(map.file_pages) - 1;
            let colour = colours(state).1;
            let name = name(state);
            let wide = same as u64 * SVG_CELL;
            add(format_args!(
                "<rect x=\"{x}\" y=\"{y}\" width=\"{wide}\" height=\"{SVG_CELL}\" fill=\"{colour}\">\
                 <title>pages {first} to {last}: {name}</title></rect>"
            ));
            at += same;
        }
    }
    for (line, (state, pages)) in sums.iter().enumerate() {
        let y = legend + line as u64 * LEGEND_LINE;
        let colour = colours(*state).1;
        let name = name(*state);
        add(format_args!("<rect x=\"4\" y=\"{}\" width=\"12\" height=\"12\" fill=\"{colour}\"/>", y - 10));
        let bytes = size(pages * PAGE);
        let share = percent(*pages, map.file_pages);
        add(format_args!("<text x=\"22\" y=\"{y}\">{name}: {bytes}, {share}</text>"));
    }
    out.push_str("</svg>\n");
    out
}

fn name(state: PageState) -> String {
    state.tree().map_or(state.word().to_owned(), |tree| format!("tree {tree}"))
}

fn text(plain: &str) -> String {
    plain.replace('&', "&amp;").replace('<', "&lt;")
}

#[cfg(test)]
mod tests {
    use super::super::map::PageRun;
    use super::*;

    fn map(runs: &[(u64, PageState)]) -> FileMap {
        let mut page = 0;
        let runs = runs.iter().map(|(pages, state)| {
            let run = PageRun { page, pages: *pages, state: *state };
            page += pages;
            run
        });
        let runs: Vec<PageRun> = runs.collect();
        FileMap { file: "a<b>/engine.db".into(), checkpoint: 3, file_pages: page, runs }
    }

    #[test]
    fn a_cell_shows_what_most_of_its_pages_are() {
        let map = map(&[
            (16, PageState::System),
            (20, PageState::Live(0)),
            (3, PageState::Pending),
            (25, PageState::Free),
        ]);
        let drawn = |width, lines| {
            let (cells, pages) = cells(&map, width, lines);
            (cells.into_iter().map(glyph).collect::<String>(), pages)
        };
        assert_eq!(drawn(8, 1), ("##rrr...".into(), 8));
        assert_eq!(drawn(64, 4), (format!("{}{}~~~{}", "#".repeat(16), "r".repeat(20), ".".repeat(25)), 1));
        assert_eq!(drawn(3, 1), ("#r.".into(), 22));
    }

    #[test]
    fn every_tree_has_a_letter_of_its_own() {
        let mut letters = letters();
        assert_eq!(letters.iter().collect::<String>(), "rhialmeutdf");
        letters.sort_unstable();
        letters.dedup();
        assert_eq!(letters.len(), SCHEMA.len());
    }

    #[test]
    fn a_picture_is_whole_and_its_text_is_escaped() {
        let svg = svg(&map(&[(16, PageState::System), (100_000, PageState::Live(2)), (9, PageState::Free)]));
        assert!(svg.starts_with("<svg ") && svg.ends_with("</svg>\n"));
        assert!(svg.contains("a&lt;b>/engine.db at checkpoint 3"), "{svg}");
        assert_eq!(svg.matches("<rect").count(), svg.matches("/>").count() + svg.matches("</rect>").count());
        assert!(svg.contains("<title>pages 0 to "), "{svg}");
        assert!(svg.contains(">tree idx: 390.6 MiB, 100.0 %</text>"), "{svg}");
    }
}

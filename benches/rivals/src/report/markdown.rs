// SPDX-License-Identifier: Apache-2.0
//! The part of `benches/README.md` that a run writes.
//!
//! Owns      the text between the two marks of a value size or a suite.
//! Holds     the rest of the file stays as a person wrote it.
//! Never     writes a path.

use super::{RunInfo, Titled, about_lines};
use crate::store::BenchResult;

/// The two marks, and the text between them.
pub(crate) struct ReadmeSection {
    begin: String,
    end: String,
    text: String,
}

impl ReadmeSection {
    pub(crate) fn new(name: &str, text: String) -> ReadmeSection {
        ReadmeSection {
            begin: format!("<!-- rivals {name}: begin -->"),
            end: format!("<!-- rivals {name}: end -->"),
            text,
        }
    }
}

pub(crate) fn section(about: &RunInfo<'_>, tables: &[Titled], goals: Option<&Titled>) -> ReadmeSection {
    let value = about.settings.value_bytes;
    let mut text = String::new();
    for line in about_lines(about) {
        text += &format!("- {line}\n");
    }
    for (title, table) in goals.into_iter().chain(tables) {
        text += &format!("\n**{title}**\n\n{}", table.markdown());
    }
    ReadmeSection::new(&value.to_string(), text)
}

/// Returns `whole` with the new text between the marks. The first run with a value size adds its section at the end.
pub(crate) fn replace(whole: &str, section: &ReadmeSection) -> BenchResult<String> {
    let ReadmeSection { begin, end, text } = section;
    let missing = |mark| format!("benches/README.md has no mark {mark:?}");
    let Some((before, rest)) = whole.split_once(begin.as_str()) else {
        return Ok(format!("{whole}\n{begin}\n{text}{end}\n"));
    };
    let (_, after) = rest.split_once(end.as_str()).ok_or_else(|| missing(end))?;
    Ok(format!("{before}{begin}\n{text}{end}{after}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_between_the_marks_is_replaced() {
        let section =
            ReadmeSection { begin: "<a>".to_owned(), end: "</a>".to_owned(), text: "new\n".to_owned() };
        assert_eq!(
            replace("x\n<a>\nold\n</a>\ny\n", &section).ok().as_deref(),
            Some("x\n<a>\nnew\n</a>\ny\n")
        );
        assert!(replace("x\n<a>\nold\n", &section).is_err());
        assert_eq!(replace("x\n", &section).ok().as_deref(), Some("x\n\n<a>\nnew\n</a>\n"));
    }
}

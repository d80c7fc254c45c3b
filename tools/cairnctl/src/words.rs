// SPDX-License-Identifier: Apache-2.0
//! Lines that are split into words as a shell does it: for `txn` and for `watch -i`.
//!
//! Owns      the quotes: `'…'` as it stands, `"…"` with Go's escapes.

use crate::{raw, text::unquoted};

/// The words of a line; `None` if a quote is not closed.
pub(crate) fn split(line: &str) -> Option<Vec<String>> {
    let mut words = Vec::new();
    let mut rest = line.trim_start();
    while let Some(first) = rest.chars().next() {
        let end = match first {
            '\'' => rest[1..].find('\'')? + 2,
            '"' => end_of_quote(rest)?,
            _ => rest.find(char::is_whitespace).unwrap_or(rest.len()),
        };
        let (word, after) = rest.split_at(end);
        words.push(match first {
            '\'' => word[1..end - 1].to_owned(),
            '"' => raw::text(&unquoted(word)?),
            _ => word.to_owned(),
        });
        rest = after.trim_start();
    }
    Some(words)
}

/// The length of the quoted text at the beginning, with its quotes.
pub(crate) fn end_of_quote(text: &str) -> Option<usize> {
    let mut escaped = false;
    for (at, c) in text.char_indices().skip(1) {
        match c {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            '"' => return Some(at + 1),
            _ => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    #[test]
    fn quotes_keep_a_word_together() {
        let split = |line: &str| super::split(line);
        assert_eq!(
            split(r#" put  "a b"  'c "d' e "#),
            Some(vec!["put".into(), "a b".into(), "c \"d".into(), "e".into()])
        );
        assert_eq!(split(r#"get "a\"\x62""#), Some(vec!["get".into(), "a\"b".into()]));
        assert_eq!((split("a 'b"), split("a \"b")), (None, None));
    }
}

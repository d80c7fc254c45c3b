// SPDX-License-Identifier: Apache-2.0
//! Parses a config file, YAML or JSON, into a tree.
//!
//! Owns      the conversion from text to nodes: anchors, merged mappings.
//! Holds     a scalar keeps its text, as in `001`, `1.10` and `yes`. The caller decides what it means.

use super::{ConfigError, refuse};
use serde_json::Value;
use std::{collections::HashMap, rc::Rc};
use yaml_rust2::{
    Event,
    parser::{Parser, Tag},
    scanner::{Marker, ScanError, TScalarStyle},
};

/// The deepest allowed nesting. No config file needs five levels.
const DEPTH_MAX: usize = 64;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum ConfigNode {
    Null,
    Scalar(String),
    List(Vec<Rc<ConfigNode>>),
    /// In the order of the file. A repeated key is kept twice.
    Mapping(Vec<(String, Rc<ConfigNode>)>),
}

/// Parses the only document of a text. Returns `Null` if the text has none.
pub(crate) fn parse_document(text: &str) -> Result<Rc<ConfigNode>, ConfigError> {
    // JSON may escape a letter as a surrogate pair, which YAML does not know. So JSON is tried first.
    if let Ok(json) = serde_json::from_str(text) {
        return Ok(from_json(json));
    }
    let mut reader = YamlReader { parser: Parser::new_from_str(text), anchors: HashMap::new() };
    let documents =
        reader.documents().map_err(|error| ConfigError(format!("{error}{}", no_break_space(text))))?;
    let mut full = documents.into_iter().filter(|document| **document != ConfigNode::Null);
    match (full.next(), full.next()) {
        (document, None) => Ok(document.unwrap_or_else(|| Rc::new(ConfigNode::Null))),
        (_, Some(_)) => refuse("it holds more than one document"),
    }
}

/// Names the line of a no-break space, if the text has one. YAML reads it as a letter, and it looks like a space.
fn no_break_space(text: &str) -> String {
    let line = text.lines().position(|line| line.contains('\u{a0}'));
    line.map_or_else(String::new, |line| format!(" (line {} has a no-break space: type it again)", line + 1))
}

fn from_json(json: Value) -> Rc<ConfigNode> {
    Rc::new(match json {
        Value::Null => ConfigNode::Null,
        Value::String(text) => ConfigNode::Scalar(text),
        Value::Bool(_) | Value::Number(_) => ConfigNode::Scalar(json.to_string()),
        Value::Array(items) => ConfigNode::List(items.into_iter().map(from_json).collect()),
        Value::Object(entries) => {
            ConfigNode::Mapping(entries.into_iter().map(|(key, value)| (key, from_json(value))).collect())
        }
    })
}

struct YamlReader<'a> {
    parser: Parser<std::str::Chars<'a>>,
    anchors: HashMap<usize, Rc<ConfigNode>>,
}

impl YamlReader<'_> {
    fn documents(&mut self) -> Result<Vec<Rc<ConfigNode>>, ScanError> {
        let mut documents = Vec::new();
        loop {
            match self.parser.next_token()? {
                (Event::StreamEnd, _) => return Ok(documents),
                (Event::StreamStart | Event::DocumentStart | Event::DocumentEnd | Event::Nothing, _) => {}
                (event, mark) => documents.push(self.node(event, mark, 0)?),
            }
        }
    }

    fn node(&mut self, event: Event, mark: Marker, depth: usize) -> Result<Rc<ConfigNode>, ScanError> {
        if depth > DEPTH_MAX {
            return Err(ScanError::new(mark, "too many mappings and lists within each other"));
        }
        let (anchor, node) = match event {
            Event::Scalar(text, style, anchor, tag) => (anchor, scalar(text, style, tag.as_ref())),
            Event::SequenceStart(anchor, _) => (anchor, self.list(depth)?),
            Event::MappingStart(anchor, _) => (anchor, self.mapping(depth)?),
            Event::Alias(anchor) => {
                let known = self.anchors.get(&anchor).cloned();
                return known.ok_or_else(|| ScanError::new(mark, "an alias within its own anchor"));
            }
            _ => return Err(ScanError::new(mark, "a value is missing")),
        };
        let node = Rc::new(node);
        if anchor > 0 {
            self.anchors.insert(anchor, node.clone());
        }
        Ok(node)
    }

    fn list(&mut self, depth: usize) -> Result<ConfigNode, ScanError> {
        let mut items = Vec::new();
        loop {
            match self.parser.next_token()? {
                (Event::SequenceEnd, _) => return Ok(ConfigNode::List(items)),
                (event, mark) => items.push(self.node(event, mark, depth + 1)?),
            }
        }
    }

    fn mapping(&mut self, depth: usize) -> Result<ConfigNode, ScanError> {
        let mut entries = Vec::new();
        let mut merged = Vec::new();
        loop {
            let (event, mark) = self.parser.next_token()?;
            let Event::Scalar(key, style, _, _) = event else {
                if event == Event::MappingEnd {
                    break;
                }
                return Err(ScanError::new(mark, "a key must be text"));
            };
            let (event, mark) = self.parser.next_token()?;
            let value = self.node(event, mark, depth + 1)?;
            match &*value {
                ConfigNode::Mapping(more) if key == "<<" && style == TScalarStyle::Plain => {
                    merged.extend(more.iter().cloned());
                }
                _ => entries.push((key, value)),
            }
        }
        // The mapping's own entries override the merged ones.
        merged.retain(|(key, _)| entries.iter().all(|(own, _)| own != key));
        merged.append(&mut entries);
        Ok(ConfigNode::Mapping(merged))
    }
}

fn scalar(text: String, style: TScalarStyle, tag: Option<&Tag>) -> ConfigNode {
    let is_text = style != TScalarStyle::Plain || tag.is_some_and(|tag| tag.suffix == "str");
    match text.as_str() {
        "" | "~" | "null" | "Null" | "NULL" if !is_text => ConfigNode::Null,
        _ => ConfigNode::Scalar(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn render(node: &ConfigNode) -> String {
        match node {
            ConfigNode::Null => "-".to_owned(),
            ConfigNode::Scalar(text) => format!("{text:?}"),
            ConfigNode::List(items) => {
                format!("[{}]", items.iter().map(|item| render(item)).collect::<Vec<_>>().join(" "))
            }
            ConfigNode::Mapping(entries) => {
                let entries: Vec<String> =
                    entries.iter().map(|(key, value)| format!("{key}={}", render(value))).collect();
                format!("{{{}}}", entries.join(" "))
            }
        }
    }

    #[test]
    fn scalars_keep_their_letters() {
        for (text, tree) in [
            (
                "a: 001\nb: 1.10\nc: yes\nd: ''\ne:\nf: ~\ng: !!str\n",
                r#"{a="001" b="1.10" c="yes" d="" e=- f=- g=""}"#,
            ),
            ("{\"a\": \"\\ud83d\\ude00\", \"b\": 8.589934592e+09}", r#"{a="😀" b="8589934592.0"}"#),
            ("{\n\t\"a\": [\n\t\t1,\n\t\tnull\n\t]\n}\n", r#"{a=["1" -]}"#),
            ("a: &x [1, 2]\nb: *x\n", r#"{a=["1" "2"] b=["1" "2"]}"#),
            ("a: &x {c: 1, d: 2}\nb:\n  <<: *x\n  c: 3\n", r#"{a={c="1" d="2"} b={d="2" c="3"}}"#),
            ("# nothing\n---\n...\n---\na: b\n---\n", r#"{a="b"}"#),
            ("", "-"),
        ] {
            assert_eq!(parse_document(text).as_deref().map(render).as_deref(), Ok(tree), "{text}");
        }
        assert!(
            parse_document("a: 1\n---\nb: 1\n")
                .is_err_and(|error| error.0.contains("more than one document"))
        );
        assert!(
            parse_document("a: 1\nb:\u{a0}2\n")
                .is_err_and(|error| error.0.contains("line 2 has a no-break space"))
        );
        assert!(parse_document("? [a]\n: b\n").is_err_and(|error| error.0.contains("a key must be text")));
        let deep = "[".repeat(DEPTH_MAX + 2);
        assert!(parse_document(&deep).is_err_and(|error| error.0.contains("within each other")));
    }
}

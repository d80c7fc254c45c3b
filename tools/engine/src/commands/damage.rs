// SPDX-License-Identifier: Apache-2.0
//! How damage is reported: a line for people, an object for programs.
//!
//! Owns      the words and fields of one finding.
//! Holds     a finding names its file, and its page, tree and keys if it has them.
//! Never     decides what counts as damage.

use cairn_engine::inspect::{Findings, HiddenKeys};
use cairn_engine::{Corruption, Error, Schema, TreeKind};
use serde::{Serialize, Serializer};

use crate::bytes::{as_text, escaped};
use crate::outcome::Outcome;
use crate::output::{Output, TextStyle};

/// One finding.
#[derive(Serialize, Clone, Debug)]
pub(crate) struct DamageReport {
    pub file: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offset: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub page: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tree: Option<String>,
    pub what: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expected: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub found: Option<String>,
    /// The keys that cannot be read because of it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keys: Option<KeyRange>,
    /// It costs no data, and a member starts with it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub harmless: bool,
}

/// Keys from `low` up to `high`.
#[derive(Serialize, Clone, Debug)]
pub(crate) struct KeyRange {
    pub low: TreeKey,
    /// `None` means up to the end of the tree.
    pub high: Option<TreeKey>,
}

/// A key of a tree. In an append tree, the key is a revision.
#[derive(Clone, Debug)]
pub(crate) enum TreeKey {
    Bytes(Vec<u8>),
    Revision(u64, u64),
}

impl TreeKey {
    pub(crate) fn decode(kind: TreeKind, key: &[u8]) -> TreeKey {
        match (kind, key.first_chunk(), key.last_chunk()) {
            (TreeKind::Append, Some(main), Some(sub)) if key.len() == 16 => {
                TreeKey::Revision(u64::from_be_bytes(*main), u64::from_be_bytes(*sub))
            }
            _ => TreeKey::Bytes(key.to_vec()),
        }
    }

    pub(crate) fn describe(&self) -> String {
        match self {
            TreeKey::Bytes(key) => format!("\"{}\"", escaped(key)),
            TreeKey::Revision(main, sub) => format!("{main}.{sub}"),
        }
    }
}

impl Serialize for TreeKey {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            TreeKey::Bytes(key) => as_text(key, serializer),
            TreeKey::Revision(..) => serializer.serialize_str(&self.describe()),
        }
    }
}

impl DamageReport {
    pub(crate) fn new(error: &Error, keys: Option<&HiddenKeys>, schema: Schema) -> DamageReport {
        let mut damage = match error {
            Error::Corrupt(corruption) => DamageReport::from(&**corruption),
            Error::Io(failure) => DamageReport {
                offset: failure.offset,
                ..DamageReport::for_file(
                    failure.file.display().to_string(),
                    format!("cannot be read: {}", failure.source),
                )
            },
            other => DamageReport::for_file(String::new(), other.to_string()),
        };
        let tree = schema.iter().find(|tree| damage.tree.as_deref() == Some(tree.name));
        damage.keys = keys.zip(tree).map(|(keys, tree)| KeyRange {
            low: TreeKey::decode(tree.kind, &keys.low),
            high: keys.high.as_ref().map(|high| TreeKey::decode(tree.kind, high)),
        });
        damage
    }

    fn for_file(file: String, what: String) -> DamageReport {
        let (offset, page, tree, expected, found, keys) = Default::default();
        DamageReport { file, offset, page, tree, what, expected, found, keys, harmless: false }
    }

    /// Prints the finding on one line, without the file.
    fn line(&self) -> String {
        let mut line = String::new();
        let mut part = |text: String| {
            if !line.is_empty() {
                line.push_str(", ");
            }
            line.push_str(&text);
        };
        self.offset.into_iter().for_each(|offset| part(format!("offset {offset}")));
        self.page.into_iter().for_each(|page| part(format!("page {page}")));
        self.tree.iter().for_each(|tree| part(format!("tree {tree}")));
        if !line.is_empty() {
            line.push_str(": ");
        }
        line.push_str(&self.what);
        self.expected.iter().for_each(|expected| line.push_str(&format!(", expected {expected}")));
        self.found.iter().for_each(|found| line.push_str(&format!(", found {found}")));
        if self.harmless {
            line.push_str("; harmless");
        } else if let Some(KeyRange { low, high }) = &self.keys {
            let high = high.as_ref().map_or("the end".to_owned(), TreeKey::describe);
            line.push_str(&format!("; hides keys {} to {high}", low.describe()));
        }
        line
    }
}

impl From<&Corruption> for DamageReport {
    fn from(corruption: &Corruption) -> DamageReport {
        let Corruption { file, offset, page, tree, what, expected, found } = corruption.clone();
        DamageReport {
            offset,
            page,
            tree,
            expected,
            found,
            ..DamageReport::for_file(file.display().to_string(), what)
        }
    }
}

/// Lists all findings of a pass.
pub(super) fn list(findings: &Findings, schema: Schema) -> Vec<DamageReport> {
    findings.damage.iter().map(|(error, keys)| DamageReport::new(error, keys.as_ref(), schema)).collect()
}

/// Reports findings on standard error, for commands whose result is something else.
pub(crate) fn print_to_stderr(findings: &Findings) {
    for (error, _) in &findings.damage {
        eprintln!("engine: {error}");
    }
}

/// Prints the findings, grouped by file.
pub(super) fn print(output: &mut Output, damage: &[DamageReport], count: u64) -> Outcome<()> {
    let mut file = None;
    for finding in damage {
        if file != Some(&finding.file) {
            output.line(&output.paint(TextStyle::Bad, &format!("damage in {}:", finding.file)))?;
            file = Some(&finding.file);
        }
        output.line(&format!("  {}", finding.line()))?;
    }
    let more = count - damage.len() as u64;
    if more > 0 {
        output.line(&format!("  and {more} more"))?;
    }
    Ok(())
}

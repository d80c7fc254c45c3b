// SPDX-License-Identifier: Apache-2.0
//! The names of a backup's objects.
//!
//! Owns      their spelling.
//! Holds     a name has one spelling, and names of one kind sort by revision.
//! Never     reads an object.

use std::{fmt, str::FromStr};

/// A moment of a cluster. Keys change with the revision. Leases, users and roles change with the index of the log.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct Position {
    pub revision: i64,
    pub index: u64,
    pub time_ms: i64,
}

impl Position {
    /// Returns whether everything that happened up to `other` has happened here too.
    pub fn includes(self, other: Position) -> bool {
        self.revision >= other.revision && self.index >= other.index
    }
}

/// One history of one cluster. A cluster that is restored under its old id gets the next number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct LineId {
    pub cluster_id: u64,
    pub number: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct BaseId {
    pub at: Position,
    /// The random number of the command that wrote it.
    pub writer: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct SegmentId {
    pub to: Position,
    /// Its time is 0. With index 0, the segment begins with all leases, users and roles.
    pub from: Position,
    pub writer: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ObjectId {
    /// A part of a base, with its number from 1 on.
    Part(BaseId, u32),
    /// The last object of a base, with the number of its parts.
    End(BaseId, u32),
    Segment(SegmentId),
}

/// The path of an object below the place of the backup.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ObjectName(pub LineId, pub ObjectId);

#[derive(Debug, thiserror::Error)]
#[error("no backup has such a name")]
pub struct ParseNameError;

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:019}-{}-{}", self.revision, self.index, self.time_ms)
    }
}

impl fmt::Display for LineId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}.{}", self.cluster_id, self.number)
    }
}

impl fmt::Display for BaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "bases/{}-{:08x}", self.at, self.writer)
    }
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ObjectName(line, ObjectId::Part(base, number)) => write!(f, "{line}/{base}/{number:06}.part"),
            ObjectName(line, ObjectId::End(base, parts)) => write!(f, "{line}/{base}/{parts:06}.end"),
            ObjectName(line, ObjectId::Segment(SegmentId { to, from, writer })) => {
                write!(f, "{line}/changes/{to}-{writer:08x}-{}-{}", from.revision, from.index)
            }
        }
    }
}

impl FromStr for LineId {
    type Err = ParseNameError;

    fn from_str(text: &str) -> Result<LineId, ParseNameError> {
        let parse = |(cluster, number): (&str, &str)| {
            Some(LineId { cluster_id: u64::from_str_radix(cluster, 16).ok()?, number: number.parse().ok()? })
        };
        text.split_once('.').and_then(parse).ok_or(ParseNameError)
    }
}

impl FromStr for ObjectName {
    type Err = ParseNameError;

    fn from_str(text: &str) -> Result<ObjectName, ParseNameError> {
        parse_name(text).filter(|name| name.to_string() == text).ok_or(ParseNameError)
    }
}

fn parse_name(text: &str) -> Option<ObjectName> {
    let (line, rest) = text.split_once('/')?;
    let words: Vec<&str> = rest.split(['/', '-', '.']).collect();
    let &[kind, revision, index, time_ms, writer, first, second] = words.as_slice() else { return None };
    let at = Position {
        revision: revision.parse().ok()?,
        index: index.parse().ok()?,
        time_ms: time_ms.parse().ok()?,
    };
    let writer = u32::from_str_radix(writer, 16).ok()?;
    let id = match (kind, second) {
        ("bases", "part") => ObjectId::Part(BaseId { at, writer }, first.parse().ok()?),
        ("bases", "end") => ObjectId::End(BaseId { at, writer }, first.parse().ok()?),
        _ => {
            let from = Position { revision: first.parse().ok()?, index: second.parse().ok()?, time_ms: 0 };
            ObjectId::Segment(SegmentId { to: at, from, writer })
        }
    };
    Some(ObjectName(line.parse().ok()?, id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_has_one_spelling() {
        let (line, at) = ("00000000000000ab.2", "0000000000000000012-40-1700000000000-000000ff");
        for name in ["bases/@/000003.part", "bases/@/000003.end", "changes/@-9-0"] {
            let name = format!("{line}/{}", name.replace('@', at));
            assert_eq!(name.parse::<ObjectName>().expect("a name").to_string(), name);
        }
        for name in
            ["bases/@/3.part", "bases/@-000003.end", "changes/@-9-0#1", "other/@-9-0", "changes/@-+9-0", ""]
        {
            assert!(format!("{line}/{}", name.replace('@', at)).parse::<ObjectName>().is_err(), "{name}");
        }
    }
}

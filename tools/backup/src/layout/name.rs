// SPDX-License-Identifier: Apache-2.0
//! The names of a backup's objects.
//!
//! Holds     a name has one spelling, and names of one kind sort by revision.

use crate::moment::local_time;
use std::{fmt, str::FromStr};

/// A point in a cluster's history. Keys change with the revision. Leases, users and roles change with the Raft log
/// index.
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

    pub fn describe(self) -> String {
        format!("revision {} of {}", self.revision, local_time(self.time_ms.div_euclid(1000)))
    }
}

/// A backup timeline: one history of one cluster. Its number comes from the id of the history. If the cluster had none
/// when the timeline began, it is the next free one from 1 on.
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
    /// With index 0, the segment begins with all leases, users and roles. Only joined segments have a time here.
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

impl ObjectId {
    /// Returns the run of the command that has written it. All objects of a run are for the same keys.
    pub fn writer(self) -> u32 {
        match self {
            ObjectId::Part(base, _) | ObjectId::End(base, _) => base.writer,
            ObjectId::Segment(segment) => segment.writer,
        }
    }
}

impl SegmentId {
    /// Returns whether the object has many segments in it. The backup has run for all the time between its ends.
    pub fn is_joined(self) -> bool {
        self.from.time_ms != 0
    }

    /// Returns whether this object has been joined from `other`, among others.
    pub fn covers(self, other: SegmentId) -> bool {
        let has_changes = other.from.includes(self.from) && self.to.includes(other.to);
        let has_time = self.from.time_ms <= other.to.time_ms && other.to.time_ms <= self.to.time_ms;
        self.is_joined() && !other.is_joined() && self.writer == other.writer && has_changes && has_time
    }
}

/// Each number that comes from the id of a history has this bit.
const NAMED_LINE: u32 = 1 << 31;

impl LineId {
    /// Returns the timeline that a history with an id begins. So two clusters with one id never choose the same.
    pub fn of_history(cluster_id: u64, history_id: u64) -> LineId {
        LineId { cluster_id, number: history_id as u32 | NAMED_LINE }
    }

    pub fn is_named(self) -> bool {
        self.number & NAMED_LINE != 0
    }
}

/// The identity of a running cluster, which decides which timelines may be its own.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClusterHistory {
    pub cluster_id: u64,
    /// 0 if it has no id yet, and `None` from a server that knows no such ids.
    pub history_id: Option<u64>,
}

impl ClusterHistory {
    /// Returns false if the name of the timeline shows that it has another history.
    pub(crate) fn may_own(self, line: LineId) -> bool {
        let has_other_name =
            |id| line.is_named() && (id == 0 || line != LineId::of_history(self.cluster_id, id));
        line.cluster_id == self.cluster_id && !self.history_id.is_some_and(has_other_name)
    }

    /// Returns false if objects with this id are from another history. Objects without an id have 0.
    pub(crate) fn may_have_written(self, history_id: u64) -> bool {
        history_id == 0 || self.history_id.is_none_or(|own| own == history_id)
    }
}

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
                write!(f, "{line}/changes/{to}-{writer:08x}-{}-{}", from.revision, from.index)?;
                if from.time_ms != 0 {
                    write!(f, "-{}", from.time_ms)?;
                }
                Ok(())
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
    let (&[kind, revision, index, time_ms, writer, first, second], more) = words.split_first_chunk()?;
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
            let time_ms = more.first().unwrap_or(&"0").parse().ok()?;
            let from = Position { revision: first.parse().ok()?, index: second.parse().ok()?, time_ms };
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
        let line = "00000000000000ab.2";
        let at = "0000000000000000012-40-1700000000000-000000ff";
        for name in
            ["bases/@/000003.part", "bases/@/000003.end", "changes/@-9-0", "changes/@-9-30-1699999999000"]
        {
            let name = format!("{line}/{}", name.replace('@', at));
            assert_eq!(name.parse::<ObjectName>().expect("a name").to_string(), name);
        }
        for name in [
            "bases/@/3.part",
            "bases/@-000003.end",
            "changes/@-9-0#1",
            "other/@-9-0",
            "changes/@-+9-0",
            "changes/@-9-0-0",
            "",
        ] {
            assert!(format!("{line}/{}", name.replace('@', at)).parse::<ObjectName>().is_err(), "{name}");
        }
    }
}

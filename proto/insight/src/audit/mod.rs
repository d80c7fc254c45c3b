// SPDX-License-Identifier: Apache-2.0
//! The lines of the audit log.
//!
//! Holds     1. a line has no field for a value, a password or a token;
//!           2. a mark has all the fields of a call, so a reader that knows no marks takes it for a call without a key.
//! Never     decides which requests get a line.

mod coverage;
mod search;

pub use search::{AuditFileError, AuditSearch};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

/// A line has at most this much of a key, and of the end of a range.
pub const KEY_BYTES_MAX: usize = 1024;
/// A search returns at most this many lines.
pub const LIMIT_MAX: u32 = 1000;
/// The results after which a write may have been applied or not.
const UNCERTAIN_RESULTS: [&str; 4] = ["Canceled", "DeadlineExceeded", "Unavailable", "Unknown"];

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AuditOperation {
    Get,
    Watch,
    Put,
    Delete,
    /// The member has dropped `count` lines before this one.
    Dropped,
    /// The line has an [`AuditMark`].
    Mark,
    /// A call that names no key.
    #[default]
    #[serde(other)]
    Call,
}

/// One operation of one request.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AuditLine<'a> {
    /// RFC 3339 in UTC, with microseconds.
    pub time: Cow<'a, str>,
    pub user: Cow<'a, str>,
    pub address: Cow<'a, str>,
    pub method: Cow<'a, str>,
    pub op: AuditOperation,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub range_end: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub range_end_base64: Option<String>,
    /// The user, role, member or lease that the call is about.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<i64>,
    /// The keys that a deletion has removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub count: Option<u64>,
    pub request_bytes: u64,
    pub response_bytes: u64,
    /// The name of gRPC's code.
    pub result: Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mark: Option<Box<AuditMark>>,
}

/// Tells a reader where in a member's audit log it is, and what the lines up to the next mark record.
///
/// `series`, `run` and `line` order the lines without a clock. A reader that counts the lines after each mark finds
/// every line that is missing.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AuditMark {
    pub event: MarkEvent,
    pub member_id: String,
    /// A random name for runs that follow each other on one data directory, all with an audit log.
    pub series: String,
    /// Counts the starts of the member in its series, from 1.
    pub run: u64,
    /// How many lines the run has written before this one.
    pub line: u64,
    /// How far the wall clock has stepped since the start of the run.
    pub clock_step_ms: i64,
    /// The value of `--audit-log-level`.
    pub level: String,
    /// The value of `--audit-log-prefix-levels`.
    pub prefix_levels: Vec<String>,
    /// The members of the cluster. Each has an audit log of its own.
    pub members: Vec<MarkedMember>,
}

/// Why a member has written a mark.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MarkEvent {
    Start,
    /// The run has ended, and the audit log has all its lines.
    Stop,
    /// The member has rotated the file.
    Rotate,
    /// Another process has renamed, removed or truncated the file.
    Reopen,
    /// The members of the cluster have changed.
    Members,
    /// The wall clock has stepped.
    Clock,
    /// The levels have changed.
    Levels,
    #[default]
    #[serde(other)]
    Other,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MarkedMember {
    pub id: String,
    pub name: String,
}

impl<'a> AuditLine<'a> {
    /// Sets the keys as etcd's requests name them. Bytes that are not UTF-8 go into a field of their own.
    pub fn set_keys(&mut self, key: &'a [u8], range_end: &'a [u8]) {
        let fields = |bytes: &'a [u8]| match str::from_utf8(cut(bytes)) {
            Ok(text) => ((!text.is_empty()).then_some(text.into()), None),
            Err(_) => (None, Some(STANDARD.encode(cut(bytes)))),
        };
        (self.key, self.key_base64) = fields(key);
        (self.range_end, self.range_end_base64) = fields(range_end);
    }

    /// Returns the key and the end of the range.
    pub fn keys(&self) -> (Vec<u8>, Vec<u8>) {
        let bytes = |text: &Option<Cow<'_, str>>, base64: &Option<String>| match (text, base64) {
            (Some(text), _) => text.as_bytes().to_vec(),
            (None, base64) => base64.as_ref().and_then(|text| STANDARD.decode(text).ok()).unwrap_or_default(),
        };
        (bytes(&self.key, &self.key_base64), bytes(&self.range_end, &self.range_end_base64))
    }

    /// Returns a copy that borrows nothing.
    pub fn to_static(&self) -> AuditLine<'static> {
        let owned = |text: &Cow<'_, str>| Cow::Owned(text.as_ref().to_owned());
        AuditLine {
            time: owned(&self.time),
            user: owned(&self.user),
            address: owned(&self.address),
            method: owned(&self.method),
            op: self.op,
            key: self.key.as_ref().map(owned),
            key_base64: self.key_base64.clone(),
            range_end: self.range_end.as_ref().map(owned),
            range_end_base64: self.range_end_base64.clone(),
            target: self.target.as_ref().map(owned),
            revision: self.revision,
            count: self.count,
            request_bytes: self.request_bytes,
            response_bytes: self.response_bytes,
            result: owned(&self.result),
            mark: self.mark.clone(),
        }
    }

    /// Returns whether the call ended before the member knew its outcome.
    pub fn is_uncertain(&self) -> bool {
        UNCERTAIN_RESULTS.contains(&&*self.result)
    }

    /// Returns the line without its end. It has no character that a terminal obeys.
    pub fn to_json(&self) -> String {
        cairn_common::syntax::escape_hidden_in_json(
            serde_json::to_string(self).expect("all fields are text or numbers"),
        )
    }

    pub fn from_json(json: &[u8]) -> Option<AuditLine<'static>> {
        serde_json::from_slice::<AuditLine<'_>>(json).ok().filter(|line| !line.time.is_empty())
    }
}

fn cut(bytes: &[u8]) -> &[u8] {
    &bytes[..bytes.len().min(KEY_BYTES_MAX)]
}

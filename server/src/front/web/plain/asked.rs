// SPDX-License-Identifier: Apache-2.0
//! What a request for plain values asks for.
//!
//! Owns      the key in the path, the parameters, and the conditions.
//! Holds     a parameter or a condition that would have no effect is refused, so a typing mistake changes no data.
//! Never     makes a call.

use bytes::Bytes;
use http::{HeaderName, Method, header, request::Parts};
use percent_encoding::percent_decode_str;

#[derive(Default)]
pub struct Asked {
    pub key: Bytes,
    /// Empty for a single key.
    pub range_end: Bytes,
    /// The revision to read, or the first one to watch. 0 means now.
    pub revision: i64,
    pub watches: bool,
    pub if_match: Option<Tag>,
    pub if_none_match: Option<Tag>,
}

#[derive(Clone, Copy)]
pub enum Tag {
    Any,
    Revision(i64),
}

impl Tag {
    pub fn matches(self, found: i64) -> bool {
        !matches!(self, Tag::Revision(revision) if revision != found)
    }
}

impl Asked {
    pub fn read(key: &str, head: &Parts) -> Result<Asked, String> {
        let reads = matches!(head.method, Method::GET | Method::HEAD);
        let mut asked = Asked {
            key: percent_decode_str(key).collect(),
            if_match: tag(head, header::IF_MATCH)?,
            if_none_match: tag(head, header::IF_NONE_MATCH)?,
            ..Asked::default()
        };
        for parameter in head.uri.query().unwrap_or_default().split('&').filter(|part| !part.is_empty()) {
            match parameter.split_once('=').unwrap_or((parameter, "true")) {
                ("prefix", "true") if head.method != Method::PUT => asked.range_end = end_of(&asked.key),
                ("watch", "true") if reads => asked.watches = true,
                ("rev", text) if reads => {
                    asked.revision = revision(text).ok_or("rev must be a revision, such as ?rev=7")?
                }
                _ => {
                    return Err(format!(
                        "{} does not take ?{parameter}: GET takes prefix, rev=N and watch; DELETE takes prefix",
                        head.method
                    ));
                }
            }
        }
        if (asked.is_prefix() || asked.watches) && asked.if_match.or(asked.if_none_match).is_some() {
            return Err("If-Match and If-None-Match are for one key: leave out ?prefix and ?watch".into());
        }
        if let Some(last) = head.headers.get("last-event-id").filter(|_| asked.watches) {
            asked.revision = last
                .to_str()
                .ok()
                .and_then(revision)
                .ok_or("Last-Event-ID must be a revision")?
                .saturating_add(1);
        }
        match asked.key.is_empty() {
            // An empty variable in a script must not delete the whole store.
            true if !(reads && asked.is_prefix()) => {
                Err("the path names no key: GET with ?prefix lists all keys".into())
            }
            true => Ok(Asked { key: Bytes::from_static(&[0]), ..asked }),
            false => Ok(asked),
        }
    }

    pub fn is_prefix(&self) -> bool {
        !self.range_end.is_empty()
    }
}

fn tag(head: &Parts, name: HeaderName) -> Result<Option<Tag>, String> {
    let Some(value) = head.headers.get(&name) else { return Ok(None) };
    let tag = match value.to_str().unwrap_or_default() {
        "*" => Some(Tag::Any),
        text => revision(text.trim_matches('"')).map(Tag::Revision),
    };
    tag.map(Some).ok_or_else(|| format!("{name} must be * or one revision, such as \"7\""))
}

fn revision(text: &str) -> Option<i64> {
    text.parse().ok().filter(|revision| *revision >= 0)
}

fn end_of(prefix: &[u8]) -> Bytes {
    match prefix.iter().rposition(|byte| *byte < u8::MAX) {
        Some(last) => [&prefix[..last], &[prefix[last] + 1]].concat().into(),
        None => Bytes::from_static(&[0]),
    }
}

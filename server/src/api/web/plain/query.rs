// SPDX-License-Identifier: Apache-2.0
//! What a request for plain values asks for.
//!
//! Holds     a parameter or a condition that would have no effect is refused, so a typing mistake changes no data.

use bytes::Bytes;
use cairn_proto::keys::end_of_prefix;
use http::{HeaderName, Method, header, request::Parts};
use percent_encoding::percent_decode_str;

#[derive(Debug, thiserror::Error)]
pub(super) enum QueryError {
    #[error("rev must be a revision, such as ?rev=7")]
    Revision,
    #[error("{0} does not take ?{1}: GET takes prefix, rev=N and watch; DELETE takes prefix")]
    Parameter(Method, String),
    #[error("If-Match and If-None-Match are for one key: leave out ?prefix and ?watch")]
    ConditionOnMany,
    #[error("Last-Event-ID must be a revision")]
    LastEventId,
    #[error("the path names no key: GET with ?prefix lists all keys")]
    NoKey,
    #[error("{0} must be * or one revision, such as \"7\"")]
    Tag(HeaderName),
}

#[derive(Default)]
pub(super) struct KeyQuery {
    pub key: Bytes,
    /// Empty for a single key.
    pub range_end: Bytes,
    /// The revision to read, or the first one to watch. 0 means now.
    pub revision: i64,
    pub watches: bool,
    pub if_match: Option<EntityTag>,
    pub if_none_match: Option<EntityTag>,
}

#[derive(Clone, Copy)]
pub(super) enum EntityTag {
    Any,
    Revision(i64),
}

impl EntityTag {
    pub(super) fn matches(self, found: i64) -> bool {
        !matches!(self, EntityTag::Revision(revision) if revision != found)
    }
}

impl KeyQuery {
    pub(super) fn parse(key: &str, head: &Parts) -> Result<KeyQuery, QueryError> {
        let reads = matches!(head.method, Method::GET | Method::HEAD);
        let mut query = KeyQuery {
            key: percent_decode_str(key).collect(),
            if_match: tag(head, header::IF_MATCH)?,
            if_none_match: tag(head, header::IF_NONE_MATCH)?,
            ..KeyQuery::default()
        };
        for parameter in head.uri.query().unwrap_or_default().split('&').filter(|part| !part.is_empty()) {
            match parameter.split_once('=').unwrap_or((parameter, "true")) {
                ("prefix", "true") if head.method != Method::PUT => {
                    query.range_end = end_of_prefix(&query.key).into()
                }
                ("watch", "true") if reads => query.watches = true,
                ("rev", text) if reads => query.revision = revision(text).ok_or(QueryError::Revision)?,
                _ => return Err(QueryError::Parameter(head.method.clone(), parameter.into())),
            }
        }
        if (query.is_prefix() || query.watches) && query.if_match.or(query.if_none_match).is_some() {
            return Err(QueryError::ConditionOnMany);
        }
        if query.watches
            && let Some(last) = head.headers.get("last-event-id")
        {
            query.revision =
                last.to_str().ok().and_then(revision).ok_or(QueryError::LastEventId)?.saturating_add(1);
        }
        match query.key.is_empty() {
            // An empty variable in a script must not delete the whole store.
            true if !(reads && query.is_prefix()) => Err(QueryError::NoKey),
            true => Ok(KeyQuery { key: Bytes::from_static(&[0]), ..query }),
            false => Ok(query),
        }
    }

    pub(super) fn is_prefix(&self) -> bool {
        !self.range_end.is_empty()
    }
}

fn tag(head: &Parts, name: HeaderName) -> Result<Option<EntityTag>, QueryError> {
    let Some(value) = head.headers.get(&name) else { return Ok(None) };
    let tag = match value.to_str().unwrap_or_default() {
        "*" => Some(EntityTag::Any),
        text => revision(text.trim_matches('"')).map(EntityTag::Revision),
    };
    tag.map(Some).ok_or(QueryError::Tag(name))
}

fn revision(text: &str) -> Option<i64> {
    text.parse().ok().filter(|revision| *revision >= 0)
}

// SPDX-License-Identifier: Apache-2.0
//! The fields of a URL's query or of a form. They are bytes, because keys are.

use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode, percent_encode};

const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.');
/// No page has more fields.
const FIELDS_MAX: usize = 8;

pub(super) struct Query(Vec<(Bytes, Bytes)>);

impl Query {
    pub(super) fn parse(text: &[u8]) -> Query {
        let field = |field: &[u8]| {
            let spaced: Vec<u8> = field.iter().map(|&byte| if byte == b'+' { b' ' } else { byte }).collect();
            let mut parts = spaced.splitn(2, |byte| *byte == b'=').map(|part| percent_decode(part).collect());
            (parts.next().unwrap_or_default(), parts.next().unwrap_or_default())
        };
        Query(text.split(|byte| *byte == b'&').take(FIELDS_MAX).map(field).collect())
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.0.iter().any(|(known, _)| known == name)
    }

    /// Returns no bytes for a field that is missing.
    pub(super) fn bytes(&self, name: &str) -> Bytes {
        self.0.iter().find(|(known, _)| known == name).map(|(_, value)| value.clone()).unwrap_or_default()
    }

    pub(super) fn text(&self, name: &str) -> String {
        String::from_utf8_lossy(&self.bytes(name)).into_owned()
    }
}

pub(super) fn encode(value: &[u8]) -> String {
    percent_encode(value, ENCODED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_key_comes_back_from_its_link() {
        let key = Vec::from_iter(0..=255);
        let query = Query::parse(format!("live&key={}&name=a+b", encode(&key)).as_bytes());
        assert_eq!(
            (query.has("live"), query.bytes("key"), query.text("name")),
            (true, key.into(), "a b".into())
        );
    }
}

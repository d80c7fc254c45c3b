// SPDX-License-Identifier: Apache-2.0
//! The headers of a request.
//!
//! Owns      the rules for a well-formed request (RFC 9113, sections 8.2 and 8.3).
//! Holds     no field has a control character other than a tab, so none can forge a line in a log.
//! Never     parses `:authority`. Clients put paths of sockets and whole lists of members there.

use crate::hpack::Fields;

const METHOD: &[u8] = b":method";
const PATH: &[u8] = b":path";
const SCHEME: &[u8] = b":scheme";
const AUTHORITY: &[u8] = b":authority";

#[derive(Debug)]
pub struct Head {
    fields: Fields,
    /// The number of pseudo-headers. They come first.
    pseudo: usize,
    /// The length of the body, if the client has named it.
    pub content_length: Option<u64>,
}

impl Head {
    /// Returns `None` if the request is malformed.
    pub(crate) fn new(fields: Fields) -> Option<Head> {
        let (mut seen, mut pseudo) = ([false; 4], 0);
        for (name, value) in fields.iter().take_while(|(name, _)| name.starts_with(b":")) {
            let place = match name {
                AUTHORITY => 3,
                _ if value.is_empty() => return None,
                METHOD => 0,
                PATH => 1,
                SCHEME => 2,
                _ => return None,
            };
            if std::mem::replace(&mut seen[place], true) {
                return None;
            }
            pseudo += 1;
        }
        let mut content_length = None;
        for (_, value) in fields.iter().filter(|(name, _)| *name == b"content-length") {
            let length = str::from_utf8(value).ok().filter(|text| !text.starts_with('+'))?.parse().ok()?;
            if *content_length.get_or_insert(length) != length {
                return None;
            }
        }
        (seen[..3] == [true; 3] && are_regular(&fields, pseudo)).then_some(Head {
            fields,
            pseudo,
            content_length,
        })
    }

    pub fn method(&self) -> &[u8] {
        self.get(METHOD).unwrap_or_default()
    }

    pub fn path(&self) -> &[u8] {
        self.get(PATH).unwrap_or_default()
    }

    pub fn authority(&self) -> Option<&[u8]> {
        self.get(AUTHORITY)
    }

    /// Returns the first value of a field.
    #[inline]
    pub fn get(&self, wanted: &[u8]) -> Option<&[u8]> {
        self.fields.iter().find(|(name, _)| *name == wanted).map(|(_, value)| value)
    }

    /// Returns the fields after the pseudo-headers.
    pub fn fields(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.fields.iter().skip(self.pseudo)
    }
}

/// Returns true if no field has a control character, and HTTP/2 allows those from `first` on as ordinary headers.
pub(crate) fn are_regular(fields: &Fields, first: usize) -> bool {
    every(fields.text(), |byte| !byte.is_ascii_control() | (byte == b'\t'))
        && fields.iter().skip(first).all(|(name, value)| match name {
            b"" | b"connection" | b"keep-alive" | b"proxy-connection" | b"transfer-encoding" | b"upgrade" => {
                false
            }
            b"te" => value.eq_ignore_ascii_case(b"trailers"),
            _ => every(name, |byte| byte.is_ascii_graphic() & !byte.is_ascii_uppercase() & (byte != b':')),
        })
}

/// Does not stop early, so that the compiler can test many bytes at once.
fn every(bytes: &[u8], is_right: impl Fn(u8) -> bool) -> bool {
    bytes.iter().fold(true, |right, &byte| right & is_right(byte))
}

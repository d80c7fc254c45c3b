// SPDX-License-Identifier: Apache-2.0
//! The headers of a request.
//!
//! Owns      the rules for a well-formed request (RFC 9113, sections 8.2 and 8.3). A gRPC call follows the looser
//!           rules of grpc-go: it needs no `:scheme`, its `content-length` is ignored, and of the headers of HTTP/1
//!           only `connection` is refused.
//! Holds     no field has a control character other than a tab, so none can forge a log line.
//! Never     parses `:authority`. Clients put paths of sockets and whole lists of members there.

use crate::hpack::HeaderFields;

const METHOD: &[u8] = b":method";
const PATH: &[u8] = b":path";
const SCHEME: &[u8] = b":scheme";
const AUTHORITY: &[u8] = b":authority";

#[derive(Debug)]
pub struct RequestHead {
    fields: HeaderFields,
    /// The number of pseudo-headers. They come first.
    pseudo: usize,
    is_grpc_call: bool,
    /// The length of the body, if the client has named it. `None` for a gRPC call.
    pub content_length: Option<u64>,
}

impl RequestHead {
    /// Returns `None` if the request is malformed.
    pub(crate) fn new(fields: HeaderFields) -> Option<RequestHead> {
        let mut seen = [false; 4];
        let mut pseudo = 0;
        let mut is_post = false;
        for (name, value) in fields.iter().take_while(|(name, _)| name.starts_with(b":")) {
            let index = match name {
                AUTHORITY => 3,
                _ if value.is_empty() => return None,
                METHOD => 0,
                PATH => 1,
                SCHEME => 2,
                _ => return None,
            };
            if seen[index] {
                return None;
            }
            seen[index] = true;
            is_post |= name == METHOD && value == b"POST";
            pseudo += 1;
        }
        let is_grpc_call =
            is_post && fields.iter().any(|(name, value)| name == b"content-type" && is_grpc_type(value));
        let mut content_length = None;
        for (_, value) in fields.iter().filter(|(name, _)| !is_grpc_call && *name == b"content-length") {
            let length = str::from_utf8(value).ok().filter(|text| !text.starts_with('+'))?.parse().ok()?;
            if *content_length.get_or_insert(length) != length {
                return None;
            }
        }
        let [has_method, has_path, has_scheme, _] = seen;
        let is_complete = has_method && has_path && (has_scheme || is_grpc_call);
        if !is_complete || !are_regular(&fields, pseudo, is_grpc_call) {
            return None;
        }
        Some(RequestHead { fields, pseudo, is_grpc_call, content_length })
    }

    pub(crate) fn into_fields(self) -> HeaderFields {
        self.fields
    }

    /// Returns true for a POST with a content type of gRPC.
    pub fn is_grpc_call(&self) -> bool {
        self.is_grpc_call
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

fn is_grpc_type(content_type: &[u8]) -> bool {
    matches!(content_type.strip_prefix(b"application/grpc"), Some([] | [b'+' | b';', ..]))
}

/// Returns true if no field has a control character, and HTTP/2 allows those from `first` on as ordinary headers.
pub(crate) fn are_regular(fields: &HeaderFields, first: usize, is_grpc_call: bool) -> bool {
    every(fields.text(), |byte| !byte.is_ascii_control() | (byte == b'\t'))
        && fields.iter().skip(first).all(|(name, value)| match name {
            b"" | b"connection" => false,
            b"keep-alive" | b"proxy-connection" | b"transfer-encoding" | b"upgrade" => is_grpc_call,
            b"te" => is_grpc_call || value.eq_ignore_ascii_case(b"trailers"),
            _ => every(name, |byte| byte.is_ascii_graphic() & !byte.is_ascii_uppercase() & (byte != b':')),
        })
}

/// Does not stop early, so that the compiler can test many bytes at once.
fn every(bytes: &[u8], is_right: impl Fn(u8) -> bool) -> bool {
    bytes.iter().fold(true, |right, &byte| right & is_right(byte))
}

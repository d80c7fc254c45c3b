// SPDX-License-Identifier: Apache-2.0
//! Cleans and decodes the path of a plain HTTP request, as Go's router does.
//!
//! Owns      the spellings of a path that mean the same page, and the redirect to the clean one.
//! Holds     a redirect never leads to another host.
//! Never     sees the path of a gRPC call, which must match exactly.

use super::body::ResponseBody;
use http::{HeaderValue, Response, StatusCode, Uri, header::LOCATION};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use std::borrow::Cow;

/// A browser reads `/\host` as `//host`.
const ESCAPED_IN_LOCATION: &AsciiSet = &CONTROLS.add(b'\\');

/// Returns the URI with its path decoded. Returns `None` if the path has no escape, or cannot name a page.
pub fn decoded(uri: &Uri) -> Option<Uri> {
    let Cow::Owned(path) = percent_decode_str(uri.path()).decode_utf8().ok()? else { return None };
    if !path.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/-_".contains(&byte)) {
        return None;
    }
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(with_query(path, uri).parse().ok()?);
    Uri::from_parts(parts).ok()
}

/// Returns the path without empty segments, `.` and `..`, or `None` if it has none. A last slash stays.
pub fn cleaned(path: &str) -> Option<String> {
    if !path.contains("//") && !path.contains("/.") {
        return None;
    }
    let mut clean = String::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => clean.truncate(clean.rfind('/').unwrap_or(0)),
            name => clean.extend(["/", name]),
        }
    }
    if clean.is_empty() || path.ends_with('/') {
        clean.push('/');
    }
    (clean != path).then_some(clean)
}

/// Redirects the request for `uri` to this clean path, with the same method and body.
pub fn redirect(uri: &Uri, clean: &str) -> Response<ResponseBody> {
    let location = with_query(utf8_percent_encode(clean, ESCAPED_IN_LOCATION).to_string(), uri);
    let location = HeaderValue::try_from(location).expect("a URI has no control character");
    let mut response = Response::new(ResponseBody::empty());
    *response.status_mut() = StatusCode::TEMPORARY_REDIRECT;
    response.headers_mut().insert(LOCATION, location);
    response
}

fn with_query(path: String, uri: &Uri) -> String {
    match uri.query() {
        Some(query) => format!("{path}?{query}"),
        None => path,
    }
}

// SPDX-License-Identifier: Apache-2.0
//! The URLs that members announce.
//!
//! Owns      the check of their form, as in etcd's `types.NewURLs`, and the form in which they are stored.
//! Holds     URLs are stored as Go prints them: as written, except that the scheme is in lower case. Member ids are
//!           hashes of these texts (ID-1).
//! Never     resolves a name.

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scheme {
    Http,
    Https,
    Unix,
    Unixs,
}

impl Scheme {
    const NAMES: [(&'static str, Scheme); 4] =
        [("http", Scheme::Http), ("https", Scheme::Https), ("unix", Scheme::Unix), ("unixs", Scheme::Unixs)];

    /// Returns whether a host and a port follow the scheme, and not a file.
    pub fn has_port(self) -> bool {
        matches!(self, Scheme::Http | Scheme::Https)
    }

    /// Returns whether the connection uses TLS.
    pub fn is_secure(self) -> bool {
        matches!(self, Scheme::Https | Scheme::Unixs)
    }
}

/// Why a URL cannot be used. Each variant has the URL.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum UrlError {
    #[error("URL scheme must be http, https, unix, or unixs: {0}")]
    Scheme(String),
    #[error("URL address does not have the form \"host:port\": {0}")]
    Address(String),
    #[error("URL must not contain a path: {0}")]
    Path(String),
}

/// The parts of a URL.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UrlParts<'a> {
    pub scheme: Scheme,
    pub authority: &'a str,
    pub path: &'a str,
}

/// Splits a URL. The scheme may have upper-case letters.
///
/// # Errors
/// If the scheme is not one of the four.
pub fn split_url(text: &str) -> Result<UrlParts<'_>, UrlError> {
    let known = |name: &str| Scheme::NAMES.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
    let parts = text.split_once("://").and_then(|(name, rest)| Some((known(name)?.1, rest)));
    let (scheme, rest) = parts.ok_or_else(|| UrlError::Scheme(text.to_owned()))?;
    let cut = rest.find('/').unwrap_or(rest.len());
    Ok(UrlParts { scheme, authority: &rest[..cut], path: &rest[cut..] })
}

/// Returns a URL as Go prints it, with the scheme in lower case.
pub fn printed(text: &str) -> String {
    match text.split_once("://") {
        Some((scheme, rest)) => format!("{}://{rest}", scheme.to_ascii_lowercase()),
        None => text.to_owned(),
    }
}

/// Splits a URL's authority into host and port. The host of an IPv6 address has no brackets in the result.
pub fn split_port(authority: &str) -> Option<(&str, u16)> {
    let (host, port) = authority.rsplit_once(':')?;
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    if bare.is_none() && host.contains(':') {
        return None;
    }
    Some((bare.unwrap_or(host), port.parse().ok()?))
}

/// Checks a URL that a member announces to others.
///
/// # Errors
/// If it has an unknown scheme. A URL of HTTP also needs a port, and may have no path.
pub fn validate_url(text: &str) -> Result<(), UrlError> {
    let UrlParts { scheme, authority, path } = split_url(text)?;
    if !scheme.has_port() {
        return Ok(());
    }
    if split_port(authority).is_none() {
        return Err(UrlError::Address(text.to_owned()));
    }
    if !path.is_empty() {
        return Err(UrlError::Path(text.to_owned()));
    }
    Ok(())
}

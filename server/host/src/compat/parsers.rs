// SPDX-License-Identifier: Apache-2.0
//! The released functions that parse or open something, and fail with a text or with `None`.
//!
//! Owns      their signatures.
//! Never     does more than call the new function, and convert its error.

use crate::{
    log::{Log, LogConfig, LogLevel},
    net::urls::{ListenUrl, PeerUrl},
    security::{
        jwt::SigningMethod,
        tls::{
            handshake_error::HandshakeError,
            settings::{SuiteSupport, TlsVersion},
        },
    },
};
use std::io;

macro_rules! named {
    ($($type:ty),*) => {$(
        impl $type {
            #[doc(hidden)]
            #[deprecated = "use `str::parse`"]
            pub fn named(name: &str) -> Option<$type> {
                name.parse().ok()
            }
        }
    )*};
}

named!(LogLevel, SigningMethod, SuiteSupport, TlsVersion);

impl Log {
    #[doc(hidden)]
    #[deprecated = "use `new`"]
    pub fn open(config: &LogConfig) -> Result<Log, String> {
        Log::new(config).map_err(|error| error.to_string())
    }
}

impl HandshakeError {
    #[doc(hidden)]
    #[deprecated = "use `from`"]
    pub fn of(error: &io::Error) -> HandshakeError {
        error.into()
    }
}

#[deprecated = "use `str::parse`"]
pub fn parse_listen(text: &str) -> Result<ListenUrl, String> {
    text.parse::<ListenUrl>().map_err(|error| error.to_string())
}

#[deprecated = "use `PeerUrl::try_from`"]
pub fn parse_peer(text: &str) -> Result<PeerUrl<'_>, String> {
    PeerUrl::try_from(text).map_err(|error| error.to_string())
}

#[cfg(feature = "failpoints")]
#[deprecated = "use `init`"]
pub fn begin() -> Result<(), String> {
    crate::process::failpoints::init().map_err(|error| error.to_string())
}

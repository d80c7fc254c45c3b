// SPDX-License-Identifier: Apache-2.0
//! The released methods that write to a [`Log`], or take one.
//!
//! Owns      their signatures.
//! Holds     a method that takes a logger installs it, so the events of the code that it calls reach that logger.
//! Never     does more than that, and call the new method.

use crate::{
    log::{Field, Log, LogLevel},
    security::tls::{ReloadingTls, TlsSource, handshake_error::HandshakeError, load::TlsError},
};
use std::panic::Location;

macro_rules! level_methods {
    ($($method:ident: $level:ident),*) => {
        impl Log {$(
            #[doc(hidden)]
            #[deprecated = "use the macros of `tracing`, and `Log::install`"]
            #[track_caller]
            pub fn $method(&self, message: &str, fields: &[Field<'_>]) {
                self.write(LogLevel::$level, Location::caller(), message, fields);
            }
        )*}
    };
}

level_methods!(debug: Debug, info: Info, warn: Warn, error: Error);

impl<S: TlsSource> ReloadingTls<S> {
    #[doc(hidden)]
    #[deprecated = "only the daemon needs it"]
    pub fn open(settings: S, log: Log) -> Result<ReloadingTls<S>, TlsError> {
        log.install();
        ReloadingTls::new(settings)
    }
}

impl HandshakeError {
    #[doc(hidden)]
    #[deprecated = "only the daemon needs it"]
    pub fn log(&self, log: &Log, by_peer: bool, remote: &str) {
        log.install();
        self.log_rejection(by_peer, remote);
    }
}

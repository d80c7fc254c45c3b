// SPDX-License-Identifier: Apache-2.0
//! The released names of methods that have other names now.
//!
//! Owns      a method under each old name.
//! Never     does more than call the new one.

impl crate::security::jwt::JwtProvider {
    #[doc(hidden)] #[deprecated = "use `reload_if_changed`"]
    pub fn look(&self) -> Result<bool, crate::security::jwt::KeyError> { self.reload_if_changed() }
}

impl crate::security::tls::handshake_error::HandshakeError {
    #[doc(hidden)] #[deprecated = "use `with_server_name`"]
    pub fn asked_for(self, server_name: &str) -> crate::security::tls::handshake_error::HandshakeError { self.with_server_name(server_name) }
}

impl<S: crate::security::tls::TlsSource> crate::security::tls::ReloadingTls<S> {
    #[doc(hidden)] #[deprecated = "use `current`"]
    pub fn now(&self) -> S::Loaded { self.current() }
}

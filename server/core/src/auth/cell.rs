// SPDX-License-Identifier: Apache-2.0
//! The users and tokens that the state has applied, shared with the threads that take requests.
//!
//! Owns      the newest [`Auth`], and the simple tokens.
//! Holds     the state publishes a change of permissions here before anyone can read what was applied with it. So no
//!           request reads data under permissions that had already been revoked when the data was written.
//! Never     changes users or permissions: the state does, and publishes the result here.

use super::{Auth, EndedTokens, tokens::Tokens};
use parking_lot::RwLock;
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

/// The applied users and tokens, for any thread.
#[derive(Debug, Default)]
pub struct AuthCell {
    /// A copy of `auth.enabled()`. A reader that finds authentication off needs no lock.
    enabled: AtomicBool,
    auth: RwLock<Arc<Auth>>,
    tokens: RwLock<Tokens>,
}

impl AuthCell {
    /// Returns whether authentication is on. Costs one atomic load.
    pub fn enabled(&self) -> bool {
        self.enabled.load(Ordering::Relaxed)
    }

    pub fn auth(&self) -> Arc<Auth> {
        self.auth.read().clone()
    }

    /// Replaces the published users and permissions.
    pub fn publish(&self, auth: Auth) {
        let enabled = auth.enabled();
        *self.auth.write() = Arc::new(auth);
        self.enabled.store(enabled, Ordering::Relaxed);
    }

    /// Calls `read` with the tokens.
    pub fn with_tokens<T>(&self, read: impl FnOnce(&Tokens) -> T) -> T {
        read(&self.tokens.read())
    }

    pub fn change_tokens<T>(&self, change: impl FnOnce(&mut Tokens) -> T) -> T {
        change(&mut self.tokens.write())
    }

    pub(crate) fn end_tokens(&self, ended: &EndedTokens) {
        match ended {
            EndedTokens::None => {}
            EndedTokens::Of(user) => self.change_tokens(|tokens| tokens.end_of(user)),
            EndedTokens::All => self.change_tokens(Tokens::end_all),
        }
    }
}

// SPDX-License-Identifier: Apache-2.0
//! The identity of a client on its way to a peer.
//!
//! Each member lets a simple token expire by its last use there. So the peer may have forgotten a token that is in use here.
//!
//! Owns      when the peer takes this member's word for the user of such a token.
//! Holds     it does so only while both have the same users and roles. So no token survives a password change.
//! Never     passes on the member's own permissions.

use crate::{
    peer::transport::forwarding::ForwardedCaller,
    service::authorizer::Authorizer,
    types::{Caller, Token},
};

pub(crate) fn describe(auth: &Authorizer, caller: &Caller, address: &str) -> ForwardedCaller {
    // The revision comes first, so that it is never newer than the token's user.
    let auth_revision = auth.users.auth().revision();
    let (token, user) = match caller {
        Caller::Nobody | Caller::Itself => (None, None),
        Caller::Certificate(user) => (None, Some(user.clone())),
        Caller::Token(Token(token)) => (Some(token.to_string()), auth.user_of(token)),
    };
    ForwardedCaller {
        address: address.to_owned(),
        token,
        user: user.map(|user| user.to_string()),
        auth_revision,
    }
}

pub(crate) fn resolve(auth: &Authorizer, caller: &ForwardedCaller) -> Caller {
    let is_current = caller.auth_revision == auth.users.auth().revision();
    match (&caller.token, &caller.user) {
        (Some(token), None) => Caller::with_token(token),
        (Some(token), Some(_)) if !is_current || auth.user_of(token).is_some() => Caller::with_token(token),
        (_, Some(user)) => Caller::Certificate(user.as_str().into()),
        (None, None) => Caller::Nobody,
    }
}

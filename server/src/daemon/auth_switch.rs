// SPDX-License-Identifier: Apache-2.0
//! `--enable-auth`: turns authentication on before the member serves its first client.
//!
//! Owns      the user and the role `root`, if the cluster lacks them.
//! Holds     a cluster that starts empty, or from a backup without authentication, is never open to every client.
//! Never     changes a cluster in which authentication is on, or the password of an existing user.

use crate::api::ApiState;
use cairn_core::auth::ROOT;
use cairn_host::security::pki::token::random_secret;
use cairn_member::{Caller, Member, RpcError};
use cairn_proto::{errors, etcdserverpb as pb};
use std::time::Duration;
use tracing::{info, warn};

const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// With the flag, returns once authentication is on.
pub(super) async fn enable_if_asked(api: &ApiState, member: &Member) {
    let member = member.called_by(Caller::Itself);
    while api.options().flags.enable_auth && !member.auth_enabled() {
        match try_to_enable(&member).await {
            Ok(()) => return info!("enabled authentication, as --enable-auth demands"),
            // Another member has been faster, and this one has no user to continue as.
            Err(_) if member.auth_enabled() => return,
            Err(error) => warn!(%error, "cannot enable authentication, so the member serves no clients yet"),
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

async fn try_to_enable(member: &Member) -> Result<(), RpcError> {
    // Nobody learns this password. But a user that is created without one can never get one.
    let password = format!("{:032x}", u128::from_le_bytes(random_secret()));
    let user = pb::AuthUserAddRequest { name: ROOT.to_owned(), password, ..Default::default() };
    unless_done(member.user_add(user).await, errors::USER_ALREADY_EXIST)?;
    let role = pb::AuthRoleAddRequest { name: ROOT.to_owned() };
    unless_done(member.role_add(role).await, errors::ROLE_ALREADY_EXIST)?;
    let grant = pb::AuthUserGrantRoleRequest { user: ROOT.to_owned(), role: ROOT.to_owned() };
    member.user_grant_role(grant).await?;
    member.auth_enable(pb::AuthEnableRequest {}).await.map(drop)
}

fn unless_done<T>(result: Result<T, RpcError>, done: RpcError) -> Result<(), RpcError> {
    match result {
        Err(error) if error != done => Err(error),
        _ => Ok(()),
    }
}

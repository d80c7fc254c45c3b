// SPDX-License-Identifier: Apache-2.0
//! The rows of `auth`, `user` and `role`.
//!
//! Holds     a row that switches authentication leaves it as it was, also if the command fails.

use cairn_proto::authpb::Permission;

use super::Fault;
use super::admin::PASSWORD;
use super::attempt::Attempt;
use crate::etcdctl::process::{Outcome, ensure};

pub(super) async fn auth_status(attempt: &Attempt) -> Outcome {
    let expected = format!("Authentication Status: {}\n", attempt.shared.fault == Fault::Token);
    attempt.expect("auth status", &expected).await.map(drop)
}

pub(super) async fn auth_enable(attempt: &mut Attempt) -> Outcome {
    // Nobody has a token while authentication is off.
    attempt.login = None;
    switch_auth(attempt, true, "auth enable", "Authentication Enabled").await
}

pub(super) async fn auth_disable(attempt: &Attempt) -> Outcome {
    let root = if attempt.login.is_none() { format!("--user=root:{PASSWORD}") } else { String::new() };
    switch_auth(attempt, false, &format!("{root} auth disable"), "Authentication Disabled").await
}

async fn switch_auth(attempt: &Attempt, enabled: bool, args: &str, expected: &str) -> Outcome {
    attempt.admin.set_auth(!enabled).await;
    let outcome = attempt.expect(args, expected).await;
    let switched = attempt.admin.log_in("root").await == enabled;
    attempt.admin.set_auth(attempt.shared.fault == Fault::Token).await;
    outcome?;
    ensure(switched, "authentication is as before")
}

pub(super) async fn user_add(attempt: &Attempt) -> Outcome {
    attempt.expect("user add NAME:word", "User NAME created").await?;
    ensure(attempt.admin.roles(&attempt.name).await.is_some(), "there is no such user")
}

pub(super) async fn user_delete(attempt: &Attempt) -> Outcome {
    attempt.admin.add_user(&attempt.name).await;
    attempt.expect("user delete NAME", "User NAME deleted").await?;
    ensure(attempt.admin.roles(&attempt.name).await.is_none(), "the user stays")
}

pub(super) async fn user_get(attempt: &Attempt) -> Outcome {
    add_user_with_role(attempt).await;
    attempt.expect("user get NAME", "User: NAME\nRoles: NAME\n").await.map(drop)
}

pub(super) async fn user_list(attempt: &Attempt) -> Outcome {
    attempt.admin.add_user(&attempt.name).await;
    attempt.expect("user list", "NAME\n").await.map(drop)
}

pub(super) async fn user_passwd(attempt: &Attempt) -> Outcome {
    attempt.admin.add_user(&attempt.name).await;
    attempt.expect_with_input("user passwd NAME --interactive=false", "new\n", "Password updated").await?;
    // Only a login shows the password, and only while authentication is on.
    if attempt.shared.fault != Fault::Token {
        return Ok(());
    }
    attempt.admin.catch_up().await;
    let user = attempt.name.clone();
    let login =
        ask!(attempt.admin, auth.authenticate, AuthenticateRequest { name: user, password: "new".into() });
    ensure(login.is_ok(), "the new password is refused")
}

pub(super) async fn user_grant_role(attempt: &Attempt) -> Outcome {
    attempt.admin.add_user(&attempt.name).await;
    attempt.admin.add_role(&attempt.name).await;
    attempt.expect("user grant-role NAME NAME", "Role NAME is granted to user NAME").await?;
    ensure(
        attempt.admin.roles(&attempt.name).await == Some(vec![attempt.name.clone()]),
        "the role is missing",
    )
}

pub(super) async fn user_revoke_role(attempt: &Attempt) -> Outcome {
    add_user_with_role(attempt).await;
    attempt.expect("user revoke-role NAME NAME", "Role NAME is revoked from user NAME").await?;
    ensure(attempt.admin.roles(&attempt.name).await == Some(Vec::new()), "the role stays")
}

pub(super) async fn role_add(attempt: &Attempt) -> Outcome {
    attempt.expect("role add NAME", "Role NAME created").await?;
    ensure(attempt.admin.permissions(&attempt.name).await.is_some(), "there is no such role")
}

pub(super) async fn role_delete(attempt: &Attempt) -> Outcome {
    attempt.admin.add_role(&attempt.name).await;
    attempt.expect("role delete NAME", "Role NAME deleted").await?;
    ensure(attempt.admin.permissions(&attempt.name).await.is_none(), "the role stays")
}

pub(super) async fn role_get(attempt: &Attempt) -> Outcome {
    add_role_with_permission(attempt).await;
    attempt.expect("role get NAME", "KV Read:\n\tNAME\n").await.map(drop)
}

pub(super) async fn role_list(attempt: &Attempt) -> Outcome {
    attempt.admin.add_role(&attempt.name).await;
    attempt.expect("role list", "NAME\n").await.map(drop)
}

pub(super) async fn role_grant_permission(attempt: &Attempt) -> Outcome {
    attempt.admin.add_role(&attempt.name).await;
    attempt.expect("role grant-permission NAME read NAME", "Role NAME updated").await?;
    ensure(attempt.admin.permissions(&attempt.name).await == Some(1), "the permission is missing")
}

pub(super) async fn role_revoke_permission(attempt: &Attempt) -> Outcome {
    add_role_with_permission(attempt).await;
    attempt.expect("role revoke-permission NAME NAME", "is revoked from role NAME").await?;
    ensure(attempt.admin.permissions(&attempt.name).await == Some(0), "the permission stays")
}

async fn add_user_with_role(attempt: &Attempt) {
    attempt.admin.add_user(&attempt.name).await;
    attempt.admin.add_role(&attempt.name).await;
    attempt.admin.grant_role(&attempt.name, &attempt.name).await;
}

async fn add_role_with_permission(attempt: &Attempt) {
    attempt.admin.add_role(&attempt.name).await;
    let read = Permission { key: attempt.name.clone().into(), ..Permission::default() };
    must!(
        attempt.admin,
        auth.role_grant_permission,
        AuthRoleGrantPermissionRequest { name: attempt.name.clone(), perm: Some(read) }
    );
}

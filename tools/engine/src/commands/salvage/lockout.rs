// SPDX-License-Identifier: Apache-2.0
//! Closes a salvaged store whose rules of access may be incomplete.
//!
//! Owns      the one user that can open it again, and the list of the roles that all others had.
//! Holds     no password, token or certificate from before gives any permission, not even one that names `root`.
//! Never     prints the new password.

use std::path::Path;

use cairn_core::auth::{ROOT, RecordWrite, records};
use cairn_core::state::stored_auth;
use cairn_mvcc::{Batch, SmallTree};
use cairn_proto::authpb::{Role, User};
use serde::Serialize;

use crate::bytes::escaped;
use crate::commands::root_password::BCRYPT_COST;
use crate::outcome::{Failure, Outcome};
use crate::target;

/// Has the new user as `NAME:PASSWORD`, which `--user` takes.
pub const LOGIN_FILE: &str = "salvage.login";

#[derive(Serialize)]
pub struct Lockout {
    pub user: String,
    pub suspended: Vec<SuspendedUser>,
}

/// A user, and the roles that it no longer has.
#[derive(Serialize)]
pub struct SuspendedUser {
    pub name: String,
    pub roles: Vec<String>,
}

/// Turns authentication on, takes all roles from all users, and adds an administrator whose login goes into `dir`.
pub fn lock_out(batch: &mut Batch<'_>, dir: &Path) -> Outcome<Lockout> {
    let auth = stored_auth(batch.small_scan(SmallTree::Auth)?)?;
    let name = format!("salvage-{:016x}", target::random()?);
    let password = format!("{:016x}{:016x}", target::random()?, target::random()?);
    let hash = bcrypt::hash(&password, BCRYPT_COST)
        .map_err(|error| Failure::Unable(format!("cannot hash the new password: {error}")))?;
    let administrator =
        User { name: name.clone().into(), password: hash.into(), roles: vec![ROOT.into()], options: None };
    let mut writes = vec![
        records::user_record(&administrator),
        records::role_record(&Role { name: ROOT.into(), ..Role::default() }),
        records::state_record(true, auth.revision() + super::BUMP),
    ];
    let mut suspended = Vec::new();
    for user in auth.users().filter(|user| !user.roles.is_empty()) {
        suspended.push(SuspendedUser { name: escaped(&user.name), roles: user.roles.clone() });
        writes.push(records::user_record(&User { roles: Vec::new(), ..user.clone() }));
    }
    for RecordWrite { key, value } in writes {
        batch.small_put(SmallTree::Auth, &key, value.expect("a record has a value"))?;
    }
    super::write_private(&dir.join(LOGIN_FILE), format!("{name}:{password}\n").as_bytes())?;
    Ok(Lockout { user: name, suspended })
}

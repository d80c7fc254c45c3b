// SPDX-License-Identifier: Apache-2.0
//! Closes a salvaged store whose rules of access may be incomplete.
//!
//! Owns      the one user that can open it again.
//! Holds     no password, token or certificate from before gives any permission, not even one that names `root`.
//! Never     prints the new password.

use std::path::Path;

use cairn_core::auth::{ROOT, records};
use cairn_core::state::stored_auth;
use cairn_mvcc::{Batch, SmallTree};
use cairn_proto::authpb::{Role, User};
use serde::Serialize;

use crate::commands::root_password::BCRYPT_COST;
use crate::commands::suspension::{SuspendedUser, Suspension, write_records};
use crate::outcome::{Failure, Outcome};
use crate::target;

/// Has the new user as `NAME:PASSWORD`, which `--user` takes.
pub(crate) const LOGIN_FILE: &str = "salvage.login";

#[derive(Serialize)]
pub(crate) struct Lockout {
    pub user: String,
    pub suspended: Vec<SuspendedUser>,
}

/// Turns authentication on, takes all roles from all users, and adds an administrator whose login goes into `dir`.
pub(crate) fn lock_out(batch: &mut Batch<'_>, dir: &Path) -> Outcome<Lockout> {
    let auth = stored_auth(batch.small_scan(SmallTree::Auth)?)?;
    let name = format!("salvage-{:016x}", target::random()?);
    let password = format!("{:016x}{:016x}", target::random()?, target::random()?);
    let hash = bcrypt::hash(&password, BCRYPT_COST)
        .map_err(|error| Failure::Unable(format!("cannot hash the new password: {error}")))?;
    let administrator =
        User { name: name.clone().into(), password: hash.into(), roles: vec![ROOT.into()], options: None };
    let suspension = Suspension { auth: &auth, spared: None };
    suspension.apply(batch, true)?;
    let root_role = Role { name: ROOT.into(), ..Role::default() };
    write_records(batch, [records::user_record(&administrator), records::role_record(&root_role)])?;
    super::write_private(&dir.join(LOGIN_FILE), format!("{name}:{password}\n").as_bytes())?;
    Ok(Lockout { user: name, suspended: suspension.list() })
}

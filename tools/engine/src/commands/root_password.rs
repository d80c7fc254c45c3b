// SPDX-License-Identifier: Apache-2.0
//! `cairnctl recover --reset-root-password`: gives the user root of a new member another password.
//!
//! Owns      the salt of the new hash, and the two records that change.
//! Holds     1. the same state and the same password give the same records, so the members of a cluster can be made
//!              one by one;
//!           2. all other users, all roles, and root's own roles stay. Root gets the role root if a salvage has taken it.
//! Never     stores or prints the password.

use std::path::Path;

use cairn_core::auth::{Auth, ROOT, RecordWrite, records};
use cairn_proto::authpb::{User, UserAddOptions};
use sha2::{Digest as _, Sha256};

use super::suspension::write_records;
use crate::outcome::{Failure, Outcome};
use crate::target::edit_store;

/// The default of `--bcrypt-cost`.
pub(super) const BCRYPT_COST: u32 = 10;
/// bcrypt ignores all further bytes.
const PASSWORD_BYTES_MAX: usize = 72;

pub(crate) struct PasswordReset {
    hash: String,
    writes: [RecordWrite; 2],
}

impl PasswordReset {
    /// Works out the change of `auth`. `state_id` names the state that `auth` belongs to.
    pub(super) fn new(auth: &Auth, state_id: &str, password: &str) -> Outcome<PasswordReset> {
        if !(1..=PASSWORD_BYTES_MAX).contains(&password.len()) {
            return Err(Failure::Unable(format!(
                "the new password must have 1 to {PASSWORD_BYTES_MAX} bytes"
            )));
        }
        let Some(root) = auth.users().find(|user| user.name == ROOT) else {
            let text = "there is no user root, so authentication is off: leave out --reset-root-password";
            return Err(Failure::Unable(text.into()));
        };
        let hash = bcrypt::hash_with_salt(password, BCRYPT_COST, salt(auth, state_id))
            .map_err(|error| Failure::Unable(format!("cannot hash the new password: {error}")))?
            .format_for_version(bcrypt::Version::TwoA);
        let options = Some(UserAddOptions { no_password: false });
        let mut root = User { password: hash.clone().into(), options, ..root.clone() };
        if auth.enabled() && !is_root_administrator(auth) {
            root.roles.push(ROOT.into());
            root.roles.sort();
        }
        // The revision grows as it does for `user passwd`.
        let writes =
            [records::user_record(&root), records::state_record(auth.enabled(), auth.revision() + 1)];
        Ok(PasswordReset { hash, writes })
    }

    pub(super) fn hash(&self) -> &str {
        &self.hash
    }

    /// Changes the new store in the directory `store`.
    pub(super) fn apply(self, store: &Path) -> Outcome<()> {
        edit_store(store, |batch| write_records(batch, self.writes))
    }
}

/// Returns true if the user root has the role root.
pub(crate) fn is_root_administrator(auth: &Auth) -> bool {
    auth.users().any(|user| user.name == ROOT && user.roles.iter().any(|role| role == ROOT))
}

/// Derives a salt from the old hashes. Their own salts are random, so only a reader of the store can predict it.
fn salt(auth: &Auth, state_id: &str) -> [u8; 16] {
    let digest =
        auth.users().fold(Sha256::new_with_prefix(state_id), |sum, user| sum.chain_update(&user.password));
    *digest.finalize().first_chunk().expect("SHA-256 has 32 bytes")
}

#[cfg(test)]
mod tests {
    use cairn_core::state::stored_auth;

    use super::*;

    #[test]
    fn a_root_that_a_salvage_has_left_without_roles_is_an_administrator_again() {
        let root = User { name: ROOT.into(), ..User::default() };
        let before = stored_auth(records::all(true, 5, &[root], &[])).expect("sound records");
        let Ok(reset) = PasswordReset::new(&before, "state", "secret") else { panic!("root exists") };
        let written =
            reset.writes.map(|write| (write.key.into(), write.value.expect("a record has a value")));
        let after = stored_auth(written.into()).expect("sound records");
        assert_eq!([&before, &after].map(is_root_administrator), [false, true]);
    }
}

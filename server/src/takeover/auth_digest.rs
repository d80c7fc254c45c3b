// SPDX-License-Identifier: Apache-2.0
//! Compares the users and roles in two databases of etcd. `HashKV` leaves them out.
//!
//! It never covers a password, because each member of etcd 3.4 salts its own hash.

use cairn_takeover::EtcdFiles;
use prost::Message;

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct AuthDigest {
    /// The Raft log index of the database.
    #[prost(uint64, tag = "1")]
    index: u64,
    /// Each change of a user or a role raises it.
    #[prost(uint64, tag = "2")]
    pub revision: u64,
    #[prost(uint32, tag = "3")]
    hash: u32,
    #[prost(bool, tag = "4")]
    is_enabled: bool,
    /// The database has no later entry. `index` does not show that, because etcd 3.4 does not always save it.
    #[prost(uint64, tag = "5")]
    last_log_index: u64,
}

impl AuthDigest {
    /// Opening the files has read the same tables, and the conversion reports a later error.
    pub(super) fn of(files: &EtcdFiles) -> Option<AuthDigest> {
        let tables = files.database.users().ok()?;
        let mut hasher = crc32fast::Hasher::new();
        for user in tables.users {
            let grants =
                cairn_proto::authpb::User { name: user.name, roles: user.roles, ..Default::default() };
            hasher.update(&grants.encode_length_delimited_to_vec());
        }
        for mut role in tables.roles {
            // etcd does not order the permissions that begin at one key.
            role.key_permission.sort_by_cached_key(Message::encode_to_vec);
            hasher.update(&role.encode_length_delimited_to_vec());
        }
        Some(AuthDigest {
            index: files.position().index,
            last_log_index: files.summary.last_index,
            revision: tables.revision,
            hash: hasher.finalize(),
            is_enabled: tables.enabled,
        })
    }

    /// Within one history, two databases differ only if one of them has had further changes.
    pub(super) fn contradicts(self, other: AuthDigest) -> bool {
        let is_same = (self.hash, self.is_enabled) == (other.hash, other.is_enabled);
        !is_same && !self.may_follow(other) && !other.may_follow(self)
    }

    fn may_follow(self, other: AuthDigest) -> bool {
        // This is the only change that does not raise the revision.
        let was_enabled = self.hash == other.hash && self.is_enabled;
        self.last_log_index > other.index && (self.revision > other.revision || was_enabled)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_difference_passes_only_if_later_entries_can_explain_it() {
        let off = AuthDigest { index: 10, last_log_index: 10, revision: 5, hash: 1, is_enabled: false };
        let on = AuthDigest { is_enabled: true, ..off };
        let changed = AuthDigest { revision: 6, hash: 2, ..on };
        let later = |digest| AuthDigest { index: 11, last_log_index: 11, ..digest };
        for (case, one, other, expected) in [
            ("a later change", on, later(changed), false),
            ("a later change that saved no index", on, AuthDigest { last_log_index: 11, ..changed }, false),
            ("a missed change", changed, later(on), true),
            ("a missed change at the same index", changed, on, true),
            ("enabled later", off, later(on), false),
            ("disabled later", on, later(AuthDigest { revision: 6, ..off }), false),
            ("a missed enabling", on, later(off), true),
        ] {
            assert_eq!([one.contradicts(other), other.contradicts(one)], [expected; 2], "{case}");
        }
    }
}

// SPDX-License-Identifier: Apache-2.0
//! Applies the entries of etcd's log to a store that was loaded from etcd's database.
//!
//! Owns      the choice of the entries that change data, and the forms that only old versions of etcd wrote.
//! Holds     1. the code of a running member applies them;
//!           2. an entry of an unknown kind is an error. It is never skipped.
//! Never     takes over members, versions, tokens or data of the v2 API.

use super::log::Entry;
use crate::{
    Command,
    auth::command::{AuthCommand, encode_base64},
    command::BadCommand,
    replica::{
        Committed,
        log::{EntryKind, LogEntry},
    },
    state::{Carried, Fatal, Outcome},
};
use cairn_engine::Db;
use cairn_proto::{errors, etcdserverpb as pb};
use prost::Message;

/// The most entries in one transaction.
const BATCH_ENTRIES: usize = 64;

/// What a replay did.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Replayed {
    /// How many requests were applied. They have the indexes from 1 on, in term 1.
    pub requests: u64,
    /// etcd's indexes of the requests whose senders lacked a permission.
    pub denied: Vec<u64>,
}

/// Both forms of a request of the v2 API have field 2, and no request of the v3 API has it.
#[derive(Clone, PartialEq, Message)]
struct Version2 {
    #[prost(bytes = "bytes", optional, tag = "2")]
    request: Option<bytes::Bytes>,
}

/// Applies `entries` to a newly loaded store. `hash` hashes a password, because etcd 3.4 logs them in the clear. Calls
/// `after` after each transaction.
///
/// # Errors
/// If an entry cannot be read, or the store fails.
pub fn replay(
    db: &Db,
    entries: &[Entry],
    hash: &dyn Fn(&str) -> Option<String>,
    after: &dyn Fn(&Db) -> cairn_engine::Result<()>,
) -> Result<Replayed, Fatal> {
    let mut state = crate::replay::replay(db, Vec::new(), |_| Ok(()))?;
    let mut replayed = Replayed::default();
    for entries in entries.chunks(BATCH_ENTRIES) {
        let mut batch = Vec::new();
        for entry in entries {
            let request = request(entry, hash).map_err(|why| Fatal::Entry { index: entry.index, why })?;
            let Some(carried) = request else { continue };
            replayed.requests += 1;
            let entry = LogEntry {
                index: replayed.requests,
                term: 1,
                kind: EntryKind::Normal,
                data: entry.data.clone(),
            };
            batch.push(Committed { entry, carried: Some(carried) });
        }
        let mut outcome = Outcome::default();
        state.apply(0, batch, &mut outcome, |_, _| {})?;
        for (index, answer) in outcome.answers {
            if matches!(
                answer,
                Err(errors::PERMISSION_DENIED | errors::AUTH_OLD_REVISION | errors::USER_EMPTY)
            ) {
                replayed.denied.push(index);
            }
        }
        after(db)?;
    }
    Ok(replayed)
}

/// Decodes an entry. Returns `None` if it changes no data.
fn request(entry: &Entry, hash: &dyn Fn(&str) -> Option<String>) -> Result<Option<Carried<u64>>, String> {
    let is_version_2 = Version2::decode(entry.data.clone()).is_ok_and(|old| old.request.is_some());
    if entry.kind != 0 || entry.data.is_empty() || is_version_2 {
        return Ok(None);
    }
    let (mut command, by) = match Command::decode_by(entry.data.clone()) {
        Err(BadCommand::Unknown) if only_reads(entry) => return Ok(None),
        decoded => decoded.map_err(|why| why.to_string())?,
    };
    match &mut command {
        Command::Put(_)
        | Command::DeleteRange(_)
        | Command::Txn(_)
        | Command::Compact(_)
        | Command::LeaseGrant(_)
        | Command::LeaseRevoke(_)
        | Command::LeaseCheckpoint(_)
        | Command::Alarm(_) => {}
        Command::Auth(command) => match &mut **command {
            AuthCommand::Authenticate(_) => return Ok(None),
            AuthCommand::UserAdd(pb::AuthUserAddRequest { password, hashed_password, .. })
            | AuthCommand::UserChangePassword(pb::AuthUserChangePasswordRequest {
                password,
                hashed_password,
                ..
            }) if hashed_password.is_empty() && !password.is_empty() => {
                *hashed_password =
                    encode_base64(hash(password).ok_or("its password cannot be hashed")?.as_bytes());
            }
            _ => {}
        },
        Command::ClusterVersion(_) | Command::MemberAttributes(_) | Command::Downgrade(_) => return Ok(None),
        _ => return Err("a request that etcd does not write".into()),
    }
    Ok(Some(Carried { command: Some(command), by, answer: entry.index }))
}

/// etcd sends some reads through its log (AU-21).
fn only_reads(entry: &Entry) -> bool {
    pb::InternalRaftRequest::decode(entry.data.clone()).is_ok_and(|r| {
        r.range.is_some()
            || r.auth_status.is_some()
            || r.auth_user_get.is_some()
            || r.auth_user_list.is_some()
            || r.auth_role_get.is_some()
            || r.auth_role_list.is_some()
    })
}

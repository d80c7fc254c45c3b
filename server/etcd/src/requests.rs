// SPDX-License-Identifier: Apache-2.0
//! Applies the entries of etcd's WAL to a store that was loaded from etcd's database.
//!
//! Owns      the choice of the entries that change data, and the forms that only old versions of etcd wrote.
//! Holds     1. the code of a running member applies them;
//!           2. an entry of an unknown kind is an error. It is never skipped;
//!           3. a request is refused only if the etcd that wrote the WAL refused it too. If that is uncertain, the
//!              replay fails.
//! Never     takes over members, versions, tokens or data of the v2 API.

use super::{
    lagging::{Doubt, LaggingIndex, ReplayEffects, TableUse, UNRECORDED_USERS, has_same_users},
    log::EtcdEntry,
    release::{ApplyRule, Release},
};
use cairn_core::{
    Command, RpcError, Term, Version,
    auth::{
        Identity,
        command::{AuthCommand, encode_base64},
        needs::AccessChecker,
        rights,
    },
    command::BadCommand,
    replica::{
        CommittedEntry,
        log::{EntryKind, LogEntry},
    },
    state::{BatchOutcome, FatalError, ProposalContext, State},
    validate::txn_cost,
};
use cairn_engine::Db;
use cairn_mvcc::OpError;
use cairn_proto::{authpb::Role, errors, etcdserverpb as pb};
use pb::{AlarmType, request_op::Request};
use prost::Message;

/// The term of all replayed entries.
const TERM: u64 = 1;

/// What a replay did.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ReplaySummary {
    /// How many requests were applied. They have the indexes from 1 on, in term 1.
    pub requests: u64,
    /// etcd's indexes of the requests whose senders lacked a permission.
    pub denied: Vec<u64>,
}

/// Why a replay failed.
#[derive(Debug, thiserror::Error)]
pub enum ReplayError {
    #[error(transparent)]
    State(#[from] FatalError),
    #[error(
        "some releases of etcd accept the request at index {index} of the log and others refuse it, and the files do \
         not name the release"
    )]
    ReleaseNeeded { index: u64 },
    #[error("etcd {release} cannot have been a member of this cluster, which has version {}", cluster.short())]
    WrongRelease { release: Release, cluster: Version },
    #[error("the files do not show whether etcd accepted the request at index {index} of the log: {why}")]
    Undecidable { index: u64, why: &'static str },
}

/// Both forms of a request of the v2 API have field 2, and no request of the v3 API has it.
#[derive(Clone, PartialEq, Message)]
struct Version2 {
    #[prost(bytes = "bytes", optional, tag = "2")]
    request: Option<bytes::Bytes>,
}

/// Applies `entries` to a newly loaded store, as a [`LogReplayer`] that does not know the release. Calls `after` after
/// each transaction.
///
/// # Errors
/// If an entry cannot be read, its outcome depends on the release, or the store fails.
pub fn replay(
    db: &Db,
    entries: &[EtcdEntry],
    hash: &dyn Fn(&str) -> Option<String>,
    after: &dyn Fn(&Db) -> cairn_engine::Result<()>,
) -> Result<ReplaySummary, FatalError> {
    let fatal = |index, error| match error {
        ReplayError::State(fatal) => fatal,
        other => FatalError::Entry { index, why: other.to_string() },
    };
    let mut replay = LogReplayer::new(db, None).map_err(|error| fatal(0, error))?;
    for entry in entries {
        replay.apply(entry, hash).map_err(|error| fatal(entry.index, error))?;
        after(db)?;
    }
    Ok(replay.finish())
}

/// Applies the entries of etcd's WAL by the rules of the release that wrote them.
pub struct LogReplayer {
    state: State,
    /// The release that the operator named, or else the one with the fewest checks that the database allows.
    release: Release,
    is_release_known: bool,
    /// Whether NOSPACE and CORRUPT have been on together.
    had_both_alarms: bool,
    /// Whether the WAL has had a change of users or roles.
    had_auth_change: bool,
    lagging_index: Option<LaggingIndex>,
    replayed: ReplaySummary,
    accepted_by_release: u64,
}

/// How to apply a request that only the release accepts.
enum LegacyApply {
    Txn,
    Role(Role),
}

/// Why a transaction did not pass its checks.
enum CheckError {
    Refused,
    Store(OpError),
}

impl From<RpcError> for CheckError {
    fn from(_: RpcError) -> CheckError {
        CheckError::Refused
    }
}

impl LogReplayer {
    /// Begins on a newly loaded store. `release` is the etcd that wrote the WAL, if the operator has named it.
    ///
    /// # Errors
    /// If the store cannot be read, or the release does not fit the version of the cluster.
    pub fn new(db: &Db, release: Option<Release>) -> Result<LogReplayer, ReplayError> {
        let state = cairn_core::replay::replay(db, Vec::new(), |_| Ok(()))?;
        let cluster = state.cluster().version;
        if let Some((release, cluster)) = release.zip(cluster)
            && !release.can_join(cluster)
        {
            return Err(ReplayError::WrongRelease { release, cluster });
        }
        // A database without a version is from before the first request.
        let oldest_writer = release.or(cluster.map(|cluster| Release::first_of(Some(cluster))));
        Ok(LogReplayer {
            state,
            lagging_index: oldest_writer.and_then(LaggingIndex::of),
            release: release.unwrap_or(Release::first_of(cluster)),
            is_release_known: release.is_some(),
            had_both_alarms: false,
            had_auth_change: false,
            replayed: ReplaySummary::default(),
            accepted_by_release: 0,
        })
    }

    /// Applies the next entry as one transaction. `hash` hashes a password, because etcd 3.4 writes them to its WAL in
    /// plain text.
    ///
    /// # Errors
    /// If the entry cannot be read, its outcome is uncertain, or the store fails. The store is then unusable.
    pub fn apply(
        &mut self,
        entry: &EtcdEntry,
        hash: &dyn Fn(&str) -> Option<String>,
    ) -> Result<(), ReplayError> {
        let index = entry.index;
        let request =
            request(entry, hash).map_err(|error| FatalError::Entry { index, why: error.to_string() })?;
        let Some((command, by)) = request else { return Ok(()) };
        let alarms = &self.state.cluster().alarms;
        self.had_both_alarms |= alarms.has(AlarmType::Nospace) && alarms.has(AlarmType::Corrupt);
        self.had_auth_change |= matches!(command, Command::Auth(_));
        let exception = self.exception(&command, by.as_ref())?;
        if exception.is_some() && !self.is_release_known {
            return Err(ReplayError::ReleaseNeeded { index });
        }
        self.accepted_by_release += u64::from(exception.is_some());
        self.replayed.requests += 1;
        let used = self.lagging_index.is_some().then(|| TableUse::of(&command));
        let auth_before = matches!(used, Some(TableUse::Auth)).then(|| self.state.auth().clone());
        let revision_before = self.revision()?;
        let kind = EntryKind::Normal;
        let data = entry.data.clone();
        let committed = CommittedEntry {
            entry: LogEntry { index: self.replayed.requests, term: TERM, kind, data },
            carried: Some(ProposalContext { command: Some(command), by, answer: () }),
        };
        let mut outcome = BatchOutcome::default();
        match exception {
            None => self.state.apply(0, vec![committed], &mut outcome, |_, _| {})?,
            Some(LegacyApply::Txn) => self.state.apply_txn_unchecked(committed, &mut outcome)?,
            Some(LegacyApply::Role(role)) => self.state.put_role_unchecked(&role, Term(TERM))?,
        }
        if let Some(used) = used {
            let effects = ReplayEffects {
                keys: self.revision()? > revision_before,
                alarms: !outcome.alarms.is_empty(),
                users: auth_before.is_some_and(|before| !has_same_users(&before, self.state.auth())),
            };
            self.confirm_effects(index, used, effects)?;
        }
        match outcome.answers.pop() {
            Some(((), Err(error))) => self.confirm_rejection(index, error),
            _ => Ok(()),
        }
    }

    fn revision(&self) -> Result<i64, FatalError> {
        Ok(self.state.reader().revision()?)
    }

    /// Checks that the requests so far have had the same effects in etcd.
    fn confirm_effects(
        &mut self,
        index: u64,
        used: TableUse,
        effects: ReplayEffects,
    ) -> Result<(), ReplayError> {
        let Some(lagging_index) = &mut self.lagging_index else { return Ok(()) };
        lagging_index.check(index, used, effects).map_err(|Doubt { index, why, depends_on_patch }| {
            if depends_on_patch && !self.is_release_known {
                ReplayError::ReleaseNeeded { index }
            } else {
                ReplayError::Undecidable { index, why }
            }
        })
    }

    /// Returns how many requests passed the checks of the release, and would not pass Cairn's.
    pub fn accepted_by_release(&self) -> u64 {
        self.accepted_by_release
    }

    pub fn finish(self) -> ReplaySummary {
        self.replayed
    }

    /// Returns how to apply a request, if the release accepts it and Cairn does not.
    fn exception(&self, command: &Command, by: Option<&Identity>) -> Result<Option<LegacyApply>, FatalError> {
        Ok(match command {
            Command::Txn(txn) => {
                let differs =
                    !self.admits(Release::STRICTEST, txn, by)? && self.admits(self.release, txn, by)?;
                differs.then_some(LegacyApply::Txn)
            }
            Command::Auth(command) => match &**command {
                AuthCommand::RoleGrantPermission(grant) if !self.release.has(ApplyRule::GrantableRanges) => {
                    self.role_with_empty_range(grant, by).map(LegacyApply::Role)
                }
                _ => None,
            },
            _ => None,
        })
    }

    /// Returns whether a transaction passes the checks of alarms and permissions that a release makes.
    fn admits(
        &self,
        release: Release,
        txn: &pb::TxnRequest,
        by: Option<&Identity>,
    ) -> Result<bool, FatalError> {
        let is_put = |op: &pb::RequestOp| matches!(op.request, Some(Request::RequestPut(_)));
        let grows = if release.has(ApplyRule::InnerPutsNeedSpace) {
            txn_cost(txn) > 0
        } else {
            txn.success.iter().chain(&txn.failure).any(is_put)
        };
        if self.state.cluster().alarms.admit(grows).is_err() {
            return Ok(false);
        }
        let grants = self.state.auth().grants(by);
        let reader = self.state.reader();
        let mut next_key =
            |lease, from: &[u8]| reader.next_key_of_lease(lease, from).map_err(CheckError::Store);
        match AccessChecker::new(&grants, &mut next_key).txn(&checked_part(release, txn)) {
            Ok(()) => Ok(true),
            Err(CheckError::Refused) => Ok(false),
            Err(CheckError::Store(error)) => Err(error.into()),
        }
    }

    /// Returns the role after a grant, if only the range of the grant is against Cairn's rules.
    fn role_with_empty_range(
        &self,
        grant: &pb::AuthRoleGrantPermissionRequest,
        by: Option<&Identity>,
    ) -> Option<Role> {
        let granted = grant.perm.as_ref().filter(|perm| !rights::is_grantable(&perm.key, &perm.range_end))?;
        self.state.auth().check_root(by).ok()?;
        let mut role = self.state.auth().roles().find(|role| role.name == grant.name.as_bytes())?.clone();
        role.key_permission.retain(|held| held.key != granted.key || held.range_end != granted.range_end);
        role.key_permission.push(granted.clone());
        role.key_permission.sort_by(|a, b| a.key.cmp(&b.key));
        Some(role)
    }

    /// Checks that etcd has refused the request too, and records a lack of permission.
    fn confirm_rejection(&mut self, index: u64, error: RpcError) -> Result<(), ReplayError> {
        let is_denied =
            matches!(error, errors::PERMISSION_DENIED | errors::AUTH_OLD_REVISION | errors::USER_EMPTY);
        let is_denied_during_alarm = is_denied && !self.state.cluster().alarms.is_empty();
        let is_one_of_two_alarms =
            self.had_both_alarms && matches!(error, errors::NO_SPACE | errors::CORRUPT);
        let replaced_check = is_denied_during_alarm || is_one_of_two_alarms;
        let why = if replaced_check && !self.release.has(ApplyRule::AlarmsKeepChecks) {
            "during an alarm, etcd 3.4 and 3.5 skip its checks unless they have restarted"
        } else if error == errors::AUTH_OLD_REVISION
            && self.had_auth_change
            && !self.release.has(ApplyRule::AuthAdvancesIndex)
        {
            if !self.is_release_known {
                return Err(ReplayError::ReleaseNeeded { index });
            }
            UNRECORDED_USERS
        } else {
            if is_denied {
                self.replayed.denied.push(index);
            }
            return Ok(());
        };
        Err(ReplayError::Undecidable { index, why })
    }
}

/// Returns the part of a transaction whose permissions a release checks.
fn checked_part(release: Release, txn: &pb::TxnRequest) -> pb::TxnRequest {
    let checked = |op: &pb::RequestOp| {
        let request = match &op.request {
            Some(Request::RequestTxn(inner)) => release
                .has(ApplyRule::InnerPermissions)
                .then(|| Request::RequestTxn(checked_part(release, inner))),
            Some(Request::RequestPut(put)) if !release.has(ApplyRule::PutOptionPermissions) => {
                Some(Request::RequestPut(pb::PutRequest { key: put.key.clone(), ..Default::default() }))
            }
            other => other.clone(),
        };
        pb::RequestOp { request }
    };
    pb::TxnRequest {
        compare: txn.compare.clone(),
        success: txn.success.iter().map(checked).collect(),
        failure: txn.failure.iter().map(checked).collect(),
    }
}

/// Why an entry has no request that can be replayed.
#[derive(Debug, thiserror::Error)]
pub(super) enum RequestError {
    #[error(transparent)]
    Decode(#[from] BadCommand),
    #[error("its password cannot be hashed")]
    Password,
    #[error("a request that etcd does not write")]
    NotOfEtcd,
}

/// Decodes the request of an entry, and its sender. Returns `None` if it changes no data.
pub(super) fn request(
    entry: &EtcdEntry,
    hash: &dyn Fn(&str) -> Option<String>,
) -> Result<Option<(Command, Option<Identity>)>, RequestError> {
    let is_version_2 = Version2::decode(entry.data.clone()).is_ok_and(|old| old.request.is_some());
    if entry.kind != 0 || entry.data.is_empty() || is_version_2 {
        return Ok(None);
    }
    let (mut command, by) = match Command::decode_by(entry.data.clone()) {
        Err(BadCommand::Unknown) if only_reads(entry) => return Ok(None),
        decoded => decoded?,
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
                *hashed_password = encode_base64(hash(password).ok_or(RequestError::Password)?.as_bytes());
            }
            _ => {}
        },
        Command::ClusterVersion(_) | Command::MemberAttributes(_) | Command::Downgrade(_) => return Ok(None),
        _ => return Err(RequestError::NotOfEtcd),
    }
    Ok(Some((command, by)))
}

/// etcd sends some reads through its Raft log (AU-21).
fn only_reads(entry: &EtcdEntry) -> bool {
    pb::InternalRaftRequest::decode(entry.data.clone()).is_ok_and(|r| {
        r.range.is_some()
            || r.auth_status.is_some()
            || r.auth_user_get.is_some()
            || r.auth_user_list.is_some()
            || r.auth_role_get.is_some()
            || r.auth_role_list.is_some()
    })
}

// SPDX-License-Identifier: Apache-2.0
//! `engine wal dump --requests`: the entries of a WAL as the requests that they are.
//!
//! Owns      the rows of a request, and the filters by kind and key.
//! Holds     a transaction has a row for each of its compares and operations, in both branches.
//! Never     prints a password or its hash, or says whether a request succeeded: the WAL does not have that.

use std::collections::BTreeSet;

use bytes::Bytes;
use cairn_core::auth::command::AuthCommand;
use cairn_core::command::{Command, CommandKind};
use cairn_core::replica::conf::ConfChange;
use cairn_engine::wal::Entry;
use cairn_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, TxnRequest, request_op::Request};
use serde::ser::{Serialize, SerializeMap as _, Serializer};

use super::founding::REQUEST;
use crate::{
    bytes::{escaped, put},
    outcome::{Failure, Outcome},
    output::{Column, left, right},
};
use cairn_common::text::counted;

pub(super) const COLUMNS: &[Column] =
    &[right("INDEX"), right("TERM"), left("USER"), left("REQUEST"), left("DETAILS")];

const COMPARE: &str = "Compare";
const RANGE: &str = "Range";
const MEMBER_CHANGE: &str = "MemberChange";
/// The first entry of a term, or one that only Cairn has, such as a setting.
const INTERNAL: &str = "Internal";

/// Refuses a name that is no kind of request.
pub(crate) fn check_kinds(names: &[String]) -> Outcome<()> {
    let known = CommandKind::ALL.into_iter().filter(|kind| *kind != CommandKind::Unknown);
    let kinds = Vec::from_iter(known.map(CommandKind::name).chain([MEMBER_CHANGE, INTERNAL]));
    match names.iter().find(|name| !kinds.iter().any(|kind| kind.eq_ignore_ascii_case(name))) {
        Some(name) => Err(Failure::Usage(format!(
            "there is no kind of request {name:?}; there are {}",
            kinds.join(", ")
        ))),
        None => Ok(()),
    }
}

/// One request, or one part of a transaction.
#[derive(Clone, Default)]
pub(crate) struct RequestRow {
    index: u64,
    term: u64,
    user: String,
    request: &'static str,
    /// In a transaction, the path to this part: `if`, `then`, `else then` and so on.
    branch: String,
    key: Bytes,
    range_end: Bytes,
    value: Option<Bytes>,
    /// The lease of a put, or 0.
    lease: i64,
    details: String,
}

/// Returns the rows of an entry. They have the values of puts only `with_values`.
pub(crate) fn rows_of(entry: &Entry, with_values: bool) -> Vec<RequestRow> {
    let mut row =
        RequestRow { index: entry.index, term: entry.term, request: INTERNAL, ..RequestRow::default() };
    if entry.kind != REQUEST {
        let change =
            ConfChange::decode(&entry.data).map(|change| format!("{:?} {:x}", change.kind, change.member_id));
        return vec![RequestRow { request: MEMBER_CHANGE, details: change.unwrap_or_default(), ..row }];
    }
    let Ok((command, by)) = Command::decode_by(entry.data.clone()) else { return vec![row] };
    row.user = by.map(|by| by.user.to_string()).unwrap_or_default();
    let mut rows = match command {
        Command::Put(request) => vec![row.with_put(request)],
        Command::DeleteRange(request) => vec![row.with_delete(request)],
        Command::Txn(request) => row.rows_of_txn(request),
        other if other.kind() == CommandKind::Unknown => vec![row],
        other => vec![RequestRow { request: other.kind().name(), details: details_of(&other), ..row }],
    };
    if !with_values {
        rows.iter_mut().for_each(|row| row.value = None);
    }
    rows
}

/// Returns the leases that the puts of `entries` name, and that none of the entries has granted before.
pub(crate) fn earlier_leases(entries: &[Entry]) -> BTreeSet<i64> {
    let mut granted = BTreeSet::from([0]);
    let mut earlier = BTreeSet::new();
    for entry in entries.iter().filter(|entry| entry.kind == REQUEST) {
        if let Ok((Command::LeaseGrant(request), _)) = Command::decode_by(entry.data.clone()) {
            granted.insert(request.id);
        }
        earlier.extend(rows_of(entry, false).iter().map(|row| row.lease).filter(|id| !granted.contains(id)));
    }
    earlier
}

fn details_of(command: &Command) -> String {
    match command {
        Command::Compact(request) => format!("revision {}", request.revision),
        Command::Skip { by } => format!("skips {by} revisions"),
        Command::LeaseGrant(request) => format!("lease {:x}, TTL {} s", request.id, request.ttl),
        Command::LeaseRevoke(request) => format!("lease {:x}", request.id),
        Command::LeaseEnd { id, .. } => format!("lease {id:x} has expired"),
        Command::Alarm(request) => {
            format!("{} {}", request.action().as_str_name(), request.alarm().as_str_name())
        }
        Command::Auth(command) => match &**command {
            AuthCommand::UserAdd(request) => format!("user {}", request.name),
            AuthCommand::UserDelete(request) => format!("user {}", request.name),
            AuthCommand::UserChangePassword(request) => format!("user {}", request.name),
            AuthCommand::UserGrantRole(request) => format!("user {}, role {}", request.user, request.role),
            AuthCommand::UserRevokeRole(request) => format!("user {}, role {}", request.name, request.role),
            AuthCommand::RoleAdd(request) => format!("role {}", request.name),
            AuthCommand::RoleDelete(request) => format!("role {}", request.role),
            AuthCommand::RoleGrantPermission(request) => format!("role {}", request.name),
            AuthCommand::RoleRevokePermission(request) => format!("role {}", request.role),
            _ => String::new(),
        },
        _ => String::new(),
    }
}

impl RequestRow {
    fn with_put(self, request: PutRequest) -> RequestRow {
        let mut details = if request.ignore_value {
            "its old value".into()
        } else {
            counted(request.value.len() as u64, "byte")
        };
        if request.lease != 0 {
            details += &format!(", lease {:x}", request.lease);
        }
        RequestRow {
            request: CommandKind::Put.name(),
            key: request.key,
            value: Some(request.value),
            lease: request.lease,
            details,
            ..self
        }
    }

    fn with_delete(self, DeleteRangeRequest { key, range_end, .. }: DeleteRangeRequest) -> RequestRow {
        RequestRow { request: CommandKind::DeleteRange.name(), key, range_end, ..self }
    }

    fn in_branch(&self, name: &str) -> RequestRow {
        RequestRow { branch: format!("{} {name}", self.branch).trim_start().to_owned(), ..self.clone() }
    }

    fn rows_of_txn(self, txn: TxnRequest) -> Vec<RequestRow> {
        let mut rows = Vec::new();
        for compare in txn.compare {
            let details = format!("{} {}", compare.target().as_str_name(), compare.result().as_str_name());
            let row = self.in_branch("if");
            rows.push(RequestRow {
                request: COMPARE,
                key: compare.key,
                range_end: compare.range_end,
                details,
                ..row
            });
        }
        for (branch, operations) in [("then", txn.success), ("else", txn.failure)] {
            for request in operations.into_iter().filter_map(|operation| operation.request) {
                let row = self.in_branch(branch);
                match request {
                    Request::RequestPut(request) => rows.push(row.with_put(request)),
                    Request::RequestDeleteRange(request) => rows.push(row.with_delete(request)),
                    Request::RequestTxn(nested) => rows.extend(row.rows_of_txn(nested)),
                    Request::RequestRange(range) => {
                        rows.push(RequestRow {
                            request: RANGE,
                            key: range.key,
                            range_end: range.range_end,
                            ..row
                        });
                    }
                }
            }
        }
        rows
    }

    /// Returns false for a row that only reads, and for an entry without a request.
    pub(super) fn is_change(&self) -> bool {
        ![COMPARE, RANGE, INTERNAL].contains(&self.request)
    }

    /// Returns true if the row is of one of `kinds`, or these are empty.
    pub(super) fn is_of(&self, kinds: &[String]) -> bool {
        let is_named = |name: &str| kinds.iter().any(|kind| kind.eq_ignore_ascii_case(name));
        kinds.is_empty()
            || is_named(self.request)
            || (!self.branch.is_empty() && is_named(CommandKind::Txn.name()))
    }

    /// Returns true if the row names a key with this prefix, or a range that has such keys.
    pub(super) fn touches(&self, prefix: &[u8]) -> bool {
        let ends_after = self.range_end[..] == [0] || self.range_end[..] > *prefix;
        self.key.starts_with(prefix) || (self.key[..] < *prefix && ends_after)
    }

    pub(super) fn cells(&self) -> Vec<String> {
        let request = if self.branch.is_empty() {
            self.request.into()
        } else {
            format!("Txn {} {}", self.branch, self.request)
        };
        let keys = [&self.key, &self.range_end].into_iter().filter(|key| !key.is_empty());
        let keys = Vec::from_iter(keys.map(|key| escaped(key))).join(" to ");
        let mut details = vec![keys, escaped(self.details.as_bytes())];
        details.extend(self.value.as_deref().map(escaped));
        details.retain(|part| !part.is_empty());
        vec![
            self.index.to_string(),
            self.term.to_string(),
            escaped(self.user.as_bytes()),
            request,
            details.join(": "),
        ]
    }
}

impl Serialize for RequestRow {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("index", &self.index)?;
        map.serialize_entry("term", &self.term)?;
        map.serialize_entry("request", self.request)?;
        let fields = [
            ("user", self.user.as_bytes()),
            ("branch", self.branch.as_bytes()),
            ("key", &self.key),
            ("range_end", &self.range_end),
            ("details", self.details.as_bytes()),
        ];
        for (name, bytes) in fields.into_iter().filter(|(_, bytes)| !bytes.is_empty()) {
            put(&mut map, name, bytes)?;
        }
        if let Some(value) = &self.value {
            put(&mut map, "value", value)?;
        }
        map.end()
    }
}

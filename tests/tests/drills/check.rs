// SPDX-License-Identifier: Apache-2.0
//! The checker: compares what a member serves with the record.
//!
//! Owns      the comparison of keys, revisions, history, leases, users, roles and passwords.
//! Holds     the member has a state that the record passed through, and no older one than required.
//! Never     trusts a hash, or any other statement of a server about its own data.

use std::collections::BTreeMap;
use std::time::Instant;

use bytes::Bytes;
use cairn_proto::errors;
use cairn_proto::etcdserverpb::{self as pb, watch_request::RequestUnion};
use cairn_proto::mvccpb::KeyValue;
use cairn_tests::cluster::RETRY;
use cairn_tests::server::Server;
use tokio_stream::StreamExt as _;
use tonic::Status;

use crate::drills::record::{Catalog, Record, State, pair_of};
use crate::drills::session::{OUTAGE_TIMEOUT, STEP_TIMEOUT, Session, rpc};

const PAGE_KEYS: i64 = 500;

#[derive(Debug)]
enum CheckError {
    /// The member does not answer now.
    Rpc(Status),
    Difference(String),
}

impl From<Status> for CheckError {
    fn from(status: Status) -> CheckError {
        CheckError::Rpc(status)
    }
}

/// What a member must have.
#[derive(Clone, Copy)]
pub(crate) struct Expectation<'a> {
    pub record: &'a Record,
    /// The member must have this many operations of the record, and may have later ones.
    pub required: usize,
    /// The amount by which a restore has raised the revision. It has compacted the history then.
    pub bump: i64,
    /// Root's password, if a tool has replaced the one in the record.
    pub new_root_password: Option<&'a str>,
}

/// Returns the state of the record that the member has, with its number of operations, or else the first difference.
pub(crate) async fn check(member: &Server, expectation: Expectation<'_>) -> Result<(usize, State), String> {
    let start = Instant::now();
    let mut session = Session::new([member]);
    let recorded = expectation.record.state.passwords.get("root").map(String::as_str);
    session.root_password = expectation.new_root_password.or(recorded).unwrap_or("none").to_owned();
    loop {
        let result = tokio::time::timeout(STEP_TIMEOUT, compare(&mut session, expectation)).await;
        match result.map_err(|_| "the member does not answer")? {
            Ok(found) => return Ok(found),
            Err(CheckError::Difference(text)) => return Err(text),
            Err(CheckError::Rpc(status)) => {
                let is_final =
                    [errors::COMPACTED, errors::AUTH_FAILED].iter().any(|e| e.text == status.message());
                if is_final || start.elapsed() > OUTAGE_TIMEOUT {
                    return Err(format!("the member refuses a read: {status}"));
                }
            }
        }
        session.rotate();
        tokio::time::sleep(RETRY).await;
    }
}

async fn compare(session: &mut Session, expectation: Expectation<'_>) -> Result<(usize, State), CheckError> {
    let Expectation { record, required, bump, .. } = expectation;
    let auth_enabled = session.log_in().await?;
    let read = pb::RangeRequest { key: "k".into(), ..Default::default() };
    let revision = rpc!(session, kv.range, read)?.header.expect("a header").revision;
    let catalog = Catalog { auth_enabled, ..read_catalog(session).await? };
    let mut difference =
        format!("it is at revision {}, and {} was acknowledged", revision - bump, record.state.revision);
    // Leases, users and compactions make no revision, so several states can have this one.
    for (count, state) in record.states_at(revision - bump, required).into_iter().rev() {
        if state.catalog != catalog {
            difference = format!("it has {catalog:?}, and the record has {:?}", state.catalog);
        } else if let Some(user) = user_with_another_password(session, &state).await? {
            difference = format!("{user} has another password");
        } else {
            compare_pairs(session, revision, &state.pairs).await?;
            if bump == 0 {
                compare_history(session, &state).await?;
            }
            return Ok((count, state));
        }
    }
    Err(CheckError::Difference(difference))
}

async fn read_catalog(session: &Session) -> Result<Catalog, Status> {
    let mut catalog = Catalog::default();
    for pb::LeaseStatus { id } in rpc!(session, lease.lease_leases, pb::LeaseLeasesRequest {})?.leases {
        let lease = rpc!(session, lease.lease_time_to_live, pb::LeaseTimeToLiveRequest { id, keys: true })?;
        catalog.leases.insert(id, (lease.granted_ttl, lease.keys.into_iter().collect()));
    }
    for role in rpc!(session, auth.role_list, pb::AuthRoleListRequest {})?.roles {
        let permissions = rpc!(session, auth.role_get, pb::AuthRoleGetRequest { role: role.clone() })?.perm;
        let prefixes =
            permissions.iter().map(|permission| String::from_utf8_lossy(&permission.key).into_owned());
        catalog.roles.insert(role, prefixes.collect());
    }
    for name in rpc!(session, auth.user_list, pb::AuthUserListRequest {})?.users {
        let roles = rpc!(session, auth.user_get, pb::AuthUserGetRequest { name: name.clone() })?.roles;
        catalog.users.insert(name, roles.into_iter().collect());
    }
    Ok(catalog)
}

/// Root has logged in already. No server tells anything about passwords while authentication is off.
async fn user_with_another_password(session: &Session, state: &State) -> Result<Option<String>, Status> {
    for (name, password) in
        state.passwords.iter().filter(|(name, _)| state.catalog.auth_enabled && *name != "root")
    {
        match session.authenticate(name, password).await {
            Err(status) if status.message() == errors::AUTH_FAILED.text => return Ok(Some(name.clone())),
            result => drop(result?),
        }
    }
    Ok(None)
}

async fn compare_pairs(
    session: &Session,
    revision: i64,
    pairs: &BTreeMap<Bytes, KeyValue>,
) -> Result<(), CheckError> {
    let mut expected = pairs.values();
    let mut key = Bytes::from_static(&[0]);
    loop {
        let request = pb::RangeRequest {
            key,
            range_end: vec![0].into(),
            revision,
            limit: PAGE_KEYS,
            ..Default::default()
        };
        let page = rpc!(session, kv.range, request)?;
        for pair in &page.kvs {
            same_pair(revision, Some(pair), expected.next())?;
        }
        match page.kvs.last() {
            Some(last) if page.more => key = [&last.key[..], &[0]].concat().into(),
            _ => return same_pair(revision, None, expected.next()),
        }
    }
}

/// Compares the pairs at the compact revision, and every event after it.
async fn compare_history(session: &Session, state: &State) -> Result<(), CheckError> {
    let oldest = state.compact_revision.max(1);
    compare_pairs(session, oldest, &state.oldest_pairs).await?;
    let create = pb::WatchCreateRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        start_revision: oldest + 1,
        ..Default::default()
    };
    let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut responses =
        rpc!(session, watch.watch, tokio_stream::once(create).chain(tokio_stream::pending()))?;
    let mut expected = state.events.iter().peekable();
    while expected.peek().is_some() {
        let response = responses.message().await?.ok_or_else(|| Status::unavailable("the watch ended"))?;
        if response.compact_revision != 0 {
            let text = format!("its history begins at {}, and not at {oldest}", response.compact_revision);
            return Err(CheckError::Difference(text));
        } else if response.canceled {
            return Err(Status::unavailable(response.cancel_reason).into());
        }
        for event in &response.events {
            same_pair(pair_of(event).mod_revision, Some(pair_of(event)), expected.next().map(pair_of))?;
        }
    }
    Ok(())
}

fn same_pair(revision: i64, found: Option<&KeyValue>, expected: Option<&KeyValue>) -> Result<(), CheckError> {
    if found == expected {
        return Ok(());
    }
    let [found, expected] = [found, expected].map(|pair| {
        pair.map(|pair| {
            (
                KeyValue { value: pair.value.slice(..pair.value.len().min(8)), ..pair.clone() },
                pair.value.len(),
            )
        })
    });
    Err(CheckError::Difference(format!(
        "at revision {revision} it has {found:?}, and the record has {expected:?}"
    )))
}

// SPDX-License-Identifier: Apache-2.0
//! Applies requests from etcd's WAL that an early release of etcd accepted, and that Cairn's checks would refuse.
//!
//! Owns      the only ways around those checks.
//! Holds     each request takes one index, like any other entry.
//! Never     runs in a member: only the conversion of etcd's files calls it.

use super::{BatchOutcome, FatalError, ProposalContext, State, stored_auth};
use crate::ids::{EntryId, LogIndex, Term};
use crate::{
    auth::{Auth, records},
    replica::CommittedEntry,
};
use cairn_mvcc::SmallTree;
use cairn_proto::authpb::Role;
use std::mem;

impl State {
    pub fn auth(&self) -> &Auth {
        &self.auth
    }

    /// Applies a transaction as if authentication and all alarms were off.
    pub fn apply_txn_unchecked<A>(
        &mut self,
        txn: CommittedEntry<ProposalContext<A>>,
        outcome: &mut BatchOutcome<A>,
    ) -> Result<(), FatalError> {
        let auth = mem::take(&mut self.auth);
        let alarms = mem::take(&mut self.cluster.alarms);
        let applied = self.apply(0, vec![txn], outcome, |_, _| {});
        self.auth = auth;
        self.cluster.alarms = alarms;
        applied
    }

    /// Replaces a role as the next entry, whatever the ranges of its permissions are.
    pub fn put_role_unchecked(&mut self, role: &Role, term: Term) -> Result<(), FatalError> {
        let mut batch = self.store.batch()?;
        let switch = records::state_record(self.auth.enabled(), self.auth.revision() + 1);
        for record in [records::role_record(role), switch] {
            batch.small_put(SmallTree::Auth, &record.key, record.value.unwrap_or_default())?;
        }
        self.applied = EntryId { index: LogIndex(self.applied.index.0 + 1), term };
        batch.commit(self.applied.index.0, term.0)?;
        self.auth = stored_auth(self.store.reader().small_scan(SmallTree::Auth)?)?;
        self.auth_cell.publish(self.auth.clone());
        Ok(())
    }
}

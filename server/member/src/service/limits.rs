// SPDX-License-Identifier: Apache-2.0
//! `cairnpb.Limits`: sets, removes and lists the limits of users and prefixes. The state enforces them when it applies a
//! write.

use crate::handle::Member;
use cairn_core::{
    RpcError,
    admission::ClientId,
    auth::Identity,
    limits::{ChangeRequest, LimitList, LimitStatus, Subject, entry::LimitEntry},
};
use cairn_proto::errors;
use tracing::{info, warn};

impl Member {
    /// Sets or removes a limit. Returns once a new limit of a prefix has counted its keys.
    pub async fn change_limit(&self, request: ChangeRequest) -> Result<LimitList, RpcError> {
        self.shared.linearizer.check_can_respond().await?;
        self.shared.linearizer.catch_up().await.map_err(|error| self.shared.linearizer.read_error(error))?;
        let subject = request.subject.clone();
        let before = self.limit_of(&request.subject);
        request.applied_to(before.as_ref().map(|status| &status.limit))?;
        if self.shared.limits.is_empty() {
            self.check_subject(&subject)?;
        }
        let by = self.shared.auth.identity(&self.client).await?;
        self.propose_limit_entry(self.client.id, LimitEntry::Change(request), by.as_ref()).await?;
        self.log_change(&subject, by.as_ref());
        while self.limit_of(&subject).is_some_and(|status| status.is_counting) {
            self.propose_limit_entry(self.client.id, LimitEntry::Count(()), None).await?;
        }
        Ok(LimitList::new(self.limit_of(&subject).into_iter().collect(), self.shared.auth.users.enabled()))
    }

    /// Lists the limits. The usage of prefixes includes every write that was answered before.
    pub async fn list_limits(&self) -> Result<LimitList, RpcError> {
        self.shared.linearizer.catch_up().await?;
        Ok(LimitList::new(self.limit_statuses(), self.shared.auth.users.enabled()))
    }

    /// Returns the limits as this member has applied them.
    pub fn limit_statuses(&self) -> Vec<LimitStatus> {
        self.shared.limits.list(self.shared.clock.now_ns())
    }

    /// Ends the counts whose requests were given up. A leader calls this from time to time.
    pub(crate) async fn finish_counts(&self) {
        while self.shared.limits.is_counting() {
            if let Err(error) =
                self.propose_limit_entry(ClientId::default(), LimitEntry::Count(()), None).await
            {
                return warn!(error = error.text, "failed to count the keys of a limit");
            }
        }
    }

    fn limit_of(&self, subject: &Subject) -> Option<LimitStatus> {
        self.limit_statuses().into_iter().find(|status| status.limit.subject == *subject)
    }

    /// Checks that apply will not refuse a first limit.
    fn check_subject(&self, subject: &Subject) -> Result<(), RpcError> {
        if !subject.is_prefix()
            && !self.shared.auth.users.auth().has_user(&String::from_utf8_lossy(&subject.name))
        {
            return Err(errors::USER_NOT_FOUND);
        }
        Ok(())
    }

    async fn propose_limit_entry(
        &self,
        client: ClientId,
        entry: LimitEntry,
        by: Option<&Identity>,
    ) -> Result<(), RpcError> {
        let id = self.shared.proposer.ids.draw();
        self.shared.proposer.propose_bytes(client, id, entry.encode_by(id, by)).await.map(drop)
    }

    fn log_change(&self, subject: &Subject, by: Option<&Identity>) {
        let name = subject.name.escape_ascii().to_string();
        let (prefix, user) = if subject.is_prefix() { (Some(name), None) } else { (None, Some(name)) };
        let by = by.map(|by| &*by.user);
        let Some(LimitStatus { limit, .. }) = self.limit_of(subject) else {
            return info!(prefix, user, "changed-by" = by, "removed a limit");
        };
        let count = Some(limit.count_max);
        let (keys, requests) = if subject.is_prefix() { (count, None) } else { (None, count) };
        info!(
            prefix,
            user,
            "changed-by" = by,
            keys,
            requests,
            bytes = limit.bytes_max,
            "only-reports" = limit.only_reports,
            "set a limit"
        );
    }
}

// SPDX-License-Identifier: Apache-2.0
//! What the operator asks `member replace` for, and whether that fits the cluster.
//!
//! Owns      the search for the old member, and the refusals before the first step.
//! Holds     a voter counts as the new member only if an earlier run recorded that it replaces the old one.

use super::{intent::ReplaceIntent, plan::MemberProbe};
use crate::{
    commands::Invocation,
    failure::{Failure, Outcome},
};
use cairn_core::urls::{printed, validate_url};

pub(super) struct ReplaceRequest {
    /// A name or an id.
    pub old: String,
    pub new_name: String,
    pub peer_urls: Vec<String>,
    /// Empty if the operator has named none.
    pub client_urls: Vec<String>,
    old_is_gone: bool,
}

/// Why the command does not continue.
pub(super) struct ReplaceError {
    pub reason: String,
    /// What the operator does next. It names a command.
    pub advice: String,
}

impl ReplaceError {
    fn new(reason: String) -> ReplaceError {
        ReplaceError { reason, advice: "run `cairnctl member list` to see the members".into() }
    }

    /// Names a learner that takes the place which the new member needs.
    pub(super) fn of_learner(learner: &MemberProbe) -> ReplaceError {
        let label = learner.label();
        let urls = learner.member.peer_urls.join(",");
        ReplaceError {
            reason: format!("the learner {label} at {urls} is in the way"),
            advice: format!("run `cairnctl member remove {:x}` first", learner.member.id),
        }
    }
}

impl ReplaceRequest {
    pub(super) fn new(call: &Invocation) -> Outcome<ReplaceRequest> {
        // The old member may be removed before the cluster sees these URLs.
        let urls = |flag: &str| -> Outcome<Vec<String>> {
            let checked = |url: &String| match validate_url(url) {
                Ok(()) => Ok(printed(url)),
                Err(reason) => Err(Failure::arguments(format!("--{flag}: {reason}"))),
            };
            call.values.list(flag).iter().map(checked).collect()
        };
        let peer_urls = urls("peer-urls")?;
        let client_urls = urls("client-urls")?;
        match call.arguments.as_slice() {
            [old, new] if !old.is_empty() && !new.is_empty() && !peer_urls.is_empty() => Ok(ReplaceRequest {
                old: old.clone(),
                new_name: new.clone(),
                peer_urls,
                client_urls,
                old_is_gone: call.values.switch("old-is-gone"),
            }),
            _ => {
                Err(Failure::arguments("member replace needs the old member, the new name, and --peer-urls"))
            }
        }
    }

    pub(crate) fn has_new_urls(&self, seen: &MemberProbe) -> bool {
        seen.member.peer_urls.iter().any(|url| self.peer_urls.contains(url))
    }

    /// Returns the id of the old member, or `None` if it is gone. `intent` is the record of an earlier run.
    pub(super) fn identify(
        &self,
        members: &[MemberProbe],
        intent: Option<ReplaceIntent>,
    ) -> Result<Option<u64>, ReplaceError> {
        let is_recorded = |seen: &MemberProbe| intent == Some(ReplaceIntent::to_replace(seen.member.id));
        let was_removed = intent.is_some() && !members.iter().any(is_recorded);
        let found = self.find_old(members, was_removed)?;
        let holder = members.iter().find(|seen| self.has_new_urls(seen));
        let ReplaceRequest { old, new_name, .. } = self;
        let reason = match (found, holder) {
            (Some(found), _) if found.member.is_learner => {
                format!("{old} is a learner: use `member remove` and `member add`")
            }
            (Some(found), _) if self.has_new_urls(found) && found.responds => {
                format!("{old} runs with these peer URLs: give other ones, or stop it first")
            }
            (_, Some(holder))
                if !found.is_some_and(|found| self.has_new_urls(found))
                    && !["", new_name].contains(&holder.member.name.as_str()) =>
            {
                format!("{} has these peer URLs: give other ones", holder.label())
            }
            (Some(found), Some(holder))
                if !self.has_new_urls(found) && !holder.member.is_learner && !is_recorded(found) =>
            {
                format!("{} votes already, so removing {old} would shrink the cluster", holder.label())
            }
            (Some(found), _) if was_removed && found.member.name != *new_name => {
                format!("{new_name} already replaces a removed member: name that one, not {old}")
            }
            (None, None) if !self.old_is_gone && !was_removed => {
                format!("the cluster has no member {old}: if it was removed, add --old-is-gone")
            }
            _ => return self.check_others(members, found).map(|()| found.map(|seen| seen.member.id)),
        };
        Err(ReplaceError::new(reason))
    }

    /// The new member may have the name of the old one, and also its URLs if the old one is silent.
    fn find_old<'a>(
        &self,
        members: &'a [MemberProbe],
        was_removed: bool,
    ) -> Result<Option<&'a MemberProbe>, ReplaceError> {
        let old = &self.old;
        let is_named = |seen: &&MemberProbe| {
            seen.member.name == *old || u64::from_str_radix(old, 16) == Ok(seen.member.id)
        };
        let (holders, others): (Vec<&MemberProbe>, Vec<&MemberProbe>) =
            members.iter().filter(is_named).partition(|seen| self.has_new_urls(seen));
        match others[..] {
            [] => Ok(holders.into_iter().find(|seen| !seen.member.is_learner && !was_removed)),
            [one] => Ok(Some(one)),
            _ => Err(ReplaceError::new(format!("several members are called {old}: give the ID"))),
        }
    }

    /// Finds now what would stop the new member after a silent old one is removed.
    fn check_others(&self, members: &[MemberProbe], old: Option<&MemberProbe>) -> Result<(), ReplaceError> {
        let is_old = |seen: &MemberProbe| old.is_some_and(|old| old.member.id == seen.member.id);
        let (holders, others): (Vec<&MemberProbe>, Vec<&MemberProbe>) =
            members.iter().partition(|seen| self.has_new_urls(seen));
        if let [first, second, ..] = holders[..] {
            let first = first.label();
            let second = second.label();
            return Err(ReplaceError::new(format!(
                "{first} and {second} have these peer URLs: give other ones"
            )));
        }
        let removes_first = old.is_some_and(|old| !old.responds) && holders.iter().all(|seen| is_old(seen));
        let has_new_name = |seen: &MemberProbe| seen.member.name == self.new_name;
        if let Some(learner) =
            others.iter().find(|seen| seen.member.is_learner && (removes_first || has_new_name(seen)))
        {
            return Err(ReplaceError::of_learner(learner));
        }
        // `--initial-cluster` cannot name two members alike.
        if others.iter().any(|seen| has_new_name(seen) && (seen.responds || !is_old(seen))) {
            let name = &self.new_name;
            return Err(ReplaceError::new(format!(
                "a member is called {name} already: give the new one another name"
            )));
        }
        Ok(())
    }
}

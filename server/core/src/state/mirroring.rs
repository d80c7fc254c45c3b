// SPDX-License-Identifier: Apache-2.0
//! Applies the steps of a live migration.
//!
//! Owns      the phase of the migration, and the stored parts of a large step.
//! Holds     1. only an empty cluster becomes a mirror, and only once;
//!           2. nothing but the steps changes the keys, leases and users that they have brought, and no lease expires;
//!           3. with authentication on, each step needs the role root.
//! Never     talks to the source: `cairnctl` does.

use super::{
    ApplyResult, MIRROR,
    applying::{ApplyError, BatchApplier},
    stored_auth,
};
use crate::{
    Command,
    auth::{Auth, EndedTokens, command::AuthCommand, records},
    lessor::MAX_TTL_S,
    limits::records::MARK,
    mirror::{
        LeapStep, LeasesStep, MISFIT, Mirror, MirrorChange, MirrorPhase, MirrorStep, NOT_EMPTY, OTHER_SOURCE,
        OUT_OF_TURN, PART_BYTES, PARTS_MAX, StepPart, StepRequest, UsersStep,
    },
    registry::MirroredUsers,
};
use cairn_mvcc::SmallTree;
use cairn_proto::etcdserverpb as pb;
use prost::Message as _;

/// Returns the key of a part in the tree of single values.
fn part_key(number: u32) -> Vec<u8> {
    [b"mirror_part/", &number.to_be_bytes()[..]].concat()
}

fn fits(fits: bool) -> Result<(), ApplyError> {
    if fits { Ok(()) } else { Err(MISFIT.into()) }
}

impl BatchApplier<'_, '_> {
    pub(super) fn is_refused_by_mirror(&self, command: &Command) -> bool {
        match command {
            Command::Put(_)
            | Command::DeleteRange(_)
            | Command::Txn(_)
            | Command::Compact(_)
            | Command::LeaseGrant(_)
            | Command::LeaseRevoke(_)
            | Command::LeaseEnd { .. }
            | Command::LeaseCheckpoint(_) => true,
            Command::Auth(command) => match &self.registry.mirrored_users {
                Some(mirrored) => !mirrored.allows(command),
                None => !matches!(**command, AuthCommand::Authenticate(_)),
            },
            _ => false,
        }
    }

    pub(super) fn mirror(&mut self, request: StepRequest) -> Result<ApplyResult, ApplyError> {
        self.auth.check_root(self.by.as_ref())?;
        let StepRequest { source, after, step } = request;
        let mirror = self.cluster.mirror;
        match step.ok_or(MISFIT)? {
            MirrorStep::Begin(()) => self.begin_mirror(source),
            _ if !mirror.is_active() || mirror.source != source => Err(OTHER_SOURCE.into()),
            _ if after != self.batch.revision() => Err(OUT_OF_TURN.into()),
            MirrorStep::Leap(leap) => self.leap(&leap),
            MirrorStep::Leases(leases) => self.mirror_leases(leases),
            MirrorStep::Users(users) => self.mirror_users(&users),
            MirrorStep::Part(part) => self.take_part(part),
            _ if mirror.phase() == MirrorPhase::Copying => Err(MISFIT.into()),
            MirrorStep::Repeat(repeat) => {
                let changes: Vec<_> = repeat.changes.iter().map(MirrorChange::borrowed).collect();
                fits(self.batch.repeat(&changes)?)
            }
            MirrorStep::Compact(revision) => {
                self.compact(&pb::CompactionRequest { revision, physical: false }).map(drop)
            }
            MirrorStep::Open(()) => {
                self.take_parts()?;
                self.lessor.resume(self.now_ms);
                self.set_phase(source, MirrorPhase::Open)
            }
        }?;
        Ok(ApplyResult::Done)
    }

    fn begin_mirror(&mut self, source: u64) -> Result<(), ApplyError> {
        if self.auth.revision() != Auth::default().revision() {
            return Err(NOT_EMPTY.into());
        }
        self.close_for_mirror(source)
    }

    pub(super) fn begin_mirror_with_users(&mut self, source: u64) -> Result<(), ApplyError> {
        self.close_for_mirror(source)?;
        let none_yet = MirroredUsers { revision: Auth::default().revision(), ..MirroredUsers::default() };
        Ok(self.edit_registry(|registry| registry.mirrored_users = Some(none_yet))?)
    }

    fn close_for_mirror(&mut self, source: u64) -> Result<(), ApplyError> {
        let has_data = self.batch.revision() > 1 || !self.lessor.is_empty();
        if has_data || self.cluster.mirror.phase() != MirrorPhase::Unused {
            return Err(NOT_EMPTY.into());
        }
        self.lessor.pause();
        self.set_phase(source, MirrorPhase::Following)
    }

    fn set_phase(&mut self, source: u64, phase: MirrorPhase) -> Result<(), ApplyError> {
        let mirror = Mirror { source, phase: phase as i32 };
        if mirror != self.cluster.mirror {
            self.batch.small_put(SmallTree::Meta, MIRROR, mirror.encode_to_vec().into())?;
            self.cluster.mirror = mirror;
            self.outcome_flags.cluster_changed = true;
        }
        Ok(())
    }

    fn leap(&mut self, leap: &LeapStep) -> Result<(), ApplyError> {
        let kept: Vec<_> = leap.kept.iter().map(MirrorChange::borrowed).collect();
        fits(self.batch.leap(leap.to, &leap.stale, &kept, leap.last)?)?;
        self.outcome_flags.skipped = Some(leap.to);
        if leap.last {
            self.outcome_flags.compacted = Some(leap.to);
        }
        self.set_phase(
            self.cluster.mirror.source,
            if leap.last { MirrorPhase::Following } else { MirrorPhase::Copying },
        )
    }

    fn mirror_leases(&mut self, LeasesStep { granted, ended }: LeasesStep) -> Result<(), ApplyError> {
        fits(granted.iter().all(|(id, ttl_s)| *id != 0 && (1..=MAX_TTL_S).contains(ttl_s)))?;
        for id in ended.iter().chain(granted.keys()) {
            let existed = self.lessor.revoke(*id);
            if existed {
                self.batch.small_delete(SmallTree::Lease, &id.to_be_bytes())?;
            }
        }
        for (id, ttl_s) in granted {
            let lease =
                self.lessor.grant(self.now_ms, self.index, id, ttl_s).expect("the id was freed above");
            self.store_lease(lease)?;
        }
        Ok(())
    }

    fn mirror_users(&mut self, source: &UsersStep) -> Result<(), ApplyError> {
        let Some(before) = self.registry.mirrored_users.clone() else { return self.replace_users(source) };
        self.replace_users(&before.merge_with(self.auth, source))?;
        let is_gone = |name: &&bytes::Bytes| !str::from_utf8(name).is_ok_and(|name| self.auth.has_user(name));
        let deleted = Vec::from_iter(before.users.iter().filter(is_gone));
        Ok(self.edit_registry(|registry| {
            registry.mirrored_users = Some(MirroredUsers::of(source));
            for user in deleted {
                registry.revoke_user(user);
            }
        })?)
    }

    /// Replaces all users and roles. All tokens become invalid, because any password may have changed.
    fn replace_users(&mut self, users: &UsersStep) -> Result<(), ApplyError> {
        let pairs = records::all(users.enabled, users.revision, &users.users, &users.roles);
        let auth = stored_auth(pairs.clone()).map_err(|_| MISFIT)?;
        for (key, _) in self.batch.small_scan(SmallTree::Auth)?.into_iter().filter(|(key, _)| key != MARK) {
            self.batch.small_delete(SmallTree::Auth, &key)?;
        }
        for (key, value) in pairs {
            self.batch.small_put(SmallTree::Auth, &key, value)?;
        }
        *self.auth = auth;
        self.auth_cell.end_tokens(&EndedTokens::All);
        self.outcome_flags.auth_changed = true;
        Ok(())
    }

    /// Stores a part. The last one removes all parts, even if their step is refused.
    fn take_part(&mut self, StepPart { number, bytes, checksum }: StepPart) -> Result<(), ApplyError> {
        fits(number < PARTS_MAX && bytes.len() <= PART_BYTES)?;
        if number == 0 {
            self.take_parts()?;
        } else if self.batch.small_get(SmallTree::Meta, &part_key(number - 1))?.is_none() {
            return Err(OUT_OF_TURN.into());
        }
        self.batch.small_put(SmallTree::Meta, &part_key(number), bytes)?;
        let Some(checksum) = checksum else { return Ok(()) };
        let whole = self.take_parts()?;
        if crc32c::crc32c(&whole) != checksum {
            return Err(OUT_OF_TURN.into());
        }
        let request = StepRequest::decode(&whole[..]).map_err(|_| MISFIT)?;
        fits(!matches!(request.step, Some(MirrorStep::Part(_))))?;
        self.mirror(request).map(drop)
    }

    /// Removes the stored parts, and returns their bytes.
    fn take_parts(&mut self) -> Result<Vec<u8>, ApplyError> {
        let mut whole = Vec::new();
        for key in (0..PARTS_MAX).map(part_key) {
            let Some(bytes) = self.batch.small_get(SmallTree::Meta, &key)? else { break };
            whole.extend_from_slice(&bytes);
            self.batch.small_delete(SmallTree::Meta, &key)?;
        }
        Ok(whole)
    }
}

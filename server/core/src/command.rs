// SPDX-License-Identifier: Apache-2.0
//! The requests that go through the Raft log, and their bytes.
//!
//! Owns      the choice of the fields of `InternalRaftRequest` that this version proposes, and their encoding under
//!           etcd's field numbers.
//! Holds     the bytes are the same as those that prost writes for the whole message (tested). They are made once, and
//!           serve as the entry, as the record in the WAL, and as the message to peers.
//! Never     decides anything: the proposer put everything that depends on a clock, a limit or a random number into
//!           the request.

use crate::{
    auth::{Identity, command::AuthCommand},
    command_kind::write,
    mirror::StepRequest,
    version::Version,
};
use bytes::Bytes;
use cairn_proto::{etcdserverpb as pb, membershippb};
use prost::Message;

pub use crate::command_kind::CommandKind;

/// A request that every member applies.
#[derive(Clone, PartialEq, Debug)]
pub enum Command {
    Put(pb::PutRequest),
    DeleteRange(pb::DeleteRangeRequest),
    Txn(pb::TxnRequest),
    Compact(pb::CompactionRequest),
    /// Skips revisions after a restore, and compacts at the last skipped one. In the Raft log it is a compaction with
    /// one extra field.
    Skip {
        by: u64,
    },
    LeaseGrant(pb::LeaseGrantRequest),
    LeaseRevoke(pb::LeaseRevokeRequest),
    /// The leader's revoke of an expired lease. It names the entry that granted the lease. In the Raft log it is a
    /// revoke with one extra field, which etcd ignores.
    LeaseEnd {
        id: i64,
        granted_index: u64,
    },
    LeaseCheckpoint(pb::LeaseCheckpointRequest),
    Alarm(pb::AlarmRequest),
    /// Raises the alarm NOSPACE of a member that has no room. The alarm ends once the member has room. In the Raft log
    /// it is an alarm with one extra field. Without that field only an operator could end it.
    NoRoom {
        member_id: u64,
    },
    ClusterVersion(membershippb::ClusterVersionSetRequest),
    MemberAttributes(membershippb::ClusterMemberAttrSetRequest),
    /// Begins or ends a downgrade of the cluster's version.
    Downgrade(membershippb::DowngradeInfoSetRequest),
    /// A request that only members of a later version know. They apply it only in a cluster of that version, which
    /// has no members of this version. Until then every member skips it.
    Later {
        since: Version,
    },
    /// The request that the next version adds.
    #[cfg(feature = "next")]
    Next {
        number: u64,
    },
    /// Boxed, because it is rare and larger than the others.
    Auth(Box<AuthCommand>),
    /// A step of a live migration.
    Mirror(Box<StepRequest>),
}

/// Bytes in the Raft log that this version cannot apply. The member stops, because its state would differ from that of
/// its peers.
#[derive(Debug, thiserror::Error)]
pub enum BadCommand {
    #[error("an entry that is not a request: {0}")]
    Decode(#[from] prost::DecodeError),
    #[error("a request of a kind that this version does not know")]
    Unknown,
}

/// A revoke in the Raft log.
#[derive(Clone, PartialEq, Message)]
struct RevokeEntry {
    #[prost(int64, tag = "1")]
    id: i64,
    #[prost(uint64, tag = "15")]
    granted_index: u64,
}

/// A compaction in the Raft log.
#[derive(Clone, PartialEq, Message)]
struct CompactionEntry {
    #[prost(int64, tag = "1")]
    revision: i64,
    #[prost(bool, tag = "2")]
    physical: bool,
    #[prost(uint64, tag = "15")]
    skip: u64,
}

/// An alarm in the Raft log.
#[derive(Clone, PartialEq, Message)]
struct AlarmEntry {
    #[prost(enumeration = "pb::alarm_request::AlarmAction", tag = "1")]
    action: i32,
    #[prost(uint64, tag = "2")]
    member_id: u64,
    #[prost(enumeration = "pb::AlarmType", tag = "3")]
    alarm: i32,
    #[prost(bool, tag = "15")]
    ends_with_space: bool,
}

/// The fields of `InternalRaftRequest` for which Cairn has extra fields.
#[derive(Clone, PartialEq, Message)]
struct ExtendedRequest {
    #[prost(message, optional, tag = "7")]
    compaction: Option<CompactionEntry>,
    #[prost(message, optional, tag = "9")]
    revoke: Option<RevokeEntry>,
    #[prost(message, optional, tag = "10")]
    alarm: Option<AlarmEntry>,
    #[prost(message, optional, tag = "15000")]
    gated: Option<VersionedRequest>,
    #[prost(message, optional, tag = "15100")]
    mirror: Option<StepRequest>,
}

/// A request that a later version added, as it is in the Raft log. The version comes first, so that members that do not
/// know the request can read it.
#[derive(Clone, PartialEq, Message)]
struct VersionedRequest {
    #[prost(uint32, tag = "1")]
    major: u32,
    #[prost(uint32, tag = "2")]
    minor: u32,
}

impl VersionedRequest {
    fn since(Version { major, minor }: Version) -> VersionedRequest {
        VersionedRequest { major, minor }
    }

    fn command(self) -> Command {
        Command::Later { since: Version::new(self.major, self.minor) }
    }
}

mod field {
    pub(super) const PUT: u32 = 4;
    pub(super) const DELETE_RANGE: u32 = 5;
    pub(super) const TXN: u32 = 6;
    pub(super) const COMPACTION: u32 = 7;
    pub(crate) const LEASE_GRANT: u32 = 8;
    pub(crate) const LEASE_REVOKE: u32 = 9;
    pub(super) const ALARM: u32 = 10;
    pub(crate) const LEASE_CHECKPOINT: u32 = 11;
    pub(crate) const CLUSTER_VERSION_SET: u32 = 1300;
    pub(crate) const CLUSTER_MEMBER_ATTR_SET: u32 = 1301;
    pub(crate) const DOWNGRADE_INFO_SET: u32 = 1302;
    /// Fields that only Cairn has.
    pub(crate) const GATED: u32 = 15_000;
    pub(super) const MIRROR: u32 = 15_100;
}

impl Command {
    pub fn kind(&self) -> CommandKind {
        match self {
            Command::Put(_) => CommandKind::Put,
            Command::DeleteRange(_) => CommandKind::DeleteRange,
            Command::Txn(_) => CommandKind::Txn,
            Command::Compact(_) | Command::Skip { .. } => CommandKind::Compaction,
            Command::LeaseGrant(_) => CommandKind::LeaseGrant,
            Command::LeaseRevoke(_) | Command::LeaseEnd { .. } => CommandKind::LeaseRevoke,
            Command::LeaseCheckpoint(_) => CommandKind::LeaseCheckpoint,
            Command::Alarm(_) | Command::NoRoom { .. } => CommandKind::Alarm,
            Command::ClusterVersion(_) => CommandKind::ClusterVersionSet,
            Command::MemberAttributes(_) => CommandKind::ClusterMemberAttrSet,
            Command::Downgrade(_) => CommandKind::DowngradeInfoSet,
            Command::Later { .. } | Command::Mirror(_) => CommandKind::Unknown,
            #[cfg(feature = "next")]
            Command::Next { .. } => CommandKind::Unknown,
            Command::Auth(command) => command.kind(),
        }
    }

    /// Returns whether only the leader itself may propose this. If it loses the lead, the next leader must not
    /// propose it for it (R19).
    pub fn is_leaders(&self) -> bool {
        matches!(self, Command::LeaseEnd { .. } | Command::LeaseCheckpoint(_) | Command::ClusterVersion(_))
    }

    /// Returns the bytes of an `InternalRaftRequest` with this request, and this id in its header.
    pub fn encode(&self, request_id: u64) -> Bytes {
        self.encode_by(request_id, None)
    }

    /// Encodes like [`Command::encode`], with the sender in the header too.
    pub fn encode_by(&self, request_id: u64, by: Option<&Identity>) -> Bytes {
        let mut header = pb::RequestHeader { id: request_id, ..Default::default() };
        if let Some(by) = by {
            header.username = by.user.to_string();
            header.auth_revision = by.revision;
        }
        match self {
            Command::Put(r) => write(field::PUT, r, &header),
            Command::DeleteRange(r) => write(field::DELETE_RANGE, r, &header),
            Command::Txn(r) => write(field::TXN, r, &header),
            Command::Compact(r) => write(field::COMPACTION, r, &header),
            Command::Skip { by } => {
                let skip = CompactionEntry { skip: *by, ..Default::default() };
                write(field::COMPACTION, &skip, &header)
            }
            Command::LeaseGrant(r) => write(field::LEASE_GRANT, r, &header),
            Command::LeaseRevoke(r) => write(field::LEASE_REVOKE, r, &header),
            Command::LeaseEnd { id, granted_index } => {
                let revoke = RevokeEntry { id: *id, granted_index: *granted_index };
                write(field::LEASE_REVOKE, &revoke, &header)
            }
            Command::LeaseCheckpoint(r) => write(field::LEASE_CHECKPOINT, r, &header),
            Command::Alarm(r) => write(field::ALARM, r, &header),
            Command::NoRoom { member_id } => {
                let alarm = AlarmEntry {
                    action: pb::alarm_request::AlarmAction::Activate as i32,
                    member_id: *member_id,
                    alarm: pb::AlarmType::Nospace as i32,
                    ends_with_space: true,
                };
                write(field::ALARM, &alarm, &header)
            }
            Command::ClusterVersion(r) => write(field::CLUSTER_VERSION_SET, r, &header),
            Command::MemberAttributes(r) => write(field::CLUSTER_MEMBER_ATTR_SET, r, &header),
            Command::Downgrade(r) => write(field::DOWNGRADE_INFO_SET, r, &header),
            Command::Later { since } => write(field::GATED, &VersionedRequest::since(*since), &header),
            #[cfg(feature = "next")]
            Command::Next { number } => write(field::GATED, &crate::next::NextRequest::new(*number), &header),
            Command::Auth(command) => command.encode(&header),
            Command::Mirror(r) => write(field::MIRROR, &**r, &header),
        }
    }

    /// Decodes a request from the Raft log.
    ///
    /// # Errors
    /// If the bytes are no request, or a kind of request that this version never proposes.
    pub fn decode(bytes: Bytes) -> Result<Command, BadCommand> {
        Command::decode_by(bytes).map(|(command, _)| command)
    }

    /// Decodes like [`Command::decode`], and also returns the sender.
    ///
    /// # Errors
    /// As [`Command::decode`].
    pub fn decode_by(bytes: Bytes) -> Result<(Command, Option<Identity>), BadCommand> {
        let mut r = pb::InternalRaftRequest::decode(bytes.clone())?;
        let header = r.header.take().unwrap_or_default();
        // Revision 0 means that the header names no sender (AU-20).
        let by = (header.auth_revision != 0)
            .then(|| Identity { user: header.username.into(), revision: header.auth_revision });
        if let Some(command) = AuthCommand::take(&mut r) {
            return Ok((Command::Auth(Box::new(command)), by));
        }
        if let Some(command) = Command::decode_extension(&r, &bytes)? {
            return Ok((command, by));
        }
        let pb::InternalRaftRequest {
            put,
            delete_range,
            txn,
            compaction,
            lease_grant,
            lease_revoke,
            lease_checkpoint,
            alarm,
            cluster_version_set,
            cluster_member_attr_set,
            downgrade_info_set,
            ..
        } = r;
        let known = None
            .or(put.map(Command::Put))
            .or(delete_range.map(Command::DeleteRange))
            .or(txn.map(Command::Txn))
            .or(compaction.map(Command::Compact))
            .or(lease_grant.map(Command::LeaseGrant))
            .or(lease_revoke.map(Command::LeaseRevoke))
            .or(lease_checkpoint.map(Command::LeaseCheckpoint))
            .or(alarm.map(Command::Alarm))
            .or(cluster_version_set.map(Command::ClusterVersion))
            .or(cluster_member_attr_set.map(Command::MemberAttributes))
            .or(downgrade_info_set.map(Command::Downgrade));
        #[cfg(feature = "next")]
        let known = known.or_else(|| crate::next::number_in(&bytes).map(|number| Command::Next { number }));
        let command = match known {
            Some(command) => command,
            None => match ExtendedRequest::decode(bytes)? {
                ExtendedRequest { mirror: Some(step), .. } => Command::Mirror(Box::new(step)),
                ExtendedRequest { gated, .. } => gated.ok_or(BadCommand::Unknown)?.command(),
            },
        };
        Ok((command, by))
    }

    /// Returns the command if it is one of etcd's requests with a field that only Cairn has. `bytes` are those of `r`.
    fn decode_extension(r: &pb::InternalRaftRequest, bytes: &Bytes) -> Result<Option<Command>, BadCommand> {
        if r.lease_revoke.is_some() {
            let RevokeEntry { id, granted_index } =
                ExtendedRequest::decode(bytes.clone())?.revoke.unwrap_or_default();
            return Ok((granted_index != 0).then_some(Command::LeaseEnd { id, granted_index }));
        }
        if r.compaction.is_some() {
            let CompactionEntry { skip, .. } =
                ExtendedRequest::decode(bytes.clone())?.compaction.unwrap_or_default();
            return Ok((skip != 0).then_some(Command::Skip { by: skip }));
        }
        if r.alarm.is_some() {
            let AlarmEntry { ends_with_space, member_id, .. } =
                ExtendedRequest::decode(bytes.clone())?.alarm.unwrap_or_default();
            return Ok(ends_with_space.then_some(Command::NoRoom { member_id }));
        }
        Ok(None)
    }
}

/// Reads only the header of an `InternalRaftRequest`.
#[derive(Clone, PartialEq, Message)]
struct WithHeader {
    #[prost(message, optional, tag = "100")]
    header: Option<pb::RequestHeader>,
}

/// Returns the id in the header of a request's bytes, or `None` if they have no id.
pub fn request_id(bytes: &Bytes) -> Option<u64> {
    WithHeader::decode(bytes.clone()).ok()?.header.map(|header| header.id).filter(|id| *id != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_are_those_of_the_whole_message_and_come_back() {
        let key = Bytes::from_static(b"k");
        let put = pb::PutRequest { key: key.clone(), lease: -3, ..Default::default() };
        let delete = pb::DeleteRangeRequest { key: key.clone(), prev_kv: true, ..Default::default() };
        let op = pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put.clone())) };
        let txn = pb::TxnRequest { success: vec![op], ..Default::default() };
        let attributes = membershippb::Attributes { name: "n".into(), client_urls: vec!["u".into()] };
        let commands = [
            Command::Put(put),
            Command::DeleteRange(delete),
            Command::Txn(txn),
            Command::Compact(pb::CompactionRequest { revision: 9, physical: true }),
            Command::LeaseGrant(pb::LeaseGrantRequest { ttl: 2, id: 1 }),
            Command::LeaseRevoke(pb::LeaseRevokeRequest { id: -1 }),
            Command::LeaseCheckpoint(pb::LeaseCheckpointRequest::default()),
            Command::Alarm(pb::AlarmRequest { action: 1, member_id: 7, alarm: 1 }),
            Command::ClusterVersion(membershippb::ClusterVersionSetRequest { ver: "3.7.0".into() }),
            Command::MemberAttributes(membershippb::ClusterMemberAttrSetRequest {
                member_id: 7,
                member_attributes: Some(attributes),
            }),
            Command::Downgrade(membershippb::DowngradeInfoSetRequest { enabled: true, ver: "3.6.0".into() }),
        ]
        .into_iter()
        .chain(auth_commands().map(|command| Command::Auth(Box::new(command))))
        .collect::<Vec<Command>>();
        let kinds: Vec<CommandKind> = commands.iter().map(Command::kind).collect();
        let (last, known) = CommandKind::ALL.split_last().expect("there are some");
        assert_eq!((&kinds[..], *last), (known, CommandKind::Unknown), "in the order of their numbers");
        assert!(kinds.iter().enumerate().all(|(number, kind)| *kind as usize == number));
        for command in commands {
            let mut whole = pb::InternalRaftRequest {
                header: Some(pb::RequestHeader { id: 5, ..Default::default() }),
                ..Default::default()
            };
            match command.clone() {
                Command::Put(r) => whole.put = Some(r),
                Command::DeleteRange(r) => whole.delete_range = Some(r),
                Command::Txn(r) => whole.txn = Some(r),
                Command::Compact(r) => whole.compaction = Some(r),
                Command::LeaseGrant(r) => whole.lease_grant = Some(r),
                Command::LeaseRevoke(r) => whole.lease_revoke = Some(r),
                Command::LeaseCheckpoint(r) => whole.lease_checkpoint = Some(r),
                Command::Alarm(r) => whole.alarm = Some(r),
                Command::ClusterVersion(r) => whole.cluster_version_set = Some(r),
                Command::MemberAttributes(r) => whole.cluster_member_attr_set = Some(r),
                Command::Downgrade(r) => whole.downgrade_info_set = Some(r),
                Command::Auth(command) => command.set(&mut whole),
                other => unreachable!("{other:?} is not among them"),
            }
            let bytes = command.encode(5);
            assert_eq!(bytes, whole.encode_to_vec(), "{command:?}");
            assert_eq!(request_id(&bytes), Some(5));
            assert_eq!(Command::decode_by(bytes).expect("it is one"), (command.clone(), None));
            let header = whole.header.as_mut().expect("set above");
            (header.username, header.auth_revision) = ("alice".into(), 9);
            let by = Identity { user: "alice".into(), revision: 9 };
            let bytes = command.encode_by(5, Some(&by));
            assert_eq!(bytes, whole.encode_to_vec(), "{command:?}");
            assert_eq!(Command::decode_by(bytes).expect("it is one"), (command, Some(by)));
        }
        assert_eq!(request_id(&Bytes::from_static(b"\xff")), None);
    }

    fn auth_commands() -> impl Iterator<Item = AuthCommand> {
        let hash = || "aGFzaA==".to_owned();
        let name = || "n".to_owned();
        [
            AuthCommand::Enable(pb::AuthEnableRequest {}),
            AuthCommand::Disable(pb::AuthDisableRequest {}),
            AuthCommand::Authenticate(pb::InternalAuthenticateRequest {
                name: name(),
                password: String::new(),
                simple_token: "letters".into(),
            }),
            AuthCommand::UserAdd(pb::AuthUserAddRequest {
                name: name(),
                hashed_password: hash(),
                ..Default::default()
            }),
            AuthCommand::UserDelete(pb::AuthUserDeleteRequest { name: name() }),
            AuthCommand::UserChangePassword(pb::AuthUserChangePasswordRequest {
                name: name(),
                hashed_password: hash(),
                ..Default::default()
            }),
            AuthCommand::UserGrantRole(pb::AuthUserGrantRoleRequest { user: name(), role: "r".into() }),
            AuthCommand::UserRevokeRole(pb::AuthUserRevokeRoleRequest { name: name(), role: "r".into() }),
            AuthCommand::RoleAdd(pb::AuthRoleAddRequest { name: name() }),
            AuthCommand::RoleDelete(pb::AuthRoleDeleteRequest { role: name() }),
            AuthCommand::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest {
                name: name(),
                perm: Some(Default::default()),
            }),
            AuthCommand::RoleRevokePermission(pb::AuthRoleRevokePermissionRequest {
                role: name(),
                ..Default::default()
            }),
        ]
        .into_iter()
    }

    #[test]
    fn a_request_of_a_later_version_says_which_one_and_others_that_are_unknown_are_refused() {
        let later = Command::Later { since: Version::new(3, 9) };
        let by = Identity { user: "alice".into(), revision: 9 };
        let bytes = later.encode_by(5, Some(&by));
        assert_eq!(Command::decode_by(bytes.clone()).expect("it is one"), (later, Some(by)));
        assert_eq!(request_id(&bytes), Some(5));
        let unknown = write(15_001, &VersionedRequest::since(Version::OWN), &pb::RequestHeader::default());
        assert!(matches!(Command::decode(unknown), Err(BadCommand::Unknown)));
    }

    #[test]
    fn the_end_of_a_lease_is_a_revoke_to_others_and_more_to_us() {
        let end = Command::LeaseEnd { id: -4, granted_index: 77 };
        let bytes = end.encode(5);
        let others = pb::InternalRaftRequest::decode(bytes.clone()).expect("a request");
        assert_eq!(others.lease_revoke, Some(pb::LeaseRevokeRequest { id: -4 }));
        assert_eq!(Command::decode(bytes).expect("it is one"), end);
    }

    #[test]
    fn an_alarm_for_want_of_room_is_one_like_any_other_to_members_of_an_earlier_version() {
        let full = Command::NoRoom { member_id: 7 };
        let bytes = full.encode(5);
        let others = pb::InternalRaftRequest::decode(bytes.clone()).expect("a request");
        assert_eq!(others.alarm, Some(pb::AlarmRequest { action: 1, member_id: 7, alarm: 1 }));
        assert_eq!(Command::decode(bytes).expect("it is one"), full);
    }

    #[test]
    fn what_is_no_request_is_refused() {
        assert!(matches!(Command::decode(Bytes::from_static(b"\xff")), Err(BadCommand::Decode(_))));
        assert!(matches!(Command::decode(Bytes::new()), Err(BadCommand::Unknown)));
    }
}

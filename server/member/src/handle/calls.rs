// SPDX-License-Identifier: Apache-2.0
//! What the services and the daemon can request of a [`Member`].
//!
//! Owns      the choice of the part that serves each call.
//! Holds     a call returns the future of its part, so this layer adds nothing to the size of a request.
//! Never     does the work itself.

use super::Member;
use crate::{
    raft::{first_election, priority},
    scheduling::admission::AdmissionMetrics,
    service::{
        image::{self, SnapshotChunks},
        range_stream::RangeChunks,
        rates::RateAccount,
        reads::TxnResult,
        status,
        watch::WatchStream,
    },
    state::CompactionGuard,
    storage::{comparison::compare_with_peers, disk::logwrite::HungWrite},
    types::{Caller, ClientContext, DefragmentError, DiskShortage, observer::MemberStatus},
};
use bytes::Bytes;
use cairn_core::{
    ClusterId, MemberId, RpcError,
    admission::ClientId,
    limits::{ChangeRequest, LimitList, LimitStatus, rate::RateExceeded},
    mirror::{MirrorStatus, StepRequest},
};
use cairn_host::security::jwt::KeyError;
use cairn_mvcc::{Pairs, RangeParts};
use cairn_proto::{etcdserverpb as pb, methods::Permission, policy::Rpc, serve};
use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};
use tokio::sync::watch;
use zeroize::Zeroizing;

/// Defines methods of [`Member`] that pass the client and their arguments to the method of the same name in a part.
/// Each is asynchronous, and returns its type or an [`RpcError`].
macro_rules! delegate {
    ($($part:ident { $($(#[$doc:meta])* $vis:vis fn $name:ident($($arg:ident: $type:ty),*) -> $output:ty;)* })*) => {
        impl Member {$($(
            $(#[$doc])*
            $vis fn $name(&self, $($arg: $type),*) -> impl Future<Output = Result<$output, RpcError>> {
                self.parts.$part.$name(&self.client, $($arg),*)
            }
        )*)*}
    };
}

delegate! {
    kv {
        /// Answers a whole range at once. This is for callers that expect few pairs.
        pub fn range(request: pb::RangeRequest) -> serve::RangeResponse;
        pub fn range_in_parts_with(request: pb::RangeRequest, first_bytes_max: impl FnOnce() -> usize)
            -> (pb::ResponseHeader, RangeParts);
        pub fn measure_range(request: pb::RangeRequest) -> usize;
        pub fn put(request: pb::PutRequest) -> serve::PutResponse;
        pub fn delete_range(request: pb::DeleteRangeRequest) -> serve::DeleteRangeResponse;
        /// Answers a whole transaction at once. This is for callers that expect few pairs.
        pub fn txn(request: pb::TxnRequest) -> serve::TxnResponse;
        pub fn txn_in_parts_with(request: pb::TxnRequest, first_bytes_max: impl FnOnce() -> usize)
            -> TxnResult;
        pub fn compact(request: pb::CompactionRequest) -> pb::CompactionResponse;
        /// Applies a step of a live migration if the request has one. Returns where the cluster stands.
        pub fn mirror(request: StepRequest) -> MirrorStatus;
    }
    leases {
        pub fn lease_grant(request: pb::LeaseGrantRequest) -> pb::LeaseGrantResponse;
        pub fn lease_revoke(request: pb::LeaseRevokeRequest) -> pb::LeaseRevokeResponse;
        /// Renews one lease. The TTL of an unknown lease is 0.
        pub fn lease_keep_alive(id: i64) -> pb::LeaseKeepAliveResponse;
        pub fn lease_time_to_live(request: pb::LeaseTimeToLiveRequest) -> pb::LeaseTimeToLiveResponse;
        pub fn leases() -> pb::LeaseLeasesResponse;
    }
    auth {
        /// Checks the permission that the table of methods names for a call.
        pub fn check_method(permission: Permission) -> ();
    }
    users {
        pub fn authenticate(name: String, password: Zeroizing<String>) -> pb::AuthenticateResponse;
        pub fn auth_status() -> pb::AuthStatusResponse;
        pub fn auth_enable(request: pb::AuthEnableRequest) -> pb::AuthEnableResponse;
        pub fn auth_disable(request: pb::AuthDisableRequest) -> pb::AuthDisableResponse;
        pub fn user_add(request: pb::AuthUserAddRequest) -> pb::AuthUserAddResponse;
        pub fn user_get(request: pb::AuthUserGetRequest) -> pb::AuthUserGetResponse;
        pub fn user_list() -> pb::AuthUserListResponse;
        pub fn user_delete(request: pb::AuthUserDeleteRequest) -> pb::AuthUserDeleteResponse;
        pub fn user_change_password(request: pb::AuthUserChangePasswordRequest)
            -> pb::AuthUserChangePasswordResponse;
        pub fn user_grant_role(request: pb::AuthUserGrantRoleRequest) -> pb::AuthUserGrantRoleResponse;
        pub fn user_revoke_role(request: pb::AuthUserRevokeRoleRequest) -> pb::AuthUserRevokeRoleResponse;
        pub fn role_add(request: pb::AuthRoleAddRequest) -> pb::AuthRoleAddResponse;
        pub fn role_get(request: pb::AuthRoleGetRequest) -> pb::AuthRoleGetResponse;
        pub fn role_list() -> pb::AuthRoleListResponse;
        pub fn role_delete(request: pb::AuthRoleDeleteRequest) -> pb::AuthRoleDeleteResponse;
        pub fn role_grant_permission(request: pb::AuthRoleGrantPermissionRequest)
            -> pb::AuthRoleGrantPermissionResponse;
        pub fn role_revoke_permission(request: pb::AuthRoleRevokePermissionRequest)
            -> pb::AuthRoleRevokePermissionResponse;
    }
    membership {
        pub fn member_add(request: pb::MemberAddRequest) -> pb::MemberAddResponse;
        pub fn member_remove(request: pb::MemberRemoveRequest) -> pb::MemberRemoveResponse;
        pub fn member_update(request: pb::MemberUpdateRequest) -> pb::MemberUpdateResponse;
        pub fn member_promote(request: pb::MemberPromoteRequest) -> pb::MemberPromoteResponse;
    }
    maintenance {
        pub fn alarm(request: pb::AlarmRequest) -> pb::AlarmResponse;
        pub fn hash() -> pb::HashResponse;
        pub fn hash_kv(request: pb::HashKvRequest) -> pb::HashKvResponse;
    }
    versions {
        pub fn downgrade(request: pb::DowngradeRequest) -> pb::DowngradeResponse;
    }
    limiter {
        pub fn change_limit(request: ChangeRequest) -> LimitList;
    }
}

/// The client of a handle.
impl Member {
    /// Returns a handle of the same member for another caller.
    pub fn called_by(&self, caller: Caller) -> Member {
        Member { parts: self.parts.clone(), client: ClientContext { caller, id: self.client.id } }
    }

    /// Lets the requests of this handle wait in the queues of a client.
    pub fn for_client(mut self, id: ClientId) -> Member {
        self.client.id = id;
        self
    }

    /// Returns whether a log line about a request may name the caller.
    pub fn is_caller_known(&self) -> bool {
        self.parts.auth.is_caller_known(&self.client)
    }

    pub fn caller_name(&self) -> Option<Arc<str>> {
        self.parts.auth.caller_name(&self.client)
    }

    pub fn wait_for_rate(
        &self,
        rpc: Rpc,
        bytes: usize,
        deadline: Option<tokio::time::Instant>,
    ) -> impl Future<Output = Result<Option<RateAccount>, RateExceeded>> {
        self.parts.limiter.wait_for_rate(&self.client, rpc, bytes, deadline)
    }

    /// Remembers which client requests a compaction, for the line about it, until the guard is dropped.
    pub fn track_compaction(&self, revision: i64, address: &Arc<str>) -> CompactionGuard<'_> {
        self.shared().compaction_clients.track(revision, address)
    }
}

/// Reads and streams.
impl Member {
    /// Waits until everything that was answered before this call is visible here (KV-24).
    pub fn linearize(&self) -> impl Future<Output = Result<(), RpcError>> {
        self.parts.linearizer.linearize()
    }

    /// Does the same, and asks the next leader if the leader changes.
    pub fn catch_up(&self) -> impl Future<Output = Result<(), RpcError>> {
        self.parts.linearizer.catch_up()
    }

    /// Answers a range in parts. Reads no more than `first_bytes_max` bytes now.
    pub fn range_in_parts(
        &self,
        request: pb::RangeRequest,
        first_bytes_max: usize,
    ) -> impl Future<Output = Result<(pb::ResponseHeader, RangeParts), RpcError>> {
        self.range_in_parts_with(request, move || first_bytes_max)
    }

    /// Reads the next pairs of a response into one buffer: at least one, if there are any.
    pub fn next_part(
        &self,
        parts: RangeParts,
        bytes_max: usize,
    ) -> impl Future<Output = Result<(Pairs, RangeParts), RpcError>> {
        self.shared().reads.next_part(self.client.id, parts, bytes_max)
    }

    /// As [`Member::next_part`], with a buffer for each pair.
    pub async fn next_pairs(
        &self,
        parts: RangeParts,
        bytes_max: usize,
    ) -> Result<(Vec<Bytes>, RangeParts), RpcError> {
        let (pairs, parts) = self.next_part(parts, bytes_max).await?;
        Ok((pairs.into_messages(), parts))
    }

    /// Answers a range in chunks, for responses of any size (KV-27).
    pub fn range_stream(
        &self,
        request: pb::RangeRequest,
    ) -> impl Future<Output = Result<RangeChunks, RpcError>> {
        RangeChunks::begin(self.shared(), &self.client, request)
    }

    /// Begins an image of the store as it is now.
    pub fn snapshot(&self) -> impl Future<Output = Result<SnapshotChunks, RpcError>> {
        image::begin_image(self.shared())
    }

    /// Opens a stream without watchers.
    pub fn watch_stream(&self) -> WatchStream {
        WatchStream::open(self.shared().clone(), self.client.clone())
    }

    /// Sets whether a busy stream may send several revisions of a synced watcher in one response (WATCH-25).
    pub fn set_watch_gathering(&self, gathering: bool) {
        self.shared().hub().set_gathering(gathering);
    }

    /// Lets this member, while it leads, hold writes back for a moment so that they share a sync.
    pub fn set_write_gathering(&self, is_on: bool) {
        self.shared().raft.gathers_writes.store(is_on, Ordering::Relaxed);
    }

    /// Sets the bound for the events that wait in all streams together.
    pub fn set_event_bytes_max(&self, bytes: usize) {
        self.shared().hub().bound_outboxes(bytes);
    }
}

/// The cluster and its upkeep.
impl Member {
    pub async fn member_list(
        &self,
        request: pb::MemberListRequest,
    ) -> Result<pb::MemberListResponse, RpcError> {
        self.parts.membership.member_list(request).await
    }

    /// Makes another voter the leader (MT-8).
    pub fn move_leader(&self, to: u64) -> impl Future<Output = Result<(), RpcError>> {
        self.parts.membership.move_leader(MemberId(to))
    }

    /// Transfers leadership before a stop (SD-6). If it does not, returns the reason as a sentence.
    pub fn hand_over(&self) -> impl Future<Output = Result<(), &'static str>> {
        self.parts.membership.hand_over()
    }

    pub fn progress(&self) -> impl Future<Output = Result<Vec<(u64, u64)>, RpcError>> {
        self.parts.membership.progress()
    }

    pub fn list_limits(&self) -> impl Future<Output = Result<LimitList, RpcError>> {
        self.parts.limiter.list_limits()
    }

    /// Makes the tree file as small as it can be (MT-3).
    pub fn defragment_store(&self) -> impl Future<Output = Result<(), DefragmentError>> {
        self.parts.maintenance.defragment()
    }

    /// Loads the keys for tokens again if their files have changed, and returns whether it did. Waits for the disk.
    pub fn reload_keys(&self) -> Result<bool, KeyError> {
        self.parts.auth.reload_keys()
    }

    /// Skips most of the first wait for a leader. `fresh` says that this start made the member.
    pub fn advance_ticks(&self, wanted: bool, fresh: bool) -> impl Future<Output = ()> {
        first_election::advance_ticks(self.shared(), wanted, fresh)
    }

    /// Compares this member's data with its peers' whenever it leads, until the caller drops this future.
    pub async fn compare_with_peers(self) {
        compare_with_peers(&self.parts.checker).await;
    }

    /// Hands the lead to voters with a higher priority, until the caller drops this future.
    pub async fn follow_priorities(self) {
        priority::run(&self.parts.membership).await;
    }

    pub fn voter_client_urls(&self) -> Vec<String> {
        let cluster = self.shared().cluster.view();
        let voters = cluster.members.iter().filter(|member| !cairn_core::state::members::is_learner(member));
        voters
            .filter_map(|member| member.member_attributes.as_ref())
            .flat_map(|known| known.client_urls.clone())
            .collect()
    }

    /// Looks after versions, and after unfinished counts of limits, until the caller drops this future.
    pub async fn watch_versions(self) {
        self.parts.versions.watch_versions().await;
    }

    /// Reacts whenever the disk is full, until the member has ended.
    pub async fn monitor_disk_space(self) {
        self.parts.full_disk.monitor_disk_space().await;
    }
}

/// The state of the member. None of these waits.
impl Member {
    pub fn status(&self) -> MemberStatus {
        status::member_status(self.shared())
    }

    pub fn member_id(&self) -> MemberId {
        self.shared().member_id
    }

    pub fn cluster_id(&self) -> ClusterId {
        self.shared().cluster_id
    }

    /// Returns the full header for a response that is made now (HDR-3).
    pub fn header(&self) -> pb::ResponseHeader {
        self.shared().reads.header()
    }

    /// Returns why a proposal from the time `started` is late.
    pub fn timeout_error(&self, started: Instant) -> RpcError {
        self.shared().cluster.timeout_error(&self.shared().options, started)
    }

    pub fn auth_enabled(&self) -> bool {
        self.parts.auth.users.enabled()
    }

    /// Returns whether the cluster is on its way to a lower version.
    pub fn is_downgraded(&self) -> bool {
        self.shared().cluster.view().downgrade.is_some()
    }

    pub fn limit_statuses(&self) -> Vec<LimitStatus> {
        self.parts.limiter.limit_statuses()
    }

    pub fn admission_metrics(&self) -> AdmissionMetrics {
        self.shared().proposer.admission.metrics()
    }

    /// Returns the round trip to the farthest peer that is connected. A measurement that a frozen peer has stretched
    /// counts as an election timeout.
    pub fn round_trip(&self) -> Duration {
        let election = Duration::from_millis(self.shared().options.election_ms);
        self.shared().peers.longest_round_trip().min(election)
    }

    /// Returns whether a snapshot is coming in, or is being checked.
    pub fn receives_snapshot(&self) -> bool {
        self.shared().life.snapshots_arriving.load(Ordering::Relaxed) > 0
    }

    /// Returns whether the member has ended, and serves nothing until the process starts again.
    pub fn has_ended(&self) -> bool {
        self.shared().life.is_ended()
    }

    /// Returns whether a call that requires a leader must be refused, which ends a watcher for good (LIMIT-11). The
    /// election after a leadership transfer does not count. A member that has ended sends its callers elsewhere
    /// instead.
    pub fn lacks_leader(&self) -> bool {
        let shared = self.shared();
        shared.raft.leader.load(Ordering::Acquire) == 0
            && shared.now_ms() >= shared.raft.election_due_ms.load(Ordering::Acquire)
            && !self.has_ended()
    }

    /// Returns a receiver of the WAL's hanging write, which has waited longer than an election timeout. It gets the
    /// current value and each change. Meanwhile a member that is alone still answers reads, but is not ready.
    pub fn hung_write(&self) -> watch::Receiver<Option<HungWrite>> {
        self.shared().disk.log_write.hung()
    }

    /// Returns a receiver of a lasting shortage of room on the disk. It gets the current value and each change.
    /// During a shortage the member refuses writes that take room.
    pub fn shortage(&self) -> watch::Receiver<Option<DiskShortage>> {
        self.shared().disk.space.shortage()
    }

    /// Returns whether this member is a learner without `--learner-serves-clients`.
    pub fn refuses_as_learner(&self) -> bool {
        self.is_learner() && !self.shared().options.flags.serves_as_learner
    }

    /// Returns whether this member is a learner, which serves almost no requests (LR-2).
    pub fn is_learner(&self) -> bool {
        self.shared().raft.learns.load(Ordering::Acquire)
    }

    pub fn has_leader(&self) -> bool {
        self.shared().raft.leader.load(Ordering::Relaxed) != 0
    }

    /// Pretends that there is no leader. A member that is alone never loses its own.
    #[cfg(feature = "test-support")]
    pub fn forget_leader(&self) {
        self.shared().raft.leader.store(0, Ordering::Relaxed);
    }
}

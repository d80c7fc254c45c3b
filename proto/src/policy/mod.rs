// SPDX-License-Identifier: Apache-2.0
//! The policies of everything that a client can call: a row for each RPC in `rpc`, and for each other route in `route`.
//!
//! Owns      the columns, and the meaning of each word in them.
//! Holds     members, proxies and clients take these decisions from here, and never from the name of a method.
//! Never     enforces a policy.

mod route;
mod rpc;

pub use route::{Port, Route, RoutePolicy};
pub use rpc::Rpc;

use crate::permission::Permission;

/// How the calls of one RPC are guarded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct RpcPolicy {
    pub permission: Permission,
    pub freshness: Freshness,
    pub audit: Audit,
    pub rate: Rate,
    pub memory: Memory,
    pub learner: Learner,
    pub repeat: Repeat,
    pub stop: Stop,
    pub wait: Wait,
}

/// How fresh the caller's permissions must be. A partitioned member has stale ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Freshness {
    /// As this member has applied them. The call must give no access that outlasts the caller's permissions.
    Local,
    /// The handler catches up with the cluster. The member checks the permissions again before it responds.
    Rechecked,
    /// The member catches up before it checks the permissions. Without a quorum it refuses the call.
    Quorum,
    /// The code that executes the call checks them again: apply, or a handler that has caught up. A serializable read
    /// does not catch up, so its permissions are as stale as its data.
    Executed,
}

/// When the audit log gives a call a line. A call that is denied to a user has one at the level `deletes`, or below.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Audit {
    /// Each operation has a line, by its kind and the level of its keys. A call without any is like [`Audit::All`].
    Keys,
    /// At every level.
    Always,
    /// At every level if the request changes something, and otherwise at `all`.
    Changes,
    /// From the level `deletes` on.
    Deletes,
    /// From the level `writes` on.
    Writes,
    /// At the level `all`.
    All,
    /// Like [`Audit::Always`]. The response has all values, so the call is also a read of all keys.
    Dump,
    /// Like [`Audit::All`]. The response is computed from all values, so the call is also a read of all keys.
    Digest,
    /// A wrong password at every level, and a correct one from `writes` on. The call never waits for the audit log.
    Login,
    /// Like [`Audit::All`], but the call never waits for the audit log. So leases stay alive, and probes can report an
    /// audit log that hangs.
    Probe,
}

/// Whether a call counts against its user's rate limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Rate {
    /// The call, and the bytes of all its requests and responses.
    Counted,
    /// It never waits: leases stay alive, probes see the truth, and root can remove a limit.
    Free,
}

/// How a large response gets into the memory budget. A request always has a reservation before it is received.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Memory {
    /// It has a reservation before it is made.
    Reserved,
    /// Its size is known only afterwards. If it finds no memory, it is dropped and made again with a reservation.
    Remade,
    /// It cannot be made again, or must not wait. It is counted even beyond the client's share, so it must be small.
    Charged,
}

/// What a learner does without `--learner-serves-clients` (LR-2). With that flag it serves everything.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Learner {
    Refuses,
    /// It serves the requests that need no quorum.
    Serializable,
    Serves,
}

/// Whether a client may send a request again when it does not know the outcome.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Repeat {
    Never,
    /// Only if the member has stopped, and says so. A second Lock or Campaign then finds the key of the first.
    AfterStop,
    Always,
}

/// What a call gets from a member that begins to stop.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Stop {
    /// It may begin and finish until the member has ended.
    Finishes,
    /// A new call is refused, and an open stream ends with `server stopped`.
    Ends,
    /// Like [`Stop::Ends`], in the words after which etcd's Go client goes on at another member.
    Redirects,
    /// It is always served, because its response says that the member stops.
    Answers,
}

/// What a call waits for by design. Such a wait does not make it a slow request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Wait {
    No,
    /// For other members, which may be silent.
    ForPeers,
    /// For what other clients do, without a time limit.
    ForClients,
}

// A row that contradicts itself does not compile.
const _: () = {
    let mut index = 0;
    while index < Rpc::ALL.len() {
        let policy = Rpc::ALL[index].policy();
        let is_repeatable = matches!(policy.repeat, Repeat::Always);
        assert!(is_repeatable || !matches!(policy.memory, Memory::Remade), "a remade call is executed twice");
        assert!(is_repeatable || matches!(policy.learner, Learner::Refuses), "a learner changes no data");
        index += 1;
    }
};

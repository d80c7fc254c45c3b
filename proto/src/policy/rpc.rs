// SPDX-License-Identifier: Apache-2.0
//! The policy of each RPC.
//!
//! Owns      [`Rpc`], whose variants are the rows of the table.
//! Holds     an RPC cannot exist without a word in each column. `server/tests/daemon/policies` tries each word on a
//!           running member.
//! Never     describes the wire: `methods` does.

use super::{Audit, Freshness, Learner, Memory, Rate, Repeat, RpcPolicy, Stop, Wait};
use crate::permission::Permission;

macro_rules! policies {
    ($($rpc:ident: $permission:ident $freshness:ident $audit:ident $rate:ident $memory:ident $learner:ident
        $repeat:ident $stop:ident $wait:ident;)*) => {
        /// An RPC that a member serves to clients.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        #[non_exhaustive]
        pub enum Rpc {
            $($rpc,)*
        }

        impl Rpc {
            /// etcd's RPCs in the order of the rules, and then Cairn's own.
            pub const ALL: &[Rpc] = &[$(Rpc::$rpc,)*];

            pub const fn policy(self) -> &'static RpcPolicy {
                match self {
                    $(Rpc::$rpc => &RpcPolicy {
                        permission: Permission::$permission,
                        freshness: Freshness::$freshness,
                        audit: Audit::$audit,
                        rate: Rate::$rate,
                        memory: Memory::$memory,
                        learner: Learner::$learner,
                        repeat: Repeat::$repeat,
                        stop: Stop::$stop,
                        wait: Wait::$wait,
                    },)*
                }
            }
        }
    };
}

policies! {
    // RPC                Permission          Freshness Audit   Rate    Memory   Learner      Repeat    Stop      Wait
    Range:                ReadInterval        Executed  Keys    Counted Reserved Serializable Always    Finishes  No;
    RangeStream:          ReadInterval        Executed  Keys    Counted Reserved Refuses      Always    Finishes  No;
    Put:                  PutKey              Executed  Keys    Counted Reserved Refuses      Never     Finishes  No;
    DeleteRange:          DeleteInterval      Executed  Keys    Counted Reserved Refuses      Never     Finishes  No;
    Txn:                  EachOp              Executed  Keys    Counted Reserved Refuses      Never     Finishes  No;
    Compact:              Root                Executed  Always  Counted Charged  Refuses      Never     Finishes  No;
    Watch:                ReadEachWatcher     Local     Keys    Counted Reserved Refuses      Always    Ends      ForClients;
    LeaseGrant:           AnyUser             Local     Writes  Counted Charged  Refuses      Never     Finishes  No;
    LeaseRevoke:          WriteAttached       Executed  Deletes Counted Charged  Refuses      Never     Finishes  No;
    LeaseKeepAlive:       WriteAttached       Local     Probe   Free    Reserved Refuses      Always    Redirects No;
    LeaseTimeToLive:      AnyUserReadAttached Local     All     Counted Remade   Refuses      Always    Finishes  No;
    LeaseLeases:          ReadAllAttached     Local     All     Counted Remade   Refuses      Always    Finishes  No;
    MemberAdd:            Root                Executed  Always  Counted Charged  Refuses      Never     Finishes  No;
    MemberRemove:         Root                Executed  Always  Counted Charged  Refuses      Never     Finishes  No;
    MemberUpdate:         Root                Executed  Always  Counted Charged  Refuses      Never     Finishes  No;
    MemberList:           AnyUser             Local     All     Counted Remade   Refuses      Always    Finishes  No;
    MemberPromote:        Root                Executed  Always  Counted Charged  Refuses      Never     Finishes  No;
    Alarm:                AnyUserGetElseRoot  Rechecked Changes Counted Charged  Refuses      Never     Finishes  No;
    Status:               AnyUser             Local     Probe   Free    Remade   Serves       Always    Finishes  No;
    Defragment:           Root                Local     Always  Counted Charged  Refuses      AfterStop Finishes  No;
    Hash:                 Root                Local     Digest  Counted Remade   Refuses      Always    Finishes  No;
    HashKv:               Root                Local     Digest  Counted Remade   Refuses      Always    Finishes  No;
    Snapshot:             Root                Rechecked Dump    Counted Reserved Serves       Always    Finishes  No;
    MoveLeader:           Root                Local     Always  Counted Charged  Refuses      Never     Finishes  No;
    Downgrade:            Root                Executed  Always  Counted Charged  Refuses      Never     Finishes  No;
    AuthEnable:           Root                Executed  Always  Counted Charged  Refuses      Never     Finishes  No;
    AuthDisable:          Root                Executed  Always  Counted Charged  Refuses      Never     Finishes  No;
    AuthStatus:           None                Executed  All     Counted Charged  Refuses      Always    Finishes  No;
    Authenticate:         None                Executed  Login   Free    Charged  Refuses      Always    Redirects No;
    UserAdd:              Root                Executed  Always  Counted Charged  Refuses      Never     Finishes  No;
    UserGet:              RootOrSelf          Executed  All     Counted Remade   Refuses      Always    Finishes  No;
    UserList:             Root                Executed  All     Counted Remade   Refuses      Always    Finishes  No;
    UserDelete:           Root                Executed  Always  Counted Charged  Refuses      Never     Finishes  No;
    UserChangePassword:   Root                Executed  Always  Counted Charged  Refuses      Never     Finishes  No;
    UserGrantRole:        Root                Executed  Always  Counted Charged  Refuses      Never     Finishes  No;
    UserRevokeRole:       Root                Executed  Always  Counted Charged  Refuses      Never     Finishes  No;
    RoleAdd:              Root                Executed  Always  Counted Charged  Refuses      Never     Finishes  No;
    RoleGet:              RootOrHolder        Executed  All     Counted Remade   Refuses      Always    Finishes  No;
    RoleList:             Root                Executed  All     Counted Remade   Refuses      Always    Finishes  No;
    RoleDelete:           Root                Executed  Always  Counted Charged  Refuses      Never     Finishes  No;
    RoleGrantPermission:  Root                Executed  Always  Counted Charged  Refuses      Never     Finishes  No;
    RoleRevokePermission: Root                Executed  Always  Counted Charged  Refuses      Never     Finishes  No;
    Lock:                 AsInnerCalls        Executed  Writes  Counted Charged  Refuses      AfterStop Ends      ForClients;
    Unlock:               AsInnerCalls        Executed  Keys    Counted Charged  Refuses      Never     Finishes  No;
    Campaign:             AsInnerCalls        Executed  Writes  Counted Charged  Refuses      AfterStop Ends      ForClients;
    Proclaim:             AsInnerCalls        Executed  Keys    Counted Charged  Refuses      Never     Finishes  No;
    Leader:               AsInnerCalls        Executed  Keys    Counted Remade   Refuses      Always    Finishes  No;
    Observe:              AsInnerCalls        Executed  Keys    Counted Reserved Refuses      Always    Ends      ForClients;
    Resign:               AsInnerCalls        Executed  Keys    Counted Charged  Refuses      Never     Finishes  No;
    HealthCheck:          None                Local     Probe   Free    Remade   Refuses      Always    Answers   No;
    HealthList:           None                Local     Probe   Free    Remade   Refuses      Always    Answers   No;
    HealthWatch:          None                Local     Probe   Free    Reserved Refuses      Always    Ends      No;
    MirrorStep:           Root                Executed  Always  Counted Charged  Refuses      Never     Finishes  No;
    ChangeLimit:          Root                Executed  Always  Free    Charged  Refuses      Never     Finishes  No;
    ListLimits:           Root                Rechecked All     Free    Remade   Refuses      Always    Finishes  No;
    Facts:                Root                Local     Probe   Counted Remade   Serves       Always    Finishes  ForPeers;
    Usage:                AnyUser             Local     All     Counted Reserved Serves       Always    Ends      No;
    Revisions:            ReadInterval        Local     All     Counted Remade   Refuses      Always    Finishes  No;
    SearchAudit:          Root                Local     Always  Counted Remade   Refuses      Always    Finishes  ForPeers;
    Times:                AnyUser             Rechecked All     Counted Remade   Refuses      Always    Finishes  No;
    Changes:              Root                Rechecked Always  Counted Remade   Refuses      Always    Finishes  No;
    Base:                 Root                Rechecked Dump    Counted Reserved Refuses      Always    Ends      No;
    Sign:                 Root                Quorum    Always  Counted Charged  Refuses      Always    Finishes  No;
    ListCertificates:     Root                Quorum    All     Counted Remade   Refuses      Always    Finishes  No;
    Revoke:               Root                Quorum    Always  Counted Charged  Refuses      Always    Finishes  No;
    Rotate:               Root                Quorum    Always  Counted Charged  Refuses      Always    Finishes  No;
    ChangeSettings:       Root                Quorum    Always  Counted Charged  Refuses      Never     Finishes  No;
    Erase:                Root                Quorum    Always  Counted Charged  Serves       Always    Finishes  No;
}

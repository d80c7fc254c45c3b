// SPDX-License-Identifier: Apache-2.0
//! The permissions that an RPC or an HTTP route can require.
//!
//! Never     checks a permission.

/// The permission that a caller needs when authentication is on. The role root has all of them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Permission {
    /// None, not even a token.
    None,
    /// A valid token, or the name of a client certificate.
    AnyUser,
    Root,
    RootOrSelf,
    RootOrHolder,
    AnyUserGetElseRoot,
    /// READ on the whole interval.
    ReadInterval,
    /// WRITE on the key. With `prev_kv` also READ. With a lease also WRITE on all keys of the lease.
    PutKey,
    /// WRITE on the interval. With `prev_kv` also READ.
    DeleteInterval,
    /// The permissions of every operation in both lists, at every depth, and READ for the comparisons.
    EachOp,
    /// READ on the interval of each watcher. The server refuses a watcher inside the stream.
    ReadEachWatcher,
    /// WRITE on all keys of the lease.
    WriteAttached,
    /// A valid token. If the request asks for the keys of the lease, also READ on them.
    AnyUserReadAttached,
    /// READ on the keys of every lease.
    ReadAllAttached,
    /// The permissions of the calls that it makes.
    AsInnerCalls,
}

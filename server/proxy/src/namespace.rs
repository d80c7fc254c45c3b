// SPDX-License-Identifier: Apache-2.0
//! Puts a prefix before the keys of requests, and takes it off the keys of responses.
//!
//! Owns      the list of fields that hold keys.
//! Holds     no key and no range of a request reaches outside the prefix. That includes locks and elections.
//! Never     divides leases, users or maintenance: they belong to the whole cluster.

use crate::codec::{decode, encode};
use bytes::Bytes;
use cairn_proto::{
    etcdserverpb::{self as pb, request_op::Request, response_op::Response},
    keys::end_of_prefix,
    mvccpb::KeyValue,
    policy::Rpc,
    v3electionpb as election, v3lockpb as lock,
};
use prost::Message;
use tonic::Status;

/// The methods whose responses have keys, apart from Watch.
const REWRITTEN: [Rpc; 10] = [
    Rpc::Range,
    Rpc::RangeStream,
    Rpc::Put,
    Rpc::DeleteRange,
    Rpc::Txn,
    Rpc::LeaseTimeToLive,
    Rpc::Lock,
    Rpc::Campaign,
    Rpc::Leader,
    Rpc::Observe,
];

#[derive(Clone)]
pub(crate) struct Namespace(pub Bytes);

impl Namespace {
    pub(crate) fn request(&self, rpc: Rpc, message: Bytes) -> Result<Bytes, Status> {
        let leader = |leader: &mut Option<election::LeaderKey>| {
            leader.iter_mut().flat_map(|l| [&mut l.name, &mut l.key]).for_each(|key| self.add(key));
        };
        match rpc {
            _ if self.0.is_empty() => Ok(message),
            Rpc::Range | Rpc::RangeStream => {
                edit(message, |r: &mut pb::RangeRequest| self.range(&mut r.key, &mut r.range_end))
            }
            Rpc::Put => edit(message, |r: &mut pb::PutRequest| self.range(&mut r.key, &mut Bytes::new())),
            Rpc::DeleteRange => {
                edit(message, |r: &mut pb::DeleteRangeRequest| self.range(&mut r.key, &mut r.range_end))
            }
            Rpc::Txn => edit(message, |r| self.txn(r)),
            Rpc::Lock => edit(message, |r: &mut lock::LockRequest| self.add(&mut r.name)),
            Rpc::Unlock => edit(message, |r: &mut lock::UnlockRequest| self.add(&mut r.key)),
            Rpc::Campaign => edit(message, |r: &mut election::CampaignRequest| self.add(&mut r.name)),
            Rpc::Leader | Rpc::Observe => {
                edit(message, |r: &mut election::LeaderRequest| self.add(&mut r.name))
            }
            Rpc::Proclaim => edit(message, |r: &mut election::ProclaimRequest| leader(&mut r.leader)),
            Rpc::Resign => edit(message, |r: &mut election::ResignRequest| leader(&mut r.leader)),
            _ => Ok(message),
        }
    }

    /// Returns true if [`Namespace::response`] changes the responses of a method.
    pub(crate) fn rewrites_response(&self, rpc: Rpc) -> bool {
        !self.0.is_empty() && REWRITTEN.contains(&rpc)
    }

    pub(crate) fn response(&self, rpc: Rpc, message: Bytes) -> Result<Bytes, Status> {
        match rpc {
            _ if !self.rewrites_response(rpc) => Ok(message),
            Rpc::Range => edit(message, |r: &mut pb::RangeResponse| self.strip_pairs(&mut r.kvs)),
            Rpc::RangeStream => edit(message, |r: &mut pb::RangeStreamResponse| {
                self.strip_pairs(r.range_response.iter_mut().flat_map(|r| &mut r.kvs));
            }),
            Rpc::Put => edit(message, |r: &mut pb::PutResponse| self.strip_pairs(&mut r.prev_kv)),
            Rpc::DeleteRange => {
                edit(message, |r: &mut pb::DeleteRangeResponse| self.strip_pairs(&mut r.prev_kvs))
            }
            Rpc::Txn => edit(message, |r| self.strip_txn(r)),
            Rpc::LeaseTimeToLive => edit(message, |r: &mut pb::LeaseTimeToLiveResponse| {
                r.keys.retain(|key| key.starts_with(&self.0));
                r.keys.iter_mut().for_each(|key| self.strip(key));
            }),
            Rpc::Lock => edit(message, |r: &mut lock::LockResponse| self.strip(&mut r.key)),
            Rpc::Campaign => edit(message, |r: &mut election::CampaignResponse| {
                r.leader.iter_mut().flat_map(|l| [&mut l.name, &mut l.key]).for_each(|key| self.strip(key));
            }),
            Rpc::Leader | Rpc::Observe => {
                edit(message, |r: &mut election::LeaderResponse| self.strip_pairs(&mut r.kv))
            }
            _ => Ok(message),
        }
    }

    /// Moves a range below the prefix. An empty single key stays empty, so that the member refuses it.
    pub(crate) fn range(&self, key: &mut Bytes, end: &mut Bytes) {
        match &end[..] {
            [] if key.is_empty() => return,
            [] => {}
            [0] => *end = end_of_prefix(&self.0).into(),
            _ => self.add(end),
        }
        self.add(key);
    }

    pub(crate) fn add(&self, key: &mut Bytes) {
        *key = [&self.0[..], key].concat().into();
    }

    pub(crate) fn strip_pairs<'a>(&self, pairs: impl IntoIterator<Item = &'a mut KeyValue>) {
        pairs.into_iter().for_each(|pair| self.strip(&mut pair.key));
    }

    fn strip(&self, key: &mut Bytes) {
        if key.starts_with(&self.0) {
            *key = key.slice(self.0.len()..);
        }
    }

    fn txn(&self, txn: &mut pb::TxnRequest) {
        txn.compare.iter_mut().for_each(|c| self.range(&mut c.key, &mut c.range_end));
        for request in txn.success.iter_mut().chain(&mut txn.failure).flat_map(|op| &mut op.request) {
            match request {
                Request::RequestRange(r) => self.range(&mut r.key, &mut r.range_end),
                Request::RequestPut(r) => self.range(&mut r.key, &mut Bytes::new()),
                Request::RequestDeleteRange(r) => self.range(&mut r.key, &mut r.range_end),
                Request::RequestTxn(r) => self.txn(r),
            }
        }
    }

    fn strip_txn(&self, txn: &mut pb::TxnResponse) {
        for response in txn.responses.iter_mut().flat_map(|op| &mut op.response) {
            match response {
                Response::ResponseRange(r) => self.strip_pairs(&mut r.kvs),
                Response::ResponsePut(r) => self.strip_pairs(&mut r.prev_kv),
                Response::ResponseDeleteRange(r) => self.strip_pairs(&mut r.prev_kvs),
                Response::ResponseTxn(r) => self.strip_txn(r),
            }
        }
    }
}

pub(crate) fn edit<M: Message + Default>(bytes: Bytes, change: impl FnOnce(&mut M)) -> Result<Bytes, Status> {
    let mut message = decode(bytes)?;
    change(&mut message);
    Ok(encode(&message))
}

// SPDX-License-Identifier: Apache-2.0
//! Walks the pairs of an interval at one revision, page by page.
//!
//! Owns      the size of the pages.
//! Holds     only one page is in memory.
//! Never     moves to another revision: a compaction ends the walk with its error.

use crate::{connect::Client, failure::Outcome};
use cairn_proto::{etcdserverpb::RangeRequest, mvccpb::KeyValue};
use prost::Message as _;
use std::{cmp::Ordering, collections::VecDeque};

/// Pages grow towards this size. Small pages are slow, because etcd counts all remaining keys for each.
const PAGE_BYTES: usize = 4 << 20;
const PAGE_PAIRS_MIN: i64 = 16;
const PAGE_PAIRS_MAX: i64 = 16_384;

pub(crate) struct PairPager {
    client: Client,
    /// The request for the next page, or `None` after the last.
    request: Option<RangeRequest>,
    page: VecDeque<KeyValue>,
}

/// Returns the request for all pairs at a revision.
pub(crate) fn everything(revision: i64) -> RangeRequest {
    RangeRequest { key: vec![0].into(), range_end: vec![0].into(), revision, ..Default::default() }
}

impl PairPager {
    pub(crate) fn new(client: &Client, request: RangeRequest) -> PairPager {
        let request = Some(RangeRequest { limit: PAGE_PAIRS_MIN, ..request });
        PairPager { client: client.with_long_timeout(), request, page: VecDeque::new() }
    }

    /// Walks pairs that are in memory, in the order of their keys.
    pub(crate) fn of_pairs(client: &Client, pairs: impl IntoIterator<Item = KeyValue>) -> PairPager {
        PairPager { client: client.clone(), request: None, page: pairs.into_iter().collect() }
    }

    pub(crate) async fn next(&mut self) -> Outcome<Option<KeyValue>> {
        self.fill().await?;
        Ok(self.page.pop_front())
    }

    /// Walks on to the next key that differs between two walks. Returns its pair in each.
    pub(crate) async fn next_difference(
        &mut self,
        other: &mut PairPager,
    ) -> Outcome<Option<[Option<KeyValue>; 2]>> {
        loop {
            tokio::try_join!(self.fill(), other.fill())?;
            let order = match (self.page.front(), other.page.front()) {
                (None, None) => return Ok(None),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (Some(own), Some(others)) => own.key.cmp(&others.key),
            };
            let own = if order.is_le() { self.page.pop_front() } else { None };
            let others = if order.is_ge() { other.page.pop_front() } else { None };
            if own != others {
                return Ok(Some([own, others]));
            }
        }
    }

    async fn fill(&mut self) -> Outcome {
        if !self.page.is_empty() {
            return Ok(());
        }
        let Some(mut request) = self.request.take() else { return Ok(()) };
        let response = self.client.soon(self.client.kv().range(request.clone())).await?;
        if response.more
            && let Some(last) = response.kvs.last()
        {
            let limit =
                if response.encoded_len() < PAGE_BYTES { request.limit * 2 } else { request.limit / 2 };
            request.limit = limit.clamp(PAGE_PAIRS_MIN, PAGE_PAIRS_MAX);
            request.key = [&last.key[..], &[0]].concat().into();
            if request.revision == 0 {
                request.revision = response.header.unwrap_or_default().revision;
            }
            self.request = Some(request);
        }
        self.page = response.kvs.into();
        Ok(())
    }
}

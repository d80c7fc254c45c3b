// SPDX-License-Identifier: Apache-2.0
//! Sums up what fills the store, by prefix.
//!
//! Owns      the levels of a key, the steps of a scan, and the tree that it ends with.
//! Holds     1. only keys that the caller may read count, by its permissions at each step;
//!           2. memory is bounded for any number of prefixes, and the heavy ones are still found;
//!           3. nothing is held between two steps, so writes and compactions continue. A key counts as it is when the
//!              scan passes it;
//!           4. a scan never waits for its client, so a client that is slow or throttled holds no turn.
//! Never     reads a live value.

use super::{Insight, sketch::TopSketch};
use bytes::Bytes;
use cairn_core::auth::needs::Grants;
use cairn_host::memory::{Account, MemoryPool, Reservation};
use cairn_insight::{UsageNode, UsageRequest, UsageResponse};
use cairn_member::{FairPermit, FairSemaphore, Member, RpcError};
use cairn_mvcc::{KeyRange, OpError, RangeEnd, Reader, Revision};
use cairn_proto::errors;
use futures_util::{Stream, stream};
use prost::Message as _;
use std::{
    cmp::Reverse,
    collections::BTreeMap,
    ops::{ControlFlow, Range},
};
use tokio::{sync::watch, task::JoinSet};

/// More scans wait for their turn. A client without a scan may begin a spare one.
pub(super) const SCANS_MAX: usize = 3;
pub(super) const SPARE_SCANS: usize = 1;
const DEPTH_MAX: u32 = 4;
const CHILDREN_MAX: u32 = 200;
/// The prefixes that a scan counts on each level.
const NAMES_MAX: usize = 4096;
const NAME_BYTES_MAX: usize = 1024;
const KEYS_PER_STEP: usize = 100_000;

/// Returns the responses to a request: the newest progress whenever the client reads, and then the sums.
pub(crate) fn scan(
    insight: &Insight,
    member: Member,
    account: Account,
    request: UsageRequest,
) -> impl Stream<Item = Result<UsageResponse, RpcError>> + use<> {
    let (progress, counted) = watch::channel(0);
    // The set ends its task when the stream is dropped.
    let mut task = JoinSet::new();
    task.spawn(run_scan(insight.usage_permits.clone(), member, account, request, progress));
    stream::try_unfold(Some((task, counted)), async |running| {
        let Some((mut task, mut counted)) = running else { return Ok(None) };
        if counted.changed().await.is_ok() {
            let response = UsageResponse { counted: *counted.borrow_and_update(), ..Default::default() };
            return Ok(Some((response, Some((task, counted)))));
        }
        let result = task.join_next().await.and_then(Result::ok).ok_or(errors::STOPPED)?;
        // From here on, the writer of the stream counts the response.
        let (response, _reservation) = result?;
        Ok(Some((response, None)))
    })
}

/// Returns the last response, and the memory in which it waits for the client.
async fn run_scan(
    permits: FairSemaphore,
    member: Member,
    account: Account,
    request: UsageRequest,
    progress: watch::Sender<u64>,
) -> Result<(UsageResponse, Reservation), RpcError> {
    // A page by name takes little memory, and must not wait for scans of minutes.
    let permit = if request.by_name { None } else { Some(permits.acquire(account.client_id()).await) };
    let mut scan = Box::new(UsageScan::new(request, permit));
    loop {
        let step = move |reader: &Reader, grants: &Grants<'_>| {
            scan.step(reader, grants)?;
            Ok(match scan.phase {
                ScanPhase::Done(_) => ControlFlow::Break((scan.finish(), reader.saved_bytes()?)),
                _ => ControlFlow::Continue(scan),
            })
        };
        scan = match member.read_with_grants(step).await? {
            ControlFlow::Continue(scan) => scan,
            ControlFlow::Break((mut response, saved_bytes)) => {
                let (_, used_bytes, _) = member.gauges();
                response.used_bytes = used_bytes;
                response.saved_bytes = saved_bytes;
                // A wait for memory would keep the response without a bound, so a client beyond its share is refused.
                let reservation = account.try_reserve(MemoryPool::Streams, response.encoded_len());
                return Ok((response, reservation.ok_or(errors::REQUEST_TOO_MANY_REQUESTS)?));
            }
        };
        progress.send_replace(scan.tree.root.entries());
    }
}

enum ScanPhase {
    /// The live keys from this one on.
    Live(Bytes),
    History(Range<Revision>),
    /// With the start of the next page.
    Done(Bytes),
}

struct UsageScan {
    request: UsageRequest,
    phase: ScanPhase,
    tree: UsageTree,
    _permit: Option<FairPermit>,
}

impl UsageScan {
    fn new(mut request: UsageRequest, permit: Option<FairPermit>) -> UsageScan {
        request.depth = if request.by_name { 1 } else { request.depth.clamp(1, DEPTH_MAX) };
        request.children_max = request.children_max.clamp(1, CHILDREN_MAX);
        let phase = ScanPhase::Live(request.prefix.clone().max(request.start.clone()));
        UsageScan {
            tree: UsageTree::new(request.prefix.len(), request.depth),
            request,
            phase,
            _permit: permit,
        }
    }

    fn step(&mut self, reader: &Reader, grants: &Grants<'_>) -> Result<(), OpError> {
        let prefix = &self.request.prefix;
        let tree = &mut self.tree;
        self.phase = match &self.phase {
            ScanPhase::Live(from) => match self.step_live(reader, grants, from.clone())? {
                Some(phase) => phase,
                None if !self.request.with_history || self.request.by_name => ScanPhase::Done(Bytes::new()),
                None => ScanPhase::History(Revision::default()..Revision::new(reader.revision()? + 1, 0)),
            },
            ScanPhase::History(revisions) => {
                let wanted = |key: &[u8]| key.starts_with(prefix) && grants.read(key, b"").is_ok();
                let add = |key: &[u8], history_bytes| {
                    tree.add(key, UsageSums { history_changes: 1, history_bytes, ..UsageSums::default() });
                };
                let next = reader.history_sizes(revisions.clone(), wanted, add)?;
                next.map_or(ScanPhase::Done(Bytes::new()), |next| ScanPhase::History(next..revisions.end))
            }
            ScanPhase::Done(_) => return Ok(()),
        };
        Ok(())
    }

    /// Returns the next phase, or `None` after the last key.
    fn step_live(
        &mut self,
        reader: &Reader,
        grants: &Grants<'_>,
        from: Bytes,
    ) -> Result<Option<ScanPhase>, OpError> {
        let request = &self.request;
        let tree = &mut self.tree;
        let mut seen = 0;
        let mut next = None;
        reader.live_sizes(&KeyRange { key: from, end: RangeEnd::FromKey }, |key, live_bytes| {
            seen += 1;
            if !key.starts_with(&request.prefix) {
                return false;
            } else if seen > KEYS_PER_STEP {
                next = Some(ScanPhase::Live(Bytes::copy_from_slice(key)));
            } else if grants.read(key, b"").is_err() {
                return true;
            } else if request.by_name && tree.would_exceed(key, request.children_max) {
                next = Some(ScanPhase::Done(Bytes::copy_from_slice(cut(key))));
            } else {
                tree.add(key, UsageSums { keys: 1, live_bytes, ..UsageSums::default() });
            }
            next.is_none()
        })?;
        Ok(next)
    }

    fn finish(self) -> UsageResponse {
        let next_start = if let ScanPhase::Done(start) = self.phase { start } else { Bytes::new() };
        let counted = self.tree.root.entries();
        let (root, is_approximate) = self.tree.finish(&self.request);
        UsageResponse { counted, root: Some(root), is_approximate, next_start, ..Default::default() }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
struct UsageSums {
    keys: u64,
    live_bytes: u64,
    history_changes: u64,
    history_bytes: u64,
}

impl UsageSums {
    fn add(&mut self, other: UsageSums) {
        self.keys += other.keys;
        self.live_bytes += other.live_bytes;
        self.history_changes += other.history_changes;
        self.history_bytes += other.history_bytes;
    }

    fn entries(&self) -> u64 {
        self.keys + self.history_changes
    }

    fn into_node(self, name: &[u8], is_key: bool, children: Vec<UsageNode>) -> UsageNode {
        let UsageSums { keys, live_bytes, history_changes, history_bytes } = self;
        let name = name.to_vec().into();
        UsageNode { name, is_key, keys, live_bytes, history_changes, history_bytes, children }
    }
}

/// The sums of the nodes below a prefix.
struct UsageTree {
    prefix_len: usize,
    root: UsageSums,
    levels: Vec<UsageLevel>,
}

/// A name here has one more byte, which is 1 for a key: a key may end with a slash, like the prefix above it.
struct UsageLevel {
    sketch: TopSketch<UsageSums>,
    /// The node of the last key. Live keys come in order, so the sketch gets each node once and whole.
    run: (Vec<u8>, UsageSums),
    runs: u32,
}

impl UsageLevel {
    fn is_at(&self, name: &[u8], is_key: bool) -> bool {
        self.run.0.split_last() == Some((&u8::from(is_key), name))
    }

    fn end_run(&mut self) {
        let sums = std::mem::take(&mut self.run.1);
        if !self.run.0.is_empty() {
            self.sketch
                .add(&self.run.0, (sums.live_bytes + sums.history_bytes) as f64, |total| total.add(sums));
        }
        self.run.0.clear();
    }
}

impl UsageTree {
    fn new(prefix_len: usize, depth: u32) -> UsageTree {
        let level = |_| UsageLevel { sketch: TopSketch::new(NAMES_MAX), run: Default::default(), runs: 0 };
        UsageTree { prefix_len, root: UsageSums::default(), levels: (0..depth).map(level).collect() }
    }

    fn add(&mut self, key: &[u8], sums: UsageSums) {
        self.root.add(sums);
        for (level, (name, is_key)) in self.levels.iter_mut().zip(nodes_of(key, self.prefix_len)) {
            if !level.is_at(name, is_key) {
                level.end_run();
                level.run.0.extend_from_slice(name);
                level.run.0.push(is_key.into());
                level.runs = level.runs.saturating_add(1);
            }
            level.run.1.add(sums);
        }
    }

    /// Returns whether the next live key would begin a child of the root beyond this number.
    fn would_exceed(&self, key: &[u8], children_max: u32) -> bool {
        let level = &self.levels[0];
        level.runs == children_max
            && nodes_of(key, self.prefix_len).take(1).any(|(name, is_key)| !level.is_at(name, is_key))
    }

    /// Returns the root, and whether a sketch has dropped names.
    fn finish(self, request: &UsageRequest) -> (UsageNode, bool) {
        let mut below = BTreeMap::<Vec<u8>, Vec<UsageNode>>::new();
        let mut is_approximate = false;
        let chosen = |mut children: Vec<UsageNode>| {
            let bytes =
                |node: &UsageNode| if request.by_name { 0 } else { node.live_bytes + node.history_bytes };
            children.sort_by_cached_key(|node| (Reverse(bytes(node)), node.name.clone()));
            children.truncate(request.children_max as usize);
            children
        };
        for (depth, mut level) in self.levels.into_iter().enumerate().rev() {
            level.end_run();
            is_approximate |= level.sketch.has_dropped();
            let mut by_parent = BTreeMap::<Vec<u8>, Vec<UsageNode>>::new();
            for (marked, sums) in level.sketch.into_sums() {
                let (&is_key, name) = marked.split_last().expect("a name has its mark");
                let children = if is_key == 1 { None } else { below.remove(name) };
                let parent =
                    depth.checked_sub(1).and_then(|above| nodes_of(name, self.prefix_len).nth(above));
                let node = sums.into_node(name, is_key == 1, chosen(children.unwrap_or_default()));
                by_parent
                    .entry(parent.map(|(name, _)| name.to_vec()).unwrap_or_default())
                    .or_default()
                    .push(node);
            }
            below = by_parent;
        }
        let children = chosen(below.into_values().flatten().collect());
        (self.root.into_node(&request.prefix, false, children), is_approximate)
    }
}

fn cut(key: &[u8]) -> &[u8] {
    &key[..key.len().min(NAME_BYTES_MAX)]
}

/// Returns the prefixes of a key that are longer than `prefix_len` and end with a slash, and then the key. The second
/// value is true for the key. A slash at the start ends no prefix.
fn nodes_of(key: &[u8], prefix_len: usize) -> impl Iterator<Item = (&[u8], bool)> {
    let key = cut(key);
    let ends = (prefix_len.max(1)..key.len()).filter(move |at| key[*at] == b'/');
    ends.map(move |at| (&key[..=at], false)).chain([(key, true)])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tree_of(prefix: &str, keys: impl Iterator<Item = (String, u64)>) -> (String, bool) {
        fn show(node: &UsageNode) -> String {
            let children = Vec::from_iter(node.children.iter().map(show)).join(" ");
            format!("{}={}({children})", node.name.escape_ascii(), node.live_bytes).replace("()", "")
        }
        let mut tree = UsageTree::new(prefix.len(), 2);
        keys.for_each(|(key, live_bytes)| {
            tree.add(key.as_bytes(), UsageSums { live_bytes, ..UsageSums::default() })
        });
        let (root, is_approximate) = tree.finish(&UsageRequest {
            prefix: prefix.to_owned().into(),
            children_max: 2,
            ..Default::default()
        });
        (show(&root), is_approximate)
    }

    #[test]
    fn each_node_has_its_largest_children_and_a_key_may_end_with_a_slash() {
        let keys = [("/a/", 8), ("/a/b/c", 1), ("/a/b/d", 4), ("/a/e", 2), ("/f", 16), ("g", 3)];
        let (tree, is_approximate) =
            tree_of("", keys.map(|(key, bytes)| (key.to_owned(), bytes)).into_iter());
        assert_eq!((&*tree, is_approximate), ("=34(/f=16 /a/=15(/a/=8 /a/b/=5))", false));
    }

    #[test]
    fn a_heavy_prefix_is_exact_behind_a_hundred_thousand_light_ones() {
        let light = (0..100_000).map(|number| (format!("/u/{number:06}/k"), 10));
        let (tree, is_approximate) =
            tree_of("/u/", light.chain((0..1000).map(|number| (format!("/u/z/{number}"), 9))));
        assert!(is_approximate && tree.starts_with("/u/=1009000(/u/z/=9000("), "{tree}");
    }
}

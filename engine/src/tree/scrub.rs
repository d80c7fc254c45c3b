// SPDX-License-Identifier: Apache-2.0
//! Scrubbing: reads every page of a tree from the source and checks it, a few pages at a time.
//!
//! Owns      the walk that starts at a key and reads bad data again before it counts as corruption.
//! Holds     1. an extent is compared with the pointer that led to it, so a whole page of another time is found too;
//!           2. corruption is reported with the range of keys that it hides, and the walk continues after that range;
//!           3. the walk continues from a key, not from a page, because the tree may have changed in between;
//!           4. each call finishes at least one leaf or one blob.
//! Never     looks at what keys and values mean; `verify` does.

use super::TreeContext;
use super::extent::walk_blob;
use super::read::Node;
use super::verify::{ExtentKind, Visitor};
use crate::error::Error;
use crate::format::DecodeError;
use crate::format::blob::BlobRef;
use crate::format::node::ValueCell;
use crate::page::{NodePtr, PageSource, TreeRoot};

/// How often a bad extent is read again.
const REREADS_MAX: u32 = 3;

/// The result of a call.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ScrubResult {
    /// Pages read. Repeated reads do not count.
    pub pages: u64,
    /// Extents that were wrong at first and right when read again.
    pub reread: u64,
    /// The key to continue from. `None` at the end of the tree.
    pub next: Option<Vec<u8>>,
}

/// The part of a tree to check in one call.
#[derive(Clone, Copy, Debug)]
pub struct ScrubRange<'p> {
    /// The key to begin with.
    pub from: &'p [u8],
    /// The call ends once it has read this many pages.
    pub pages_max: u64,
    /// Skips leaves that were written by a later checkpoint than this. Without this limit, the walk of a tree that
    /// grows at its right edge might never end.
    pub newest: u64,
}

/// Checks the nodes and blobs of a part of the tree. `src` must read from the disk each time and remember nothing.
///
/// # Errors
/// The errors that the visitor returns.
pub fn scrub<S>(
    src: &S,
    ctx: &TreeContext,
    root: &TreeRoot,
    part: ScrubRange<'_>,
    visitor: &mut impl Visitor,
) -> Result<ScrubResult, Error>
where
    S: PageSource + ?Sized,
{
    let Some(ptr) = &root.ptr else { return Ok(ScrubResult::default()) };
    let mut walk = ScrubWalk { src, ctx, visitor, part, done: ScrubResult::default() };
    let Some(level) = root.height.checked_sub(1) else {
        let fault = ctx.corrupt(ptr.page, DecodeError::new("height of a tree with a root", 0, 1, 0));
        walk.visitor.damage(fault, &[], None)?;
        return Ok(walk.done);
    };
    let next = walk.node(ptr, level, ctx.seq, &[], None)?;
    Ok(ScrubResult { next, ..walk.done })
}

struct ScrubWalk<'w, S: ?Sized, V> {
    src: &'w S,
    ctx: &'w TreeContext,
    visitor: &'w mut V,
    part: ScrubRange<'w>,
    done: ScrubResult,
}

/// The key at which a call stops. `None` to continue.
type Stop = Option<Vec<u8>>;

impl<S: PageSource + ?Sized, V: Visitor> ScrubWalk<'_, S, V> {
    /// Checks the node that `ptr` leads to and everything under it. Its keys are from `low` to below `high`.
    fn node(
        &mut self,
        ptr: &NodePtr,
        level: u8,
        parent_birth: u64,
        low: &[u8],
        high: Option<&[u8]>,
    ) -> Result<Stop, Error> {
        let src = self.src;
        let ctx = self.ctx;
        self.done.pages += u64::from(ptr.npages);
        let opened = self.with_retries(|| {
            let node = Node::open(src, ctx, ptr, level, parent_birth)?;
            node.extent().touch(src, ctx, 0..node.extent().head.extent_bytes())?;
            let end = node.layout().check_end(node.extent().bytes());
            end.map_err(|fault| node.extent().fault(ctx, fault))?;
            Ok(node)
        });
        let stop = opened.map(|node| {
            let extent =
                node.extent().describe(if level == 0 { ExtentKind::Leaf } else { ExtentKind::Branch });
            self.visitor.extent(&extent)?;
            if level == 0 { self.leaf(&node, low, high) } else { self.branch(&node, low, high) }
        });
        match stop {
            Ok(stop) => stop,
            Err(damage) => self.damage(damage, low, high),
        }
    }

    /// Reports corruption that hides the keys from `low` to `high`. Then stops if the call has read enough.
    fn damage(&mut self, error: Error, low: &[u8], high: Option<&[u8]>) -> Result<Stop, Error> {
        self.visitor.damage(error, low, high)?;
        Ok(self.stop(high))
    }

    fn stop(&self, high: Option<&[u8]>) -> Stop {
        let has_read_enough = self.done.pages >= self.part.pages_max;
        if has_read_enough { high.map(<[u8]>::to_vec) } else { None }
    }

    fn branch(&mut self, node: &Node, low: &[u8], high: Option<&[u8]>) -> Result<Stop, Error> {
        let first =
            if low < self.part.from { node.child_index(self.src, self.ctx, self.part.from) } else { Ok(0) };
        let first = match first {
            Ok(first) => first,
            Err(damage) => return self.damage(damage, low, high),
        };
        let mut lower = low.to_vec();
        for index in first..node.count() {
            let bounds = node.child(self.ctx, index).and_then(|ptr| {
                if index == first && index > 0 {
                    node.full_key(self.src, self.ctx, index, &mut lower)?;
                }
                let mut upper = Vec::new();
                let more = index + 1 < node.count();
                let tail =
                    if more { node.full_key(self.src, self.ctx, index + 1, &mut upper)? } else { None };
                Ok((ptr, if more { Some(upper) } else { None }, tail))
            });
            let (ptr, upper, tail) = match bounds {
                Ok(bounds) => bounds,
                Err(damage) => return self.damage(damage, &lower, high),
            };
            if let Some(tail) = &tail {
                self.blob(tail, node.birth(), &lower, high)?;
            }
            let upper = upper.as_deref().or(high);
            let passed_over = node.level() == 1 && ptr.birth > self.part.newest;
            if passed_over {
                lower = upper.unwrap_or_default().to_vec();
                continue;
            }
            let stop = self.node(&ptr, node.level() - 1, node.birth(), &lower, upper)?;
            if stop.is_some() {
                return Ok(stop);
            }
            lower = upper.unwrap_or_default().to_vec();
        }
        Ok(None)
    }

    fn leaf(&mut self, node: &Node, low: &[u8], high: Option<&[u8]>) -> Result<Stop, Error> {
        let mut key = Vec::new();
        let mut has_read_blob = false;
        for index in 0..node.count() {
            let src = self.src;
            let ctx = self.ctx;
            let cells = self.with_retries(|| {
                let tail = node.full_key(src, ctx, index, &mut key)?;
                Ok((tail, node.value_cell(src, ctx, index)?))
            });
            let (tail, value) = match cells {
                Ok(cells) => cells,
                Err(damage) => {
                    self.visitor.damage(damage, low, high)?;
                    continue;
                }
            };
            if key[..] < *self.part.from {
                continue;
            }
            let blobs = [tail, if let ValueCell::Blob(blob) = value { Some(blob) } else { None }];
            for blob in blobs.iter().flatten() {
                if has_read_blob && self.done.pages >= self.part.pages_max {
                    return Ok(Some(key));
                }
                let mut end = key.clone();
                end.push(0);
                self.blob(blob, node.birth(), &key, Some(&end))?;
            }
            has_read_blob |= blobs.iter().any(Option::is_some);
        }
        Ok(self.stop(high))
    }

    /// Checks all segments of a blob. Only the keys from `low` to `high` need it.
    fn blob(
        &mut self,
        blob: &BlobRef,
        parent_birth: u64,
        low: &[u8],
        high: Option<&[u8]>,
    ) -> Result<(), Error> {
        let src = self.src;
        let ctx = self.ctx;
        let read = self.with_retries(|| {
            let mut extents = Vec::new();
            walk_blob(src, ctx, blob, parent_birth, |extent, _| {
                extent.touch(src, ctx, 0..extent.head.extent_bytes())?;
                extents.push(extent.describe(ExtentKind::Blob));
                Ok(())
            })?;
            Ok(extents)
        });
        match read {
            Ok(extents) => extents.iter().try_for_each(|extent| {
                self.done.pages += u64::from(extent.npages);
                self.visitor.extent(extent)
            }),
            Err(damage) => {
                self.done.pages += u64::from(blob.npages);
                self.visitor.damage(damage, low, high)
            }
        }
    }

    /// Calls `read`, and tries again if it returns an error.
    fn with_retries<T>(&mut self, mut read: impl FnMut() -> Result<T, Error>) -> Result<T, Error> {
        let mut rereads = 0;
        loop {
            match read() {
                Ok(whole) => {
                    self.done.reread += u64::from(rereads > 0);
                    return Ok(whole);
                }
                Err(error) if rereads == REREADS_MAX => return Err(error),
                Err(_) => rereads += 1,
            }
        }
    }
}

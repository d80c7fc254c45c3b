// SPDX-License-Identifier: Apache-2.0
//! A segment that holds no file descriptor.
//!
//! Each run of an application adds a segment, and none is released while a full disk allows no checkpoint. Their number
//! must not keep the store from opening.
//!
//! Owns      the way to the file, which each call opens again.
//! Never     keeps a removed file readable. So its reader must keep the segment from being released.

use std::io::{IoSlice, Result};
use std::path::PathBuf;
use std::sync::Arc;

use crate::io::{MapView, OpenHow, VFile, Vfs};

/// This many of the newest segments stay open.
const OPEN_SEGMENTS_MAX: usize = 16;

/// Returns whether the segment at this place in a list of `count` is too old to stay open.
pub(super) fn is_piled_up(at: usize, count: usize) -> bool {
    at + OPEN_SEGMENTS_MAX < count
}

#[derive(Debug)]
pub(super) struct OnDemandFile {
    pub(super) vfs: Arc<dyn Vfs>,
    pub(super) path: PathBuf,
}

impl OnDemandFile {
    fn open(&self) -> Result<Arc<dyn VFile>> {
        self.vfs.open(&self.path, OpenHow::ReadWrite)
    }
}

impl VFile for OnDemandFile {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> Result<()> {
        self.open()?.read_at(bytes, offset)
    }

    fn read_medium(&self, bytes: &mut [u8], offset: u64) -> Result<()> {
        self.open()?.read_medium(bytes, offset)
    }

    fn write_at(&self, bytes: &[IoSlice<'_>], offset: u64) -> Result<()> {
        self.open()?.write_at(bytes, offset)
    }

    fn sync_data(&self) -> Result<()> {
        self.open()?.sync_data()
    }

    fn set_len(&self, len: u64) -> Result<()> {
        self.open()?.set_len(len)
    }

    fn size(&self) -> Result<u64> {
        self.open()?.size()
    }

    fn allocate(&self, offset: u64, bytes: u64) -> Result<()> {
        self.open()?.allocate(offset, bytes)
    }

    fn punch(&self, offset: u64, bytes: u64) -> Result<()> {
        self.open()?.punch(offset, bytes)
    }

    fn drop_cache(&self) -> Result<()> {
        self.open()?.drop_cache()
    }

    fn map(&self, _reserve: u64) -> Result<Option<MapView>> {
        Ok(None)
    }
}

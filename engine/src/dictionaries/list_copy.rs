// SPDX-License-Identifier: Apache-2.0
//! The second copy of the one leaf that lists the dictionaries. Without that leaf no compressed value can be read.
//!
//! Owns      the pages 10 to 13 of the tree file, which checkpoints use in turn.
//! Holds     a copy counts only if it has the checksum in the commit slot. So a build that neither writes nor reads
//!           these pages can use the file in between.
//! Never     syncs.

use std::io::IoSlice;

use crate::error::Result;
use crate::format::crc;
use crate::format::slot::{CommitSlot, SLOTS};
use crate::page::{NodePtr, PAGE_BYTES, PageId};
use crate::schema::DICTIONARIES;
use crate::treefile::TreeFile;

const FIRST_PAGE: u64 = 10;

type Page = Box<[u8; PAGE_BYTES]>;

/// Returns the pointer to the list, if the checkpoint has dictionaries.
pub(crate) fn list_of(slot: &CommitSlot) -> Option<NodePtr> {
    slot.roots.iter().find(|(id, _)| *id == DICTIONARIES.id)?.1.ptr
}

/// Writes the copy of checkpoint `seq`, whose list is written.
pub(crate) fn write(file: &TreeFile, uuid: u64, seq: u64, list: NodePtr) -> Result<()> {
    let at = PageId::new(FIRST_PAGE + seq % SLOTS);
    let page = read(file, list.page)?;
    let before = read(file, at)?;
    if page == before || !is_list(&page, uuid, list) {
        return Ok(());
    }
    // A copy of the file may have a hole here.
    if before.iter().all(|byte| *byte == 0) {
        file.reserve(at.get(), at.get() + 1)?;
    }
    file.write(at, &[IoSlice::new(&*page)])
}

/// Returns an intact copy of the list.
pub(crate) fn find(file: &TreeFile, uuid: u64, list: NodePtr) -> Result<Option<Page>> {
    for at in FIRST_PAGE..FIRST_PAGE + SLOTS {
        let page = read(file, PageId::new(at))?;
        if is_list(&page, uuid, list) {
            return Ok(Some(page));
        }
    }
    Ok(None)
}

/// Returns the page of a checkpoint's list and an intact copy, if that page is corrupt.
pub(crate) fn replacement(file: &TreeFile, uuid: u64, slot: &CommitSlot) -> Result<Option<(PageId, Page)>> {
    let Some(list) = list_of(slot) else { return Ok(None) };
    if list.page.get() >= file.pages()? || is_list(&*read(file, list.page)?, uuid, list) {
        return Ok(None);
    }
    Ok(find(file, uuid, list)?.map(|copy| (list.page, copy)))
}

fn is_list(page: &[u8; PAGE_BYTES], uuid: u64, list: NodePtr) -> bool {
    let states_it = page[crc::HEADER_CRC_AT..].starts_with(&list.crc.to_le_bytes());
    states_it && crc::header_page(crc::salt(uuid, list.page, list.birth), page) == list.crc
}

fn read(file: &TreeFile, at: PageId) -> Result<Page> {
    let mut page = Box::new([0; PAGE_BYTES]);
    file.read(at, &mut *page)?;
    Ok(page)
}

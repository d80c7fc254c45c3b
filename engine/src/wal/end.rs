// SPDX-License-Identifier: Apache-2.0
//! The end marker: a small file beside the segments that names a batch which was durable.
//!
//! Corruption that takes the last batches together with their parity leaves what a torn write leaves. The marker lies
//! elsewhere on the disk, so it still shows that the WAL was longer.
//!
//! Owns      the layout of that file, and its comparison with a WAL.
//! Holds     1. it names a batch only after that batch's sync, so a marker that can be read is true;
//!           2. a marker that is old, corrupt or missing proves nothing, and refuses no WAL. So it is never synced;
//!           3. a process that copies the directory of a running member may read the marker after the segments, and
//!              such a copy must open as it would after a crash. So a copied marker refuses a WAL only if it *binds
//!              copies*: its writer knew that no copy was under way, and any later one has read the marked batch.
//! Never     stands in for a lost term or vote: later batches may be lost too.
//!
//! ```text
//!  0  magic "CAIRNWE1"     24  last index u64                40  term of the last entry u64    64  CRC-32 of the
//!  8  member id u64        32  identity of this file u64     48  term u64                          bytes before
//! 16  batch number u64                                       56  vote u64
//! ```
//!
//! In a marker that binds copies, the complement of the CRC follows at 68. Release 0.4.0 neither reads nor writes those
//! bytes, so they no longer fit once it has written the rest.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::batch::SegmentCarry;
use super::files::LogFiles;
use super::recover::RecoveredLog;
use super::segment::{u32_at, u64_at};
use crate::error::{Corruption, Error, Result};
use crate::io::{OpenHow, VFile, Vfs};

/// The name of the marker in the directory of a WAL.
pub const END_MARKER_FILE: &str = "end";

const MAGIC: &[u8; 8] = b"CAIRNWE1";
const CRC_AT: usize = 64;
const MARKER_BYTES: usize = CRC_AT + 4;
const BINDING_BYTES: usize = 4;

/// A durable batch with records, and the last index of the WAL after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DurableEnd {
    pub(super) member_id: u64,
    pub(super) batch_no: u64,
    pub(super) last_index: u64,
    pub(super) election: ElectionState,
}

/// What changes in a WAL only through an election.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ElectionState {
    last_term: u64,
    term: u64,
    vote: u64,
}

impl ElectionState {
    pub(super) fn of(end: &SegmentCarry) -> ElectionState {
        ElectionState { last_term: end.last_term, term: end.hard_state.term, vote: end.hard_state.vote }
    }
}

/// A marker that was read.
#[derive(Clone, Copy, Debug)]
pub(super) struct EndMarker {
    end: DurableEnd,
    /// It is a copy, and does not bind copies.
    pub(super) is_copy: bool,
}

/// The end that a WAL had according to its marker, and no longer has.
#[derive(Clone, Debug)]
pub struct LostEnd {
    pub damage: Corruption,
    /// The WAL had entries up to this index, and perhaps more.
    pub last_index: u64,
    /// The term of that entry.
    pub last_term: u64,
    /// The marker is a copy that binds no copies, so the segments may only have been copied before it.
    pub is_in_copy: bool,
    /// The lost batches had a vote, or a new term. They may have replaced entries, so no index shows what is left.
    pub spans_election: bool,
}

impl LostEnd {
    /// Returns the error for a member that would continue with this WAL, unless it is a copy.
    pub fn refusal(&self) -> Option<Error> {
        (!self.is_in_copy).then(|| self.damage.clone().into())
    }
}

impl EndMarker {
    /// Returns the marker among the `listed` files of a WAL, unless it is missing or cannot be read.
    pub(super) fn read(vfs: &dyn Vfs, listed: &[PathBuf]) -> Option<EndMarker> {
        let path = listed.iter().find(|path| path.ends_with(END_MARKER_FILE))?;
        let file = vfs.open(path, OpenHow::Read).ok()?;
        let mut bytes = [0; MARKER_BYTES];
        file.read_at(&mut bytes, 0).ok()?;
        if !bytes.starts_with(MAGIC) || u32_at(&bytes, CRC_AT) != crc32fast::hash(&bytes[..CRC_AT]) {
            return None;
        }
        let [member_id, batch_no, last_index, identity, last_term, term, vote] =
            std::array::from_fn(|field| u64_at(&bytes, MAGIC.len() + 8 * field));
        let election = ElectionState { last_term, term, vote };
        let mut binding = [0; BINDING_BYTES];
        let has_binding = file.read_at(&mut binding, MARKER_BYTES as u64).is_ok();
        let binds_copies = has_binding && u32::from_le_bytes(binding) == !u32_at(&bytes, CRC_AT);
        let is_copy = !binds_copies && file.identity().ok()? != Some(identity);
        Some(EndMarker { end: DurableEnd { member_id, batch_no, last_index, election }, is_copy })
    }

    /// Describes the loss if the WAL of `member_id` ends too early, with batch `last_no` in the file `newest`. Without
    /// the rest of that WAL, it assumes an election.
    pub(super) fn loss(self, member_id: u64, last_no: u64, newest: &Path) -> Option<LostEnd> {
        let DurableEnd { batch_no, last_index, election: ElectionState { last_term, .. }, .. } = self.end;
        if member_id != self.end.member_id || last_no >= batch_no {
            return None;
        }
        let what = format!(
            "the WAL has lost its end: batches {} to {batch_no} were durable, with entries up to {last_index}, as the \
             file `{END_MARKER_FILE}` beside it proves",
            last_no + 1,
        );
        Some(LostEnd {
            damage: Corruption::new(newest, what),
            last_index,
            last_term,
            is_in_copy: self.is_copy,
            spans_election: true,
        })
    }
}

/// Compares a WAL with its marker. `names` are the files from which it was recovered.
pub(super) fn lost_end(
    marker: Option<EndMarker>,
    member_id: u64,
    log: &RecoveredLog,
    names: &[PathBuf],
) -> Option<LostEnd> {
    let newest = log.run.last().expect("a recovered log has a segment");
    let marker = marker?;
    let lost = marker.loss(member_id, log.last_no, &names[newest.file])?;
    let spans_election = marker.end.election != ElectionState::of(&log.carry);
    Some(LostEnd { damage: lost.damage.at(newest.end), spans_election, ..lost })
}

/// Keeps the marker of an open WAL current.
#[derive(Debug, Default)]
pub(super) struct EndMarkerWriter {
    /// The file and its identity, from the first write on.
    file: Option<(Arc<dyn VFile>, Option<u64>)>,
    written_no: u64,
    binds_copies: bool,
}

impl EndMarkerWriter {
    /// Writes nothing on a file system whose files have no identity.
    pub(super) fn write(
        &mut self,
        files: &LogFiles,
        end: DurableEnd,
        may_be_copied: &dyn Fn() -> bool,
    ) -> Result<()> {
        assert!(end.batch_no >= self.written_no, "the durable end never goes back");
        let is_current = end.batch_no == self.written_no;
        if is_current && (self.binds_copies || self.file.is_none()) {
            return Ok(());
        }
        let binds_copies = !may_be_copied();
        if is_current && !binds_copies {
            return Ok(());
        }
        let path = || files.dir.join(END_MARKER_FILE);
        let failed = |action, error| Error::io(action, &path(), None, error);
        if self.file.is_none() {
            let file = files.vfs.open(&path(), OpenHow::Create).map_err(|e| failed("open", e))?;
            let identity = file.identity().map_err(|e| failed("identify", e))?;
            self.file = Some((file, identity));
        }
        if let Some((file, Some(identity))) = &self.file {
            file.write_all_at(&encode(end, *identity, binds_copies), 0).map_err(|e| failed("write", e))?;
        }
        self.written_no = end.batch_no;
        self.binds_copies = binds_copies;
        Ok(())
    }
}

fn encode(end: DurableEnd, identity: u64, binds_copies: bool) -> [u8; MARKER_BYTES + BINDING_BYTES] {
    let ElectionState { last_term, term, vote } = end.election;
    let fields = [end.member_id, end.batch_no, end.last_index, identity, last_term, term, vote];
    let mut bytes = [0; MARKER_BYTES + BINDING_BYTES];
    bytes[..MAGIC.len()].copy_from_slice(MAGIC);
    bytes[MAGIC.len()..CRC_AT].copy_from_slice(fields.map(u64::to_le_bytes).as_flattened());
    let crc = crc32fast::hash(&bytes[..CRC_AT]);
    let binding = if binds_copies { !crc } else { crc };
    bytes[CRC_AT..MARKER_BYTES].copy_from_slice(&crc.to_le_bytes());
    bytes[MARKER_BYTES..].copy_from_slice(&binding.to_le_bytes());
    bytes
}

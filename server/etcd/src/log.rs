// SPDX-License-Identifier: Apache-2.0
//! Reads etcd's write-ahead log, and begins a new one (WA-1 to WA-6).
//!
//! Owns      frames, records, their running checksum, and the entries after a given index.
//! Holds     1. only a torn end of the last segment is forgiven (WD-1). Other corruption is an error with its offset;
//!           2. the result has every entry from the given index to the end of the WAL, or there is no result;
//!           3. memory is bounded by [`RECORD_BYTES_MAX`] and [`TAIL_BYTES_MAX`], and by the bytes that are there.
//! Never     opens a file, or interprets the data of an entry.

use bytes::Bytes;
use cairn_core::{EntryId, LogIndex, Term};
use prost::Message;
use std::io::{self, Read};

/// The largest record. etcd's requests have 1.5 MiB by default.
pub(crate) const RECORD_BYTES_MAX: u64 = 128 << 20;
/// The maximum number of bytes of entries after the database. etcd writes its database ten times per second.
pub(crate) const TAIL_BYTES_MAX: usize = 1 << 30;

const WORD_BYTES: u64 = 8;
const SECTOR_BYTES: u64 = 512;

// The types of records (WA-3).
const METADATA: i64 = 1;
pub(super) const ENTRY: i64 = 2;
const HARD_STATE: i64 = 3;
const CHECKSUM: i64 = 4;
const SNAPSHOT: i64 = 5;

#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error("read the log: {0}")]
    Io(#[from] io::Error),
    #[error("the record at offset {offset} is damaged: {what}")]
    Damaged { offset: u64, what: &'static str },
    #[error("the log names no member: it is empty, or not etcd's")]
    NoMember,
    #[error(
        "entry {index} is neither in the database nor in the log: they do not belong together, or a file is missing"
    )]
    Missing { index: u64 },
    #[error("the log has more than 1 GiB after the database: start etcd once, and stop it in order")]
    TooLong,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct WalRecord {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(uint32, tag = "2")]
    pub checksum: u32,
    #[prost(bytes = "bytes", tag = "3")]
    pub data: Bytes,
}

/// The member that wrote a WAL.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct LogOwner {
    #[prost(uint64, tag = "1")]
    pub member_id: u64,
    #[prost(uint64, tag = "2")]
    pub cluster_id: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct EtcdEntry {
    /// 0 for a request. Other kinds change the membership.
    #[prost(int32, tag = "1")]
    pub kind: i32,
    #[prost(uint64, tag = "2")]
    pub term: u64,
    #[prost(uint64, tag = "3")]
    pub index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    pub data: Bytes,
}

impl EtcdEntry {
    fn bytes(&self) -> usize {
        size_of::<EtcdEntry>() + self.data.len()
    }
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct HardState {
    #[prost(uint64, tag = "1")]
    pub term: u64,
    #[prost(uint64, tag = "3")]
    pub commit: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct SnapshotRecord {
    #[prost(uint64, tag = "1")]
    pub index: u64,
    #[prost(uint64, tag = "2")]
    pub term: u64,
    #[prost(message, optional, tag = "3")]
    pub voters: Option<VoterLists>,
}

/// Raft's `ConfState`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct VoterLists {
    #[prost(uint64, repeated, packed = "false", tag = "1")]
    pub voters: Vec<u64>,
    #[prost(uint64, repeated, packed = "false", tag = "2")]
    pub learners: Vec<u64>,
}

/// The end of a WAL.
#[derive(Debug, Default)]
pub struct LogTail {
    pub owner: LogOwner,
    pub hard_state: HardState,
    /// The entries after the database, without gaps.
    pub entries: Vec<EtcdEntry>,
    /// Whether the WAL ends in a record that a crash has torn.
    pub torn: bool,
}

/// Returns the sequence number in the name of a segment, or `None` for other files.
pub fn sequence_of(name: &str) -> Option<u64> {
    let (sequence, index) = name.strip_suffix(".wal")?.split_once('-')?;
    u64::from_str_radix(index, 16).and(u64::from_str_radix(sequence, 16)).ok()
}

/// Takes the segments of a WAL in order.
#[derive(Debug, Default)]
pub struct LogReader {
    after: u64,
    /// `None` before the first record, because older segments may be gone.
    checksum: Option<u32>,
    snapshot_index: u64,
    snapshot_term: u64,
    /// The term of the last entry record. Each such record ends the WAL, because it replaces all later entries.
    entry_term: u64,
    tail: LogTail,
    tail_bytes: usize,
}

impl LogReader {
    /// Makes a reader that keeps the entries after `index`.
    pub fn after(index: u64) -> LogReader {
        LogReader { after: index, ..LogReader::default() }
    }

    /// Reads the next segment.
    ///
    /// # Errors
    /// If it is corrupt, or does not follow the one before.
    pub fn segment(&mut self, mut segment: impl Read, is_last: bool) -> Result<(), LogError> {
        let mut offset = 0;
        loop {
            let damaged = move |what| LogError::Damaged { offset, what };
            let mut word = take(&mut segment, WORD_BYTES)?;
            word.resize(WORD_BYTES as usize, 0);
            let word = u64::from_le_bytes(word.try_into().expect("eight bytes"));
            if word == 0 {
                return if is_blank(segment)? {
                    Ok(())
                } else {
                    Err(damaged("it is blank, and more records follow"))
                };
            }
            // The low seven bytes are the length. The highest bit says that the top byte holds the padding.
            let len = word & (u64::MAX >> 8);
            let has_padding = word >> 63 == 1;
            let padding = if has_padding { (word >> 56) & 7 } else { 0 };
            if len > RECORD_BYTES_MAX || !(len + padding).is_multiple_of(WORD_BYTES) {
                return Err(damaged("its length is impossible"));
            }
            let frame = take(&mut segment, len + padding)?;
            let Some(record) = frame.get(..len as usize).and_then(|bytes| self.checked(bytes)) else {
                let unwritten = (frame.len() as u64) < len || has_blank_sector(&frame, offset + WORD_BYTES);
                self.tail.torn =
                    is_last && unwritten && !self.begins_with_record(&frame) && is_blank(segment)?;
                return if self.tail.torn { Ok(()) } else { Err(damaged("its checksum does not fit")) };
            };
            self.checksum = Some(record.checksum);
            self.record(record).ok_or(damaged("its content is not what etcd writes"))?;
            if self.tail_bytes > TAIL_BYTES_MAX {
                return Err(LogError::TooLong);
            }
            offset += WORD_BYTES + len + padding;
        }
    }

    /// Decodes a record, if it continues the running checksum (WA-4).
    fn checked(&self, bytes: &[u8]) -> Option<WalRecord> {
        let record = WalRecord::decode(bytes).ok()?;
        let fits = match self.checksum {
            Some(before) => crc32c::crc32c_append(before, &record.data) == record.checksum,
            None => record.kind == CHECKSUM,
        };
        fits.then_some(record)
    }

    /// Returns whether a frame begins with a whole record. Then its length is corrupt, and it hides later records.
    fn begins_with_record(&self, frame: &[u8]) -> bool {
        // A record is three keys, each with a number. The last number is the length of the data.
        let mut rest = frame;
        let data_len = (0..6).try_fold(0, |_, _| prost::encoding::decode_varint(&mut rest).ok());
        let end = data_len.and_then(|len| (frame.len() - rest.len()).checked_add(len as usize));
        end.and_then(|end| self.checked(frame.get(..end)?)).is_some()
    }

    fn record(&mut self, WalRecord { kind, data, .. }: WalRecord) -> Option<()> {
        match kind {
            METADATA => {
                let before = std::mem::replace(&mut self.tail.owner, LogOwner::decode(data).ok()?);
                return (before.member_id == 0 || before == self.tail.owner).then_some(());
            }
            ENTRY => {
                let entry = EtcdEntry::decode(data).ok()?;
                self.void(|old| old.index >= entry.index);
                self.entry_term = entry.term;
                if entry.index > self.after {
                    self.tail_bytes += entry.bytes();
                    self.tail.entries.push(entry);
                }
            }
            HARD_STATE => self.tail.hard_state = HardState::decode(data).ok()?,
            SNAPSHOT => {
                let SnapshotRecord { index, term, .. } = SnapshotRecord::decode(data).ok()?;
                // A leader's snapshot replaces the entries of a deposed leader.
                self.void(|old| old.index >= index && old.term < term);
                if index > self.snapshot_index {
                    self.snapshot_index = index;
                    self.snapshot_term = term;
                }
            }
            CHECKSUM if data.is_empty() => {}
            _ => return None,
        }
        Some(())
    }

    fn void(&mut self, is_void: impl Fn(&EtcdEntry) -> bool) {
        while let Some(entry) = self.tail.entries.pop_if(|entry| is_void(entry)) {
            self.tail_bytes -= entry.bytes();
        }
    }

    /// Returns the index of the newest snapshot that the WAL names.
    pub fn snapshot_index(&self) -> u64 {
        self.snapshot_index
    }

    /// Returns the last entry that the database and the WAL have together. Its term is not the member's current term,
    /// which a member raises alone when it campaigns.
    pub fn last_entry(&self) -> EntryId {
        let (index, term) = match self.tail.entries.last() {
            Some(entry) => (entry.index, entry.term),
            None if self.snapshot_index <= self.after => {
                (self.after, self.entry_term.max(self.snapshot_term))
            }
            None => (self.after, self.entry_term),
        };
        EntryId { index: LogIndex(index), term: Term(term) }
    }

    /// Ends the reading.
    ///
    /// # Errors
    /// If an entry is missing between the database and the end of the WAL.
    pub fn finish(self) -> Result<LogTail, LogError> {
        if self.tail.owner.member_id == 0 {
            return Err(LogError::NoMember);
        }
        let mut last = self.after;
        for entry in &self.tail.entries {
            last += 1;
            if entry.index != last {
                return Err(LogError::Missing { index: last });
            }
        }
        if self.tail.hard_state.commit > last {
            return Err(LogError::Missing { index: last + 1 });
        }
        Ok(self.tail)
    }
}

/// Returns a WAL that has no entry, and begins after a snapshot.
pub(super) fn first_segment(owner: LogOwner, snapshot: &SnapshotRecord, hard_state: HardState) -> Vec<u8> {
    let records = [
        (CHECKSUM, Vec::new()),
        (METADATA, owner.encode_to_vec()),
        // etcd begins each log with the snapshot of index 0.
        (SNAPSHOT, SnapshotRecord::default().encode_to_vec()),
        (SNAPSHOT, snapshot.encode_to_vec()),
        (HARD_STATE, hard_state.encode_to_vec()),
    ];
    let mut segment = Vec::new();
    let mut checksum = 0;
    for (kind, data) in records {
        checksum = crc32c::crc32c_append(checksum, &data);
        let record = WalRecord { kind, checksum, data: data.into() }.encode_to_vec();
        let len = record.len() as u64;
        let padding = len.next_multiple_of(WORD_BYTES) - len;
        let padding_bits = if padding == 0 { 0 } else { 1 << 63 | padding << 56 };
        segment.extend((len | padding_bits).to_le_bytes());
        segment.extend(record);
        segment.resize(segment.len() + padding as usize, 0);
    }
    segment
}

/// Reads up to `len` bytes. The buffer grows with the bytes that are there, not with `len`.
fn take(from: &mut impl Read, len: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    from.take(len).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Returns whether only zeros are left.
fn is_blank(mut rest: impl Read) -> io::Result<bool> {
    const ZEROS: [u8; 8192] = [0; 8192];
    let mut block = ZEROS;
    while rest.read(&mut block)? > 0 {
        if block != ZEROS {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns whether the bytes at `offset` of a file have only zeros in one of their sectors.
fn has_blank_sector(bytes: &[u8], offset: u64) -> bool {
    let (first, rest) = bytes.split_at(bytes.len().min((SECTOR_BYTES - offset % SECTOR_BYTES) as usize));
    rest.chunks(SECTOR_BYTES as usize).chain([first]).any(|sector| sector.iter().all(|byte| *byte == 0))
}

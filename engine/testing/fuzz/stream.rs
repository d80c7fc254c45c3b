// SPDX-License-Identifier: Apache-2.0
//! Fuzz targets of snapshots: the parts of a stream, and the receiver that makes a store of one.

use std::path::Path;
use std::sync::Arc;

use super::store::{SCHEMA, expect_data_error, options, store};
use super::{Target, fix_last, padded, start};
use crate::db::Db;
use crate::format::header::{PageHeader, seal};
use crate::inspect::{Findings, Store};
use crate::io::Vfs;
use crate::page::{PAGE_BYTES, PageId};
use crate::schema::InstallId;
use crate::sim::SimVfs;
use crate::snapshot::format::{
    FRAME_BYTES_MAX, FRAME_HEADER_BYTES, FRAME_MAGIC, FrameHeader, HEADER_BYTES, StreamHeader, TRAILER_BYTES,
    TRAILER_MAGIC, Trailer,
};
use crate::snapshot::{BackupFiles, SnapshotReceiver, StreamPosition};

pub(super) const HEADER: Target = Target {
    name: "snapshot-header",
    run: |input| {
        StreamHeader::decode(&padded(input))
            .is_ok_and(|header| header.encode() == padded::<HEADER_BYTES>(input))
    },
    fix: |input| fix_last(input, HEADER_BYTES),
    samples: || pieces(3).into_iter().take(1).collect(),
    anchors: |_| vec![0, 64],
};

pub(super) const FRAME: Target = Target {
    name: "snapshot-frame",
    run: |input| {
        let header = known();
        let Ok(frame) = FrameHeader::decode(&padded(input), &header) else { return false };
        assert!(frame.bytes() <= FRAME_BYTES_MAX);
        let pages = input.get(FRAME_HEADER_BYTES..).unwrap_or_default();
        frame.check(&header, pages).is_ok()
    },
    fix: |input| {
        fix_frame(input, &known());
    },
    samples: || {
        pieces(3).into_iter().skip(1).filter(|piece| piece.starts_with(FRAME_MAGIC)).take(3).collect()
    },
    anchors: start,
};

pub(super) const TRAILER: Target = Target {
    name: "snapshot-trailer",
    run: |input| {
        let trailer = Trailer::decode(&padded(input), &known());
        trailer.is_ok_and(|trailer| {
            let encoded = padded(&trailer.encode(&known()));
            assert_eq!(Trailer::decode(&encoded, &known()), Ok(trailer));
            true
        })
    },
    fix: |input| fix_last(input, TRAILER_BYTES),
    samples: || pieces(3).into_iter().rev().take(1).collect(),
    anchors: |_| vec![0, 64],
};

pub(super) const RECEIVER: Target = Target {
    name: "snapshot-receiver",
    run: receive,
    fix: |input| fix_stream(input),
    samples: || vec![pieces(1).concat(), pieces(3).concat()],
    anchors: |input| {
        items(input).into_iter().flat_map(|(from, _)| [from, from + FRAME_HEADER_BYTES]).collect()
    },
};

/// Returns the pieces of a snapshot stream of a store with `checkpoints` checkpoints.
fn pieces(checkpoints: u64) -> Vec<Vec<u8>> {
    let disk = SimVfs::new();
    let snapshot = store(&disk, checkpoints).snapshot().expect("a snapshot").in_frames_of(1);
    let mut stream = snapshot.stream();
    let mut pieces = Vec::new();
    while let Some(piece) = stream.next().expect("a sound store") {
        pieces.push(piece.to_vec());
    }
    pieces
}

/// Returns the header of the snapshot that the samples come from.
fn known() -> StreamHeader {
    thread_local! {
        static KNOWN: StreamHeader = StreamHeader::decode(&padded(&pieces(3)[0])).expect("a header");
    }
    KNOWN.with(StreamHeader::clone)
}

/// Receives the bytes, installs the result and opens it. Returns true if all of that worked. In that case the same
/// bytes must also be readable as a backup without a restore.
fn receive(input: &[u8]) -> bool {
    let disk = SimVfs::new();
    disk.stop_recording();
    disk.plant(Path::new("/backup"), input);
    let backup = expect_data_error(BackupFiles::open(&disk, Path::new("/backup")));
    let dir = Path::new("/copy");
    let temp = Path::new("/copy/incoming.tmp");
    disk.create_dir(dir).expect("a directory");
    let mut receiver = SnapshotReceiver::new(temp, options(&disk)).expect("a file");
    let before = receiver.position();
    assert_eq!(before, StreamPosition::default());
    for chunk in input.chunks(3000) {
        let at = receiver.position();
        if expect_data_error(receiver.push(chunk)).is_none() {
            assert!(receiver.position().frames >= at.frames, "what was taken stays taken");
            return false;
        }
    }
    let Some(received) = expect_data_error(receiver.verify(SCHEMA, &mut |_| {})) else { return false };
    expect_data_error(received.install(&dir.join("engine.db"), InstallId(9)))
        .expect("what was verified is installed");
    let (db, _) = Db::open(dir, SCHEMA, options(&disk)).expect("what was installed opens");
    db.verify().expect("and is whole");
    let backup: Arc<dyn Vfs> = Arc::new(backup.expect("what a receiver takes is a backup"));
    let inspected = Store::open(&backup, Path::new("/backup"), SCHEMA).expect("it has a checkpoint");
    let mut findings = Findings::default();
    for tree in inspected.schema() {
        inspected.check_tree(tree, &mut findings, &mut |_| Ok(())).expect("nobody writes");
    }
    assert_eq!(findings.count, 0, "{findings:?}");
    true
}

/// Returns the start and end of each item of a stream, according to the stream itself.
fn items(input: &[u8]) -> Vec<(usize, usize)> {
    let mut items = vec![(0, HEADER_BYTES.min(input.len()))];
    let mut at = HEADER_BYTES;
    while at < input.len() {
        let len = if input[at..].starts_with(TRAILER_MAGIC) {
            TRAILER_BYTES
        } else {
            let head: [u8; FRAME_HEADER_BYTES] = padded(&input[at..]);
            FRAME_HEADER_BYTES + usize::from(u16::from_le_bytes([head[4], head[5]])) * PAGE_BYTES
        };
        items.push((at, (at + len).min(input.len())));
        at += len;
    }
    items
}

/// Corrects the checksums of a stream: those of its extents and frames, its header and trailer, the counts and the
/// digest.
fn fix_stream(input: &mut [u8]) {
    let mut header = input[..input.len().min(HEADER_BYTES)].to_vec();
    fix_last(&mut header, HEADER_BYTES);
    let Ok(known) = StreamHeader::decode(&padded(&header)) else { return };
    let len = input.len().min(HEADER_BYTES);
    input[..len].copy_from_slice(&header[..len]);
    let mut at = StreamPosition::default();
    for (from, to) in items(input).into_iter().skip(1) {
        let mut item = input[from..to].to_vec();
        if item.starts_with(TRAILER_MAGIC) && item.len() == TRAILER_BYTES {
            for (offset, field) in [(24, at.frames), (32, at.pages), (40, u64::from(at.digest))] {
                let len = if offset == 40 { 4 } else { 8 };
                item[offset..offset + len].copy_from_slice(&field.to_le_bytes()[..len]);
            }
            fix_last(&mut item, TRAILER_BYTES);
        } else if let Some(frame) = fix_frame(&mut item, &known) {
            at = at.after(&known, &frame);
        }
        input[from..to].copy_from_slice(&item);
    }
}

/// Corrects the checksums of a frame, as far as the frame is complete.
fn fix_frame(item: &mut [u8], of: &StreamHeader) -> Option<FrameHeader> {
    let (head, pages) = item.split_first_chunk_mut::<FRAME_HEADER_BYTES>()?;
    let [number, first] = [8, 16].map(|at| u64::from_le_bytes(padded(&head[at..at + 8])));
    let page = PageId::checked(first)?;
    let whole = pages.len() / PAGE_BYTES * PAGE_BYTES;
    let pages = pages.get_mut(..whole).filter(|pages| !pages.is_empty() && pages.len() < FRAME_BYTES_MAX)?;
    let mut at = 0;
    while let Ok(extent) = PageHeader::decode(&pages[at..]) {
        let end = (at + extent.extent_bytes()).min(pages.len());
        let page = PageId::checked(first + (at / PAGE_BYTES) as u64)?;
        seal(&mut pages[at..end], of.uuid, page, extent.birth);
        at = end;
    }
    let frame = FrameHeader::new(of, number, page, pages);
    *head = frame.encode(of);
    Some(frame)
}

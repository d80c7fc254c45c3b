// SPDX-License-Identifier: Apache-2.0
//! The file format of bbolt, the database in which etcd keeps its data: a reader and a writer.
//!
//! Owns      the layout of pages, buckets and pairs, and every check that bytes from outside must pass.
//! Holds     1. the reader loads one path of pages at a time, even from a large file;
//!           2. the writer puts the pages out in order, so the file can be a stream;
//!           3. a corrupt file gives an error that names the page, never a panic or a walk without end.
//! Never     knows what etcd stores in its buckets, or changes a file in place.
//!
//! A file is a sequence of pages. Pages 0 and 1 are meta pages; the valid one with the higher transaction id counts. It
//! names the root bucket, a B+tree whose values are the headers of the other buckets, each a B+tree of its own.

mod format;
mod read;
mod write;

pub use format::PAGE_BYTES;
pub use read::{Bucket, Cursor, Database, ReadAt, ReadError};
pub use write::{Layout, PairSink, WriteError};

// SPDX-License-Identifier: Apache-2.0
//! Compresses the pieces of a snapshot while that makes the transfer faster.
//!
//! Owns      the header that offers zstd, and the choice when to use it.
//! Holds     1. each piece is compressed alone, so a transfer can resume at any piece and change its choice there;
//!           2. no piece grows beyond the largest frame of a snapshot when it is decompressed.
//! Never     reads a clock: the sender passes its times.

use cairn_engine::snapshot::format::FRAME_BYTES_MAX;
use std::{io, time::Duration};
use zstd::bulk::{Compressor, Decompressor};

/// A header of the receiver's answer. Without it the sender compresses nothing.
pub(crate) const ACCEPTS_ZSTD: &str = "x-cairn-accepts-zstd";
/// The first bytes of all that zstd makes. Each plain piece begins with a different magic.
const ZSTD_MAGIC: [u8; 4] = 0xFD2F_B528_u32.to_le_bytes();
const LEVEL: i32 = 1;

/// The buffers between the members hold less than this. The sender ignores this many bytes after a change.
const SETTLE_BYTES: u64 = 6 << 20;
/// A sample of the speed has at least these bytes and this time.
const SAMPLE_BYTES: u64 = 8 << 20;
const SAMPLE_TIME: Duration = Duration::from_millis(200);
/// Compression must make a transfer this many times as fast to be worth its processor time.
const GAIN_MIN: f64 = 1.25;
/// After this many samples the sender tries the other way again.
const PLAIN_SAMPLES: u32 = 16;
const COMPRESSED_SAMPLES: u32 = 128;

/// The bytes of some pieces before compression, the time in which the sender made them, and the time for which it
/// waited until the connection took them.
#[derive(Clone, Copy, Default)]
pub(crate) struct SpeedSample {
    pub bytes: u64,
    pub worked: Duration,
    pub waited: Duration,
}

/// Finds out by trial whether the link is the limit. A sender that waits cannot distinguish a slow link from a slow
/// disk at the other end, but compression only helps against the first.
pub(crate) struct CompressionTuner {
    compresses: bool,
    settle_bytes: u64,
    sample: SpeedSample,
    /// Samples until the next trial.
    samples_left: u32,
    plain_bytes_per_s: f64,
}

impl CompressionTuner {
    pub(crate) fn new() -> CompressionTuner {
        CompressionTuner {
            compresses: false,
            settle_bytes: SETTLE_BYTES,
            sample: SpeedSample::default(),
            samples_left: 0,
            plain_bytes_per_s: 0.0,
        }
    }

    /// Returns whether the next piece should be compressed.
    pub(crate) fn compresses(&self) -> bool {
        self.compresses
    }

    /// Takes in a piece that was sent.
    pub(crate) fn record(&mut self, piece: SpeedSample) {
        if self.settle_bytes > 0 {
            self.settle_bytes = self.settle_bytes.saturating_sub(piece.bytes);
            return;
        }
        self.sample.bytes += piece.bytes;
        self.sample.worked += piece.worked;
        self.sample.waited += piece.waited;
        if self.sample.bytes >= SAMPLE_BYTES && self.sample.worked + self.sample.waited >= SAMPLE_TIME {
            self.decide();
        }
    }

    fn decide(&mut self) {
        let SpeedSample { bytes, worked, waited } = std::mem::take(&mut self.sample);
        let bytes_per_s = bytes as f64 / (worked + waited).as_secs_f64();
        self.samples_left = self.samples_left.saturating_sub(1);
        if !self.compresses {
            self.plain_bytes_per_s = bytes_per_s;
            if self.samples_left == 0 && waited > worked {
                self.switch(COMPRESSED_SAMPLES);
            }
        } else if bytes_per_s < self.plain_bytes_per_s * GAIN_MIN {
            self.switch(PLAIN_SAMPLES);
        } else if self.samples_left == 0 {
            self.switch(0);
        }
    }

    fn switch(&mut self, samples: u32) {
        self.compresses = !self.compresses;
        self.settle_bytes = SETTLE_BYTES;
        self.samples_left = samples;
    }
}

/// The sender's end.
pub(crate) struct PieceEncoder {
    compressor: Compressor<'static>,
    buffer: Vec<u8>,
}

impl PieceEncoder {
    pub(crate) fn new() -> io::Result<PieceEncoder> {
        Ok(PieceEncoder { compressor: Compressor::new(LEVEL)?, buffer: Vec::new() })
    }

    /// Returns the compressed piece, or the piece itself if that is no larger.
    pub(crate) fn encode<'a>(&'a mut self, piece: &'a [u8]) -> io::Result<&'a [u8]> {
        self.buffer.clear();
        self.buffer.reserve(zstd::zstd_safe::compress_bound(piece.len()));
        let bytes = self.compressor.compress_to_buffer(piece, &mut self.buffer)?;
        Ok(if bytes < piece.len() { &self.buffer[..] } else { piece })
    }
}

/// The receiver's end.
pub(super) struct PieceDecoder {
    decompressor: Decompressor<'static>,
    /// zstd fills it up to its capacity, and never grows it.
    buffer: Vec<u8>,
}

impl PieceDecoder {
    pub(super) fn new() -> io::Result<PieceDecoder> {
        Ok(PieceDecoder { decompressor: Decompressor::new()?, buffer: Vec::with_capacity(FRAME_BYTES_MAX) })
    }

    /// Returns the piece in a frame, whether it is compressed or not.
    pub(super) fn decode<'a>(&'a mut self, frame: &'a [u8]) -> io::Result<&'a [u8]> {
        if !frame.starts_with(&ZSTD_MAGIC) {
            return Ok(frame);
        }
        self.buffer.clear();
        self.decompressor.decompress_to_buffer(frame, &mut self.buffer)?;
        Ok(&self.buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_engine::snapshot::format::{FRAME_MAGIC, HEADER_MAGIC, TRAILER_MAGIC};

    const PIECES: u32 = 10_000;

    /// Sends pieces of 1 MiB, at these speeds in MiB per second. The sender reads 1,500 and compresses 400. Returns the
    /// percentage that it compressed.
    fn percent_compressed(tuner: &mut CompressionTuner, link: f64, receiver: f64, ratio: f64) -> u32 {
        let mut compressed = 0;
        for _ in 0..PIECES {
            let (worked, on_link) = match tuner.compresses() {
                true => (1.0 / 1500.0 + 1.0 / 400.0, 1.0 / ratio / link),
                false => (1.0 / 1500.0, 1.0 / link),
            };
            let waited = (on_link.max(1.0 / receiver) - worked).max(0.0);
            compressed += u32::from(tuner.compresses());
            let [worked, waited] = [worked, waited].map(Duration::from_secs_f64);
            tuner.record(SpeedSample { bytes: 1 << 20, worked, waited });
        }
        compressed * 100 / PIECES
    }

    #[test]
    fn a_sender_compresses_only_where_that_is_faster() {
        for (what, link, receiver, ratio, percent) in [
            ("100 Mbit/s", 12.0, 900.0, 4.0, 95..=100),
            ("1 Gbit/s", 115.0, 900.0, 4.0, 95..=100),
            ("10 Gbit/s", 1150.0, 900.0, 4.0, 0..=0),
            ("a link that is faster than zstd", 500.0, 900.0, 4.0, 0..=10),
            ("a slow disk at the receiver", 1150.0, 100.0, 4.0, 0..=10),
            ("encrypted values", 115.0, 900.0, 1.0, 0..=10),
        ] {
            let found = percent_compressed(&mut CompressionTuner::new(), link, receiver, ratio);
            assert!(percent.contains(&found), "{what}: {found} %");
        }
    }

    #[test]
    fn a_sender_follows_a_link_that_changes() {
        let mut tuner = CompressionTuner::new();
        let found = [1150.0, 12.0, 1150.0].map(|link| percent_compressed(&mut tuner, link, 900.0, 4.0) > 80);
        assert_eq!(found, [false, true, false]);
    }

    #[test]
    fn plain_and_compressed_pieces_arrive_as_they_were() {
        let (mut encoder, mut decoder) =
            (PieceEncoder::new().expect("memory"), PieceDecoder::new().expect("memory"));
        for magic in [&HEADER_MAGIC[..], FRAME_MAGIC, TRAILER_MAGIC] {
            for bytes in [magic.len(), 5000, FRAME_BYTES_MAX] {
                let mut piece = magic.to_vec();
                piece.resize(bytes, 7);
                let sent = encoder.encode(&piece).expect("memory");
                assert!(sent.len() <= bytes.min(1000));
                assert!(decoder.decode(sent).expect("whole") == piece);
                assert!(decoder.decode(&piece).expect("whole") == piece);
            }
        }
    }

    #[test]
    fn a_piece_that_is_too_large_or_cut_is_refused_and_takes_no_memory() {
        let compress = |bytes| zstd::bulk::compress(&vec![0; bytes], LEVEL).expect("memory");
        // A stream does not state its size.
        let streamed = zstd::encode_all(&vec![0; 2 * FRAME_BYTES_MAX][..], LEVEL).expect("memory");
        let (largest, mut decoder) = (compress(FRAME_BYTES_MAX), PieceDecoder::new().expect("memory"));
        let cut = largest[..largest.len() - 1].to_vec();
        for frame in [compress(FRAME_BYTES_MAX + 1), largest.repeat(2), streamed, cut] {
            assert!(decoder.decode(&frame).is_err());
            assert_eq!(decoder.buffer.capacity(), FRAME_BYTES_MAX);
        }
    }
}

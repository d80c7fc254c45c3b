// SPDX-License-Identifier: Apache-2.0
//! Decodes the Huffman code of HPACK.
//!
//! Holds     the output is at most 8/5 of the input.
//! Never     encodes.

/// The length of each byte's code in bits (RFC 7541, appendix B). The code of 30 ones is left over, and is an error.
const LENGTHS: [u8; 256] = [
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 30, 28, 28, 28,
    28, 28, 28, 28, 28, 28, 6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6, 5, 5, 5, 6, 6, 6, 6, 6,
    6, 6, 7, 8, 15, 6, 12, 10, 13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 8, 7,
    8, 13, 19, 13, 14, 6, 15, 5, 6, 5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6, 6, 5, 6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7,
    15, 11, 14, 13, 28, 20, 22, 20, 20, 22, 22, 22, 23, 22, 23, 23, 23, 23, 23, 24, 23, 24, 24, 22, 23, 24,
    23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24, 22, 21, 20, 22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23,
    23, 21, 21, 22, 21, 23, 22, 23, 23, 20, 22, 22, 22, 23, 22, 22, 23, 26, 26, 20, 19, 22, 23, 22, 25, 26,
    26, 26, 27, 27, 26, 24, 25, 19, 21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28, 27, 27, 27, 20, 24, 20,
    21, 22, 21, 21, 23, 22, 22, 25, 25, 24, 24, 26, 23, 26, 27, 26, 26, 27, 27, 27, 27, 27, 28, 27, 27, 27,
    27, 27, 26,
];
const SHORTEST: usize = 5;
const LONGEST: usize = 30;

struct HuffmanTable {
    /// The bytes in the order of their codes.
    bytes: [u8; 256],
    /// For each length, the first value after its codes, and the first index in `bytes` after theirs.
    ends: [(u64, usize); LONGEST + 1],
}

static CODES: HuffmanTable = {
    let mut codes = HuffmanTable { bytes: [0; 256], ends: [(0, 0); LONGEST + 1] };
    let mut len = SHORTEST;
    let mut code = 0;
    let mut index = 0;
    while len <= LONGEST {
        let mut byte = 0;
        while byte < LENGTHS.len() {
            if LENGTHS[byte] as usize == len {
                codes.bytes[index] = byte as u8;
                code += 1;
                index += 1;
            }
            byte += 1;
        }
        codes.ends[len] = (code, index);
        len += 1;
        code <<= 1;
    }
    codes
};

/// The length and the byte of the code with which eight bits begin. The length is 0 if the code is longer. Letters,
/// digits and the usual signs all have short codes.
static SHORT_CODES: [(u8, u8); 256] = {
    let mut short = [(0, 0); 256];
    let mut filled = 0;
    let mut index = 0;
    while LENGTHS[CODES.bytes[index] as usize] <= 8 {
        let byte = CODES.bytes[index];
        let len = LENGTHS[byte as usize];
        let end = filled + (1 << (8 - len));
        while filled < end {
            short[filled] = (len, byte);
            filled += 1;
        }
        index += 1;
    }
    short
};

/// Appends the decoded bytes to `out`. Returns false if `coded` is not valid.
pub(super) fn decode(coded: &[u8], out: &mut Vec<u8>) -> bool {
    let mut coded = coded.iter();
    // The unread bits are the highest `count` of `bits`.
    let mut bits = 0u64;
    let mut count = 0;
    loop {
        while count <= 56
            && let Some(&byte) = coded.next()
        {
            count += 8;
            bits |= u64::from(byte) << (64 - count);
        }
        // Short codes need no further check while eight bits are left.
        let mut run = [0; 16];
        let mut run_len = 0;
        while count >= 8
            && let (len @ 1.., byte) = SHORT_CODES[(bits >> 56) as usize]
        {
            run[run_len] = byte;
            run_len += 1;
            bits <<= len;
            count -= usize::from(len);
        }
        if run_len > 0 {
            out.extend_from_slice(&run[..run_len]);
            continue;
        }
        let Some((len, byte)) = first_code(bits).filter(|(len, _)| *len <= count) else {
            // Only ones may fill the last byte.
            return count < 8 && bits.leading_ones() as usize == count;
        };
        out.push(byte);
        bits <<= len;
        count -= len;
    }
}

/// Returns the length and the byte of the code in the highest of `bits`.
fn first_code(bits: u64) -> Option<(usize, u8)> {
    let first = |len: usize| bits >> (64 - len);
    let (len, byte) = SHORT_CODES[first(8) as usize];
    if len > 0 {
        return Some((usize::from(len), byte));
    }
    let len = (9..LONGEST + 1).find(|&len| first(len) < CODES.ends[len].0)?;
    let (end, index) = CODES.ends[len];
    Some((len, CODES.bytes[index - (end - first(len)) as usize]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_pair_of_bytes_from_another_encoder_is_decoded() {
        for pair in (0..=u16::MAX).map(u16::to_be_bytes) {
            let (mut coded, mut out) = (Vec::new(), Vec::new());
            httlib_huffman::encode(&pair, &mut coded).expect("every byte has a code");
            assert!(decode(&coded, &mut out));
            assert_eq!(out, pair);
        }
    }

    #[test]
    fn wrong_padding_and_the_spare_code_are_refused() {
        // The code of `a` is 00011.
        assert!(decode(&[0b0001_1111], &mut Vec::new()));
        for coded in [&[0b0001_1110][..], &[0b0001_1111, 0xff], &[0xff; 4], &[0xff, 0xff, 0xff, 0xfc, 0x7f]] {
            assert!(!decode(coded, &mut Vec::new()), "{coded:x?}");
        }
    }
}

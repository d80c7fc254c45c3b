// SPDX-License-Identifier: Apache-2.0
//! Numbers in protobuf's encoding: seven bits in each byte, least significant first.
//!
//! Never     reads past the end of its input, or accepts more than 64 bits.

/// Appends `n`.
#[inline]
pub(crate) fn put(out: &mut Vec<u8>, mut n: u64) {
    while n >= 0x80 {
        out.push(n as u8 | 0x80);
        n >>= 7;
    }
    out.push(n as u8);
}

/// Returns the number of bytes that [`put`] writes for `n`.
#[inline]
pub(crate) fn len(n: u64) -> usize {
    // Nine sixty-fourths are close enough to a seventh, and need no division.
    ((n | 1).ilog2() as usize * 9 + 73) / 64
}

/// Takes one number from the start of `input`. Returns `None` if it is incomplete or too large.
#[inline(always)]
pub(crate) fn take(input: &mut &[u8]) -> Option<u64> {
    let (n, rest) = match *input {
        [low @ ..0x80, rest @ ..] => (u64::from(*low), rest),
        [low, high @ ..0x80, rest @ ..] => (u64::from(low & 0x7f) | u64::from(*high) << 7, rest),
        [low, middle, high @ ..0x80, rest @ ..] => {
            (u64::from(low & 0x7f) | u64::from(middle & 0x7f) << 7 | u64::from(*high) << 14, rest)
        }
        _ => split_long(input)?,
    };
    *input = rest;
    Some(n)
}

#[inline]
fn split_long(input: &[u8]) -> Option<(u64, &[u8])> {
    let mut n = 0_u64;
    for (i, &byte) in input.iter().enumerate().take(10) {
        let bits = u64::from(byte & 0x7f);
        if i == 9 && bits > 1 {
            return None;
        }
        n |= bits << (7 * i);
        if byte & 0x80 == 0 {
            return Some((n, &input[i + 1..]));
        }
    }
    None
}

/// Maps signed numbers with small absolute values to small numbers.
pub(crate) fn zigzag(n: i64) -> u64 {
    ((n << 1) ^ (n >> 63)) as u64
}

/// Reverses [`zigzag`].
pub(crate) fn unzigzag(n: u64) -> i64 {
    (n >> 1) as i64 ^ -((n & 1) as i64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_come_back_and_say_their_length() {
        for shift in 0..64 {
            for n in [1_u64 << shift, (1 << shift) - 1, u64::MAX >> shift] {
                let mut out = Vec::new();
                put(&mut out, n);
                assert_eq!(out.len(), len(n), "{n}");
                let mut input = &out[..];
                assert_eq!((take(&mut input), input.len()), (Some(n), 0));
                assert_eq!(zigzag(unzigzag(n)), n);
                assert_eq!(take(&mut &out[..out.len() - 1]), None, "{n} cut short");
            }
        }
        assert_eq!((zigzag(0), zigzag(-1), zigzag(1), zigzag(i64::MIN)), (0, 1, 2, u64::MAX));
    }

    #[test]
    fn more_than_64_bits_are_refused() {
        assert_eq!(take(&mut &[0xff; 10][..]), None);
        assert_eq!(take(&mut &[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 2][..]), None);
    }
}

// SPDX-License-Identifier: Apache-2.0
//! How a request names all keys that begin with a prefix.
//!
//! Owns      the end of such a range (KV-5).
//! Holds     a zero byte as the end means that the range has none.
//! Never     changes the start: an empty prefix is the caller's to replace.

/// Returns the first key after all keys that begin with `prefix`, or a zero byte if there is none.
pub fn end_of_prefix(prefix: &[u8]) -> Vec<u8> {
    match prefix.iter().rposition(|byte| *byte < u8::MAX) {
        Some(last) => [&prefix[..last], &[prefix[last] + 1]].concat(),
        None => vec![0],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule: KV-5
    #[test]
    fn the_end_of_a_prefix_is_the_next_key_that_does_not_begin_with_it() {
        assert_eq!(end_of_prefix(b"a/"), b"a0");
        assert_eq!(end_of_prefix(b"a\xff\xff"), b"b");
        assert_eq!(end_of_prefix(b"\xff\xff"), b"\0");
        assert_eq!(end_of_prefix(b""), b"\0");
    }
}

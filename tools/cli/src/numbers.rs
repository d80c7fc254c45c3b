// SPDX-License-Identifier: Apache-2.0
//! Whole numbers for people.
//!
//! Owns      the commas between thousands, and the plural of a counted noun.
//! Never     rounds.

/// Returns a number with commas between its thousands.
pub fn grouped(number: u64) -> String {
    match number / 1000 {
        0 => number.to_string(),
        thousands => format!("{},{:03}", grouped(thousands), number % 1000),
    }
}

/// Returns a count with its noun, such as `1 key` or `2,000 keys`.
pub fn counted(count: u64, noun: &str) -> String {
    let plural = if count == 1 { "" } else { "s" };
    format!("{} {noun}{plural}", grouped(count))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thousands_have_commas() {
        assert_eq!([0, 999, 1000, 1_002_030].map(grouped), ["0", "999", "1,000", "1,002,030"]);
    }

    #[test]
    fn only_one_is_singular() {
        assert_eq!([0, 1, 2000].map(|count| counted(count, "key")), ["0 keys", "1 key", "2,000 keys"]);
    }
}

// SPDX-License-Identifier: Apache-2.0
//! Formats numbers, times and shell words for people, so that all tools and the console show them alike.

/// Returns a number with commas between its thousands.
pub fn grouped(number: u64) -> String {
    match number / 1000 {
        0 => number.to_string(),
        thousands => format!("{},{:03}", grouped(thousands), number % 1000),
    }
}

/// Returns a rate or a mean. Only a small one has a decimal.
pub fn rounded(number: f64) -> String {
    if (0.05..9.95).contains(&number) { format!("{number:.1}") } else { grouped(number.round() as u64) }
}

/// Returns a count with its noun, such as `1 key` or `2,000 keys`.
pub fn counted(count: u64, noun: &str) -> String {
    format!("{} {noun}{}", grouped(count), if count == 1 { "" } else { "s" })
}

/// Returns a size in binary units: `0 B`, `1023 B`, `1.0 KiB`, `2.5 GiB`.
pub fn size(bytes: u64) -> String {
    const UNITS: [&str; 6] = ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    if bytes < 1024 {
        return format!("{bytes} B");
    }
    let mut value = bytes as f64 / 1024.0;
    let mut unit = 0;
    // `1024.0 KiB` would be odd, so a value that rounds up to it is printed in the next unit.
    while value >= 1023.95 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    format!("{value:.1} {}", UNITS[unit])
}

/// Returns a time in its largest unit, such as `250 ms`, `40 s` or `60 min`.
pub fn span(ms: f64) -> String {
    const UNITS: [(f64, f64, &str); 4] = [
        (172_800_000.0, 86_400_000.0, "days"),
        (7_200_000.0, 3_600_000.0, "h"),
        (120_000.0, 60_000.0, "min"),
        (1000.0, 1000.0, "s"),
    ];
    let (_, unit_ms, unit) =
        UNITS.into_iter().find(|(from_ms, ..)| ms >= *from_ms).unwrap_or((0.0, 1.0, "ms"));
    if ms > 0.0 && ms < 0.05 { "<0.1 ms".to_owned() } else { format!("{} {unit}", rounded(ms / unit_ms)) }
}

/// Returns a text as one word of a command line.
pub fn shell_word(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/_-.:@,=+".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// Returns the value of a setting for a person. A size gets a unit only if that keeps it exact.
pub fn setting_value(name: &str, value: &str) -> String {
    const UNITS: [(u64, &str); 6] = [
        (1 << 30, "GiB"),
        (1_000_000_000, "GB"),
        (1 << 20, "MiB"),
        (1_000_000, "MB"),
        (1 << 10, "KiB"),
        (1000, "kB"),
    ];
    let bytes = value.parse::<u64>().unwrap_or_default();
    match UNITS.into_iter().find(|(unit, _)| bytes >= *unit && bytes.is_multiple_of(*unit)) {
        Some((unit, symbol)) if name.ends_with("-bytes") => format!("{}{symbol}", bytes / unit),
        _ if value.is_empty() => "none".to_owned(),
        _ => value.to_owned(),
    }
}

/// Returns how long ago something happened.
pub fn ago(age_ms: i64) -> String {
    match age_ms / 1000 {
        ..1 => "just now".to_owned(),
        seconds @ 1..10 => format!("{seconds} s ago"),
        _ => format!("{} ago", span(age_ms as f64)),
    }
}

/// Returns a part of a whole in whole percent.
pub fn percent(part: f64, whole: f64) -> u32 {
    if whole > 0.0 { (100.0 * part / whole).round() as u32 } else { 0 }
}

/// Returns names as `a`, `a and b`, or `a, b and c`.
pub fn listed(names: &[&str]) -> String {
    match names.split_last() {
        Some((last, others @ [_, ..])) => format!("{} and {last}", others.join(", ")),
        _ => names.concat(),
    }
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

    #[test]
    fn a_size_has_the_largest_unit_that_it_fills() {
        let sizes = [0, 1023, 1024, 1536, (1 << 20) - 1, 5 << 30, u64::MAX].map(size);
        assert_eq!(sizes, ["0 B", "1023 B", "1.0 KiB", "1.5 KiB", "1.0 MiB", "5.0 GiB", "16.0 EiB"]);
    }

    #[test]
    fn a_word_is_quoted_unless_a_shell_leaves_it_alone() {
        assert_eq!(
            ["--a=/b,c", "", "a b", "it's"].map(shell_word),
            ["--a=/b,c", "''", "'a b'", r"'it'\''s'"]
        );
    }

    #[test]
    fn figures_are_rounded_for_people() {
        assert_eq!([0.01, 0.26, 9.96, 1_234_005.4].map(rounded), ["0", "0.3", "10", "1,234,005"]);
        assert_eq!([0.4, 1500.0, 3_600_000.0, 9e8].map(span), ["0.4 ms", "1.5 s", "60 min", "10 days"]);
        assert_eq!([-5, 2500, 61_000].map(ago), ["just now", "2 s ago", "61 s ago"]);
        assert_eq!([&["a"][..], &["a", "b", "c"]].map(listed), ["a", "a, b and c"]);
    }
}

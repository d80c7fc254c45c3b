// SPDX-License-Identifier: Apache-2.0
//! Compares the hashes that members report, to find out whether their stores are equal, and which are wrong if not.
//!
//! Owns      the rules for three comparisons: the hashes from compactions, the hashes of whole stores, and the hashes
//!           that a member compares before it starts (CO-1, CO-3, CO-4).
//! Holds     1. two hashes are compared only if they have the same revision and the same compact revision (HASH-17);
//!           2. a member that did not answer, or has no comparable hash, gets no blame, and does not count towards a
//!              majority;
//!           3. a member that agrees with a majority of all members gets no blame. Without a majority no single
//!              member gets the blame.
//! Never     asks a member, or reads a store.

use cairn_mvcc::HashDone;
use std::collections::BTreeMap;

/// The result of a comparison.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HashComparison {
    /// All members have equal stores.
    Equal,
    /// All comparable members have equal stores. Some could not be compared.
    Open,
    /// These members differ from the majority of all members.
    Odd(Vec<u64>),
    /// Some members differ, and no majority shows which are right.
    Divided,
}

/// The member id of an alarm that does not say which member is corrupt (AL-1).
pub(crate) const NOBODY: u64 = 0;

impl HashComparison {
    /// Returns the members to raise the alarm for.
    pub fn blamed(&self) -> &[u64] {
        match self {
            HashComparison::Equal | HashComparison::Open => &[],
            HashComparison::Odd(members) => members,
            HashComparison::Divided => &[NOBODY],
        }
    }
}

/// What a member reports, as far as it is comparable.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum HashClaim {
    Hash(u32),
    /// The member has applied revisions that its leader, which commits them, does not have.
    Ahead,
}

/// Compares the hashes from one compaction: this member's own, and those of all its peers. `None` means that a peer
/// sent no hash (CO-4).
pub fn compare_compaction(own: (u64, HashDone), peers: &[(u64, Option<HashDone>)]) -> HashComparison {
    let claim = |reported: &HashDone| comparable(&own.1, reported).then_some(HashClaim::Hash(reported.hash));
    by_majority(own, peers, claim)
}

/// Compares the hashes of whole stores at one revision. The leader hashes its own store before it asks its peers.
/// Then it confirms that it still leads, and hashes its newest revision again as `second` (CO-3).
pub fn compare_stores(
    (id, first): (u64, HashDone),
    second: HashDone,
    peers: &[(u64, Option<HashDone>)],
) -> HashComparison {
    if comparable(&first, &second) && first.hash != second.hash {
        return HashComparison::Odd(vec![id]);
    }
    let claim = |reported: &HashDone| {
        let ahead =
            reported.revision > second.revision || reported.compact_revision > second.compact_revision;
        if ahead {
            return Some(HashClaim::Ahead);
        }
        comparable(&first, reported).then_some(HashClaim::Hash(reported.hash))
    };
    by_majority((id, first), peers, claim)
}

/// What a starting member learns from its peers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StartComparison {
    /// The peers whose stores differ.
    pub differs_from: Vec<u64>,
    /// The member must not start.
    pub refuses: bool,
}

/// Compares the store of a starting member with those of its peers at the same revision. Refuses the start if a
/// majority of all members agrees on another hash. With `strict`, one different peer is enough (CO-1).
pub fn compare_at_start(own: &HashDone, peers: &[(u64, Option<HashDone>)], strict: bool) -> StartComparison {
    let mut others: BTreeMap<u32, usize> = BTreeMap::new();
    let mut differs_from = Vec::new();
    for (id, reported) in peers {
        let Some(reported) =
            reported.filter(|reported| comparable(own, reported) && reported.hash != own.hash)
        else {
            continue;
        };
        *others.entry(reported.hash).or_default() += 1;
        differs_from.push(*id);
    }
    let most = others.into_values().max().unwrap_or_default();
    let refuses = if strict { most > 0 } else { is_majority(most, peers.len() + 1) };
    StartComparison { differs_from, refuses }
}

/// Returns whether equal stores must have equal hashes here.
fn comparable(a: &HashDone, b: &HashDone) -> bool {
    (a.hash_revision, a.compact_revision) == (b.hash_revision, b.compact_revision)
}

fn is_majority(count: usize, members: usize) -> bool {
    count > members / 2
}

fn by_majority(
    (id, own): (u64, HashDone),
    peers: &[(u64, Option<HashDone>)],
    claim: impl Fn(&HashDone) -> Option<HashClaim>,
) -> HashComparison {
    let claims = peers.iter().filter_map(|(id, reported)| Some((*id, claim(reported.as_ref()?)?)));
    let claims: Vec<(u64, HashClaim)> = [(id, HashClaim::Hash(own.hash))].into_iter().chain(claims).collect();
    let mut groups: BTreeMap<HashClaim, usize> = BTreeMap::new();
    for (_, claim) in &claims {
        *groups.entry(*claim).or_default() += 1;
    }
    if groups.len() == 1 {
        return if claims.len() == peers.len() + 1 { HashComparison::Equal } else { HashComparison::Open };
    }
    let right = groups.into_iter().find(|(_, count)| is_majority(*count, peers.len() + 1));
    let Some((right, _)) = right else { return HashComparison::Divided };
    HashComparison::Odd(claims.into_iter().filter(|(_, claim)| *claim != right).map(|(id, _)| id).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::{Expect, expect};
    use std::fmt::Write as _;

    /// Parses `hash@revision/compact`. `!now` at the end gives the newest revision, if it is not the hashed one. `-`
    /// means no hash.
    fn reported(text: &str) -> Option<HashDone> {
        let (hash, rest) = text.split_once('@')?;
        let (revision, rest) = rest.split_once('/').expect("a compact revision");
        let (compact, now) = rest.split_once('!').unwrap_or((rest, revision));
        let number = |text: &str| text.parse().unwrap_or_else(|_| panic!("a number, not {text:?}"));
        Some(HashDone {
            revision: number(now),
            hash: u32::from_str_radix(hash, 16).expect("a hash"),
            compact_revision: number(compact),
            hash_revision: number(revision),
        })
    }

    /// Parses a row of members, numbered from 1. The first is the member that runs the comparison.
    fn members(row: &str) -> (HashDone, Vec<(u64, Option<HashDone>)>) {
        let mut all = row.split_whitespace().zip(1..).map(|(text, id)| (id, reported(text)));
        let own = all.next().and_then(|(_, own)| own).expect("a hash of its own");
        (own, all.collect())
    }

    fn check(rows: &str, judge: impl Fn(&str) -> String, expected: Expect) {
        let mut table = String::new();
        for row in rows.lines().map(str::trim) {
            writeln!(table, "{row} -> {}", judge(row)).expect("a string takes all");
        }
        expected.assert_eq(&table);
    }

    // rule: HASH-17
    #[test]
    fn a_majority_of_all_members_tells_who_is_odd_at_a_compaction() {
        check(
            "a@9/2
             a@9/2 a@9/2 a@9/2
             a@9/2 a@9/2 -
             a@9/2 - -
             a@9/2 a@9/2 b@9/2
             b@9/2 a@9/2 a@9/2
             a@9/2 b@9/2 -
             b@9/2 a@9/2
             a@9/2 b@9/2 c@9/2
             a@9/2 a@9/2 b@9/9
             a@9/2 b@9/9 b@9/9
             a@9/2 a@9/2 b@9/-1
             a@9/2 a@9/2 b@8/2
             a@9/2 b@9/2 a@9/4
             a@9/2 a@9/2 a@9/2 b@9/2 c@9/2
             a@9/2 a@9/2 b@9/2 b@9/2 -
             a@9/2 a@9/2 b@9/2 b@9/2",
            |row| {
                let (own, peers) = members(row);
                format!("{:?}", compare_compaction((1, own), &peers))
            },
            expect![[r#"
                a@9/2 -> Equal
                a@9/2 a@9/2 a@9/2 -> Equal
                a@9/2 a@9/2 - -> Open
                a@9/2 - - -> Open
                a@9/2 a@9/2 b@9/2 -> Odd([3])
                b@9/2 a@9/2 a@9/2 -> Odd([1])
                a@9/2 b@9/2 - -> Divided
                b@9/2 a@9/2 -> Divided
                a@9/2 b@9/2 c@9/2 -> Divided
                a@9/2 a@9/2 b@9/9 -> Open
                a@9/2 b@9/9 b@9/9 -> Open
                a@9/2 a@9/2 b@9/-1 -> Open
                a@9/2 a@9/2 b@8/2 -> Open
                a@9/2 b@9/2 a@9/4 -> Divided
                a@9/2 a@9/2 a@9/2 b@9/2 c@9/2 -> Odd([4, 5])
                a@9/2 a@9/2 b@9/2 b@9/2 - -> Divided
                a@9/2 a@9/2 b@9/2 b@9/2 -> Divided
            "#]],
        );
    }

    // The first column is the leader's hash before it asks its peers, the second its hash afterwards.
    #[test]
    fn who_has_what_its_leader_does_not_know_is_odd_and_who_lags_is_not() {
        check(
            "a@9/2 a@9/2 a@9/2 a@9/2
             a@9/2 c@9/2 a@9/2 a@9/2
             a@9/2 c@9/4 a@9/2 a@9/2
             a@9/2 c@12/4 a@9/2!12 a@9/2!11
             a@9/2 c@12/4 a@9/2 b@9/4
             a@9/2 c@12/4 a@9/2 b@9/9
             a@9/2 c@12/4 a@9/2 b@9/2!13
             a@9/2 c@12/4 b@9/2!13 b@9/2!13
             a@9/2 c@12/4 a@9/2 b@9/2
             a@9/2 c@12/4 b@9/2 b@9/2
             a@9/2 c@12/4 - b@9/2
             a@9/2 c@12/4 - -",
            |row| {
                let (first, mut others) = members(row);
                let (_, second) = others.remove(0);
                let verdict = compare_stores((1, first), second.expect("a hash of its own"), &others);
                format!("{verdict:?}")
            },
            expect![[r#"
                a@9/2 a@9/2 a@9/2 a@9/2 -> Equal
                a@9/2 c@9/2 a@9/2 a@9/2 -> Odd([1])
                a@9/2 c@9/4 a@9/2 a@9/2 -> Equal
                a@9/2 c@12/4 a@9/2!12 a@9/2!11 -> Equal
                a@9/2 c@12/4 a@9/2 b@9/4 -> Open
                a@9/2 c@12/4 a@9/2 b@9/9 -> Odd([4])
                a@9/2 c@12/4 a@9/2 b@9/2!13 -> Odd([4])
                a@9/2 c@12/4 b@9/2!13 b@9/2!13 -> Odd([1])
                a@9/2 c@12/4 a@9/2 b@9/2 -> Odd([4])
                a@9/2 c@12/4 b@9/2 b@9/2 -> Odd([1])
                a@9/2 c@12/4 - b@9/2 -> Divided
                a@9/2 c@12/4 - - -> Open
            "#]],
        );
    }

    #[test]
    fn a_member_starts_unless_most_others_agree_on_something_else() {
        check(
            "a@9/2 a@9/2 a@9/2
             a@9/2 - -
             a@9/2 b@9/2 b@9/2
             a@9/2 a@9/2 b@9/2
             a@9/2 - b@9/2
             a@9/2 b@9/2 c@9/2
             a@9/2 b@9/4 b@9/4
             a@9/2 b@8/2 b@8/2
             a@9/2 b@9/2
             a@9/2 b@9/2 b@9/2 b@9/2 -
             a@9/2 b@9/2 b@9/2 - -",
            |row| {
                let (own, peers) = members(row);
                let [lenient, strict] = [false, true].map(|strict| compare_at_start(&own, &peers, strict));
                assert_eq!(lenient.differs_from, strict.differs_from);
                let refuses = (lenient.refuses, strict.refuses);
                format!("{:?} refused {refuses:?}", lenient.differs_from)
            },
            expect![[r#"
                a@9/2 a@9/2 a@9/2 -> [] refused (false, false)
                a@9/2 - - -> [] refused (false, false)
                a@9/2 b@9/2 b@9/2 -> [2, 3] refused (true, true)
                a@9/2 a@9/2 b@9/2 -> [3] refused (false, true)
                a@9/2 - b@9/2 -> [3] refused (false, true)
                a@9/2 b@9/2 c@9/2 -> [2, 3] refused (false, true)
                a@9/2 b@9/4 b@9/4 -> [] refused (false, false)
                a@9/2 b@8/2 b@8/2 -> [] refused (false, false)
                a@9/2 b@9/2 -> [2] refused (false, true)
                a@9/2 b@9/2 b@9/2 b@9/2 - -> [2, 3, 4] refused (true, true)
                a@9/2 b@9/2 b@9/2 - - -> [2, 3] refused (false, true)
            "#]],
        );
    }

    #[test]
    fn an_alarm_names_the_odd_ones_or_nobody() {
        for (verdict, blamed) in [
            (HashComparison::Equal, vec![]),
            (HashComparison::Open, vec![]),
            (HashComparison::Odd(vec![3, 4]), vec![3, 4]),
            (HashComparison::Divided, vec![NOBODY]),
        ] {
            assert_eq!(verdict.blamed(), blamed);
        }
    }
}

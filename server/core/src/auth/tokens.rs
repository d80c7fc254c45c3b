// SPDX-License-Identifier: Apache-2.0
//! Simple tokens: the user of each, and its last use (AU-25).
//!
//! Owns      the tokens that this member knows. They are only in memory, and a restart forgets them.
//! Holds     1. a token expires once it was unused for its TTL, even if no sweep has removed it yet;
//!           2. each use restarts that time;
//!           3. the number of tokens is bounded, in total and for each user. At a bound, a new token replaces the one
//!              that was unused for longest among a few neighbours;
//!           4. a login looks at only a few tokens, no matter how many exist, because all writers wait while it is
//!              applied.
//! Never     invents a token: the proposer drew its letters, and the index of its entry is its number.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    fmt,
    ops::Bound,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

/// The number of letters before the point of a token.
pub const LETTERS: usize = 16;
/// The maximum number of tokens that a member keeps. With etcd's TTL of 300 seconds, this allows 3,000 logins per
/// second.
const TOKENS_MAX: usize = 1 << 20;
/// The maximum number of tokens of one user. Many clients may share a user name, and one user must not evict the tokens
/// of all others.
const TOKENS_PER_USER_MAX: usize = 1 << 16;
/// How many tokens are compared to find the one to remove.
const NEIGHBOURS: usize = 8;
/// The maximum number of tokens in one sweep. The next sweep continues after them.
const SWEPT_MAX: usize = 4096;

struct TokenEntry {
    /// The whole token with its letters, because a client could guess the number alone.
    name: Box<str>,
    user: Arc<str>,
    used_ms: AtomicU64,
}

/// The tokens of one user, by the index of their entries.
#[derive(Default)]
struct UserTokens {
    entries: BTreeSet<u64>,
    /// The last entry that the search for a token to remove looked at.
    hand: u64,
}

/// The simple tokens that are valid on this member.
pub struct Tokens {
    /// The tokens, by the index of the entry that issued each.
    known: BTreeMap<u64, TokenEntry>,
    by_user: HashMap<Arc<str>, UserTokens>,
    /// The last entries that the search for a token to remove, and the sweep, looked at.
    hand: u64,
    swept: u64,
    max: usize,
    per_user_max: usize,
    /// How many tokens were looked at to make room or to sweep.
    scanned: u64,
}

impl Default for Tokens {
    fn default() -> Tokens {
        Tokens::bounded(TOKENS_MAX, TOKENS_PER_USER_MAX)
    }
}

impl fmt::Debug for Tokens {
    /// Prints only the number of tokens: with a token, any reader could act as its user.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} tokens", self.known.len())
    }
}

/// Returns the token that an entry issues.
pub fn name(letters: &str, index: u64) -> String {
    format!("{letters}.{index}")
}

/// Returns the index of the entry that issued a token, or `None` if it is no simple token.
pub fn index_of(token: &str) -> Option<u64> {
    let (_, index) = token.split_once('.')?;
    // Go's parser accepts no sign here, so this one does not either.
    if index.starts_with('+') { None } else { index.parse().ok() }
}

impl Tokens {
    fn bounded(max: usize, per_user_max: usize) -> Tokens {
        Tokens {
            known: BTreeMap::new(),
            by_user: HashMap::new(),
            hand: 0,
            swept: 0,
            max,
            per_user_max,
            scanned: 0,
        }
    }

    /// Adds the token of an entry. Ignores a text that is no token, because no client could use it.
    pub fn add(&mut self, token: &str, user: &str, now_ms: u64) {
        let Some(index) = index_of(token) else { return };
        let user = self.by_user.get_key_value(user).map_or_else(|| user.into(), |(known, _)| known.clone());
        let near = match self.by_user.get_mut(&user) {
            Some(UserTokens { entries, hand }) if entries.len() >= self.per_user_max => {
                neighbours(hand, |range| entries.range(range).copied())
            }
            _ if self.known.len() >= self.max => {
                neighbours(&mut self.hand, |range| self.known.range(range).map(|(index, _)| *index))
            }
            _ => Vec::new(),
        };
        self.drop_oldest(&near);
        self.by_user.entry(user.clone()).or_default().entries.insert(index);
        self.known.insert(index, TokenEntry { name: token.into(), user, used_ms: AtomicU64::new(now_ms) });
    }

    /// Removes the token that was unused for longest among `near`, to make room.
    fn drop_oldest(&mut self, near: &[u64]) {
        self.scanned += near.len() as u64;
        let used = |index: &&u64| self.known.get(index).map(|token| token.used_ms.load(Ordering::Relaxed));
        if let Some(oldest) = near.iter().min_by_key(used) {
            self.remove(*oldest);
        }
    }

    fn remove(&mut self, index: u64) {
        let Some(token) = self.known.remove(&index) else { return };
        if let Some(owned) = self.by_user.get_mut(&token.user) {
            owned.entries.remove(&index);
            if owned.entries.is_empty() {
                self.by_user.remove(&token.user);
            }
        }
    }

    /// Returns the user of a token, and counts this as a use of the token.
    pub fn user_of(&self, token: &str, now_ms: u64, ttl_ms: u64) -> Option<Arc<str>> {
        let known = self.known.get(&index_of(token)?).filter(|known| &*known.name == token)?;
        let idle_ms = now_ms.saturating_sub(known.used_ms.load(Ordering::Relaxed));
        if idle_ms >= ttl_ms {
            return None;
        }
        known.used_ms.fetch_max(now_ms, Ordering::Relaxed);
        Some(known.user.clone())
    }

    pub(crate) fn end_all(&mut self) {
        self.known.clear();
        self.by_user.clear();
    }

    pub fn end_of(&mut self, user: &str) {
        let owned = self.by_user.remove(user).unwrap_or_default();
        for index in owned.entries {
            self.known.remove(&index);
        }
    }

    /// Removes expired tokens. Looks at a limited number in each call, and reaches every token in turn.
    pub fn sweep(&mut self, now_ms: u64, ttl_ms: u64) {
        let all = after(self.swept, |from| self.known.range(from));
        let scanned: Vec<(u64, bool)> = all
            .take(SWEPT_MAX)
            .map(|(index, token)| {
                (*index, now_ms.saturating_sub(token.used_ms.load(Ordering::Relaxed)) >= ttl_ms)
            })
            .collect();
        self.scanned += scanned.len() as u64;
        self.swept = scanned.last().map_or(0, |(index, _)| *index);
        for (index, ended) in scanned {
            if ended {
                self.remove(index);
            }
        }
    }

    pub fn len(&self) -> usize {
        self.known.len()
    }

    pub fn is_empty(&self) -> bool {
        self.known.is_empty()
    }
}

type Entries = (Bound<u64>, Bound<u64>);

/// Returns the entries after `hand`, then those up to it: each once.
fn after<I: Iterator>(hand: u64, range: impl Fn(Entries) -> I) -> impl Iterator<Item = I::Item> {
    let behind = range((Bound::Excluded(hand), Bound::Unbounded));
    behind.chain(range((Bound::Unbounded, Bound::Included(hand))))
}

/// Returns the next few entries, one of which is to be removed. Moves `hand` to the last of them.
fn neighbours<I: Iterator<Item = u64>>(hand: &mut u64, range: impl Fn(Entries) -> I) -> Vec<u64> {
    let near: Vec<u64> = after(*hand, range).take(NEIGHBOURS).collect();
    *hand = near.last().copied().unwrap_or_default();
    near
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes a table with `max` tokens, one for each millisecond, spread evenly over the users.
    fn full(max: usize, per_user_max: usize, users: usize) -> Tokens {
        let mut tokens = Tokens::bounded(max, per_user_max);
        for n in 1..=max as u64 {
            tokens.add(&name("x", n), &format!("u{}", n as usize % users), n);
        }
        tokens
    }

    #[test]
    fn a_login_looks_at_as_many_tokens_in_a_large_full_table_as_in_a_small_one() {
        const LOGINS: u64 = 1000;
        for (max, per_user_max, users) in
            [(1 << 10, usize::MAX, 1), (1 << 16, usize::MAX, 1), (1 << 16, 1 << 10, 1 << 6)]
        {
            let mut tokens = full(max, per_user_max, users);
            assert_eq!(tokens.len(), max);
            let before = tokens.scanned;
            for n in 1..=LOGINS {
                tokens.add(&name("x", max as u64 + n), "u0", max as u64 + n);
            }
            let scanned = tokens.scanned - before;
            assert_eq!(scanned, LOGINS * NEIGHBOURS as u64, "{max} tokens, {per_user_max} of a user");
            assert_eq!(tokens.len(), max);
        }
    }

    #[test]
    fn a_sweep_looks_at_some_tokens_and_the_next_ones_at_the_rest() {
        let mut tokens = full(3 * SWEPT_MAX, 3 * SWEPT_MAX, 1);
        let later = 1 << 20;
        for left in [2, 1, 0] {
            tokens.sweep(later, 1000);
            assert_eq!(tokens.len(), left * SWEPT_MAX);
        }
        assert_eq!(tokens.scanned, 3 * SWEPT_MAX as u64);
        assert!(tokens.by_user.is_empty());
    }

    #[test]
    fn a_user_at_the_bound_pushes_out_none_but_its_own_tokens_and_used_ones_last() {
        let mut tokens = Tokens::bounded(1000, 100);
        tokens.add("x.1", "alice", 0);
        tokens.add("x.2", "mallory", 0);
        for n in 3..1000 {
            tokens.add(&name("x", n), "mallory", n);
            assert!(tokens.user_of("x.2", n, u64::MAX).is_some(), "it is used all the time");
        }
        assert_eq!(tokens.len(), 101);
        assert_eq!(tokens.user_of("x.1", 1000, u64::MAX).as_deref(), Some("alice"));
        assert_eq!(tokens.user_of("y.1", 1000, u64::MAX), None, "the letters count");
    }

    // rule: AU-25
    #[test]
    fn a_token_lives_as_long_as_it_is_used() {
        let mut tokens = Tokens::default();
        tokens.add("a.1", "alice", 0);
        tokens.add("b.2", "bob", 0);
        assert_eq!(tokens.user_of("a.1", 250, 300).as_deref(), Some("alice"));
        assert_eq!(tokens.user_of("a.1", 549, 300).as_deref(), Some("alice"));
        assert_eq!(tokens.user_of("b.2", 300, 300), None, "not swept yet, and over");
        tokens.sweep(549, 300);
        assert_eq!(tokens.len(), 1);
        assert_eq!(tokens.user_of("a.1", 849, 300), None);
        assert_eq!(tokens.user_of("c.3", 0, 300), None);
    }

    // rule: AU-25
    #[test]
    fn tokens_end_with_their_user_or_all_at_once() {
        let mut tokens = Tokens::default();
        for (token, user) in [("a.1", "alice"), ("a.2", "alice"), ("b.3", "bob")] {
            tokens.add(token, user, 0);
        }
        tokens.end_of("alice");
        assert_eq!((tokens.user_of("a.2", 1, 9), tokens.len()), (None, 1));
        tokens.end_all();
        assert!(tokens.is_empty());
    }

    #[test]
    fn a_token_tells_its_entry_and_nothing_when_it_is_printed() {
        assert_eq!(index_of(&name("abcdefghijklmnop", 17)), Some(17));
        for token in ["", "abc", "abc.", "abc.x", "abc.-1", "abc.+1", "a.1.2", "abc.99999999999999999999"] {
            assert_eq!(index_of(token), None, "{token}");
        }
        let mut tokens = Tokens::default();
        tokens.add("secret.1", "alice", 0);
        assert_eq!(format!("{tokens:?}"), "1 tokens");
    }
}

// SPDX-License-Identifier: Apache-2.0
//! Hashes and compares passwords, a limited number at a time.
//!
//! Owns      the permits for bcrypt, which runs outside the runtime's own threads, the credentials that were found
//!           good, and the letters of tokens.
//! Holds     1. a login costs one comparison, even for a user that does not exist or has no password;
//!           2. a good password is remembered only as a keyed digest in memory, which is valid for one hash and one
//!              auth revision;
//!           3. a clear password is wiped after use in the place where it was decoded. The buffers of its connection
//!              are not wiped.
//! Never     writes a password or a hash to a log or a file.

use bytes::Bytes;
use cairn_core::{RpcError, auth::Auth};
use cairn_proto::errors;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use std::{
    collections::HashSet,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
};
use tokio::sync::Semaphore;
use zeroize::Zeroizing;

/// The maximum number of callers that wait for bcrypt. More are refused at once. Logins of clients have a lower limit,
/// and each address has a share of it (`api::grpc::logins`).
const WAITING_MAX: usize = 4096;
/// Most good credentials that are remembered.
const REMEMBERED_MAX: usize = 4096;

/// The hashing and comparing of a member.
pub(crate) struct PasswordHasher {
    cost: u32,
    permits: Arc<Semaphore>,
    waiting: AtomicUsize,
    key: [u8; 32],
    remembered: Mutex<CredentialCache>,
    /// The hash of a random password. Logins of unknown users are compared with it.
    nobody: OnceLock<String>,
    /// How many comparisons with a hash were made.
    comparisons: AtomicU64,
}

#[derive(Default)]
struct CredentialCache {
    revision: u64,
    digests: HashSet<[u8; 32]>,
}

/// A slot in the queue. Dropping this frees it.
struct QueueSlot<'a>(&'a AtomicUsize);

impl Drop for QueueSlot<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl PasswordHasher {
    /// Draws the key for the digests.
    ///
    /// # Errors
    /// If the system has no random bytes.
    pub(crate) fn new(cost: u32) -> Result<PasswordHasher, getrandom::Error> {
        let mut key = [0; 32];
        getrandom::fill(&mut key)?;
        // Half of the cores, so that requests continue during a flood of logins.
        let permits = std::thread::available_parallelism().map_or(1, |cores| cores.get().div_ceil(2));
        Ok(PasswordHasher {
            cost,
            permits: Arc::new(Semaphore::new(permits)),
            waiting: AtomicUsize::new(0),
            key,
            remembered: Mutex::default(),
            nobody: OnceLock::new(),
            comparisons: AtomicU64::new(0),
        })
    }

    /// Hashes a new password in the form of Go's bcrypt.
    pub(crate) async fn hash(&self, password: Zeroizing<String>) -> Result<String, RpcError> {
        let cost = self.cost;
        self.run_bcrypt(move || hash(&password, cost)).await?.ok_or(errors::STOPPED)
    }

    /// Checks the password of a login. A wrong name or password is refused after one comparison.
    ///
    /// # Errors
    /// If authentication is off, if name or password is wrong, or if the user has no password.
    pub(crate) async fn check(
        &self,
        auth: &Auth,
        name: &str,
        password: Zeroizing<String>,
    ) -> Result<(), RpcError> {
        match auth.password_hash(name) {
            Err(errors::NO_PASSWORD_USER) => {
                let wrong = self.compare(auth, name, None, password).await;
                wrong.map_err(
                    |error| if error == errors::AUTH_FAILED { errors::NO_PASSWORD_USER } else { error },
                )
            }
            stored => self.compare(auth, name, stored?, password).await,
        }
    }

    /// Compares a password with the hash of a user. `stored` is `None` for a user that does not exist or has no
    /// password.
    async fn compare(
        &self,
        auth: &Auth,
        name: &str,
        stored: Option<Bytes>,
        password: Zeroizing<String>,
    ) -> Result<(), RpcError> {
        let digest = stored.as_ref().map(|stored| self.digest(name, stored, &password));
        if digest.is_some_and(|digest| self.remembers(auth.revision(), &digest)) {
            return Ok(());
        }
        let stored = stored.map(|stored| String::from_utf8_lossy(&stored).into_owned());
        let (known, against) = match stored {
            Some(stored) => (true, stored),
            None => (false, self.nobody().await?),
        };
        self.comparisons.fetch_add(1, Ordering::Relaxed);
        let same =
            self.run_bcrypt(move || bcrypt::verify(password.as_bytes(), &against).unwrap_or(false)).await?;
        if !(known && same) {
            return Err(errors::AUTH_FAILED);
        }
        if let Some(digest) = digest {
            self.remember(auth.revision(), digest);
        }
        Ok(())
    }

    async fn nobody(&self) -> Result<String, RpcError> {
        if let Some(hash) = self.nobody.get() {
            return Ok(hash.clone());
        }
        let hash = self.hash(Zeroizing::new(letters(32)?)).await?;
        Ok(self.nobody.get_or_init(|| hash).clone())
    }

    /// Waits for a permit, and runs bcrypt on a thread that may block.
    async fn run_bcrypt<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, RpcError> {
        let before = self.waiting.fetch_add(1, Ordering::Relaxed);
        let waiting = QueueSlot(&self.waiting);
        if before >= WAITING_MAX {
            return Err(errors::REQUEST_TOO_MANY_REQUESTS);
        }
        let permit = self.permits.clone().acquire_owned().await.map_err(|_| errors::STOPPED)?;
        drop(waiting);
        let task = tokio::task::spawn_blocking(move || {
            let done = work();
            drop(permit);
            done
        });
        match task.await {
            Ok(done) => Ok(done),
            Err(panicked) => std::panic::resume_unwind(panicked.into_panic()),
        }
    }

    fn digest(&self, name: &str, stored: &[u8], password: &str) -> [u8; 32] {
        let mut digest = Sha256::new();
        digest.update(self.key);
        for part in [name.as_bytes(), stored, password.as_bytes()] {
            digest.update((part.len() as u64).to_be_bytes());
            digest.update(part);
        }
        digest.finalize().into()
    }

    fn remembers(&self, revision: u64, digest: &[u8; 32]) -> bool {
        let remembered = self.remembered.lock();
        remembered.revision == revision && remembered.digests.contains(digest)
    }

    fn remember(&self, revision: u64, digest: [u8; 32]) {
        let mut remembered = self.remembered.lock();
        if remembered.revision != revision || remembered.digests.len() >= REMEMBERED_MAX {
            *remembered = CredentialCache { revision, digests: HashSet::new() };
        }
        remembered.digests.insert(digest);
    }
}

/// Hashes a password. Returns `None` if the system has no random bytes for a salt. The cost was checked at the start.
fn hash(password: &str, cost: u32) -> Option<String> {
    let parts = bcrypt::hash_with_result(password.as_bytes(), cost).ok()?;
    Some(parts.format_for_version(bcrypt::Version::TwoA))
}

/// Draws letters that cannot be guessed.
pub(crate) fn letters(count: usize) -> Result<String, RpcError> {
    const LETTERS: &[u8; 52] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    /// Bytes from here on are skipped, because they would make the first letters more likely.
    const EVEN: u8 = (256 / LETTERS.len() * LETTERS.len()) as u8;
    let mut text = String::with_capacity(count);
    while text.len() < count {
        let mut bytes = [0; 64];
        getrandom::fill(&mut bytes).map_err(|_| errors::STOPPED)?;
        let even = bytes.iter().filter(|byte| **byte < EVEN);
        text.extend(
            even.map(|byte| char::from(LETTERS[usize::from(*byte) % LETTERS.len()])).take(count - text.len()),
        );
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::authorizer::fingerprint;
    use cairn_core::auth::command::{AuthCommand, encode_base64};
    use cairn_proto::{authpb::UserAddOptions, etcdserverpb as pb};

    const COST: u32 = 4;

    fn clear(password: &str) -> Zeroizing<String> {
        Zeroizing::new(password.to_owned())
    }

    // rule: AU-6
    #[tokio::test]
    async fn hashes_are_gos_and_compare() {
        let passwords = PasswordHasher::new(COST).expect("random bytes");
        let auth = Auth::default();
        for password in ["pass", "", "ünï", &"x".repeat(72)] {
            let hash = passwords.hash(clear(password)).await.expect("a hash");
            assert!(hash.starts_with("$2a$04$") && hash.len() == 60, "{hash}");
            let stored = Some(Bytes::from(hash));
            assert_eq!(passwords.compare(&auth, "u", stored.clone(), clear(password)).await, Ok(()));
            let wrong = passwords.compare(&auth, "u", stored, clear("wrong")).await;
            assert_eq!(wrong, Err(errors::AUTH_FAILED));
        }
        for stored in [None, Some(Bytes::new()), Some(Bytes::from_static(b"no hash"))] {
            assert_eq!(passwords.compare(&auth, "u", stored, clear("")).await, Err(errors::AUTH_FAILED));
        }
    }

    #[tokio::test]
    async fn what_was_good_is_good_for_the_same_user_hash_password_and_revision() {
        let passwords = PasswordHasher::new(COST).expect("random bytes");
        let auth = Auth::default();
        let hash = Bytes::from(passwords.hash(clear("p")).await.expect("a hash"));
        passwords.compare(&auth, "u", Some(hash.clone()), clear("p")).await.expect("it is the password");
        let knows = |revision, name: &str, hash: &[u8], password: &str| {
            passwords.remembers(revision, &passwords.digest(name, hash, password))
        };
        assert!(knows(1, "u", &hash, "p"));
        assert!(!knows(2, "u", &hash, "p"));
        assert!(!knows(1, "v", &hash, "p"));
        assert!(!knows(1, "u", b"other", "p"));
        assert!(!knows(1, "u", &hash, "q"));
    }

    #[test]
    fn a_fingerprint_is_half_of_a_digest() {
        assert_eq!(fingerprint("abc"), "ba7816bf8f01cfea414140de5dae2223");
    }

    #[test]
    fn letters_are_drawn_anew() {
        let drawn: HashSet<String> = (0..1000).map(|_| letters(16).expect("random bytes")).collect();
        assert_eq!(drawn.len(), 1000);
        assert!(drawn.iter().all(|text| text.len() == 16 && text.bytes().all(|b| b.is_ascii_alphabetic())));
        let used: HashSet<char> = drawn.iter().flat_map(|text| text.chars()).collect();
        assert_eq!(used.len(), 52);
    }

    /// Returns a state with the user `root`, which has a password, and the user `cert`, which has none.
    fn users(hash: &str) -> Auth {
        let mut auth = Auth::default();
        let add = |name: &str, options| pb::AuthUserAddRequest {
            name: name.into(),
            hashed_password: encode_base64(hash.as_bytes()),
            options,
            ..Default::default()
        };
        let root = pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
        for command in [
            AuthCommand::UserAdd(add("root", None)),
            AuthCommand::UserAdd(add("cert", Some(UserAddOptions { no_password: true }))),
            AuthCommand::UserGrantRole(root),
            AuthCommand::Enable(pb::AuthEnableRequest {}),
        ] {
            auth.apply(None, &command).expect("applied");
        }
        auth
    }

    // rule: AU-24
    #[tokio::test]
    async fn a_login_costs_one_comparison_whether_the_user_is_there_and_has_a_password_or_not() {
        let passwords = PasswordHasher::new(COST).expect("random bytes");
        let auth = users(&passwords.hash(clear("p")).await.expect("a hash"));
        for (name, password, expected) in [
            ("root", "wrong", Err(errors::AUTH_FAILED)),
            ("nobody", "p", Err(errors::AUTH_FAILED)),
            ("cert", "", Err(errors::NO_PASSWORD_USER)),
            ("cert", "p", Err(errors::NO_PASSWORD_USER)),
            ("root", "p", Ok(())),
        ] {
            let before = passwords.comparisons.load(Ordering::Relaxed);
            assert_eq!(passwords.check(&auth, name, clear(password)).await, expected, "{name} {password:?}");
            let compared = passwords.comparisons.load(Ordering::Relaxed) - before;
            assert_eq!(compared, 1, "{name} {password:?}");
        }
    }

    /// A login with an unknown name takes as long as one with a wrong password.
    #[tokio::test]
    async fn an_unknown_user_costs_as_much_as_a_known_one() {
        let passwords = PasswordHasher::new(9).expect("random bytes");
        let auth = Auth::default();
        let hash = Bytes::from(passwords.hash(clear("p")).await.expect("a hash"));
        passwords.nobody().await.expect("made once");
        let mut fastest = [std::time::Duration::MAX; 2];
        // Takes the fastest of several runs, because other work on the machine only adds time.
        for _ in 0..5 {
            for (stored, fastest) in [Some(hash.clone()), None].into_iter().zip(&mut fastest) {
                let since = std::time::Instant::now();
                passwords.compare(&auth, "u", stored, clear("wrong")).await.expect_err("wrong");
                *fastest = since.elapsed().min(*fastest);
            }
        }
        let [known, unknown] = fastest.map(|time| time.as_secs_f64());
        assert!(known < unknown * 2.0 && unknown < known * 2.0, "known {known} s, unknown {unknown} s");
    }
}

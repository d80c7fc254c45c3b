// SPDX-License-Identifier: Apache-2.0
//! The certificates that clients have presented to this member.
//!
//! Owns      one entry for each certificate and address, with its open connections.
//! Holds     there are at most [`ENTRIES_MAX`]. One without a connection is evicted first.
//! Never     persists across restarts.

use cairn_insight::ShownCertificate;
use parking_lot::{Mutex, MutexGuard};
use std::{collections::BTreeMap, time::Instant};

const ENTRIES_MAX: usize = 4096;
/// `insight.proto` names this bound.
const LISTED_MAX: usize = 256;

/// The id of the key, the CA, the expiry, and the address.
type EntryKey = (String, String, i64, String);

#[derive(Default)]
pub(crate) struct ClientCertificates(Mutex<BTreeMap<EntryKey, (Instant, ShownCertificate)>>);

/// Counts a connection as open until it is dropped.
pub(crate) struct ConnectionCount<'a> {
    all: &'a ClientCertificates,
    key: EntryKey,
}

impl ClientCertificates {
    pub(crate) fn count(&self, certificate: ShownCertificate) -> Option<ConnectionCount<'_>> {
        let key = (
            certificate.key_id.clone(),
            certificate.authority_id.clone(),
            certificate.not_after_s,
            certificate.address.clone(),
        );
        let mut entries = self.lock();
        assert!(entries.len() <= ENTRIES_MAX, "an entry gives way before another is added");
        if entries.len() == ENTRIES_MAX && !entries.contains_key(&key) {
            let idle = entries.iter().filter(|(_, (_, certificate))| certificate.connections == 0);
            let oldest = idle.min_by_key(|(_, (seen, _))| *seen)?.0.clone();
            entries.remove(&oldest);
        }
        let (seen, certificate) = entries.entry(key.clone()).or_insert((Instant::now(), certificate));
        *seen = Instant::now();
        certificate.connections += 1;
        Some(ConnectionCount { all: self, key })
    }

    /// Returns those with a connection first, and among them those that expire first.
    pub(super) fn list(&self) -> Vec<ShownCertificate> {
        let aged = |(seen, certificate): &(Instant, ShownCertificate)| {
            let mut certificate = certificate.clone();
            certificate.age_ms = seen.elapsed().as_millis() as u64;
            certificate
        };
        let mut all = Vec::from_iter(self.lock().values().map(aged));
        all.sort_by_key(|certificate| match certificate.connections {
            0 => (true, certificate.age_ms as i64),
            _ => (false, certificate.not_after_s),
        });
        all.truncate(LISTED_MAX);
        all
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<EntryKey, (Instant, ShownCertificate)>> {
        self.0.lock()
    }
}

impl Drop for ConnectionCount<'_> {
    fn drop(&mut self) {
        let mut entries = self.all.lock();
        entries.get_mut(&self.key).expect("an entry with a connection stays").1.connections -= 1;
    }
}

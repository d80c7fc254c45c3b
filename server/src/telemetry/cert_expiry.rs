// SPDX-License-Identifier: Apache-2.0
//! Watches when certificates expire: this member's own, those of its CAs, and those of its clients.
//!
//! Owns      the days left for each certificate, and the warnings 30, 7 and 1 days before expiry, and after it.
//! Holds     each warning is logged once for a certificate.

use crate::telemetry::metrics::{CertificateRole, Metrics};
use cairn_host::security::tls::{ReloadingTls, TlsSource, expiries::CertificateExpiry};
use cairn_tls::x509;
use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};
use tokio::{task::spawn_blocking, time::MissedTickBehavior};
use tracing::warn;

/// Fewer days left than one of these cause a warning.
const WARNINGS: [i64; 4] = [30, 7, 1, 0];
/// The time between two checks of the files. The metrics are at most this old.
const INTERVAL: Duration = Duration::from_secs(1);

/// The warnings logged for one certificate.
#[derive(Default)]
struct WarningProgress {
    not_after_s: i64,
    /// How many of the [`WARNINGS`] were logged.
    count: usize,
}

impl WarningProgress {
    /// Returns true if a new warning is due with this many days left.
    fn is_due(&mut self, not_after_s: i64, days: i64) -> bool {
        if self.not_after_s != not_after_s {
            *self = WarningProgress { not_after_s, count: 0 };
        }
        let passed = WARNINGS.iter().filter(|warning| days < **warning).count();
        let before = self.count;
        self.count = passed.max(before);
        passed > before
    }
}

/// Logs the warnings about one kind of certificate.
struct ExpiryWarner {
    /// The message before expiry, and the one after it.
    messages: [&'static str; 2],
    progress: WarningProgress,
}

impl ExpiryWarner {
    fn new(before: &'static str, after: &'static str) -> ExpiryWarner {
        ExpiryWarner { messages: [before, after], progress: WarningProgress::default() }
    }

    /// Returns the days left, and logs a warning if one is due.
    fn check(&mut self, expiry: &CertificateExpiry, role: CertificateRole) -> i64 {
        let days = x509::days_until(expiry.not_after_s, SystemTime::now());
        if self.progress.is_due(expiry.not_after_s, days) {
            let cert = expiry.file.as_ref().map(|file| file.display().to_string());
            let message = self.messages[usize::from(days < 0)];
            warn!(listeners = role.name(), days, "common-name" = expiry.common_name, cert, "{message}");
        }
        days
    }
}

/// Watches the certificates of one kind of connection, as long as the future runs.
pub(crate) async fn monitor<S>(tls: Arc<ReloadingTls<S>>, role: CertificateRole, metrics: Arc<Metrics>)
where
    S: TlsSource<Loaded: Send> + Send + Sync + 'static,
{
    let mut interval = tokio::time::interval(INTERVAL);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut own = ExpiryWarner::new("a certificate ends soon", "a certificate is not valid any more");
    let mut authorities = ExpiryWarner::new("an authority ends soon", "an authority is not valid any more");
    let mut clients =
        ExpiryWarner::new("a client's certificate ends soon", "a client's certificate has ended");
    loop {
        interval.tick().await;
        let files = tls.clone();
        let read = spawn_blocking(move || (files.current(), files.first_authority()));
        let Ok((loaded, authority)) = read.await else { return };
        if let Some(facts) = S::own(&loaded) {
            let expiry = CertificateExpiry::new(facts, tls.settings().files().first().copied());
            metrics.certificate_days[role as usize].set(own.check(&expiry, role));
        }
        let days = authority.map(|expiry| authorities.check(&expiry, role));
        metrics.authority_days[role as usize].set(days);
        // The callers at the port for peers watch their own certificates.
        if role == CertificateRole::Client {
            metrics.client_days.set(tls.first_client().map(|expiry| clients.check(&expiry, role)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_warning_is_due_once_for_a_certificate() {
        let mut progress = WarningProgress::default();
        let is_due: Vec<i64> = (-3..40).rev().filter(|days| progress.is_due(1, *days)).collect();
        assert_eq!(is_due, [29, 6, 0, -1]);
        assert!(progress.is_due(2, 3), "another certificate");
        assert!(!progress.is_due(2, 3));
    }
}

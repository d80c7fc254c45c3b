// SPDX-License-Identifier: Apache-2.0
//! TLS for the listeners, and for connections to other members.
//!
//! Owns      [`ListenerTls`], one for clients and one for peers, and [`DialTls`]. They hold the settings of handshakes,
//!           and reload them when a file has changed.
//! Holds     1. a handshake uses the current content of the files (TL-3). If the files do not belong together, the
//!              last good content stays in force, and a log line says so;
//!           2. a change affects an existing connection only if it revokes the caller's certificate.
//! Never     writes a key, except into the file that was asked for.

pub mod accept;
pub mod dial;
pub mod expiries;
pub mod gather;
pub mod handshake_error;
#[allow(clippy::disallowed_methods, reason = "async code calls it through a blocking thread")]
pub mod load;
pub(crate) mod policy;
#[allow(clippy::disallowed_methods, reason = "no member runs yet")]
pub mod self_signed;
pub mod settings;
#[cfg(test)]
mod table;
mod verifiers;

pub use policy::revocation_of;

use crate::{log::json, security::file_stamps::FileStamps};
use cairn_tls::x509;
use cairn_tls::x509::CertificateInfo;
use expiries::{CertificateExpiry, ClientExpiries};
use load::TlsError;
use parking_lot::Mutex;
use settings::{DialTlsSettings, ListenerTlsSettings};
use std::{path::Path, time::SystemTime};
use tokio::sync::watch;
use tracing::{info, warn};

/// The TLS settings for the listeners of one kind.
pub type ListenerTls = ReloadingTls<ListenerTlsSettings>;
/// The TLS settings for connections to other members.
pub type DialTls = ReloadingTls<DialTlsSettings>;

/// Settings that can load their files.
pub trait TlsSource {
    type Loaded: Clone;

    /// Returns the files to watch for changes. If one of them is the certificate to present, it comes first.
    fn files(&self) -> Vec<&Path>;

    /// Returns the details of the certificate to present, if any.
    fn own(loaded: &Self::Loaded) -> Option<&CertificateInfo>;

    /// Returns the file of the certificate to present, in which CAs may follow that certificate.
    fn chain_file(&self) -> Option<&Path> {
        None
    }

    /// Returns the file of the trusted CAs.
    fn trusted_file(&self) -> Option<&Path> {
        None
    }

    /// Returns a warning for the operator, if one is needed.
    fn remark(&self) -> Option<&'static str> {
        None
    }

    /// Reads the files.
    ///
    /// # Errors
    /// If they cannot be read, or do not belong together.
    fn load(&self) -> Result<Self::Loaded, TlsError>;
}

/// Loaded settings that are reloaded when their files change.
pub struct ReloadingTls<S: TlsSource> {
    settings: S,
    state: Mutex<TlsState>,
    /// Unlike `state`, it is never locked while a file is read.
    loaded: Mutex<S::Loaded>,
    /// Announces each change of `loaded`.
    reloads: watch::Sender<()>,
    clients: Mutex<ClientExpiries>,
}

struct TlsState {
    /// The state of every file, taken before it was read.
    stamps: FileStamps,
    /// The loaded CA that expires first.
    authority: Option<CertificateExpiry>,
}

impl<S: TlsSource> ReloadingTls<S> {
    /// Loads the files that the settings name.
    ///
    /// # Errors
    /// As [`TlsSource::load`].
    pub fn new(settings: S) -> Result<ReloadingTls<S>, TlsError> {
        let stamps = stamps(&settings);
        let (loaded, authority) = load_with_authority(&settings)?;
        if let Some(warning) = settings.remark() {
            warn!("{warning}");
        }
        let state = Mutex::new(TlsState { stamps, authority });
        Ok(ReloadingTls {
            settings,
            state,
            loaded: Mutex::new(loaded),
            reloads: watch::Sender::new(()),
            clients: Mutex::default(),
        })
    }

    pub fn settings(&self) -> &S {
        &self.settings
    }

    /// Returns the settings for the current content of the files. It looks at every file, so call it from a thread
    /// that may block.
    pub fn current(&self) -> S::Loaded {
        let mut state = self.state.lock();
        let stamps = stamps(&self.settings);
        if stamps != state.stamps {
            state.stamps = stamps;
            let files = self.settings.files();
            let files = json(Vec::from_iter(files.iter().map(|file| file.display().to_string())));
            match load_with_authority(&self.settings) {
                Ok((loaded, authority)) => {
                    *self.loaded.lock() = loaded;
                    self.reloads.send_replace(());
                    state.authority = authority;
                    info!(files, "loaded changed TLS files");
                }
                Err(error) => {
                    warn!(files, %error, "cannot load changed TLS files; those loaded before stay in force")
                }
            }
        }
        self.loaded.lock().clone()
    }

    /// Returns the loaded CA that expires first. It may wait for a thread that loads the files.
    pub fn first_authority(&self) -> Option<CertificateExpiry> {
        self.state.lock().authority.clone()
    }

    /// Returns the certificate of an accepted client that expires first.
    pub fn first_client(&self) -> Option<CertificateExpiry> {
        let now_s = x509::unix_seconds(SystemTime::now());
        self.clients.lock().first(now_s)
    }

    fn record_client(&self, facts: &CertificateInfo) {
        self.clients.lock().record(facts);
    }
}

fn load_with_authority<S: TlsSource>(
    settings: &S,
) -> Result<(S::Loaded, Option<CertificateExpiry>), TlsError> {
    Ok((settings.load()?, expiries::first_authority(settings.trusted_file(), settings.chain_file())?))
}

fn stamps(settings: &impl TlsSource) -> FileStamps {
    // The default CRL is watched also while it is missing, so that it applies as soon as it is copied there.
    let default_crl_file = settings.trusted_file().map(load::default_crl_file);
    FileStamps::read(settings.files().into_iter().chain(default_crl_file.as_deref()))
}

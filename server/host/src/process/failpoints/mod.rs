// SPDX-License-Identifier: Apache-2.0
//! Failpoints in builds with the feature `failpoints`, as in etcd's test builds (E2-8).
//!
//! Owns      the settings from the environment at start: `GOFAIL_FAILPOINTS` sets terms, and `GOFAIL_HTTP` is the
//!           address of the HTTP interface.
//! Holds     without the feature, `pass!` does nothing and neither environment variable is read.
//! Never     knows where the points are: `cairn_engine::failpoints` has their names and their actions.

#[cfg(feature = "failpoints")]
mod http;
#[cfg(feature = "failpoints")]
mod terms;

/// Passes the failpoint of this name in an async task. The task may wait there, while its thread runs other tasks.
#[macro_export]
macro_rules! pass {
    ($name:literal) => {
        #[cfg(feature = "failpoints")]
        {
            $crate::process::failpoints::pass_in_task($name).await;
        }
    };
}
pub use pass;

#[cfg(feature = "failpoints")]
pub use there::*;

#[cfg(feature = "failpoints")]
mod there {
    use super::{http, terms};
    use cairn_core::replica::message::{MessageKind, PeerMessage};
    use cairn_engine::failpoints::{self, FailpointError};

    /// Why terms are refused.
    #[derive(Debug, thiserror::Error)]
    pub enum ConfigureError {
        #[error(transparent)]
        Missing(#[from] FailpointError),
        #[error("failpoint: could not parse terms: {0}")]
        Terms(String),
    }

    /// Which setting of the failpoints is wrong.
    #[derive(Debug, thiserror::Error)]
    pub enum SetupError {
        #[error("fail to parse failpoint: bad failpoint {0:?}")]
        Syntax(String),
        #[error("fail to set failpoint: {0}")]
        Set(#[from] ConfigureError),
        #[error("GOFAIL_HTTP={address}: {source}")]
        Listen { address: String, source: std::io::Error },
    }

    /// Sets the terms from the environment, and starts the HTTP interface.
    pub fn init() -> Result<(), SetupError> {
        if let Ok(all) = std::env::var("GOFAIL_FAILPOINTS") {
            set_all(&all)?;
        }
        match std::env::var("GOFAIL_HTTP") {
            Ok(address) => http::serve(&address).map_err(|source| SetupError::Listen { address, source }),
            Err(_) => Ok(()),
        }
    }

    /// Sets `name=terms;name=terms` in order, up to the first error.
    pub(super) fn set_all(all: &str) -> Result<(), SetupError> {
        for one in all.split(';').filter(|one| !one.is_empty()) {
            let parts = one.split_once('=').filter(|(_, terms)| !terms.contains('='));
            let (name, terms) = parts.ok_or_else(|| SetupError::Syntax(one.to_owned()))?;
            set(name, terms)?;
        }
        Ok(())
    }

    pub(super) fn set(name: &str, text: &str) -> Result<(), ConfigureError> {
        let chain = terms::read(text).map_err(|error| ConfigureError::Terms(error.to_string()))?;
        Ok(failpoints::set(name, text, chain)?)
    }

    pub async fn pass_in_task(name: &'static str) {
        let passed = tokio::task::spawn_blocking(move || failpoints::failpoint(name)).await;
        passed.expect("a failpoint ends the process and does not unwind");
    }

    /// Returns a peer's messages, without heartbeats if a failpoint drops them.
    pub fn without_heartbeats(mut messages: Vec<PeerMessage>) -> Vec<PeerMessage> {
        let is_heartbeat = |message: &PeerMessage| message.kind() == Some(MessageKind::Heartbeat);
        messages.retain(|m| !is_heartbeat(m) || failpoints::returned("raftDropHeartbeat").is_none());
        messages
    }
}

// SPDX-License-Identifier: Apache-2.0
//! Finds the other members of a new cluster, through DNS or through another cluster that keeps a registry.
//!
//! Owns      the choice between the two, and the check of the members found.
//! Holds     1. a member that has data does not ask (BO-1);
//!           2. the members found are checked as if the operator had listed them: this member is among them, and it
//!              can dial all of them.
//! Never     bootstraps a cluster: `bootstrap` does.

use super::{srv, token};
use crate::config::discovery::DiscoveryMethod;
use crate::config::{ConfigError, DaemonOptions, parse_members};
use cairn_host::run_blocking;
use tracing::warn;

/// Why the members cannot be found, or cannot bootstrap a cluster.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DiscoveryError {
    #[error("{0}")]
    Srv(#[from] srv::SrvError),
    #[error("{0}")]
    Service(#[from] token::ServiceError),
    #[error("{0}")]
    Members(#[from] ConfigError),
}

/// Returns the same configuration with the members found.
///
/// # Errors
/// One line that says why no cluster can begin with them.
pub(crate) async fn add_members(mut options: DaemonOptions) -> Result<DaemonOptions, DiscoveryError> {
    let Some(discovery) = &options.discovery else { return Ok(options) };
    if options.has_member() {
        let message = "discovery token is ignored since cluster already initialized; valid logs are found";
        warn!("data-dir" = %options.data_dir.display(), "{message}");
        return Ok(options);
    }
    let (members, cluster_token) = match discovery {
        DiscoveryMethod::Srv(domain) => {
            (srv::find_members(&options, domain).await?, options.cluster_token.clone())
        }
        // The token also keeps clusters apart (DI-3).
        DiscoveryMethod::Service(service) => {
            (token::register(&options, service).await?, service.token.clone())
        }
    };
    options.cluster_token = cluster_token;
    // The comparison with this member's own URLs may wait for DNS.
    run_blocking(move || {
        let initial_cluster = parse_members(&options, &members)?;
        Ok(DaemonOptions { initial_cluster, ..options })
    })
    .await
}

// SPDX-License-Identifier: Apache-2.0
//! The dialer of a command.
//!
//! Owns      which flags ask for TLS.
//! Holds     each new connection uses the certificates that are in the files then.
//! Never     chooses an endpoint.

use super::tls::TlsCredentials;
use crate::{failure::Outcome, flags::FlagValues};
use cairn_client::{Endpoint, EndpointEvent, TlsDialer};
use std::time::Duration;

/// Returns the time for the socket, and again for TLS: over a far link both together may need more than the default of
/// `--dial-timeout`. `None` if the user has set that flag, which then limits their sum.
pub(super) fn step_timeout(values: &FlagValues) -> Option<Duration> {
    (!values.is_set("dial-timeout")).then(|| values.duration("dial-timeout"))
}

/// # Errors
/// If a certificate file cannot be used.
pub(super) fn from_flags(values: &FlagValues, endpoints: &[Endpoint]) -> Outcome<TlsDialer> {
    let server_name =
        if values.switch("insecure-discovery") { None } else { values.explicit("discovery-srv") };
    let tls_by_default = !values.switch("insecure-transport")
        || values.switch("insecure-skip-tls-verify")
        || server_name.is_some()
        || ["cert", "key", "cacert"].iter().any(|name| values.is_set(name));
    let needs_tls = tls_by_default || endpoints.iter().any(|endpoint| endpoint.uses_tls(false));
    let credentials = if needs_tls { Some(TlsCredentials::load(values)?) } else { None };
    Ok(TlsDialer {
        tls: credentials.map(|credentials| Box::new(move || credentials.current()) as _),
        requires_tls: false,
        tls_by_default,
        server_name,
        step_timeout: step_timeout(values),
        reporter: values.switch("debug").then_some(print_event),
    })
}

fn print_event(endpoint: &Endpoint, event: EndpointEvent<'_>) {
    match event {
        EndpointEvent::Connected => eprintln!("connected to {endpoint}"),
        EndpointEvent::Failed(cause) => eprintln!("connect to {endpoint}: {cause}"),
        _ => {}
    }
}

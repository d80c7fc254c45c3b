// SPDX-License-Identifier: Apache-2.0
//! The flags of traces.
//!
//! Holds     a build without the feature `traces` refuses to start with them.

use super::{ConfigError, FlagReader, refuse};

/// The sampling rate counts calls in this many.
pub(crate) const RATE_MAX: u64 = 1_000_000;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TracingConfig {
    /// The collector, which speaks OTLP over gRPC without TLS.
    pub url: http::Uri,
    pub service: String,
    pub instance: String,
    pub rate: u64,
}

pub(super) fn traces(read: &FlagReader<'_>) -> Result<Option<TracingConfig>, ConfigError> {
    if !read.bool("enable-distributed-tracing") {
        return Ok(None);
    }
    if !cfg!(feature = "traces") {
        return refuse("--enable-distributed-tracing needs a build with the feature traces");
    }
    let Ok(rate @ ..=RATE_MAX) = u64::try_from(read.int("distributed-tracing-sampling-rate")) else {
        return refuse(format!("--distributed-tracing-sampling-rate must be from 0 to {RATE_MAX}"));
    };
    let address = read.text("distributed-tracing-address");
    let url = format!("http://{}", address.trim_start_matches("http://")).parse::<http::Uri>();
    let Some(url) = url.ok().filter(|url| url.port().is_some()) else {
        return refuse(format!("--distributed-tracing-address must be HOST:PORT, not {address:?}"));
    };
    let service = read.text("distributed-tracing-service-name").to_owned();
    Ok(Some(TracingConfig {
        url,
        service,
        instance: read.text("distributed-tracing-instance-id").to_owned(),
        rate,
    }))
}

// SPDX-License-Identifier: Apache-2.0
//! `--discovery-srv`: endpoints from the SRV records of a domain (GF-6).
//!
//! Owns      the names of the two services.
//! Holds     `--endpoints` stays as it is if no usable record is left.

use crate::{
    failure::{Failure, Outcome},
    flags::FlagValues,
};
use hickory_resolver::{TokioResolver, proto::rr::RData};

const SERVICES: [(&str, &str); 2] = [("https", "etcd-client-ssl"), ("http", "etcd-client")];
const RECORDS_MAX: usize = 64;

pub(crate) async fn discover(values: &mut FlagValues) -> Outcome {
    let Some(domain) = values.explicit("discovery-srv") else { return Ok(()) };
    let lookup_error = |reason: String| Failure::error(format!("dns lookup errors: {reason}"));
    let resolver = TokioResolver::builder_tokio().and_then(|builder| builder.build());
    let resolver = resolver.map_err(|error| lookup_error(error.to_string()))?;
    let suffix = values.explicit("discovery-srv-name").map(|name| format!("-{name}")).unwrap_or_default();
    let mut found = Vec::new();
    let mut failed = Vec::new();
    for (scheme, service) in SERVICES {
        let name = format!("_{service}{suffix}._tcp.{domain}");
        let url = |data: &RData| match data {
            RData::SRV(srv) => Some((srv.priority, format!("{scheme}://{}:{}", srv.target, srv.port))),
            _ => None,
        };
        match resolver.srv_lookup(name.as_str()).await {
            Ok(response) => found
                .extend(response.answers().iter().filter_map(|record| url(&record.data)).take(RECORDS_MAX)),
            Err(error) => failed.push(format!("lookup {name}: {error}")),
        }
    }
    if failed.len() == SERVICES.len() {
        return Err(lookup_error(failed.join(" and ")));
    }
    found.sort_by_key(|(priority, url)| (url.starts_with("http:"), *priority));
    let usable = |url: &String| values.switch("insecure-discovery") || url.starts_with("https:");
    let (urls, dropped): (Vec<_>, Vec<_>) = found.into_iter().map(|(_, url)| url).partition(usable);
    dropped.iter().for_each(|url| eprintln!("ignoring discovered insecure endpoint {url:?}"));
    if !urls.is_empty() {
        values.overrule("endpoints", urls.join(","));
    }
    Ok(())
}

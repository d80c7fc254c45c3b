// SPDX-License-Identifier: Apache-2.0
//! Finds the members of a cluster in DNS: SRV records of the services `etcd-server-ssl` and `etcd-server` (DI-5).
//!
//! Owns      the names to look up, and the choice of this member's own record.
//! Holds     URLs are made from the exact text of the records. So all members build the same URLs, and agree on the
//!           ids that are made from them (ID-1).
//! Never     uses an answer as a member's address: a dial resolves the name again.

use crate::config::DaemonOptions;
use crate::config::discovery::SrvDomain;
use cairn_host::{dns::resolve, net::urls::PeerUrl};
use cairn_proxy::tcp::GatewayTarget;
use hickory_resolver::{
    TokioResolver,
    config::{ConnectionConfig, NameServerConfig, ResolverConfig},
    net::{NetError, runtime::TokioRuntimeProvider},
    proto::rr::RData,
};
use std::{collections::BTreeMap, net::SocketAddr, time::Duration};
use tracing::{info, warn};

/// Why DNS gives no list of members.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SrvError {
    #[error("--discovery-srv={domain}: {why}: DNS must have SRV records for the members' peer URLs")]
    Lookup { domain: String, why: String },
    #[error("bootstrap at {found} from DNS for {service} has scheme mismatch with expected peer {announced}")]
    Scheme { found: String, service: String, announced: String },
    #[error(
        "cannot find local etcd member {0:?} in SRV records: one of them must have the address of \
         --initial-advertise-peer-urls"
    )]
    NotAmong(String),
}

#[derive(Debug, thiserror::Error)]
#[error("--discovery-srv={domain}: no SRV records for clients: {cause}")]
pub(crate) struct NoClientRecords {
    domain: String,
    cause: String,
}

/// The services, each with the scheme of its URLs.
const SERVICES: [(&str, &str); 2] = [("https", "etcd-server-ssl"), ("http", "etcd-server")];
/// How long a DNS server may take to answer. It is asked twice.
const DNS_TIMEOUT: Duration = Duration::from_secs(5);
/// At most this many records of a service are read. No cluster has as many members.
const RECORDS_MAX: usize = 64;

/// One SRV record.
#[derive(Clone, PartialEq, Eq, Debug)]
struct SrvRecord {
    target: String,
    port: u16,
    priority: u16,
    weight: u16,
}

/// Returns the members that DNS lists, in the form of `--initial-cluster`.
///
/// # Errors
/// If DNS lists none, or not this member.
pub(crate) async fn find_members(options: &DaemonOptions, domain: &SrvDomain) -> Result<String, SrvError> {
    let lookup = |why: String| SrvError::Lookup { domain: domain.name.clone(), why };
    let resolver = resolver(domain).map_err(|error| lookup(error.to_string()))?;
    let own = addresses_of(&options.advertise_peer).await;
    let mut members = SrvMembers::new(&options.name);
    let mut failed = Vec::new();
    for (scheme, service) in SERVICES {
        let name = service_name(service, domain);
        let records = match records(&resolver, &name).await {
            Ok(records) => records,
            Err(error) => {
                failed.push(format!("{name}: {error}"));
                continue;
            }
        };
        for record in records.iter().take(RECORDS_MAX) {
            let at = match resolve(&format!("{}:{}", record.target, record.port)).await {
                Ok(at) => at,
                Err(error) => {
                    failed.push(format!("{}: {error}", record.target));
                    continue;
                }
            };
            let announced = at.into_iter().find_map(|address| own.get(&address));
            members.add(scheme, &name, record, announced.map(String::as_str))?;
        }
    }
    if !failed.is_empty() {
        warn!(error = failed.join("; "), "failed to resolve during SRV discovery");
    }
    if members.listed.is_empty() {
        return Err(lookup(if failed.is_empty() { "no records".to_owned() } else { failed.join("; ") }));
    }
    for member in &members.listed {
        info!(node = member, "got bootstrap from DNS for etcd-server");
    }
    if members.found_own {
        Ok(members.listed.join(","))
    } else {
        Err(SrvError::NotAmong(options.name.clone()))
    }
}

/// Returns the client URLs that DNS lists, at least one.
pub(crate) async fn find_client_urls(domain: &SrvDomain) -> Result<Vec<GatewayTarget>, NoClientRecords> {
    let no_records = |cause: String| NoClientRecords { domain: domain.name.clone(), cause };
    let resolver = resolver(domain).map_err(|error| no_records(error.to_string()))?;
    let mut targets = Vec::new();
    let mut failed = Vec::new();
    for (scheme, service) in [("https", "etcd-client-ssl"), ("http", "etcd-client")] {
        let name = service_name(service, domain);
        let target = |SrvRecord { target, port, priority, weight }| GatewayTarget {
            url: format!("{scheme}://{target}:{port}"),
            priority,
            weight,
        };
        match records(&resolver, &name).await {
            Ok(records) => targets.extend(records.into_iter().take(RECORDS_MAX).map(target)),
            Err(error) => failed.push(format!("{name}: {error}")),
        }
    }
    if targets.is_empty() { Err(no_records(failed.join("; "))) } else { Ok(targets) }
}

#[allow(clippy::disallowed_methods, reason = "no member runs yet")]
fn resolver(domain: &SrvDomain) -> Result<TokioResolver, NetError> {
    let mut builder = match domain.server {
        None => TokioResolver::builder_tokio()?,
        Some(server) => {
            let at = |mut connection: ConnectionConfig| {
                connection.port = server.port();
                connection
            };
            let ways = vec![at(ConnectionConfig::udp()), at(ConnectionConfig::tcp())];
            let servers = vec![NameServerConfig::new(server.ip(), true, ways)];
            let options = ResolverConfig::from_name_servers(servers);
            TokioResolver::builder_with_config(options, TokioRuntimeProvider::default())
        }
    };
    builder.options_mut().timeout = DNS_TIMEOUT;
    builder.options_mut().attempts = 2;
    builder.build()
}

/// Returns `_SERVICE[-SUFFIX]._tcp.DOMAIN`.
fn service_name(service: &str, domain: &SrvDomain) -> String {
    let dash = if domain.suffix.is_empty() { "" } else { "-" };
    // The dot at the end keeps the resolver from trying its search list.
    format!("_{service}{dash}{}._tcp.{}.", domain.suffix, domain.name.trim_end_matches('.'))
}

async fn records(resolver: &TokioResolver, name: &str) -> Result<Vec<SrvRecord>, NetError> {
    let response = resolver.srv_lookup(name).await?;
    let records = response.answers().iter().filter_map(|record| match &record.data {
        RData::SRV(srv) => Some(((srv.priority, srv.target.to_utf8(), srv.port), srv)),
        _ => None,
    });
    // DNS servers answer in any order. Members get their names by their place in the list, so it is sorted.
    let records: BTreeMap<_, _> = records.collect();
    let record = |srv: &hickory_resolver::proto::rr::rdata::SRV| SrvRecord {
        target: srv.target.to_utf8().trim_end_matches('.').to_owned(),
        port: srv.port,
        priority: srv.priority,
        weight: srv.weight,
    };
    Ok(records.into_values().map(record).collect())
}

/// Returns the addresses that this member advertises, each with its URL.
async fn addresses_of(urls: &[String]) -> BTreeMap<SocketAddr, String> {
    let mut addresses = BTreeMap::new();
    for url in urls {
        let Ok(peer) = PeerUrl::try_from(url.as_str()) else { continue };
        // A name that cannot be resolved matches no record.
        if let Ok(found) = resolve(peer.authority).await {
            addresses.extend(found.into_iter().map(|address| (address, url.clone())));
        }
    }
    addresses
}

/// The members found so far.
struct SrvMembers<'a> {
    name: &'a str,
    listed: Vec<String>,
    others: usize,
    found_own: bool,
}

impl SrvMembers<'_> {
    fn new(name: &str) -> SrvMembers<'_> {
        SrvMembers { name, listed: Vec::new(), others: 0, found_own: false }
    }

    /// Adds a record. `announced` is this member's own URL, if the record has its address.
    fn add(
        &mut self,
        scheme: &str,
        service: &str,
        record: &SrvRecord,
        announced: Option<&str>,
    ) -> Result<(), SrvError> {
        let host =
            if record.target.contains(':') { format!("[{}]", record.target) } else { record.target.clone() };
        let found = format!("{scheme}://{host}:{}", record.port);
        let Some(announced) = announced else {
            self.listed.push(format!("{}={found}", self.others));
            self.others += 1;
            return Ok(());
        };
        if announced.split("://").next() != Some(scheme) {
            return Err(SrvError::Scheme {
                found,
                service: service.to_owned(),
                announced: announced.to_owned(),
            });
        }
        self.listed.push(format!("{}={found}", self.name));
        self.found_own = true;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule: DI-5
    #[test]
    fn services_are_named_with_and_without_a_suffix() {
        let domain =
            |suffix: &str| SrvDomain { name: "example.com.".into(), suffix: suffix.into(), server: None };
        assert_eq!(service_name("etcd-server", &domain("")), "_etcd-server._tcp.example.com.");
        assert_eq!(service_name("etcd-server-ssl", &domain("eu")), "_etcd-server-ssl-eu._tcp.example.com.");
    }

    // rule: DI-5
    #[test]
    fn this_member_has_its_name_and_others_have_numbers() {
        let record = |target: &str, port| SrvRecord { target: target.into(), port, priority: 0, weight: 0 };
        let mut members = SrvMembers::new("me");
        let own = Some("http://10.0.0.1:2");
        for (scheme, record, announced) in [
            ("https", record("a.example", 1), None),
            ("http", record("b.example", 2), own),
            ("http", record("c.example", 3), None),
        ] {
            members.add(scheme, "s", &record, announced).expect("it fits");
        }
        let listed = ["0=https://a.example:1", "me=http://b.example:2", "1=http://c.example:3"];
        assert_eq!((&members.listed[..], members.found_own), (&listed.map(str::to_owned)[..], true));
        let refused = members.add("https", "_etcd-server-ssl", &record("b.example", 2), own);
        let why = "bootstrap at https://b.example:2 from DNS for _etcd-server-ssl has scheme mismatch with expected \
                   peer http://10.0.0.1:2";
        assert_eq!(refused.expect_err("another scheme").to_string(), why);
    }
}

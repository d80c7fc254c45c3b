// SPDX-License-Identifier: Apache-2.0
//! How to reach the two clusters of a migration.
//!
//! Owns      the flags for the source. The global flags are for the target.
//! Holds     the target gets the source's user if it has none of its own, because a migration copies the users.
//!           A cluster of `cairn init` has users already, so there the certificate counts.
//! Never     sends the target's password or certificate to the source.

use crate::{
    commands::Invocation,
    connect::{ACCESS_FLAGS, Client, Connector},
    failure::{Failure, Outcome},
    flags::{FlagKind, FlagSpec, switch, text},
    report::JSON,
};
use cairn_proto::etcdserverpb::ResponseHeader;
use futures_util::future::select_ok;

pub(super) const FLAGS: &[FlagSpec] = &[
    FlagSpec::new("from", FlagKind::List, "", "Endpoints of the source"),
    FlagSpec::new("to", FlagKind::List, "", "Endpoints of the target (default: --endpoints)"),
    text("from-user", "", "Source username[:password] with the root role; also the default for --user"),
    text("from-password", "", "Password for --from-user"),
    text("from-cacert", "", "Like --cacert, for the source"),
    text("from-cert", "", "Like --cert, for the source"),
    text("from-key", "", "Like --key, for the source"),
    switch("from-insecure-skip-tls-verify", "Like --insecure-skip-tls-verify, for the source"),
    JSON,
];

pub(super) struct ClusterPair {
    pub source: Connector,
    pub target: Connector,
}

impl ClusterPair {
    pub(super) async fn new(call: &Invocation) -> Outcome<ClusterPair> {
        if !call.arguments.is_empty() || call.values.list("from").is_empty() {
            return Err(Failure::arguments(
                "name the source with --from and the target with --to, and give no arguments",
            ));
        }
        let mut from = call.values.clone();
        let mut to = call.values.clone();
        from.replace("endpoints", "from");
        ACCESS_FLAGS.iter().for_each(|name| from.replace(name, &format!("from-{name}")));
        if to.is_set("to") {
            to.replace("endpoints", "to");
        }
        let source = Connector::new(&from).map_err(at_source)?;
        let mut target = Connector::new(&to).map_err(at_target)?;
        let certificate_counts = source.has_login() && to.is_set("cert") && is_from_init(&target).await;
        if !certificate_counts {
            target = target.or_login_of(&source);
        }
        Ok(ClusterPair { source, target })
    }

    /// Connects to the source and the target.
    pub(super) async fn connect(&self) -> Outcome<(Client, Client)> {
        let source = self.source.connect_to_one().await.map_err(at_source)?;
        let target = self.target.connect_to_one().await.map_err(at_target)?;
        Ok((source, target))
    }
}

async fn is_from_init(target: &Connector) -> bool {
    let facts = async { target.connect_to_one().await?.facts().await };
    facts.await.is_ok_and(|facts| facts.is_from_init())
}

/// Returns the first member that answers a linearizable read. It asks all at once, so a hung one costs no time.
pub(crate) async fn any_member(side: &Connector) -> Outcome<(Client, ResponseHeader)> {
    let query = async |client: Outcome<Client>| {
        let client = client?;
        client.now().await.map(|header| (client, header))
    };
    if side.endpoints.len() < 2 {
        return query(side.connect_to_one().await).await;
    }
    let responses = side
        .endpoints
        .iter()
        .map(|endpoint| Box::pin(async { query(side.connect_to(endpoint).await).await }));
    select_ok(responses).await.map(|(first, _)| first)
}

pub(crate) fn at_source(failure: Failure) -> Failure {
    advised(failure, "--from-user").at("source")
}

pub(crate) fn at_target(failure: Failure) -> Failure {
    advised(failure, "--user").at("target")
}

fn advised(failure: Failure, flag: &str) -> Failure {
    use cairn_proto::errors::{AUTH_FAILED, PERMISSION_DENIED, USER_EMPTY};
    if ![AUTH_FAILED, PERMISSION_DENIED, USER_EMPTY].into_iter().any(|error| failure.is(error)) {
        return failure;
    }
    Failure::error(format!("{failure}: give {flag} with the role root"))
}

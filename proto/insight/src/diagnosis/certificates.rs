// SPDX-License-Identifier: Apache-2.0
//! Findings about certificates: those of members, those of clients, and the CA.
//!
//! Holds     a certificate that renews itself raises nothing while that works.
//! Never     advises a command for another kind of cluster.

use super::{Finding, Severity};
use crate::{ClusterFacts, MemberFacts, ShownCertificate};
use cairn_common::text::{counted, listed, shell_word};
use std::collections::BTreeMap;

const DAY_S: i64 = 86_400;
/// A certificate needs attention with fewer days left.
pub const CERTIFICATE_DAYS_MIN: i64 = 30;
/// A certificate that expired this long ago, and that no client uses, is considered abandoned.
pub const ENDED_DAYS_MAX: i64 = 7;
/// Another CA may renew short-lived certificates by itself. They need attention with this fraction of their lifetime
/// left.
const LIFETIME_PARTS: i64 = 10;
const CLIENTS_NAMED_MAX: usize = 8;

// finding: authority-ends | Warning; critical once expired | A CA expires in less than 30 days.
// finding: certificate-ends | Warning; critical once expired | A member certificate that is not renewed automatically
//     expires in less than 30 days.
/// Returns at most one finding about CAs and one about the members' own certificates.
pub(super) fn of_members(facts: &ClusterFacts) -> Vec<Finding> {
    let ending = |is_authority: bool| {
        let members = facts.members.iter().filter(move |member| is_authority || !member.renews_certificates);
        let all = members.flat_map(|member| member.certificates.iter().map(move |end| (member, end)));
        // A certificate ends with its authority at the latest. A renewal does not help it then.
        let ends_with_authority = |member: &MemberFacts, days_left| {
            member.certificates.iter().any(|end| end.is_authority && end.days_left <= days_left)
        };
        all.filter(move |(_, end)| end.is_authority == is_authority && end.days_left < CERTIFICATE_DAYS_MIN)
            .filter(move |(member, end)| is_authority || !ends_with_authority(member, end.days_left))
    };
    let finding = |is_authority: bool| {
        let (member, first) = ending(is_authority).min_by_key(|(_, end)| end.days_left)?;
        let (id, what) = match is_authority {
            true => ("authority-ends", format!("an authority that {} depends on", member.name)),
            false => ("certificate-ends", format!("a certificate of {}", member.name)),
        };
        let step = match (is_authority, member.renews_certificates) {
            (true, true) => "Run `cairnctl certificate rotate-ca`.",
            (true, false) => {
                "Make a new authority, and let all members trust both: see docs/security-setup.md."
            }
            (false, _) => "Renew it, for example with `cairn cert renew`. Members load it without a restart.",
        };
        let severity = if first.days_left < 0 { Severity::Critical } else { Severity::Warning };
        let finding = Finding::new(id, severity, format!("{what} {}.", ends_in(first.days_left))).then(step);
        Some(ending(is_authority).fold(finding, |finding, (member, end)| {
            let state = ends_in(end.days_left);
            finding.measured(format!("{}, {} connections: it {state}", member.name, end.connections))
        }))
    };
    [true, false].into_iter().filter_map(finding).collect()
}

// finding: renewal-fails | Warning | A member cannot renew its own certificates.
pub(super) fn failed_renewal(member: &MemberFacts) -> Option<Finding> {
    if member.renewal_error.is_empty() {
        return None;
    }
    let name = &member.name;
    let finding =
        Finding::new("renewal-fails", Severity::Warning, format!("{name} cannot renew its certificates."))
            .measured(&member.renewal_error)
            .then(format!("Remove that cause on {name}. It tries again by itself."));
    Some(finding)
}

/// The expiry of a user's certificate, and the source of that information.
struct ClientEnd<'a> {
    user: &'a str,
    days_left: i64,
    key_id: &'a str,
    /// Set if a client is connected with it.
    address: Option<&'a str>,
}

fn ending_clients(facts: &ClusterFacts) -> Vec<ClientEnd<'_>> {
    let now_s = facts.time_ms / 1000;
    let days_left = |not_after_s: i64| (not_after_s - now_s).div_euclid(DAY_S);
    let mut ends = BTreeMap::new();
    for key in &facts.ending_certificates {
        let end = ClientEnd {
            user: &key.name,
            days_left: days_left(key.not_after_s),
            key_id: &key.id,
            address: None,
        };
        ends.insert(key.id.as_str(), end);
    }
    let is_due = |certificate: &ShownCertificate| {
        let is_late = certificate.not_after_s - now_s
            < (certificate.not_after_s - certificate.not_before_s) / LIFETIME_PARTS;
        days_left(certificate.not_after_s) < CERTIFICATE_DAYS_MIN && (is_late || facts.is_from_init())
    };
    for certificate in facts.newest_client_certificates() {
        if certificate.connections > 0 && !certificate.is_of_machine && is_due(certificate) {
            let days_left = days_left(certificate.not_after_s);
            let end = ClientEnd {
                user: &certificate.user,
                days_left,
                key_id: &certificate.key_id,
                address: Some(&certificate.address),
            };
            ends.insert(&certificate.key_id, end);
        }
    }
    let mut ends = Vec::from_iter(ends.into_values());
    ends.sort_by_key(|end| end.days_left);
    ends
}

// finding: client-certificate-ends | Warning | A client certificate expires in less than 30 days. Without `cairn
//     init`, it must also be in use by a connected client, and in the last tenth of its lifetime.
pub(super) fn of_clients(facts: &ClusterFacts) -> Option<Finding> {
    let ends = ending_clients(facts);
    let first = ends.first()?;
    let cause = format!("the certificate of user {} {}.", first.user, ends_in(first.days_left));
    let renew = format!("`cairnctl user add {} --with-certificate`", shell_word(first.user));
    let step = match first.address {
        _ if !facts.is_from_init() => "Issue a new one, and let that client connect with it.".to_owned(),
        Some(_) => format!("Run {renew}, give the files to that client, and restart it."),
        None => format!(
            "Run {renew}, and give the files to that client. If none uses it, run `cairnctl certificate revoke {}`.",
            first.key_id
        ),
    };
    let mut finding = Finding::new("client-certificate-ends", Severity::Warning, cause).then(step);
    for end in ends.iter().take(CLIENTS_NAMED_MAX) {
        let place = end.address.map(|address| format!(", connected from {address}")).unwrap_or_default();
        finding = finding.measured(format!("user {}{place}: it {}", end.user, ends_in(end.days_left)));
    }
    Some(finding)
}

// finding: rotation-unfinished | Warning | A [CA rotation](cluster.md#rotate-the-ca) has started, and is neither
//     complete nor aborted.
// finding: unrecorded-certificates | Warning | The CA has signed certificates that the cluster cannot list or revoke,
//     so a CA rotation is due.
pub(super) fn of_authority(facts: &ClusterFacts) -> Option<Finding> {
    let authority = facts.authority.as_ref()?;
    if authority.is_aborting {
        let cause = "the abort of a CA rotation is not finished, so the new CA is still trusted.";
        let waiting = match &Vec::from_iter(authority.waiting_for.iter().map(String::as_str))[..] {
            [] => "all members have returned to the old CA".to_owned(),
            names => format!("it waits for {}", listed(names)),
        };
        let step = "Run `cairnctl certificate rotate-ca --abort`, and renew the clients that it names.";
        return Some(
            Finding::new("rotation-unfinished", Severity::Warning, cause).measured(waiting).then(step),
        );
    }
    if !authority.next_id.is_empty() {
        let cause = "a change of the authority is not finished, so the old one still counts.";
        let waiting = match &Vec::from_iter(authority.waiting_for.iter().map(String::as_str))[..] {
            [] => "all members have the new authority".to_owned(),
            names => format!("it waits for {}", listed(names)),
        };
        let step = "Run `cairnctl certificate rotate-ca`, and renew the clients that it names.";
        return Some(
            Finding::new("rotation-unfinished", Severity::Warning, cause).measured(waiting).then(step),
        );
    }
    authority.admits_unrecorded.then(|| {
        let cause = "the authority has signed certificates that the cluster cannot list or revoke.";
        Finding::new("unrecorded-certificates", Severity::Warning, cause)
            .measured("so a copy of its key, as on a removed machine, still gives all rights")
            .then("To end that, run `cairnctl certificate rotate-ca`.")
    })
}

fn ends_in(days_left: i64) -> String {
    match days_left {
        ..0 => "has ended".to_owned(),
        0 => "ends within a day".to_owned(),
        days => format!("ends in {}", counted(days as u64, "day")),
    }
}

// SPDX-License-Identifier: Apache-2.0
//! Tests chains of certificates against Go's verdicts in `tests/data/certificates.tsv`, which the program in
//! `tests/certificates` writes.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use sha2::{Digest as _, Sha256};
use std::{collections::BTreeMap, time::Duration};

const TABLE: &str = include_str!("../../../../../tests/data/certificates.tsv");

/// A chain of certificates with Go's verdict.
pub(super) struct ChainCase {
    pub rule: &'static str,
    /// `client`, or the host name at which a server is dialled.
    pub end: &'static str,
    pub presented: Vec<CertificateDer<'static>>,
    pub file: Vec<CertificateDer<'static>>,
    /// Go's verdict: `ok`, or the reason for refusing it.
    pub go_result: &'static str,
}

/// Returns the time at which all chains are verified, and the chains.
pub(super) fn table() -> (UnixTime, Vec<ChainCase>) {
    let mut now = 0;
    let mut known = BTreeMap::new();
    let mut rows = Vec::new();
    for line in TABLE.lines() {
        match *line.split('\t').collect::<Vec<_>>() {
            ["now", at] => now = at.parse().expect("seconds"),
            ["certificate", id, der] => {
                known.insert(id, CertificateDer::from(STANDARD.decode(der).expect("base64")));
            }
            ["chain", rule, end, presented, file, go_result] => {
                let of = |ids: &str| ids.split(',').map(|id| known[id].clone()).collect();
                rows.push(ChainCase { rule, end, presented: of(presented), file: of(file), go_result });
            }
            _ => panic!("{line}"),
        }
    }
    (UnixTime::since_unix_epoch(Duration::from_secs(now)), rows)
}

/// Returns the private key of a certificate with an Ed25519 key. It is made from the name of the subject.
pub(super) fn key_of(name: &str) -> PrivateKeyDer<'static> {
    const HEAD: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
    let seed = Sha256::digest(format!("{name}false"));
    PrivateKeyDer::Pkcs8([HEAD, &seed[..]].concat().into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::security::tls::handshake_error::HandshakeError;
    use cairn_tls::{ConnectionSide, TrustStore, check_host};
    use rustls::{crypto::aws_lc_rs, pki_types::ServerName};
    use std::{io, sync::Arc};

    /// The chains for which Cairn's verdict differs from Go's, and why that is intended.
    const EXCEPTIONS: [(&str, &str); 7] = [
        ("one with a negative serial number", "webpki takes it, and nobody gains by it"),
        ("policies that are asked for without stress and missing", "webpki passes policies over"),
        ("policies that are asked for and there", "policies are not judged here"),
        ("a host that the authority may name, and critical policies", "webpki alone judges limits of names"),
        ("an RSA key of 1024 bits", "it is broken"),
        ("of an authority with an RSA key of 1024 bits", "it is broken"),
        ("a key on P-224", "no suite that is offered here has it"),
    ];

    /// Both refuse these, but Cairn gives another reason.
    const OWN_WORDS: [&str; 2] = ["version 1 as a server's", "policies that are asked for and missing"];

    fn verify(row: &ChainCase, now: UnixTime) -> Result<(), Box<HandshakeError>> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let authorities = TrustStore::new(row.file.clone(), provider).expect("they can be read");
        let (leaf, others) = row.presented.split_first().expect("a certificate");
        let verified = match row.end {
            "client" => authorities.check(leaf, others, ConnectionSide::Client, now),
            host => authorities
                .check(leaf, others, ConnectionSide::Server, now)
                .and_then(|()| check_host(leaf, &ServerName::try_from(host).expect("a host"))),
        };
        verified.map_err(|error| Box::new(HandshakeError::from(&io::Error::other(error))))
    }

    // rule: TL-14
    #[test]
    fn certificates_are_taken_as_go_takes_them_but_for_the_listed_exceptions() {
        let (now, rows) = table();
        assert!(rows.len() >= 80, "{} rows", rows.len());
        let mut wrong = Vec::new();
        for row in &rows {
            let ours = verify(row, now).map_err(|rejection| rejection.error);
            let is_exception = EXCEPTIONS.iter().any(|(rule, _)| *rule == row.rule);
            if (ours.is_ok() == (row.go_result == "ok")) == is_exception {
                wrong.push(format!(
                    "{} ({}): Go says {}, and Cairn {ours:?}",
                    row.rule, row.end, row.go_result
                ));
            }
        }
        assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    }

    // rule: TL-7
    #[test]
    fn what_is_refused_has_the_reason_that_go_gives() {
        let (now, rows) = table();
        let (mut wrong, mut compared) = (Vec::new(), 0);
        for row in rows.iter().filter(|row| row.go_result != "ok" && !OWN_WORDS.contains(&row.rule)) {
            let Err(ours) = verify(row, now).map_err(|rejection| rejection.error) else { continue };
            // The rest of Go's text is its search for a hint.
            let reason = row.go_result.split([':', '(']).nth(1).expect("a reason").trim();
            compared += 1;
            if !ours.contains(reason) {
                wrong.push(format!("{}: Go says {}, and Cairn {ours}", row.rule, row.go_result));
            }
        }
        assert!(wrong.is_empty() && compared >= 30, "{compared} compared: {}", wrong.join("\n"));
    }
}

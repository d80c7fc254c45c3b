// SPDX-License-Identifier: Apache-2.0
//! Why a certificate is refused, in the words of Go's `crypto/x509`, which operators and test suites search for (TL-7).

use rustls::CertificateError;
use std::net::IpAddr;

/// Says why a certificate is refused, as Go does after `x509: `.
pub fn describe_error(error: &CertificateError) -> String {
    match error {
        CertificateError::UnknownIssuer => "certificate signed by unknown authority".into(),
        CertificateError::BadSignature => {
            "certificate signed by unknown authority (a trusted authority has its name, but another key)"
                .into()
        }
        CertificateError::NotValidForNameContext { expected, presented } => {
            describe_host_mismatch(&expected.to_str(), presented)
        }
        CertificateError::Expired
        | CertificateError::ExpiredContext { .. }
        | CertificateError::NotValidYet
        | CertificateError::NotValidYetContext { .. } => "certificate has expired or is not yet valid".into(),
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "certificate specifies an incompatible key usage".into()
        }
        CertificateError::BadEncoding => "malformed certificate".into(),
        CertificateError::Other(error) => error.to_string(),
        other => other.to_string(),
    }
}

/// Explains that a certificate has no SAN for the host. Each of `presented` is a SAN type with a name in brackets.
fn describe_host_mismatch(expected: &str, presented: &[String]) -> String {
    let is_address = expected.parse::<IpAddr>().is_ok();
    let name = |text: &String| {
        let (kind, name) = text.strip_suffix(')')?.split_once('(')?;
        ((kind == "IpAddress") == is_address).then(|| name.trim_matches('"').to_owned())
    };
    let names: Vec<String> = presented.iter().filter_map(name).collect();
    match (names.is_empty(), is_address) {
        (false, _) => format!("certificate is valid for {}, not {expected}", names.join(", ")),
        (true, true) => {
            format!("cannot validate certificate for {expected} because it doesn't contain any IP SANs")
        }
        (true, false) => format!("certificate is not valid for any names, but wanted to match {expected}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_for_other_hosts_is_told_with_those_that_it_names() {
        let presented = ["DnsName(\"a.example\")", "DnsName(\"*.b.example\")", "IpAddress(10.0.0.1)"];
        let all: Vec<String> = presented.iter().map(|name| (*name).to_owned()).collect();
        for (expected, presented, text) in [
            ("c.example", &all[..], "certificate is valid for a.example, *.b.example, not c.example"),
            ("127.0.0.1", &all, "certificate is valid for 10.0.0.1, not 127.0.0.1"),
            ("::1", &all[..2], "cannot validate certificate for ::1 because it doesn't contain any IP SANs"),
            ("c.example", &[], "certificate is not valid for any names, but wanted to match c.example"),
        ] {
            assert_eq!(describe_host_mismatch(expected, presented), text);
        }
    }
}

// SPDX-License-Identifier: Apache-2.0
//! The flags that name servers which already run.
//!
//! Owns      the list of endpoints, and the files of the client's TLS.
//! Holds     an endpoint uses TLS if it begins with `https://`, and only then.

use std::path::{Path, PathBuf};

use clap::Args;
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::client::Endpoint;
use crate::error::{BenchError, ErrorContext as _, Result};

#[derive(Clone)]
struct EndpointUrl {
    plain: Endpoint,
    is_https: bool,
}

/// The alias makes clap read the whole list as one value.
type EndpointUrls = Vec<EndpointUrl>;

#[derive(Args)]
pub(crate) struct RunningServerArgs {
    /// URL[,URL…]
    #[arg(long, value_name = "URLS", default_value = "http://127.0.0.1:2379", value_parser = parse_urls)]
    endpoint: EndpointUrls,
    /// CA bundle that verifies https:// endpoints
    #[arg(long, value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// Client certificate, for mTLS
    #[arg(long, value_name = "FILE", requires_all = ["cacert", "key"])]
    cert: Option<PathBuf>,
    /// Private key of the client certificate
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
}

impl RunningServerArgs {
    pub(crate) fn endpoints(&self) -> Result<Vec<Endpoint>> {
        if self.cacert.is_some() && !self.endpoint.iter().any(|url| url.is_https) {
            return Err(BenchError::UnusedCa);
        }
        let endpoint =
            |EndpointUrl { plain, is_https }| if is_https { self.secure(plain) } else { Ok(plain) };
        self.endpoint.iter().cloned().map(endpoint).collect()
    }

    fn secure(&self, endpoint: Endpoint) -> Result<Endpoint> {
        let cas = read_certificates(self.cacert.as_deref().ok_or(BenchError::MissingCa)?)?;
        let Some((cert, key)) = self.cert.as_deref().zip(self.key.as_deref()) else {
            return endpoint.with_tls(cas, None);
        };
        let key = PrivateKeyDer::from_pem_file(key)
            .map_err(without_content)
            .context(format_args!("the private key {}", key.display()))?;
        endpoint.with_tls(cas, Some((read_certificates(cert)?, key)))
    }
}

fn parse_urls(text: &str) -> Result<EndpointUrls> {
    let parse = |url: &str| {
        let secure = url.strip_prefix("https://");
        Ok(EndpointUrl { plain: secure.unwrap_or(url).parse()?, is_https: secure.is_some() })
    };
    text.trim_end_matches(',').split(',').map(parse).collect()
}

fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let all = CertificateDer::pem_file_iter(path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let some = all.and_then(|all| if all.is_empty() { Err(pem::Error::NoItemsFound) } else { Ok(all) });
    some.map_err(without_content).context(format_args!("the certificates in {}", path.display()))
}

/// The library's other errors quote the file, which may hold a private key.
fn without_content(error: pem::Error) -> String {
    match error {
        pem::Error::Io(_) | pem::Error::NoItemsFound => error.to_string(),
        _ => "not PEM: check that the file is complete, and has kept its line breaks".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::credentials::{ServerCertificate, TlsMode};
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: RunningServerArgs,
    }

    fn urls(line: &str) -> String {
        let Line { args } = Line::parse_from(["cairn-bench"].into_iter().chain(line.split(' ')));
        match args.endpoints() {
            Ok(all) => Vec::from_iter(all.iter().map(Endpoint::to_string)).join(" "),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn only_https_endpoints_use_tls_and_no_tls_flag_is_ignored() {
        let certificate = ServerCertificate::new(TlsMode::Mutual).expect("a certificate");
        let flags = certificate.flags();
        let file = |flag| flags.iter().find_map(|word| word.strip_prefix(flag)).expect("the server has it");
        let [ca, cert, key] = ["--trusted-ca-file=", "--cert-file=", "--key-file="].map(file);
        let mutual = format!("--endpoint https://a:1,b:2 --cacert {ca} --cert {cert} --key {key}");
        assert_eq!(urls(&mutual), "https://a:1 http://b:2");
        assert_eq!(urls("--endpoint https://a:1"), "an https:// endpoint needs --cacert");
        assert_eq!(urls(&format!("--endpoint a:1 --cacert {ca}")), "--cacert needs an https:// endpoint");
        assert_eq!(
            urls(&format!("--endpoint https://a:1 --cacert {key}")),
            format!("the certificates in {key}: no items found")
        );
    }
}

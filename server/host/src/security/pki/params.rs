// SPDX-License-Identifier: Apache-2.0
//! The content of the certificates that Cairn issues.

use crate::security::tls::load::TlsError;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, KeyUsagePurpose, SerialNumber,
};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Certificates of `cairn cert` are backdated by this much, so that machines whose clocks are behind accept them.
pub const CLOCK_SKEW: Duration = Duration::from_secs(60 * 60);

pub fn authority(common_name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = Default::default();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

/// Returns a CA of `cairn init`. It may cross-sign its successor.
pub(crate) fn cluster_authority(common_name: &str) -> CertificateParams {
    let mut params = authority(common_name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    valid_always(&mut params);
    params
}

pub fn leaf(
    common_name: &str,
    uses: Vec<ExtendedKeyUsagePurpose>,
    hosts: &[String],
) -> Result<CertificateParams, TlsError> {
    let mut params = CertificateParams::new(hosts).map_err(unusable)?;
    params.distinguished_name = Default::default();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = uses;
    params.use_authority_key_identifier_extension = true;
    params.serial_number = Some(random_serial());
    Ok(params)
}

/// rcgen's default serial number is a hash of the key, which a renewal keeps.
pub(crate) fn random_serial() -> SerialNumber {
    fastrand::u64(1..1 << 63).into()
}

/// Gives a certificate a validity period that covers any clock skew. RFC 5280 uses the year 9999 for "no expiry".
pub fn valid_always(params: &mut CertificateParams) {
    params.not_before = UNIX_EPOCH.into();
    params.not_after = rcgen::date_time_ymd(9999, 12, 31);
}

/// Gives a certificate an expiry, and a start that is early enough for any clock skew.
pub fn valid_until(params: &mut CertificateParams, ttl: Duration) {
    params.not_before = UNIX_EPOCH.into();
    params.not_after = (SystemTime::now() + ttl).into();
}

pub fn valid_for(params: &mut CertificateParams, ttl: Duration) {
    let now = SystemTime::now();
    params.not_before = (now - CLOCK_SKEW).into();
    params.not_after = (now + ttl).into();
}

pub fn unusable(error: rcgen::Error) -> TlsError {
    TlsError::Unusable(format!("cannot make a certificate: {error}"))
}

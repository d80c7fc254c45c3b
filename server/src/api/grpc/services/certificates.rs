// SPDX-License-Identifier: Apache-2.0
//! Cairn's own service for the certificates of users.
//!
//! Owns      the function behind its method.
//! Holds     the log names each certificate that this member signs.
//! Never     sees the private key of a user.

use super::{ServiceResult, authorize};
use cairn_insight::{SignRequest, SignResponse, certificates_server, message};
use rcgen::SubjectPublicKeyInfo;
use std::time::Duration;
use tonic::{Request, Response, Status};
use tracing::info;

const USER_BYTES_MAX: usize = 256;
const NO_AUTHORITY: &str = "this member has no authority, because `cairn init` did not make its cluster: \
                            use `cairn cert issue client`, or your own authority";

pub(super) struct CertificatesService;

#[tonic::async_trait]
impl certificates_server::Certificates for CertificatesService {
    async fn sign(&self, request: Request<SignRequest>) -> ServiceResult<SignResponse> {
        let (call, SignRequest { user, public_key, ttl_s, .. }) =
            (authorize(&request)?, request.into_inner());
        let pki =
            call.api.join.as_ref().ok_or_else(|| Status::failed_precondition(NO_AUTHORITY))?.pki.clone();
        let key = SubjectPublicKeyInfo::from_der(&public_key)
            .map_err(|_| Status::invalid_argument("the public key cannot be read"))?;
        if !(1..=USER_BYTES_MAX).contains(&user.len()) || ttl_s == 0 {
            return Err(Status::invalid_argument(format!(
                "a certificate needs a time, and a name of 1 to {USER_BYTES_MAX} bytes"
            )));
        }
        info!(
            user,
            "ttl-seconds" = ttl_s,
            by = call.member.caller_name().as_deref(),
            "signing a certificate for a user"
        );
        let sign = move || {
            let certificate = pki.sign_for_user(&user, &key, Duration::from_secs(ttl_s))?;
            pki.read("ca.pem")
                .map(|authority| message!(SignResponse { certificate, authority: authority.to_string() }))
        };
        let signed = tokio::task::spawn_blocking(sign).await.expect("signing does not panic");
        signed.map(Response::new).map_err(|error| Status::internal(error.to_string()))
    }
}

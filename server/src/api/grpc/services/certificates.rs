// SPDX-License-Identifier: Apache-2.0
//! Cairn's own service for the certificates of a cluster that `cairn init` created.
//!
//! Holds     each certificate that this member signs or revokes is logged.
//! Never     sees the private key of a user.

use super::{ServiceResult, authorize, service};
use crate::{
    api::grpc::{GrpcCall, status::RpcStatus},
    enrollment::membership::{MemberPki, PkiError},
};
use cairn_core::registry::{self, ABORT_UNDER_WAY, RegistryChange};
use cairn_host::security::pki::authority::CERTIFICATES_FILE;
use cairn_insight::{
    AuthorityFacts, CertificateList, CertificateListRequest, RevokeRequest, RotateRequest, RotationStep,
    SignRequest, SignResponse, certificates_server,
};
use rcgen::SubjectPublicKeyInfo;
use std::time::Duration;
use tonic::{Request, Response, Status};
use tracing::info;

const USER_BYTES_MAX: usize = 256;
const NO_AUTHORITY: &str = "this member has no authority, because `cairn init` did not make its cluster: \
                            use `cairn cert`, or your own authority";
const AUTH_OFF: &str = "cairn: authentication is off, so any client could get a certificate for root: \
                        run `cairnctl auth enable` first";

pub(super) struct CertificatesService;

impl From<PkiError> for Status {
    fn from(error: PkiError) -> Status {
        match error {
            PkiError::Cluster(error) => RpcStatus::from(error).into(),
            other => Status::internal(other.to_string()),
        }
    }
}

fn pki_of(call: &GrpcCall) -> Result<MemberPki, Status> {
    let gate = call.api.gate.as_ref().ok_or_else(|| Status::failed_precondition(NO_AUTHORITY))?;
    Ok(MemberPki { dir: gate.pki.clone(), member: call.member.clone() })
}

fn parse_key(der: &[u8]) -> Result<SubjectPublicKeyInfo, Status> {
    SubjectPublicKeyInfo::from_der(der).map_err(|_| Status::invalid_argument("the public key cannot be read"))
}

async fn take_step(pki: &MemberPki, request: RotateRequest) -> Result<(), PkiError> {
    let present = pki.authority_record().await?;
    let is_under_way = present.next.as_ref().is_some_and(|next| !next.holders.is_empty());
    let is_aborting = present.next.as_ref().is_some_and(|next| next.is_aborting);
    let change = match request.step() {
        RotationStep::Begin if is_aborting => return Err(ABORT_UNDER_WAY.into()),
        RotationStep::Begin if present.id == request.authority_id && !is_under_way => {
            return pki.begin_rotation(&present).await;
        }
        RotationStep::Reconnect => RegistryChange::Reconnect(()),
        RotationStep::Finish => RegistryChange::FinishRotation(request.authority_id),
        RotationStep::BeginAbort => RegistryChange::BeginAbort(request.authority_id),
        RotationStep::FinishAbort => RegistryChange::FinishAbort(request.authority_id),
        _ => return Ok(()),
    };
    Ok(pki.member.change_registry(change).await?)
}

service!(
    impl certificates_server::Certificates for CertificatesService {
        async fn sign(&self, request: Request<SignRequest>) -> ServiceResult<SignResponse> {
            let call = authorize(&request)?;
            let SignRequest { user, public_key, ttl_s, fresh_public_key } = request.into_inner();
            let pki = pki_of(&call)?;
            let key = parse_key(&public_key)?;
            let fresh_key = (!fresh_public_key.is_empty()).then(|| parse_key(&fresh_public_key)).transpose()?;
            if !(1..=USER_BYTES_MAX).contains(&user.len()) || ttl_s == 0 {
                return Err(Status::invalid_argument(format!(
                    "a certificate needs a time, and a name of 1 to {USER_BYTES_MAX} bytes"
                )));
            }
            if !call.member.auth_enabled() {
                return Err(Status::failed_precondition(AUTH_OFF));
            }
            info!(
                user,
                "ttl-seconds" = ttl_s,
                by = call.member.caller_name().as_deref(),
                "signing a certificate for a user"
            );
            let certificate = pki.sign_for_user(&user, &key, fresh_key.as_ref(), Duration::from_secs(ttl_s)).await?;
            let authority = pki.with_files(|dir| dir.read(CERTIFICATES_FILE)).await.map_err(PkiError::from)?;
            Ok(Response::new(SignResponse { certificate, authority: authority.to_string(),  }))
        }

        async fn list_certificates(
            &self,
            request: Request<CertificateListRequest>,
        ) -> ServiceResult<CertificateList> {
            let call = authorize(&request)?;
            pki_of(&call)?.authority_record().await?;
            Ok(Response::new(call.member.certificate_list()))
        }

        async fn revoke(&self, request: Request<RevokeRequest>) -> ServiceResult<CertificateList> {
            let call = authorize(&request)?;
            let id = request.into_inner().id;
            pki_of(&call)?.authority_record().await?;
            let registry = call.member.registry();
            if !registry.keys.contains_key(&id) {
                return Err(RpcStatus::from(registry::NO_SUCH_KEY).into());
            }
            // The named key comes last, so the list shows if this was interrupted.
            let ids = registry.with_predecessors(&id);
            for key in ids.iter().rev() {
                let change = RegistryChange::RevokeKey(key.to_string());
                call.member.change_registry(change).await.map_err(RpcStatus::from)?;
            }
            info!(key = id, by = call.member.caller_name().as_deref(), "revoked a key");
            let mut list = call.member.certificate_list();
            list.keys.retain(|key| ids.contains(&key.id.as_str()));
            Ok(Response::new(list))
        }

        async fn rotate(&self, request: Request<RotateRequest>) -> ServiceResult<AuthorityFacts> {
            let call = authorize(&request)?;
            take_step(&pki_of(&call)?, request.into_inner()).await?;
            Ok(Response::new(call.member.authority_facts().unwrap_or_default()))
        }
    }
);

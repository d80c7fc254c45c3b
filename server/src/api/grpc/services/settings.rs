// SPDX-License-Identifier: Apache-2.0
//! Cairn's own service for the settings of the cluster.
//!
//! Holds     a value that no member could use, or that would stop all writes, is refused.

use super::{ServiceResult, authorize, service};
use crate::api::grpc::status::RpcStatus;
use cairn_common::syntax::{format_size, nearest};
use cairn_core::registry::{RegistryChange, SettingsChange};
use cairn_insight::{SettingsRequest, SettingsResponse, settings_server};
use cairn_member::{ClusterSetting, Member, ValueError};
use tonic::{Request, Response, Status};
use tracing::info;

pub(super) struct SettingsService;

/// Why a change of a setting is refused.
#[derive(Debug, thiserror::Error)]
enum SettingError {
    #[error("there is no setting {name:?}: did you mean {nearest}?")]
    Misspelled { name: String, nearest: String },
    #[error("there is no setting {0:?}: there are {names}", names = Vec::from_iter(ClusterSetting::names()).join(", "))]
    Unknown(String),
    #[error("{0} needs a cluster that `cairn init` has made")]
    NoAuthority(String),
    #[error("{name} cannot be {value:?}: {source}")]
    Value { name: String, value: String, source: ValueError },
    #[error(
        "a quota of {} would stop all writes, because the store takes {}",
        format_size(*.quota_bytes),
        format_size(*.used_bytes)
    )]
    QuotaBelowUse { quota_bytes: u64, used_bytes: u64 },
}

/// Returns the stored form of a value. An empty value restores the default.
fn check(member: &Member, name: &str, value: &str) -> Result<String, SettingError> {
    let Some(setting) = ClusterSetting::named(name) else {
        return Err(match nearest(name, ClusterSetting::names()) {
            Some(near) => SettingError::Misspelled { name: name.to_owned(), nearest: near.to_owned() },
            None => SettingError::Unknown(name.to_owned()),
        });
    };
    if value.is_empty() {
        check_quota(member, setting, cairn_member::QUOTA_BYTES_DEFAULT.unsigned_abs())?;
        return Ok(String::new());
    }
    if setting == ClusterSetting::CertificateHosts && member.registry().authority.is_none() {
        return Err(SettingError::NoAuthority(name.to_owned()));
    }
    let stored = setting.validate(value).map_err(|source| SettingError::Value {
        name: name.to_owned(),
        value: value.to_owned(),
        source,
    })?;
    check_quota(member, setting, stored.parse().unwrap_or(u64::MAX))?;
    Ok(stored)
}

fn check_quota(member: &Member, setting: ClusterSetting, quota_bytes: u64) -> Result<(), SettingError> {
    let (_, used_bytes, _) = member.gauges();
    if setting == ClusterSetting::Quota && used_bytes >= quota_bytes {
        return Err(SettingError::QuotaBelowUse { quota_bytes, used_bytes });
    }
    Ok(())
}

service!(
    impl settings_server::Settings for SettingsService {
        async fn change_settings(&self, request: Request<SettingsRequest>) -> ServiceResult<SettingsResponse> {
            let call = authorize(&request)?;
            let SettingsRequest { mut values, is_automatic, .. } = request.into_inner();
            for (name, value) in &mut values {
                let checked = check(&call.member, name, value);
                *value = checked.map_err(|reason| Status::invalid_argument(format!("cairn: {reason}")))?;
            }
            if !values.is_empty() {
                let change = SettingsChange { values: values.clone(), is_automatic,  };
                call.member.change_registry(RegistryChange::Settings(change)).await.map_err(RpcStatus::from)?;
                info!(?values, by = call.member.caller_name().as_deref(), "changed settings of the cluster");
            }
            Ok(Response::new(SettingsResponse { values: call.member.registry().settings.clone(),  }))
        }
    }
);

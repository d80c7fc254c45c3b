// SPDX-License-Identifier: Apache-2.0
//! Cairn's own service for the settings of the cluster.
//!
//! Owns      the function behind its method.
//! Holds     a value that no member could use, or that would stop all writes, is refused.
//! Never     applies a value: each member does, from the registry.

use super::{ServiceResult, authorize};
use crate::{
    api::grpc::status::RpcStatus,
    member::{Member, setting::SharedSetting},
    setting_values,
};
use cairn_core::registry::{RegistryChange, SettingsChange};
use cairn_insight::{SettingsRequest, SettingsResponse, message, settings_server};
use cairn_syntax::{format_size, nearest};
use tonic::{Request, Response, Status};
use tracing::info;

pub(super) struct SettingsService;

/// Returns the stored form of a value.
fn check(member: &Member, name: &str, value: &str) -> Result<String, String> {
    let Some(setting) = SharedSetting::named(name) else {
        let names = SharedSetting::ALL.map(SharedSetting::name);
        return Err(match nearest(name, names.into_iter()) {
            Some(near) => format!("there is no setting {name:?}: did you mean {near}?"),
            None => format!("there is no setting {name:?}: there are {}", names.join(", ")),
        });
    };
    if value.is_empty() {
        check_room(member, setting, crate::member::config::QUOTA_BYTES_DEFAULT.unsigned_abs())?;
        return Ok(String::new());
    }
    if setting == SharedSetting::CertificateHosts && member.registry().authority.is_none() {
        return Err(format!("{name} needs a cluster that `cairn init` has made"));
    }
    let stored = setting_values::parse(setting, value)
        .map_err(|advice| format!("{name} cannot be {value:?}: {advice}"))?;
    check_room(member, setting, stored.parse().unwrap_or(u64::MAX))?;
    Ok(stored)
}

fn check_room(member: &Member, setting: SharedSetting, quota_bytes: u64) -> Result<(), String> {
    let (_, used_bytes, _) = member.gauges();
    if setting != SharedSetting::Quota || used_bytes < quota_bytes {
        return Ok(());
    }
    let [quota, used] = [quota_bytes, used_bytes].map(format_size);
    Err(format!("a quota of {quota} would stop all writes, because the store takes {used}"))
}

#[tonic::async_trait]
impl settings_server::Settings for SettingsService {
    async fn change_settings(&self, request: Request<SettingsRequest>) -> ServiceResult<SettingsResponse> {
        let call = authorize(&request)?;
        let SettingsRequest { mut values, is_automatic, .. } = request.into_inner();
        for (name, value) in &mut values {
            let checked = check(&call.member, name, value);
            *value = checked.map_err(|reason| Status::invalid_argument(format!("cairn: {reason}")))?;
        }
        if !values.is_empty() {
            let change = message!(SettingsChange { values: values.clone(), is_automatic });
            call.member.change_registry(RegistryChange::Settings(change)).await.map_err(RpcStatus::from)?;
            info!(?values, by = call.member.caller_name().as_deref(), "changed settings of the cluster");
        }
        Ok(Response::new(message!(SettingsResponse { values: call.member.registry().settings.clone() })))
    }
}

// SPDX-License-Identifier: Apache-2.0
//! `/health`, `/livez` and `/readyz`.
//!
//! Owns      the checks, and the texts of their failures.
//! Holds     they also respond while the member starts, with a failure.
//! Never     fails for lack of permission: the checks run with root's permissions (HT-4).

use super::{NOSNIFF, TEXT, error, text_response};
pub use crate::telemetry::health::HealthCheck;
use crate::{
    api::ApiState,
    enrollment::listed_clusters::ListConflict,
    telemetry::health::{self, HealthProbe},
};
use bytes::Bytes;
use cairn_core::replica::Health;
use cairn_host::net::transport::body::ResponseBody;
use cairn_member::{Caller, DiskShortage, HungWrite, Member};
use cairn_proto::{
    errors::WireError,
    etcdserverpb::{AlarmType, RangeRequest},
};
use http::{Response, StatusCode, header};
use std::time::Duration;
use tokio::time::timeout;

/// The checks that etcd has too.
pub const CHECKS: [HealthCheck; 5] = *health::CHECKS.first_chunk().expect("they come first");

pub const STARTING: &str = "the member is starting";

/// Why a check of `/livez` or `/readyz` fails.
#[derive(Debug, thiserror::Error)]
enum ProbeError {
    #[error("{STARTING}")]
    Starting,
    #[error("the member takes over from etcd: {0}")]
    Takeover(String),
    #[error(transparent)]
    Read(#[from] WireError),
    #[error("{0}")]
    HungWrite(HungWrite),
    #[error("the member's state of health is {}", .0.name())]
    Unhealthy(Health),
    #[error("this member and a quorum cannot dial each other: check the peer URLs, DNS and the firewall")]
    NotDialable,
    #[error("this leader cannot commit: check the disks of all members, and the network")]
    CommitsStalled,
    #[error(transparent)]
    List(#[from] ListConflict),
    #[error("not supported for learner")]
    Learner,
    #[error("alarm activated: CORRUPT")]
    Corrupt,
    #[error("{0}: writes are refused")]
    NoSpace(DiskShortage),
}

/// Serves `/health` (HT-2).
pub async fn health(api: &ApiState, query: Option<&str>) -> Response<ResponseBody> {
    let query = query.unwrap_or("");
    let reason = match (api.member(), api.forwarding()) {
        (Some(member), _) => health_reason(api, member, query).await,
        // Older manifests ask for liveness in this way.
        (None, Some(_)) if is_serializable(query) => None,
        (None, Some(takeover)) => match takeover.unreadiness() {
            Some(cause) => Some(format!("TAKEOVER: {cause}")),
            None => takeover.forwarder.etcd_health_reason(query).await,
        },
        (None, None) => Some("RAFT NO LEADER".to_owned()),
    };
    match reason {
        None => {
            api.metrics.health_good.add(1);
            text_response(StatusCode::OK, TEXT, "{\"health\":\"true\",\"reason\":\"\"}")
        }
        Some(reason) => {
            api.metrics.health_bad.add(1);
            tracing::warn!(reason, "serving /health false");
            let reason = serde_json::Value::from(reason);
            error(StatusCode::SERVICE_UNAVAILABLE, &format!("{{\"health\":\"false\",\"reason\":{reason}}}"))
        }
    }
}

fn is_serializable(query: &str) -> bool {
    values(query, "serializable").next().as_deref() == Some("true")
}

async fn health_reason(api: &ApiState, member: &Member, query: &str) -> Option<String> {
    let serializable = is_serializable(query);
    let excluded: Vec<String> = values(query, "exclude").collect();
    let status = member.status();
    let excludes = |name: &str| excluded.iter().any(|excluded| excluded == name);
    if status.shortage.is_some() && !excludes("NOSPACE") {
        return Some("ALARM NOSPACE".into());
    }
    for alarm in &status.alarms {
        let name = match alarm.alarm() {
            AlarmType::Nospace => "NOSPACE",
            AlarmType::Corrupt => "CORRUPT",
            AlarmType::None => "UNKNOWN",
        };
        if !excludes(name) {
            return Some(format!("ALARM {name}"));
        }
    }
    if !serializable && status.leader == 0 {
        return Some("RAFT NO LEADER".into());
    }
    if !serializable && let Err(conflict) = check_listed_members(api) {
        return Some(format!("RANGE ERROR:{conflict}"));
    }
    let limit = Duration::from_millis(5_000 + 2 * api.options().election_ms);
    match timeout(limit, read(member, serializable)).await {
        Ok(Ok(())) => None,
        Ok(Err(error)) => Some(format!("RANGE ERROR:{error}")),
        Err(_) => Some("RANGE ERROR:context deadline exceeded".into()),
    }
}

fn check_listed_members(api: &ApiState) -> Result<(), ListConflict> {
    api.members_file.as_ref().map_or(Ok(()), |file| file.clusters.check())
}

/// Reads at most one key, without its value.
async fn read(member: &Member, serializable: bool) -> Result<(), ProbeError> {
    // A short stall only delays the read. Without a leader it waits too, as in etcd.
    let health = member.health();
    if !serializable && health.is_left_behind() {
        return Err(ProbeError::Unhealthy(health));
    }
    if !serializable && member.has_stopped_committing() {
        return Err(ProbeError::CommitsStalled);
    }
    let zero = Bytes::from_static(b"\0");
    let request = RangeRequest {
        key: zero.clone(),
        range_end: zero,
        limit: 1,
        keys_only: true,
        serializable,
        ..RangeRequest::default()
    };
    // A health check needs no login (AU-22).
    let itself = member.called_by(Caller::Itself);
    Ok(itself.range(request).await.map(drop)?)
}

/// Returns true for `/livez`, `/readyz`, and each of their single checks.
pub(crate) fn is_check(path: &str) -> bool {
    path == "/livez" || path == "/readyz" || health::CHECKS.iter().any(|check| path_of(check) == path)
}

fn path_of(check: &HealthCheck) -> String {
    format!("/{}/{}", check.kind, check.name)
}

/// Serves `/livez`, `/readyz` and their single checks (HT-3).
pub async fn checks(api: &ApiState, path: &str, query: Option<&str>) -> Response<ResponseBody> {
    let query = query.unwrap_or("");
    let verbose = values(query, "verbose").next().is_some();
    let kind = &path[1..];
    let root = !kind.contains('/');
    let excluded: Vec<String> = if root { values(query, "exclude").collect() } else { Vec::new() };
    let mut lines = String::new();
    let mut failed = false;
    for (check, metrics) in health::CHECKS.iter().zip(&api.metrics.checks) {
        let is_requested = if root { check.kind == kind } else { path_of(check) == path };
        if !is_requested || excluded.iter().any(|excluded| excluded == check.name) {
            continue;
        }
        let result = match api.member() {
            Some(member) => probe(api, member, check.probe).await,
            // A restart would only begin the transfer again.
            None if check.kind == "livez" && api.is_getting_store() => Ok(()),
            None => match api.forwarding() {
                Some(takeover) => takeover.unreadiness().map(ProbeError::Takeover).map_or(Ok(()), Err),
                None => Err(ProbeError::Starting),
            },
        };
        if root && check.probe == HealthProbe::DiskSpace && result.is_ok() {
            continue;
        }
        metrics.ran(result.is_ok());
        match result {
            Ok(()) => lines += &format!("[+]{} ok\n", check.name),
            // An obstacle is long, and the same for all checks.
            Err(ProbeError::Takeover(_)) if failed => {
                lines += &format!("[-]{} failed: see above\n", check.name)
            }
            Err(reason) => {
                failed = true;
                lines += &format!("[-]{} failed: {reason}\n", check.name);
            }
        }
    }
    if failed {
        return error(StatusCode::SERVICE_UNAVAILABLE, &lines);
    }
    let body = if verbose { lines + "ok\n" } else { "ok\n".into() };
    let mut response = text_response(StatusCode::OK, TEXT, body);
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, NOSNIFF);
    response
}

async fn probe(api: &ApiState, member: &Member, probe: HealthProbe) -> Result<(), ProbeError> {
    match probe {
        HealthProbe::SerializableRead => read(member, true).await,
        HealthProbe::LinearizableRead => {
            check_listed_members(api)?;
            if member.depends_on_callbacks() {
                return Err(ProbeError::NotDialable);
            }
            // A single member can serve this read without its disk, even if the disk hangs. So a hanging write fails
            // the check.
            let hung = member.hung_write().borrow().clone();
            if let Some(hung) = hung { Err(ProbeError::HungWrite(hung)) } else { read(member, false).await }
        }
        HealthProbe::NonLearner if member.refuses_as_learner() => Err(ProbeError::Learner),
        HealthProbe::Corruption if member.status().alarms.iter().any(|a| a.alarm() == AlarmType::Corrupt) => {
            Err(ProbeError::Corrupt)
        }
        HealthProbe::DiskSpace => {
            member.shortage().borrow().clone().map(ProbeError::NoSpace).map_or(Ok(()), Err)
        }
        HealthProbe::NonLearner | HealthProbe::Corruption => Ok(()),
    }
}

/// Returns the values of a query parameter in order. A parameter without a value gives an empty text.
fn values<'a>(query: &'a str, name: &'a str) -> impl Iterator<Item = String> + 'a {
    query.split('&').filter_map(move |pair| {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        (key == name).then(|| value.to_owned())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule: HT-3
    #[test]
    fn checks_have_paths_of_their_own() {
        for path in ["/livez", "/readyz", "/readyz/linearizable_read", "/livez/serializable_read"] {
            assert!(is_check(path), "{path}");
        }
        for path in ["/livez/", "/livez/linearizable_read", "/readyz/frob", "/healthz"] {
            assert!(!is_check(path), "{path}");
        }
        assert_eq!(values("exclude=a&verbose&exclude=b", "exclude").collect::<Vec<_>>(), ["a", "b"]);
        assert_eq!(values("exclude=a&verbose", "verbose").collect::<Vec<_>>(), [""]);
    }
}

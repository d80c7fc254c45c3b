// SPDX-License-Identifier: Apache-2.0
//! The Access page: users, certificates and limits.
//!
//! Holds     each table has at most [`ROWS_MAX`] rows, and says how many it leaves out.
//! Never     shows a password or a key.

use super::{PageFrame, PageRequest, PageResult, RenderMemory, data_page};
use askama::Template;
use cairn_common::{syntax::format_size, text::grouped};
use cairn_core::limits::{LimitList, LimitStatus, ListRequest};
use cairn_insight::{CertificateList, CertificateListRequest, CertifiedKey};
use cairn_member::printable;
use cairn_proto::{etcdserverpb as pb, policy::Rpc};
use jiff::Timestamp;
use tonic::Status;

const ROWS_MAX: usize = 50;

struct AccessTable {
    head: &'static [&'static str],
    rows: Vec<Vec<String>>,
    total: usize,
    /// It shows them all.
    command: &'static str,
}

#[derive(Template)]
#[template(path = "console/access.html")]
struct AccessPage {
    frame: PageFrame,
    tables: Vec<AccessTable>,
}

pub(super) async fn page(page: &PageRequest) -> PageResult {
    let mut tables = vec![limits(page).await?, users(page).await?];
    // Only a cluster of `cairn init` has this list.
    if let Ok(list) = page.client.unary(Rpc::ListCertificates, CertificateListRequest::default()).await {
        tables.push(certificates(list));
    }
    let memory = RenderMemory::reserve(&page.client).await;
    Ok(data_page(memory, &AccessPage { frame: page.frame.clone(), tables }))
}

async fn users(page: &PageRequest) -> Result<AccessTable, Status> {
    let list: pb::AuthUserListResponse = page.client.unary(Rpc::UserList, pb::AuthUserListRequest {}).await?;
    let mut rows = Vec::new();
    for name in list.users.iter().take(ROWS_MAX) {
        let request = pb::AuthUserGetRequest { name: name.clone() };
        // A user may be deleted meanwhile.
        if let Ok(user) = page.client.unary::<pb::AuthUserGetResponse>(Rpc::UserGet, request).await {
            rows.push(vec![printable(name), printable(user.roles.join(", "))]);
        }
    }
    Ok(AccessTable {
        head: &["Users", "Roles"],
        rows,
        total: list.users.len(),
        command: "cairnctl user list",
    })
}

async fn limits(page: &PageRequest) -> Result<AccessTable, Status> {
    let list: LimitList = page.client.unary(Rpc::ListLimits, ListRequest::default()).await?;
    let rows = list.limits.iter().take(ROWS_MAX).map(limit_row).collect();
    let head = &["Limits", "Count", "Bytes", "Exceeded"];
    Ok(AccessTable { head, rows, total: list.limits.len(), command: "cairnctl limit list" })
}

fn limit_row(status: &LimitStatus) -> Vec<String> {
    let limit = &status.limit;
    let (kind, unit) = if limit.subject.is_prefix() { ("prefix", "") } else { ("user", "/s") };
    let share = |used: u64, max: u64, format: fn(u64) -> String| match max {
        0 => format!("{}{unit}", format(used)),
        max => format!("{} of {}{unit}", format(used), format(max)),
    };
    vec![
        format!("{kind} {}", printable(&limit.subject.name)),
        share(status.count, limit.count_max, grouped),
        share(status.bytes, limit.bytes_max, format_size),
        grouped(status.delayed + status.refused + status.reported),
    ]
}

fn certificates(mut list: CertificateList) -> AccessTable {
    let authority = list.authority.unwrap_or_default();
    let counts =
        |key: &CertifiedKey| key.revocation.is_empty() && !authority.dropped_ids.contains(&key.authority_id);
    list.keys.retain(|key| key.machine.is_empty() && counts(key));
    list.keys.sort_by_key(|key| key.not_after_s);
    let row = |key: &CertifiedKey| {
        let end = Timestamp::from_second(key.not_after_s).unwrap_or_default();
        vec![key.name.clone(), format!("{:.8}", key.id), end.strftime("%F").to_string()]
    };
    let rows = list.keys.iter().take(ROWS_MAX).map(row).collect();
    let head = &["Certificates", "ID", "Expires"];
    AccessTable { head, rows, total: list.keys.len(), command: "cairnctl certificate list" }
}

// SPDX-License-Identifier: Apache-2.0
//! The pages about keys: one level of the tree, and one key with its history.
//!
//! Owns      the links between them, and the masking of values.
//! Holds     a masked value is never read, so no mistake of a page can show it.
//! Never     checks a permission: the calls do.

use super::{PageFrame, PageRequest, PageResult, RenderMemory, data_page, query::encode, value::ValueView};
use crate::api::web::local_call::internal;
use askama::Template;
use bytes::Bytes;
use cairn_common::{
    syntax::{escape_bytes, format_size},
    text::grouped,
};
use cairn_insight::{KeyChange, RevisionsRequest, RevisionsResponse, UsageNode, UsageRequest, UsageResponse};
use cairn_proto::{errors, etcdserverpb as pb, mvccpb::KeyValue, policy::Rpc};
use tonic::Status;

/// `--console-masked-prefixes` adds to this prefix, and cannot remove it.
const KUBERNETES_SECRETS: &str = "/registry/secrets/";
const ROWS_PER_PAGE: u32 = 100;
/// A path of links has this many levels. The rest is its last part.
const CRUMBS_MAX: usize = 12;

struct Link {
    text: String,
    href: String,
}

struct TreeRow {
    link: Link,
    is_key: bool,
    keys: String,
    size: String,
}

#[derive(Template)]
#[template(path = "console/keys.html")]
struct TreePage {
    frame: PageFrame,
    crumbs: Vec<Link>,
    rows: Vec<TreeRow>,
    next_href: Option<String>,
}

#[derive(Template)]
#[template(path = "console/key.html")]
struct KeyPage {
    frame: PageFrame,
    crumbs: Vec<Link>,
    /// The link to this page, without revision and format.
    href: String,
    changes: Vec<KeyChange>,
    selected: KeyChange,
    /// The revision before it, unless that is a deletion.
    older: Option<i64>,
    facts: Vec<(&'static str, String)>,
    /// `None` for a deletion, and for a masked value.
    value: Option<ValueView>,
}

/// Returns the time of a change in UTC, or nothing if the cluster does not know it.
fn time_of(change: &KeyChange) -> String {
    let time = change.second.and_then(|second| jiff::Timestamp::from_second(second).ok());
    time.map(|time| time.strftime("%F %T UTC").to_string()).unwrap_or_default()
}

fn prefix_href(prefix: &[u8]) -> String {
    format!("keys?prefix={}", encode(prefix))
}

fn key_href(key: &[u8]) -> String {
    format!("key?key={}", encode(key))
}

/// Returns a link for each level of a name.
fn crumbs(name: &[u8]) -> Vec<Link> {
    let slashes = (1..name.len().saturating_sub(1)).filter(|at| name[*at] == b'/').take(CRUMBS_MAX);
    let ends = slashes.map(|at| at + 1).chain(Some(name.len()).filter(|len| *len > 0));
    let mut links = Vec::new();
    let mut start = 0;
    for end in ends {
        links.push(Link { text: escape_bytes(&name[start..end]), href: prefix_href(&name[..end]) });
        start = end;
    }
    links
}

pub(super) async fn tree(page: &PageRequest) -> PageResult {
    let prefix = page.query.bytes("prefix");
    let start = page.query.bytes("start");
    let request = UsageRequest {
        prefix: prefix.clone(),
        start,
        by_name: true,
        children_max: ROWS_PER_PAGE,
        ..Default::default()
    };
    let mut responses = page.client.send(Rpc::Usage, request).await?;
    let mut last = UsageResponse::default();
    while let Some(response) = responses.message().await? {
        last = response;
    }
    drop(responses);
    let memory = RenderMemory::reserve(&page.client).await;
    let level_len = prefix.iter().rposition(|byte| *byte == b'/').map_or(0, |at| at + 1);
    let row = |node: UsageNode| {
        let own = node.name.get(level_len..).filter(|own| !own.is_empty()).unwrap_or(&node.name);
        let href = if node.is_key { key_href(&node.name) } else { prefix_href(&node.name) };
        let link = Link { text: escape_bytes(own), href };
        TreeRow { link, is_key: node.is_key, keys: grouped(node.keys), size: format_size(node.live_bytes) }
    };
    let rows = last.root.unwrap_or_default().children.into_iter().map(row).collect();
    let next_href = (!last.next_start.is_empty())
        .then(|| format!("{}&start={}", prefix_href(&prefix), encode(&last.next_start)));
    Ok(data_page(memory, &TreePage { frame: page.frame.clone(), crumbs: crumbs(&prefix), rows, next_href }))
}

pub(super) async fn key(page: &PageRequest) -> PageResult {
    let key = page.query.bytes("key");
    let request = RevisionsRequest { key: key.clone() };
    let changes = page.client.unary::<RevisionsResponse>(Rpc::Revisions, request).await?.changes;
    let wanted = page.query.text("revision").parse().unwrap_or(i64::MAX);
    let Some(at) = changes.iter().position(|change| change.revision <= wanted) else {
        return Err(Status::not_found(
            "This key or revision does not exist, or a compaction has removed it.",
        ));
    };
    let selected = changes[at];
    let older = changes.get(at + 1).filter(|older| !older.is_deletion).map(|older| older.revision);
    let masked_prefixes = page.client.api.options().flags.console_masked_prefixes.iter().map(String::as_str);
    let is_masked =
        masked_prefixes.chain([KUBERNETES_SECRETS]).any(|prefix| key.starts_with(prefix.as_bytes()));
    // A compaction keeps a value that is older than itself, but only a read at or after it finds that.
    let compact_revision = page.client.api.member().map_or(0, |member| member.status().compact_revision);
    let pair = read(page, &key, selected.revision.max(compact_revision), is_masked).await?;
    let shows_value = !is_masked && pair.is_some();
    let older_pair = match older {
        Some(revision) if shows_value => read(page, &key, revision.max(compact_revision), false).await?,
        _ => None,
    };
    let facts = pair.as_ref().map(|pair| facts_of(pair, is_masked)).unwrap_or_default();
    let format = page.query.text("format");
    let memory = RenderMemory::reserve(&page.client).await;
    // The thread goes on if the client leaves, so it takes the reservation along.
    let view = move || {
        let older = older_pair.as_ref().map(|pair| &pair.value);
        let visible_pair = if is_masked { None } else { pair };
        (visible_pair.map(|pair| ValueView::new(&pair.value, older, &format)), memory)
    };
    let (value, memory) = tokio::task::spawn_blocking(view).await.map_err(internal)?;
    let frame = page.frame.clone();
    let crumbs = crumbs(&key);
    let href = key_href(&key);
    Ok(data_page(memory, &KeyPage { frame, crumbs, href, changes, selected, older, facts, value }))
}

async fn read(
    page: &PageRequest,
    key: &Bytes,
    revision: i64,
    keys_only: bool,
) -> Result<Option<KeyValue>, Status> {
    let request =
        pb::RangeRequest { key: key.clone(), revision, keys_only, serializable: true, ..Default::default() };
    match page.client.unary::<pb::RangeResponse>(Rpc::Range, request).await {
        Err(status) if status.message() == errors::COMPACTED.text => {
            Err(Status::not_found("A compaction has just removed this revision."))
        }
        response => Ok(response?.kvs.pop()),
    }
}

fn facts_of(pair: &KeyValue, is_masked: bool) -> Vec<(&'static str, String)> {
    let number = |number: i64| grouped(number as u64);
    let mut facts = vec![
        ("Mod revision", number(pair.mod_revision)),
        ("Create revision", number(pair.create_revision)),
        ("Version", number(pair.version)),
    ];
    facts.extend((!is_masked).then(|| ("Size", format_size(pair.value.len() as u64))));
    facts.extend((pair.lease != 0).then(|| ("Lease", format!("{:x}", pair.lease))));
    facts
}

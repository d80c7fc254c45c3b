// SPDX-License-Identifier: Apache-2.0
//! `cairnctl du`: what fills the store, as a tree.
//!
//! Owns      the drawing of the tree, and its JSON.
//! Holds     the rows below a prefix add up to it: what is not listed has a row of its own.
//! Never     reads a key: the member sums them up.

use super::{
    Invocation, bounded_flag, check_usage, explain,
    layout::{table, wrapped},
    print_json,
};
use crate::{
    failure::{Failure, Outcome},
    print, raw,
    text::size,
};
use cairn_cli::progress::{Progress, ProgressUnit};
use cairn_common::{
    syntax::escape_bytes,
    text::{grouped, percent},
};
use cairn_insight::{UsageNode, UsageRequest, UsageResponse};
use serde_json::{Value, json};
use tonic::Response;

const APPROXIMATE: &str =
    "There were too many prefixes to count each. The first row is exact, and the others may be too small.";

pub(super) async fn run(call: Invocation) -> Outcome {
    let is_json = check_usage(&call, 1)?;
    let with_history = !call.values.switch("live-only");
    let request = UsageRequest {
        prefix: call.arguments.first().map(|prefix| raw::bytes(prefix)).unwrap_or_default().into(),
        depth: bounded_flag(&call, "depth", 4)?,
        children_max: bounded_flag(&call, "top", 200)?,
        with_history,
        ..Default::default()
    };
    let (root, response) = fetch(&call, request).await?;
    if is_json {
        let mut json = node_json(&root, with_history);
        json["is_approximate"] = response.is_approximate.into();
        json["store"] = json!({ "used_bytes": response.used_bytes, "saved_bytes": response.saved_bytes });
        return print_json(&json);
    }
    let mut text = tree(&root, with_history);
    if response.is_approximate {
        text += &format!("\n{}", wrapped("", APPROXIMATE));
    }
    if response.saved_bytes > 0 {
        let used = size(response.used_bytes);
        let plain = size(response.used_bytes + response.saved_bytes);
        let note = format!("These are plain sizes. The store takes {used}, and without compression {plain}.");
        text += &format!("\n{}", wrapped("", &note));
    }
    print::write(text.as_bytes())
}

/// Returns the tree, and the rest of the last response.
async fn fetch(call: &Invocation, request: UsageRequest) -> Outcome<(UsageNode, UsageResponse)> {
    // The member may wait for its turn, and for the disk.
    let client = call.client().await?.with_long_timeout();
    let opened = async { Ok(Response::new(client.insight().usage(request).await)) };
    let mut responses = client.soon(opened).await?.map_err(explain)?.into_inner();
    let mut progress = Progress::new("counting", ProgressUnit::Things("keys and changes"), 0);
    let mut counted = 0;
    loop {
        let next = client.soon(async { responses.message().await.map(Response::new) }).await?;
        let mut response = next.ok_or_else(|| Failure::error("the member ended its answer early"))?;
        if let Some(root) = response.root.take() {
            return Ok((root, response));
        }
        progress.tick(response.counted - counted);
        counted = response.counted;
    }
}

fn node_json(node: &UsageNode, with_history: bool) -> Value {
    json!({
        "name": escape_bytes(&node.name),
        "is_key": node.is_key,
        "keys": node.keys,
        "live_bytes": node.live_bytes,
        "history_changes": with_history.then_some(node.history_changes),
        "history_bytes": with_history.then_some(node.history_bytes),
        "children": Vec::from_iter(node.children.iter().map(|child| node_json(child, with_history))),
    })
}

fn tree(root: &UsageNode, with_history: bool) -> String {
    let name = if root.name.is_empty() { "(all keys)".to_owned() } else { escape_bytes(&root.name) };
    let mut nodes = vec![(name, sums(root))];
    add_children(root, "", &mut nodes);
    let total_bytes = (root.live_bytes + root.history_bytes) as f64;
    let row = |(name, [keys, live, history]): (String, [u64; 3])| {
        vec![
            grouped(keys),
            size(live),
            size(history),
            format!("{} %", percent((live + history) as f64, total_bytes)),
            name,
        ]
    };
    let head = ["KEYS", "LIVE", "HISTORY", "SHARE", "PREFIX"].map(String::from).into();
    let mut rows: Vec<Vec<String>> = [head].into_iter().chain(nodes.into_iter().map(row)).collect();
    if with_history {
        return table(&rows, ">>>><", 4);
    }
    rows.iter_mut().for_each(|row| drop(row.remove(2)));
    table(&rows, ">>><", 3)
}

fn sums(node: &UsageNode) -> [u64; 3] {
    [node.keys, node.live_bytes, node.history_bytes]
}

fn add_children(parent: &UsageNode, indent: &str, nodes: &mut Vec<(String, [u64; 3])>) {
    let listed = |column: usize| parent.children.iter().map(|child| sums(child)[column]).sum();
    let others = [0, 1, 2].map(|column| sums(parent)[column].saturating_sub(listed(column)));
    let has_others = !parent.children.is_empty() && others != [0; 3];
    let level_len = parent.name.iter().rposition(|byte| *byte == b'/').map_or(0, |at| at + 1);
    for (at, child) in parent.children.iter().enumerate() {
        let (branch, below) = if at + 1 == parent.children.len() && !has_others {
            ("└─ ", "   ")
        } else {
            ("├─ ", "│  ")
        };
        let own = child.name.get(level_len..).filter(|own| !own.is_empty()).unwrap_or(&child.name);
        nodes.push((format!("{indent}{branch}{}", escape_bytes(own)), sums(child)));
        add_children(child, &format!("{indent}{below}"), nodes);
    }
    nodes.extend(has_others.then(|| (format!("{indent}└─ (others)"), others)));
}

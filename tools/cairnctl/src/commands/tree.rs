// SPDX-License-Identifier: Apache-2.0
//! `get --tree`: draws the keys below a prefix, split at their slashes.
//!
//! Never     reads a value.

use super::{Invocation, kv};
use crate::{
    failure::{Failure, Outcome},
    flags::{FlagSpec, switch},
    moment::revision_at_flag,
    print::{self, Colour, OutputFormat, Printer, paint},
};
use cairn_proto::etcdserverpb::RangeRequest;
use std::collections::BTreeMap;

pub(crate) const FLAG: FlagSpec = switch("tree", "Show the keys that begin with <key> as a tree");

/// The most levels. The rest of a deeper key is one name.
const DEPTH_MAX: usize = 64;

#[derive(Default)]
struct TreeNode<'a> {
    is_key: bool,
    children: BTreeMap<&'a [u8], TreeNode<'a>>,
}

pub(super) async fn tree(mut call: Invocation) -> Outcome {
    let unfit = ["count-only", "print-value-only", "from-key", "order", "sort-by"];
    if let Some(flag) = unfit.iter().find(|flag| call.values.is_set(flag)) {
        return Err(Failure::arguments(format!(
            "`--tree` and `--{flag}` cannot be set at the same time, choose one"
        )));
    }
    if call.printer.format != OutputFormat::Simple {
        return Err(call.printer.unsupported());
    }
    call.values.fall_back("prefix", "true");
    call.arguments.resize(call.arguments.len().max(1), String::new());
    let mut request = RangeRequest { keys_only: true, ..kv::range_request(&call.values, &call.arguments)? };
    let client = call.client().await?;
    request.revision = revision_at_flag(&call.values, &client).await?.unwrap_or(request.revision);
    let response = client.soon(client.kv().range(request)).await?;
    let mut root = TreeNode::default();
    let mut out = String::new();
    response.kvs.iter().for_each(|pair| root.insert(&pair.key, 1));
    for (name, node) in &root.children {
        node.draw(&call.printer, name, "", &mut out);
    }
    if response.more {
        out += &format!("({} of {} keys)\n", response.kvs.len(), response.count);
    }
    print::write(out.as_bytes())
}

impl<'a> TreeNode<'a> {
    fn insert(&mut self, key: &'a [u8], depth: usize) {
        if key.is_empty() {
            self.is_key = true;
            return;
        }
        let slash = if depth < DEPTH_MAX { key.iter().position(|byte| *byte == b'/') } else { None };
        let (name, rest) = key.split_at(slash.map_or(key.len(), |at| at + 1));
        self.children.entry(name).or_default().insert(rest, depth + 1);
    }

    fn draw(&self, printer: &Printer, name: &[u8], indent: &str, out: &mut String) {
        let label = printer.display(name);
        let name = if label.contains('\\') { &label } else { label.trim_matches('"') };
        *out += &match (self.children.is_empty(), self.is_key) {
            (true, _) => format!("{name}\n"),
            (false, false) => format!("{}\n", paint(Colour::Blue, name)),
            (false, true) => format!("{} (also a key)\n", paint(Colour::Blue, name)),
        };
        for (n, (name, child)) in self.children.iter().enumerate() {
            let (branch, below) =
                if n + 1 == self.children.len() { ("└── ", "    ") } else { ("├── ", "│   ") };
            *out += &format!("{indent}{branch}");
            child.draw(printer, name, &format!("{indent}{below}"), out);
        }
    }
}

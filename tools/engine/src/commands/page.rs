// SPDX-License-Identifier: Apache-2.0
//! `engine page`: one page, and its content.
//!
//! Holds     the readable part of a damaged page is printed with the damage; the exit code is 1 if the page is in
//!           use.
//! Never     follows a pointer.

use cairn_engine::format::DecodeError;
use cairn_engine::format::blob::Segment;
use cairn_engine::format::header::{HeaderKind, PageHeader};
use cairn_engine::format::node::{NodeLayout, ValueCell};
use cairn_engine::format::slot::CommitSlot;
use cairn_engine::inspect::{ExtentInfo, PageRole, RingPosition, Store, with_store};
use cairn_engine::page::PageId;
use cairn_engine::{Error, TreeKind};
use cairn_mvcc::SCHEMA;
use serde::Serialize;

use super::PAGE;
use super::damage::TreeKey;
use crate::bytes::percent;
use crate::cli;
use crate::member_paths::MemberPaths;
use crate::outcome::{Failure, Outcome, Soundness};
use crate::output::{Column, FactList, Output, StreamingTable, TextStyle, left, right};
use cairn_common::text::counted;

const LEAF_COLUMNS: &[Column] = &[right("ENTRY"), right("BYTES"), left("VALUE"), left("KEY")];
const BRANCH_COLUMNS: &[Column] =
    &[right("CHILD"), right("PAGE"), right("PAGES"), right("BIRTH"), right("WEIGHT"), left("FROM KEY")];

#[derive(Serialize)]
struct PageReport {
    file: String,
    page: u64,
    offset: u64,
    /// Whether the newest checkpoint uses the page. `None` if its space map is damaged, and for system pages.
    in_use: Option<bool>,
    role: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    checkpoint: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    region: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    used_pages: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    extent: Option<ExtentReport>,
    #[serde(skip_serializing_if = "Option::is_none")]
    fault: Option<String>,
}

#[derive(Serialize)]
struct ExtentReport {
    tree: String,
    level: u8,
    first_page: u64,
    pages: u16,
    birth: u64,
    used_bytes: u32,
    /// Only for a leaf.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    entries: Vec<EntryReport>,
    /// Only for a branch.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    children: Vec<ChildReport>,
    /// Only for a blob: the bytes in this segment.
    #[serde(skip_serializing_if = "Option::is_none")]
    blob_bytes: Option<u64>,
    /// Only for a blob: the page of its next segment.
    #[serde(skip_serializing_if = "Option::is_none")]
    next_page: Option<u64>,
}

#[derive(Serialize)]
struct EntryReport {
    key: TreeKey,
    /// The page of the blob with the rest of the key.
    #[serde(skip_serializing_if = "Option::is_none")]
    key_blob: Option<u64>,
    value_bytes: u64,
    /// The page of the blob with the value.
    #[serde(skip_serializing_if = "Option::is_none")]
    value_blob: Option<u64>,
}

#[derive(Serialize)]
struct ChildReport {
    /// The first key of this child. The first child has none: it holds all keys below the second child's.
    from: Option<TreeKey>,
    page: u64,
    pages: u16,
    birth: u64,
    weight: u64,
}

pub(crate) fn run(args: &cli::PageArgs, output: &mut Output) -> Outcome {
    let paths = MemberPaths::find_readable_store(&args.store)?;
    let page = PageId::checked(args.number);
    let report = with_store(&paths.vfs, &paths.store, SCHEMA, |store| match page {
        Some(page) if args.hex => Ok(if page.get() < store.file_pages() {
            PageContent::Bytes(store.bytes(page, 1)?)
        } else {
            beyond(store)
        }),
        Some(page) => Ok(match store.role(page)? {
            Some(role) => PageContent::PageReport(Box::new(report(store, page, &role)?)),
            None => beyond(store),
        }),
        None => Ok(beyond(store)),
    })?;
    match report {
        PageContent::Beyond { file, pages } => {
            let last = counted(pages, "page");
            Err(Failure::Unable(format!("{file} has no page {}: it has {last}", args.number)))
        }
        PageContent::Bytes(bytes) => {
            hex(&bytes, output)?;
            Ok(Soundness::Sound)
        }
        PageContent::PageReport(report) => {
            if output.json {
                output.json(&report)?;
            } else {
                print(&report, output)?;
            }
            let damaged = report.fault.is_some() && report.in_use != Some(false);
            Ok(Soundness::from_damages(damaged.into()))
        }
    }
}

enum PageContent {
    Beyond { file: String, pages: u64 },
    Bytes(Vec<u8>),
    PageReport(Box<PageReport>),
}

fn beyond(store: &Store) -> PageContent {
    PageContent::Beyond { file: store.path().display().to_string(), pages: store.file_pages() }
}

fn report(store: &Store, page: PageId, role: &PageRole) -> Result<PageReport, Error> {
    let n = page.get();
    let used = store.used_runs()?;
    let in_use = used.map(|runs| runs.iter().any(|(start, len)| (*start..start + len).contains(&n)));
    let mut report = PageReport {
        file: store.path().display().to_string(),
        page: n,
        offset: page.byte_offset(),
        in_use: None,
        role: "",
        checkpoint: None,
        region: None,
        used_pages: None,
        extent: None,
        fault: None,
    };
    match role {
        PageRole::Superblock => {
            report.role = "superblock";
            let broken = store.broken_twin() == Some(page);
            report.fault = broken.then(|| "it is not whole; the next start heals it".to_owned());
        }
        PageRole::Slot => {
            report.role = "commit slot";
            match store.ring().find(|(at, _)| *at == page).map(|(_, position)| position) {
                Some(RingPosition::Whole(CommitSlot { seq, .. })) => report.checkpoint = Some(*seq),
                Some(RingPosition::Broken) => report.fault = Some("it is not whole".to_owned()),
                Some(RingPosition::Blank) | None => {}
            }
        }
        PageRole::SpaceMap { region, version } => {
            report.role = "space map";
            report.region = Some(*region);
            report.checkpoint = version.map(|(seq, _)| seq);
            report.used_pages = version.map(|(_, used)| used);
        }
        PageRole::Reserved => report.role = "reserved",
        PageRole::Unknown => {
            report.role = "nothing that can be read";
            report.in_use = in_use;
            report.fault = (in_use == Some(true)).then(|| "it is in use, and part of no extent".to_owned());
        }
        PageRole::Extent(extent) => {
            report.in_use = in_use;
            report.role = match extent.header.kind {
                HeaderKind::Leaf => "leaf",
                HeaderKind::Branch => "branch",
                HeaderKind::Blob => "blob",
            };
            let (content, fault) = content(extent);
            let fault = extent.fault.or(fault);
            report.fault = fault.map(|fault| {
                let DecodeError { what, at, expected, found } = fault;
                format!("{what}, at byte {at} of the extent, expected {expected}, found {found}")
            });
            report.extent = Some(content);
        }
    }
    Ok(report)
}

/// Reads the content of an extent, as far as possible.
fn content(extent: &ExtentInfo) -> (ExtentReport, Option<DecodeError>) {
    let PageHeader { tree, level, npages, birth, used, page, .. } = extent.header;
    let known = SCHEMA.iter().find(|def| def.id == tree);
    let mut report = ExtentReport {
        tree: known.map_or_else(|| tree.to_string(), |def| def.name.to_owned()),
        level,
        first_page: page.get(),
        pages: npages,
        birth,
        used_bytes: used,
        entries: Vec::new(),
        children: Vec::new(),
        blob_bytes: None,
        next_page: None,
    };
    let kind = known.map_or(TreeKind::Ordered, |def| def.kind);
    let read = match extent.header.kind {
        HeaderKind::Leaf | HeaderKind::Branch => node(extent, kind, &mut report),
        HeaderKind::Blob => blob(extent, &mut report),
    };
    (report, read.err())
}

fn node(extent: &ExtentInfo, kind: TreeKind, report: &mut ExtentReport) -> Result<(), DecodeError> {
    let bytes = &extent.bytes[..];
    let mut layout = NodeLayout::open(&extent.header)?;
    layout.close(bytes)?;
    let prefix = layout.prefix(bytes)?;
    for index in 0..layout.count() {
        let cell = layout.key(bytes, index)?;
        let key = TreeKey::decode(kind, &[prefix, cell.suffix].concat());
        if extent.header.kind == HeaderKind::Branch {
            let child = layout.child(bytes, index)?;
            report.children.push(ChildReport {
                from: (index > 0).then_some(key),
                page: child.page.get(),
                pages: child.npages,
                birth: child.birth,
                weight: child.weight,
            });
            continue;
        }
        let (value_bytes, value_blob) = match layout.value(bytes, index)? {
            ValueCell::Inline(span) => (span.len() as u64, None),
            ValueCell::Blob(blob) => (u64::from(blob.len), Some(blob.page.get())),
        };
        let key_blob = cell.tail.map(|tail| tail.page.get());
        report.entries.push(EntryReport { key, key_blob, value_bytes, value_blob });
    }
    Ok(())
}

fn blob(extent: &ExtentInfo, report: &mut ExtentReport) -> Result<(), DecodeError> {
    let len = Segment::stated_len(&extent.header, &extent.bytes)?;
    let segment = Segment::decode(&extent.header, &extent.bytes, len)?;
    report.blob_bytes = Some(segment.bytes.len() as u64);
    report.next_page = segment.next.map(|next| next.page.get());
    Ok(())
}

fn print(report: &PageReport, output: &mut Output) -> Outcome<()> {
    let mut facts = FactList::default();
    facts.add("page", format!("{} of {}, at offset {}", report.page, report.file, report.offset));
    facts.add("role", report.role);
    if let Some(region) = report.region {
        facts.add("region", region.to_string());
    }
    if let Some(checkpoint) = report.checkpoint {
        facts.add("checkpoint", checkpoint.to_string());
    }
    if let Some(used) = report.used_pages {
        facts.add("used", format!("{} of the region", counted(used, "page")));
    }
    if let Some(in_use) = report.in_use {
        facts.add("in use", if in_use { "yes" } else { "no" });
    }
    if let Some(extent) = &report.extent {
        add_extent_facts(extent, &mut facts);
    }
    if let Some(fault) = &report.fault {
        facts.add("fault", output.paint(TextStyle::Bad, fault));
    } else if report.extent.is_some() {
        facts.add("checksums", "right");
    }
    facts.print(output)?;
    let Some(extent) = &report.extent else { return Ok(()) };
    if !extent.entries.is_empty() {
        output.line("")?;
        print_entries(&extent.entries, output)?;
    }
    if !extent.children.is_empty() {
        output.line("")?;
        print_children(&extent.children, output)?;
    }
    Ok(())
}

fn add_extent_facts(extent: &ExtentReport, facts: &mut FactList) {
    let last = extent.first_page + u64::from(extent.pages) - 1;
    facts.add("tree", format!("{}, level {}", extent.tree, extent.level));
    facts.add(
        "extent",
        format!("pages {} to {last}, written by checkpoint {}", extent.first_page, extent.birth),
    );
    let capacity_bytes = u64::from(extent.pages) * PAGE;
    let fill = percent(extent.used_bytes.into(), capacity_bytes);
    facts.add("fill", format!("{} of {capacity_bytes} bytes, {fill}", extent.used_bytes));
    if let Some(bytes) = extent.blob_bytes {
        let next = extent.next_page.map_or("ends here".to_owned(), |page| format!("goes on at page {page}"));
        facts.add("blob", format!("{bytes} bytes; {next}"));
    }
}

fn print_entries(entries: &[EntryReport], output: &mut Output) -> Outcome<()> {
    let mut table = StreamingTable::new(LEAF_COLUMNS);
    for (at, entry) in entries.iter().enumerate() {
        let value = entry.value_blob.map_or("here".to_owned(), |page| format!("page {page}"));
        let mut key = entry.key.describe();
        if let Some(page) = entry.key_blob {
            key += &format!(" and on at page {page}");
        }
        table.row(output, vec![at.to_string(), entry.value_bytes.to_string(), value, key])?;
    }
    table.end(output)
}

fn print_children(children: &[ChildReport], output: &mut Output) -> Outcome<()> {
    let mut table = StreamingTable::new(BRANCH_COLUMNS);
    for (at, child) in children.iter().enumerate() {
        let cells = vec![
            at.to_string(),
            child.page.to_string(),
            child.pages.to_string(),
            child.birth.to_string(),
            child.weight.to_string(),
            child.from.as_ref().map_or("the start".to_owned(), TreeKey::describe),
        ];
        table.row(output, cells)?;
    }
    table.end(output)
}

fn hex(bytes: &[u8], output: &mut Output) -> Outcome<()> {
    const LINE: usize = 16;
    let mut zeros = false;
    for (at, line) in bytes.chunks(LINE).enumerate() {
        let blank = line.iter().all(|byte| *byte == 0);
        if blank && at > 0 {
            if !zeros {
                output.line("*")?;
            }
            zeros = true;
            continue;
        }
        zeros = false;
        let digits: Vec<String> = line.iter().map(|byte| format!("{byte:02x}")).collect();
        let (low, high) = digits.split_at(LINE / 2);
        let text: String = line
            .iter()
            .map(|byte| if byte.is_ascii_graphic() || *byte == b' ' { char::from(*byte) } else { '.' })
            .collect();
        output.line(&format!("{:04x}  {}  {}  {text}", at * LINE, low.join(" "), high.join(" ")))?;
    }
    Ok(())
}

// SPDX-License-Identifier: Apache-2.0
//! Reads and writes what etcd 3.4 and 3.5 keep in their store of version 2: the members.
//!
//! Those versions do not believe the members in their database, and it is often wrong: it may lack a promotion or a
//! new URL, and list members of the cluster from which it was restored.
//!
//! Owns      the form of a `.snap` file and of a request of version 2, and the search for both kinds of entries that
//!           change members.
//! Holds     a search reads only the first bytes of other entries, and verifies the checksum of each one that it keeps.
//! Never     opens a file.

use super::{
    MemberRecord,
    log::{ENTRY, EtcdEntry, RECORD_BYTES_MAX, SnapshotRecord, VoterLists, WalRecord},
};
use bytes::Bytes;
use cairn_core::state::members::{Members, is_learner};
use cairn_proto::membershippb::Attributes;
use prost::{Message, encoding::decode_varint};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, BufReader, ErrorKind, Read, Seek},
};

/// These bytes of a record show whether its entry may change a member.
const HEAD_BYTES: u64 = 72;

/// The content of a `.snap` file.
#[derive(Debug, Default)]
pub struct V2Snapshot {
    /// The last entry that it contains.
    pub index: u64,
    pub members: Members,
    /// Whether clients have keys in the store of version 2.
    pub has_keys: bool,
    /// The learners that the store has as voters.
    pub(super) misrecorded: BTreeSet<u64>,
}

#[derive(Clone, PartialEq, Message)]
struct SnapFile {
    #[prost(uint32, tag = "1")]
    checksum: u32,
    #[prost(bytes = "bytes", tag = "2")]
    snapshot: Bytes,
}

#[derive(Clone, PartialEq, Message)]
struct RaftSnapshot {
    #[prost(bytes = "bytes", tag = "1")]
    store: Bytes,
    #[prost(message, required, tag = "2")]
    metadata: SnapshotMetadata,
}

#[derive(Clone, PartialEq, Message)]
struct SnapshotMetadata {
    #[prost(message, optional, tag = "1")]
    voters: Option<VoterLists>,
    #[prost(uint64, tag = "2")]
    index: u64,
    #[prost(uint64, tag = "3")]
    term: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct V2Store {
    root: V2Node,
}

/// A directory, or else a key with its value.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct V2Node {
    #[serde(default)]
    path: String,
    value: String,
    children: Option<BTreeMap<String, V2Node>>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct V2Request {
    #[prost(string, tag = "2")]
    method: String,
    #[prost(string, tag = "3")]
    path: String,
    #[prost(string, tag = "4")]
    value: String,
}

#[derive(Deserialize)]
struct AttributesRecord {
    #[serde(default)]
    name: String,
    #[serde(default, rename = "clientURLs")]
    client_urls: Vec<String>,
}

impl V2Snapshot {
    /// Parses a `.snap` file. Returns `None` if it is corrupt.
    pub fn parse(file: Bytes) -> Option<V2Snapshot> {
        let file =
            SnapFile::decode(file).ok().filter(|file| crc32c::crc32c(&file.snapshot) == file.checksum)?;
        let snapshot = RaftSnapshot::decode(file.snapshot).ok()?;
        let root = serde_json::from_slice::<V2Store>(&snapshot.store).ok()?.root;
        let cluster = root.child("0")?;
        let mut members = Members::default();
        for (id, node) in cluster.child("members")?.children() {
            let id = u64::from_str_radix(id, 16).ok()?;
            let mut record: serde_json::Value =
                serde_json::from_str(&node.child("raftAttributes")?.value).ok()?;
            record.as_object_mut()?.insert("id".to_owned(), id.into());
            members.restore(serde_json::from_value::<MemberRecord>(record).ok()?.member());
            if let Some(attributes) = node.child("attributes") {
                members.set_attributes(id, parse_attributes(&attributes.value)?);
            }
        }
        for (id, _) in cluster.child("removed_members").iter().flat_map(|removed| removed.children()) {
            members.restore_removed(u64::from_str_radix(id, 16).ok()?);
        }
        let has_keys = root.child("1").is_some_and(|keys| keys.children().next().is_some());
        let raft = snapshot.metadata.voters.unwrap_or_default();
        let misrecorded = correct_roles(&mut members, &raft.voters, &raft.learners);
        Some(V2Snapshot { index: snapshot.metadata.index, members, has_keys, misrecorded })
    }
}

/// Returns a `.snap` file whose store has these members, and nothing else.
pub(super) fn snap_file(members: &Members, snapshot: &SnapshotRecord) -> Vec<u8> {
    let mut root = V2Node::directory("/".to_owned());
    let cluster = root.subdirectory("0");
    for member in members.iter() {
        let MemberRecord { id, peer_urls, is_learner, name, client_urls } = MemberRecord::from(member);
        let node = cluster.subdirectory("members").subdirectory(&format!("{id:x}"));
        node.set("raftAttributes", json!({ "peerURLs": peer_urls, "isLearner": is_learner }).to_string());
        node.set("attributes", json!({ "name": name, "clientURLs": client_urls }).to_string());
    }
    for id in members.removed() {
        cluster.subdirectory("removed_members").set(&format!("{id:x}"), String::new());
    }
    // The keys of clients would be here.
    root.subdirectory("1");

    let store = serde_json::to_vec(&V2Store { root }).expect("texts are JSON");
    let SnapshotRecord { index, term, voters } = snapshot.clone();
    let snapshot = RaftSnapshot { store: store.into(), metadata: SnapshotMetadata { voters, index, term } };
    let snapshot = snapshot.encode_to_vec();
    SnapFile { checksum: crc32c::crc32c(&snapshot), snapshot: snapshot.into() }.encode_to_vec()
}

impl V2Node {
    fn directory(path: String) -> V2Node {
        V2Node { path, value: String::new(), children: Some(BTreeMap::new()) }
    }

    /// Returns the directory of this name, and makes it if it is missing.
    fn subdirectory(&mut self, name: &str) -> &mut V2Node {
        let path = format!("{}/{name}", self.path.trim_end_matches('/'));
        let children = self.children.as_mut().expect("only a directory has children");
        children.entry(name.to_owned()).or_insert_with(|| V2Node::directory(path))
    }

    fn set(&mut self, name: &str, value: String) {
        let node = self.subdirectory(name);
        node.value = value;
        node.children = None;
    }

    fn child(&self, name: &str) -> Option<&V2Node> {
        self.children.as_ref()?.get(name)
    }

    fn children(&self) -> impl Iterator<Item = (&String, &V2Node)> {
        self.children.iter().flatten()
    }
}

fn parse_attributes(json: &str) -> Option<Attributes> {
    let AttributesRecord { name, client_urls } = serde_json::from_str(json).ok()?;
    Some(Attributes { name, client_urls })
}

impl V2Request {
    pub(crate) fn of(entry: &EtcdEntry) -> Option<V2Request> {
        (entry.kind == 0 && is_v2_request(&entry.data)).then(|| V2Request::decode(entry.data.clone()).ok())?
    }

    /// Returns the member whose name and client URLs the request publishes.
    pub(crate) fn published(&self) -> Option<(u64, Attributes)> {
        let id = self.path.strip_prefix("/0/members/")?.strip_suffix("/attributes")?;
        u64::from_str_radix(id, 16).ok().zip(parse_attributes(&self.value))
    }
}

/// Returns whether the entry writes a key of a client into the store of version 2.
pub fn writes_v2_key(entry: &EtcdEntry) -> bool {
    let is_write = |request: &V2Request| matches!(request.method.as_str(), "PUT" | "POST");
    V2Request::of(entry).is_some_and(|request| is_write(&request) && request.path.starts_with("/1/"))
}

/// A request of version 2 begins with its id and its method, which are the fields 1 and 2.
fn is_v2_request(mut data: &[u8]) -> bool {
    let mut next = || decode_varint(&mut data).ok();
    let id_key = next();
    let _id = next();
    let method_key = next();
    id_key == Some(1 << 3) && method_key == Some(2 << 3 | 2)
}

/// Reads the numbers at the beginning of a message, by field, up to its first field of bytes.
fn leading_numbers(bytes: &mut &[u8]) -> [u64; 4] {
    let mut numbers = [0; 4];
    while let (Ok(key), Ok(number)) = (decode_varint(bytes), decode_varint(bytes)) {
        match numbers.get_mut((key >> 3) as usize) {
            Some(field) if key & 7 == 0 => *field = number,
            _ => break,
        }
    }
    numbers
}

/// Adds the changes of the membership and the requests of version 2 in a segment to `found`, and takes back those that
/// the segment replaces. It stops at a record that is incomplete or corrupt: the reader of the WAL's end checks that.
///
/// # Errors
/// If the segment cannot be read.
pub fn search_segment(segment: impl Read + Seek, found: &mut Vec<EtcdEntry>) -> io::Result<()> {
    match search(&mut BufReader::new(segment), found) {
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(()),
        result => result,
    }
}

fn search(segment: &mut BufReader<impl Read + Seek>, found: &mut Vec<EtcdEntry>) -> io::Result<()> {
    let mut checksum_before = 0;
    let mut record = Vec::new();
    loop {
        let mut word = [0; 8];
        segment.read_exact(&mut word)?;
        let len = u64::from_le_bytes(word) & (u64::MAX >> 8);
        if len == 0 || len > RECORD_BYTES_MAX {
            return Ok(());
        }
        record.resize(len.min(HEAD_BYTES) as usize, 0);
        segment.read_exact(&mut record)?;
        let mut head = &record[..];
        let [_, record_kind, checksum, _] = leading_numbers(&mut head);
        let [_, entry_kind, _, index] = leading_numbers(&mut head);
        // A torn record may name no index.
        if record_kind == ENTRY as u64 && index > 0 {
            while found.pop_if(|replaced| replaced.index >= index).is_some() {}
            if entry_kind != 0 || is_v2_request(head) {
                segment.take(len - record.len() as u64).read_to_end(&mut record)?;
                let Some(entry) = verified_entry(&record, checksum_before) else { return Ok(()) };
                found.push(entry);
            }
        }
        checksum_before = checksum as u32;
        segment.seek_relative((len.next_multiple_of(8) - record.len() as u64) as i64)?;
    }
}

fn verified_entry(record: &[u8], checksum_before: u32) -> Option<EtcdEntry> {
    let record = WalRecord::decode(record).ok()?;
    let is_whole = crc32c::crc32c_append(checksum_before, &record.data) == record.checksum;
    is_whole.then(|| EtcdEntry::decode(record.data).ok())?
}

/// Gives each record the role that Raft's configuration has for it. Returns the learners that were recorded as voters.
pub(super) fn correct_roles(members: &mut Members, voters: &[u64], learners: &[u64]) -> BTreeSet<u64> {
    let mut misrecorded = BTreeSet::new();
    for mut member in Vec::from_iter(members.iter().cloned()) {
        let was_learner = is_learner(&member);
        if !was_learner && learners.contains(&member.id) {
            misrecorded.insert(member.id);
        }
        let is_learner = learners.contains(&member.id) || (was_learner && !voters.contains(&member.id));
        if is_learner != was_learner {
            member.raft_attributes.get_or_insert_default().is_learner = is_learner;
            members.restore(member);
        }
    }
    misrecorded
}

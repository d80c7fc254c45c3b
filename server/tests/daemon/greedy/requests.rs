// SPDX-License-Identifier: Apache-2.0
//! A request for any method, built from the descriptors, that asks for as much of the test's data as it can.
//!
//! Owns      that data, and the value that a field gets by its name.
//! Holds     a method that writes gets other keys, so it cannot take the data away.
//! Never     names a method.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use cairn_proto::{
    etcdserverpb as pb,
    methods::{ExecutionPath, Method},
};
use cairn_tests::server::Server;
use prost::{Message as _, encoding};
use prost_types::{
    DescriptorProto, FileDescriptorSet,
    field_descriptor_proto::{Label, Type},
};
use serde_json::{Map, Value, json};
use std::sync::LazyLock;

const LEASE: i64 = 7;
/// Transactions contain themselves.
const DEPTH_MAX: usize = 4;

static FILES: LazyLock<FileDescriptorSet> =
    LazyLock::new(|| FileDescriptorSet::decode(cairn_proto::DESCRIPTOR_SET).expect("descriptors"));

/// Stores 8 MB of values below `g/`, and gives a lease 1 MB of keys.
pub(crate) async fn store_data(member: &Server) {
    member
        .client()
        .await
        .lease
        .lease_grant(pb::LeaseGrantRequest { id: LEASE, ttl: 3600 })
        .await
        .expect("granted");
    let mut kv = member.client().await.kv;
    for number in 0..8 {
        let (key, value) = (format!("g/{number}").into(), vec![b'v'; 1_000_000].into());
        kv.put(pb::PutRequest { key, value, ..Default::default() }).await.expect("put");
        let key = format!("l/{number}{}", "k".repeat(125_000)).into();
        kv.put(pb::PutRequest { key, lease: LEASE, ..Default::default() }).await.expect("put");
    }
}

/// One request in both forms.
#[derive(Default)]
pub(crate) struct Request {
    pub wire: Vec<u8>,
    pub json: Map<String, Value>,
}

/// A method without a descriptor gets an empty request.
pub(crate) fn request_for(method: &Method) -> Request {
    let is_write = method.route == ExecutionPath::Raft;
    message_of(method, method.request).map_or_else(Request::default, |message| build(message, is_write, 0))
}

/// Returns true if a response has keys or values, or if no descriptor says that it has none.
pub(crate) fn may_answer_much(method: &Method) -> bool {
    message_of(method, method.response).is_none_or(|message| has_bytes(message, 0))
}

fn message_of(method: &Method, name: &str) -> Option<&'static DescriptorProto> {
    named(&format!(".{}.{name}", method.service().rsplit_once('.')?.0))
}

fn named(full_name: &str) -> Option<&'static DescriptorProto> {
    let (package, name) = full_name.strip_prefix('.')?.rsplit_once('.')?;
    let files = FILES.file.iter().filter(|file| file.package() == package);
    files.flat_map(|file| &file.message_type).find(|message| message.name() == name)
}

fn has_bytes(message: &DescriptorProto, depth: usize) -> bool {
    message.field.iter().any(|field| {
        field.r#type() == Type::Bytes
            || depth < DEPTH_MAX && named(field.type_name()).is_some_and(|inner| has_bytes(inner, depth + 1))
    })
}

fn build(message: &DescriptorProto, is_write: bool, depth: usize) -> Request {
    let (mut request, mut oneofs) = (Request::default(), Vec::new());
    for field in &message.field {
        if field.oneof_index.is_some_and(|oneof| oneofs.contains(&oneof)) {
            continue;
        }
        oneofs.extend(field.oneof_index);
        let (tag, wire) = (field.number().cast_unsigned(), &mut request.wire);
        let mut bytes = |bytes: &[u8]| {
            encoding::bytes::encode(tag, &bytes.to_vec(), wire);
            json!(STANDARD.encode(bytes))
        };
        let value = match (field.r#type(), field.name()) {
            (Type::Bytes, "key" | "name") if is_write => bytes(b"w"),
            (Type::Bytes, "value") if is_write => bytes(&[b'v'; 20_000]),
            (Type::Bytes, "key" | "name") => bytes(b"g"),
            (Type::Bytes, "range_end") if !is_write => bytes(b"h"),
            (Type::Message, _) if depth < DEPTH_MAX => {
                let Some(inner) = named(field.type_name()) else { continue };
                let inner = build(inner, is_write, depth + 1);
                bytes(&inner.wire);
                inner.json.into()
            }
            (Type::Bool, "prev_kv" | "keys") => {
                encoding::bool::encode(tag, &true, wire);
                json!(true)
            }
            (Type::Int64, name @ ("ID" | "start_revision")) if !is_write => {
                let number = if name == "ID" { LEASE } else { 1 };
                encoding::int64::encode(tag, &number, wire);
                json!(number)
            }
            _ => continue,
        };
        let value = if field.label() == Label::Repeated { json!([value]) } else { value };
        request.json.insert(field.name().to_owned(), value);
    }
    request
}

// SPDX-License-Identifier: Apache-2.0
//! The messages of OTLP, as far as Cairn fills them in.
//!
//! Owns      their field numbers, which version 1 of the protocol has fixed.
//! Holds     a test decodes them with OpenTelemetry's own package (`tests/http/traces.py`).

use prost::{Message, Oneof};

pub(crate) const EXPORT: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";
/// The kind of a span that serves a call.
pub(super) const SERVER: i32 = 2;
/// The status of a span that failed.
pub(super) const ERROR: i32 = 2;

#[derive(Clone, Message)]
pub(crate) struct ExportRequest {
    #[prost(message, required, tag = "1")]
    of_resource: ResourceSpans,
}

#[derive(Clone, Message)]
struct ResourceSpans {
    #[prost(message, required, tag = "1")]
    resource: Resource,
    #[prost(message, required, tag = "2")]
    of_scope: ScopeSpans,
}

#[derive(Clone, Message)]
struct Resource {
    #[prost(message, repeated, tag = "1")]
    attributes: Vec<Attribute>,
}

#[derive(Clone, Message)]
struct ScopeSpans {
    #[prost(message, repeated, tag = "2")]
    spans: Vec<Span>,
}

#[derive(Clone, Message)]
pub(super) struct Span {
    #[prost(bytes, tag = "1")]
    pub trace_id: Vec<u8>,
    #[prost(bytes, tag = "2")]
    pub span_id: Vec<u8>,
    #[prost(bytes, tag = "4")]
    pub parent_span_id: Vec<u8>,
    #[prost(string, tag = "5")]
    pub name: String,
    #[prost(int32, tag = "6")]
    pub kind: i32,
    #[prost(fixed64, tag = "7")]
    pub start_ns: u64,
    #[prost(fixed64, tag = "8")]
    pub end_ns: u64,
    #[prost(message, repeated, tag = "9")]
    pub attributes: Vec<Attribute>,
    #[prost(message, optional, tag = "15")]
    pub status: Option<SpanStatus>,
}

#[derive(Clone, Message)]
pub(super) struct SpanStatus {
    #[prost(int32, tag = "3")]
    pub code: i32,
}

#[derive(Clone, Message)]
pub(super) struct Attribute {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(message, required, tag = "2")]
    value: AnyValue,
}

#[derive(Clone, Message)]
struct AnyValue {
    #[prost(oneof = "Value", tags = "1, 3, 4")]
    value: Option<Value>,
}

#[derive(Clone, Oneof)]
pub(super) enum Value {
    #[prost(string, tag = "1")]
    Text(String),
    #[prost(int64, tag = "3")]
    Whole(i64),
    #[prost(double, tag = "4")]
    Float(f64),
}

impl ExportRequest {
    pub(super) fn new(attributes: Vec<Attribute>, spans: Vec<Span>) -> ExportRequest {
        ExportRequest {
            of_resource: ResourceSpans { resource: Resource { attributes }, of_scope: ScopeSpans { spans } },
        }
    }
}

impl Attribute {
    pub(super) fn new(key: &str, value: Value) -> Attribute {
        Attribute { key: key.to_owned(), value: AnyValue { value: Some(value) } }
    }

    pub(super) fn text((key, text): (&str, &str)) -> Attribute {
        Attribute::new(key, Value::Text(text.to_owned()))
    }
}

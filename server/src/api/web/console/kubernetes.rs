// SPDX-License-Identifier: Apache-2.0
//! Reads kind and name from the objects that kube-apiserver stores.

use bytes::Bytes;
use cairn_member::printable;
use prost::Message;
use serde_json::Value;

/// A value in protobuf begins with this, and an encrypted one with the other.
pub(super) const PROTOBUF_MAGIC: &[u8] = b"k8s\0";
const ENCRYPTED_MAGIC: &[u8] = b"k8s:enc:";

#[derive(PartialEq, Eq, Debug)]
pub(super) struct KubernetesObject {
    pub kind: String,
    pub api_version: String,
    /// With its namespace, if it has one.
    pub name: String,
}

/// `runtime.Unknown`.
#[derive(Message)]
struct Envelope {
    #[prost(message, tag = "1")]
    type_meta: Option<TypeMeta>,
    #[prost(message, tag = "2")]
    raw: Option<AnyObject>,
}

#[derive(Message)]
struct TypeMeta {
    #[prost(string, tag = "1")]
    api_version: String,
    #[prost(string, tag = "2")]
    kind: String,
}

/// Every stored kind has its metadata in the first field.
#[derive(Message)]
struct AnyObject {
    #[prost(message, tag = "1")]
    metadata: Option<ObjectMeta>,
}

#[derive(Message)]
struct ObjectMeta {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "3")]
    namespace: String,
}

impl KubernetesObject {
    /// `json` is the value, if it is JSON.
    pub(super) fn parse(value: &Bytes, json: Option<&Value>) -> Option<KubernetesObject> {
        if let Some(json) = json {
            let name = json["metadata"]["name"].as_str()?;
            let namespace = json["metadata"]["namespace"].as_str();
            return Some(Self::new(
                json["kind"].as_str()?,
                json["apiVersion"].as_str()?,
                namespace.unwrap_or(""),
                name,
            ));
        }
        if value.starts_with(ENCRYPTED_MAGIC) {
            return Some(Self::new("Encrypted object", "", "", ""));
        }
        let envelope = Envelope::decode(value.strip_prefix(PROTOBUF_MAGIC)?).ok()?;
        let types = envelope.type_meta?;
        let metadata = envelope.raw?.metadata.unwrap_or_default();
        Some(Self::new(&types.kind, &types.api_version, &metadata.namespace, &metadata.name))
    }

    fn new(kind: &str, api_version: &str, namespace: &str, name: &str) -> KubernetesObject {
        let name =
            if namespace.is_empty() { printable(name) } else { printable(format!("{namespace}/{name}")) };
        KubernetesObject { kind: printable(kind), api_version: printable(api_version), name }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_encodings_tell_kind_and_name() {
        let expected = Some(KubernetesObject::new("Pod", "v1", "ns", "web"));
        let protobuf =
            Bytes::from_static(b"k8s\0\x0a\x09\x0a\x02v1\x12\x03Pod\x12\x0b\x0a\x09\x0a\x03web\x1a\x02ns");
        assert_eq!(KubernetesObject::parse(&protobuf, None), expected);
        assert_eq!(KubernetesObject::parse(&protobuf.slice(..20), None), None);
        let json = serde_json::json!({"kind": "Pod", "apiVersion": "v1", "metadata": {"name": "web", "namespace": "ns"}});
        assert_eq!(KubernetesObject::parse(&Bytes::new(), Some(&json)), expected);
    }
}

// SPDX-License-Identifier: Apache-2.0
//! The fields of every message, read from the descriptors on first use.
//!
//! Holds     a field type without a JSON form here stops the first test that translates anything.
//! Never     looks at a message's bytes.

use prost::Message as _;
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorSet,
    field_descriptor_proto::{Label, Type},
};
use std::{collections::BTreeMap, sync::LazyLock};

/// The type of a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MessageType(usize);

pub(crate) struct FieldSchema {
    pub name: String,
    pub camel_name: String,
    pub number: u32,
    pub kind: FieldKind,
    pub repeated: bool,
    pub oneof: Option<i32>,
}

pub(crate) enum FieldKind {
    Bool,
    Int64,
    Uint64,
    Uint32,
    Enum(Vec<(String, i32)>),
    Text,
    Bytes,
    Message(MessageType),
}

/// Each message with its full name, sorted by name.
static MESSAGES: LazyLock<Vec<(String, Vec<FieldSchema>)>> = LazyLock::new(|| {
    let set = FileDescriptorSet::decode(cairn_proto::DESCRIPTOR_SET).expect("the build encoded it");
    let mut types = TypeIndex::default();
    for file in &set.file {
        types.add(&format!(".{}", file.package()), &file.message_type, &file.enum_type);
    }
    let fields = |message: &DescriptorProto| message.field.iter().map(|field| types.field(field)).collect();
    types.messages.iter().map(|(name, message)| (name.clone(), fields(message))).collect()
});

impl MessageType {
    pub(crate) fn find(package: &str, name: &str) -> Option<MessageType> {
        let full = format!(".{package}.{name}");
        MESSAGES.binary_search_by(|(name, _)| name.cmp(&full)).ok().map(MessageType)
    }

    pub(crate) fn fields(self) -> &'static [FieldSchema] {
        &MESSAGES[self.0].1
    }
}

#[derive(Default)]
struct TypeIndex<'a> {
    messages: BTreeMap<String, &'a DescriptorProto>,
    enums: BTreeMap<String, &'a EnumDescriptorProto>,
}

impl<'a> TypeIndex<'a> {
    fn add(&mut self, scope: &str, messages: &'a [DescriptorProto], enums: &'a [EnumDescriptorProto]) {
        self.enums.extend(enums.iter().map(|one| (format!("{scope}.{}", one.name()), one)));
        for message in messages {
            let name = format!("{scope}.{}", message.name());
            self.add(&name, &message.nested_type, &message.enum_type);
            self.messages.insert(name, message);
        }
    }

    fn field(&self, field: &FieldDescriptorProto) -> FieldSchema {
        let kind = match field.r#type() {
            Type::Bool => FieldKind::Bool,
            Type::Int64 => FieldKind::Int64,
            Type::Uint64 => FieldKind::Uint64,
            Type::Uint32 => FieldKind::Uint32,
            Type::String => FieldKind::Text,
            Type::Bytes => FieldKind::Bytes,
            Type::Enum => {
                let values = self.enums[field.type_name()].value.iter();
                FieldKind::Enum(values.map(|value| (value.name().to_owned(), value.number())).collect())
            }
            Type::Message => {
                let index = self.messages.keys().position(|name| name == field.type_name());
                FieldKind::Message(MessageType(index.expect("the set has every type that it names")))
            }
            other => unreachable!("no message of the API has a field of type {other:?}"),
        };
        FieldSchema {
            name: field.name().to_owned(),
            camel_name: field.json_name().to_owned(),
            number: field.number().cast_unsigned(),
            kind,
            repeated: field.label() == Label::Repeated,
            oneof: field.oneof_index,
        }
    }
}

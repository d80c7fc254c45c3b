// SPDX-License-Identifier: Apache-2.0
//! Turns a JSON object into a gRPC frame.
//!
//! Owns      the spellings that a request may use for names, numbers and bytes.
//! Holds     1. no tree of the JSON is built, so memory grows only with the encoded message;
//!           2. an error names the field and the place, and never repeats a value, which may be a password.
//! Never     checks what a request means.

use crate::{
    HEAD_BYTES, JsonError,
    schema::{FieldKind, FieldSchema, MessageType},
};
use base64::{
    Engine as _, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use prost::encoding::{WireType, encode_key, encode_varint};
use serde::de::{self, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use std::fmt;

const LENIENT: GeneralPurposeConfig = GeneralPurposeConfig::new()
    .with_decode_padding_mode(DecodePaddingMode::Indifferent)
    .with_decode_allow_trailing_bits(true);
const STANDARD: GeneralPurpose = GeneralPurpose::new(&alphabet::STANDARD, LENIENT);
const URL_SAFE: GeneralPurpose = GeneralPurpose::new(&alphabet::URL_SAFE, LENIENT);
/// `serde_json` refuses this depth too, but not in a value that it ignores.
const DEPTH_REFUSED: usize = 128;
/// Below this size a float holds every whole number exactly.
const EXACT_MAX: f64 = (1u64 << f64::MANTISSA_DIGITS) as f64;

/// Returns the frame for the first JSON value in `json`. No value at all counts as `{}`.
///
/// # Errors
/// If the value is not JSON, or does not fit the message.
pub fn parse(message_type: MessageType, json: &[u8]) -> Result<Vec<u8>, JsonError> {
    let mut out = vec![0; HEAD_BYTES];
    if !json.trim_ascii().is_empty() {
        serde_json::Deserializer::from_slice(json)
            .deserialize_any(MessageVisitor { message_type, out: &mut out })?;
    }
    if is_too_deep(json) {
        return Err(JsonError::Json(de::Error::custom("recursion limit exceeded")));
    }
    let len = u32::try_from(out.len() - HEAD_BYTES)
        .map_err(|_| JsonError::TooLarge { bytes_max: u32::MAX as usize })?;
    out[1..HEAD_BYTES].copy_from_slice(&len.to_be_bytes());
    Ok(out)
}

/// Looks at the first value of a text that was parsed.
fn is_too_deep(json: &[u8]) -> bool {
    if json.iter().filter(|byte| matches!(byte, b'{' | b'[')).count() < DEPTH_REFUSED {
        return false;
    }
    let mut depth = 0;
    let mut in_string = false;
    let mut bytes = json.iter();
    while let Some(byte) = bytes.next() {
        match (in_string, byte) {
            (true, b'\\') => _ = bytes.next(),
            (_, b'"') => in_string = !in_string,
            (false, b'{' | b'[') if depth + 1 == DEPTH_REFUSED => return true,
            (false, b'{' | b'[') => depth += 1,
            (false, b'}' | b']') if depth == 1 => break,
            (false, b'}' | b']') => depth -= 1,
            _ => {}
        }
    }
    false
}

/// Writes the fields of one message.
struct MessageVisitor<'a> {
    message_type: MessageType,
    out: &'a mut Vec<u8>,
}

impl<'de> Visitor<'de> for MessageVisitor<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_str<E: de::Error>(self, _: &str) -> Result<(), E> {
        Err(E::custom("the request must be an object"))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let mut seen = Vec::new();
        let mut oneofs = Vec::new();
        while let Some(name) = map.next_key::<String>()? {
            let Some(field) =
                self.message_type.fields().iter().find(|f| f.name == name || f.camel_name == name)
            else {
                map.next_value::<IgnoredAny>()?;
                continue;
            };
            if seen.contains(&field.number) {
                return Err(de::Error::custom(format!("field {name} is given twice")));
            }
            seen.push(field.number);
            let before = self.out.len();
            map.next_value_seed(FieldVisitor { field, is_list: field.repeated, out: self.out })?;
            let has_value = self.out.len() > before;
            if has_value && let Some(oneof) = field.oneof {
                if let Some((_, other)) = oneofs.iter().find(|(taken, _)| *taken == oneof) {
                    return Err(de::Error::custom(format!("fields {other} and {name} exclude each other")));
                }
                oneofs.push((oneof, name));
            }
        }
        Ok(())
    }
}

/// Writes the value of a field, or one element of its list.
struct FieldVisitor<'a> {
    field: &'static FieldSchema,
    is_list: bool,
    out: &'a mut Vec<u8>,
}

impl FieldVisitor<'_> {
    /// Returns the kind of the single value that must come now.
    fn kind(&self) -> Option<&'static FieldKind> {
        (!self.is_list).then_some(&self.field.kind)
    }

    fn wanted(&self) -> &'static str {
        match self.kind() {
            None => "a list",
            Some(FieldKind::Bool) => "true or false",
            Some(FieldKind::Int64) => "a whole number of 64 bits",
            Some(FieldKind::Uint64) => "a whole number of 64 bits without a sign",
            Some(FieldKind::Uint32) => "a whole number of 32 bits without a sign",
            Some(FieldKind::Enum(_)) => "a name or its number",
            Some(FieldKind::Text) => "a string",
            Some(FieldKind::Bytes) => "a string in base64",
            Some(FieldKind::Message(_)) => "an object",
        }
    }

    fn type_error<E: de::Error>(&self) -> E {
        E::custom(format!("field {} must be {}", self.field.name, self.wanted()))
    }

    fn number<E: de::Error>(self, number: Option<i128>) -> Result<(), E> {
        let fits = |number: &i128| match self.kind() {
            Some(FieldKind::Int64) => i64::try_from(*number).is_ok(),
            Some(FieldKind::Uint64) => u64::try_from(*number).is_ok(),
            Some(FieldKind::Uint32) => u32::try_from(*number).is_ok(),
            Some(FieldKind::Enum(_)) => i32::try_from(*number).is_ok(),
            _ => false,
        };
        let number = number.filter(fits).ok_or_else(|| self.type_error())?;
        self.varint(number as u64);
        Ok(())
    }

    fn varint(self, value: u64) {
        encode_key(self.field.number, WireType::Varint, self.out);
        encode_varint(value, self.out);
    }

    fn bytes(self, bytes: &[u8]) {
        encode_key(self.field.number, WireType::LengthDelimited, self.out);
        encode_varint(bytes.len() as u64, self.out);
        self.out.extend_from_slice(bytes);
    }
}

impl<'de> DeserializeSeed<'de> for FieldVisitor<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        from.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for FieldVisitor<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.wanted())
    }

    /// `null` leaves a field out, but is no element of a list.
    fn visit_unit<E: de::Error>(self) -> Result<(), E> {
        if self.field.repeated && !self.is_list { Err(self.type_error()) } else { Ok(()) }
    }

    fn visit_bool<E: de::Error>(self, value: bool) -> Result<(), E> {
        let Some(FieldKind::Bool) = self.kind() else { return Err(self.type_error()) };
        self.varint(value.into());
        Ok(())
    }

    fn visit_i64<E: de::Error>(self, value: i64) -> Result<(), E> {
        self.number(Some(value.into()))
    }

    fn visit_u64<E: de::Error>(self, value: u64) -> Result<(), E> {
        self.number(Some(value.into()))
    }

    fn visit_f64<E: de::Error>(self, value: f64) -> Result<(), E> {
        self.number(whole(value))
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<(), E> {
        match self.kind() {
            Some(FieldKind::Text) => self.bytes(text.as_bytes()),
            Some(FieldKind::Bytes) => {
                let bytes = base64(text).ok_or_else(|| self.type_error())?;
                self.bytes(&bytes);
            }
            // etcd ignores a name that it does not know.
            Some(FieldKind::Enum(values)) => {
                if let Some((_, number)) = values.iter().find(|(name, _)| name == text) {
                    self.varint(*number as u64);
                }
            }
            _ => return self.number(number_in(text)),
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        if !self.is_list {
            return Err(self.type_error());
        }
        while list
            .next_element_seed(FieldVisitor { field: self.field, is_list: false, out: self.out })?
            .is_some()
        {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<(), A::Error> {
        let Some(FieldKind::Message(message_type)) = self.kind() else { return Err(self.type_error()) };
        let mut inner = Vec::new();
        MessageVisitor { message_type: *message_type, out: &mut inner }.visit_map(map)?;
        self.bytes(&inner);
        Ok(())
    }
}

/// Accepts `10.0` and `1e3`. Refuses a float that may have lost digits, because it would name another lease.
fn whole(value: f64) -> Option<i128> {
    (value.fract() == 0.0 && value.abs() < EXACT_MAX).then_some(value as i128)
}

fn number_in(text: &str) -> Option<i128> {
    let number: serde_json::Number = text.parse().ok()?;
    number.as_i128().or_else(|| whole(number.as_f64()?))
}

/// Skips line breaks. As in etcd, the length with them decides whether the text must have its padding, or none.
fn base64(text: &str) -> Option<Vec<u8>> {
    let has = |byte| text.as_bytes().contains(&byte);
    let bare = if has(b'\n') || has(b'\r') { &text.replace(['\r', '\n'], "") } else { text };
    let fits = if text.len().is_multiple_of(4) { bare.len().is_multiple_of(4) } else { !bare.ends_with('=') };
    if !fits {
        return None;
    }
    let engine = if has(b'-') || has(b'_') { &URL_SAFE } else { &STANDARD };
    engine.decode(bare).ok()
}

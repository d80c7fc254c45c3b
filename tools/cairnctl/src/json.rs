// SPDX-License-Identifier: Apache-2.0
//! JSON as etcd's tools write it: fields in the order of their structs, zeros left out (OF-1).
//!
//! Owns      the points in which Go's `encoding/json` differs from `serde_json`.
//! Holds     `serde_json` writes every value, so no string can break the syntax.

use base64::{display::Base64Display, engine::general_purpose::STANDARD};
use serde::{Serialize, Serializer};
use std::{
    fmt::{self, Display, Formatter},
    io,
};

/// The values that Go's `omitempty` leaves out.
const EMPTY_VALUES: [&str; 5] = ["0", "false", "\"\"", "[]", "null"];
/// The characters that Go escapes for the sake of HTML. JSON has them only inside strings.
const HTML_CHARACTERS: [char; 5] = ['<', '>', '&', '\u{2028}', '\u{2029}'];

/// An object that keeps its fields in the order in which they are added.
#[derive(Default)]
pub(crate) struct Object(Vec<(String, EncodedJson)>);

impl Object {
    pub(crate) fn new() -> Object {
        Object::default()
    }

    /// Wrap bytes in [`Base64`]. A value that serializes as bytes would count as JSON, and go out unchanged.
    pub(crate) fn field(mut self, name: &str, value: impl Serialize) -> Object {
        self.0.push((name.to_owned(), EncodedJson::new(&value)));
        self
    }

    /// Adds a field unless its value is zero, false, empty or `None`.
    pub(crate) fn optional(self, name: &str, value: impl Serialize) -> Object {
        let mut object = self.field(name, value);
        object.0.pop_if(|(_, value)| EMPTY_VALUES.contains(&value.0.as_str()));
        object
    }
}

impl Serialize for Object {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(name, value)| (name, value)))
    }
}

impl Display for Object {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        formatter.write_str(&to_string(self))
    }
}

/// An array of the items of an iterator. Only one item exists at a time.
pub(crate) struct Array<I>(pub I);

impl<I: Iterator<Item: Serialize> + Clone> Serialize for Array<I> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.clone())
    }
}

/// Returns `None` for no items: Go writes a slice to which nothing was added as `null`.
pub(crate) fn array_or_null<I: ExactSizeIterator>(items: I) -> Option<Array<I>> {
    (items.len() > 0).then_some(Array(items))
}

pub(crate) struct Base64<'a>(pub &'a [u8]);

impl Serialize for Base64<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&Base64Display::new(self.0, &STANDARD))
    }
}

pub(crate) fn to_string(value: &impl Serialize) -> String {
    let escape = |json: String, character: char| match json.contains(character) {
        true => json.replace(character, &format!("\\u{:04x}", u32::from(character))),
        false => json,
    };
    HTML_CHARACTERS.into_iter().fold(EncodedJson::new(value).0, escape)
}

/// A value that is JSON already. It goes through `serde` as bytes, which [`VerbatimBytes`] writes as they are.
///
/// `RawValue` of `serde_json` does the same, but the daemon must not get its feature: `deny.toml` says why.
struct EncodedJson(String);

impl EncodedJson {
    fn new(value: &impl Serialize) -> EncodedJson {
        let mut serializer = serde_json::Serializer::with_formatter(Vec::new(), VerbatimBytes);
        value.serialize(&mut serializer).expect("all keys are strings");
        EncodedJson(String::from_utf8(serializer.into_inner()).expect("JSON is UTF-8"))
    }
}

impl Serialize for EncodedJson {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0.as_bytes())
    }
}

struct VerbatimBytes;

impl serde_json::ser::Formatter for VerbatimBytes {
    fn write_byte_array<W: ?Sized + io::Write>(&mut self, writer: &mut W, json: &[u8]) -> io::Result<()> {
        writer.write_all(json)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule: OF-1
    #[test]
    fn fields_stand_in_order_and_zeros_are_left_out() {
        let inner = Object::new().optional("a", "<b>&\"\u{2028}").optional("k", Base64(b"foo"));
        let object = Object::new().optional("z", 7).optional("n", 0).optional("m", false).field("o", inner);
        assert_eq!(
            object.optional("l", Array(["x", "y"].iter())).to_string(),
            r#"{"z":7,"o":{"a":"\u003cb\u003e\u0026\"\u2028","k":"Zm9v"},"l":["x","y"]}"#
        );
    }

    // rule: OF-1
    #[test]
    fn only_an_empty_value_is_left_out_and_no_text_that_spells_one() {
        let empty = Object::new().optional("s", "").optional("b", Base64(b"")).optional("o", None::<Object>);
        assert_eq!(empty.optional("l", Array([0; 0].iter())).to_string(), "{}");
        let kept = Object::new().optional("s", "0").optional("o", Some(Object::new())).field("n", 0);
        let kept = kept.field("l", array_or_null([0; 0].iter()));
        assert_eq!(kept.to_string(), r#"{"s":"0","o":{},"n":0,"l":null}"#);
    }
}

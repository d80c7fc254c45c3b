// SPDX-License-Identifier: Apache-2.0
//! JSON as etcd's tools write it: fields in the order of their structs, zeros left out (OF-1).
//!
//! This is not a set of `serde` structs. Go leaves out zeros, so most fields would need an attribute, a declaration
//! and a conversion, where they take one line here. `serde_json` still escapes the strings.
//!
//! Owns      the order and the spelling of Go's `encoding/json`.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use std::fmt::Display;

/// An object while it is written.
pub struct Object(String);

impl Default for Object {
    fn default() -> Object {
        Object("{".to_owned())
    }
}

impl Object {
    pub fn new() -> Object {
        Object::default()
    }

    /// A field that is always there.
    pub fn raw(mut self, name: &str, json: impl Display) -> Object {
        if self.0.len() > 1 {
            self.0.push(',');
        }
        self.0.push_str(&format!("\"{name}\":{json}"));
        self
    }

    /// A field that is left out if it is zero.
    pub fn number(self, name: &str, value: impl Into<i128>) -> Object {
        match value.into() {
            0 => self,
            value => self.raw(name, value),
        }
    }

    pub fn switch(self, name: &str, value: bool) -> Object {
        if value { self.raw(name, true) } else { self }
    }

    pub fn text(self, name: &str, value: &str) -> Object {
        if value.is_empty() { self } else { self.raw(name, string(value)) }
    }

    pub fn bytes(self, name: &str, value: &[u8]) -> Object {
        if value.is_empty() { self } else { self.raw(name, bytes(value)) }
    }

    pub fn object(self, name: &str, value: Option<String>) -> Object {
        match value {
            Some(value) => self.raw(name, value),
            None => self,
        }
    }

    pub fn list(self, name: &str, values: impl IntoIterator<Item = String>) -> Object {
        let values: Vec<String> = values.into_iter().collect();
        if values.is_empty() { self } else { self.raw(name, format_args!("[{}]", values.join(","))) }
    }

    pub fn end(mut self) -> String {
        self.0.push('}');
        self.0
    }
}

pub fn list(values: impl IntoIterator<Item = String>) -> String {
    format!("[{}]", values.into_iter().collect::<Vec<_>>().join(","))
}

/// A text, with the characters that Go escapes for the sake of HTML.
pub fn string(value: &str) -> String {
    let plain = serde_json::Value::from(value).to_string();
    plain
        .replace('<', "\\u003c")
        .replace('>', "\\u003e")
        .replace('&', "\\u0026")
        .replace('\u{2028}', "\\u2028")
        .replace('\u{2029}', "\\u2029")
}

pub fn bytes(value: &[u8]) -> String {
    format!("\"{}\"", STANDARD.encode(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule: OF-1
    #[test]
    fn fields_stand_in_order_and_zeros_are_left_out() {
        let inner = Object::new().text("a", "<b>&\"").bytes("k", b"foo").end();
        let object = Object::new().number("z", 7).number("n", 0).switch("m", false).object("o", Some(inner));
        assert_eq!(
            object.list("l", [string("x"), string("y")]).end(),
            r#"{"z":7,"o":{"a":"\u003cb\u003e\u0026\"","k":"Zm9v"},"l":["x","y"]}"#
        );
    }
}

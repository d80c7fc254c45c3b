// SPDX-License-Identifier: Apache-2.0
//! Turns gRPC frames into JSON while they arrive.
//!
//! Owns      the form of responses: names as in the `.proto` files, no zero values, 64-bit numbers as text.
//! Holds     1. it keeps no more than one unfinished string, so a response of any size needs little memory;
//!           2. the text does not depend on where the input was cut.
//! Never     sorts fields: the elements of a list must follow each other, as every encoder writes them.

use crate::{
    HEAD_BYTES, JsonError,
    schema::{FieldKind, FieldSchema, MessageType},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use prost::encoding::{WireType, decode_varint};

const VARINT_BYTES_MAX: usize = 10;

/// Prints the messages of one call.
pub struct JsonPrinter {
    message_type: MessageType,
    /// The text before and after each message.
    around: (&'static str, &'static str),
    /// Input that ends inside a field.
    pending: Vec<u8>,
    /// The messages that have begun, outermost first.
    open: Vec<OpenMessage>,
}

struct OpenMessage {
    message_type: MessageType,
    /// Its bytes that have not come yet, without those of an open inner message.
    left: u64,
    last: Option<&'static FieldSchema>,
}

impl JsonPrinter {
    /// Prints a message as a bare object.
    pub fn unary(message_type: MessageType) -> JsonPrinter {
        JsonPrinter { message_type, around: ("", ""), pending: Vec::new(), open: Vec::new() }
    }

    /// Prints each message as a line `{"result":...}`.
    pub fn stream(message_type: MessageType) -> JsonPrinter {
        JsonPrinter { around: ("{\"result\":", "}\n"), ..JsonPrinter::unary(message_type) }
    }

    /// Returns true if the input so far ends with a whole message.
    pub fn is_between_messages(&self) -> bool {
        self.open.is_empty() && self.pending.is_empty()
    }

    /// Takes more input, and returns the text that follows from it.
    ///
    /// # Errors
    /// If the input is not a sequence of frames of this printer's message.
    pub fn push(&mut self, bytes: &[u8]) -> Result<String, JsonError> {
        let mut input = std::mem::take(&mut self.pending);
        input.extend_from_slice(bytes);
        let mut out = String::new();
        let mut at = 0;
        while let Some(used) = self.step(&input[at..], &mut out)? {
            at += used;
            self.close(&mut out);
        }
        self.pending = if at == 0 { input } else { input[at..].to_vec() };
        Ok(out)
    }

    /// Prints one field, or begins a message. Returns the bytes that it used, or `None` if it needs more.
    fn step(&mut self, input: &[u8], out: &mut String) -> Result<Option<usize>, JsonError> {
        let Some(open) = self.open.last_mut() else { return self.begin(input, out) };
        let mut rest = input;
        let Some(key) = varint(&mut rest)? else { return Ok(None) };
        let Some(value) = varint(&mut rest)? else { return Ok(None) };
        let head = input.len() - rest.len();
        let field = open
            .message_type
            .fields()
            .iter()
            .find(|f| u64::from(f.number) == key >> 3)
            .ok_or(JsonError::Wire)?;
        match (WireType::try_from(key & 7), &field.kind) {
            (Ok(WireType::Varint), _) => {
                open.take(head, 0)?;
                open.number(field, value, out)?;
                Ok(Some(head))
            }
            (Ok(WireType::LengthDelimited), FieldKind::Message(message_type)) => {
                open.take(head, value)?;
                open.name(field, out);
                out.push('{');
                self.open.push(OpenMessage { message_type: *message_type, left: value, last: None });
                Ok(Some(head))
            }
            (Ok(WireType::LengthDelimited), _) => {
                let Some(bytes) = rest.get(..value as usize) else { return Ok(None) };
                open.take(head, value)?;
                open.bytes(field, bytes, out)?;
                Ok(Some(head + bytes.len()))
            }
            _ => Err(JsonError::Wire),
        }
    }

    fn begin(&mut self, input: &[u8], out: &mut String) -> Result<Option<usize>, JsonError> {
        let Some(head) = input.first_chunk::<HEAD_BYTES>() else { return Ok(None) };
        let [0, len @ ..] = *head else { return Err(JsonError::Wire) };
        out.extend([self.around.0, "{"]);
        self.open.push(OpenMessage {
            message_type: self.message_type,
            left: u32::from_be_bytes(len).into(),
            last: None,
        });
        Ok(Some(HEAD_BYTES))
    }

    /// Ends the messages that are complete.
    fn close(&mut self, out: &mut String) {
        while let Some(done) = self.open.pop_if(|open| open.left == 0) {
            out.push_str(if done.last.is_some_and(|last| last.repeated) { "]}" } else { "}" });
            if self.open.is_empty() {
                out.push_str(self.around.1);
            }
        }
    }
}

impl OpenMessage {
    fn take(&mut self, head: usize, content: u64) -> Result<(), JsonError> {
        self.left = self.left.checked_sub(content.saturating_add(head as u64)).ok_or(JsonError::Wire)?;
        Ok(())
    }

    /// Prints what stands between the last value and the next one.
    fn name(&mut self, field: &'static FieldSchema, out: &mut String) {
        match self.last.replace(field) {
            Some(last) if last.repeated && last.number == field.number => return out.push(','),
            Some(last) => out.push_str(if last.repeated { "]," } else { "," }),
            None => {}
        }
        out.extend(["\"", &field.name, if field.repeated { "\":[" } else { "\":" }]);
    }

    fn number(&mut self, field: &'static FieldSchema, value: u64, out: &mut String) -> Result<(), JsonError> {
        let text = match &field.kind {
            FieldKind::Bool => (value != 0).to_string(),
            FieldKind::Int64 => format!("\"{}\"", value.cast_signed()),
            FieldKind::Uint64 => format!("\"{value}\""),
            FieldKind::Uint32 => (value as u32).to_string(),
            FieldKind::Enum(values) => match values.iter().find(|(_, number)| *number == value as i32) {
                Some((name, _)) => format!("\"{name}\""),
                None => (value as i32).to_string(),
            },
            FieldKind::Text | FieldKind::Bytes | FieldKind::Message(_) => return Err(JsonError::Wire),
        };
        if value != 0 || shows_zero(field) {
            self.name(field, out);
            out.push_str(&text);
        }
        Ok(())
    }

    fn bytes(
        &mut self,
        field: &'static FieldSchema,
        mut bytes: &[u8],
        out: &mut String,
    ) -> Result<(), JsonError> {
        match field.kind {
            _ if bytes.is_empty() && !shows_zero(field) => {}
            FieldKind::Text => {
                self.name(field, out);
                out.push_str(&serde_json::to_string(&String::from_utf8_lossy(bytes))?);
            }
            FieldKind::Bytes => {
                self.name(field, out);
                out.push('"');
                STANDARD.encode_string(bytes, out);
                out.push('"');
            }
            // A packed list of numbers.
            _ => {
                while !bytes.is_empty() {
                    self.number(field, varint(&mut bytes)?.ok_or(JsonError::Wire)?, out)?;
                }
            }
        }
        Ok(())
    }
}

fn shows_zero(field: &FieldSchema) -> bool {
    field.repeated || field.oneof.is_some()
}

/// Returns `None` if the input ends inside the number.
fn varint(input: &mut &[u8]) -> Result<Option<u64>, JsonError> {
    if input.len() < VARINT_BYTES_MAX && input.iter().all(|byte| *byte >= 0x80) {
        return Ok(None);
    }
    decode_varint(input).map(Some).map_err(|_| JsonError::Wire)
}

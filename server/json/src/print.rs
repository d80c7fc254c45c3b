// SPDX-License-Identifier: Apache-2.0
//! Turns gRPC frames into JSON while they arrive.
//!
//! Owns      the form of answers: names as in the `.proto` files, no zero values, 64-bit numbers as text.
//! Holds     1. it keeps no more than one unfinished string, so an answer of any size needs little memory;
//!           2. the text does not depend on where the input was cut.
//! Never     sorts fields: the elements of a list must follow each other, as every encoder writes them.

use crate::{
    Error, HEAD_BYTES,
    schema::{Field, Kind, Shape},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use prost::encoding::{WireType, decode_varint};

const VARINT_BYTES_MAX: usize = 10;

/// Prints the messages of one call.
pub struct Printer {
    shape: Shape,
    /// The text before and after each message.
    around: (&'static str, &'static str),
    /// Input that ends inside a field.
    pending: Vec<u8>,
    /// The messages that have begun, outermost first.
    open: Vec<Open>,
}

struct Open {
    shape: Shape,
    /// Its bytes that have not come yet, without those of an open inner message.
    left: u64,
    last: Option<&'static Field>,
}

impl Printer {
    /// Prints a message as a bare object.
    pub fn unary(shape: Shape) -> Printer {
        Printer { shape, around: ("", ""), pending: Vec::new(), open: Vec::new() }
    }

    /// Prints each message as a line `{"result":...}`.
    pub fn stream(shape: Shape) -> Printer {
        Printer { around: ("{\"result\":", "}\n"), ..Printer::unary(shape) }
    }

    /// Returns true if the input so far ends with a whole message.
    pub fn is_between_messages(&self) -> bool {
        self.open.is_empty() && self.pending.is_empty()
    }

    /// Takes more input, and returns the text that follows from it.
    ///
    /// # Errors
    /// If the input is not a sequence of frames of this printer's message.
    pub fn push(&mut self, bytes: &[u8]) -> Result<String, Error> {
        let mut input = std::mem::take(&mut self.pending);
        input.extend_from_slice(bytes);
        let (mut out, mut at) = (String::new(), 0);
        while let Some(used) = self.step(&input[at..], &mut out)? {
            at += used;
            self.close(&mut out);
        }
        self.pending = if at == 0 { input } else { input[at..].to_vec() };
        Ok(out)
    }

    /// Prints one field, or begins a message. Returns the bytes that it used, or `None` if it needs more.
    fn step(&mut self, input: &[u8], out: &mut String) -> Result<Option<usize>, Error> {
        let Some(open) = self.open.last_mut() else { return self.begin(input, out) };
        let mut rest = input;
        let Some(key) = varint(&mut rest)? else { return Ok(None) };
        let Some(value) = varint(&mut rest)? else { return Ok(None) };
        let head = input.len() - rest.len();
        let field =
            open.shape.fields().iter().find(|f| u64::from(f.number) == key >> 3).ok_or(Error::Wire)?;
        match (WireType::try_from(key & 7), &field.kind) {
            (Ok(WireType::Varint), _) => {
                open.take(head, 0)?;
                open.number(field, value, out)?;
                Ok(Some(head))
            }
            (Ok(WireType::LengthDelimited), Kind::Message(shape)) => {
                open.take(head, value)?;
                open.name(field, out);
                out.push('{');
                self.open.push(Open { shape: *shape, left: value, last: None });
                Ok(Some(head))
            }
            (Ok(WireType::LengthDelimited), _) => {
                let Some(bytes) = rest.get(..value as usize) else { return Ok(None) };
                open.take(head, value)?;
                open.bytes(field, bytes, out)?;
                Ok(Some(head + bytes.len()))
            }
            _ => Err(Error::Wire),
        }
    }

    fn begin(&mut self, input: &[u8], out: &mut String) -> Result<Option<usize>, Error> {
        let Some(head) = input.first_chunk::<HEAD_BYTES>() else { return Ok(None) };
        let [0, len @ ..] = *head else { return Err(Error::Wire) };
        out.extend([self.around.0, "{"]);
        self.open.push(Open { shape: self.shape, left: u32::from_be_bytes(len).into(), last: None });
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

impl Open {
    fn take(&mut self, head: usize, content: u64) -> Result<(), Error> {
        self.left = self.left.checked_sub(content.saturating_add(head as u64)).ok_or(Error::Wire)?;
        Ok(())
    }

    /// Prints what stands between the last value and the next one.
    fn name(&mut self, field: &'static Field, out: &mut String) {
        match self.last.replace(field) {
            Some(last) if last.repeated && last.number == field.number => return out.push(','),
            Some(last) => out.push_str(if last.repeated { "]," } else { "," }),
            None => {}
        }
        out.extend(["\"", &field.name, if field.repeated { "\":[" } else { "\":" }]);
    }

    fn number(&mut self, field: &'static Field, value: u64, out: &mut String) -> Result<(), Error> {
        let text = match &field.kind {
            Kind::Bool => (value != 0).to_string(),
            Kind::Int64 => format!("\"{}\"", value.cast_signed()),
            Kind::Uint64 => format!("\"{value}\""),
            Kind::Uint32 => (value as u32).to_string(),
            Kind::Enum(values) => match values.iter().find(|(_, number)| *number == value as i32) {
                Some((name, _)) => format!("\"{name}\""),
                None => (value as i32).to_string(),
            },
            Kind::Text | Kind::Bytes | Kind::Message(_) => return Err(Error::Wire),
        };
        if value != 0 || shows_zero(field) {
            self.name(field, out);
            out.push_str(&text);
        }
        Ok(())
    }

    fn bytes(&mut self, field: &'static Field, mut bytes: &[u8], out: &mut String) -> Result<(), Error> {
        match field.kind {
            _ if bytes.is_empty() && !shows_zero(field) => {}
            Kind::Text => {
                self.name(field, out);
                out.push_str(&serde_json::to_string(&String::from_utf8_lossy(bytes))?);
            }
            Kind::Bytes => {
                self.name(field, out);
                out.push('"');
                STANDARD.encode_string(bytes, out);
                out.push('"');
            }
            // A packed list of numbers.
            _ => {
                while !bytes.is_empty() {
                    self.number(field, varint(&mut bytes)?.ok_or(Error::Wire)?, out)?;
                }
            }
        }
        Ok(())
    }
}

fn shows_zero(field: &Field) -> bool {
    field.repeated || field.oneof.is_some()
}

/// Returns `None` if the input ends inside the number.
fn varint(input: &mut &[u8]) -> Result<Option<u64>, Error> {
    if input.len() < VARINT_BYTES_MAX && input.iter().all(|byte| *byte >= 0x80) {
        return Ok(None);
    }
    decode_varint(input).map(Some).map_err(|_| Error::Wire)
}

// SPDX-License-Identifier: Apache-2.0
//! A field of a log event that is an array or an object, for which `tracing` has no type.
//!
//! Owns      the form in which such a value travels from the daemon or the proxy to the daemon's log output.
//! Holds     it travels as an error, because that is the only kind of field whose type a subscriber can recognise. Any
//!           other subscriber prints its text.

use std::{error::Error, fmt};

/// A text in JSON as a field of an event.
#[derive(Debug)]
pub struct JsonField(String);

impl JsonField {
    /// Returns a value that the macros of `tracing` accept.
    pub fn wrap(json: String) -> Box<dyn Error + Send + Sync> {
        Box::new(JsonField(json))
    }
}

impl fmt::Display for JsonField {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl Error for JsonField {}

// SPDX-License-Identifier: Apache-2.0
//! Where the state for serving requests takes its options from.
//!
//! Owns      the options of each value that an embedding program has given to the public field `config`.
//! Holds     the daemon, which never changes that field, pays nothing for this.
//! Never     frees options while the state lives, because callers borrow them.

use crate::config::{Config, DaemonOptions};
use std::sync::OnceLock;

pub(super) enum OptionsSource {
    Fixed(Box<DaemonOptions>),
    /// They follow the public field.
    Editable(Conversions),
}

/// A list that only grows.
#[derive(Default)]
pub(super) struct Conversions(OnceLock<Box<(Config, DaemonOptions, Conversions)>>);

impl OptionsSource {
    #[inline]
    pub fn get(&self, config: &Config) -> &DaemonOptions {
        match self {
            OptionsSource::Fixed(options) => options,
            OptionsSource::Editable(conversions) => conversions.of(config),
        }
    }
}

impl Conversions {
    fn of(&self, config: &Config) -> &DaemonOptions {
        let mut list = self;
        while let Some((known, options, rest)) = list.0.get().map(Box::as_ref) {
            if known == config {
                return options;
            }
            list = rest;
        }
        // The field cannot change while it is borrowed, so a thread that comes first converts the same value.
        &list.0.get_or_init(|| Box::new((config.clone(), config.to_options(), Conversions::default()))).1
    }
}

// SPDX-License-Identifier: Apache-2.0
//! Tests of the rules of Watch, with scripts.

mod cost;
mod gathering;
mod moving;
mod past;
mod script;
mod watchers;

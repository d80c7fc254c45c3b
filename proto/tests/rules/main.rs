// SPDX-License-Identifier: Apache-2.0
//! Compares the compiled protocol with the pages of rules.

mod errors;
mod methods;
mod retries;
mod serve;
mod support;
mod wire;

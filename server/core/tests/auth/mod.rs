// SPDX-License-Identifier: Apache-2.0
//! Tests of users, roles and permissions: with scripts of entries, and against a simple model.

mod model;
mod script;

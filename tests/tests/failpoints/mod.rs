// SPDX-License-Identifier: Apache-2.0
//! Failpoints in real processes of a special build. They reach moments that no signal and no network fault can hit.

mod forwarding;
mod panics;
mod protocol;
mod waits;

// SPDX-License-Identifier: Apache-2.0
//! What Cairn's command line tools share: progress bars, the handling of SIGINT and SIGTERM, and tables.

#[cfg(feature = "progress")]
pub mod progress;
#[cfg(feature = "signals")]
pub mod signals;
pub mod table;

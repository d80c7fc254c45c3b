// SPDX-License-Identifier: Apache-2.0
//! The released names of types, functions and modules that have other names now.
//!
//! Owns      one module of aliases for each public module, which re-exports it.
//! Holds     an alias is a `use` where a type alias would lose a constructor, variants or parameters. The compiler
//!           does not warn about those.
//! Never     has code.

pub mod root {
    #[deprecated = "use `DeferredRange`"] pub type Deferred = crate::DeferredRange;
    #[deprecated = "use `ReadScheduler`"] pub use crate::ReadScheduler as Turns;
    #[deprecated = "use `SCANNED_PER_SLICE`"] pub use crate::SCANNED_PER_SLICE as LOOKS_A_TURN;
    #[deprecated = "use `StoredChange`"] pub use crate::StoredChange as Change;
}

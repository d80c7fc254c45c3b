// SPDX-License-Identifier: Apache-2.0
//! The released names of types, functions and modules that have other names now.
//!
//! Owns      one module of aliases for each public module, which re-exports it.
//! Holds     an alias is a `use` where a type alias would lose a constructor, variants or parameters. The compiler
//!           does not warn about those.
//! Never     has code.

pub mod errors {
    #[deprecated = "use `ErrorKind`"] pub use crate::errors::ErrorKind as Kind;
}

pub mod methods {
    #[deprecated = "use `ExecutionPath`"] pub use crate::methods::ExecutionPath as Route;
    #[deprecated = "use `MethodKind`"] pub use crate::methods::MethodKind as Kind;
}

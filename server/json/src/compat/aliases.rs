// SPDX-License-Identifier: Apache-2.0
//! The released names of types, functions and modules that have other names now.
//!
//! Owns      one module of aliases for each public module, which re-exports it.
//! Holds     an alias is a `use` where a type alias would lose a constructor, variants or parameters. The compiler
//!           does not warn about those.
//! Never     has code.

pub mod root {
    #[deprecated = "use `JsonPrinter`"] pub type Printer = crate::JsonPrinter;
    #[deprecated = "use `JsonSplitter`"] pub type Values = crate::JsonSplitter;
    #[deprecated = "use `JsonError`"] pub use crate::JsonError as Error;
    #[deprecated = "use `MessageType`"] pub use crate::MessageType as Shape;
}

pub mod routes {
    #[deprecated = "use `GatewayRoute`"] pub type Route = crate::routes::GatewayRoute;
}

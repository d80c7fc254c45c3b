// SPDX-License-Identifier: Apache-2.0
//! The released names of types, functions and modules that have other names now.
//!
//! Owns      one module of aliases for each public module, which re-exports it.
//! Holds     an alias is a `use` where a type alias would lose a constructor, variants or parameters. The compiler
//!           does not warn about those.
//! Never     has code.

pub mod root {
    #[deprecated = "use `ConnectionError`"] pub type Error = crate::ConnectionError;
    #[deprecated = "use `RequestHead`"] pub type Head = crate::RequestHead;
    #[deprecated = "use `AfterData`"] pub use crate::AfterData as Then;
    #[deprecated = "use `ErrorCode`"] pub use crate::ErrorCode as Code;
    #[deprecated = "use `HeaderBlock`"] pub use crate::HeaderBlock as Block;
    #[deprecated = "use `InputAction`"] pub use crate::InputAction as Next;
    #[deprecated = "use `PingPolicy`"] pub use crate::PingPolicy as Pings;
    #[deprecated = "use `StallPolicy`"] pub use crate::StallPolicy as Patience;
    #[deprecated = "use `StreamEvent`"] pub use crate::StreamEvent as Event;
}

pub mod budget {
    #[deprecated = "use `FrameBudget`"] pub type Budget = crate::budget::FrameBudget;
    #[deprecated = "use `FrameCost`"] pub use crate::budget::FrameCost as Came;
    #[deprecated = "use `ListenerDebt`"] pub use crate::budget::ListenerDebt as Debts;
    #[deprecated = "use `ReadAllowance`"] pub use crate::budget::ReadAllowance as Allowance;
}

pub mod frame {
    #[deprecated = "use `FrameHeader`"] pub type Header = crate::frame::FrameHeader;
}

pub mod guard {
    #[deprecated = "use `FloodGuard`"] pub type Guard = crate::guard::FloodGuard;
}

pub mod hpack {
    #[deprecated = "use `HpackDecoder`"] pub type Decoder = crate::hpack::HpackDecoder;
    #[deprecated = "use `HeaderFields`"] pub type Fields = crate::hpack::HeaderFields;
    #[deprecated = "use `HeaderBlock`"] pub use crate::hpack::HeaderBlock as Block;
}

pub mod limits {
    #[deprecated = "use `NOTICE_TIMEOUT`"] pub use crate::limits::NOTICE_TIMEOUT as NOTICE_LIMIT;
    #[deprecated = "use `PREFACE_TIMEOUT`"] pub use crate::limits::PREFACE_TIMEOUT as PREFACE_LIMIT;
    #[deprecated = "use `PingPolicy`"] pub use crate::limits::PingPolicy as Pings;
    #[deprecated = "use `RESET_HISTORY_MAX`"] pub use crate::limits::RESET_HISTORY_MAX as RESETS_KEPT;
}

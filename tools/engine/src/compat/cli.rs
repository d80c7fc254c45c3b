// SPDX-License-Identifier: Apache-2.0
//! The released names of the types in `cli`.
//!
//! Owns      their aliases. `cli.rs` includes this file itself, because the build script compiles both.
//! Never     has code.

#[deprecated = "use `BackupArgs`"] pub type Backup = super::BackupArgs;
#[deprecated = "use `BenchArgs`"] pub type Bench = super::BenchArgs;
#[deprecated = "use `CheckArgs`"] pub type Check = super::CheckArgs;
#[deprecated = "use `DefragArgs`"] pub type Defrag = super::DefragArgs;
#[deprecated = "use `DumpArgs`"] pub type Dump = super::DumpArgs;
#[deprecated = "use `ExportArgs`"] pub type Export = super::ExportArgs;
#[deprecated = "use `GetArgs`"] pub type Get = super::GetArgs;
#[deprecated = "use `GroupingArgs`"] pub type Levels = super::GroupingArgs;
#[deprecated = "use `ImportArgs`"] pub type Import = super::ImportArgs;
#[deprecated = "use `KeySyntax`"] pub type Typed = super::KeySyntax;
#[deprecated = "use `MapArgs`"] pub type Map = super::MapArgs;
#[deprecated = "use `MemberArgs`"] pub type Place = super::MemberArgs;
#[deprecated = "use `PageArgs`"] pub type Page = super::PageArgs;
#[deprecated = "use `PagesArgs`"] pub type Pages = super::PagesArgs;
#[deprecated = "use `ReplayArgs`"] pub type Replay = super::ReplayArgs;
#[deprecated = "use `RestoreArgs`"] pub type Restore = super::RestoreArgs;
#[deprecated = "use `ScrubArgs`"] pub type Scrub = super::ScrubArgs;
#[deprecated = "use `StatsArgs`"] pub type Stats = super::StatsArgs;
#[deprecated = "use `SurgeryArgs`"] pub type Operation = super::SurgeryArgs;
#[deprecated = "use `SurgeryCommand`"] pub use super::SurgeryCommand as Surgery;
#[deprecated = "use `WalCommand`"] pub use super::WalCommand as Wal;

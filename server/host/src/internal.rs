// SPDX-License-Identifier: Apache-2.0
//! Items that are shared between Cairn's crates. They are not offered to other programs, and may change in any release.
//!
//! Owns      the list of those items.
//! Never     has code.

pub use crate::blocking::run_blocking;
pub use crate::dns::{resolve, resolve_peer};
pub use crate::log::ending::flush_log;
pub use crate::log::sink::lost_log_lines;
pub use crate::memory::limit::request_memory_bytes_max;
pub use crate::net::transport::http2::{acceptor::Http2Acceptor, eviction::MisplacedStream};
pub use crate::process::protections::of_pods::STATEFUL_SET_ACCESS;
pub use crate::process::recovery_request::{
    OLD_STORE_PREFIX, RecoveryDir, RecoveryReply, RecoveryRequest, SKIPPED_REVISIONS, StoreState,
    Successions, SurveyedMember, free_old_store_path,
};
pub use crate::process::signals::restart::{end_if_signalled, install_across_reexec};
pub use crate::security::pki::ca_files::{CaFiles, ca_chain, is_ca_key_missing};
pub use crate::security::tls::policy::revocation_of;

// SPDX-License-Identifier: Apache-2.0
//! The name under which this binary was invoked.
//!
//! Owns      the choice between `cairnctl`, `etcdctl` and `etcdutl`.
//! Holds     under one of etcd's names the binary adds nothing: no command, flag, context, table or hint.
//! Never     follows a link: the name of the link counts.

use std::{path::Path, sync::LazyLock};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ProgramName {
    Cairnctl,
    Etcdctl,
    Etcdutl,
}

impl ProgramName {
    pub(crate) fn called() -> ProgramName {
        static CALLED: LazyLock<ProgramName> = LazyLock::new(|| {
            let path = std::env::args_os().next().unwrap_or_default();
            let named = |program: &ProgramName| Path::new(&path).ends_with(program.name());
            [ProgramName::Etcdctl, ProgramName::Etcdutl]
                .into_iter()
                .find(named)
                .unwrap_or(ProgramName::Cairnctl)
        });
        *CALLED
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            ProgramName::Cairnctl => "cairnctl",
            ProgramName::Etcdctl => "etcdctl",
            ProgramName::Etcdutl => "etcdutl",
        }
    }
}

/// Returns whether the binary stands in for one of etcd's.
pub(crate) fn stands_in() -> bool {
    ProgramName::called() != ProgramName::Cairnctl
}

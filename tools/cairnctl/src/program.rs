// SPDX-License-Identifier: Apache-2.0
//! The name under which this program was called.
//!
//! Owns      the choice between `cairnctl`, `etcdctl` and `etcdutl`.
//! Holds     under one of etcd's names the program adds nothing: no command, flag, context, table or hint.
//! Never     follows a link: the name of the link counts.

use std::{path::Path, sync::LazyLock};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Program {
    Cairnctl,
    Etcdctl,
    Etcdutl,
}

impl Program {
    pub fn called() -> Program {
        static CALLED: LazyLock<Program> = LazyLock::new(|| {
            let path = std::env::args_os().next().unwrap_or_default();
            let named = |program: &Program| Path::new(&path).ends_with(program.name());
            [Program::Etcdctl, Program::Etcdutl].into_iter().find(named).unwrap_or(Program::Cairnctl)
        });
        *CALLED
    }

    pub fn name(self) -> &'static str {
        match self {
            Program::Cairnctl => "cairnctl",
            Program::Etcdctl => "etcdctl",
            Program::Etcdutl => "etcdutl",
        }
    }
}

/// Returns whether the program stands in for one of etcd's.
pub fn stands_in() -> bool {
    Program::called() != Program::Cairnctl
}

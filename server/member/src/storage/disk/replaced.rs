// SPDX-License-Identifier: Apache-2.0
//! The file that tells a restarted member that its store has just come from a peer.
//!
//! Holds     the file is only a hint. If it is lost, an operator has to disarm the alarm about the old store.
//! Never     fails: it logs what goes wrong.

use super::datadir::DataDir;
use crate::settings::options::MemberOptions;
use cairn_engine::io::{OpenHow, Vfs};
use std::{path::PathBuf, sync::Arc};
use tracing::warn;

const FILE_NAME: &str = "store.replaced";

pub(crate) struct ReplacementMarker {
    vfs: Arc<dyn Vfs>,
    path: PathBuf,
}

impl ReplacementMarker {
    pub(crate) fn new(options: &MemberOptions, dir: &DataDir) -> ReplacementMarker {
        ReplacementMarker { vfs: options.boot.options.vfs.clone(), path: dir.member.join(FILE_NAME) }
    }

    pub(crate) fn exists(&self) -> bool {
        self.vfs.exists(&self.path).unwrap_or(false)
    }

    pub(crate) fn create(&self) {
        if let Err(error) = self.vfs.open(&self.path, OpenHow::Create) {
            warn!(path = %self.path.display(), %error, "failed to create a file");
        }
    }

    pub(crate) fn remove(&self) {
        if let Err(error) = self.vfs.remove(&self.path) {
            warn!(path = %self.path.display(), %error, "failed to remove a file");
        }
    }
}

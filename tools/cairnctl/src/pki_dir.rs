// SPDX-License-Identifier: Apache-2.0
//! Finds the `--pki-dir` of a member on this machine, and the current endpoints in it.
//!
//! Owns      the rule that this is the directory of `--cacert`.
//! Never     writes a file.

use crate::flags::FlagValues;
use cairn_host::security::pki::PkiDir;
use cairn_insight::MembersFile;
use std::path::Path;

pub(crate) fn beside(cacert: &str) -> PkiDir {
    PkiDir(Path::new(cacert).with_file_name(""))
}

pub(crate) fn from_flags(values: &FlagValues) -> Option<PkiDir> {
    values.explicit("cacert").map(|cacert| beside(&cacert))
}

/// Returns the current endpoints of the cluster, if all of `known` are or were those of its members.
pub(crate) fn current_endpoints(pki: &PkiDir, known: &[String]) -> Option<Vec<String>> {
    let members: MembersFile = pki.read_json(MembersFile::NAME).ok()?;
    members.successors_of(known).map(<[String]>::to_vec)
}

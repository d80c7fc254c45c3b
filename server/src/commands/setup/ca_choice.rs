// SPDX-License-Identifier: Apache-2.0
//! Which CA a cluster of `cairn init --from` gets.
//!
//! Owns      the comparison of the CA that the source has recorded with those whose keys are at hand.
//! Holds     1. a CA that the source or an old store here has dropped never comes back;
//!           2. an unrelated CA never wins over that of the source;
//!           3. a copy shares no CA with its source.
//! Never     writes a file.

use super::error::SetupError;
use crate::enrollment::ca_chain;
use cairn_core::registry::{AuthorityRecord, Registry, rotated_out};
use cairn_host::security::pki::{PkiDir, authority::Authority};
use cairn_restore::OldStores;
use std::collections::BTreeMap;

/// What the old stores on this machine know of rotations.
#[derive(Default)]
pub(super) struct Rotations {
    /// The CAs that rotations have dropped, by the id of a CA that has followed them.
    pub finished: BTreeMap<String, Vec<String>>,
    /// The new CAs of aborted rotations.
    pub aborted: Vec<String>,
}

impl Rotations {
    pub(super) fn of(old_stores: &OldStores) -> Rotations {
        let mut rotations = Rotations::default();
        for authority in old_stores.summaries().filter_map(|store| store.registry.authority.as_ref()) {
            let predecessors = rotations.finished.entry(authority.id.clone()).or_default();
            predecessors.extend(ca_chain::predecessors(&authority.chain));
            predecessors.extend(rotated_out(authority).cloned());
            rotations.aborted.extend_from_slice(&authority.aborted);
        }
        rotations
    }
}

#[derive(PartialEq, Debug)]
pub(super) enum CaChoice {
    /// The one in this machine's directory.
    Local(Lineage),
    Saved(PkiDir),
    New,
}

impl CaChoice {
    /// Returns whether this is the CA that the source has recorded in `registry`, or a successor of it.
    pub(super) fn is_of_source(&self, registry: &Registry) -> bool {
        let is_related = matches!(self, CaChoice::Saved(_) | CaChoice::Local(Lineage::Same | Lineage::Later));
        registry.authority.is_some() && is_related
    }

    /// Returns the ids of the existing CAs whose keys the new cluster gets. There are two during a rotation.
    pub(super) fn held_ids(&self, local: &PkiDir) -> Result<Vec<String>, SetupError> {
        let authorities = match self {
            CaChoice::Local(_) => local.authorities()?,
            CaChoice::Saved(dir) => dir.authorities()?,
            CaChoice::New => Vec::new(),
        };
        Ok(authorities.into_iter().map(|authority| authority.id).collect())
    }
}

/// How a CA is related to the one that the source has recorded.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Lineage {
    /// It is that CA, or the source has recorded none.
    Same,
    /// A rotation has led to it after the source ended.
    Later,
    Dropped,
    Unrelated,
}

/// The CAs whose keys a directory has.
struct HeldCas {
    dir: PkiDir,
    ids: Vec<String>,
    /// The CAs that have cross-signed them in rotations.
    predecessors: Vec<String>,
    /// An old store on this machine has dropped one of them.
    is_outdated: bool,
    /// An old store on this machine has aborted the rotation to one of them.
    is_aborted: bool,
}

impl HeldCas {
    fn read(dir: &PkiDir, rotations: &Rotations) -> Result<Option<HeldCas>, SetupError> {
        if !dir.has_authority() {
            return Ok(None);
        }
        let ids = Vec::from_iter(dir.authorities()?.into_iter().map(|authority: Authority| authority.id));
        let mut predecessors = ca_chain::predecessors(&ca_chain::read(dir));
        predecessors.extend(ids.iter().filter_map(|id| rotations.finished.get(id)).flatten().cloned());
        let is_outdated = rotations.finished.values().flatten().any(|dropped| ids.contains(dropped));
        let is_aborted = rotations.aborted.iter().any(|aborted| ids.contains(aborted));
        Ok(Some(HeldCas { dir: dir.clone(), ids, predecessors, is_outdated, is_aborted }))
    }

    /// Returns whether it has the CAs of `other`, and also the new one of a rotation that is still under way.
    fn extends(&self, other: &HeldCas) -> bool {
        !self.is_aborted
            && self.ids.len() > other.ids.len()
            && other.ids.iter().all(|id| self.ids.contains(id))
    }

    fn lineage(&self, recorded: Option<&AuthorityRecord>) -> Lineage {
        if self.is_outdated {
            return Lineage::Dropped;
        }
        let Some(recorded) = recorded else { return Lineage::Same };
        let is_next = |id: &String| recorded.next.as_ref().is_some_and(|next| next.id == *id);
        if self.ids.contains(&recorded.id) {
            Lineage::Same
        } else if self.predecessors.contains(&recorded.id) || self.ids.iter().any(is_next) {
            Lineage::Later
        } else if self.ids.iter().any(|id| recorded.dropped.contains(id)) {
            Lineage::Dropped
        } else {
            Lineage::Unrelated
        }
    }
}

/// `saved` are the directories in which the source may have brought a CA along.
pub(super) fn choose(
    recorded: Option<&AuthorityRecord>,
    local: &PkiDir,
    saved: &[PkiDir],
    rotations: &Rotations,
    is_copy: bool,
) -> Result<CaChoice, SetupError> {
    let mut held = Vec::new();
    for dir in saved {
        held.extend(HeldCas::read(dir, rotations)?);
    }
    decide(recorded, HeldCas::read(local, rotations)?, held, is_copy)
}

fn decide(
    recorded: Option<&AuthorityRecord>,
    local: Option<HeldCas>,
    saved: Vec<HeldCas>,
    is_copy: bool,
) -> Result<CaChoice, SetupError> {
    let is_usable = |held: &HeldCas| matches!(held.lineage(recorded), Lineage::Same | Lineage::Later);
    let saved = saved.into_iter().find(is_usable);
    let Some(local) = local else {
        return Ok(match saved {
            Some(saved) if !is_copy => CaChoice::Saved(saved.dir),
            _ => CaChoice::New,
        });
    };
    let lineage = local.lineage(recorded);
    match lineage {
        Lineage::Unrelated if is_copy => Ok(CaChoice::Local(lineage)),
        _ if is_copy && recorded.is_some() => Err(SetupError::SharedCa(local.dir.0)),
        Lineage::Dropped => Err(SetupError::DroppedCa(local.dir.0)),
        Lineage::Unrelated if saved.is_some() => Err(SetupError::UnrelatedCa(local.dir.0)),
        Lineage::Same if !is_copy => Ok(match saved.filter(|saved| saved.extends(&local)) {
            Some(saved) => CaChoice::Saved(saved.dir),
            None => CaChoice::Local(lineage),
        }),
        _ => Ok(CaChoice::Local(lineage)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each name has the ids of CAs, with `+` between them. The CA `later` has followed `present`.
    fn outcome(local: Option<&str>, saved: &[&str], is_copy: bool) -> String {
        let held = |id: &str| HeldCas {
            dir: PkiDir(id.into()),
            ids: id.split('+').map(str::to_owned).collect(),
            predecessors: if id == "later" { vec!["present".to_owned()] } else { Vec::new() },
            is_outdated: false,
            is_aborted: id.ends_with("aborted"),
        };
        let recorded =
            AuthorityRecord { id: "present".into(), dropped: vec!["dropped".into()], ..Default::default() };
        let saved = saved.iter().map(|id| held(id)).collect();
        format!("{:?}", decide(Some(&recorded), local.map(held), saved, is_copy))
    }

    #[test]
    fn trust_never_goes_back_in_time() {
        assert_eq!(outcome(None, &["dropped", "present"], false), r#"Ok(Saved(PkiDir("present")))"#);
        assert_eq!(outcome(None, &["dropped"], false), "Ok(New)");
        assert_eq!(outcome(Some("later"), &["present"], false), "Ok(Local(Later))");
        assert_eq!(outcome(Some("dropped"), &[], false), r#"Err(DroppedCa("dropped"))"#);
        assert_eq!(
            outcome(Some("present"), &["present+next"], false),
            r#"Ok(Saved(PkiDir("present+next")))"#
        );
        assert_eq!(outcome(Some("present"), &["present+aborted"], false), "Ok(Local(Same))");
    }

    #[test]
    fn an_unrelated_ca_is_used_only_if_the_source_has_none() {
        assert_eq!(outcome(Some("other"), &["present"], false), r#"Err(UnrelatedCa("other"))"#);
        assert_eq!(outcome(Some("other"), &[], false), "Ok(Local(Unrelated))");
    }

    #[test]
    fn a_copy_has_its_own_ca() {
        assert_eq!(outcome(None, &["present"], true), "Ok(New)");
        assert_eq!(outcome(Some("other"), &["present"], true), "Ok(Local(Unrelated))");
        assert_eq!(outcome(Some("present"), &[], true), r#"Err(SharedCa("present"))"#);
    }
}

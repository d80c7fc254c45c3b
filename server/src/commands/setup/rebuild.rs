// SPDX-License-Identifier: Apache-2.0
//! The part of `cairn init --from` that puts a store from a backup or from directories in place.
//!
//! Owns      the order of these steps, and the marker file by which the same command continues after an interruption.
//! Holds     1. no store is built before its CA is chosen and each loss is accepted, and nothing here changes before it
//!              is whole;
//!           2. a store gives way only if its cluster has no quorum, and it is a source, or its loss is accepted;
//!           3. the marker only says which store to expect. If that is not on the disk, it is built again;
//!           4. a staged store is built again too while its source exists, because that may have changed since.
//! Never     removes a store that a member has used.

use super::{
    backups::ServiceBackup,
    ca_choice::{self, CaChoice, Rotations},
    cluster::ClusterClient,
    error::SetupError,
    flags::InitFlags,
    machine::Machine,
    old_cluster,
    source::{self, Source},
    stores, trust,
};
use crate::enrollment::replacement::{FormerMembers, ReplacementProof};
use cairn_common::text::shell_word;
use cairn_core::{
    mirror::UsersStep,
    registry::{Registry, inherit_trust},
    stored::{EMPTY_REVISION, StoreSummary, replace_users},
};
use cairn_host::security::pki::{CaFiles, MemberAddress, PkiDir};
use cairn_member::ClusterOrigin;
use cairn_restore::{
    Accepted, GivenUp, Loss, LossName, OldStores, PLAN_FILE, Plan, STAGE_DIR, SourceEnd, bump_by_clock,
    compare_users, fact_lines,
};
use serde::{Deserialize, Serialize};
use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    process::Command,
    time::SystemTime,
};

/// It exists from the moment at which the new store is whole until the cluster is set up. Its first line has the
/// source, and its second an [`ExpectedStore`], which 0.3.0 did not write.
const MARK_FILE: &str = "source";
const SALVAGE_REPORT: &str = "member/salvage.json";
/// Neither a store nor a snapshot has these, and `cairn init` begins with its own.
const UNRECORDED_FLAGS: &str = "\
The source does not record the flags of its members. If they had these, set them again:
  with `cairnctl setting set`: max-request-bytes, quota-backend-bytes, auto-compaction-retention
  in each member's cairn.yml: heartbeat-interval, election-timeout, listen-metrics-urls, and all others";

pub(crate) struct StoreRebuild<'a> {
    pub machine: &'a Machine,
    /// The result of [`Machine::lock`].
    pub lock: &'a File,
    pub source: &'a Source,
    pub flags: &'a InitFlags,
    /// It stops the cluster in which this machine last ran.
    pub proof: Option<&'a ReplacementProof>,
}

/// The store that the new cluster must have.
#[derive(Serialize, Deserialize)]
pub(crate) struct ExpectedStore {
    pub cluster_id: u64,
    /// The value of the setting `recovered-from`.
    pub origin: String,
    /// The revision at which the store was built.
    #[serde(default)]
    revision: i64,
    /// What was printed about the source and its losses.
    #[serde(default)]
    report: String,
}

/// A whole new store that waits beside the present one.
pub(super) struct StagedStore {
    pub ca: CaChoice,
    /// It continues the cluster of this machine, whose other members must therefore stop.
    pub replaces: bool,
}

pub(crate) fn expected_store(machine: &Machine) -> Option<ExpectedStore> {
    serde_json::from_str(machine.pki.read(MARK_FILE).ok()?.split_once('\n')?.1).ok()
}

pub(super) fn is_unfinished(machine: &Machine) -> bool {
    machine.pki.file(MARK_FILE).exists()
}

pub(super) fn finish(machine: &Machine) -> Result<(), SetupError> {
    Ok(machine.pki.remove(MARK_FILE)?)
}

/// Removes what an interrupted restore has left on a machine that joins a cluster instead.
pub(super) fn abandon(machine: &Machine) -> Result<(), SetupError> {
    remove_staged(machine)?;
    old_cluster::forget(&machine.pki)?;
    finish(machine)
}

impl StoreRebuild<'_> {
    fn mark(&self) -> String {
        let purpose = match self.flags {
            InitFlags { copy: true, .. } => " as a copy",
            InitFlags { replace: true, .. } => " as a replacement",
            _ => "",
        };
        let names = &self.flags.source.accept_loss;
        let undoes_users = names.contains(&LossName::NewerUsers) && !names.contains(&LossName::OlderUsers);
        let users = if undoes_users { " with its own users" } else { "" };
        format!("{:?}{purpose}{users}\n", (self.source, self.flags.source.of_backup()))
    }

    fn stage(&self) -> Result<PathBuf, SetupError> {
        Ok(self.machine.data_dir()?.join(STAGE_DIR))
    }

    /// Returns whether the same command was interrupted here, after it had chosen its CA.
    fn has_mark(&self) -> bool {
        self.machine.pki.read(MARK_FILE).is_ok_and(|mark| mark.starts_with(&self.mark()))
    }

    /// Builds the new store beside the present one, and chooses its CA. Returns `None` if an earlier run has put it in
    /// place already.
    pub(super) async fn build(&self, member: &MemberAddress) -> Result<Option<StagedStore>, SetupError> {
        let stage = self.stage()?;
        if self.has_mark() {
            let data_dir = self.machine.data_dir()?;
            let was_source_moved = self.source.has_dir(&data_dir) && !data_dir.join("member").exists();
            if was_source_moved && let Some(store) = self.expected_store_in(&stage)? {
                self.check_place().await?;
                return self.choose_ca(&store.registry, &self.old_stores()?).map(Some);
            }
            // A marker of 0.3.0 expects any store, so the one in place counts only once the staged one has gone.
            if !stage.join("member").exists()
                && let Some(store) = self.expected_store_in(&data_dir)?
                && (self.is_alone_in(&store) || self.finds_live_cluster().await?)
            {
                self.warn_of_resumed_store(&data_dir);
                if !self.flags.copy && self.is_alone_in(&store) {
                    // Another machine may have recovered the cluster since the interruption.
                    let mut others = old_cluster::recorded_members(&store.registry);
                    others.remove(&member.peer_url());
                    old_cluster::warn_if_running(&others).await;
                }
                return Ok(None);
            }
        }
        self.check_place().await?;
        // The member's own directory may be among the sources.
        let was_running = self.machine.service.is_running();
        self.machine.stop_member().await?;
        let staged = self.stage_store(member, &stage).await;
        if staged.is_err() {
            remove_staged(self.machine)?;
            if was_running {
                self.machine.service.start().await?;
            }
        }
        staged.map(Some)
    }

    /// Clients may have used that store, so it is not built again. A source in the same place has become that store.
    fn warn_of_resumed_store(&self, data_dir: &Path) {
        if let Some(expected) = expected_store(self.machine).filter(|expected| !expected.report.is_empty()) {
            eprintln!("An earlier run has read the source:\n{}\n", expected.report);
        }
        if self.source.has_dir(data_dir) {
            return;
        }
        eprintln!(
            "Warning: an earlier run has restored the store, so the source is not read again.\n\
             If the source has changed since, its later writes and revocations are missing.\n\
             To get them, stop the member, move {} away,\n\
             and run the same command again.",
            data_dir.join("member").display()
        );
    }

    fn expected_store_in(&self, dir: &Path) -> Result<Option<StoreSummary>, SetupError> {
        let expected = expected_store(self.machine);
        let is_expected =
            |store: &StoreSummary| expected.is_none_or(|expected| expected.cluster_id == store.cluster_id);
        Ok(stores::read(dir)?.filter(is_expected))
    }

    /// Others may have joined although the command never finished. Without their quorum, it means a new recovery.
    fn is_alone_in(&self, store: &StoreSummary) -> bool {
        let last = self.machine.pki.members();
        last.cluster_id != format!("{:x}", store.cluster_id) || last.endpoints.len() <= 1
    }

    fn old_stores(&self) -> Result<OldStores, SetupError> {
        Ok(OldStores::read(&self.machine.data_dir()?, self.source.dirs()))
    }

    async fn stage_store(&self, member: &MemberAddress, stage: &Path) -> Result<StagedStore, SetupError> {
        remove_staged(self.machine)?;
        let old_stores = self.old_stores()?;
        eprintln!("Reading the source.");
        let mut plan = self.read_plan(member, stage)?;
        // `cairnctl` builds the store with these users. It does not know those of the old stores.
        let users_as_built = plan.choose_users(false).users;
        let staged = self.choose_ca(&plan.registry, &old_stores)?;
        let held_ids = staged.ca.held_ids(&self.machine.pki)?;
        let inherited = trust::merge(&plan.registry, &old_stores, &held_ids);
        let old_members = self.old_members(&plan.registry, &inherited);
        self.add_machine(&mut plan, &old_stores, &held_ids)?;
        let running = self.running_source(&plan, &staged, &old_members).await;
        plan.losses.extend(running);

        let words = std::env::args_os().map(|word| shell_word(&word.to_string_lossy()));
        let accepted = plan.accept(&self.accepted_names(), &Vec::from_iter(words).join(" "))?;
        let mut report = fact_lines(&plan.facts);
        report.extend(accepted.notices().iter().map(|notice| format!("\n{notice}\n")));
        eprintln!("{report}");

        let (store, revision) = self.execute(&plan, &accepted, &users_as_built, member, stage)?;
        // A copy that is made again keeps its own CA, and so it must keep its own revocations.
        trust::inherit(stage, &store.registry, &old_stores, &held_ids)?;
        if revision == EMPTY_REVISION {
            eprintln!("Warning: the source has never had a key, so the new cluster is empty.");
        }
        self.warn_of_unknown(&plan, &inherited, &staged.ca);
        if self.flags.copy {
            old_cluster::forget(&self.machine.pki)?;
        } else if store.registry.authority.as_ref().is_none_or(|ca| !held_ids.contains(&ca.id)) {
            // With the CA of the source, every leader of the new cluster would find them in its registry.
            old_cluster::remember(&self.machine.pki, old_members)?;
        }
        let origin = match self.source {
            Source::StoppedEtcd(_) | Source::RunningEtcd(_) => String::new(),
            _ => {
                let origin = stores::origin_of(SourceEnd { revision, ..plan.end });
                ClusterOrigin { is_copy: self.flags.copy, ..origin }.to_string()
            }
        };
        let expected =
            ExpectedStore { cluster_id: store.cluster_id, origin, revision: store.revision, report };
        let expected = serde_json::to_string(&expected).expect("it has only text and numbers");
        self.machine.pki.write(MARK_FILE, &(self.mark() + &expected))?;
        Ok(staged)
    }

    /// Returns the plan of the source. Its CA, if it has one, then waits in [`plan_dir`].
    fn read_plan(&self, member: &MemberAddress, stage: &Path) -> Result<Plan, SetupError> {
        let dir = plan_dir(self.machine);
        let mut command = self.builder(member, stage)?;
        command.arg("--plan-dir").arg(&dir.0);
        source::run(command)?;
        let plan: Plan = dir.read_json(PLAN_FILE)?;
        // It has the key of the source's CA, which the machine of a copy must not keep.
        dir.remove(PLAN_FILE)?;
        if !self.flags.copy
            && let Some(saved) = &plan.authority
        {
            CaFiles::new(&saved.certificates, &saved.keys).restore(&dir)?;
        }
        Ok(plan)
    }

    /// Adds to the plan what the stores and the backup service of this machine have beyond the source.
    fn add_machine(
        &self,
        plan: &mut Plan,
        old_stores: &OldStores,
        held_ids: &[String],
    ) -> Result<(), SetupError> {
        let given_up = GivenUp {
            later_writes: self.flags.copy || self.flags.source.to.is_some(),
            current_store: is_unfinished(self.machine) && self.is_unwritten(&self.machine.data_dir()?),
        };
        let ca_ids =
            [held_ids, &Vec::from_iter(plan.registry.authority.iter().map(|ca| ca.id.clone()))].concat();
        let has_ca = |store: &StoreSummary| {
            store.registry.authority.as_ref().is_some_and(|ca| ca_ids.contains(&ca.id))
        };
        old_stores.add_to(plan, given_up, has_ca);
        plan.highest_revision = plan.highest_revision.max(old_stores.highest_revision());
        let service = if self.flags.copy { None } else { ServiceBackup::list(self.machine, self.source) };
        if let Some(service) = service {
            plan.facts.push(service.fact());
            plan.highest_revision = plan.highest_revision.max(service.highest_revision());
            if !given_up.later_writes {
                plan.losses.extend(service.losses(plan.end));
            }
        }
        Ok(())
    }

    /// Returns the losses that the operator has named, and those that the command implies.
    fn accepted_names(&self) -> Vec<LossName> {
        let mut names = self.flags.source.accept_loss.clone();
        // The bump compacts the history in any case.
        names.push(LossName::History);
        if self.flags.copy {
            // The source keeps its later writes, and its certificates do not open a cluster with another CA.
            names.extend([LossName::MissingVoters, LossName::LaterWrites, LossName::Revocations]);
        }
        names
    }

    /// Returns the command of `cairnctl` that builds the store in `stage`.
    fn builder(&self, member: &MemberAddress, stage: &Path) -> Result<Command, SetupError> {
        let mut command = self.source.builder(&self.flags.source);
        command.arg("--data-dir").arg(stage);
        command.arg(format!("--name={}", member.name));
        command.arg(format!("--initial-advertise-peer-urls={}", member.peer_url()));
        // The builder outlives a killed `init`. It then keeps the lock, so that no other run shares its stage.
        command.stdin(self.lock.try_clone().map_err(SetupError::io("pass the lock to cairnctl"))?);
        Ok(command)
    }

    /// Builds the store. Also returns the revision of the source, which a running backup may have raised since the plan.
    fn execute(
        &self,
        plan: &Plan,
        accepted: &Accepted,
        users_as_built: &UsersStep,
        member: &MemberAddress,
        stage: &Path,
    ) -> Result<(StoreSummary, i64), SetupError> {
        let mut command = self.builder(member, stage)?;
        let mut names = self.accepted_names();
        // `cairnctl` always builds the users of the restore point. The chosen ones replace them below.
        names.retain(|name| *name != LossName::OlderUsers);
        names.push(LossName::NewerUsers);
        command.args(names.iter().map(|name| format!("--accept-loss={name}")));
        let mut bump = 0;
        // The clients of an etcd keep their revisions, unless `cairnctl` finds that writes may be missing.
        if !matches!(self.source, Source::StoppedEtcd(_)) {
            bump = bump_by_clock(plan.end.revision, plan.highest_revision, SystemTime::now()).get();
            command.arg(format!("--bump-revision={bump}"));
        }
        source::run(command)?;
        let store = stores::read(stage)?.ok_or(SetupError::UnreadSource)?;
        if !plan.later_users.is_empty() {
            // A backup may still run, and the plan of an etcd lacks its WAL. The choice has not seen such changes.
            if !compare_users(users_as_built, &store.users).is_empty() {
                return Err(SetupError::ChangedUsers);
            }
            replace_users(&stage.join("member"), &store.users, accepted.users())
                .map_err(|error| SetupError::io("record the users")(io::Error::other(error.to_string())))?;
        }
        let revision = store.revision.saturating_sub_unsigned(bump);
        Ok((store, revision))
    }

    fn old_members(&self, of_source: &Registry, inherited: &Registry) -> FormerMembers {
        // Only members whose keys have ended are listed, and `inherit_trust` ends those that the source records.
        let mut members = old_cluster::recorded_members(&inherit_trust(of_source, &[], &[]));
        members.extend(old_cluster::recorded_members(inherited));
        if of_source.authority.is_none() {
            members.extend(old_cluster::members_with_flags(self.source));
        }
        members
    }

    /// Returns a loss if members that share their clients with the new cluster run, and would not stop.
    async fn running_source(
        &self,
        plan: &Plan,
        staged: &StagedStore,
        members: &FormerMembers,
    ) -> Option<Loss> {
        // This machine may have been in an earlier cluster of the same CA. A snapshot does not tell.
        let is_source = |proof: &ReplacementProof| {
            plan.end.cluster_id == 0 || proof.cluster_id == format!("{:x}", plan.end.cluster_id)
        };
        if self.flags.copy || (staged.replaces && self.proof.is_some_and(is_source)) {
            return None;
        }
        if !staged.ca.is_of_source(&plan.registry) {
            old_cluster::warn_if_running(members).await;
            return None;
        }
        let peer_urls = old_cluster::running(members).await;
        (!peer_urls.is_empty()).then_some(Loss::RunningSource { peer_urls })
    }

    /// Prints what no file shows, so that only the operator can check it.
    fn warn_of_unknown(&self, plan: &Plan, registry: &Registry, ca: &CaChoice) {
        if let Source::Survivors(dirs) = self.source {
            for file in dirs.iter().map(|dir| dir.join(SALVAGE_REPORT)).filter(|file| file.exists()) {
                eprintln!("The source was salvaged. What that lost is listed in\n{}.", file.display());
            }
        }
        if matches!(self.source, Source::Backup(_)) && plan.end.cluster_id == 0 && !self.flags.copy {
            eprintln!(
                "Warning: a snapshot lacks later revocations and CA rotations. Check\n\
                 `cairnctl certificate list`, and repeat them."
            );
        }
        if registry.authority.is_none() {
            eprintln!("{UNRECORDED_FLAGS}");
            trust::warn_of_unrecorded(if let CaChoice::Saved(pki) = ca { pki } else { &self.machine.pki });
        }
    }

    fn choose_ca(&self, registry: &Registry, old_stores: &OldStores) -> Result<StagedStore, SetupError> {
        let mut saved = self.source.ca_dirs_beside();
        saved.push(plan_dir(self.machine));
        let rotations = Rotations::of(old_stores);
        let choice = ca_choice::choose(
            registry.authority.as_ref(),
            &self.machine.pki,
            &saved,
            &rotations,
            self.flags.copy,
        )?;
        let replaces = self.proof.is_some() && choice.is_of_source(registry);
        if self.flags.replace && !replaces {
            return Err(SetupError::ForeignReplacement);
        }
        // A source that records no CA may have had this one later. A repeated command has made the CA itself.
        let pki = &self.machine.pki;
        let is_unknown = registry.authority.is_none() && pki.has_authority() && !self.has_mark();
        if self.flags.copy && is_unknown && pki.settings_if_any()?.is_some() {
            return Err(SetupError::SharedCa(pki.0.clone()));
        }
        Ok(StagedStore { ca: choice, replaces })
    }

    async fn check_place(&self) -> Result<(), SetupError> {
        let machine = self.machine;
        if machine.config()?.is_some_and(|config| config.wal_dir.is_some()) {
            return Err(SetupError::HasWalDir);
        }
        if self.finds_live_cluster().await? || old_cluster::has_quorum_with_flags(machine).await? {
            return Err(SetupError::StillRuns);
        }
        if let Source::Survivors(dirs) = self.source
            && !self.flags.copy
        {
            old_cluster::check_stopped(dirs).await?;
        }
        let data_dir = machine.data_dir()?;
        if self.source.has_dir(&data_dir) {
            return Ok(());
        }
        // The plan compares the store of a member that `init` or `join` has set up.
        machine.check_old_member(false).await
    }

    async fn finds_live_cluster(&self) -> Result<bool, SetupError> {
        let endpoints = self.machine.known_endpoints()?;
        let Ok(client) = ClusterClient::as_root(&endpoints, &self.machine.pki).await else {
            return Ok(false);
        };
        Ok(!endpoints.is_empty() && client.finds_live_cluster().await)
    }

    /// Returns whether the store here is empty, or still as an interrupted run has built it.
    fn is_unwritten(&self, data_dir: &Path) -> bool {
        let Some(end) = stores::read_end(data_dir) else { return false };
        let built = expected_store(self.machine).filter(|expected| expected.cluster_id == end.cluster_id);
        end.revision <= built.map_or(EMPTY_REVISION, |built| built.revision)
    }

    /// Moves the present store aside, and the new one to its place.
    pub(super) fn install(&self) -> Result<(), SetupError> {
        let data_dir = self.machine.data_dir()?;
        let stage = self.stage()?;
        remove_dir(&plan_dir(self.machine).0)?;
        self.machine.archive_store()?;
        let install = || {
            fs::rename(stage.join("member"), data_dir.join("member"))?;
            File::open(&data_dir)?.sync_all()?;
            fs::remove_dir_all(&stage)
        };
        install().map_err(SetupError::io(format_args!("move the new store into {}", data_dir.display())))
    }
}

/// The plan and the CA of a backup are secrets, so they wait among the keys of this machine.
fn plan_dir(machine: &Machine) -> PkiDir {
    PkiDir(machine.pki.file(STAGE_DIR))
}

fn remove_staged(machine: &Machine) -> Result<(), SetupError> {
    remove_dir(&plan_dir(machine).0)?;
    remove_dir(&machine.data_dir()?.join(STAGE_DIR))
}

fn remove_dir(dir: &Path) -> Result<(), SetupError> {
    if !dir.exists() {
        return Ok(());
    }
    fs::remove_dir_all(dir).map_err(SetupError::io(format_args!("remove {}", dir.display())))
}

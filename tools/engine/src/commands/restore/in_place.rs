// SPDX-License-Identifier: Apache-2.0
//! `--in-place`: the new store takes the place of a stopped member's, in that member's own data directory.
//!
//! Owns      the checks against the old stores, and the exchange of the two stores.
//! Holds     1. the directory always has a member, because an empty one would found a new cluster at its next start;
//!           2. the old stores only cause refusals, and never change the result, because each member is made by itself.
//! Never     removes a store that has served.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use cairn_core::founders::name_of;
use cairn_core::stored::{StoreSummary, free_old_store_path};
use cairn_restore::{
    Accepted, BUMP_STEP, GivenUp, LaterUsers, Loss, OldStores, Plan, STAGE_DIR, compare_users,
};
use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::Source;
use super::report::RestoreReport;
use crate::cli::RestoreArgs;
use crate::copy::StoppedMemberLock;
use crate::interrupt::{self, OutputStage};
use crate::outcome::{Failure, Outcome};
use crate::owner::Owner;
use crate::target;

const WITHOUT_IN_PLACE: &str = "leave out --in-place, and give an empty --data-dir";
/// A suggested bump is a multiple of this, so that machines with nearly the same revision suggest the same.
const BUMP_UNIT: u64 = 10 * BUMP_STEP.get();

pub(super) struct InPlace {
    data_dir: PathBuf,
    old_cluster_id: u64,
    old_stores: OldStores,
    _locks: (File, StoppedMemberLock),
}

impl InPlace {
    /// Locks the member in `args.dir`. `sources` are those that are directories.
    pub(super) fn begin(args: &RestoreArgs, sources: &[PathBuf]) -> Outcome<InPlace> {
        let data_dir = args.dir.clone();
        let unfit = |reason: &str| Failure::Unable(format!("{} {reason}", data_dir.display()));
        let member = data_dir.join("member");
        let device = |dir: &Path| dir.symlink_metadata().ok().filter(|own| own.is_dir()).map(|own| own.dev());
        let own_device = data_dir.metadata().ok().map(|own| own.dev());
        let no_store = || unfit(&format!("has no store of Cairn in `member`: {WITHOUT_IN_PLACE}"));
        if !member.join("engine.db").exists() {
            return Err(no_store());
        }
        if device(&member) != own_device || device(&member.join("wal")) != own_device {
            return Err(unfit(&format!(
                "has its store or its WAL in another place: {WITHOUT_IN_PLACE}. A member with --wal-dir also needs an \
                 empty one of those"
            )));
        }
        let _locks = (target::lock(&data_dir)?, StoppedMemberLock::acquire(&member)?);
        let old = StoreSummary::of_stopped(&member);
        let old = old.map_err(|error| unfit(&format!("is unreadable ({error}): {WITHOUT_IN_PLACE}")))?;
        let old = old.ok_or_else(no_store)?;
        if old.registry.authority.is_some() {
            return Err(unfit("belongs to a cluster of `cairn init`: run `cairn init --from` instead"));
        }

        let own = old.members.iter().find(|member| member.id == old.member_id).map_or("", name_of);
        if !own.is_empty() && args.name.as_deref() != Some(own) {
            return Err(unfit(&format!("belongs to the member {own}: give --name={own}")));
        }
        let own_paths = [&data_dir, &member].map(|dir| dir.canonicalize().ok());
        if sources.iter().any(|source| own_paths.contains(&source.canonicalize().ok())) {
            return Err(unfit(
                "is also a source: copy it to each machine, this one included, and name the copy",
            ));
        }
        let old_stores = OldStores::read(&data_dir, sources);
        Ok(InPlace { data_dir, old_cluster_id: old.cluster_id, old_stores, _locks })
    }

    /// Adds what the stores in this directory have beyond the source. `has_point` gives up the later writes.
    pub(super) fn add_to(&self, plan: &mut Plan, has_point: bool) {
        let newest = plan.choose_users(true).users;
        let revisions = plan.later_users.iter().map(|later| later.users.revision);
        let newest_revision = revisions.fold(plan.users.revision, u64::max);
        let of_source = plan.later_users.len();
        self.old_stores.add_to(plan, GivenUp { later_writes: has_point, current_store: false }, |_| true);
        for LaterUsers { place, cluster_id, users } in plan.later_users.split_off(of_source) {
            if cluster_id == plan.end.cluster_id && users.revision < newest_revision {
                continue;
            }
            if users.enabled && !newest.enabled {
                plan.losses.push(Loss::LocalAuthentication { place: place.clone() });
            }
            let differences = compare_users(&newest, &users);
            plan.losses.extend((!differences.is_empty()).then_some(Loss::LocalUsers { place, differences }));
        }
    }

    /// Builds the new store beside the old one, checks it, and exchanges the two. `keeps_revision` means
    /// `--bump-revision 0`.
    pub(super) fn execute(
        self,
        source: Box<dyn Source>,
        accepted: &Accepted,
        args: &RestoreArgs,
        keeps_revision: bool,
    ) -> Outcome<RestoreReport> {
        let stage = self.data_dir.join(STAGE_DIR);
        let clear = || if stage.exists() { fs::remove_dir_all(&stage) } else { Ok(()) };
        clear().map_err(|e| Failure::io("remove", &stage, &e))?;
        let result = source.execute(accepted, &RestoreArgs { dir: stage.clone(), ..args.clone() });
        *interrupt::stage() = OutputStage::Nothing;
        let result = result.and_then(|mut report| {
            let staged = stage.join("member");
            self.check(&staged, keeps_revision)?;
            let kept = self.exchange(&staged)?;
            report.facts.add("old store", format!("kept in {}", kept.display()));
            report.add_field("old_store", &kept);
            report.start_flags.clear();
            Ok(report)
        });
        // The next run removes what is left.
        clear().ok();
        result
    }

    /// Refuses a new store that clients or members could take for the old one.
    fn check(&self, staged: &Path, keeps_revision: bool) -> Outcome<()> {
        let new = StoreSummary::of_checkpoint(staged).map_err(|error| Failure::Damage(error.to_string()))?;
        let new = new.expect("a restore makes a store");
        if new.cluster_id == self.old_cluster_id {
            return Err(Failure::Unable(format!(
                "this restore has made the store in {} already: start its member, or give all members a new token",
                self.data_dir.display()
            )));
        }
        let highest = self.old_stores.highest_revision();
        if !keeps_revision && new.revision < highest {
            let needed = (highest.unsigned_abs() + BUMP_STEP.get()).next_multiple_of(BUMP_UNIT);
            return Err(Failure::Unable(format!(
                "clients have seen revision {highest}, and the new cluster would begin at {}: give all members the same \
                 bump, such as --bump-revision={needed}",
                new.revision
            )));
        }
        Ok(())
    }

    /// Returns the new place of the old store.
    fn exchange(&self, staged: &Path) -> Outcome<PathBuf> {
        let member = self.data_dir.join("member");
        let failed = |error: std::io::Error| Failure::io("replace", &member, &error);
        if let Some(owner) = Owner::of_place(&member) {
            owner.take_tree(staged).map_err(failed)?;
        }
        let kept = free_old_store_path(&self.data_dir, SystemTime::now()).map_err(failed)?;
        let sync = || File::open(&self.data_dir).and_then(|dir| dir.sync_all()).map_err(failed);
        let mut stage = interrupt::stage();
        // The old store must never be in the stage, which the next run removes. A crash leaves either store here.
        let between = self.data_dir.join(format!("member.interrupted-{:08x}", target::random()? as u32));
        fs::rename(staged, &between).map_err(failed)?;
        sync()?;
        if let Err(error) = renameat_with(CWD, &between, CWD, &member, RenameFlags::EXCHANGE) {
            fs::rename(&between, staged).map_err(failed)?;
            return Err(Failure::Unable(format!("{}: {WITHOUT_IN_PLACE}", failed(error.into()))));
        }
        fs::rename(&between, &kept).map_err(failed)?;
        *stage = OutputStage::CompleteDir(self.data_dir.clone());
        sync()?;
        Ok(kept)
    }
}

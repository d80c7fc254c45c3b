// SPDX-License-Identifier: Apache-2.0
//! The plan of a restore: where its source ends, and what it would lose.
//!
//! The library of the tool `engine` inspects a source and executes the plan. `cairn init` gets the plan from `cairnctl`
//! in a file, and adds what its machine knows. So the daemon links this crate, but neither S3 nor age.
//!
//! Owns      the losses and their names, the choice among the known states of the users, and the revision bump.
//! Holds     only [`Plan::accept`] makes an [`Accepted`], which every step that builds a store requires.
//! Never     prints, or changes a file.

mod encoded;
mod loss;
mod old_stores;
mod users;

pub use loss::{Loss, LossName, Rivalry, UserDifference};
pub use old_stores::{GivenUp, OldStores};
pub use users::{LaterUsers, UserChoice, compare_users};

use cairn_core::{mirror::UsersStep, registry::Registry};
use serde::{Deserialize, Serialize};
use std::{
    fmt,
    num::NonZeroU64,
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use users::KnownUsers;

/// `cairnctl` writes the plan to this file in its `--plan-dir`.
pub const PLAN_FILE: &str = "plan.json";
/// A new store waits in this folder of the data directory until it replaces the present one.
pub const STAGE_DIR: &str = "from-source";
/// More revisions than a cluster uses between a loss and its recovery.
pub const BUMP_STEP: NonZeroU64 = NonZeroU64::new(1_000_000_000).expect("it is not zero");
/// The revisions that follow the clock begin on 1 January 2026.
const CLOCK_EPOCH: Duration = Duration::from_secs(1_767_225_600);
/// No cluster sustains this rate, and revisions keep the 14 digits that Lua prints exactly for thirty years.
const CLOCK_REVISIONS_PER_MS: u64 = 100;

/// What a restore would do. It has password hashes and may have the key of a CA, so it is never printed whole.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Plan {
    /// Describes the source for people, as names with values.
    pub facts: Vec<(String, String)>,
    pub end: SourceEnd,
    /// The highest revision that the source knows of. A backup may go on after its restore point.
    pub highest_revision: i64,
    /// Without the losses of users, which depend on the operator's choice.
    pub losses: Vec<Loss>,
    /// The users and roles of the restore point.
    #[serde(with = "encoded")]
    pub users: UsersStep,
    pub later_users: Vec<LaterUsers>,
    /// The settings of the source, and its records of CAs and certificates.
    #[serde(with = "encoded")]
    pub registry: Registry,
    pub authority: Option<SavedAuthority>,
}

/// The files of a cluster's CA in PEM, which a continuous backup may have.
#[derive(Clone, Serialize, Deserialize)]
pub struct SavedAuthority {
    pub certificates: Vec<u8>,
    pub keys: Vec<u8>,
}

/// The last state that the new cluster takes from its source. A number that the source does not record is 0.
#[derive(Clone, Copy, Default, Debug, Serialize, Deserialize)]
pub struct SourceEnd {
    pub cluster_id: u64,
    pub term: u64,
    pub index: u64,
    pub revision: i64,
}

/// Proves that the operator has accepted each loss of a plan.
pub struct Accepted {
    losses: Vec<Loss>,
    users: UsersStep,
}

/// The losses that the operator has not accepted.
#[derive(Clone, Debug)]
pub struct Refusal {
    facts: Vec<(String, String)>,
    pub losses: Vec<Loss>,
    /// The command line that was refused.
    command: String,
}

impl Plan {
    /// Chooses the newest users, or else those of the restore point.
    pub fn choose_users(&self, takes_newest: bool) -> UserChoice {
        let known =
            KnownUsers { point: &self.users, later: &self.later_users, cluster_id: self.end.cluster_id };
        known.choose(takes_newest)
    }

    /// `command` is the operator's command line, which a refusal prints with the missing names.
    ///
    /// # Errors
    /// With each loss whose name is not among `names`.
    pub fn accept(&self, names: &[LossName], command: &str) -> Result<Accepted, Refusal> {
        let UserChoice { users, losses } = self.choose_users(names.contains(&LossName::OlderUsers));
        let losses = [self.losses.clone(), losses].concat();
        let open = Vec::from_iter(losses.iter().filter(|loss| !names.contains(&loss.name())).cloned());
        if open.is_empty() {
            return Ok(Accepted { losses, users });
        }
        Err(Refusal { facts: self.facts.clone(), losses: open, command: command.to_owned() })
    }
}

impl Accepted {
    pub fn losses(&self) -> &[Loss] {
        &self.losses
    }

    /// Returns the users and roles that the new cluster gets.
    pub fn users(&self) -> &UsersStep {
        &self.users
    }

    /// Returns a paragraph for each loss.
    pub fn notices(&self) -> Vec<String> {
        self.losses.iter().map(|loss| format!("Accepted loss `{}`: {loss}", loss.name())).collect()
    }
}

/// Returns a line for each fact, with the values aligned.
pub fn fact_lines(facts: &[(String, String)]) -> String {
    let width = facts.iter().map(|(name, _)| name.chars().count()).max().unwrap_or_default();
    facts.iter().map(|(name, value)| format!("{name:<width$}  {value}\n")).collect()
}

impl Refusal {
    /// Returns a value for `--accept-loss`, with each name once.
    fn names(&self, name_of: fn(&Loss) -> LossName) -> String {
        let is_needed = |name: &LossName| self.losses.iter().any(|loss| name_of(loss) == *name);
        Vec::from_iter(LossName::ALL.into_iter().filter(is_needed).map(LossName::as_str)).join(",")
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "this restore has a loss that was not accepted. Nothing was changed.\n")?;
        if !self.facts.is_empty() {
            writeln!(f, "{}", fact_lines(&self.facts))?;
        }
        for loss in &self.losses {
            writeln!(f, "{}\n", loss.with_remedy())?;
        }
        let command = format!("{} --accept-loss", self.command);
        let names = self.names(Loss::name);
        let with_newest_users = self.names(|loss| match loss {
            Loss::NewerUsers { .. } => LossName::OlderUsers,
            other => other.name(),
        });
        if with_newest_users == names {
            return write!(f, "To accept the loss, run:\n  {command} {names}");
        }
        writeln!(f, "To accept the loss and keep the newest users, run:\n  {command} {with_newest_users}")?;
        write!(f, "To go back to the users of the restore point instead, run:\n  {command} {names}")
    }
}

impl std::error::Error for Refusal {}

/// Returns how many revisions a cluster skips that continues from `revision`, so that it begins a [`BUMP_STEP`] or more
/// above `highest`.
///
/// A source has no record of its earlier restores. So the first revision also follows the clock, and lies beyond those
/// that they have used. All members of the new cluster need the same bump, and so the same `now`.
pub fn bump_by_clock(revision: i64, highest: i64, now: SystemTime) -> NonZeroU64 {
    let elapsed = now.duration_since(UNIX_EPOCH + CLOCK_EPOCH).unwrap_or_default();
    let by_clock =
        u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX).saturating_mul(CLOCK_REVISIONS_PER_MS);
    let least = highest.max(revision).unsigned_abs().saturating_add(BUMP_STEP.get());
    // Whole steps keep the clock's last digits, so that two restores differ even if the source is ahead of the clock.
    let first = by_clock.saturating_add(least.saturating_sub(by_clock).next_multiple_of(BUMP_STEP.get()));
    NonZeroU64::new(first - revision.unsigned_abs()).expect("the first revision is a step above the source's")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_is_accepted_only_with_the_name_of_each_loss() {
        let plan = Plan { losses: vec![Loss::Replaced, Loss::History], ..Plan::default() };
        let refusal =
            plan.accept(&[LossName::History, LossName::OldStore], "restore").err().expect("one is open");
        assert_eq!(refusal.losses, [Loss::Replaced]);
        assert!(refusal.to_string().ends_with("\n  restore --accept-loss later-writes"), "{refusal}");
        assert!(plan.accept(&[LossName::History, LossName::LaterWrites], "restore").is_ok());
    }

    #[test]
    fn a_later_restore_of_one_source_begins_above_the_writes_of_an_earlier_one() {
        let first_at = |revision: i64, second: u64| {
            let now = UNIX_EPOCH + CLOCK_EPOCH + Duration::from_secs(second);
            revision.unsigned_abs() + bump_by_clock(revision, 0, now).get()
        };
        let year = 365 * 24 * 3600;
        for revision in [1, 46_413, first_at(1, year).cast_signed() + 500] {
            let (earlier, later) = (first_at(revision, year + 10), first_at(revision, year + 20));
            assert!(earlier >= revision.unsigned_abs() + BUMP_STEP.get());
            assert_eq!(later - earlier, 1_000_000, "from {revision}");
        }
    }

    #[test]
    fn a_wrong_clock_still_gives_a_bump_above_all_known_revisions() {
        assert_eq!(bump_by_clock(5, 2_000_000_007, UNIX_EPOCH).get() + 5, 4_000_000_000);
    }
}

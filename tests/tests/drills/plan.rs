// SPDX-License-Identifier: Apache-2.0
//! What a seed stands for: a procedure, a trouble, a history and their surroundings.
//!
//! Owns      the table of procedures, and of the troubles that can befall each.
//! Holds     consecutive seeds go through all procedures, and then through all troubles of each.

use cairn_tests::volume::FileSystem;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use rustix::process::Signal;

use crate::drills::surroundings::{ClockError, Surroundings};

/// A member that is left behind misses this much. It does not fit into the buffers of its sockets.
pub(super) const MISSED_BYTES: usize = 20_000_000;
/// The small writes of a history, and a last large one.
const MIXED_BYTES: usize = 2_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Procedure {
    Backup,
    FileBackup,
    Recover,
    ResetPassword,
    Replace,
    FromLive,
    FromDataDir,
    FromSnapshot,
    BackToEtcd,
    Authority,
    FullDisk,
    FullQuota,
    Upgrade,
}

impl Procedure {
    pub(super) const ALL: [Procedure; 13] = [
        Procedure::Backup,
        Procedure::FileBackup,
        Procedure::Recover,
        Procedure::ResetPassword,
        Procedure::Replace,
        Procedure::FromLive,
        Procedure::FromDataDir,
        Procedure::FromSnapshot,
        Procedure::BackToEtcd,
        Procedure::Authority,
        Procedure::FullDisk,
        Procedure::FullQuota,
        Procedure::Upgrade,
    ];

    /// Returns whether the procedure has a step that this trouble can befall.
    pub(super) fn allows(self, trouble: Trouble) -> bool {
        use Procedure::*;
        match trouble {
            // These consist of single requests, and of changes to files and programs.
            Trouble::Tool(_) => !matches!(self, Authority | FullDisk | FullQuota | Upgrade),
            // No client can write to a full store.
            Trouble::SlowWriter => !matches!(self, FullDisk | FullQuota),
            Trouble::Twice => self != Upgrade,
            Trouble::WrongMember => {
                matches!(self, Backup | Recover | Replace | FromLive | FromDataDir | BackToEtcd)
            }
            Trouble::None | Trouble::Member(_) | Trouble::Frozen | Trouble::Power(_) => true,
        }
    }

    fn uses_etcd(self) -> bool {
        matches!(
            self,
            Procedure::FromLive | Procedure::FromDataDir | Procedure::FromSnapshot | Procedure::BackToEtcd
        )
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Interrupt {
    Int,
    Term,
    Kill,
}

impl From<Interrupt> for Signal {
    fn from(interrupt: Interrupt) -> Signal {
        match interrupt {
            Interrupt::Int => Signal::INT,
            Interrupt::Term => Signal::TERM,
            Interrupt::Kill => Signal::KILL,
        }
    }
}

/// Which machines lose their power.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outage {
    One,
    All,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Trouble {
    None,
    Tool(Interrupt),
    Member(Interrupt),
    /// SIGSTOP of a member.
    Frozen,
    /// Members of Cairn lose all that they have not synced.
    Power(Outage),
    SlowWriter,
    /// The operator runs each command again after it has succeeded.
    Twice,
    WrongMember,
}

impl Trouble {
    /// All troubles, each with the heading of its column.
    pub(super) const ALL: [(Trouble, &str); 13] = [
        (Trouble::None, "none"),
        (Trouble::Tool(Interrupt::Int), "tINT"),
        (Trouble::Tool(Interrupt::Term), "tTERM"),
        (Trouble::Tool(Interrupt::Kill), "tKILL"),
        (Trouble::Member(Interrupt::Int), "mINT"),
        (Trouble::Member(Interrupt::Term), "mTERM"),
        (Trouble::Member(Interrupt::Kill), "mKILL"),
        (Trouble::Frozen, "stop"),
        (Trouble::Power(Outage::One), "pONE"),
        (Trouble::Power(Outage::All), "pALL"),
        (Trouble::SlowWriter, "slow"),
        (Trouble::Twice, "twice"),
        (Trouble::WrongMember, "wrong"),
    ];
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Size {
    Empty,
    Small,
    Medium,
    /// More log than the 64 MiB that a member keeps before its checkpoint.
    LongLog,
    /// More entries than any count in the server or the tools.
    ManyEntries,
    Large,
    /// No seed chooses this.
    Huge,
}

impl Size {
    /// Returns the bytes of the large writes.
    pub(super) fn bulk_bytes(self) -> usize {
        let megabytes = match self {
            Size::Empty | Size::Small | Size::ManyEntries => 0,
            Size::Medium => 12,
            Size::LongLog => 120,
            Size::Large => 350,
            Size::Huge => 2_000,
        };
        megabytes * 1_000_000
    }

    /// Returns a size that a store with this history stays below.
    pub(super) fn footprint_bytes(self) -> usize {
        self.bulk_bytes() * 3 / 2 + if self == Size::ManyEntries { 20_000_000 } else { 0 }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    pub seed: u64,
    pub procedure: Procedure,
    pub trouble: Trouble,
    pub size: Size,
    pub members: usize,
    pub auth: bool,
    /// Whether the procedure's etcd is 3.7.4 instead of 3.5.1.
    pub etcd_3_7: bool,
    pub surroundings: Surroundings,
}

impl Plan {
    pub(super) fn from_seed(seed: u64) -> Plan {
        use Size::*;
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let round = seed as usize / Procedure::ALL.len();
        let index = seed as usize % Procedure::ALL.len();
        let procedure = Procedure::ALL[index];
        let troubles: Vec<Trouble> = Trouble::ALL
            .iter()
            .map(|(trouble, _)| *trouble)
            .filter(|trouble| procedure.allows(*trouble))
            .collect();
        let trouble = troubles[(round + index) % troubles.len()];
        let sizes = [(Empty, 8), (Small, 44), (Medium, 30), (LongLog, 12), (ManyEntries, 3), (Large, 3)];
        let needs_three = matches!(trouble, Trouble::Frozen | Trouble::WrongMember)
            || matches!(
                procedure,
                Procedure::Recover | Procedure::Replace | Procedure::Authority | Procedure::Upgrade
            );
        let size = sizes.choose_weighted(&mut rng, |(_, weight)| *weight).expect("weights").0;
        Plan {
            seed,
            procedure,
            trouble,
            size,
            members: if rng.random() || needs_three { 3 } else { 1 },
            auth: rng.random() || procedure == Procedure::ResetPassword,
            etcd_3_7: rng.random::<bool>() && procedure.uses_etcd(),
            surroundings: draw_surroundings(seed, procedure, trouble, size),
        }
    }

    /// Returns whether the plan needs a program that takes minutes to build.
    pub(super) fn needs_build(&self) -> bool {
        self.etcd_3_7 || self.procedure == Procedure::Upgrade
    }
}

/// Draws surroundings in which the procedure can succeed, and the trouble can strike.
fn draw_surroundings(seed: u64, procedure: Procedure, trouble: Trouble, size: Size) -> Surroundings {
    let may_leave_behind = matches!(trouble, Trouble::Frozen | Trouble::WrongMember);
    let transfer_bytes = size.footprint_bytes() + if may_leave_behind { MISSED_BYTES } else { MIXED_BYTES };
    let mut surroundings = Surroundings::from_seed(seed, transfer_bytes);
    if matches!(trouble, Trouble::Power(_)) {
        surroundings.file_system.get_or_insert(FileSystem::ALL[seed as usize % FileSystem::ALL.len()]);
    }
    // A machine whose clock is far off rightly refuses a new certificate.
    if procedure == Procedure::Authority && surroundings.clock_error.is_some() {
        surroundings.clock_error = Some(ClockError::Seconds);
    }
    // The second run must succeed at once, so no election may be under way.
    if trouble == Trouble::Twice
        && let Some(network) = &mut surroundings.network
    {
        network.has_cuts = false;
        network.has_resets = false;
    }
    surroundings
}

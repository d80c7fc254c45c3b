// SPDX-License-Identifier: Apache-2.0
//! Each loss that a restore can know of, its name for `--accept-loss`, and the way to avoid it.

use cairn_common::text::{counted, size};
use serde::{Deserialize, Serialize};
use std::{fmt, str::FromStr};

/// The text of a loss lists this many differences between users. Its JSON has all.
const DIFFERENCES_SHOWN_MAX: usize = 50;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Loss {
    /// The voters whose directories were not read are a quorum. etcd's files do not show the revision.
    MissingVoters {
        voters: Vec<String>,
        revision: Option<i64>,
    },
    /// The source records that another cluster has replaced its own.
    Replaced,
    /// The disks of a majority were reverted, and this member has committed entries that the newest directory lacks.
    Outvoted {
        member: String,
    },
    /// The newest directory has released the entries that would show whether this member was outvoted.
    NotCompared {
        member: String,
    },
    /// The source is a continuous backup, and another of its timelines has gone further.
    LaterTimeline {
        revision: i64,
    },
    /// The backup service of this machine has saved writes that the source lacks.
    LaterBackup {
        target: String,
        line: String,
        revision: i64,
    },
    /// A store on this machine goes further than the source. `is_certain` means that both are of one cluster.
    OldStore {
        dir: String,
        revision: i64,
        is_certain: bool,
    },
    UnreadStore {
        dir: String,
        reason: String,
    },
    /// The operator has named a directory, and another snapshot in it may be the better one.
    OtherSnapshot {
        file: String,
        rivalry: Rivalry,
    },
    /// The users of the restore point stay, and the later changes are undone.
    NewerUsers {
        place: String,
        differences: Vec<UserDifference>,
    },
    /// The newest users take the place of those of the restore point.
    OlderUsers {
        place: String,
        differences: Vec<UserDifference>,
    },
    /// A later state differs from the newest one, which is in `newest`. Neither choice takes its users.
    OtherUsers {
        place: String,
        newest: String,
        differences: Vec<UserDifference>,
    },
    /// An old store has other users than the source, and the other members of the new cluster could not get them.
    LocalUsers {
        place: String,
        differences: Vec<UserDifference>,
    },
    /// An old store has authentication on, and the source has it off.
    LocalAuthentication {
        place: String,
    },
    /// A backup has later objects that were not read.
    UnreadRevocations,
    /// Damage may have destroyed acknowledged entries of the WAL.
    DamagedRevocations {
        is_auth_enabled: bool,
    },
    /// Leases, users, roles or limits have changed around the point, and the backup does not know on which side.
    SavedLate,
    /// Keys of an export name leases that it lacks.
    EndedLeases {
        keys: u64,
    },
    /// The exported store had these kinds of records, which no export has.
    Omitted {
        records: Vec<String>,
    },
    /// No store is intact, so only the newest value of each key is left.
    History,
    /// The restored store may exceed the quota that the original fitted.
    Quota {
        used_bytes: u64,
        quota_bytes: u64,
        needed_bytes: u64,
    },
    /// The new cluster would have the CA of members that still run.
    RunningSource {
        peer_urls: Vec<String>,
    },
}

/// Why another snapshot may be the better source.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Rivalry {
    /// The schedule holds it, because its successors lack much of its content.
    Held,
    /// Its name is not that of a scheduled snapshot.
    NotCompared,
    HigherRevision(i64),
    SavedLater,
    OtherCluster,
}

/// One change between the restore point and the newest state.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "snake_case")]
pub enum UserDifference {
    UserAdded { user: String },
    UserDeleted { user: String },
    PasswordChanged { user: String },
    RoleGranted { user: String, role: String },
    RoleRevoked { user: String, role: String },
    RoleAdded { role: String },
    RoleDeleted { role: String },
    PermissionsChanged { role: String },
}

/// A value of `--accept-loss`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LossName {
    MissingVoters,
    LaterWrites,
    OldStore,
    OtherSnapshot,
    NewerUsers,
    OlderUsers,
    Revocations,
    SavedLate,
    Leases,
    Settings,
    History,
    Quota,
    RunningSource,
}

impl LossName {
    pub const ALL: [LossName; 13] = [
        LossName::MissingVoters,
        LossName::LaterWrites,
        LossName::OldStore,
        LossName::OtherSnapshot,
        LossName::OlderUsers,
        LossName::NewerUsers,
        LossName::Revocations,
        LossName::SavedLate,
        LossName::Leases,
        LossName::Settings,
        LossName::History,
        LossName::Quota,
        LossName::RunningSource,
    ];

    pub fn as_str(self) -> &'static str {
        match self {
            LossName::MissingVoters => "missing-voters",
            LossName::LaterWrites => "later-writes",
            LossName::OldStore => "old-store",
            LossName::OtherSnapshot => "other-snapshot",
            LossName::NewerUsers => "newer-users",
            LossName::OlderUsers => "older-users",
            LossName::Revocations => "revocations",
            LossName::SavedLate => "saved-late",
            LossName::Leases => "leases",
            LossName::Settings => "settings",
            LossName::History => "history",
            LossName::Quota => "quota",
            LossName::RunningSource => "running-source",
        }
    }
}

impl fmt::Display for LossName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for LossName {
    type Err = String;

    fn from_str(text: &str) -> Result<LossName, String> {
        LossName::ALL.into_iter().find(|name| name.as_str() == text).ok_or_else(|| {
            let names = LossName::ALL.map(LossName::as_str).join(", ");
            format!("there is no loss {text:?}: --accept-loss takes {names}")
        })
    }
}

impl Loss {
    pub fn name(&self) -> LossName {
        match self {
            Loss::MissingVoters { .. } => LossName::MissingVoters,
            Loss::Replaced
            | Loss::Outvoted { .. }
            | Loss::NotCompared { .. }
            | Loss::LaterTimeline { .. }
            | Loss::LaterBackup { .. } => LossName::LaterWrites,
            Loss::OldStore { .. } | Loss::UnreadStore { .. } => LossName::OldStore,
            Loss::OtherSnapshot { .. } => LossName::OtherSnapshot,
            Loss::NewerUsers { .. } | Loss::OtherUsers { .. } | Loss::LocalUsers { .. } => {
                LossName::NewerUsers
            }
            Loss::OlderUsers { .. } => LossName::OlderUsers,
            Loss::UnreadRevocations | Loss::DamagedRevocations { .. } | Loss::LocalAuthentication { .. } => {
                LossName::Revocations
            }
            Loss::SavedLate => LossName::SavedLate,
            Loss::EndedLeases { .. } => LossName::Leases,
            Loss::Omitted { .. } => LossName::Settings,
            Loss::History => LossName::History,
            Loss::Quota { .. } => LossName::Quota,
            Loss::RunningSource { .. } => LossName::RunningSource,
        }
    }

    /// Returns a paragraph with the name, the description, and the way to avoid the loss.
    pub fn with_remedy(&self) -> String {
        format!("Loss `{}`: {self}\n{}", self.name(), self.remedy())
    }

    fn remedy(&self) -> String {
        let text = match self {
            Loss::MissingVoters { .. } => {
                "To avoid that, name their directories too, or restore a continuous backup that ends later."
            }
            Loss::Outvoted { .. } => {
                "A recovery keeps only one history. For that member's, name only its directory, and accept `missing-voters`."
            }
            Loss::NotCompared { .. } => {
                "If no disk was reverted, it has no such writes, and you can accept this loss. With --bump-revision 0, \
                 `cairnctl recover` then also keeps the history.\n\
                 To keep that member's writes instead, name only its directory, and accept `missing-voters`."
            }
            Loss::Replaced => "To avoid that, recover that cluster, or restore its backup.",
            Loss::LaterTimeline { .. } => {
                "To restore that timeline instead, see `cairnctl backup list` and --line."
            }
            Loss::LaterBackup { target, line, .. } => {
                return format!(
                    "To keep them, restore it instead, with its --identity-file if it is encrypted: --from {target} --line {line}"
                );
            }
            Loss::OldStore { .. } | Loss::UnreadStore { .. } => {
                "To continue from that store instead, make the source a directory that has it under the name `member`. It is \
                 kept in either case."
            }
            Loss::OtherSnapshot { rivalry: Rivalry::OtherCluster, .. } => {
                "To choose, name the file of the snapshot, or the timeline with --line."
            }
            Loss::OtherSnapshot { .. } => "To restore that snapshot instead, name its file.",
            Loss::NewerUsers { .. } | Loss::OlderUsers { .. } => {
                "One of the two states must go. Keep the newest, unless these changes are the mistake."
            }
            Loss::OtherUsers { .. } => {
                "Restore from that state instead, or repeat the changes that you want after the restore."
            }
            Loss::LocalUsers { .. } | Loss::LocalAuthentication { .. } => {
                "To avoid that, restore a later source. Otherwise repeat this change before you let clients connect."
            }
            Loss::UnreadRevocations => {
                "To avoid that, restore the newest timeline or snapshot, with the identities of all its objects. A \
                 timeline of an unrelated cluster does not matter."
            }
            Loss::SavedLate => {
                "To avoid that, give --to a revision that `cairnctl backup list` does not report as saved late."
            }
            Loss::EndedLeases { .. } => {
                "To avoid that, remove those keys from the export, or add their leases."
            }
            Loss::Omitted { .. } => "To keep them, restore a backup or a snapshot instead.",
            Loss::DamagedRevocations { .. } | Loss::History => {
                "To avoid that, add the directory of an intact member, or restore a backup."
            }
            Loss::Quota { needed_bytes, .. } => {
                return format!(
                    "Give the new cluster a quota above {}. Raise the members' --quota-backend-bytes if they have that \
                     flag, or else run `cairnctl setting set quota-backend-bytes` after the restore.",
                    size(*needed_bytes)
                );
            }
            Loss::RunningSource { .. } => {
                "Stop those members. For a separate cluster beside them, add --copy, and first move ca.pem and ca.key \
                 away if this machine has the source's."
            }
        };
        text.to_owned()
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Loss::MissingVoters { voters, revision } => {
                match revision {
                    Some(revision) => write!(f, "acknowledged writes after revision {revision} may be lost")?,
                    None => write!(f, "the last acknowledged writes may be lost")?,
                }
                write!(f, ", and so may changes of leases, users and roles.")?;
                if voters.is_empty() {
                    return Ok(());
                }
                write!(f, "\nThese voters are missing, and they were a quorum: {}.", voters.join(", "))
            }
            Loss::Replaced => {
                write!(
                    f,
                    "another cluster has replaced this one, and its writes and revocations are left out."
                )
            }
            Loss::Outvoted { member } => {
                write!(
                    f,
                    "reverted disks have split the history, and the writes that only {member} has are left out."
                )
            }
            Loss::NotCompared { member } => write!(
                f,
                "{member} is too far behind to be compared with the newest member.\n\
                 If the other disks were reverted to an earlier state, the writes that only {member} has are left out."
            ),
            Loss::LaterTimeline { revision } => {
                write!(f, "another timeline of the backup ends later, at the higher revision {revision}.")
            }
            Loss::LaterBackup { target, revision, .. } => {
                write!(f, "the backup in {target} has later writes, up to revision {revision}.")
            }
            Loss::OldStore { dir, revision, is_certain } => {
                let has = if *is_certain { "has" } else { "may have" };
                write!(f, "{dir} {has} later writes, up to revision {revision}.")
            }
            Loss::UnreadStore { dir, reason } => {
                write!(f, "{dir} may have later writes and revocations, but it is unreadable: {reason}")
            }
            Loss::OtherSnapshot { file, rivalry } => match rivalry {
                Rivalry::Held => write!(f, "the newest snapshot lacks much of what {file} has."),
                Rivalry::NotCompared => write!(f, "{file} was not compared, and may be newer."),
                Rivalry::HigherRevision(revision) => {
                    write!(
                        f,
                        "the snapshot {file} has revision {revision}, which the timeline does not reach."
                    )
                }
                Rivalry::SavedLater => {
                    write!(f, "the snapshot {file} was saved after the end of the timeline.")
                }
                Rivalry::OtherCluster => write!(f, "the snapshot {file} is of another cluster."),
            },
            Loss::NewerUsers { place, differences } | Loss::LocalUsers { place, differences } => {
                write!(f, "these later changes of users, roles and passwords in {place} are undone:")?;
                write_differences(f, differences)
            }
            Loss::LocalAuthentication { place } => {
                write!(
                    f,
                    "{place} has authentication on, but the new cluster would give everyone full access."
                )
            }
            Loss::OlderUsers { place, differences } => {
                write!(f, "these later changes of users, roles and passwords in {place} are kept:")?;
                write_differences(f, differences)
            }
            Loss::OtherUsers { place, newest, differences } => {
                write!(f, "the users in {place} are left out. Those in {newest} lack these changes:")?;
                write_differences(f, differences)
            }
            Loss::UnreadRevocations => write!(
                f,
                "the backup has later changes that cannot be read, or are in another timeline or a snapshot.\n\
                 A user, certificate, CA, role or password that they revoked may work again.\n\
                 If they turned authentication on, it is off again."
            ),
            Loss::DamagedRevocations { is_auth_enabled: true } => write!(
                f,
                "a damaged entry may have revoked access, so only root keeps its roles.\n\
                 A recent change of root's password or certificates may be undone."
            ),
            Loss::DamagedRevocations { is_auth_enabled: false } => {
                write!(f, "authentication is off here, and a damaged entry may have turned it on.")
            }
            Loss::SavedLate => write!(
                f,
                "leases, users, roles or limits may have changed around this point, and the backup\n\
                 does not know on which side. It has them as they were before."
            ),
            Loss::EndedLeases { keys } => {
                write!(
                    f,
                    "the export lacks the lease of {}, which would never expire.",
                    counted(*keys, "key")
                )
            }
            Loss::Omitted { records } => {
                write!(f, "the export lacks these of its store: {}.", records.join(", "))
            }
            Loss::History => write!(f, "no store is intact, so only the newest value of each key is kept."),
            Loss::Quota { used_bytes, quota_bytes, .. } => write!(
                f,
                "the new cluster may refuse writes. The store used {} of its quota of {},\n\
                 and a restore compresses it again, which can make it a fifth larger.",
                size(*used_bytes),
                size(*quota_bytes)
            ),
            Loss::RunningSource { peer_urls } => write!(
                f,
                "the clients of the source could write to both clusters, because its members may still run, at\n  {}",
                peer_urls.join("\n  ")
            ),
        }
    }
}

fn write_differences(f: &mut fmt::Formatter<'_>, differences: &[UserDifference]) -> fmt::Result {
    for difference in differences.iter().take(DIFFERENCES_SHOWN_MAX) {
        write!(f, "\n  {difference}")?;
    }
    match differences.len().saturating_sub(DIFFERENCES_SHOWN_MAX) {
        0 => Ok(()),
        more => write!(f, "\n  and {more} more"),
    }
}

impl fmt::Display for UserDifference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            UserDifference::UserAdded { user } => write!(f, "user {user} was added"),
            UserDifference::UserDeleted { user } => write!(f, "user {user} was deleted"),
            UserDifference::PasswordChanged { user } => write!(f, "user {user} got another password"),
            UserDifference::RoleGranted { user, role } => {
                write!(f, "user {user} was granted the role {role}")
            }
            UserDifference::RoleRevoked { user, role } => write!(f, "user {user} lost the role {role}"),
            UserDifference::RoleAdded { role } => write!(f, "role {role} was added"),
            UserDifference::RoleDeleted { role } => write!(f, "role {role} was deleted"),
            UserDifference::PermissionsChanged { role } => write!(f, "role {role} got other permissions"),
        }
    }
}

// SPDX-License-Identifier: Apache-2.0
//! The last step of every restore: `found` makes a member of a new cluster from a store.
//!
//! Owns      the ids of the new cluster, its first state, and the verification of the result.
//! Holds     1. members made from the same store with the same flags begin with the same state at the same index;
//!           2. no default gives two restores the same ids;
//!           3. a directory gets its name only after its files have been read again.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use cairn_backup::load;
use cairn_core::founders::{Founders, InitialCluster, name_of, parse_initial_cluster};
use cairn_core::replay::replay;
use cairn_core::stored::StoreSummary;
use cairn_core::urls::printed;
use cairn_core::{ClusterId, Command, EntryId, LogIndex, Term};
use cairn_engine::wal::{HardState, LogBase, LogPart};
use cairn_engine::{Db, InstallId, Options};
use cairn_mvcc::{InspectedStore, SCHEMA};
use serde::Serialize;
use sha2::{Digest as _, Sha256};

use super::backup::read_newest;
use crate::cli;
use crate::member_paths::MemberPaths;
use crate::outcome::{Failure, Outcome};
use crate::output::FactList;
use crate::target::{self, NewDataDir};
use cairn_cli::progress::{Progress, ProgressUnit};

/// The kind of a Raft log entry that holds a request.
pub(super) const REQUEST: u8 = 0;

/// The index stores the distance between two revisions of a key in 62 bits. This leaves room for later writes.
const BUMPED_REVISION_MAX: u64 = 4_500_000_000_000_000_000;

/// A token may end with a Unix time, which has this many digits.
const TOKEN_TIME_DIGITS: usize = 10;
/// All members of a new cluster are made within this time. An older token is that of an earlier restore.
const TOKEN_AGE_MAX: Duration = Duration::from_secs(24 * 3600);

// The defaults of etcd.
const NAME: &str = "default";
const PEER_URL: &str = "http://localhost:2380";

/// The new cluster, and the member that was made.
#[derive(Serialize)]
pub struct NewCluster {
    pub cluster_id: String,
    pub(super) name: String,
    member_id: String,
    revision: i64,
    pub(super) compact_revision: i64,
    pub members: Vec<NewMember>,
}

#[derive(Serialize)]
pub struct NewMember {
    name: String,
    pub member_id: String,
    peer_urls: Vec<String>,
}

impl NewCluster {
    /// Returns the peer URLs of the member that was made.
    pub(super) fn peer_urls(&self) -> &[String] {
        &self.members.iter().find(|member| member.name == self.name).expect("it is one of them").peer_urls
    }

    pub(super) fn facts(&self, facts: &mut FactList) {
        facts.add("new cluster", format!("{}, at revision {}", self.cluster_id, self.revision));
        for member in &self.members {
            let this = if member.name == self.name { "; this one" } else { "" };
            let urls = member.peer_urls.join(",");
            facts.add(format!("  {}", member.name), format!("{}, {urls}{this}", member.member_id));
        }
    }
}

/// The member to make, and the members of its new cluster.
pub(crate) struct ClusterPlan {
    name: String,
    founders: Founders,
    /// The time of the restore, if all members know the same. Several members have it from their token.
    time: Option<SystemTime>,
}

impl ClusterPlan {
    /// Reads the flags. Returns `None` if none of them is set.
    pub(super) fn from_flags(args: &cli::RestoreArgs) -> Outcome<Option<ClusterPlan>> {
        let cli::RestoreArgs {
            name,
            initial_cluster,
            initial_cluster_token,
            initial_advertise_peer_urls,
            ..
        } = args;
        let flags = [name, initial_cluster, initial_cluster_token, initial_advertise_peer_urls];
        if flags.iter().all(|flag| flag.is_none()) {
            Ok(None)
        } else {
            ClusterPlan::from_args(args).map(Some)
        }
    }

    pub(crate) fn from_args(args: &cli::RestoreArgs) -> Outcome<ClusterPlan> {
        check_bump(args, 0)?;
        let name = args.name.as_deref().unwrap_or(NAME);
        let own = args.initial_advertise_peer_urls.as_deref();
        let named = match &args.initial_cluster {
            Some(text) => parse_initial_cluster(text).map_err(|error| Failure::Usage(error.to_string()))?,
            None => {
                let urls = own.unwrap_or(PEER_URL).split(',');
                let alone: Vec<String> = urls.map(|url| format!("{name}={}", url.trim())).collect();
                parse_initial_cluster(&alone.join(",")).map_err(|error| Failure::Usage(error.to_string()))?
            }
        };
        check_own(&named, name, own)?;
        let new_token = format!("cairn-{:016x}", target::random()?);
        let token = args.initial_cluster_token.as_deref().unwrap_or(&new_token);
        let founders = Founders::new(&named, token).map_err(|e| Failure::Usage(e.to_string()))?;
        let is_alone = named.len() == 1;
        // The members are made one by one, so only the operator can give them one new token.
        if args.initial_cluster_token.is_none() && !is_alone {
            return Err(needs_new_token(
                "a member from an earlier restore could join this cluster with other data",
            ));
        }
        let time = if is_alone { Some(SystemTime::now()) } else { time_of(token) };
        let mut plan = ClusterPlan { name: name.to_owned(), founders, time };
        if let Some(by) = args.bump_revision {
            plan.bind_to_state(&format!("bump={by}"));
        }
        Ok(plan)
    }

    /// Refuses a token whose time shows that it was made for another restore.
    pub(super) fn check_token(&self) -> Outcome<()> {
        let Some(time) = self.time else { return Ok(()) };
        let distance = time.elapsed().unwrap_or_else(|ahead| ahead.duration());
        if distance > TOKEN_AGE_MAX {
            return Err(needs_new_token(
                "the time in the token is more than a day off, so a restore may have had it",
            ));
        }
        Ok(())
    }

    /// Returns the time that the default bump follows.
    pub(super) fn time(&self) -> Outcome<SystemTime> {
        self.time.ok_or_else(|| {
            needs_new_token("without --bump-revision, an earlier restore could have had the same revisions")
        })
    }

    /// Makes the cluster's id depend on the state from which this member is made. Members that were made from
    /// different states then refuse each other. The ids of the members stay those of the flags.
    pub(super) fn bind_to_state(&mut self, state: &str) {
        let hash = Sha256::digest(format!("{}-{state}", self.founders.cluster_id));
        let id = u64::from_be_bytes(*hash.first_chunk().expect("a hash has 32 bytes"));
        self.founders.cluster_id = ClusterId(id.max(1));
    }

    fn member_id(&self) -> u64 {
        self.founders.get(&self.name).expect("the name was checked to be one of them").id
    }
}

fn time_of(token: &str) -> Option<SystemTime> {
    let digits = token.rsplit('-').next().filter(|digits| digits.len() == TOKEN_TIME_DIGITS)?;
    Some(UNIX_EPOCH + Duration::from_secs(digits.parse().ok()?))
}

fn needs_new_token(danger: &str) -> Failure {
    let now_s = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    Failure::Usage(format!(
        "{danger}: give all members one token that ends with the current Unix time, such as \
         --initial-cluster-token=cairn-{now_s}"
    ))
}

/// `revision` is that of the source, or 0 before that is read.
pub(super) fn check_bump(args: &cli::RestoreArgs, revision: u64) -> Outcome<()> {
    let bump_max = BUMPED_REVISION_MAX.saturating_sub(revision);
    if args.bump_revision.is_some_and(|by| by.get() > bump_max) {
        return Err(Failure::Usage(format!(
            "--bump-revision leaves too few revisions for later writes: give at most {bump_max}; a billion is usual"
        )));
    }
    Ok(())
}

/// Checks that the member is in the list with these URLs (BO-3). URLs are compared as texts, without asking a name
/// server.
fn check_own(named: &InitialCluster, name: &str, own: Option<&str>) -> Outcome<()> {
    let Some(listed) = named.get(name) else {
        let names: Vec<&str> = named.keys().map(String::as_str).collect();
        return Err(Failure::Usage(format!(
            "couldn't find local name {name:?} in the initial cluster configuration: say with --name which of {} is to \
             be made",
            names.join(", ")
        )));
    };
    let Some(own) = own else { return Ok(()) };
    let mut announced: Vec<String> = own.split(',').map(|url| printed(url.trim())).collect();
    let mut listed = listed.clone();
    announced.sort_unstable();
    listed.sort_unstable();
    if announced == listed {
        return Ok(());
    }
    Err(Failure::Usage(format!(
        "--initial-cluster has {} for {name} and --initial-advertise-peer-urls has {own}: both must be the same",
        listed.join(",")
    )))
}

/// Turns a store that was just loaded, and has applied the entry `index`, into a member of a new cluster.
pub(super) fn found_on_loaded(
    target: NewDataDir,
    db: Db,
    install: InstallId,
    index: u64,
    args: &cli::RestoreArgs,
    plan: &ClusterPlan,
) -> Outcome<NewCluster> {
    load::settle(&db)?;
    db.confirm()?;
    drop(db);
    // The members begin with at least one entry applied, so that a store and its log agree on where they begin.
    let base = LogBase { index, term: 1, install };
    let hard_state = HardState { term: 1, vote: 0, commit: base.index + 1 };
    let mut part = LogPart { member_id: 0, base, hard_state, entries: Vec::new() };
    let first = args.bump_revision.map(|by| Command::Skip { by: by.get() }.encode(0));
    part.append(REQUEST, first.unwrap_or_default());
    assert_eq!(part.last_index(), part.hard_state.commit, "the one entry of the new log is committed");
    found(target, part, plan, install, |_, _| Ok(()))
}

/// Turns the store in `target`, with `part` applied, into a member of a new cluster, verifies it, and gives the directory
/// its name. `amend` may change the store before that.
pub(super) fn found(
    target: NewDataDir,
    part: LogPart,
    plan: &ClusterPlan,
    install: InstallId,
    amend: impl FnOnce(&Path, &mut NewCluster) -> Outcome<()>,
) -> Outcome<NewCluster> {
    let mut cluster = refound(&target, part, plan, install)?;
    amend(target.store(), &mut cluster)?;
    verify(&MemberPaths::in_dirs(target.store(), Some(target.log())), &cluster)?;
    target.finish()?;
    Ok(cluster)
}

/// Reads the files again as a member would, and compares them with the report.
fn verify(paths: &MemberPaths, reported: &NewCluster) -> Outcome<()> {
    let (store, part) = read_newest(paths)?;
    let StoreSummary { cluster_id, member_id, revision, .. } = StoreSummary::of_store(&store, part)?;
    let stored = (&ClusterId(cluster_id).to_string(), &format!("{member_id:x}"), revision);
    let expected = (&reported.cluster_id, &reported.member_id, reported.revision);
    if stored != expected {
        return Err(Failure::Damage(format!(
            "the new files have the cluster, member and revision {stored:?}, and not {expected:?}: check the disk"
        )));
    }
    Ok(())
}

/// The first step of `found`. A salvage takes the others itself.
pub(super) fn refound(
    target: &NewDataDir,
    part: LogPart,
    plan: &ClusterPlan,
    install: InstallId,
) -> Outcome<NewCluster> {
    let member_id = plan.member_id();
    let (revision, compact_revision) = apply_log(target, LogPart { member_id, ..part }, Some(plan), install)?;
    let members = plan.founders.members.iter().map(|member| NewMember {
        name: name_of(member).to_owned(),
        member_id: format!("{:x}", member.id),
        peer_urls: member.raft_attributes.as_ref().map(|known| known.peer_urls.clone()).unwrap_or_default(),
    });
    Ok(NewCluster {
        cluster_id: plan.founders.cluster_id.to_string(),
        name: plan.name.clone(),
        member_id: format!("{member_id:x}"),
        revision,
        compact_revision,
        members: members.collect(),
    })
}

/// Applies the whole WAL to the store in `target`, and makes a WAL that begins there. Returns the store's revision and
/// its compact revision.
pub(super) fn apply_log(
    target: &NewDataDir,
    part: LogPart,
    plan: Option<&ClusterPlan>,
    install: InstallId,
) -> Outcome<(i64, i64)> {
    let (db, _) = Db::open(target.store(), SCHEMA, Options::default())?;
    db.set_compression(db.stats().dictionaries > 0);
    let mut progress =
        Progress::new("applying the log", ProgressUnit::Things("entries"), part.entries.len() as u64);
    let mut state = replay(&db, part.entries, |entries| {
        progress.tick(entries);
        load::fold(&db)
    })?;
    drop(progress);
    if let Some(plan) = plan {
        state.refound(&plan.founders)?;
    }
    let EntryId { index: LogIndex(index), term: Term(term) } = state.last_applied();
    drop(state);
    load::settle(&db)?;
    db.confirm()?;
    let stored = InspectedStore::new(db.view())?;
    let revision = stored.revision();
    let compact_revision = stored.compact_revision();
    drop(stored);
    drop(db);
    let member_id = part.member_id;
    let base = LogBase { index, term, install };
    let hard_state = HardState { term, vote: 0, commit: index };
    let nothing = LogPart { member_id, base, hard_state, entries: Vec::new() };
    nothing.make_log(&target.log(), target::wal_options(member_id)?, install)?;
    Ok((revision, compact_revision))
}

// SPDX-License-Identifier: Apache-2.0
//! How a member without a store starts: it bootstraps a cluster with others, or joins a running one.
//!
//! Holds     1. if the others know that this member ran before, it does not begin with an empty disk (R27), because
//!              it no longer knows its votes and acknowledged entries;
//!           2. a member that joins gets its id and its cluster's id from the running members (BO-5);
//!           3. nothing new begins if the member was meant to continue with its data (FN-1);
//!           4. a member that has its store asks nobody, because its WAL has its identity (BO-1).

pub(super) mod listed;
pub(crate) mod srv;
mod token;

use crate::{
    config::{
        ConfigError, DaemonOptions,
        discovery::{DiscoveryMethod, DiscoveryService, SrvDomain},
        has_same_urls, parse_members,
    },
    enrollment::{
        member_list::{ListError, MemberList},
        members_file::MembersFile,
    },
    takeover::{data_dirs, runs_etcd},
};
use ::http::{Method, StatusCode};
use backon::{ConstantBuilder, Retryable as _};
use bytes::Bytes;
use cairn_core::Version;
use cairn_host::run_blocking;
use cairn_member::{
    ClusterId, MemberId, StartMode,
    peer::{
        client::{members::fetch_members, versions},
        transport::{dialer::PeerDialer, http},
    },
};
use cairn_proto::etcdserverpb::Member;
use futures_util::future::join_all;
use std::{
    collections::BTreeMap,
    path::PathBuf,
    time::{Duration, Instant},
};
use tracing::{debug, warn};

/// The pause before the others are asked again, if they do not know the new member or its listed peers yet.
const APPLY_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How a member finds the others.
pub(super) enum Bootstrap {
    /// `--initial-cluster` lists them.
    Static,
    /// `cairn init` or `cairn join` has written that list, and the certificates of `--pki-dir`.
    Enrolled,
    /// SRV records in DNS list them.
    Srv(SrvDomain),
    /// They register under a token in another cluster.
    Token(Box<DiscoveryService>),
    /// `--members-file` lists them, and keeps doing so while the cluster runs.
    MembersFile(MemberList),
}

/// How a member begins.
pub(super) struct BootstrapPlan {
    pub start: StartMode,
    /// True if it bootstraps a cluster and has no store yet.
    pub fresh: bool,
    /// The URLs of the others by id, until the member knows them from its own state.
    pub peers: BTreeMap<u64, Vec<String>>,
}

/// Why a member cannot begin, and what to do.
#[derive(Debug, thiserror::Error)]
pub(super) enum BootstrapError {
    #[error(
        "--force-new-cluster needs the data of a member, and there is none in {0}: name the data directory of one, or \
         begin without the flag"
    )]
    NothingToForce(PathBuf),
    #[error(
        "{0} shows that a member has run here, but its store is missing: check that all volumes are \
         mounted. To start an empty cluster instead, move that path away"
    )]
    StoreMissing(PathBuf),
    #[error(
        "{url} is a member of a cluster that runs, to which this member was added as {id}: start it with \
         --initial-cluster-state=existing"
    )]
    AddedToCluster { url: String, id: MemberId },
    #[error(
        "member {id} has already been bootstrapped: {data_dir} has no store and {url} knows this member; bring its \
         data back, or remove the member and add it again"
    )]
    AlreadyBootstrapped { id: MemberId, data_dir: PathBuf, url: String },
    #[error("membership: too many learner members in cluster: it has {count}, and --max-learners is {max}")]
    TooManyLearners { count: u64, max: u32 },
    #[error(
        "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs: \
         --initial-cluster must name members that run ({0})"
    )]
    NoResponse(String),
    /// The members that responded know another list of members.
    #[error(
        "error validating peerURLs: {0}: --initial-cluster must name all members of the cluster, and this one as it \
         was added"
    )]
    OtherMembers(String),
    #[error("incompatible with current running cluster: {url} says that its version is {version}")]
    OtherVersion { url: String, version: Version },
    #[error("incompatible with current running cluster: no member reported its version")]
    NoVersion,
    #[error(
        "{0} runs etcd, and Cairn cannot join etcd: let this member join with etcd, and then swap all members in place"
    )]
    JoinsEtcd(String),
    #[error(
        "--members-file takes the place of --initial-cluster, of discovery, and of `cairn join` with its --pki-dir: \
         give only one of them"
    )]
    TwoLists,
    #[error(transparent)]
    MembersFile(#[from] ListError),
    #[error(transparent)]
    Srv(#[from] srv::SrvError),
    #[error(transparent)]
    Token(#[from] token::ServiceError),
    #[error(transparent)]
    Discovered(#[from] ConfigError),
}

impl BootstrapError {
    pub(crate) fn already_bootstrapped(options: &DaemonOptions, id: MemberId, url: &str) -> BootstrapError {
        BootstrapError::AlreadyBootstrapped { id, data_dir: options.data_dir.clone(), url: url.to_owned() }
    }
}

impl Bootstrap {
    pub(super) fn of(options: &DaemonOptions) -> Result<Bootstrap, BootstrapError> {
        let by_flags = match options.discovery.clone() {
            Some(DiscoveryMethod::Srv(domain)) => Bootstrap::Srv(domain),
            Some(DiscoveryMethod::Service(service)) => Bootstrap::Token(service),
            None if options.flags.pki_dir.is_some() => Bootstrap::Enrolled,
            None => Bootstrap::Static,
        };
        let Some(list) = MemberList::of(options)? else { return Ok(by_flags) };
        match by_flags {
            Bootstrap::Static if options.initial_cluster_given.is_empty() => Ok(Bootstrap::MembersFile(list)),
            _ => Err(BootstrapError::TwoLists),
        }
    }

    /// Returns the options with the members that discovery has found, and the members file if there is one.
    pub(super) async fn find_members(
        self,
        mut options: DaemonOptions,
        dialer: &PeerDialer,
    ) -> Result<(DaemonOptions, Option<MembersFile>), BootstrapError> {
        let members = match self {
            Bootstrap::Static | Bootstrap::Enrolled => return Ok((options, None)),
            Bootstrap::MembersFile(list) => {
                let file = listed::open(list, &options, dialer);
                return Ok((options, Some(file)));
            }
            Bootstrap::Srv(_) | Bootstrap::Token(_) if options.has_member() => {
                let message =
                    "discovery token is ignored since cluster already initialized; valid logs are found";
                warn!("data-dir" = %options.data_dir.display(), "{message}");
                return Ok((options, None));
            }
            Bootstrap::Srv(domain) => srv::find_members(&options, &domain).await?,
            Bootstrap::Token(service) => {
                let members = token::register(&options, &service).await?;
                // The token also keeps clusters apart (DI-3).
                options.cluster_token = service.token;
                members
            }
        };
        // They are checked as if the operator had listed them. The comparison with this member's URLs may wait for DNS.
        run_blocking(move || {
            let initial_cluster = parse_members(&options, &members)?;
            Ok((DaemonOptions { initial_cluster, ..options }, None))
        })
        .await
    }
}

/// Decides how this member begins, before it serves its peers. Returns `None` for a listed member without data, which
/// must answer the others while it asks them: [`listed::plan`] decides for it.
pub(super) async fn plan(
    options: &DaemonOptions,
    members_file: Option<&MembersFile>,
    dialer: &PeerDialer,
) -> Result<Option<BootstrapPlan>, BootstrapError> {
    if members_file.is_some_and(MembersFile::is_empty) && !options.force_new_cluster {
        return Ok(None);
    }
    plan_by_flags(options, dialer).await.map(Some)
}

async fn plan_by_flags(
    options: &DaemonOptions,
    dialer: &PeerDialer,
) -> Result<BootstrapPlan, BootstrapError> {
    if options.has_member() {
        let mut plan = BootstrapPlan { fresh: false, ..founding_plan(options) };
        if !options.found_cluster {
            // Members that were added later have ids that are not made from their URLs. They call this member
            // themselves.
            plan.peers.clear();
        }
        return Ok(plan);
    }
    if options.force_new_cluster {
        return Err(BootstrapError::NothingToForce(options.data_dir.clone()));
    }
    if !options.found_cluster {
        return join(options, dialer).await;
    }
    let own = MemberId::at_bootstrap(founder_urls(options), &options.cluster_token);
    for url in other_peer_urls(options).flatten() {
        // A member that does not answer has probably not begun either. If the two cannot talk at all, a later error
        // says why.
        let Some((members, _)) = members_at(dialer, url, options.member.peer_timeouts().request()).await
        else {
            continue;
        };
        if members.iter().any(|member| member.id == own.0 && !member.client_urls.is_empty()) {
            return Err(BootstrapError::already_bootstrapped(options, own, url));
        }
        if let Some(added) = members.iter().find(|member| is_added(options, own, member)) {
            return Err(BootstrapError::AddedToCluster { url: url.clone(), id: MemberId(added.id) });
        }
    }
    if let Some(trace) = data_dirs(options).find_trace() {
        return Err(BootstrapError::StoreMissing(trace));
    }
    Ok(founding_plan(options))
}

/// Returns the members that the member at `url` knows and their cluster's id, or `None` if it does not respond.
pub(super) async fn members_at(
    dialer: &PeerDialer,
    url: &str,
    timeout: Duration,
) -> Option<(Vec<Member>, u64)> {
    let fetched = fetch_members(dialer, url, timeout).await;
    fetched.inspect_err(|error| debug!(url, %error, "a listed member does not respond")).ok()
}

/// Returns true if an operator has added this member to the running cluster: the record has its peer URLs, but not the
/// id that it would have as an initial member.
fn is_added(options: &DaemonOptions, own: MemberId, member: &Member) -> bool {
    let urls = founder_urls(options);
    member.id != own.0
        && member.name.is_empty()
        && member.peer_urls.len() == urls.len()
        && member.peer_urls.iter().all(|url| urls.contains(url))
}

/// Returns the URLs from which an initial member's id is derived.
pub(crate) fn founder_urls(options: &DaemonOptions) -> &[String] {
    options.initial_cluster.get(&options.name).map_or(&options.advertise_peer[..], |urls| urls)
}

/// Returns the peer URLs of each other member in `--initial-cluster`.
pub(super) fn other_peer_urls(options: &DaemonOptions) -> impl Iterator<Item = &Vec<String>> {
    options.initial_cluster.iter().filter(|(name, _)| **name != options.name).map(|(_, urls)| urls)
}

/// Returns the name of each listed member, by each of its URLs.
pub(crate) fn names_by_url(options: &DaemonOptions) -> BTreeMap<String, String> {
    let each = |(name, urls): (&String, &Vec<String>)| {
        urls.iter().map(|url| (url.clone(), name.clone())).collect::<Vec<_>>()
    };
    options.initial_cluster.iter().flat_map(each).collect()
}

fn founding_plan(options: &DaemonOptions) -> BootstrapPlan {
    let id_of = |urls: &Vec<String>| MemberId::at_bootstrap(urls, &options.cluster_token).0;
    BootstrapPlan {
        start: StartMode::New { others: other_peer_urls(options).cloned().collect() },
        fresh: true,
        peers: other_peer_urls(options).map(|urls| (id_of(urls), urls.clone())).collect(),
    }
}

/// Decides how this member joins a running cluster (BO-5, BO-6).
pub(super) async fn join(
    options: &DaemonOptions,
    dialer: &PeerDialer,
) -> Result<BootstrapPlan, BootstrapError> {
    let mut urls: Vec<&String> = other_peer_urls(options).flatten().collect();
    urls.sort_unstable();
    let begun = Instant::now();
    let timeout = options.member.peer_timeouts().silence();
    let find = || find_cluster(options, dialer, &urls);
    let (members, cluster, own) = find
        .retry(ConstantBuilder::new().with_delay(APPLY_POLL_INTERVAL).without_max_times())
        .sleep(tokio::time::sleep)
        // The member that responded may not have applied the addition yet.
        .when(|error| matches!(error, BootstrapError::OtherMembers(_)) && begun.elapsed() < timeout)
        .await?;
    let learners = members.iter().filter(|member| member.is_learner).count() as u64;
    if learners > u64::from(options.learners_max) {
        return Err(BootstrapError::TooManyLearners { count: learners, max: options.learners_max });
    }
    check_versions(dialer, own, &members, timeout).await?;
    Ok(BootstrapPlan {
        start: StartMode::Join { member_id: MemberId(own), cluster_id: ClusterId(cluster) },
        fresh: false,
        peers: members.iter().filter(|m| m.id != own).map(|m| (m.id, m.peer_urls.clone())).collect(),
    })
}

/// Asks the listed members in turn. Returns the first answer that matches the list: the records of the members, the
/// cluster's id, and this member's id.
async fn find_cluster(
    options: &DaemonOptions,
    dialer: &PeerDialer,
    urls: &[&String],
) -> Result<(Vec<Member>, u64, u64), BootstrapError> {
    let mut other = None;
    let mut failed = Vec::new();
    // Without a response the start fails.
    let timeout = 2 * options.member.peer_timeouts().silence();
    for url in urls {
        let (members, cluster) = match fetch_members(dialer, url, timeout).await {
            Ok(response) => response,
            Err(reason) => {
                failed.push(format!("{url}: {reason}"));
                continue;
            }
        };
        match find_own_record(options, &members).await {
            Ok(_) if runs_etcd(dialer, url, timeout).await == Some(true) => {
                other = Some(BootstrapError::JoinsEtcd((*url).clone()))
            }
            // A new member publishes its name while its first snapshot is still on the way. If it stops then, it
            // joins again with its own files, which have its votes.
            Ok(own) if own.name.is_empty() || options.has_member() => {
                let own = own.id;
                return Ok((members, cluster, own));
            }
            Ok(own) => return Err(BootstrapError::already_bootstrapped(options, MemberId(own.id), url)),
            Err(error) => other = other.or(Some(error)),
        }
    }
    Err(other.unwrap_or_else(|| BootstrapError::NoResponse(failed.join("; "))))
}

/// Finds this member among the members of the cluster. Each of those must be in `--initial-cluster`.
async fn find_own_record<'a>(
    options: &DaemonOptions,
    members: &'a [Member],
) -> Result<&'a Member, BootstrapError> {
    let named = &options.initial_cluster;
    let wrong = |reason: String| Err(BootstrapError::OtherMembers(reason));
    if members.len() != named.len() {
        return wrong(format!("member count is unequal ({} and {})", named.len(), members.len()));
    }
    let mut own = None;
    for member in members {
        match find_name(named, &member.peer_urls).await {
            Some(name) if *name == options.name => own = Some(member),
            Some(_) => {}
            None => {
                let id = MemberId(member.id);
                let urls = member.peer_urls.join(",");
                return wrong(format!("PeerURLs: no match found for existing member ({id}, {urls})"));
            }
        }
    }
    own.map_or_else(|| wrong(format!("no member has the peer URLs of {}", options.name)), Ok)
}

/// Returns the name that has exactly these URLs. It resolves host names only if no text is the same.
async fn find_name<'a>(named: &'a BTreeMap<String, Vec<String>>, urls: &[String]) -> Option<&'a String> {
    let candidates = Vec::from_iter(named.iter().filter(|(_, listed)| listed.len() == urls.len()));
    if let Some((name, _)) = candidates.iter().find(|(_, listed)| listed.iter().all(|url| urls.contains(url)))
    {
        return Some(name);
    }
    for (name, listed) in candidates {
        if has_same_urls(urls, listed).await {
            return Some(name);
        }
    }
    None
}

/// Checks the versions of the other members (BO-6). Skips those that do not answer, but at least one must. All
/// requests run at once, because each takes several round trips.
async fn check_versions(
    dialer: &PeerDialer,
    own: u64,
    members: &[Member],
    timeout: Duration,
) -> Result<(), BootstrapError> {
    let others = Vec::from_iter(members.iter().filter(|member| member.id != own));
    let reports = join_all(others.iter().map(|member| cluster_version(dialer, member, timeout)));
    let (reports, is_downgraded) = tokio::join!(reports, is_downgraded(dialer, &others, timeout));
    // During a downgrade to our version, the others are one version above it. In every other case they must not be.
    let above = Version::new(Version::OWN.major, Version::OWN.minor + 1);
    let versions = if is_downgraded { above..=above } else { Version::LEAST..=Version::OWN };
    let reports = Vec::from_iter(reports.into_iter().flatten());
    if reports.is_empty() {
        return Err(BootstrapError::NoVersion);
    }
    match reports.into_iter().find(|(_, version)| !versions.contains(version)) {
        Some((url, version)) => Err(BootstrapError::OtherVersion { url, version }),
        None => Ok(()),
    }
}

/// Returns the first URL of a member that reports the cluster's version, and that version.
async fn cluster_version(
    dialer: &PeerDialer,
    member: &Member,
    timeout: Duration,
) -> Option<(String, Version)> {
    for url in &member.peer_urls {
        let reported = versions::fetch_versions(dialer, url, timeout).await;
        if let Some(version) = reported.and_then(|reported| reported.cluster) {
            return Some((url.clone(), version));
        }
    }
    None
}

/// Returns true if a member reports that the cluster is being downgraded.
async fn is_downgraded(dialer: &PeerDialer, others: &[&Member], timeout: Duration) -> bool {
    for url in others.iter().flat_map(|member| &member.peer_urls) {
        let request =
            http::request_peer(dialer, url, Method::GET, "/downgrade/enabled", &[], Bytes::new(), timeout);
        if let Ok(response) = request.await
            && response.status == StatusCode::OK
        {
            return &response.body[..] == b"true";
        }
    }
    false
}

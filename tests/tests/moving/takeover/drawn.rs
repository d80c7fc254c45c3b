// SPDX-License-Identifier: Apache-2.0
//! Takeovers of etcd clusters that are drawn from a seed.
//!
//! Owns      the draw: release, size, layout, mTLS, authentication, data, quota, random requests, and a sick member.
//! Holds     1. either Cairn serves with etcd's hash, or it refuses, etcd serves again, and the rehearsal had said no-go;
//!           2. only a cluster that has diverged stays refused, and one whose history etcd has damaged until the remedy.
//! Never     writes during a swap, only between two: `drills/takeover.rs` does that.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use cairn_proto::etcdserverpb::request_op::Request::{RequestDeleteRange, RequestPut};
use cairn_proto::etcdserverpb::{DeleteRangeRequest, LeaseLeasesRequest, LeaseRevokeRequest};
use cairn_tests::answers::RequestGenerator;
use cairn_tests::request::{put, txn};
use cairn_tests::server::{Program, Server};
use cairn_tests::{scale, tools};
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{Rng as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use super::cluster::{
    LAYOUTS, Layout, diverge, found, found_on, start_all, swap, swap_unless, takeover_command,
};
use crate::moving::support::{Content, etcdctl, etcds, fill, must, protect, until};

const LANES: usize = 3;
/// A member that lacks only the last revisions cannot be told from one that lags. If it is the swapped one, its index
/// shows the gap.
const REFUSALS: [&str; 3] =
    ["have diverged", "lags or has skipped an entry", "does not continue this member's log"];
/// How much of the quota etcd's database takes, in percent. `None` leaves the default quota.
const FILL_LEVELS: [Option<u64>; 3] = [None, Some(50), Some(85)];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Sickness {
    None,
    Dead,
    Diverged,
}

/// The number of voters, and what is wrong with one. Consecutive seeds take them in turn.
const SHAPES: [(usize, Sickness); 9] = [
    (4, Sickness::None),
    (3, Sickness::Diverged),
    (3, Sickness::Dead),
    (1, Sickness::None),
    (2, Sickness::None),
    (3, Sickness::None),
    (5, Sickness::None),
    (5, Sickness::Dead),
    (4, Sickness::Diverged),
];

#[test]
fn a_drawn_cluster_is_taken_over_whole_or_refused_as_its_rehearsal_said() {
    let Some(etcd) = tools::etcd() else { return };
    let mut programs = etcds(&etcd);
    if scale::is_full() {
        let Some(patches) = tools::fixture("etcd-patches") else { return };
        programs.extend(programs_in(&patches, &programs[0]));
    }
    let count =
        std::env::var("CAIRN_DRILLS").map_or(scale::count(3, 300), |text| text.parse().expect("a number"));
    let first = if std::env::var_os("CAIRN_DRILLS").is_some() { scale::seed() } else { 0 };
    let certs = tempfile::tempdir().expect("a directory");
    for words in ["init", "issue peer peer --hosts=127.0.0.1"] {
        must(&tools::cairn(), &format!("cert {words} --dir={}", certs.path().display()));
    }
    let play = async |number| play(first + number as u64, &programs, certs.path()).await;
    let results = scale::in_lanes(LANES, count, play);
    let taken_over = results.iter().filter(|is_taken_over| **is_taken_over).count();
    println!("{taken_over} clusters were taken over, and {} refused", count - taken_over);
}

#[tokio::test]
#[ignore = "only `cargo xtask full` runs it"]
async fn an_etcd_that_has_lost_a_change_is_refused_until_it_has_compacted_that_history() {
    let Some((etcd, path)) = tools::etcd().zip(tools::etcd_3_7()) else { return };
    let server = &mut found(&Program { path, ..Program::etcd(&etcd) }, 1, Layout::Plain).await[0];
    etcdctl(server, "put k first");
    // etcd accepts this overlap, because the range has no end. Its compaction then keeps only the tombstone.
    let delete = DeleteRangeRequest { key: "a".into(), range_end: "\0".into(), ..Default::default() };
    let request = txn([RequestDeleteRange(delete), RequestPut(put("k", "lost"))]);
    server.client().await.kv.txn(request).await.expect("a write");
    etcdctl(server, "compaction --physical 3");
    etcdctl(server, "del k");

    let (code, report) = rehearse(server, false, "");
    assert_eq!((code, revision_after_lost_change(&report)), (1, Some(4)), "{report}");
    assert_etcd_cannot_read(server, 3).await;
    compact_all(server);
    let content = Content::of(server);
    swap(server).await.expect("a takeover");
    content.is_served_by(server);
}

/// Returns a program like `model` for each binary in `dir`. They are sorted, so that a seed always draws the same one.
fn programs_in(dir: &Path, model: &Program) -> Vec<Program> {
    let entries = std::fs::read_dir(dir).expect("the fixture is a directory");
    let paths = BTreeSet::from_iter(entries.map(|entry| entry.expect("an entry").path()));
    paths.into_iter().map(|path| Program { path, ..model.clone() }).collect()
}

/// Returns whether Cairn has taken the cluster over.
async fn play(seed: u64, programs: &[Program], certs: &Path) -> bool {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let (size, sickness) = SHAPES[seed as usize % SHAPES.len()];
    let layout = *LAYOUTS.choose(&mut rng).expect("layouts");
    let program = programs.choose(&mut rng).expect("releases");
    let has_auth = rng.random_ratio(1, 3);
    let has_tls = rng.random_ratio(1, 2);
    let fill_percent = *FILL_LEVELS.choose(&mut rng).expect("levels");
    let name = format!("CAIRN_DRILLS=1 CAIRN_SEED={seed}");
    println!(
        "{name}: {size} of {}, {sickness:?}, {layout:?}, auth {has_auth}, mTLS {has_tls}, fill {fill_percent:?}",
        program.path.display()
    );

    let mut servers = Vec::from_iter((0..size).map(|_| Server::idle(program.clone())));
    for server in servers.iter_mut().filter(|_| has_tls) {
        server.advertise_mtls(&certs.join("ca.pem"), &certs.join("peer.pem"), &certs.join("peer.key"));
    }
    let mut servers = found_on(servers, layout).await;
    fill(&servers[0], *[100, 300, 3_000].choose(&mut rng).expect("sizes")).await;
    let mut dead = servers.pop_if(|_| sickness == Sickness::Dead);
    if let Some(dead) = &mut dead {
        dead.stop().await;
        servers[0].begun().await;
    }
    send_random_requests(&servers[0], seed, rng.random_range(0..300)).await;
    if sickness == Sickness::Diverged {
        diverge(&mut servers).await;
    }
    if has_auth {
        protect(&servers[0]);
    }
    servers.shuffle(&mut rng);
    let mut content = Content::of(&servers[0]);
    if let Some(percent) = fill_percent {
        let quota = largest_database(&servers) * 100 / percent;
        servers
            .iter_mut()
            .chain(&mut dead)
            .for_each(|each| each.give([format!("--quota-backend-bytes={quota}")]));
    }

    let has_diverged = has_diverged(&servers);
    assert!(has_diverged || sickness != Sickness::Diverged, "{name}");
    let is_sound = !has_diverged;
    let abandoned = if dead.is_some() { format!("m{}", size - 1) } else { String::new() };
    if dead.is_some() {
        let (code, report) = rehearse(&servers[0], has_auth, "");
        assert!(
            code == 1 && report.contains(&format!("--take-over-without={abandoned}")),
            "{name}: {report}"
        );
        servers.iter_mut().for_each(|server| server.set_env("ETCD_TAKE_OVER_WITHOUT", Some(&abandoned)));
    }
    let (mut code, mut report) = rehearse(&servers[0], has_auth, &abandoned);
    if is_sound && Vec::from_iter(report.split_whitespace()).join(" ").contains("does not record") {
        println!("{name}: the rehearsal asks for one write");
        etcdctl(&servers[0], "put one key");
        content = Content::of(&servers[0]);
        (code, report) = rehearse(&servers[0], has_auth, &abandoned);
    }
    if is_sound && let Some(revision) = revision_after_lost_change(&report) {
        println!("{name}: etcd has lost a change before revision {revision}");
        assert_etcd_cannot_read(&mut servers[0], revision - 1).await;
        compact_all(&servers[0]);
        content = Content::of(&servers[0]);
        (code, report) = rehearse(&servers[0], has_auth, &abandoned);
    }
    assert_eq!(code, i32::from(!is_sound), "{name}: {report}");
    assert_eq!(report.contains("NO-GO"), !is_sound, "{name}: {report}");
    if !is_sound {
        swap_unless(&mut servers[0], &REFUSALS).await.expect_err(&name);
        start_all(&mut servers, &program.path).await;
        content.is_served_by(&servers[0]);
        return false;
    }
    // No peer can tell a lone member its release, so the rehearsal prints the flag for it.
    if let Some(release) = report.split_whitespace().find_map(|word| word.strip_prefix("--etcd-version=")) {
        servers[0].set_env("ETCD_ETCD_VERSION", Some(release.trim_end_matches(',')));
    }
    let running = servers.len();
    servers.extend(dead);
    for place in 0..size {
        swap(&mut servers[place]).await.unwrap_or_else(|refusal| panic!("{name}: {refusal}"));
        let etcd_has_quorum = running.saturating_sub(place + 1) > size / 2;
        if etcd_has_quorum {
            etcdctl(&servers[place], &format!("put forwarded-by-{place} v"));
            content = Content::of(&servers[place + 1]);
        }
    }
    for server in &servers {
        until("the takeover is complete", async || server.log().contains("from etcd is complete")).await;
        content.is_served_by(server);
        assert!(!server.log().contains("copy differs"), "{name}: {}", server.log());
        if let Layout::Linked(part) = layout {
            assert!(server.data_dir().join(part).is_symlink(), "{name}: the files stay on their volume");
        }
    }
    etcdctl(&servers[0], "put still writable");
    true
}

fn revision_after_lost_change(report: &str) -> Option<i64> {
    let report = Vec::from_iter(report.split_whitespace()).join(" ");
    let (cause, _) = report.split_once("etcd has lost a change")?;
    cause.rsplit_once("revision ")?.1.split_once('.')?.0.parse().ok()
}

/// etcd itself confirms the damage: it crashes when it looks for the lost change. This restarts it.
async fn assert_etcd_cannot_read(server: &mut Server, revision: i64) {
    let mut read = Command::new(tools::etcd().expect("the drill has it").etcdctl);
    read.args(["--endpoints", &server.url(), "--user=root:secret", "--command-timeout=2s"]);
    read.args(["get", "", "--prefix", &format!("--rev={revision}")]).output().expect("etcdctl runs");
    assert!(server.log().contains("range failed to find revision pair"), "{}", server.log());
    server.ended().await;
    server.restart().await;
}

/// Follows the rehearsal's advice for a lost change.
fn compact_all(server: &Server) {
    let written = etcdctl(server, "put one key -w fields");
    let revision = written.lines().find_map(|line| line.strip_prefix("\"Revision\" : ")).expect("a header");
    etcdctl(server, &format!("compaction --physical {revision}"));
}

/// etcd itself judges. In early releases, a transaction whose range fails takes effect on all members but one.
fn has_diverged(servers: &[Server]) -> bool {
    let state_of = |server: &Server| {
        let read = etcdctl(server, "get absent -w fields");
        let revision = read.lines().find(|line| line.starts_with("\"Revision")).expect("a header").to_owned();
        (revision, etcdctl(server, "endpoint hashkv").replace(&server.url(), ""))
    };
    BTreeSet::from_iter(servers.iter().map(state_of)).len() > 1
}

fn largest_database(servers: &[Server]) -> u64 {
    let size_of = |server: &Server| {
        let status = etcdctl(server, "endpoint status -w fields");
        let size = status.lines().find_map(|line| line.strip_prefix("\"DBSize\" : "));
        size.expect("a size").parse::<u64>().expect("a number")
    };
    servers.iter().map(size_of).max().expect("a cluster has members")
}

/// Some of them are refused.
async fn send_random_requests(server: &Server, seed: u64, count: usize) {
    let client = server.client().await;
    let mut generator = RequestGenerator::new(seed);
    for _ in 0..count {
        let request = generator.next();
        generator.observe(&request, &request.send(&client).await);
    }
    // An early etcd forgets such leases at its own restart.
    let leases =
        client.lease.clone().lease_leases(LeaseLeasesRequest {}).await.expect("a list").into_inner().leases;
    for lease in leases.iter().filter(|lease| lease.id < 0 || lease.id == i64::MAX) {
        client.lease.clone().lease_revoke(LeaseRevokeRequest { id: lease.id }).await.expect("it exists");
    }
}

/// `abandoned` is the name of a voter that is down, or empty.
fn rehearse(server: &Server, has_auth: bool, abandoned: &str) -> (i32, String) {
    let without = format!("--take-over-without={abandoned}");
    if !has_auth {
        return takeover_command(server, &format!("rehearse {without}"));
    }
    let snapshot = server.data_dir().with_file_name("snapshot.db");
    etcdctl(server, &format!("snapshot save {}", snapshot.display()));
    takeover_command(server, &format!("rehearse --snapshot={} {without}", snapshot.display()))
}

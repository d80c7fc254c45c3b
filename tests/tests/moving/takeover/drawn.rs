// SPDX-License-Identifier: Apache-2.0
//! Takeovers of etcd clusters that are drawn from a seed.
//!
//! Owns      the draw: release, size, layout, authentication, amount of data, random requests, and a sick member.
//! Holds     either Cairn serves with etcd's hash, or it refuses, etcd serves again, and the rehearsal had said no-go.
//! Never     uses TLS, or writes during a swap: `drills/takeover.rs` does the latter.

use cairn_proto::etcdserverpb::{LeaseLeasesRequest, LeaseRevokeRequest};
use cairn_tests::answers::RequestGenerator;
use cairn_tests::server::{Program, Server};
use cairn_tests::{scale, tools};
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{Rng as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use super::cluster::{LAYOUTS, Layout, diverge, found, start_all, swap, takeover_command};
use crate::moving::support::{Content, etcdctl, etcds, fill, protect, until};

const LANES: usize = 3;
const SPLIT_LAYOUT: Layout = Layout::Linked("member/snap");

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
    let programs = etcds(&etcd);
    let count =
        std::env::var("CAIRN_DRILLS").map_or(scale::count(3, 300), |text| text.parse().expect("a number"));
    let first = if std::env::var_os("CAIRN_DRILLS").is_some() { scale::seed() } else { 0 };
    let results = scale::in_lanes(LANES, count, async |number| play(first + number as u64, &programs).await);
    let taken_over = results.iter().filter(|is_taken_over| **is_taken_over).count();
    println!("{taken_over} clusters were taken over, and {} refused", count - taken_over);
}

/// Returns whether Cairn has taken the cluster over.
async fn play(seed: u64, programs: &[Program]) -> bool {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let (size, sickness) = SHAPES[seed as usize % SHAPES.len()];
    let layout =
        if rng.random_ratio(1, 20) { SPLIT_LAYOUT } else { *LAYOUTS.choose(&mut rng).expect("layouts") };
    let program = programs.choose(&mut rng).expect("releases");
    let has_auth = rng.random_ratio(1, 3);
    let name = format!("CAIRN_DRILLS=1 CAIRN_SEED={seed}");
    println!("{name}: {size} of {}, {sickness:?}, {layout:?}, auth {has_auth}", program.path.display());

    let mut servers = found(program, size, layout).await;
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
    let content = Content::of(&servers[0]);

    let is_sound = sickness != Sickness::Diverged && layout != SPLIT_LAYOUT;
    let (code, report) = rehearse(&servers[0], has_auth);
    assert_eq!(code, i32::from(!is_sound), "{name}: {report}");
    assert_eq!(report.contains("NO-GO"), !is_sound, "{name}: {report}");
    if !is_sound {
        swap(&mut servers[0]).await.expect_err(&name);
        start_all(&mut servers, &program.path).await;
        content.is_served_by(&servers[0]);
        return false;
    }
    servers.extend(dead);
    for server in &mut servers {
        swap(server).await.unwrap_or_else(|refusal| panic!("{name}: {refusal}"));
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
    for lease in leases.iter().filter(|lease| lease.id < 0) {
        client.lease.clone().lease_revoke(LeaseRevokeRequest { id: lease.id }).await.expect("it exists");
    }
}

fn rehearse(server: &Server, has_auth: bool) -> (i32, String) {
    if !has_auth {
        return takeover_command(server, "rehearse");
    }
    let snapshot = server.data_dir().with_file_name("snapshot.db");
    etcdctl(server, &format!("snapshot save {}", snapshot.display()));
    takeover_command(server, &format!("rehearse --snapshot={}", snapshot.display()))
}

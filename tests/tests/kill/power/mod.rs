// SPDX-License-Identifier: Apache-2.0
//! The real daemon loses its power under load, alone and with its whole cluster, on ext4, XFS and btrfs.
//!
//! Owns      the sites of a run, the order of their losses, and the control.
//! Holds     after each loss `engine check` passes and the members start. They have every acknowledged write at its
//!           revision, and give no revision twice.
//! Never     tears a block or damages one: see `cairn_tests::volume`. The engine's crash explorer does that.

mod ledger;
mod site;
mod writers;

use cairn_tests::scale::{count, in_lanes, is_full, score, seed};
use cairn_tests::volume::FileSystem;
use rand::SeedableRng as _;
use rand::seq::SliceRandom as _;
use rand_chacha::ChaCha8Rng;

use ledger::Violation;
use site::{Moment, Site};

/// The number of sites that run at the same time.
const LANES: usize = 4;

/// A site loses its power once at each of these moments. Before them comes a loss in its very first start.
const MOMENTS: [Moment; 10] = [
    Moment::Start,
    Moment::Start,
    Moment::Writes,
    Moment::LargeValues,
    Moment::Checkpoint,
    Moment::Rotation,
    Moment::Compaction,
    Moment::Stop,
    Moment::AfterKill,
    Moment::CatchUp,
];

/// One site of so many has three members.
const SITES_FOR_EACH_CLUSTER: u64 = 4;

/// What one site went through.
struct Outcome {
    file_system: FileSystem,
    size: usize,
    losses: usize,
    writes_checked: usize,
    snapshots: usize,
}

/// Four consecutive seeds have every file system, and a cluster. `None` after counting a skip.
async fn run_site(seed: u64) -> Option<Outcome> {
    let file_system = FileSystem::ALL[seed as usize % FileSystem::ALL.len()];
    let size = if seed.is_multiple_of(SITES_FOR_EACH_CLUSTER) { 3 } else { 1 };
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let mut moments = MOMENTS.to_vec();
    moments.shuffle(&mut rng);
    moments.insert(0, Moment::Start);
    let name = format!("CAIRN_SEED={seed}, {size} on {file_system}");
    println!("{name}: {moments:?}");

    let mut site = Site::new(file_system, size, rng)?;
    for (number, moment) in moments.iter().enumerate() {
        let lost = site.lose_power(*moment).await;
        lost.unwrap_or_else(|violation| panic!("{name}, before or at loss {number}: {violation}"));
    }
    site.check().await.unwrap_or_else(|violation| panic!("{name}, after the last loss: {violation}"));
    let losses = moments.len();
    Some(Outcome {
        file_system,
        size,
        losses,
        writes_checked: site.writes_checked,
        snapshots: site.snapshots(),
    })
}

#[test]
fn no_loss_of_power_loses_an_acknowledged_write_or_gives_a_revision_twice() {
    let wanted = count(44, 1000);
    let first_seed = seed();
    let sites = wanted.div_ceil(MOMENTS.len() + 1);
    let outcomes = in_lanes(LANES, sites, async |number| run_site(first_seed + number as u64).await);
    let Some(outcomes): Option<Vec<Outcome>> = outcomes.into_iter().collect() else { return };

    let losses = |counts: &dyn Fn(&Outcome) -> bool| -> usize {
        outcomes.iter().filter(|site| counts(site)).map(|site| site.losses).sum()
    };
    let writes = outcomes.iter().map(|site| site.writes_checked).sum();
    let snapshots = outcomes.iter().map(|site| site.snapshots).sum();
    let mut shown = vec![
        score("losses of power", losses(&|_| true), wanted),
        score("losses of three members at once", losses(&|site| site.size == 3), wanted / 5),
        score("acknowledged writes that outlived a loss", writes, wanted * 10),
        score("snapshots to members that catch up", snapshots, usize::from(is_full())),
    ];
    for file_system in FileSystem::ALL {
        let name = format!("losses on {file_system}");
        shown.push(score(&name, losses(&|site| site.file_system == file_system), wanted / 4));
    }
    assert!(shown.iter().all(|ok| *ok), "the load lost its weight");
}

#[test]
fn a_member_without_syncs_fails_the_same_test_on_each_file_system() {
    /// A file system may commit by itself just before a loss.
    const LOSSES_MAX: usize = 10;
    let seed = seed();
    in_lanes(LANES, FileSystem::ALL.len(), async |number| {
        let file_system = FileSystem::ALL[number];
        let Some(mut site) = Site::new(file_system, 1, ChaCha8Rng::seed_from_u64(seed)) else { return };
        // The files are made with syncs, so the member has a log that it only overwrites.
        site.lose_power(Moment::Writes).await.expect("the member syncs");
        site.skip_syncs();
        for _ in 0..LOSSES_MAX {
            match site.lose_power(Moment::Writes).await {
                Ok(()) => {}
                Err(Violation::NoStart(log)) if log.contains("Usage:") => {
                    panic!("the flag is refused: {log}")
                }
                Err(violation) => return println!("without syncs on {file_system}: {violation}"),
            }
        }
        panic!("{LOSSES_MAX} losses of power on {file_system} did no harm to a member without syncs");
    });
}

// SPDX-License-Identifier: Apache-2.0
//! The workloads of three members on one machine.
//!
//! Owns      the group `cluster`.
//! Holds     the leader is the first member of a target, so a single client always talks to it.
//! Never     judges a figure.

use std::time::Duration;

use super::catalog::Metric;
use super::drive::{Done, Figures, Target};
use super::requests::{CLIENTS, SMALL, beside_puts, load, shape, window};
use super::turn::{QUOTA, Turn, with_growth};
use crate::members::Members;
use crate::outage::Crowd;
use crate::request::Operation;
use crate::table::ms;

const MEMBERS: usize = 3;
const POLL: Duration = Duration::from_millis(10);

pub async fn cluster(turn: &mut Turn<'_>) -> Done {
    let mut members =
        Members::start(turn.spec, &turn.plan.dir, MEMBERS, &[QUOTA.to_owned()], turn.cpus).await?;
    let leader = members.leader().await?;
    let mut target = turn.target(members.endpoints(), members.pids()).await;
    target.endpoints.rotate_left(leader);
    target.pids.rotate_left(leader);
    for (name, clients) in [("cluster-put-1", 1), ("cluster-put-64", CLIENTS), ("cluster-put-1000", 1000)] {
        turn.measure(name, window(&target, Operation::Put, SMALL, clients)).await;
    }
    target.endpoints.pop();
    target.pids.pop();
    let (last, missed) = ((leader + MEMBERS - 1) % MEMBERS, turn.plan.size.pick(1000, 10_000, 2_000_000));
    turn.measure("follower-catchup", catch_up(&mut members, last, &target, missed)).await;
    turn.measure("leader-kill", gap(&mut members)).await;
    members.end()
}

/// Lets a follower miss `missed` puts of 1 KB to the `others`.
async fn catch_up(members: &mut Members, follower: usize, others: &Target, missed: u64) -> Done<Figures> {
    members.kill(follower)?;
    load(others, shape(missed, 32, 1 << 10)).await?;
    let back = async { Ok(vec![(Metric::Time, ms(members.start_again(follower)?.ready().await?))]) };
    with_growth(others, beside_puts(others, SMALL, CLIENTS, back)).await
}

async fn gap(members: &mut Members) -> Done<Figures> {
    let leader = members.leader().await?;
    let crowd = Crowd::start(&members.endpoints(), CLIENTS, &SMALL);
    // Each client may still get one answer that the old leader has committed.
    let writes_go_on = async || {
        let wanted = crowd.acknowledged() + 2 * CLIENTS as u64;
        while crowd.acknowledged() < wanted {
            tokio::time::sleep(POLL).await;
        }
    };
    writes_go_on().await;
    crowd.strike();
    members.kill(leader)?;
    writes_go_on().await;
    Ok(vec![(Metric::Time, ms(crowd.gap()))])
}

// SPDX-License-Identifier: Apache-2.0
//! Backups and restores over a slow link to S3, which also resets connections.
//!
//! Owns      the link, and values that do not compress.
//! Holds     the full runs carry objects for longer than a bucket may be silent, and than a member waits for a base.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use cairn_tests::proxy::{Link, Net, OUTSIDE};
use cairn_tests::server::{Program, Server};
use cairn_tests::{request, scale};
use rand::{RngCore as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use super::s3::{self, S3Program, S3Server, TARGET};
use super::s3_proxy::{self, Treatment};
use super::{Cairnctl, LIFE_S, read, until};

/// With these, the parts of a base need 40 s.
const STORE_BYTES: usize = 5_000_000;
const BITS_PER_S: u64 = 1_000_000;
const VALUE_BYTES: usize = 100_000;
const RESET_PERIOD: usize = 10;

async fn put_noise(member: &Server, bytes: usize) {
    let mut client = member.client().await;
    let mut rng = ChaCha8Rng::seed_from_u64(0);
    let mut value = vec![0; VALUE_BYTES];
    for number in 0..bytes / VALUE_BYTES {
        rng.fill_bytes(&mut value);
        client.kv.put(request::put(number.to_string(), &value)).await.expect("a put");
    }
}

async fn assert_same_pairs(restored: &Server, member: &Server) {
    let pairs = async |member: &Server| {
        let mut kv = member.client().await.kv.max_decoding_message_size(usize::MAX);
        kv.range(request::all_keys()).await.expect("a list").into_inner().kvs
    };
    assert!(pairs(restored).await == pairs(member).await, "the restored member has other pairs");
}

/// Starts a proxy that resets every tenth request, each at another place. Returns its port and its count of requests.
async fn start_resetting(server_port: u16) -> (u16, Arc<AtomicUsize>) {
    let requests = Arc::new(AtomicUsize::new(0));
    let counted = requests.clone();
    let treat = move |_: &str| {
        let number = counted.fetch_add(1, Relaxed) + 1;
        let share = (number / RESET_PERIOD * 37 % 100) as f64 / 100.0;
        if number.is_multiple_of(RESET_PERIOD) { Treatment::Reset(share) } else { Treatment::Pass }
    };
    (s3_proxy::start(server_port, treat).await, requests)
}

async fn save_and_restore_through_a_bad_link(program: S3Program) {
    let Some(s3) = S3Server::start_program(program).await else { return };
    let bytes = scale::count(6_000_000, 200_000_000);
    let bits_per_s = scale::count(20_000_000, 2_000_000) as u64;
    let round_trip = Duration::from_millis(scale::count(20, 200) as u64);
    let mut member = Server::idle(Program::cairn());
    member.set_life(Duration::from_secs(LIFE_S.into()));
    member.restart().await;
    put_noise(&member, bytes).await;
    let (port, requests) = start_resetting(s3.port).await;
    let net = Net::default();
    net.set_all_links(Link::with_round_trip(round_trip).with_rate(bits_per_s));
    let mut tool = Cairnctl::new([&member]);
    tool.variables = s3::variables(net.expose_to(OUTSIDE, 0, port).expect("a port"));

    // A client writes all the time, so segments share the link with the base.
    let began = Instant::now();
    let backup = tool.spawn(&format!("backup {TARGET} --continuous --unencrypted"), "backup.log");
    let mut kv = member.client().await.kv;
    let mut ticks = tokio::time::interval(Duration::from_secs(1));
    while !read(&backup.log).contains("saved a base") {
        assert!(!read(&backup.log).contains("failed to save or thin"), "{}", read(&backup.log));
        kv.put(request::put("busy", format!("{:?}", ticks.tick().await))).await.expect("a put");
    }
    tool.wait_until_saved(TARGET).await;
    println!("{}", read(&backup.log));
    drop(backup);
    let saved_after = began.elapsed();

    let (restored, _) = tool.restore(TARGET, "").await;
    assert_same_pairs(&restored, &member).await;
    let [sent, received] = [(OUTSIDE, 0), (0, OUTSIDE)].map(|direction| net.carried(direction) as usize);
    let resets = requests.load(Relaxed) / RESET_PERIOD;
    println!(
        "{program:?}: {bytes} bytes saved in {saved_after:.0?} and restored in {:.0?}, with {resets} resets; {sent} \
         bytes went up and {received} down",
        began.elapsed() - saved_after
    );
    assert!(resets > 0 && received < bytes * 2, "a restore fetches each part once");
}

#[tokio::test]
async fn a_listing_that_breaks_off_is_requested_again() {
    let Some(s3) = S3Server::start().await else { return };
    let member = Server::start(Program::cairn()).await;
    let mut tool = Cairnctl::new([&member]);
    tool.variables = s3::variables(s3.port);
    tool.start_backup(TARGET, "").await.stop();

    let requests = AtomicUsize::new(0);
    let treat = move |_: &str| {
        if requests.fetch_add(1, Relaxed) == 0 { Treatment::Reset(0.9) } else { Treatment::Pass }
    };
    tool.variables = s3::variables(s3_proxy::start(s3.port, treat).await);
    tool.ok(&format!("backup list {TARGET}")).await;
}

#[tokio::test]
async fn seaweedfs_gets_and_gives_a_store_through_a_bad_link() {
    save_and_restore_through_a_bad_link(S3Program::SeaweedFs).await;
}

#[tokio::test]
async fn minio_gets_and_gives_a_store_through_a_bad_link() {
    save_and_restore_through_a_bad_link(S3Program::Minio).await;
}

#[tokio::test]
#[ignore = "only `cargo xtask full` runs it"]
async fn objects_pass_a_slow_link_and_a_restore_goes_on_after_a_late_reset() {
    let Some(s3) = S3Server::start().await else { return };
    let member = Server::start(Program::cairn()).await;
    put_noise(&member, STORE_BYTES).await;
    // The parts that a near machine writes are large.
    let mut tool = Cairnctl::new([&member]);
    tool.variables = s3::variables(s3.port);
    drop(tool.start_backup(TARGET, "").await);
    let net = Net::default();
    net.set_all_links(Link::default().with_rate(BITS_PER_S));
    tool.variables = s3::variables(net.expose_to(OUTSIDE, 0, s3.port).expect("a port"));

    let received = || net.carried((0, OUTSIDE)) as usize;
    let reset_near_the_end = async {
        let is_near_the_end = async || (received() > STORE_BYTES * 9 / 10).then_some(());
        until(is_near_the_end, || format!("only {} bytes have arrived", received())).await;
        assert!(net.reset_all() > 0, "the restore has a connection");
    };
    let ((restored, _), ()) = tokio::join!(tool.restore(TARGET, ""), reset_near_the_end);
    assert!(received() < STORE_BYTES * 5 / 4, "the part began again: {} bytes", received());
    assert_same_pairs(&restored, &member).await;
}

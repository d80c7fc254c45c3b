// SPDX-License-Identifier: Apache-2.0
//! A backup and a restore over a slow link to S3.
//!
//! Holds     each direction carries an object for longer than a bucket may be silent. So only full runs play it.

use cairn_tests::proxy::{Link, Net, OUTSIDE};
use cairn_tests::server::{Program, Server};
use cairn_tests::{request, scale};
use rand::{RngCore as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use super::s3::{self, S3Server, TARGET};
use super::{Cairnctl, until};

/// With these, a part of a base needs 40 s.
const STORE_BYTES: usize = 5_000_000;
const BITS_PER_S: u64 = 1_000_000;
const VALUE_BYTES: usize = 1_000_000;

#[tokio::test]
async fn objects_pass_a_slow_link_and_a_restore_goes_on_after_a_late_reset() {
    if !scale::is_full_run() {
        return;
    }
    let Some(s3) = S3Server::start().await else { return };
    let member = Server::start(Program::cairn()).await;
    let mut client = member.client().await;
    let mut rng = ChaCha8Rng::seed_from_u64(0);
    let mut value = vec![0; VALUE_BYTES];
    for number in 0..STORE_BYTES / VALUE_BYTES {
        rng.fill_bytes(&mut value);
        client.kv.put(request::put(number.to_string(), &value)).await.expect("a put");
    }
    let net = Net::default();
    net.set_all_links(Link::default().with_rate(BITS_PER_S));
    let mut tool = Cairnctl::new([&member]);
    tool.variables = s3::variables(net.expose_to(OUTSIDE, 0, s3.port).expect("a port"));
    // A restore reads a part with history twice. This test counts the bytes of one reading.
    let revision = tool.put("last value").await;
    tool.ok(&format!("compaction {revision} --physical")).await;
    drop(tool.start_backup(TARGET, "").await);

    let received_before = net.carried((0, OUTSIDE));
    let received = || (net.carried((0, OUTSIDE)) - received_before) as usize;
    let reset_near_the_end = async {
        let is_near_the_end = async || (received() > STORE_BYTES * 9 / 10).then_some(());
        until(is_near_the_end, || format!("only {} bytes have arrived", received())).await;
        assert!(net.reset_all() > 0, "the restore has a connection");
    };
    let ((restored, _), ()) = tokio::join!(tool.restore(TARGET, ""), reset_near_the_end);
    assert!(received() < STORE_BYTES * 3 / 2, "the part began again: {} bytes", received());
    let pairs = async |member: &Server| {
        let mut kv = member.client().await.kv.max_decoding_message_size(usize::MAX);
        kv.range(request::all_keys()).await.expect("a list").into_inner().kvs
    };
    assert!(pairs(&restored).await == pairs(&member).await, "the restored member has other pairs");
}

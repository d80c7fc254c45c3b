// SPDX-License-Identifier: Apache-2.0
//! Checks that the network of the tests is as bad as a test asks for.
//!
//! Owns      a server that sends back what it receives.
//! Holds     a time has an upper bound only where the wrong behaviour would take many minutes.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use cairn_tests::cluster::HUNG;
use cairn_tests::proxy::{Link, Net, OUTSIDE, Way};

/// Returns the port at which the network leads to a new echo server, as server 0.
fn echo_behind(net: &Net) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("an address").port();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            thread::spawn(move || io::copy(&mut &stream, &mut &stream));
        }
    });
    net.expose_to(OUTSIDE, 0, port).expect("a port")
}

fn connect(port: u16) -> TcpStream {
    let stream = TcpStream::connect(("127.0.0.1", port)).expect("the network listens");
    stream.set_read_timeout(Some(HUNG)).expect("a timeout");
    stream
}

/// Sends `len` bytes, and checks that they come back in their order.
fn echo(mut stream: &TcpStream, len: usize) {
    let sent: Vec<u8> = (0..len).map(|index| (index % 251) as u8).collect();
    let mut received = vec![0; len];
    thread::scope(|scope| {
        let mut writer = stream;
        let sent = &sent;
        scope.spawn(move || writer.write_all(sent).expect("the link takes bytes"));
        stream.read_exact(&mut received).expect("the echo comes");
    });
    assert!(sent == received, "the bytes have changed their order");
}

#[test]
fn a_new_connection_pays_for_its_handshake_and_parts_travel_together_in_order() {
    let round_trip = Duration::from_millis(500);
    let net = Net::default();
    // With this rate a part has 12,500 bytes. One after the other, those of 4 MB would need 80 s.
    net.set_all_links(Link::with_round_trip(round_trip).with_jitter(round_trip / 10).with_rate(20_000_000));
    let port = echo_behind(&net);
    let start = Instant::now();
    let stream = connect(port);
    echo(&stream, 1);
    assert!(start.elapsed() >= 2 * round_trip, "{:?}", start.elapsed());
    echo(&stream, 4_000_000);
    assert!(start.elapsed() < HUNG, "{:?}", start.elapsed());
}

#[test]
fn connections_share_the_rate_of_their_direction() {
    let net = Net::default();
    net.set_links([(OUTSIDE, 0)], Link::default().with_rate(2_000_000));
    let port = echo_behind(&net);
    let start = Instant::now();
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| echo(&connect(port), 62_500));
        }
    });
    assert!(start.elapsed() >= Duration::from_secs(1), "{:?}", start.elapsed());
}

#[test]
fn a_sender_feels_a_cut_before_it_has_written_a_megabyte() {
    let net = Net::default();
    let mut stream = connect(echo_behind(&net));
    echo(&stream, 1);
    net.set([(OUTSIDE, 0)], Way::Held);
    stream.set_write_timeout(Some(Duration::from_millis(200))).expect("a timeout");
    let error = stream.write_all(&vec![0; 1_000_000]).expect_err("the buffers are small");
    assert_eq!(error.kind(), ErrorKind::WouldBlock);
}

#[test]
fn a_cut_holds_one_direction_and_a_reset_ends_the_connection() {
    let net = Net::default();
    let mut stream = connect(echo_behind(&net));
    echo(&stream, 1);
    net.set([(0, OUTSIDE)], Way::Held);
    stream.write_all(b"ab").expect("the link takes bytes");
    let start = Instant::now();
    while net.carried((OUTSIDE, 0)) < 3 {
        assert!(start.elapsed() < HUNG, "the open direction carries nothing");
        thread::sleep(Duration::from_millis(1));
    }
    assert_eq!(net.carried((0, OUTSIDE)), 1);
    net.heal();
    stream.read_exact(&mut [0; 2]).expect("held bytes continue");

    assert_eq!(net.reset([(1, 0)]), 0);
    assert_eq!(net.reset([(0, OUTSIDE)]), 1);
    assert_eq!(stream.read(&mut [0]).expect_err("a reset").kind(), ErrorKind::ConnectionReset);
}

// SPDX-License-Identifier: Apache-2.0
//! Stops a migration at a chosen request, and sends it signals.
//!
//! Owns      a relay on loopback, and a `cairnctl` whose outputs the test reads at its end.
//! Holds     the relay holds back only the first request that has the chosen bytes.
//! Never     changes a byte.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use cairn_tests::process::ChildGuard;
use cairn_tests::{server::Server, tools};
use parking_lot::Mutex;
use rustix::process::Signal;

use crate::moving::support::until;

/// A request that takes longer than this to arrive never will.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(120);

/// Reports the chosen request, and waits until it may pass.
type Trap = Arc<Mutex<Option<(mpsc::Sender<()>, mpsc::Receiver<()>)>>>;

/// A relay to a server. Dropping it lets the held request pass.
pub(super) struct Gate {
    pub url: String,
    arrived: mpsc::Receiver<()>,
    _release: mpsc::Sender<()>,
}

impl Gate {
    pub(super) fn before(server: &Server, chosen: &[u8]) -> Gate {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let url = format!("http://{}", listener.local_addr().expect("it is bound"));
        let (arrive, arrived) = mpsc::channel();
        let (_release, released) = mpsc::channel();
        let (trap, port, chosen): (Trap, _, _) =
            (Arc::new(Mutex::new(Some((arrive, released)))), server.client_port(), chosen.to_vec());
        std::thread::spawn(move || -> io::Result<()> {
            loop {
                let near = listener.accept()?.0;
                let far = TcpStream::connect(("127.0.0.1", port))?;
                near.set_nodelay(true).and_then(|()| far.set_nodelay(true))?;
                let mut from = far.try_clone()?;
                let mut to = near.try_clone()?;
                let trap = trap.clone();
                let chosen = chosen.clone();
                std::thread::spawn(move || io::copy(&mut from, &mut to));
                std::thread::spawn(move || forward(near, far, &chosen, &trap));
            }
        });
        Gate { url, arrived, _release }
    }

    #[track_caller]
    pub(super) fn holds_the_request(&self) {
        self.arrived.recv_timeout(ARRIVAL_TIMEOUT).expect("cairnctl sends the chosen request");
    }
}

fn forward(mut from: TcpStream, mut to: TcpStream, chosen: &[u8], trap: &Trap) -> io::Result<()> {
    let mut buffer = vec![0; 64 << 10];
    let mut recent = Vec::new();
    loop {
        let bytes @ 1.. = from.read(&mut buffer)? else { return to.shutdown(Shutdown::Write) };
        recent.drain(..recent.len().saturating_sub(chosen.len()));
        recent.extend_from_slice(&buffer[..bytes]);
        let found = recent.windows(chosen.len()).any(|window| window == chosen);
        let sprung = trap.lock().take_if(|_| found);
        if let Some((arrive, released)) = sprung {
            arrive.send(()).expect("the test waits");
            released.recv().expect_err("the gate only closes the channel");
        }
        to.write_all(&buffer[..bytes])?;
    }
}

/// A `cairnctl` that runs beside the test. Dropping it sends SIGKILL.
pub(super) struct Job {
    child: Mutex<ChildGuard>,
    /// Standard output and standard error.
    output: tempfile::NamedTempFile,
}

impl Job {
    pub(super) fn start(line: &str) -> Job {
        println!("$ cairnctl {line} &");
        let output = tempfile::NamedTempFile::new().expect("a file");
        let [stdout, stderr] = [(); 2].map(|()| output.as_file().try_clone().expect("a descriptor"));
        let mut command = Command::new(tools::cairnctl());
        command.args(line.split(' ')).arg("--command-timeout=120s").stdin(Stdio::null());
        Job { child: Mutex::new(ChildGuard::spawn(command.stdout(stdout).stderr(stderr))), output }
    }

    pub(super) fn signal(&self, signal: Signal) {
        self.child.lock().signal(signal);
    }

    fn said(&self) -> String {
        std::fs::read_to_string(self.output.path()).expect("our file")
    }

    pub(super) async fn says(&self, words: &str) {
        until(words, async || self.said().contains(words)).await;
    }

    /// Waits for the end, which must have this status and these words in its last line. Returns the output.
    pub(super) async fn ends(self, status: i32, words: &str) -> String {
        let ended = || self.child.lock().status();
        until("cairnctl ends", async || ended().is_some()).await;
        let code = ended().and_then(|ended| ended.code());
        let said = self.said();
        println!("{said}");
        assert_eq!(code, Some(status));
        assert!(said.lines().last().is_some_and(|last| last.contains(words)), "wanted {words:?}");
        said
    }
}

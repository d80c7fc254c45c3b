// SPDX-License-Identifier: Apache-2.0
//! The machines and the network of a test, made as its [`Surroundings`] say.
//!
//! Owns      the network, a clock and a disk for each member, the clock of the tools, and the disturbances.
//! Holds     1. the test's own clients reach a member directly, and tools reach it through the network;
//!           2. every cut ends by itself;
//!           3. a clock or a disk that this machine cannot make counts as skipped, and the test goes on without it.
//! Never     starts a member. Drop all members before their world, which unmounts their disks.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use cairn_tests::clock::WallClock;
use cairn_tests::proxy::{Direction, Link, Net, OUTSIDE, Way};
use cairn_tests::server::Server;
use cairn_tests::volume::Volume;
use rand::seq::{IndexedRandom as _, IteratorRandom as _};
use rand::{Rng as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use crate::drills::surroundings::Surroundings;

/// A cut lasts up to this many election timeouts, so some cuts cause an election and others do not.
const CUT_ELECTIONS_MAX: f64 = 3.0;
const CUT_TIME_MAX: Duration = Duration::from_secs(12);

pub(crate) struct World {
    pub surroundings: Surroundings,
    /// The size of the next disks. Their images are sparse.
    pub disk_mib: u32,
    /// True if each member needs a disk of that size, also without a file system in the surroundings.
    pub needs_disks: bool,
    rng: ChaCha8Rng,
    net: Option<Net>,
    /// The machine of each member, by its data directory.
    machines: BTreeMap<PathBuf, Machine>,
    tool_clock: Option<WallClock>,
    wrong_clocks: Vec<WallClock>,
    /// What each direction had carried at the last disturbance.
    carried_bytes: BTreeMap<Direction, u64>,
}

struct Machine {
    number: usize,
    /// The URL at which tools reach the member.
    url: String,
    /// The URL at which it listens for peers, behind the network.
    listen_peer_url: String,
    volume: Option<Volume>,
}

#[derive(Clone, Copy)]
enum Disturbance {
    Reset,
    Cut,
    ClockStep,
}

impl World {
    pub(crate) fn new(surroundings: Surroundings, seed: u64, disk_mib: u32) -> World {
        let mut world = World {
            surroundings,
            disk_mib,
            needs_disks: false,
            rng: ChaCha8Rng::seed_from_u64(seed),
            net: surroundings.network.map(|_| Net::with_seed(seed)),
            machines: BTreeMap::new(),
            tool_clock: None,
            wrong_clocks: Vec::new(),
            carried_bytes: BTreeMap::new(),
        };
        if world.rng.random() {
            world.tool_clock = world.make_wrong_clock();
        }
        world.restore_distance();
        world
    }

    /// Gives a member that has never run a machine of its own.
    pub(crate) fn place(&mut self, member: &mut Server) {
        let number = self.machines.len();
        let listen_peer_url = member.peer_url();
        let url = self.route(number, &member.url());
        member.give(self.surroundings.member_flags());
        if let Some(net) = &self.net {
            member.put_behind(net, number);
            member.give([format!("--advertise-client-urls={url}")]);
        }
        // In a cluster of three, two clocks are wrong, each in its own way.
        if number % 3 != 1
            && let Some(clock) = self.make_wrong_clock()
        {
            member.set_clock(&clock);
        }
        let volume = match self.surroundings.file_system {
            Some(file_system) => Volume::format(file_system, self.disk_mib.max(file_system.mib_min())),
            None if self.needs_disks => Volume::make(self.disk_mib),
            None => None,
        };
        if let Some(volume) = &volume {
            member.store_on(volume);
        }
        let replaced =
            self.machines.insert(member.data_dir(), Machine { number, url, listen_peer_url, volume });
        assert!(replaced.is_none(), "each member has a directory of its own");
    }

    /// Returns the URL at which tools reach a member.
    pub(crate) fn url(&self, member: &Server) -> String {
        self.machine(member).url.clone()
    }

    /// Returns the URL at which tools reach a further port of a member.
    pub(crate) fn expose(&self, member: &Server, url: &str) -> String {
        self.route(self.machine(member).number, url)
    }

    pub(crate) fn listen_peer_url(&self, member: &Server) -> String {
        self.machine(member).listen_peer_url.clone()
    }

    pub(crate) fn volume(&self, member: &Server) -> Option<&Volume> {
        self.machine(member).volume.as_ref()
    }

    /// Returns a command that runs `program` on the machine of the tools.
    pub(crate) fn command(&self, program: &Path) -> Command {
        self.tool_clock.as_ref().map_or_else(|| Command::new(program), |clock| clock.command(program))
    }

    /// Moves the members close together, for a part of the test that only prepares or compares their data.
    pub(crate) fn remove_distance(&self) {
        if let Some(net) = &self.net {
            net.set_all_links(Link::default());
        }
    }

    pub(crate) fn restore_distance(&self) {
        if let Some((net, network)) = self.net.as_ref().zip(self.surroundings.network) {
            net.set_all_links(network.between_members);
        }
    }

    /// Resets connections, cuts a direction or steps a clock, if the surroundings have any of that. Returns a line for
    /// the log.
    pub(crate) fn disturb(&mut self) -> Option<String> {
        let network = self.surroundings.network.unwrap_or_default();
        let mut possible = Vec::new();
        possible.extend(network.has_resets.then_some(Disturbance::Reset));
        possible.extend(network.has_cuts.then_some(Disturbance::Cut));
        possible.extend(self.wrong_clocks.first().map(|_| Disturbance::ClockStep));
        match *possible.choose(&mut self.rng)? {
            Disturbance::Reset => self.reset(),
            Disturbance::Cut => self.cut(),
            Disturbance::ClockStep => self.step_clock(),
        }
    }

    /// Ends all cuts now.
    pub(crate) fn heal(&self) {
        if let Some(net) = &self.net {
            net.heal();
        }
    }

    /// Takes the power from these members at once, and gives it back. Their disks keep some of what was not
    /// synced. They do not start again. A member without a
    /// disk of its own is only killed.
    pub(crate) fn lose_power(&mut self, members: &mut [&mut Server]) {
        let mut rng = ChaCha8Rng::from_rng(&mut self.rng);
        let volumes: Vec<&Volume> = members.iter().filter_map(|member| self.volume(member)).collect();
        volumes.iter().for_each(|volume| volume.write_back_some(&mut rng));
        members.iter().for_each(|member| member.begin_kill());
        volumes.iter().for_each(|volume| volume.cut_power());
        members.iter_mut().for_each(|member| member.kill());
        volumes.iter().for_each(|volume| volume.restore_power());
    }

    fn machine(&self, member: &Server) -> &Machine {
        self.machines.get(&member.data_dir()).expect("the member was placed in this world")
    }

    fn route(&self, number: usize, url: &str) -> String {
        let Some((net, network)) = self.net.as_ref().zip(self.surroundings.network) else {
            return url.to_owned();
        };
        let (scheme_and_host, port) = url.rsplit_once(':').expect("a URL with a port");
        net.set_links([(OUTSIDE, number), (number, OUTSIDE)], network.to_tools);
        let port =
            net.expose_to(OUTSIDE, number, port.parse().expect("a port")).expect("the loopback has ports");
        format!("{scheme_and_host}:{port}")
    }

    fn make_wrong_clock(&mut self) -> Option<WallClock> {
        let error_s = self.surroundings.clock_error?.draw_s(&mut self.rng);
        let clock = WallClock::new(if self.rng.random() { error_s } else { -error_s })?;
        self.wrong_clocks.push(clock.clone());
        Some(clock)
    }

    /// Draws a direction that has carried bytes since the last disturbance.
    fn draw_busy_direction(&mut self) -> Option<Direction> {
        let net = self.net.as_ref()?;
        let numbers = || (0..self.machines.len()).chain([OUTSIDE]);
        let mut busy = Vec::new();
        for direction in numbers().flat_map(|from| numbers().map(move |to| (from, to))) {
            let bytes = net.carried(direction);
            let bytes_before = self.carried_bytes.insert(direction, bytes).unwrap_or(0);
            if bytes > bytes_before {
                busy.push(direction);
            }
        }
        busy.into_iter().choose(&mut self.rng)
    }

    fn reset(&mut self) -> Option<String> {
        let direction = self.draw_busy_direction()?;
        let count = self.net.as_ref()?.reset([direction]);
        Some(format!("{count} connections {} are reset", describe(direction)))
    }

    fn cut(&mut self) -> Option<String> {
        let direction = self.draw_busy_direction()?;
        let elections = self.rng.random_range(0.0..CUT_ELECTIONS_MAX);
        let time = self.surroundings.election_timeout().mul_f64(elections).min(CUT_TIME_MAX);
        let net = self.net.clone()?;
        net.set([direction], Way::Held);
        tokio::spawn(async move {
            tokio::time::sleep(time).await;
            net.set([direction], Way::Open);
        });
        Some(format!("nothing passes {} for {time:.1?}", describe(direction)))
    }

    /// Steps a clock across the right time, so its steps go both ways in turn.
    fn step_clock(&mut self) -> Option<String> {
        let error_s = self.surroundings.clock_error?.draw_s(&mut self.rng);
        let clock = self.wrong_clocks.choose(&mut self.rng)?;
        let before_s = clock.offset_s();
        clock.set(-before_s.signum() * error_s);
        Some(format!("a clock steps from {before_s:+} s to {:+} s", clock.offset_s()))
    }
}

fn describe((from, to): Direction) -> String {
    let name = |number| if number == OUTSIDE { "the tools".to_owned() } else { format!("machine {number}") };
    format!("from {} to {}", name(from), name(to))
}

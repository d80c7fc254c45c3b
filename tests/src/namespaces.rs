// SPDX-License-Identifier: Apache-2.0
//! A network of namespaces: each member of a test has its own namespace, with one link to a router between them. The
//! router can lose packets, which a proxy on the loopback cannot do.
//!
//! Owns      the namespaces, whose names contain the process id, and everything in them. Tests reach the members
//!           through a link of their own.
//! Holds     1. packets are lost on the way: neither end learns of it, and no connection is closed;
//!           2. dropping this removes everything. The next test removes what a killed process left behind.
//! Never     changes an address, a route or a setting of the machine, except the route to its own network.
//!
//! The network is a part of 198.18.0.0/15, which is reserved for tests (RFC 2544). Link 0 belongs to the tests, link
//! `n + 1` to member `n`. Of the four addresses of a link, the second is the router's, and the third belongs to the
//! other end.

use std::path::Path;
use std::process::Command;

use crate::setup::{SetupError, run};

/// The prefix of every name.
const MARK: &str = "cairn-";

/// Links and namespaces. They exist until this value is dropped.
#[derive(Debug)]
pub struct Namespaces {
    pid: u32,
    members: usize,
    /// Directions in which the router loses every packet.
    lost: Vec<(usize, usize)>,
    down: Vec<usize>,
}

impl Namespaces {
    /// Makes a network of `members` members. At first it loses nothing.
    ///
    /// # Errors
    /// If this machine does not support or allow it. The text says what is missing.
    pub fn make(members: usize) -> Result<Namespaces, SetupError> {
        sweep()?;
        // From here on, a drop removes the parts that exist.
        let net = Namespaces { pid: std::process::id(), members, lost: Vec::new(), down: Vec::new() };
        let router = net.router();
        ip(&["netns", "add", &router])?;
        // Without this route the router would answer that a member with a lost link is unreachable.
        in_namespace(&router, &["sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward"])?;
        ip(&["-n", &router, "route", "add", "blackhole", &net.prefix()])?;
        ip(&["link", "add", &net.own_link(), "type", "veth", "peer", "name", "l0", "netns", &router])?;
        net.raise_router(0)?;
        ip(&["address", "add", &format!("{}/30", net.address(0, 2)), "dev", &net.own_link()])?;
        ip(&["link", "set", &net.own_link(), "up"])?;
        ip(&["route", "add", &net.prefix(), "via", &net.address(0, 1), "dev", &net.own_link()])?;
        for member in 0..members {
            let namespace = net.namespace(member);
            let link = format!("l{}", member + 1);
            ip(&["netns", "add", &namespace])?;
            ip(&[
                "-n", &router, "link", "add", &link, "type", "veth", "peer", "name", "eth0", "netns",
                &namespace,
            ])?;
            net.raise_router(member + 1)?;
            ip(&["-n", &namespace, "address", "add", &format!("{}/30", net.host(member)), "dev", "eth0"])?;
            ip(&["-n", &namespace, "link", "set", "lo", "up"])?;
            ip(&["-n", &namespace, "link", "set", "eth0", "up"])?;
            ip(&["-n", &namespace, "route", "add", "default", "via", &net.address(member + 1, 1)])?;
        }
        Ok(net)
    }

    /// Returns the address of a member.
    pub fn host(&self, member: usize) -> String {
        self.address(member + 1, 2)
    }

    /// Returns the command prefix that runs a program in a member's namespace.
    pub fn within(&self, member: usize) -> Vec<String> {
        ["ip", "netns", "exec", &self.namespace(member)].map(str::to_owned).to_vec()
    }

    /// Starts losing every packet from one member to another.
    ///
    /// # Panics
    /// If the router refuses.
    pub fn lose(&mut self, from: usize, to: usize) {
        self.rule("add", from, to).expect("the router is ours");
        self.lost.push((from, to));
    }

    /// Takes a member's link down. Its connections stay open, and no packet passes.
    ///
    /// # Panics
    /// If the router refuses.
    pub fn take_down(&mut self, member: usize) {
        self.set_link(member, "down").expect("the router is ours");
        self.down.push(member);
    }

    /// Ends all losses.
    ///
    /// # Panics
    /// If the router refuses.
    pub fn heal(&mut self) {
        for (from, to) in std::mem::take(&mut self.lost) {
            self.rule("delete", from, to).expect("the rule is there");
        }
        for member in std::mem::take(&mut self.down) {
            self.set_link(member, "up").expect("the link is there");
        }
    }

    fn rule(&self, what: &str, from: usize, to: usize) -> Result<(), SetupError> {
        let from = self.host(from);
        let to = self.host(to);
        ip(&["-n", &self.router(), "rule", what, "from", &from, "to", &to, "type", "blackhole"]).map(drop)
    }

    fn set_link(&self, member: usize, how: &str) -> Result<(), SetupError> {
        ip(&["-n", &self.router(), "link", "set", &format!("l{}", member + 1), how]).map(drop)
    }

    /// Sets up the router's end of a link.
    fn raise_router(&self, link: usize) -> Result<(), SetupError> {
        let router = self.router();
        let name = format!("l{link}");
        ip(&["-n", &router, "address", "add", &format!("{}/30", self.address(link, 1)), "dev", &name])?;
        ip(&["-n", &router, "link", "set", &name, "up"]).map(drop)
    }

    fn router(&self) -> String {
        format!("{MARK}{}-router", self.pid)
    }

    fn namespace(&self, member: usize) -> String {
        format!("{MARK}{}-m{member}", self.pid)
    }

    /// Returns the name of the tests' own link. A link name has at most 15 bytes.
    fn own_link(&self) -> String {
        format!("{MARK}{}", self.pid)
    }

    fn network(&self) -> String {
        format!("198.{}.{}", 18 + (self.pid >> 8 & 1), self.pid & 0xff)
    }

    fn prefix(&self) -> String {
        format!("{}.0/24", self.network())
    }

    fn address(&self, link: usize, end: usize) -> String {
        format!("{}.{}", self.network(), 4 * link + end)
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        // Deleting a namespace also deletes its links, and their other ends.
        let members = (0..self.members).map(|member| self.namespace(member));
        for name in members.chain([self.router()]) {
            // This fails if the namespace was never made.
            ip(&["netns", "delete", &name]).ok();
        }
        ip(&["link", "delete", &self.own_link()]).ok();
    }
}

/// Returns the names of namespaces and links that test processes have made. With `pid`, only those of that process.
///
/// # Errors
/// If `ip` cannot list them.
pub fn names(pid: Option<u32>) -> Result<Vec<String>, SetupError> {
    let listing = format!("{}{}", ip(&["netns", "list"])?, ip(&["-o", "link", "show", "type", "veth"])?);
    let words = listing.split(|c: char| c.is_whitespace() || c == ':' || c == '@');
    let of = |name: &&str| pid_of(name).is_some_and(|of| pid.is_none_or(|pid| pid == of));
    Ok(words.filter(of).map(str::to_owned).collect())
}

fn pid_of(name: &str) -> Option<u32> {
    name.strip_prefix(MARK)?.split('-').next()?.parse().ok()
}

/// Removes what ended processes left behind.
fn sweep() -> Result<(), SetupError> {
    for name in names(None)? {
        let gone = pid_of(&name).is_some_and(|pid| !Path::new(&format!("/proc/{pid}")).exists());
        if gone {
            // Deleting a namespace may already have deleted its link, and the other way round.
            ip(&["netns", "delete", &name]).ok();
            ip(&["link", "delete", &name]).ok();
        }
    }
    Ok(())
}

fn in_namespace(namespace: &str, command: &[&str]) -> Result<String, SetupError> {
    ip(&[&["netns", "exec", namespace], command].concat())
}

fn ip(args: &[&str]) -> Result<String, SetupError> {
    run(Command::new("ip").args(args))
}

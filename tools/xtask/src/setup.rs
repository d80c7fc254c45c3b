// SPDX-License-Identifier: Apache-2.0
//! Installs the programs that the checks need and a fresh machine lacks.
//!
//! Owns      the list of those programs, and their private copies in `target/tools`.
//! Holds     1. it changes the system only as root, and only with `apt-get`;
//!           2. under `CI=true` a program that stays missing ends the run. Elsewhere its tests count as skipped.
//! Never     calls `sudo`, or replaces a program that works.

use std::env;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::runner::cargo;
use crate::{Outcome, TaskError, root};

struct Requirement {
    name: &'static str,
    /// The parts of `cargo xtask test` that use it.
    parts: &'static [&'static str],
    /// A shell command that succeeds if the program is there.
    probe: &'static str,
    /// The first installer that the machine allows and that succeeds is the last one tried.
    installers: &'static [Installer],
}

enum Installer {
    /// Packages of Debian, with spaces between them.
    Apt(&'static str),
    /// A package of conda-forge.
    Conda(&'static str),
    /// A program of crates.io.
    Cargo(&'static str),
    /// Packages of PyPI, with spaces between them.
    Pip(&'static str),
    /// A component of the toolchain.
    Rustup(&'static str),
}
use Installer::{Apt, Cargo, Conda, Pip, Rustup};

/// Too many tests use these programs to go on without them.
const INDISPENSABLE: [&str; 4] = ["rustfmt", "clippy", "python3", "curl"];

#[rustfmt::skip]
const REQUIREMENTS: &[Requirement] = &[
    Requirement { name: "rustfmt",    parts: &["fmt"],               probe: "cargo fmt --version",    installers: &[Rustup("rustfmt")] },
    Requirement { name: "clippy",     parts: &["lint", "rustdoc"],   probe: "cargo clippy --version", installers: &[Rustup("clippy")] },
    Requirement { name: "cargo-deny", parts: &["supply"],            probe: "cargo-deny --version",   installers: &[Conda("cargo-deny=0.19"), Cargo("cargo-deny@0.19.0")] },
    Requirement { name: "python3",    parts: &["python", "unit", "process"], probe: "python3 --version",      installers: &[Apt("python3")] },
    Requirement { name: "curl",       parts: &["daemon", "process"], probe: "curl --version",         installers: &[Apt("curl"), Conda("curl")] },
    Requirement { name: "venv",       parts: &["python", "process"], probe: "python3 -c 'import venv, ensurepip'", installers: &[Apt("python3-venv")] },
    Requirement { name: "mypy",       parts: &["python"],            probe: "target/tools/mypy/bin/ruff --version", installers: &[Pip("mypy==2.5.0 ruff==0.17.8")] },
    // Debian's Go is too old for etcd's client.
    process_needs("go", "go version", &[Conda("go-nocgo")]),
    process_needs("npm", "node --version && npm --version", &[Conda("nodejs"), Apt("nodejs npm")]),
    process_needs(
        "protoc",
        "protoc --descriptor_set_out=/dev/null google/protobuf/descriptor.proto",
        &[Apt("protobuf-compiler libprotobuf-dev"), Conda("libprotobuf")],
    ),
    process_needs("chromium", "chromium --version", &[Apt("chromium fonts-dejavu-core")]),
    process_needs("weed", "weed version", &[Conda("seaweedfs")]),
    process_needs("minio", "minio --version", &[Conda("minio-server")]),
    process_needs("faketime", "command -v faketime", &[Apt("faketime")]),
    process_needs("logrotate", "command -v logrotate", &[Apt("logrotate")]),
    process_needs("valgrind", "command -v valgrind && command -v strace", &[Apt("valgrind strace")]),
    process_needs("zstd", "command -v zstd", &[Apt("zstd"), Conda("zstd")]),
    // The tests that use the rest need root anyway.
    Requirement {
        name: "mkfs",
        parts: &["daemon", "process"],
        probe: "command -v mkfs.ext4 && command -v chattr && command -v mkfs.xfs && command -v mkfs.btrfs",
        installers: &[Apt("e2fsprogs xfsprogs btrfs-progs")],
    },
    process_needs("ip", "command -v ip", &[Apt("iproute2")]),
    process_needs("mmdebstrap", "command -v mmdebstrap", &[Apt("mmdebstrap")]),
    process_needs("dpkg-shlibdeps", "command -v dpkg-shlibdeps", &[Apt("dpkg-dev")]),
    process_needs("openssl", "command -v openssl", &[Apt("openssl")]),
    process_needs("pgrep", "command -v pgrep", &[Apt("procps")]),
    process_needs("umoci", "command -v umoci", &[Apt("umoci")]),
    process_needs("yaml", "/usr/bin/python3 -c 'import yaml'", &[Apt("python3-yaml")]),
];

const fn process_needs(
    name: &'static str,
    probe: &'static str,
    installers: &'static [Installer],
) -> Requirement {
    Requirement { name, parts: &["process"], probe, installers }
}

/// Installs what these parts need, as far as the machine allows.
pub fn install_for(parts: &[&str]) -> Outcome<()> {
    let is_ci = env::var_os("CI").is_some_and(|value| value == "true");
    for requirement in REQUIREMENTS.iter().filter(|each| each.parts.iter().any(|part| parts.contains(part))) {
        let name = requirement.name;
        if requirement.is_met() || requirement.install() {
            continue;
        }
        let remedies: Vec<String> = requirement.installers.iter().map(Installer::describe).collect();
        let message = format!("{name} is missing. To install it, {}", remedies.join(", or "));
        if is_ci || INDISPENSABLE.contains(&name) {
            return Err(TaskError::Missing(message));
        }
        println!("{message}. Its tests are skipped.");
    }
    Ok(())
}

/// Returns true if the program with this name in [`REQUIREMENTS`] works.
pub fn is_installed(name: &str) -> bool {
    REQUIREMENTS.iter().any(|requirement| requirement.name == name && requirement.is_met())
}

/// Returns the path of a program in the private copy of a requirement.
pub fn private_program(requirement: &str, program: &str) -> PathBuf {
    home_of(requirement).join("bin").join(program)
}

fn home_of(requirement: &str) -> PathBuf {
    root().join("target/tools").join(requirement)
}

/// Returns `PATH` with the private copies at its end.
pub fn search_path() -> OsString {
    let mut path = env::var_os("PATH").unwrap_or_default();
    for bin in REQUIREMENTS.iter().map(|each| each.home().join("bin")).filter(|bin| bin.is_dir()) {
        path.push(":");
        path.push(bin);
    }
    path
}

impl Requirement {
    fn is_met(&self) -> bool {
        let mut probe = Command::new("sh");
        probe.args(["-c", self.probe]).current_dir(root()).env("PATH", search_path());
        succeeds(probe.stdout(Stdio::null()).stderr(Stdio::null()))
    }

    fn install(&self) -> bool {
        println!("==== setup: {}", self.name);
        self.installers.iter().any(|installer| installer.run(&self.home()) && self.is_met())
    }

    fn home(&self) -> PathBuf {
        home_of(self.name)
    }
}

impl Installer {
    /// Returns false if the machine does not allow this installer, or if it fails. It prints its own errors.
    fn run(&self, home: &Path) -> bool {
        match *self {
            Apt(packages) => {
                let apt = |verb: &str| {
                    let mut apt = Command::new("apt-get");
                    apt.args([verb, "-qq"]).env("DEBIAN_FRONTEND", "noninteractive").stdout(Stdio::null());
                    apt
                };
                rustix::process::geteuid().is_root()
                    && succeeds(&mut apt("update"))
                    && succeeds(
                        apt("install").args(["-y", "--no-install-recommends"]).args(packages.split(' ')),
                    )
            }
            Conda(package) => {
                let create = ["create", "-qy", "--override-channels", "-c", "conda-forge", package, "-p"];
                succeeds(Command::new("micromamba").args(create).arg(home))
            }
            Cargo(package) => {
                let mut install = cargo(&root(), &["install", "--quiet", "--locked", "--debug", package]);
                succeeds(install.arg("--root").arg(home).env("CARGO_PROFILE_DEV_DEBUG", "false"))
            }
            Pip(packages) => {
                succeeds(Command::new("python3").args(["-m", "venv"]).arg(home))
                    && succeeds(
                        Command::new(home.join("bin/pip")).args(["install", "-qq"]).args(packages.split(' ')),
                    )
            }
            Rustup(component) => {
                succeeds(Command::new("rustup").args(["component", "add", component]).current_dir(root()))
            }
        }
    }

    fn describe(&self) -> String {
        match self {
            Apt(packages) => format!("run `apt-get install {packages}` as root"),
            Conda(package) => format!("put `micromamba` on the PATH, which fetches `{package}`"),
            Cargo(package) => format!("run `cargo install --locked {package}`"),
            Pip(packages) => format!("let `pip` in a virtual environment fetch `{packages}`"),
            Rustup(component) => format!("run `rustup component add {component}`"),
        }
    }
}

fn succeeds(command: &mut Command) -> bool {
    command.status().is_ok_and(|status| status.success())
}

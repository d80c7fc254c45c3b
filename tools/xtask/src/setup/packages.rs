// SPDX-License-Identifier: Apache-2.0
//! The tools that the slower checks expect on the `PATH`, and how to install them.
//!
//! Owns      the list of those packages, and their private copies in `target/tools`.
//! Holds     it changes the system only with `rustup`, and as root with `apt-get`.
//! Never     calls `sudo`, or replaces a tool that works.

use std::env;
use std::ffi::OsString;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::LazyLock;

use super::home_of;
use crate::root;
use crate::runner::cargo;

pub(super) struct Package {
    pub name: &'static str,
    /// The parts of `cargo xtask test` that use it. Fixtures and the rows of `tests/full.tsv` ask for it by name.
    pub groups: &'static [&'static str],
    /// A shell command that succeeds if the tool is there.
    probe: &'static str,
    /// They are tried in this order, until one succeeds.
    installers: &'static [Installer],
}

enum Installer {
    /// Debian packages, with spaces between them.
    Apt(&'static str),
    /// A Debian package that is only unpacked, because its installation would start a server on all interfaces.
    Unpack(&'static str),
    /// A package of conda-forge.
    Conda(&'static str),
    /// A binary crate.
    Cargo(&'static str),
    /// The arguments of `rustup`.
    Rustup(&'static str),
}
use Installer::{Apt, Cargo, Conda, Rustup, Unpack};

/// Too many tests use these tools to go on without them.
const INDISPENSABLE: [&str; 4] = ["rustfmt", "clippy", "python3", "curl"];

const PROCESS: &[&str] = &["process"];
/// The builds of these parts run clippy.
const COMPILING_PARTS: &[&str] =
    &["cargo", "unit", "daemon", "process", "fuzz", "sim", "lint", "api", "package"];

pub(super) const PACKAGES: &[Package] = &[
    package("rustfmt", &["fmt"], "cargo fmt --version", &[Rustup("component add rustfmt")]),
    package("clippy", COMPILING_PARTS, "cargo clippy --version", &[Rustup("component add clippy")]),
    package(
        "cargo-deny",
        &["supply"],
        "cargo-deny --version",
        &[Conda("cargo-deny=0.19"), Cargo("cargo-deny@0.19.0")],
    ),
    package("python3", &["unit", "api", "process"], "python3 --version", &[Apt("python3")]),
    package("curl", &["daemon", "process"], "curl --version", &[Apt("curl"), Conda("curl")]),
    package("venv", &[], "python3 -c 'import venv, ensurepip'", &[Apt("python3-venv")]),
    // Debian's Go is too old for etcd's client.
    package("go", &[], "go version", &[Conda("go-nocgo")]),
    package("npm", &[], "node --version && npm --version", &[Conda("nodejs"), Apt("nodejs npm")]),
    package(
        "protoc",
        PROCESS,
        "protoc --descriptor_set_out=/dev/null google/protobuf/descriptor.proto",
        &[Apt("protobuf-compiler libprotobuf-dev"), Conda("libprotobuf")],
    ),
    package("chromium", PROCESS, "chromium --version", &[Apt("chromium fonts-dejavu-core")]),
    package("weed", PROCESS, "weed version", &[Conda("seaweedfs")]),
    package("minio", PROCESS, "minio --version", &[Conda("minio-server")]),
    package("faketime", PROCESS, "command -v faketime", &[Apt("faketime")]),
    package("logrotate", PROCESS, "command -v logrotate", &[Apt("logrotate")]),
    package("valgrind", PROCESS, "command -v valgrind && command -v strace", &[Apt("valgrind strace")]),
    package("zstd", PROCESS, "command -v zstd", &[Apt("zstd"), Conda("zstd")]),
    package("mdbook", PROCESS, "mdbook --version", &[Conda("mdbook=0.5"), Cargo("mdbook@0.5.2")]),
    package("lychee", PROCESS, "lychee --version", &[Conda("lychee=0.23"), Cargo("lychee@0.23.0")]),
    // The tests that use these need root anyway.
    package(
        "mkfs",
        &["daemon", "process"],
        "command -v mkfs.ext4 && command -v chattr && command -v mkfs.xfs && command -v mkfs.btrfs",
        &[Apt("e2fsprogs xfsprogs btrfs-progs")],
    ),
    package("ip", PROCESS, "command -v ip", &[Apt("iproute2")]),
    package("mmdebstrap", &[], "command -v mmdebstrap", &[Apt("mmdebstrap")]),
    package("dpkg-shlibdeps", PROCESS, "command -v dpkg-shlibdeps", &[Apt("dpkg-dev")]),
    package("openssl", PROCESS, "command -v openssl", &[Apt("openssl")]),
    package("pgrep", PROCESS, "command -v pgrep", &[Apt("procps")]),
    package("umoci", PROCESS, "command -v umoci", &[Apt("umoci")]),
    package("yaml", PROCESS, "/usr/bin/python3 -c 'import yaml'", &[Apt("python3-yaml")]),
    // Only rows of `tests/full.tsv` use the rest.
    package("maven", &[], "command -v mvn && command -v javac", &[Apt("default-jdk-headless maven")]),
    package("nft", &[], "command -v nft", &[Apt("nftables")]),
    package("ssh", &[], "command -v ssh && command -v ssh-keygen", &[Apt("openssh-client")]),
    package("nghttp", &[], "command -v nghttp", &[Apt("nghttp2-client")]),
    package(
        "grpc-cpp",
        &[],
        "command -v g++ && command -v make && command -v grpc_cpp_plugin && pkg-config grpc++ protobuf-lite",
        &[Apt("g++ make pkg-config libgrpc++-dev libprotobuf-dev protobuf-compiler-grpc")],
    ),
    package("postgresql", &[], "test -d /usr/lib/postgresql", &[Apt("postgresql")]),
    package("prometheus", &[], "command -v prometheus", &[Unpack("prometheus")]),
    package("jsonnet", &[], "command -v jsonnet", &[Apt("jsonnet")]),
    package(
        "arm-tools",
        &[],
        "command -v qemu-aarch64 && command -v aarch64-linux-gnu-gcc",
        &[Apt("qemu-user gcc-aarch64-linux-gnu libc6-dev-arm64-cross")],
    ),
    package(
        "arm-target",
        &[],
        "test -d \"$(rustc --print target-libdir --target aarch64-unknown-linux-gnu)\"",
        &[Rustup("target add aarch64-unknown-linux-gnu")],
    ),
];

const fn package(
    name: &'static str,
    groups: &'static [&'static str],
    probe: &'static str,
    installers: &'static [Installer],
) -> Package {
    Package { name, groups, probe, installers }
}

/// Returns true if the package with this name works.
pub(crate) fn is_installed(name: &str) -> bool {
    PACKAGES.iter().any(|package| package.name == name && package.is_installed())
}

/// Returns `PATH` with the private copies at its end.
pub(crate) fn search_path() -> OsString {
    let mut path = env::var_os("PATH").unwrap_or_default();
    for bin in PACKAGES.iter().map(|each| home_of(each.name).join("bin")).filter(|bin| bin.is_dir()) {
        path.push(":");
        path.push(bin);
    }
    path
}

impl Package {
    pub(super) fn is_installed(&self) -> bool {
        let mut probe = Command::new("sh");
        probe.args(["-c", self.probe]).current_dir(root()).env("PATH", search_path());
        succeeds(probe.stdout(Stdio::null()).stderr(Stdio::null()))
    }

    pub(super) fn is_indispensable(&self) -> bool {
        INDISPENSABLE.contains(&self.name)
    }

    /// Returns true if the tool works afterwards.
    pub(super) fn install(&self) -> bool {
        println!("==== setup: {}", self.name);
        self.installers.iter().any(|installer| installer.run(&home_of(self.name)) && self.is_installed())
    }

    /// Says where the package would come from.
    pub(super) fn source(&self) -> String {
        Vec::from_iter(self.installers.iter().map(Installer::source)).join(", or ")
    }

    /// Says how to get the package by hand.
    pub(super) fn remedy(&self) -> String {
        let remedies = Vec::from_iter(self.installers.iter().map(Installer::remedy));
        format!("{} is missing. To install it, {}", self.name, remedies.join(", or "))
    }
}

/// The first use updates the index of Debian's packages, which only root may do.
static HAS_INDEX: LazyLock<bool> =
    LazyLock::new(|| rustix::process::geteuid().is_root() && succeeds(&mut apt_get("update")));

impl Installer {
    /// Returns false if the machine does not allow this installer, or if it fails. It prints its own errors.
    fn run(&self, home: &Path) -> bool {
        match *self {
            Apt(packages) => {
                let mut install = apt_get("install");
                install.args(["-y", "--no-install-recommends"]).args(packages.split(' '));
                *HAS_INDEX && succeeds(&mut install)
            }
            Unpack(package) => {
                // Any other user may find an index that root has fetched.
                LazyLock::force(&HAS_INDEX);
                let script = r#"mkdir -p "$1"; cd "$1"; apt-get download -qq "$0"; dpkg-deb -x ./*.deb .; ln -sfn usr/bin bin"#;
                succeeds(Command::new("sh").args(["-ec", script, package]).arg(home))
            }
            Conda(package) => {
                let create = ["create", "-qy", "--override-channels", "-c", "conda-forge", package, "-p"];
                succeeds(Command::new("micromamba").args(create).arg(home))
            }
            Cargo(package) => {
                let mut install = cargo(&root(), &["install", "--quiet", "--locked", "--debug", package]);
                succeeds(install.arg("--root").arg(home).env("CARGO_PROFILE_DEV_DEBUG", "false"))
            }
            Rustup(args) => succeeds(Command::new("rustup").args(args.split(' ')).current_dir(root())),
        }
    }

    fn source(&self) -> String {
        match self {
            Unpack(package) => format!("unpacked from Debian: {package}"),
            Apt("postgresql") => "apt-get: postgresql, which starts a server on localhost".to_owned(),
            Apt(packages) => format!("apt-get: {packages}"),
            Conda(package) => format!("micromamba: {package}"),
            Cargo(package) => format!("cargo: {package}"),
            Rustup(args) => format!("rustup {args}"),
        }
    }

    fn remedy(&self) -> String {
        match self {
            Unpack(package) => format!("put the binaries of {package} on the PATH"),
            Apt(packages) => format!("run `apt-get install {packages}` as root"),
            Conda(package) => format!("put `micromamba` on the PATH, which fetches `{package}`"),
            Cargo(package) => format!("run `cargo install --locked {package}`"),
            Rustup(args) => format!("run `rustup {args}`"),
        }
    }
}

fn apt_get(verb: &str) -> Command {
    let mut apt = Command::new("apt-get");
    apt.args([verb, "-qq"]).env("DEBIAN_FRONTEND", "noninteractive").stdout(Stdio::null());
    apt
}

fn succeeds(command: &mut Command) -> bool {
    command.status().is_ok_and(|status| status.success())
}

// SPDX-License-Identifier: Apache-2.0
//! `cargo xtask dist`: the files of a release.
//!
//! Owns      the tree of stripped programs, manuals and manifests, and the archives of it.
//! Holds     the archive, the Debian package and the image have the same programs, byte for byte.
//! Never     publishes anything, or needs root or a daemon.

mod debian;
mod image;
mod manuals;
mod pgo;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::runner::{at, cargo};
use crate::{Outcome, TaskError, root};

pub(crate) use debian::cargo_deb_install;

pub const VERSION: &str = env!("CARGO_PKG_VERSION");
pub const PROGRAMS: [&str; 4] = ["cairn", "cairnctl", "engine", "cairn-bench"];
const PACKAGES: [&str; 4] = ["cairn", "cairnctl", "cairn-engine-tool", "cairn-bench"];
/// The other names of `cairnctl`.
const LINKS: [&str; 2] = ["etcdctl", "etcdutl"];
/// The processor, as Debian and OCI name it.
const ARCH: &str = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
const DAEMON_BYTES_MAX: u64 = 25_000_000;
/// Keeps the builder's name and umask out of an archive.
const TAR: [&str; 6] =
    ["--create", "--sort=name", "--owner=0", "--group=0", "--numeric-owner", "--mode=u+w,go-w,a+rX"];

/// Makes all files, from a new build or from the programs in `from`. Returns false if a new daemon is too large.
pub fn run(from: Option<&Path>) -> Outcome<bool> {
    debian::cargo_deb()?;
    let profdata = pgo::find_profdata()?;
    let built = match from {
        Some(dir) => PROGRAMS.map(|name| dir.join(name)),
        None => build(profdata.as_deref())?,
    };
    let release = Release::stage(&built, &root().join("target/packages"))?;
    let files = [release.archive()?, release.debug_archive()?, release.debian(1)?, release.image()?];
    let sums = output(
        Command::new("sha256sum")
            .current_dir(&release.out)
            .args(files.iter().filter_map(|file| file.file_name())),
    )?;
    write(&release.out.join("SHA256SUMS"), &sums)?;
    for file in &files {
        println!("{:6.1} MB  {}", bytes(file)? as f64 / 1e6, file.display());
    }
    let daemon = bytes(&release.program("cairn"))?;
    println!(
        "{:6.1} MB  the daemon; a release must stay under {} MB",
        daemon as f64 / 1e6,
        DAEMON_BYTES_MAX / 1_000_000
    );
    if from.is_none() && profdata.is_none() {
        println!("The daemon was built without a profile, so it needs more CPU time.");
        println!("For a release, run `rustup component add llvm-tools`, or set LLVM_PROFDATA.");
    }
    Ok(from.is_some() || daemon < DAEMON_BYTES_MAX)
}

/// Builds the [`PROGRAMS`]. With `llvm-profdata`, a profile guides the build of the daemon.
fn build(profdata: Option<&Path>) -> Outcome<[PathBuf; 4]> {
    let [_daemon, tools @ ..] = &PACKAGES;
    let packages = if profdata.is_some() { &tools[..] } else { &PACKAGES[..] };
    let mut build = cargo(&root(), &["build", "--locked", "--profile=dist", "--target-dir=target"]);
    output(build.args(packages.iter().map(|name| format!("--package={name}"))))?;
    let mut built = PROGRAMS.map(|name| root().join("target/dist").join(name));
    if let Some(profdata) = profdata {
        let [daemon, .., bench] = &mut built;
        *daemon = pgo::build_daemon(profdata, bench)?;
    }
    Ok(built)
}

/// The staged files of a release. Dropping it removes them, and leaves what was made from them.
pub struct Release {
    out: PathBuf,
    work: PathBuf,
    /// Has `bin` and `share`, like `/usr/local`.
    tree: PathBuf,
}

fn name() -> String {
    format!("cairn-{VERSION}-linux-{ARCH}")
}

impl Release {
    /// Takes the built [`PROGRAMS`]. It empties the absolute directory `out`, and works there.
    pub fn stage(built: &[PathBuf; 4], out: &Path) -> Outcome<Release> {
        if let Some(missing) = built.iter().find(|file| !file.is_file()) {
            return Err(TaskError::Missing(format!(
                "{} is missing: build the packages {}",
                missing.display(),
                PACKAGES.join(", ")
            )));
        }
        if out.exists() {
            fs::remove_dir_all(out).map_err(|e| at(out, &e))?;
        }
        let work = out.join("work");
        let release = Release { out: out.to_owned(), tree: work.join(name()), work };
        for (program, file) in PROGRAMS.iter().zip(built) {
            let debug = release.work.join(format!("debug/{}/bin/{program}.debug", name()));
            output(Command::new("objcopy").arg("--only-keep-debug").arg(file).arg(with_parent(&debug)?))?;
            let strip = ["--strip-all", "--add-gnu-debuglink"];
            output(
                Command::new("objcopy")
                    .args(strip)
                    .args([&debug, file])
                    .arg(with_parent(&release.program(program))?),
            )?;
        }
        LINKS.iter().try_for_each(|name| link("cairnctl", &release.program(name)))?;
        manuals::make(&release, &built[2].with_file_name("engine-docs"))?;
        for page in ["README.md", "CHANGELOG.md", "COMPATIBILITY.md", "SECURITY.md", "LICENSE", "docs"] {
            copy(&root().join(page), &release.tree.join("share/doc/cairn").join(page))?;
        }
        for folder in ["kubernetes", "monitoring"] {
            copy(&root().join("tools/dist").join(folder), &release.tree.join("share/cairn").join(folder))?;
        }
        Ok(release)
    }

    pub fn archive(&self) -> Outcome<PathBuf> {
        tar(&self.work, &[&name()], self.out.join(format!("{}.tar.gz", name())))
    }

    /// Unpacked over the archive, it puts the debug information of each program where debuggers look for it.
    pub fn debug_archive(&self) -> Outcome<PathBuf> {
        tar(&self.work.join("debug"), &[&name()], self.out.join(format!("{}-debug.tar.gz", name())))
    }

    fn program(&self, name: &str) -> PathBuf {
        self.tree.join("bin").join(name)
    }
}

impl Drop for Release {
    fn drop(&mut self) {
        // The next run removes what is left.
        fs::remove_dir_all(&self.work).ok();
    }
}

fn output(command: &mut Command) -> Outcome<String> {
    let done = command.stderr(Stdio::inherit()).output();
    let done =
        done.map_err(|e| TaskError::failed(command.get_program().display(), format!("{e}: install it")))?;
    if !done.status.success() {
        return Err(TaskError::failed(format!("{command:?}"), done.status));
    }
    Ok(String::from_utf8_lossy(&done.stdout).into_owned())
}

fn tar(dir: &Path, names: &[&str], to: PathBuf) -> Outcome<PathBuf> {
    output(
        Command::new("tar")
            .current_dir(dir)
            .args(TAR)
            .args(["--auto-compress", "--file"])
            .arg(&to)
            .args(names),
    )?;
    Ok(to)
}

fn with_parent(file: &Path) -> Outcome<&Path> {
    file.parent().map_or(Ok(()), fs::create_dir_all).map_err(|e| at(file, &e))?;
    Ok(file)
}

fn write(file: &Path, text: &str) -> Outcome<()> {
    fs::write(with_parent(file)?, text).map_err(|e| at(file, &e))
}

fn copy(from: &Path, to: &Path) -> Outcome<()> {
    output(Command::new("cp").arg("-RLT").arg(from).arg(with_parent(to)?)).map(drop)
}

fn link(target: &str, name: &Path) -> Outcome<()> {
    std::os::unix::fs::symlink(target, with_parent(name)?).map_err(|e| at(name, &e))
}

fn bytes(file: &Path) -> Outcome<u64> {
    Ok(file.metadata().map_err(|e| at(file, &e))?.len())
}

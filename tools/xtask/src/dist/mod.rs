// SPDX-License-Identifier: Apache-2.0
//! `cargo xtask dist`: the files of a release.
//!
//! Owns      the tree of stripped programs, manuals and manifests, and the archives of it.
//! Holds     the archive, the Debian package and the image have the same programs, byte for byte.
//! Never     publishes anything, or needs root or a daemon.

mod arch;
mod debian;
mod image;
mod manuals;
mod pgo;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::runner::{at, cargo};
use crate::setup::{self, Consent};
use crate::{Outcome, TaskError, root};

pub use arch::Arch;

pub const VERSION: &str = env!("CARGO_PKG_VERSION");
pub const PROGRAMS: [&str; 4] = ["cairn", "cairnctl", "engine", "cairn-bench"];
const PACKAGES: [&str; 4] = ["cairn", "cairnctl", "cairn-engine-tool", "cairn-bench"];
/// The other names of `cairnctl`.
const LINKS: [&str; 2] = ["etcdctl", "etcdutl"];
/// Keeps the builder's name and umask out of an archive.
const TAR: [&str; 6] =
    ["--create", "--sort=name", "--owner=0", "--group=0", "--numeric-owner", "--mode=u+w,go-w,a+rX"];

/// Where the programs of a release come from.
#[derive(Clone, Copy)]
pub enum Source<'a> {
    /// A new build for this machine's processor.
    Host,
    /// New builds for both processors, for a tag of the repository.
    Tag(&'a str),
    /// A directory that has them.
    Built(&'a Path),
}

/// Makes all files, and prints their sizes.
pub fn run(source: Source<'_>) -> Outcome<()> {
    if let Source::Tag(tag) = source
        && tag.strip_prefix('v') != Some(VERSION)
    {
        return Err(TaskError::failed(
            tag,
            format!("the sources have the version {VERSION}: tag them v{VERSION}"),
        ));
    }
    // It is a step of this build, and stays in `target`. So there is nothing to ask.
    setup::run(&["cargo-deb"], Consent::Given)?;
    setup::fixture_path("cargo-deb")?;
    let profdata = pgo::find_profdata()?;
    let builds = match source {
        Source::Built(dir) => vec![PROGRAMS.map(|name| dir.join(name))],
        Source::Host => vec![build(profdata.as_deref())?],
        // A missing cross compiler shows at once.
        Source::Tag(_) => vec![build_for(Arch::OTHER)?, build(profdata.as_deref())?],
    };
    let out = root().join("target/packages");
    if out.exists() {
        fs::remove_dir_all(&out).map_err(|e| at(&out, &e))?;
    }
    let mut files = BTreeSet::new();
    let mut daemon_bytes = 0;
    for built in &builds {
        let release = Release::stage(built, &out)?;
        files.extend([release.archive()?, release.debug_archive()?, release.debian(1)?]);
        files.extend([release.image()?, release.etcd_image()?, release.chart()?]);
        daemon_bytes = daemon_bytes.max(bytes(&release.program("cairn"))?);
    }
    let names = files.iter().filter_map(|file| file.file_name());
    write(&out.join("SHA256SUMS"), &output(Command::new("sha256sum").current_dir(&out).args(names))?)?;
    for file in &files {
        println!("{:6.1} MB  {}", bytes(file)? as f64 / 1e6, file.display());
    }
    println!("{:6.1} MB  the daemon", daemon_bytes as f64 / 1e6);
    let is_new = !matches!(source, Source::Built(_));
    if is_new && profdata.is_none() {
        println!("The daemon was built without a profile, so it needs more CPU time.");
        println!("For a release, run `rustup component add llvm-tools`, or set LLVM_PROFDATA.");
    }
    Ok(())
}

/// Builds the [`PROGRAMS`] for the other processor. They get no profile, because one from qemu would mislead.
pub fn build_for(arch: Arch) -> Outcome<[PathBuf; 4]> {
    let target = arch.rust_target();
    let linker = format!("--config=target.{target}.linker='{}'", arch.tool("gcc"));
    let mut build = cargo(&root(), &["build", "--locked", "--profile=dist", "--target-dir=target", &linker]);
    output(build.arg(format!("--target={target}")).args(PACKAGES.map(|name| format!("--package={name}"))))?;
    Ok(PROGRAMS.map(|name| root().join("target").join(&target).join("dist").join(name)))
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
    arch: Arch,
    out: PathBuf,
    work: PathBuf,
    /// Has `bin` and `share`, like `/usr/local`.
    tree: PathBuf,
}

impl Release {
    /// Takes the built [`PROGRAMS`]. It works in the absolute directory `out`.
    pub fn stage(built: &[PathBuf; 4], out: &Path) -> Outcome<Release> {
        if let Some(missing) = built.iter().find(|file| !file.is_file()) {
            return Err(TaskError::Missing(format!(
                "{} is missing: build the packages {}",
                missing.display(),
                PACKAGES.join(", ")
            )));
        }
        let arch = Arch::of_program(&built[0])?;
        let name = format!("cairn-{VERSION}-linux-{}", arch.name());
        let work = out.join("work");
        let release = Release { arch, out: out.to_owned(), tree: work.join(&name), work };
        for (program, file) in PROGRAMS.iter().zip(built) {
            let debug = release.work.join(format!("debug/{name}/bin/{program}.debug"));
            output(
                Command::new(arch.tool("objcopy"))
                    .arg("--only-keep-debug")
                    .arg(file)
                    .arg(with_parent(&debug)?),
            )?;
            let strip = ["--strip-all", "--add-gnu-debuglink"];
            output(
                Command::new(arch.tool("objcopy"))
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
        for folder in ["helm", "kubernetes", "monitoring"] {
            copy(&root().join("tools/dist").join(folder), &release.tree.join("share/cairn").join(folder))?;
        }
        Ok(release)
    }

    pub fn archive(&self) -> Outcome<PathBuf> {
        tar(&self.work, &[&self.name()], self.out.join(format!("{}.tar.gz", self.name())))
    }

    /// Unpacked over the archive, it puts the debug information of each program where debuggers look for it.
    pub fn debug_archive(&self) -> Outcome<PathBuf> {
        tar(&self.work.join("debug"), &[&self.name()], self.out.join(format!("{}-debug.tar.gz", self.name())))
    }

    /// Packs the Helm chart as `helm install` takes it. It is the same for every processor.
    pub fn chart(&self) -> Outcome<PathBuf> {
        tar(
            &self.tree.join("share/cairn/helm"),
            &["cairn"],
            self.out.join(format!("cairn-chart-{VERSION}.tar.gz")),
        )
    }

    fn name(&self) -> String {
        self.tree.file_name().unwrap_or_default().display().to_string()
    }

    fn command(&self, program: &str) -> Command {
        self.arch.command(&self.program(program))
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

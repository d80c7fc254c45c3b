// SPDX-License-Identifier: Apache-2.0
//! The processors of a release, and the tools for the one that this machine does not have.
//!
//! Owns      their names, and where Debian's cross packages put the linker and the libraries.
//! Never     installs a tool.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::output;
use crate::runner::at;
use crate::{Outcome, TaskError};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Arch {
    Amd64,
    Arm64,
}

impl Arch {
    pub const HOST: Arch = if cfg!(target_arch = "aarch64") { Arch::Arm64 } else { Arch::Amd64 };
    pub const OTHER: Arch = if cfg!(target_arch = "aarch64") { Arch::Amd64 } else { Arch::Arm64 };

    /// Reads the processor from the head of a program.
    pub fn of_program(file: &Path) -> Outcome<Arch> {
        let mut head = [0; 20];
        File::open(file).and_then(|mut file| file.read_exact(&mut head)).map_err(|e| at(file, &e))?;
        match u16::from_le_bytes([head[18], head[19]]) {
            62 => Ok(Arch::Amd64),
            183 => Ok(Arch::Arm64),
            _ => Err(TaskError::failed(file.display(), "it is no program for amd64 or arm64")),
        }
    }

    /// Returns the name that Debian and OCI use.
    pub fn name(self) -> &'static str {
        match self {
            Arch::Amd64 => "amd64",
            Arch::Arm64 => "arm64",
        }
    }

    fn machine(self) -> &'static str {
        match self {
            Arch::Amd64 => "x86_64",
            Arch::Arm64 => "aarch64",
        }
    }

    pub fn rust_target(self) -> String {
        format!("{}-unknown-linux-gnu", self.machine())
    }

    fn gnu_target(self) -> String {
        format!("{}-linux-gnu", self.machine())
    }

    /// Returns the name of a tool of gcc or binutils for this processor.
    pub(super) fn tool(self, name: &str) -> String {
        if self == Arch::HOST { name.to_owned() } else { format!("{}-{name}", self.gnu_target()) }
    }

    /// Returns the directory in which Debian's cross packages have the C library.
    fn sysroot(self) -> PathBuf {
        Path::new("/usr").join(self.gnu_target())
    }

    /// Returns a command that runs a program of this processor, if need be under qemu.
    pub fn command(self, program: &Path) -> Command {
        if self == Arch::HOST {
            return Command::new(program);
        }
        let mut qemu = Command::new(format!("qemu-{}", self.machine()));
        qemu.arg("-L").arg(self.sysroot()).arg(program);
        qemu
    }

    /// Returns the libraries that a program loads: each file here, and its path in an image.
    pub(super) fn libraries(self, program: &Path) -> Outcome<Vec<(PathBuf, PathBuf)>> {
        if self == Arch::HOST {
            let loaded = output(Command::new("ldd").arg(program))?;
            let paths = loaded.split_whitespace().filter_map(|word| word.strip_prefix('/'));
            return Ok(paths.map(|path| (Path::new("/").join(path), path.into())).collect());
        }
        let headers =
            output(Command::new(self.tool("readelf")).args(["-l", "-d"]).arg(program).env("LC_ALL", "C"))?;
        let after = |start: &'static str| {
            headers.lines().filter_map(move |line| line.split_once(start)?.1.strip_suffix(']'))
        };
        let loader = after("program interpreter: /").map(PathBuf::from);
        let needed =
            after("Shared library: [").map(|name| Path::new("lib").join(self.gnu_target()).join(name));
        let source = |path: &Path| self.sysroot().join("lib").join(path.file_name().unwrap_or_default());
        Ok(loader.chain(needed).map(|path| (source(&path), path)).collect())
    }
}

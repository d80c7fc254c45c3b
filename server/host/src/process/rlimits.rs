// SPDX-License-Identifier: Apache-2.0
//! The process's resource limits (rlimits).

use rustix::{
    io,
    mm::{MlockAllFlags, mlockall},
    process::{Resource, Rlimit, getrlimit, setrlimit},
};

/// Smaller than any core dump, so that none is written to a file. 0 would do that too, but only 1 also stops the
/// kernel from passing the dump to a program such as systemd-coredump (Linux, `do_coredump`).
const CORE_BYTES_MAX: u64 = 1;

/// Turns off core dumps, because the memory holds keys, passwords and tokens. To get a dump, an operator can raise
/// the soft limit while the process runs.
///
/// # Errors
/// If the kernel refuses. The limit then stays as it was.
pub fn disable_core_dumps() -> io::Result<()> {
    let Rlimit { maximum, .. } = getrlimit(Resource::Core);
    let current = Some(maximum.map_or(CORE_BYTES_MAX, |maximum| maximum.min(CORE_BYTES_MAX)));
    setrlimit(Resource::Core, Rlimit { current, maximum })
}

/// Raises the soft limit of open files to the hard one, as Go's runtime does for etcd. systemd and login shells leave
/// the soft limit at 1024, for programs that use `select`.
///
/// # Errors
/// If the kernel refuses. The limit then stays as it was.
pub fn raise_open_files() -> io::Result<()> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current == maximum {
        Ok(())
    } else {
        setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })
    }
}

/// Locks into memory every page that the process touches, now or later, also those of the mapped store.
///
/// # Errors
/// If the process may not lock that much memory.
pub fn lock_memory() -> io::Result<()> {
    // Without ONFAULT the kernel would read the whole store at once, and the address space reserved after it.
    mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT)
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule: SD-9
    #[test]
    fn the_soft_limit_of_open_files_becomes_the_hard_one() {
        let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
        let low = maximum.map_or(1024, |maximum| maximum.min(1024));
        setrlimit(Resource::Nofile, Rlimit { current: Some(low), maximum }).expect("lowered");
        raise_open_files().expect("raised");
        assert_eq!(getrlimit(Resource::Nofile).current, maximum);
    }
}

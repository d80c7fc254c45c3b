// SPDX-License-Identifier: Apache-2.0
//! Finds the programs that tests run: the binaries under test, and fixtures such as the reference etcd.
//!
//! Owns      the environment variables that name the binaries, and the report of a test that cannot run.
//! Holds     1. a test that cannot run never counts as passed. `cargo xtask` reports it as ignored. libtest alone
//!              cannot do that, so there the test fails;
//!           2. under `CI=true` a missing tool is a failure;
//!           3. for root, a setup that fails is a failure too, unless the machine has refused it.
//! Never     builds or installs anything: `cargo xtask` does, before the tests start.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::path::{Path, PathBuf};

/// The three programs of etcd 3.5.1.
#[derive(Clone, Debug)]
pub struct Etcd {
    pub etcd: PathBuf,
    pub etcdctl: PathBuf,
    pub etcdutl: PathBuf,
}

/// Returns the path of a fixture of `cargo xtask setup`, or `None` after a [`skip`].
pub fn fixture(name: &str) -> Option<PathBuf> {
    xtask::setup::fixture_path(name).map_err(|reason| skip(&reason.to_string())).ok()
}

/// Returns the reference etcd, as [`fixture`] does.
pub fn etcd() -> Option<Etcd> {
    let dir = fixture("etcd-3.5")?;
    Some(Etcd { etcd: dir.join("etcd"), etcdctl: dir.join("etcdctl"), etcdutl: dir.join("etcdutl") })
}

/// Returns etcd 3.6.17. Only full runs have it.
pub fn etcd_3_6() -> Option<PathBuf> {
    fixture("etcd-3.6")
}

/// Returns etcd 3.7.4. Only full runs have it.
pub fn etcd_3_7() -> Option<PathBuf> {
    fixture("etcd-3.7")
}

/// Returns the directory with `etcdctl` and `etcdutl` 3.7. Only full runs have it.
pub fn etcd_3_7_tools() -> Option<PathBuf> {
    fixture("etcd-3.7-tools")
}

/// Returns the release build of the daemon.
pub fn cairn() -> PathBuf {
    built("CAIRN_BIN")
}

/// Returns a daemon with features that no release has: failpoints, and a model of the next version.
pub fn cairn_next() -> PathBuf {
    built("CAIRN_NEXT_BIN")
}

pub fn engine() -> PathBuf {
    built("ENGINE_BIN")
}

pub fn cairnctl() -> PathBuf {
    built("CAIRNCTL_BIN")
}

pub fn cairn_bench() -> PathBuf {
    built("CAIRN_BENCH_BIN")
}

/// Returns the build under test that an environment variable names.
///
/// # Panics
/// If the variable is not set. A binary that merely lies in `target` may be older than the sources.
pub fn built(variable: &str) -> PathBuf {
    let Some(path) = std::env::var_os(variable) else {
        panic!(
            "{variable} is not set: run this test with `cargo xtask test process NAME`, which builds the binaries"
        );
    };
    PathBuf::from(path)
}

/// Writes a new secret key of age to a file. Returns its public key.
///
/// # Panics
/// If the file cannot be written.
pub fn new_age_key(path: &Path) -> String {
    use age::secrecy::ExposeSecret as _;
    #[expect(deprecated, reason = "most keys of age are classic ones")]
    let key = age::x25519::Identity::generate();
    let text = format!("# a comment\n{}\n", key.to_string().expose_secret());
    std::fs::write(path, text).expect("the file is ours");
    key.to_public().to_string()
}

/// Stages a release of the programs under test in `out`.
///
/// # Panics
/// If that fails.
pub fn release(out: &Path) -> xtask::dist::Release {
    let programs = [cairn(), cairnctl(), engine(), cairn_bench()];
    xtask::dist::Release::stage(&programs, out).expect("the release is staged")
}

/// Reports that the calling test lacks a tool.
///
/// # Panics
/// Under `CI=true`, and as [`not_here`] does.
pub fn skip(reason: &str) {
    assert!(!xtask::is_ci(), "under CI=true nothing is skipped: {reason}");
    not_here(reason);
}

/// Reports that this machine does not allow what the calling test needs. No installation would help, so this does not
/// fail under `CI=true`.
///
/// # Panics
/// Unless `cargo xtask` runs the test.
pub fn not_here(reason: &str) {
    let Some(log) = std::env::var_os(xtask::runner::SKIP_LOG) else {
        panic!("this test cannot run here: {reason}");
    };
    let thread = std::thread::current();
    // One write keeps the lines of two tests apart.
    let line = format!("{}: {}\n", thread.name().unwrap_or("a test"), reason.replace('\n', " "));
    let written =
        OpenOptions::new().append(true).open(&log).and_then(|mut log| log.write_all(line.as_bytes()));
    written.expect("the log of skipped tests takes a line");
}

/// Reports that the calling test could not set up `what`, such as mounts, and passes the `error` of that attempt on.
///
/// # Panics
/// If the user is root, and the error is no refusal of the machine. A mistake in a setup must not turn its tests off.
pub fn denied(what: &str, error: &str) {
    // A shell ends with these words if a program is missing.
    if error.ends_with("not found") {
        return skip(error);
    }
    let is_root = rustix::process::geteuid().is_root();
    assert!(!is_root || is_refusal(error), "the setup of {what} has failed: {error}");
    not_here(&format!("this machine does not allow {what}: {error}"));
}

/// Returns true for the errors that root gets in a container without privileges, or from a kernel that lacks a feature.
fn is_refusal(error: &str) -> bool {
    const REFUSALS: [&str; 7] = [
        "operation not permitted",
        "permission denied",
        "read-only file system",
        "unknown filesystem type",
        "unknown device type",
        "failed to setup loop device",
        "cannot find an unused loop device",
    ];
    let error = error.to_lowercase();
    REFUSALS.iter().any(|refusal| error.contains(refusal))
}

/// Returns the build directory of the workspace.
pub fn target() -> PathBuf {
    xtask::root().join("target")
}

#[cfg(test)]
mod tests {
    use super::is_refusal;

    #[test]
    fn a_missing_privilege_is_a_refusal_and_a_mistake_in_a_setup_is_not() {
        assert!(is_refusal("unshare: unshare failed: Operation not permitted"));
        assert!(is_refusal("mount: /tmp/mount: unknown filesystem type 'btrfs'."));
        assert!(!is_refusal("mount: /tmp/mount: wrong fs type, bad option, bad superblock on /dev/loop0"));
        assert!(!is_refusal("mkfs.ext4: No space left on device while writing out and closing file system"));
    }
}

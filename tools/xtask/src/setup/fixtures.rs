// SPDX-License-Identifier: Apache-2.0
//! Builds a fixture: a directory with programs that tests run but Cargo does not build, such as etcd and its clients.
//!
//! Owns      `target/tools/NAME` of each fixture, and the stamp that says from which sources it was built.
//! Holds     a fixture gets its stamp last. So no test uses one that is unfinished, or older than its sources.
//! Never     builds when a test asks for a fixture.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::{env, fs};

use super::recipes::{FIXTURES, Fixture};
use super::{home_of, search_path};
use crate::runner::{self, at};
use crate::timings::Timings;
use crate::{Outcome, TaskError, root, sources};

const SHARED_STEPS: &str = include_str!("recipes.sh");
const STAMP: &str = ".built-from";

/// Returns the path of a fixture, or the one that the user has set in its place.
///
/// # Errors
/// If it is missing or out of date. The error names the command that builds it.
pub fn fixture_path(name: &str) -> Outcome<PathBuf> {
    let fixture = FIXTURES.iter().find(|fixture| fixture.name == name);
    let fixture = fixture.unwrap_or_else(|| panic!("no fixture is called {name}"));
    if !fixture.is_current()? {
        return Err(TaskError::Missing(format!(
            "{name} is missing or out of date: run `cargo xtask setup {name}`"
        )));
    }
    Ok(fixture.replacement().unwrap_or_else(|| home_of(name).join(fixture.path)))
}

impl Fixture {
    pub(super) fn is_current(&self) -> Outcome<bool> {
        if self.replacement().is_some() {
            return Ok(true);
        }
        let stamp = fs::read_to_string(home_of(self.name).join(STAMP)).ok();
        Ok(stamp == Some(self.fingerprint()?))
    }

    pub(super) fn build(&self, timings: &Timings) -> Outcome<()> {
        println!("==== setup: {}", self.name);
        let fingerprint = self.fingerprint()?;
        let home = home_of(self.name);
        if home.exists() {
            fs::remove_dir_all(&home).map_err(|e| at(&home, &e))?;
        }
        fs::create_dir_all(&home).map_err(|e| at(&home, &e))?;

        let mut shell = Command::new("bash");
        shell.arg("-c").arg([SHARED_STEPS, self.recipe].concat()).current_dir(&home);
        shell.env("ROOT", root()).env("PATH", search_path()).stdin(Stdio::null());
        let (result, timing) = runner::timed_check(shell)?;
        timings.record(&format!("setup: {}", self.name), timing);
        if result.counts.failed > 0 {
            return Err(TaskError::failed(self.name, "the build failed; its output is further up"));
        }
        fs::write(home.join(STAMP), fingerprint).map_err(|e| at(&home, &e))
    }

    fn replacement(&self) -> Option<PathBuf> {
        self.variable.and_then(env::var_os).map(PathBuf::from)
    }

    /// Hashes the recipe and its input files. Another version of Rust may hash differently, which only costs a build.
    fn fingerprint(&self) -> Outcome<String> {
        let mut hasher = DefaultHasher::new();
        SHARED_STEPS.hash(&mut hasher);
        self.recipe.hash(&mut hasher);
        for input in self.inputs {
            for file in sources::files_below(&root().join(input))? {
                fs::read(&file).map_err(|e| at(&file, &e))?.hash(&mut hasher);
            }
        }
        Ok(format!("{:016x}\n", hasher.finish()))
    }
}

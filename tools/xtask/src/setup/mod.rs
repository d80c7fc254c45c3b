// SPDX-License-Identifier: Apache-2.0
//! `cargo xtask setup`: installs the packages and builds the fixtures that the slower tests need.
//!
//! Owns      the list of what is missing, and the question before anything is installed.
//! Holds     1. it installs nothing without consent: an answer, `--yes`, or `CI=true`;
//!           2. under `CI=true`, anything that stays missing fails the run. Elsewhere its tests are skipped.
//! Never     runs inside a test. A test only looks a fixture up, with [`fixture_path`].

mod fixtures;
mod packages;
mod recipes;

use std::collections::BTreeSet;
use std::io::{self, IsTerminal as _, Write as _};
use std::path::PathBuf;

use crate::timings::Timings;
use crate::{Outcome, TaskError, is_ci, root};
use packages::{PACKAGES, Package};
use recipes::{FIXTURES, Fixture};

pub use fixtures::fixture_path;
pub(crate) use packages::{is_installed, search_path};

/// The group of what most rows of `tests/full.tsv` need. Every other group is a part of `cargo xtask test`.
pub(crate) const FULL: &str = "full";

/// Whether to ask before installing.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Consent {
    Ask,
    Given,
}

/// Installs the packages, fixtures and groups with these names. Returns true if all of them are there afterwards.
pub fn run(names: &[&str], consent: Consent) -> Outcome<bool> {
    install_packages(names, consent)?.install(&Timings::default())?;
    let missing = MissingTools::find(names)?;
    if !missing.is_empty() {
        println!("Still missing:\n{}", missing.table());
    }
    Ok(missing.is_empty())
}

/// Returns the names of all packages and fixtures.
pub fn names() -> BTreeSet<&'static str> {
    PACKAGES.iter().map(|package| package.name).chain(FIXTURES.iter().map(|fixture| fixture.name)).collect()
}

/// Installs the missing packages. Returns the missing fixtures, and the packages that only they and the process tests
/// need. The caller may install those beside other work.
pub(crate) fn install_packages(names: &[&str], consent: Consent) -> Outcome<PendingTools> {
    let missing = MissingTools::find(names)?;
    if missing.is_empty() {
        return Ok(PendingTools::default());
    }
    println!("==== setup\nThese are missing:");
    println!("{}", missing.table());
    println!("apt-get and rustup change the system. The rest goes into target/tools,");
    println!("and into the caches of Cargo, Go, pip, npm, Maven and micromamba.");
    let may_install = consent == Consent::Given || is_ci() || ask()?;
    if !may_install {
        return missing.packages.into_iter().try_for_each(do_without).map(|()| PendingTools::default());
    }
    let can_wait = |package: &&Package| package.groups.iter().all(|group| *group == "process");
    let (later, now): (Vec<_>, Vec<_>) = missing.packages.into_iter().partition(can_wait);
    install_all(&now)?;
    Ok(PendingTools { packages: later, fixtures: missing.fixtures })
}

fn install_all(packages: &[&Package]) -> Outcome<()> {
    packages.iter().try_for_each(|package| if package.install() { Ok(()) } else { do_without(package) })
}

/// Fails unless the run can continue without this package.
fn do_without(package: &Package) -> Outcome<()> {
    if is_ci() || package.is_indispensable() {
        return Err(TaskError::Missing(package.remedy()));
    }
    println!("{}. Its tests are skipped.", package.remedy());
    Ok(())
}

/// The packages and fixtures that the user has agreed to install.
#[derive(Default)]
pub(crate) struct PendingTools {
    packages: Vec<&'static Package>,
    fixtures: Vec<&'static Fixture>,
}

impl PendingTools {
    /// A failed build of a fixture ends nothing. Each test that needs it reports that, unless it could not run here anyway.
    pub(crate) fn install(&self, timings: &Timings) -> Outcome<()> {
        install_all(&self.packages)?;
        for fixture in &self.fixtures {
            if let Err(error) = fixture.build(timings) {
                println!("{error}");
            }
        }
        Ok(())
    }
}

struct MissingTools {
    packages: Vec<&'static Package>,
    fixtures: Vec<&'static Fixture>,
}

impl MissingTools {
    fn find(names: &[&str]) -> Outcome<MissingTools> {
        let mut fixtures = Vec::new();
        let mut package_names = names.to_vec();
        for fixture in FIXTURES.iter().filter(|fixture| is_named(fixture.name, fixture.groups, names)) {
            package_names.extend(fixture.packages);
            if !fixture.is_current()? {
                fixtures.push(fixture);
            }
        }
        let wanted = PACKAGES.iter().filter(|package| is_named(package.name, package.groups, &package_names));
        let packages = wanted.filter(|package| !package.is_installed()).collect();
        Ok(MissingTools { packages, fixtures })
    }

    fn is_empty(&self) -> bool {
        self.packages.is_empty() && self.fixtures.is_empty()
    }

    fn table(&self) -> String {
        let packages = self.packages.iter().map(|package| (package.name, package.source()));
        let fixtures = self.fixtures.iter().map(|fixture| (fixture.name, fixture.what.to_owned()));
        Vec::from_iter(packages.chain(fixtures).map(|(name, what)| format!("  {name:<19} {what}"))).join("\n")
    }
}

fn is_named(name: &str, groups: &[&str], names: &[&str]) -> bool {
    names.contains(&name) || groups.iter().any(|group| names.contains(group))
}

/// Asks whether to install. Without a terminal it fails, so that no script takes skipped tests for a success.
fn ask() -> Outcome<bool> {
    if !io::stdin().is_terminal() {
        return Err(TaskError::Missing(
            "nothing was installed, because there is no terminal to ask. To agree, add --yes".to_owned(),
        ));
    }
    print!("Install them? [y/N] ");
    io::stdout().flush().map_err(|e| TaskError::failed("standard output", e))?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).map_err(|e| TaskError::failed("standard input", e))?;
    Ok(matches!(answer.trim().to_lowercase().as_str(), "y" | "yes"))
}

/// Returns the directory of a fixture, or of the private copy of a package.
fn home_of(name: &str) -> PathBuf {
    root().join("target/tools").join(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_two_packages_or_fixtures_share_a_directory() {
        assert_eq!(names().len(), PACKAGES.len() + FIXTURES.len());
    }

    #[test]
    fn each_fixture_names_packages_and_inputs_that_exist() {
        for fixture in FIXTURES {
            for name in fixture.packages {
                assert!(PACKAGES.iter().any(|package| package.name == *name), "{}: {name}", fixture.name);
            }
            for input in fixture.inputs {
                assert!(root().join(input).exists(), "{}: {input}", fixture.name);
            }
        }
    }
}

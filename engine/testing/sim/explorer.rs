// SPDX-License-Identifier: Apache-2.0
//! Runs a workload once, and then checks the images that a crash at each of its moments may leave.
//!
//! Owns      the order of the search, the set of images already seen, and the report.
//! Holds     1. an image is checked again only if more was acknowledged than at its first check;
//!           2. the search crashes a sample of the images again inside the check, at every change that the check
//!              makes;
//!           3. if the check panics, its image counts as failed and the search reports it.
//! Never     decides whether an image is right: the check does.

use std::any::Any;
use std::collections::hash_map::{Entry, HashMap};
use std::collections::{BTreeMap, HashSet};
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::crash::{ChangeFate, CrashPoint, Selection, cause};
use super::fault::Fault;
use super::vfs::SimVfs;
use crate::random::SplitMix;

/// The phase under which images are counted if they come from a crash during the check's own recovery.
const IN_RECOVERY: &str = "in-recovery";

/// Bounds of the search.
#[derive(Clone, Copy, Debug)]
pub struct SearchLimits {
    /// Images built at one crash point.
    pub images_per_point: usize,
    /// The search tries every subset of the pending changes if there are at most this many.
    pub subsets_up_to: usize,
    /// One image in this many is crashed again during its recovery; 0 = none.
    pub recovery_one_in: u64,
    /// Images built at one crash point of a recovery.
    pub images_per_recovery_point: usize,
}

impl Default for SearchLimits {
    fn default() -> Self {
        SearchLimits {
            images_per_point: 300,
            subsets_up_to: 7,
            recovery_one_in: 16,
            images_per_recovery_point: 24,
        }
    }
}

/// The counts of a search.
#[derive(Clone, Debug, Default)]
pub struct SearchReport {
    /// Moments at which a power failure was simulated.
    pub points: u64,
    /// Images built.
    pub images: u64,
    /// Checks of images. An image is checked again if more was acknowledged the second time.
    pub checks: u64,
    /// Images with different content.
    pub distinct: u64,
    /// The different images by cause (torn, dropped, reordered, whole) and by the phase they came from. An image with
    /// several causes counts under each of them.
    pub by_cause: BTreeMap<&'static str, u64>,
}

impl SearchReport {
    /// Returns the number of different images counted under `cause`.
    pub fn of(&self, cause: &str) -> u64 {
        self.by_cause.get(cause).copied().unwrap_or(0)
    }
}

impl fmt::Display for SearchReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} crash points, {} images, {} distinct, {} checks:",
            self.points, self.images, self.distinct, self.checks
        )?;
        for (cause, count) in &self.by_cause {
            write!(f, " {cause} {count}")?;
        }
        Ok(())
    }
}

/// An image that failed its check, with all facts needed to build it again.
#[derive(Clone, Debug)]
pub struct ImageFailure {
    /// The error that the check returned, or the message of its panic.
    pub message: String,
    /// The seed of the explorer.
    pub seed: u64,
    /// The origin of the image: its phase, its marks, and the fate of each pending change.
    pub image: String,
}

impl fmt::Display for ImageFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\nseed {}\n{}", self.message, self.seed, self.image)
    }
}

impl std::error::Error for ImageFailure {}

impl ImageFailure {
    /// Returns the seed, the place and the message on one line.
    pub fn brief(&self) -> String {
        let line = |text: &str| text.lines().next().unwrap_or_default().to_owned();
        format!("seed {}, {}: {}", self.seed, line(&self.image), line(&self.message))
    }
}

/// A search through crash images. One explorer can run many workloads, and counts over all of them.
#[derive(Debug)]
pub struct Explorer {
    seed: u64,
    rng: SplitMix,
    limits: SearchLimits,
    /// By hash of the image: the largest `acked` and the smallest `submitted` it was checked with.
    seen: HashMap<u64, (u64, u64)>,
    distinct: HashSet<u64>,
    by_cause: HashSet<(&'static str, u64)>,
    report: SearchReport,
}

impl Explorer {
    /// Returns a search whose random choices follow from `seed`.
    pub fn new(seed: u64, limits: SearchLimits) -> Explorer {
        Explorer {
            seed,
            rng: SplitMix::new(seed),
            limits,
            seen: HashMap::new(),
            distinct: HashSet::new(),
            by_cause: HashSet::new(),
            report: SearchReport::default(),
        }
    }

    /// Returns the counts so far.
    pub fn report(&self) -> &SearchReport {
        &self.report
    }

    /// Runs `workload` on an empty disk, then `check` on the images of a crash at each of its moments.
    ///
    /// The check gets the image, and the newest steps acknowledged and submitted at that moment. It should call
    /// [`SimVfs::recovered`] once it has opened the image, so that the image after a second crash must contain that
    /// step too. It may then run further steps. It calls [`SimVfs::stop_recording`] before it does anything that no
    /// recovery would do.
    pub fn check_crashes<E: fmt::Display>(
        &mut self,
        workload: impl FnOnce(&SimVfs),
        check: impl Fn(&SimVfs, u64, u64) -> Result<(), E>,
    ) -> Result<(), ImageFailure> {
        self.seen.clear();
        let disk = SimVfs::new();
        disk.start_recording();
        workload(&disk);
        for point in disk.take_points() {
            self.explore(&point, &check)?;
        }
        Ok(())
    }

    /// Runs `scenario` once for each call in it and each fault that can hit that call. The scenario stops at its first
    /// error. Afterwards `check` must succeed on the same machine in a new process, and after a power failure. The
    /// scenario must not sync again after a failed sync.
    pub fn check_faults<E: fmt::Display>(
        &mut self,
        scenario: impl Fn(&SimVfs),
        check: impl Fn(&SimVfs, u64, u64) -> Result<(), E>,
    ) -> Result<u64, ImageFailure> {
        let whole = SimVfs::new();
        scenario(&whole);
        let mut runs = 0;
        for fault in Fault::ALL {
            for nth in 1..=whole.calls_for(fault) {
                self.seen.clear();
                let disk = SimVfs::new();
                disk.arm(fault, nth);
                scenario(&disk);
                let context = format!("{fault:?} at call {nth}");
                assert!(disk.fault_fired(), "{context}: the scenario is the same each time");
                if disk.counters().syncs_after_failure > 0 {
                    return Err(self.failure("a sync was called after one had failed".into(), context));
                }
                let restarted = disk.restarted();
                restarted.start_recording();
                self.check_disk(&restarted, &check, || format!("{context}, restart"))?;
                for point in restarted.take_points() {
                    self.explore(&point, &check).map_err(|f| within(&context, f))?;
                }
                self.explore(&disk.point(), &check).map_err(|f| within(&context, f))?;
                runs += 1;
            }
        }
        Ok(runs)
    }

    fn explore<E: fmt::Display>(
        &mut self,
        point: &CrashPoint,
        check: &impl Fn(&SimVfs, u64, u64) -> Result<(), E>,
    ) -> Result<(), ImageFailure> {
        let max = self.limits.images_per_point;
        for selection in self.new_images(point, max) {
            let disk = SimVfs::booted(point.image(&selection), IN_RECOVERY, point.acked, point.submitted);
            self.check_disk(&disk, check, || describe(point, &selection))?;
            if self.limits.recovery_one_in == 0 || !self.rng.one_in(self.limits.recovery_one_in) {
                continue;
            }
            for second in disk.take_points() {
                for second_image in self.new_images(&second, self.limits.images_per_recovery_point) {
                    let disk = SimVfs::booted(
                        second.image(&second_image),
                        IN_RECOVERY,
                        second.acked,
                        second.submitted,
                    );
                    self.check_disk(&disk, check, || {
                        let first = describe(point, &selection);
                        let then = describe(&second, &second_image);
                        format!("{first}then, in its recovery\n{then}")
                    })?;
                }
            }
        }
        Ok(())
    }

    /// Returns the selections of `point` whose images need a check, and counts all of them.
    fn new_images(&mut self, point: &CrashPoint, max: usize) -> Vec<Selection> {
        self.report.points += 1;
        let mut selections = point.selections(&mut self.rng, max, self.limits.subsets_up_to);
        selections.retain(|selection| {
            self.report.images += 1;
            let hash = point.image(selection).hash();
            self.distinct.insert(hash);
            for cause in [cause(selection), point.phase] {
                if cause.is_empty() {
                    continue;
                }
                let is_new = self.by_cause.insert((cause, hash));
                if is_new {
                    *self.report.by_cause.entry(cause).or_default() += 1;
                }
            }
            match self.seen.entry(hash) {
                Entry::Vacant(slot) => {
                    slot.insert((point.acked, point.submitted));
                    true
                }
                Entry::Occupied(mut slot) => {
                    let (acked, submitted) = *slot.get();
                    let stricter = point.acked > acked || point.submitted < submitted;
                    slot.insert((acked.max(point.acked), submitted.min(point.submitted)));
                    stricter
                }
            }
        });
        self.report.distinct = self.distinct.len() as u64;
        selections
    }

    fn check_disk<E: fmt::Display>(
        &mut self,
        disk: &SimVfs,
        check: &impl Fn(&SimVfs, u64, u64) -> Result<(), E>,
        image: impl FnOnce() -> String,
    ) -> Result<(), ImageFailure> {
        self.report.checks += 1;
        let (acked, submitted) = disk.marks();
        let message = match catch_unwind(AssertUnwindSafe(|| check(disk, acked, submitted))) {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => error.to_string(),
            Err(panic) => format!("panic: {}", panic_text(&*panic)),
        };
        Err(self.failure(message, image()))
    }

    fn failure(&self, message: String, image: String) -> ImageFailure {
        ImageFailure { message, seed: self.seed, image }
    }
}

fn within(context: &str, failure: ImageFailure) -> ImageFailure {
    ImageFailure { image: format!("after {context}\n{}", failure.image), ..failure }
}

fn panic_text(panic: &(dyn Any + Send)) -> &str {
    panic
        .downcast_ref::<String>()
        .map(String::as_str)
        .or_else(|| panic.downcast_ref::<&str>().copied())
        .unwrap_or("not a text")
}

fn describe(point: &CrashPoint, selection: &[ChangeFate]) -> String {
    let mut out = format!(
        "{} image, phase {:?}, acknowledged {}, submitted {}\n",
        cause(selection),
        point.phase,
        point.acked,
        point.submitted
    );
    for (change, fate) in point.pending.iter().zip(selection) {
        let fate = match fate {
            ChangeFate::Kept => "kept",
            ChangeFate::Dropped => "dropped",
            ChangeFate::Torn(_) => "torn",
        };
        out.push_str(&format!("  {fate:7} {change}\n"));
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::{OpenHow, Vfs};
    use std::path::Path;

    const DIR: &str = "/d";

    /// Replaces the file `f` three times, with a temporary name each time. `sabotage` leaves out one call.
    fn replace_thrice(disk: &SimVfs, sabotage: &str) {
        let (dir, temp, name) = (Path::new(DIR), Path::new("/d/t"), Path::new("/d/f"));
        if disk.create_dir(dir).is_err() {
            return;
        }
        for n in 1..=3_u8 {
            disk.phase(if n == 1 { "first" } else { "later" });
            disk.submit(n.into());
            let Ok(file) = disk.open(temp, OpenHow::Create) else { return };
            if file.write_all_at(&[n; 2000], 0).is_err() {
                return;
            }
            if sabotage != "no file sync" && file.sync_data().is_err() {
                return;
            }
            if disk.rename(temp, name).is_err() {
                return;
            }
            if sabotage != "no directory sync" && disk.sync_dir(dir).is_err() {
                return;
            }
            disk.ack(n.into());
        }
    }

    fn is_one_of_the_steps(disk: &SimVfs, acked: u64, submitted: u64) -> Result<(), String> {
        let found = match disk.contents(Path::new("/d/f")) {
            Err(_) => 0,
            Ok(bytes) if bytes.len() == 2000 && bytes.iter().all(|b| *b == bytes[0]) => bytes[0].into(),
            Ok(bytes) => return Err(format!("neither old nor new: {} bytes", bytes.len())),
        };
        if (acked..=submitted).contains(&found) {
            Ok(())
        } else {
            Err(format!("found {found}, want {acked} to {submitted}"))
        }
    }

    #[test]
    fn the_right_way_to_replace_a_file_survives_every_crash() {
        let mut explorer = Explorer::new(1, SearchLimits::default());
        explorer
            .check_crashes(|disk| replace_thrice(disk, ""), is_one_of_the_steps)
            .unwrap_or_else(|f| panic!("{f}"));
        let report = explorer.report();
        println!("{report}");
        for cause in ["torn", "dropped", "first", "later"] {
            assert!(report.of(cause) > 0, "{cause}: {report}");
        }
    }

    #[test]
    fn a_missing_sync_is_found() {
        for sabotage in ["no file sync", "no directory sync"] {
            let mut explorer = Explorer::new(1, SearchLimits::default());
            let failure = explorer
                .check_crashes(|disk| replace_thrice(disk, sabotage), is_one_of_the_steps)
                .expect_err(sabotage);
            assert!(failure.image.contains("phase"), "{failure}");
        }
    }

    #[test]
    fn a_panic_of_the_check_is_a_failure_with_its_text() {
        let mut explorer = Explorer::new(1, SearchLimits::default());
        let failure = explorer
            .check_crashes(
                |disk| replace_thrice(disk, ""),
                |_, _, _| -> Result<(), &str> { panic!("out of {}", "order") },
            )
            .expect_err("the check panics");
        assert_eq!(failure.message, "panic: out of order");
    }

    #[test]
    fn every_call_of_a_scenario_is_made_to_fail_once() {
        let mut explorer = Explorer::new(1, SearchLimits::default());
        let runs = explorer
            .check_faults(|disk| replace_thrice(disk, ""), is_one_of_the_steps)
            .unwrap_or_else(|f| panic!("{f}"));
        // Each of the three rounds has 1 write (with a failed write, a short write and a full disk), 2 changes of
        // names, and 2 syncs with 3 kinds of failure. One more call makes the directory.
        assert_eq!(runs, 3 * (3 + 2 + 6) + 1);
    }
}

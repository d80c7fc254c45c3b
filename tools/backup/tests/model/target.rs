// SPDX-License-Identifier: Apache-2.0
//! A target in memory that is slow, fails, and loses or alters objects.
//!
//! Owns      its objects, and the record of what was done to them.
//! Holds     a request that fails may have taken effect.
//! Never     understands the content of an object.

use bytes::Bytes;
use cairn_backup::{
    archive::{
        catalog::Catalog,
        name::{LineId, ObjectId, ObjectName, Position, SegmentId},
    },
    storage::{Backend, BackupStorage, ListRange},
};
use fastrand::Rng;
use futures_util::{FutureExt as _, future::BoxFuture};
use parking_lot::{Mutex, MutexGuard};
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
    time::Duration,
};
use tokio::time::{Instant, sleep};

pub(crate) struct Objects {
    by_path: BTreeMap<String, Bytes>,
    rng: Rng,
    pub away_until: Instant,
    /// One request in this many fails.
    pub failure_period: u32,
    pub damaged_lines: BTreeSet<LineId>,
    /// The timelines with damage that no listing shows.
    pub altered_lines: BTreeSet<LineId>,
}

#[derive(Clone)]
pub(crate) struct Target {
    objects: Arc<Mutex<Objects>>,
    /// If not, each request succeeds at once.
    is_far: bool,
}

impl Target {
    pub(crate) fn new(rng: Rng) -> Target {
        let objects = Objects {
            by_path: BTreeMap::new(),
            rng,
            away_until: Instant::now(),
            failure_period: u32::MAX,
            damaged_lines: BTreeSet::new(),
            altered_lines: BTreeSet::new(),
        };
        Target { objects: Arc::new(Mutex::new(objects)), is_far: true }
    }

    pub(crate) fn far(&self) -> BackupStorage {
        BackupStorage::new(Arc::new(self.clone()), "target")
    }

    /// Simulated time stands still while a thread builds a store, so a restore needs this view.
    pub(crate) fn near(&self) -> BackupStorage {
        BackupStorage::new(Arc::new(Target { is_far: false, ..self.clone() }), "target")
    }

    pub(crate) fn objects(&self) -> MutexGuard<'_, Objects> {
        self.objects.lock()
    }

    fn request<'t, T: Send + 't>(
        &'t self,
        work: impl FnOnce(&mut Objects) -> T + Send + 't,
    ) -> BoxFuture<'t, io::Result<T>> {
        let request = async move {
            if !self.is_far {
                return Ok(work(&mut self.objects()));
            }
            let ms = self.objects().rng.u64(1..300);
            sleep(Duration::from_millis(ms)).await;
            let mut objects = self.objects();
            let period = objects.failure_period;
            if Instant::now() < objects.away_until || objects.rng.u32(..period) == 0 {
                return Err(io::Error::other("the request was lost"));
            }
            let response = work(&mut objects);
            if objects.rng.u32(..period) == 0 {
                Err(io::Error::other("the response was lost"))
            } else {
                Ok(response)
            }
        };
        request.boxed()
    }
}

impl Objects {
    pub(crate) fn names(&self) -> impl Iterator<Item = ObjectName> {
        self.by_path.keys().filter_map(|path| path.parse().ok())
    }

    fn segments(&self, line: LineId) -> impl Iterator<Item = SegmentId> {
        self.names().filter_map(move |name| match name {
            ObjectName(own, ObjectId::Segment(segment)) if own == line => Some(segment),
            _ => None,
        })
    }

    /// Returns the end of the newest segment of a timeline.
    pub(crate) fn end_of(&self, line: LineId) -> Position {
        self.segments(line).map(|segment| segment.to).max().unwrap_or_default()
    }

    /// Returns the revisions of a timeline whose next one no segment has. In a damaged timeline, that may be any.
    pub(crate) fn last_revisions(&self, line: LineId) -> Vec<i64> {
        let ranges =
            Vec::from_iter(self.segments(line).map(|segment| segment.from.revision..segment.to.revision));
        let ends = ranges.iter().map(|range| range.end);
        ends.filter(|end| {
            self.damaged_lines.contains(&line) || !ranges.iter().any(|range| range.contains(end))
        })
        .collect()
    }

    /// Does one harm, mostly to a new object. Returns what it was.
    pub(crate) fn damage(&mut self) -> String {
        let names = Vec::from_iter(self.names());
        let Some(other) = self.rng.choice(&names).copied() else { return String::new() };
        let of_line = Vec::from_iter(names.iter().filter(|name| name.0 == other.0));
        let reach = if self.rng.bool() { of_line.len() } else { of_line.len().min(4) };
        let name = *of_line[of_line.len() - 1 - self.rng.usize(..reach)];
        let path = name.to_string();
        let mut bytes = self.by_path[&path].to_vec();
        self.damaged_lines.insert(name.0);
        let harm = ["lost", "emptied", "cut", "altered", "replaced"][self.rng.usize(..5)];
        match harm {
            "lost" => return format!("lost {:?}", self.by_path.remove_entry(&path).map(|(path, _)| path)),
            "emptied" => bytes.clear(),
            "cut" => bytes.truncate(bytes.len() / 2),
            "altered" if !bytes.is_empty() => {
                let place = self.rng.usize(..bytes.len());
                bytes[place] ^= 1;
            }
            _ => bytes = self.by_path[&other.to_string()].to_vec(),
        }
        if !bytes.is_empty() {
            self.altered_lines.insert(name.0);
        }
        self.by_path.insert(path.clone(), bytes.into());
        format!("{harm} {path}")
    }

    pub(crate) fn add_foreign(&mut self) {
        let near = self.rng.choice(Vec::from_iter(self.by_path.keys())).cloned().unwrap_or_default();
        let path = match self.rng.u8(..3) {
            0 => "lost+found/file".to_owned(),
            1 => format!("{near}.bak"),
            _ => format!("copy/{near}"),
        };
        self.by_path.insert(path, self.by_path.get(&near).cloned().unwrap_or_default());
    }
}

impl Backend for Target {
    fn top_names(&self) -> BoxFuture<'_, io::Result<Vec<String>>> {
        let top = |path: &String| path.split('/').next().unwrap_or_default().to_owned();
        self.request(move |objects| objects.by_path.keys().map(top).collect())
    }

    fn list(&self, range: ListRange) -> BoxFuture<'_, io::Result<Catalog>> {
        self.request(move |objects| {
            let mut catalog = Catalog::default();
            let from_first = objects.by_path.range(range.first.max(range.folder.clone())..);
            for (path, object) in from_first.take_while(|(path, _)| path.starts_with(&range.folder)) {
                catalog.add(path, object.len() as u64);
            }
            catalog
        })
    }

    fn get(&self, name: ObjectName) -> BoxFuture<'_, io::Result<Option<Bytes>>> {
        self.request(move |objects| objects.by_path.get(&name.to_string()).cloned())
    }

    fn put(&self, name: ObjectName, object: Bytes) -> BoxFuture<'_, io::Result<()>> {
        self.request(move |objects| drop(objects.by_path.insert(name.to_string(), object)))
    }

    fn delete(&self, name: ObjectName) -> BoxFuture<'_, io::Result<()>> {
        self.request(move |objects| drop(objects.by_path.remove(&name.to_string())))
    }

    fn is_remote(&self) -> bool {
        false
    }
}

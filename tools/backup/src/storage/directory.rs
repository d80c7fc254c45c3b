// SPDX-License-Identifier: Apache-2.0
//! The objects of a backup as files.
//!
//! Owns      their modes, their temporary names, and the order in which folders are read.
//! Holds     1. only the owner can read a file or a folder that this makes;
//!           2. a file gets its name when it is whole and durable;
//!           3. a listing beside a writer shows no hole that the writer has not left.
//! Never     enters a folder that belongs to no timeline.

use super::{Backend, ListRange};
use crate::layout::{
    catalog::Catalog,
    name::{LineId, ObjectId, ObjectName},
    object::{self, HEAD_BYTES},
};
use bytes::Bytes;
use cairn_cli::progress::{Progress, ProgressUnit};
use cairn_engine::io::{ReplaceOptions, TempName, replace_file};
use futures_util::{FutureExt as _, future::BoxFuture};
use std::{
    fs::{self, DirBuilder, File},
    io::{self, ErrorKind, Read as _},
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

const FOLDER_MODE: u32 = 0o700;
/// A file has this sign and a number after its name until it is whole. A killed command may leave one.
const UNFINISHED: char = '#';
/// The parts of a base lie deepest: in `LINE/bases/BASE/`.
const FOLDER_DEPTH_MAX: usize = 3;

#[derive(Clone)]
pub(super) struct Directory {
    root: PathBuf,
}

impl Directory {
    pub(super) fn open(root: &Path, creates: bool) -> io::Result<Directory> {
        if creates {
            make_folder(&std::path::absolute(root)?)?;
        }
        Ok(Directory { root: fs::canonicalize(root)? })
    }

    fn top_names(&self) -> io::Result<Vec<String>> {
        names_in(&self.root)
    }

    fn list(&self, range: &ListRange) -> io::Result<Catalog> {
        let mut progress = Progress::new("listing", ProgressUnit::Things("objects"), 0);
        // A line that has no folder yet is empty, but a target that is gone is not.
        fs::read_dir(&self.root)?;
        let mut catalog = Catalog::default();
        self.list_folder(&range.folder, &range.first, &mut catalog, &mut progress)?;
        Ok(catalog)
    }

    /// The names are sorted, so `bases` comes before `changes`. A base ends only after the segment that passes it.
    fn list_folder(
        &self,
        folder: &str,
        first: &str,
        catalog: &mut Catalog,
        progress: &mut Progress,
    ) -> io::Result<()> {
        let depth = folder.matches('/').count();
        for name in self.settled_names(folder)? {
            let path = format!("{folder}{name}");
            if path.as_str() < first || is_unfinished(&path) {
                continue;
            }
            progress.tick(1);
            let is_ours = match depth {
                0 => name.parse::<LineId>().is_ok(),
                1 => name == "bases" || name == "changes",
                _ => true,
            };
            match fs::metadata(self.root.join(&path)) {
                Ok(found) if found.is_file() => catalog.add(&path, found.len()),
                Ok(found) if found.is_dir() && is_ours && depth < FOLDER_DEPTH_MAX => {
                    self.list_folder(&format!("{path}/"), first, catalog, progress)?;
                }
                // Retention may remove an object meanwhile.
                Err(error) if error.kind() == ErrorKind::NotFound && path.parse::<ObjectName>().is_ok() => {}
                Err(error) if path.parse::<ObjectName>().is_ok() => return Err(at(&path, &error)),
                _ => catalog.foreign.push(path),
            }
        }
        Ok(())
    }

    /// Returns the names in a folder, sorted. A file system lists by hash, so one reading may show a segment that was
    /// made meanwhile and miss the one before it. A second reading has all up to the newest of the first.
    fn settled_names(&self, folder: &str) -> io::Result<Vec<String>> {
        let read = || match names_in(&self.root.join(folder)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            names => names.map_err(|error| at(folder, &error)),
        };
        let mut names = read()?;
        if folder.ends_with("/changes/") {
            let is_segment = |name: &String| format!("{folder}{name}").parse::<ObjectName>().is_ok();
            let newest = names.into_iter().rfind(is_segment).unwrap_or_default();
            names = read()?;
            names.retain(|name| *name <= newest || !is_segment(name));
        }
        Ok(names)
    }

    fn get(&self, name: ObjectName) -> io::Result<Option<Bytes>> {
        let file = match File::open(self.root.join(name.to_string())) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            opened => opened.map_err(|error| at(name, &error))?,
        };
        let mut bytes = Vec::new();
        (&file).take(HEAD_BYTES as u64).read_to_end(&mut bytes)?;
        let rest = object::bytes_to_read(name, &bytes).saturating_sub(bytes.len() as u64);
        (&file).take(rest).read_to_end(&mut bytes)?;
        Ok(Some(bytes.into()))
    }

    fn put(&self, name: ObjectName, bytes: &[u8]) -> io::Result<()> {
        let path = self.root.join(name.to_string());
        let folder = path.parent().expect("an object lies in the folder of its line");
        make_folder(folder)?;
        // Two copies of the command may join the same segments at once.
        let temp_name = TempName::Numbered(UNFINISHED);
        replace_file(&path, bytes, ReplaceOptions { temp_name, ..Default::default() })
    }

    fn delete(&self, name: ObjectName) -> io::Result<()> {
        let path = self.root.join(name.to_string());
        remove_file(&path)?;
        if !matches!(name.1, ObjectId::Segment(_)) {
            // This fails until the last object of the base has gone.
            fs::remove_dir(path.parent().expect("a part lies in the folder of its base")).ok();
        }
        Ok(())
    }

    fn in_thread<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Directory) -> io::Result<T> + Send + 'static,
    ) -> BoxFuture<'static, io::Result<T>> {
        let directory = self.clone();
        async { tokio::task::spawn_blocking(move || work(&directory)).await? }.boxed()
    }
}

impl Backend for Directory {
    fn top_names(&self) -> BoxFuture<'_, io::Result<Vec<String>>> {
        self.in_thread(Directory::top_names)
    }

    fn list(&self, range: ListRange) -> BoxFuture<'_, io::Result<Catalog>> {
        self.in_thread(move |directory| directory.list(&range))
    }

    fn get(&self, name: ObjectName) -> BoxFuture<'_, io::Result<Option<Bytes>>> {
        self.in_thread(move |directory| directory.get(name))
    }

    fn put(&self, name: ObjectName, object: Bytes) -> BoxFuture<'_, io::Result<()>> {
        self.in_thread(move |directory| directory.put(name, &object))
    }

    fn delete(&self, name: ObjectName) -> BoxFuture<'_, io::Result<()>> {
        self.in_thread(move |directory| directory.delete(name))
    }

    fn is_remote(&self) -> bool {
        false
    }
}

fn is_unfinished(path: &str) -> bool {
    path.split_once(UNFINISHED).is_some_and(|(name, _)| name.parse::<ObjectName>().is_ok())
}

/// Returns the names in a folder, sorted. One that is not UTF-8 gets a spelling that is no object's.
fn names_in(folder: &Path) -> io::Result<Vec<String>> {
    let name = |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into_owned());
    let mut names: Vec<String> = fs::read_dir(folder)?.map(name).collect::<io::Result<_>>()?;
    names.sort_unstable();
    Ok(names)
}

/// Makes a folder and its missing parents, and makes their names durable.
fn make_folder(folder: &Path) -> io::Result<()> {
    let Some(parent) = folder.parent() else { return Ok(()) };
    if folder.is_dir() {
        return Ok(());
    }
    make_folder(parent)?;
    match DirBuilder::new().mode(FOLDER_MODE).create(folder) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists && folder.is_dir() => {}
        made => made?,
    }
    File::open(parent)?.sync_all()
}

fn remove_file(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

fn at(path: impl ToString, error: &io::Error) -> io::Error {
    io::Error::new(
        error.kind(),
        format!("{}: {error}", cairn_common::syntax::escape_bytes(path.to_string().as_bytes())),
    )
}

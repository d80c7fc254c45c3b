// SPDX-License-Identifier: Apache-2.0
//! Detects whether files have changed since they were read, by the file that a path resolves to, its size, its mtime
//! and its ctime.

use std::{fs, os::unix::fs::MetadataExt as _, path::Path};

/// The state of some files at one time, in order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct FileStamps(Vec<Option<FileStamp>>);

/// Metadata that differs after a change, also if a link now leads to another file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct FileStamp {
    file: (u64, u64),
    bytes: u64,
    changed: (i64, i64),
    modified: (i64, i64),
}

impl FileStamps {
    /// Takes the state of the files. Call it before reading them: if a file changes in between, the next comparison
    /// notices it.
    pub(super) fn read<'a>(files: impl Iterator<Item = &'a Path>) -> FileStamps {
        FileStamps(files.map(stamp).collect())
    }
}

fn stamp(file: &Path) -> Option<FileStamp> {
    let found = fs::metadata(file).ok()?;
    Some(FileStamp {
        file: (found.dev(), found.ino()),
        bytes: found.size(),
        changed: (found.ctime(), found.ctime_nsec()),
        modified: (found.mtime(), found.mtime_nsec()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn a_change_is_seen_whichever_way_it_is_made() {
        let dir = tempfile::tempdir().expect("a directory");
        let (one, two, link) = (dir.path().join("1"), dir.path().join("2"), dir.path().join("link"));
        let seen = || FileStamps::read([one.as_path(), link.as_path()].into_iter());
        let mut all = vec![seen()];
        fs::write(&one, "a").expect("written");
        all.push(seen());
        fs::write(&one, "bc").expect("written");
        all.push(seen());
        fs::write(&two, "bc").expect("written");
        fs::rename(&two, &one).expect("renamed");
        all.push(seen());
        symlink("1", &link).expect("linked");
        all.push(seen());
        fs::write(&two, "bc").expect("written");
        fs::remove_file(&link).expect("removed");
        symlink("2", &link).expect("linked");
        all.push(seen());
        assert_eq!(all[5], seen(), "nothing was changed");
        for (i, a) in all.iter().enumerate() {
            assert!(all[i + 1..].iter().all(|b| a != b), "step {i}");
        }
    }
}

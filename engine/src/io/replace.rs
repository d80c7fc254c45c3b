// SPDX-License-Identifier: Apache-2.0
//! Atomic replacement of a file, for the daemon and all tools.
//!
//! Owns      the order of the steps: create a temporary file, set its owner, write, sync, rename, sync the directory.
//! Holds     1. a reader finds the old content or the whole new one. So does a restart after a crash;
//!           2. the file has its owner and its mode before it has any content;
//!           3. a failure leaves no temporary file. Only a crash can.
//! Never     creates a directory, or writes through a link: a symlink at the path is itself replaced. It does not
//!           copy a store either: `file_system::rewrite` does, which must set an attribute before any content.

use std::fs::{self, File, Metadata};
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::{Path, PathBuf};

use super::new_file::{self, CreateError, Leftover, PRIVATE_MODE, SHARED_MODE, parent_of};

/// The default is a private, durable file with a hidden temporary name.
#[derive(Clone, Copy, Default, Debug)]
pub struct ReplaceOptions {
    pub access: FileAccess,
    pub temp_name: TempName,
    /// Gives up the guarantee for a power failure. This suits a file that is rewritten every few seconds.
    pub skip_sync: bool,
}

/// The owner and the mode of the new file.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum FileAccess {
    /// Mode 0600.
    #[default]
    Private,
    /// Mode 0600. Root gives the file to the owner of its directory.
    PrivateToDirectoryOwner,
    /// Mode 0600. Root gives the file to the owner of the old one, or else to the owner of its directory.
    PrivateToPreviousOwner,
    /// The owner and the mode of the old file. Without one, the file is private.
    Preserved,
    /// Mode 0666, limited by the umask.
    Shared,
}

/// The name of the file until it is complete. Code that lists the directory must ignore that name.
#[derive(Clone, Copy, Default, Debug)]
pub enum TempName {
    /// `.tmp` and a random number. Several writers may run at once, and the last one wins.
    #[default]
    Hidden,
    /// The final name, this separator and a random number. Several writers may run at once here too.
    Numbered(char),
    /// The final name with this extension added. A writer removes what a crash has left, and fails if another one is
    /// at work.
    Extension(&'static str),
}

/// Creates or replaces the file at `path` atomically. The new content is durable when this returns.
///
/// # Errors
/// If the system refuses a step. The old file is then untouched, unless only the sync of the directory has failed.
pub fn replace_file(path: &Path, content: &[u8], options: ReplaceOptions) -> io::Result<()> {
    let temp = options.temp_name.path_for(path);
    let mode = options.access.initial_mode();
    let fill = |mut file: &File| {
        options.access.apply(file, path)?;
        file.write_all(content)?;
        // Without this sync, the rename could reach the disk before the content.
        if options.skip_sync { Ok(()) } else { file.sync_all() }
    };
    match options.temp_name {
        TempName::Hidden | TempName::Numbered(_) => write_through_unique_name(&temp, path, mode, fill)?,
        TempName::Extension(_) => write_through_fixed_name(&temp, path, mode, fill)?,
    }
    if options.skip_sync { Ok(()) } else { File::open(parent_of(path))?.sync_all() }
}

/// Backups go to FUSE and network mounts too. So this needs no lock or stable inode number, and renames no open file.
fn write_through_unique_name(
    temp: &Path,
    path: &Path,
    mode: u32,
    fill: impl FnOnce(&File) -> io::Result<()>,
) -> io::Result<()> {
    let file = File::options().write(true).create_new(true).mode(mode).open(temp)?;
    let filled = fill(&file);
    drop(file);
    let result = filled.and_then(|()| fs::rename(temp, path));
    if result.is_err() {
        // An error while tidying up would hide the cause.
        fs::remove_file(temp).ok();
    }
    result
}

/// Another writer would use the same name, so the file stays open and locked until it is renamed.
fn write_through_fixed_name(
    temp: &Path,
    path: &Path,
    mode: u32,
    fill: impl FnOnce(&File) -> io::Result<()>,
) -> io::Result<()> {
    let file = create_locked(temp, mode)?;
    let result = fill(&file).and_then(|()| new_file::rename(&file, temp, path));
    if result.is_err() {
        new_file::discard(&file, temp);
    }
    result
}

fn create_locked(temp: &Path, mode: u32) -> io::Result<File> {
    let mut created = new_file::create(temp, mode, Leftover::Any);
    let is_denied =
        matches!(&created, Err(CreateError::Io(error)) if error.kind() == ErrorKind::PermissionDenied);
    // The leftover of another user cannot be opened to test its lock, but it must not block this file for ever.
    if is_denied && fs::remove_file(temp).is_ok() {
        created = new_file::create(temp, mode, Leftover::Any);
    }
    created.map_err(|error| match error {
        CreateError::Io(error) => error,
        error => io::Error::other(error),
    })
}

impl TempName {
    /// Every [`TempName::Hidden`] begins with this.
    pub const HIDDEN_PREFIX: &str = ".tmp";

    fn path_for(self, path: &Path) -> PathBuf {
        // Every `RandomState` has other keys.
        let number = RandomState::new().hash_one(path);
        match self {
            TempName::Hidden => parent_of(path).join(format!("{}{number}", TempName::HIDDEN_PREFIX)),
            TempName::Numbered(separator) => with_suffix(path, &format!("{separator}{number}")),
            TempName::Extension(extension) => with_suffix(path, &format!(".{extension}")),
        }
    }
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut path = path.as_os_str().to_owned();
    path.push(suffix);
    path.into()
}

impl FileAccess {
    fn initial_mode(self) -> u32 {
        if self == FileAccess::Shared { SHARED_MODE } else { PRIVATE_MODE }
    }

    /// Sets the owner and the mode of `file`, which is to replace `path`.
    fn apply(self, file: &File, path: &Path) -> io::Result<()> {
        let is_root = rustix::process::geteuid().is_root();
        let directory = || fs::metadata(parent_of(path));
        let copy_owner = |from: &Metadata| fchown(file, Some(from.uid()), Some(from.gid()));
        match self {
            FileAccess::Private | FileAccess::Shared => Ok(()),
            FileAccess::PrivateToDirectoryOwner | FileAccess::PrivateToPreviousOwner if !is_root => Ok(()),
            FileAccess::PrivateToDirectoryOwner => copy_owner(&directory()?),
            FileAccess::PrivateToPreviousOwner => copy_owner(&fs::metadata(path).or_else(|_| directory())?),
            FileAccess::Preserved => {
                let Ok(old) = fs::metadata(path) else { return Ok(()) };
                // The owner comes first, so that the wider mode never applies to the writer's group.
                copy_owner(&old)?;
                file.set_permissions(old.permissions())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{PermissionsExt as _, chown, symlink};
    use std::thread;

    const TEMP_NAMES: [TempName; 3] = [TempName::Hidden, TempName::Numbered('#'), TempName::Extension("new")];

    fn old_file() -> (tempfile::TempDir, PathBuf) {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("file");
        fs::write(&path, "old").expect("written");
        (dir, path)
    }

    fn replace_via(path: &Path, temp_name: TempName) -> io::Result<()> {
        replace_file(path, b"new", ReplaceOptions { temp_name, ..Default::default() })
    }

    fn read(path: &Path) -> String {
        fs::read_to_string(path).expect("it exists")
    }

    fn count_files(dir: &Path) -> usize {
        fs::read_dir(dir).expect("it exists").count()
    }

    #[test]
    fn a_reader_of_the_old_file_keeps_its_content() {
        for temp_name in TEMP_NAMES {
            let (dir, path) = old_file();
            let reader = File::open(&path).expect("it exists");
            replace_via(&path, temp_name).expect("replaced");
            assert_eq!(io::read_to_string(reader).expect("read"), "old");
            assert_eq!(read(&path), "new");
            assert_eq!(count_files(dir.path()), 1);
        }
    }

    #[test]
    fn a_failure_leaves_no_temporary_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("directory");
        fs::create_dir(&path).expect("created");
        for temp_name in TEMP_NAMES {
            assert_eq!(replace_via(&path, temp_name).expect_err("no file").kind(), ErrorKind::IsADirectory);
            assert_eq!(count_files(dir.path()), 1);
        }
    }

    #[test]
    fn links_are_replaced_and_their_target_is_untouched() {
        let (dir, target) = old_file();
        let path = dir.path().join("link");
        symlink(&target, &path).expect("linked");
        symlink(&target, dir.path().join("link.new")).expect("linked");
        replace_via(&path, TempName::Extension("new")).expect("replaced");
        assert_eq!([read(&path), read(&target)], ["new", "old"]);
        assert_eq!(count_files(dir.path()), 2);
    }

    #[test]
    fn a_leftover_is_removed_but_the_file_of_a_running_writer_is_not() {
        let (dir, path) = old_file();
        let writer =
            new_file::create(&dir.path().join("file.new"), PRIVATE_MODE, Leftover::Any).expect("created");
        replace_via(&path, TempName::Extension("new")).expect_err("it is busy");
        assert_eq!(read(&path), "old");
        assert_eq!(count_files(dir.path()), 2);

        // This is how the leftover of another user looks.
        writer.set_permissions(fs::Permissions::from_mode(0o000)).expect("changed");
        writer.unlock().expect("unlocked");
        replace_via(&path, TempName::Extension("new")).expect("replaced");
        assert_eq!(count_files(dir.path()), 1);
    }

    #[test]
    fn the_owner_and_the_mode_follow_the_access() {
        let writer = rustix::process::geteuid().as_raw();
        // Only root can give files away.
        let [directory_owner, previous_owner] = if writer == 0 { [1, 2] } else { [writer; 2] };
        for (access, owner, mode) in [
            (FileAccess::Private, writer, 0o600),
            (FileAccess::PrivateToDirectoryOwner, directory_owner, 0o600),
            (FileAccess::PrivateToPreviousOwner, previous_owner, 0o600),
            (FileAccess::Preserved, previous_owner, 0o664),
        ] {
            let (dir, path) = old_file();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o664)).expect("changed");
            chown(&path, Some(previous_owner), None).expect("changed");
            chown(dir.path(), Some(directory_owner), None).expect("changed");
            replace_file(&path, b"new", ReplaceOptions { access, ..Default::default() }).expect("replaced");
            let new = fs::metadata(&path).expect("it exists");
            assert_eq!((new.uid(), new.mode() & 0o777), (owner, mode), "{access:?}");
        }
    }

    #[test]
    fn concurrent_writers_never_show_a_partial_file() {
        let (_dir, path) = old_file();
        let contents = ["a".repeat(10_000), "b".repeat(20_000)];
        let options = ReplaceOptions { skip_sync: true, ..Default::default() };
        thread::scope(|scope| {
            for content in &contents {
                scope.spawn(|| {
                    for _ in 0..50 {
                        replace_file(&path, content.as_bytes(), options).expect("replaced");
                        assert!(contents.contains(&read(&path)));
                    }
                });
            }
        });
    }

    #[test]
    fn temporary_names_have_the_forms_that_listings_ignore() {
        for (temp_name, expected) in TEMP_NAMES.into_iter().zip(["d/.tmp", "d/a.key#", "d/a.key.new"]) {
            let temp = temp_name.path_for(Path::new("d/a.key"));
            assert_eq!(temp.to_string_lossy().trim_end_matches(char::is_numeric), expected);
        }
    }
}

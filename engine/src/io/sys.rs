// SPDX-License-Identifier: Apache-2.0
//! System calls that the other crates do not offer: the handler for `SIGBUS`, the kernel's page size, the start of
//! writeback, which pages are in memory and whether a sandbox lets us ask that, and whether a block is shared. Also the
//! one instruction that safe Rust lacks: the prefetch.
//!
//! Owns      the table of mapped address ranges that the signal handler reads.
//! Holds     1. a `SIGBUS` inside one of the engine's maps ends the process after one line that names file and page;
//!           2. any other `SIGBUS` goes to the handler that was installed before;
//!           3. the handler touches only atomics and its stack: it allocates nothing and takes no lock.
//! Never     resumes after a fault: the bytes that a reader wanted are missing.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicPtr, AtomicUsize, Ordering};
use std::{fmt, io, mem, ptr};

#[cfg(not(all(unix, any(target_arch = "x86_64", target_arch = "aarch64"))))]
compile_error!("the engine needs a Unix system on x86_64 or aarch64");

/// Exit code after a `SIGBUS` in a mapped file: the disk failed, or another process truncated the file.
pub const SIGBUS_EXIT_CODE: i32 = 74;

/// Maps that the handler can name at the same time. Each open tree file has one, and briefly two.
const MAPS_MAX: usize = 64;

/// Page size of the engine's files. The handler names the place in these pages.
const PAGE_BYTES: usize = 4096;

/// A zero as wide as a register, for the system calls that take a variable number of arguments.
const NO_ARG: libc::c_ulong = 0;

/// Returns the size of a kernel page: 4 KiB, or 16 or 64 KiB on some aarch64 machines.
pub fn kernel_page_bytes() -> u64 {
    rustix::param::page_size() as u64
}

/// Asks the kernel to start writing the range of `file` to the disk. The call does not wait, so it does not consume
/// the error of an earlier write that the next sync must report.
#[cfg(target_os = "linux")]
pub(super) fn begin_writeback(file: &File, offset: u64, bytes: u64) -> io::Result<()> {
    let range = |n: u64| libc::off64_t::try_from(n).map_err(|_| io::Error::from(io::ErrorKind::InvalidInput));
    let offset = range(offset)?;
    let bytes = range(bytes)?;
    // SAFETY: the call takes plain numbers; the descriptor is open for as long as `file` is borrowed.
    if unsafe { libc::sync_file_range(file.as_raw_fd(), offset, bytes, libc::SYNC_FILE_RANGE_WRITE) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}

/// Sets the lowest bit of each byte of `pages` if that kernel page, counted from `start`, is in memory. `start` is the
/// beginning of a page. The call loads nothing.
#[cfg(target_os = "linux")]
pub(super) fn find_resident(start: *const u8, pages: &mut [u8]) -> io::Result<()> {
    let bytes = pages.len() * kernel_page_bytes() as usize;
    // SAFETY: the kernel writes one byte for each page of the range, and `pages` has that many. It does not access
    // the range itself, and returns an error if a part of it is not mapped.
    if unsafe { libc::mincore(start.cast_mut().cast(), bytes, pages.as_mut_ptr()) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}

/// Returns whether a seccomp filter kills this process if it calls `mincore`. systemd's `@system-service` does.
///
/// An unprivileged process cannot read its filter, and cannot catch the kill. So a child process tries the call.
#[cfg(target_os = "linux")]
pub(super) fn is_mincore_fatal() -> io::Result<bool> {
    if !may_have_seccomp_filter() {
        return Ok(false);
    }
    // Unlike `fork`, a `clone` without flags runs no fork handlers of the program, and sends it no `SIGCHLD`.
    // SAFETY: the child has its own copy of the memory, and leaves through `_exit` below.
    let child = unsafe { libc::syscall(libc::SYS_clone, NO_ARG, NO_ARG, NO_ARG, NO_ARG, NO_ARG) };
    if child < 0 {
        return Err(io::Error::last_os_error());
    }
    if child == 0 {
        // SAFETY: these are plain system calls, so they need no lock that another thread held at the `clone`. The
        // first prevents a core dump. The range of `mincore` is empty, so the kernel writes nothing.
        unsafe {
            libc::prctl(libc::PR_SET_DUMPABLE, NO_ARG, NO_ARG, NO_ARG, NO_ARG);
            libc::mincore(ptr::null_mut(), 0, ptr::null_mut());
            libc::_exit(0);
        }
    }
    let mut status = 0;
    // SAFETY: the kernel writes one integer to `status`.
    while unsafe { libc::waitpid(child as libc::pid_t, &raw mut status, libc::__WALL) } < 0 {
        let error = io::Error::last_os_error();
        if error.kind() != io::ErrorKind::Interrupted {
            return Err(error);
        }
    }
    Ok(status != 0)
}

#[cfg(target_os = "linux")]
fn may_have_seccomp_filter() -> bool {
    // SAFETY: the call takes plain numbers, and changes nothing.
    let mode = unsafe { libc::prctl(libc::PR_GET_SECCOMP, NO_ARG, NO_ARG, NO_ARG, NO_ARG) };
    // A kernel or an emulator without seccomp answers `EINVAL`. Any other error comes from a filter.
    let lacks_seccomp = mode < 0 && io::Error::last_os_error().kind() == io::ErrorKind::InvalidInput;
    mode != 0 && !lacks_seccomp
}

/// Returns true if a snapshot or another file also has the first block of `file`.
#[cfg(target_os = "linux")]
pub(super) fn is_first_block_shared(file: &File) -> io::Result<bool> {
    /// `struct fiemap` of `linux/fiemap.h`, followed by one `struct fiemap_extent`.
    #[repr(C)]
    #[derive(Default)]
    struct Fiemap {
        start: u64,
        length: u64,
        flags: u32,
        mapped_extents: u32,
        extent_count: u32,
        reserved: u32,
        extent_place: [u64; 5],
        extent_flags: u32,
        extent_reserved: [u32; 3],
    }
    const _: () = assert!(size_of::<Fiemap>() == 32 + 56);
    const FS_IOC_FIEMAP: u32 = 0xc020_660b;
    const FIEMAP_EXTENT_SHARED: u32 = 0x2000;

    let mut map = Fiemap { length: 1, extent_count: 1, ..Fiemap::default() };
    // SAFETY: `map` has the kernel's layout, and room for the one extent that `extent_count` allows it to write. The
    // descriptor is open for as long as `file` is borrowed.
    if unsafe { libc::ioctl(file.as_raw_fd(), FS_IOC_FIEMAP as libc::Ioctl, &raw mut map) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(map.mapped_extents > 0 && map.extent_flags & FIEMAP_EXTENT_SHARED != 0)
}

/// Asks the processor to load all cache lines of `value`, and does not wait for them.
#[inline]
pub(crate) fn prefetch<T: ?Sized>(value: &T) {
    prefetch_at(ptr::from_ref(value).cast(), size_of_val(value));
}

/// Does the same for `len` bytes at any address.
#[inline]
pub(super) fn prefetch_at(start: *const u8, len: usize) {
    const LINE_BYTES: usize = 64;
    for line in (start.addr() & !(LINE_BYTES - 1)..start.addr() + len).step_by(LINE_BYTES) {
        let line = start.with_addr(line);
        // SAFETY: a prefetch never faults, whatever the address, and changes nothing that a program can read. Every
        // processor of both kinds has the instruction.
        unsafe {
            #[cfg(target_arch = "x86_64")]
            std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(line.cast());
            #[cfg(target_arch = "aarch64")]
            std::arch::asm!("prfm pldl1keep, [{}]", in(reg) line, options(nostack, readonly, preserves_flags));
        }
    }
}

struct MapSlot {
    /// First address. 0: the slot is free. `CLAIMED`: it is being filled.
    start: AtomicUsize,
    bytes: AtomicUsize,
    name: AtomicPtr<u8>,
    name_bytes: AtomicUsize,
}

const CLAIMED: usize = 1;

static MAPS: [MapSlot; MAPS_MAX] = [const {
    MapSlot {
        start: AtomicUsize::new(0),
        bytes: AtomicUsize::new(0),
        name: AtomicPtr::new(ptr::null_mut()),
        name_bytes: AtomicUsize::new(0),
    }
}; MAPS_MAX];

static PREVIOUS: OnceLock<libc::sigaction> = OnceLock::new();

/// An address range that the handler knows until this value is dropped.
pub(super) struct MapRegistration {
    slot: &'static MapSlot,
}

impl fmt::Debug for MapRegistration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MapRegistration({:#x})", self.slot.start.load(Ordering::Relaxed))
    }
}

impl MapRegistration {
    /// Registers a map with the handler. Returns `None` if the table is full: the map still works, but the previous
    /// handler reports its faults, without the file's name.
    pub(super) fn new(start: usize, bytes: usize, path: &Path) -> Option<MapRegistration> {
        let slot = MAPS.iter().find(|slot| {
            slot.start.compare_exchange(0, CLAIMED, Ordering::Acquire, Ordering::Relaxed).is_ok()
        })?;
        // The name is leaked, because the handler may be reading it on another thread. That costs a few bytes for
        // each map.
        let name: &'static mut [u8] = path.to_string_lossy().into_owned().into_bytes().leak();
        slot.bytes.store(bytes, Ordering::Relaxed);
        slot.name_bytes.store(name.len(), Ordering::Relaxed);
        slot.name.store(name.as_mut_ptr(), Ordering::Relaxed);
        slot.start.store(start, Ordering::Release);
        Some(MapRegistration { slot })
    }
}

impl Drop for MapRegistration {
    fn drop(&mut self) {
        self.slot.start.store(0, Ordering::Release);
    }
}

/// Installs the handler for the process. Further calls do nothing.
pub fn install_sigbus_handler() -> io::Result<()> {
    if PREVIOUS.get().is_some() {
        return Ok(());
    }
    // SAFETY: `sigaction` is plain data for which all zeros is a valid value.
    let mut action: libc::sigaction = unsafe { mem::zeroed() };
    action.sa_sigaction = on_sigbus as *const () as usize;
    action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
    // SAFETY: as above; the call fills it before it is read.
    let mut previous: libc::sigaction = unsafe { mem::zeroed() };
    // SAFETY: with a null new action the call only writes the current one to `previous`, which is valid.
    if unsafe { libc::sigaction(libc::SIGBUS, ptr::null(), &mut previous) } != 0 {
        return Err(io::Error::last_os_error());
    }
    if PREVIOUS.set(previous).is_err() {
        return Ok(());
    }
    // SAFETY: `action` is valid and its handler has the three-argument form that SA_SIGINFO asks for; it calls only
    // async-signal-safe functions. `PREVIOUS` is set, so the handler knows which one to call next.
    if unsafe { libc::sigaction(libc::SIGBUS, &action, ptr::null_mut()) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}

extern "C" fn on_sigbus(signal: libc::c_int, info: *mut libc::siginfo_t, context: *mut libc::c_void) {
    // SAFETY: the kernel passes a valid `siginfo_t`, and for SIGBUS its address field is set.
    let address = unsafe { (*info).si_addr() } as usize;
    for slot in &MAPS {
        let start = slot.start.load(Ordering::Acquire);
        if start > CLAIMED && (start..start + slot.bytes.load(Ordering::Relaxed)).contains(&address) {
            // SAFETY: `name` and `name_bytes` describe a leaked buffer, stored before `start` was.
            let name = unsafe {
                std::slice::from_raw_parts(
                    slot.name.load(Ordering::Relaxed),
                    slot.name_bytes.load(Ordering::Relaxed),
                )
            };
            report(name, (address - start) / PAGE_BYTES);
            // SAFETY: `_exit` ends the process without running any more of its code.
            unsafe { libc::_exit(SIGBUS_EXIT_CODE) }
        }
    }
    chain(signal, info, context);
}

/// Writes the report as one line, from a buffer on the stack.
fn report(name: &[u8], page: usize) {
    let mut line = [0_u8; 1024];
    let mut used = 0;
    let mut digits = [0_u8; 20];
    let mut at = digits.len();
    let mut rest = page;
    loop {
        at -= 1;
        digits[at] = b'0' + (rest % 10) as u8;
        rest /= 10;
        if rest == 0 {
            break;
        }
    }
    let parts: [&[u8]; 5] = [
        b"cairn: cannot read page ",
        &digits[at..],
        b" of ",
        &name[..name.len().min(700)],
        b": the disk failed or the file was cut from outside; stopped, check the disk and restart\n",
    ];
    for part in parts {
        line[used..used + part.len()].copy_from_slice(part);
        used += part.len();
    }
    // SAFETY: `line[..used]` is initialised memory; `write` is async-signal-safe. Its result is ignored, because the
    // process ends next.
    unsafe { libc::write(libc::STDERR_FILENO, line.as_ptr().cast(), used) };
}

/// Passes a fault outside the engine's maps to the handler that was installed before.
fn chain(signal: libc::c_int, info: *mut libc::siginfo_t, context: *mut libc::c_void) {
    let previous = PREVIOUS.get().map_or((libc::SIG_DFL, 0), |p| (p.sa_sigaction, p.sa_flags));
    match previous {
        (libc::SIG_DFL | libc::SIG_IGN, _) => {
            // SAFETY: all zeros is a valid `sigaction` and means the default action. On return the faulting
            // instruction runs again, and the default action ends the process.
            unsafe {
                let default: libc::sigaction = mem::zeroed();
                libc::sigaction(libc::SIGBUS, &default, ptr::null_mut());
            }
        }
        (handler, flags) if flags & libc::SA_SIGINFO != 0 => {
            // SAFETY: the previous owner installed this address with SA_SIGINFO, so it has this form.
            let handler: extern "C" fn(libc::c_int, *mut libc::siginfo_t, *mut libc::c_void) =
                unsafe { mem::transmute(handler) };
            handler(signal, info, context);
        }
        (handler, _) => {
            // SAFETY: the previous owner installed this address without SA_SIGINFO, so it has this form.
            let handler: extern "C" fn(libc::c_int) = unsafe { mem::transmute(handler) };
            handler(signal);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::{OpenHow, StdVfs, Vfs};
    use std::process::Command;

    const CHILD: &str = "CAIRN_TEST_SIGBUS_FILE";

    /// Starts this test again as a child process, which cuts a file under its map and then reads it.
    #[test]
    fn a_fault_in_a_map_ends_the_process_with_one_line_that_names_file_and_page() {
        if let Some(path) = std::env::var_os(CHILD) {
            install_sigbus_handler().expect("handler");
            install_sigbus_handler().expect("a second call does nothing");
            let file = StdVfs.open(Path::new(&path), OpenHow::ReadWrite).expect("open");
            let map = file.map(1 << 30).expect("map").expect("real files have maps");
            let kernel_page = kernel_page_bytes();
            let bytes = map.slice(3 * kernel_page, 1);
            file.set_len(0).expect("cut from outside");
            assert_ne!(bytes[0], 7, "the read must not return");
            unreachable!("a page that is gone was read");
        }
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("cut.db");
        let file = StdVfs.open(&path, OpenHow::CreateNew).expect("create");
        file.set_len(4 * kernel_page_bytes()).expect("grow");
        let name = "io::sys::tests::a_fault_in_a_map_ends_the_process_with_one_line_that_names_file_and_page";
        let child = Command::new(std::env::current_exe().expect("own path"))
            .args(["--exact", name, "--nocapture", "--test-threads=1"])
            .env(CHILD, &path)
            .output()
            .expect("run");
        let text = String::from_utf8_lossy(&child.stderr);
        assert_eq!(child.status.code(), Some(SIGBUS_EXIT_CODE), "{text}");
        let page = 3 * kernel_page_bytes() / PAGE_BYTES as u64;
        assert!(text.contains(&format!("cannot read page {page} of {}", path.display())), "{text}");
    }
}

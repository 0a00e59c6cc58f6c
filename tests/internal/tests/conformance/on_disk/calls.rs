//! What each system call makes durable on a `Disk`, as its manual page says.

#![expect(unsafe_code, reason = "the standard library lacks these calls")]

use std::collections::BTreeSet;
use std::ffi::{CStr, CString};
use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::ptr::null_mut;

use openconsensus_store_state::sync_and_evict;
use openconsensus_tests::disk::Disk;

use super::files::{fsync, read, with_durable_file, write};

const PAGE: usize = 4096;

fn open(disk: &Disk, flags: i32) -> File {
    File::options().read(true).write(true).custom_flags(flags).open(disk.path().join("a")).unwrap()
}

fn pages(text: &str) -> String {
    text.chars().map(|letter| letter.to_string().repeat(PAGE)).collect()
}

/// The first letter of each page.
fn letters(disk: &Disk) -> String {
    read(disk, "a").unwrap().chars().step_by(PAGE).collect()
}

fn lengths(disk: &Disk) -> BTreeSet<u64> {
    let images = (0..50).flat_map(|_| disk.crashes());
    images.map(|image| image.path().join("a").metadata().unwrap().len()).collect()
}

fn restarted_after_a_failed_fsync() -> Disk {
    let disk = with_durable_file(&pages("oo"));
    write(&disk, "a", &pages("nnn"));
    disk.fail_once(0);
    open(&disk, 0).sync_all().unwrap_err();
    disk.killed()
}

#[test]
fn a_change_of_the_length_is_atomic_but_an_append_is_not() {
    let disk = with_durable_file("old");
    open(&disk, 0).set_len(10_000).unwrap();
    open(&disk, 0).write_all_at(&[1; 9000], 3).unwrap();
    assert_eq!(lengths(&disk), [3, 10_000].into());
    open(&disk, 0).write_all_at(b"ab", 10_000).unwrap();
    assert_eq!(lengths(&disk), [3, 10_001, 10_002].into());
}

#[test]
fn a_synchronous_write_covers_only_its_own_pages() {
    for flag in [libc::O_SYNC, libc::O_DSYNC] {
        let disk = with_durable_file(&pages("oo"));
        open(&disk, 0).write_all_at(b"n", 0).unwrap();
        open(&disk, flag).write_all_at(pages("nn").as_bytes(), PAGE as u64).unwrap();
        assert_eq!(letters(&disk.crashed()), "onn");
    }
}

#[test]
#[cfg(target_arch = "x86_64")]
fn msync_covers_its_range_if_it_waits() {
    let disk = with_durable_file(&pages("ooo"));
    let file = open(&disk, 0);
    // SAFETY: the file has the pages that are mapped, and they are used only until `munmap`.
    unsafe {
        let map = libc::mmap(
            null_mut(),
            2 * PAGE,
            libc::PROT_WRITE,
            libc::MAP_SHARED,
            file.as_raw_fd(),
            PAGE as i64,
        );
        map.write_bytes(b'n', 2 * PAGE);
        libc::msync(map, 2 * PAGE, libc::MS_ASYNC);
        libc::msync(map.add(PAGE), 1, libc::MS_SYNC);
        libc::munmap(map, 2 * PAGE);
    }
    assert_eq!(letters(&disk.crashed()), "oon");
}

#[test]
fn syncfs_covers_everything_and_sync_file_range_nothing() {
    let disk = with_durable_file("old");
    write(&disk, "a", "new");
    write(&disk, "b", "new");
    let file = open(&disk, 0);
    let flags = libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: the descriptor is open.
    assert_eq!(unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) }, 0);
    assert_eq!(letters(&disk.crashed()), "o");
    rustix::fs::syncfs(file).unwrap();
    assert_eq!(["a", "b"].map(|name| read(&disk.crashed(), name).unwrap()), ["new", "new"]);
}

#[test]
fn pwritev2_can_sync_its_own_write() {
    let disk = with_durable_file(&pages("oo"));
    let (file, part) =
        (open(&disk, 0), libc::iovec { iov_base: c"n".as_ptr().cast_mut().cast(), iov_len: 1 });
    for (at, flags) in [(0, 0), (PAGE as i64, libc::RWF_DSYNC)] {
        // SAFETY: the descriptor is open, and the call only reads the part.
        assert_eq!(unsafe { libc::pwritev2(file.as_raw_fd(), &raw const part, 1, at, flags) }, 1);
    }
    assert_eq!([&disk, &disk.crashed()].map(letters), ["nn", "on"]);
}

#[test]
fn a_stream_of_stdio_reads_seeks_appends_fails_and_syncs() {
    let disk = with_durable_file("old");
    let path = CString::new(disk.path().join("a").to_str().unwrap()).unwrap();
    // SAFETY: the strings end with zeros, and each stream is open until its `fclose`.
    unsafe {
        let put = |text: &CStr, stream| libc::fputs(text.as_ptr(), stream).min(libc::fflush(stream));
        let stream = libc::fopen(path.as_ptr(), c"re+".as_ptr());
        assert_eq!((libc::fgetc(stream), libc::ftell(stream)), (b'o'.into(), 1));
        assert_eq!((libc::fseek(stream, -1, libc::SEEK_END), put(c"io", stream)), (0, 0));
        assert_eq!(read(&disk.crashed(), "a").unwrap(), "old");
        assert_eq!((libc::fsync(libc::fileno(stream)), libc::fclose(stream)), (0, 0));
        assert_eq!(read(&disk.crashed(), "a").unwrap(), "olio");

        let stream = libc::fopen(path.as_ptr(), c"a".as_ptr());
        assert_eq!((libc::ftell(stream), put(c"s", stream), libc::ftell(stream)), (4, 0, 5));
        disk.fail_after(0);
        assert_eq!(put(c"!", stream), libc::EOF);
        assert_eq!(std::io::Error::last_os_error().raw_os_error(), Some(libc::ENOSPC));
        libc::fclose(stream);
        assert_eq!(read(&disk, "a").unwrap(), "olios");
        assert!(libc::fopen(c"/no/such/file".as_ptr(), c"w".as_ptr()).is_null());
    }
}

#[test]
fn the_next_process_reads_what_a_failed_fsync_has_lost_until_it_evicts_that() {
    let disk = restarted_after_a_failed_fsync();
    fsync(&disk, "a");
    assert_eq!([&disk, &disk.crashed()].map(letters), ["nnn", "oo\0"]);
    open(&disk, 0).write_all_at(b"n", 1).unwrap();
    sync_and_evict(disk.path()).unwrap();
    assert_eq!([&disk, &disk.crashed()].map(letters), ["no\0", "no\0"]);
}

#[test]
fn a_mapped_page_is_not_evicted() {
    let disk = restarted_after_a_failed_fsync();
    let file = open(&disk, 0);
    let flags = libc::MAP_SHARED | libc::MAP_POPULATE;
    // SAFETY: nothing reads the mapped page.
    unsafe {
        let map = libc::mmap(null_mut(), PAGE, libc::PROT_READ, flags, file.as_raw_fd(), 0);
        sync_and_evict(disk.path()).unwrap();
        libc::munmap(map, PAGE);
    }
    assert!(letters(&disk).starts_with('n'));
    sync_and_evict(disk.path()).unwrap();
    assert!(letters(&disk).starts_with('o'));
}

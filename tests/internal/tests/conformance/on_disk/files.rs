//! What a `Disk` keeps of plain files.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt, symlink};

use openconsensus_tests::directory;
use openconsensus_tests::disk::Disk;

pub(super) fn fsync(disk: &Disk, name: &str) {
    File::open(disk.path().join(name)).unwrap().sync_all().unwrap();
}

pub(super) fn write(disk: &Disk, name: &str, text: &str) {
    fs::write(disk.path().join(name), text).unwrap();
}

pub(super) fn read(disk: &Disk, name: &str) -> Option<String> {
    fs::read_to_string(disk.path().join(name)).ok()
}

pub(super) fn with_durable_file(text: &str) -> Disk {
    let disk = Disk::new();
    write(&disk, "a", text);
    fsync(&disk, "a");
    fsync(&disk, "");
    disk
}

#[test]
fn a_name_and_its_data_each_need_an_fsync_even_after_a_kill() {
    let disk = Disk::new();
    write(&disk, "a", "1");
    write(&disk, "b", "2");
    fsync(&disk, "a");
    let disk = disk.killed();
    assert_eq!(read(&disk, "b").unwrap(), "2");
    assert_eq!(read(&disk.crashed(), "a"), None);
    fsync(&disk, "");
    assert_eq!(["a", "b"].map(|name| read(&disk.crashed(), name).unwrap()), ["1", ""]);
}

/// With `TMPDIR` on ext4, the new file would get the inode number of the old one.
#[test]
fn a_new_file_inherits_nothing_from_a_removed_one() {
    let disk = with_durable_file("old");
    fs::remove_file(disk.path().join("a")).unwrap();
    write(&disk, "a", "new");
    fsync(&disk, "a");
    assert_eq!(read(&disk.crashed(), "a").unwrap(), "old");
    fsync(&disk, "");
    assert_eq!(read(&disk.crashed(), "a").unwrap(), "new");
}

#[test]
fn links_stay_links_within_an_image() {
    let disk = with_durable_file("old");
    fs::hard_link(disk.path().join("a"), disk.path().join("hard")).unwrap();
    symlink(disk.path().join("a"), disk.path().join("soft")).unwrap();
    assert_eq!(disk.crashed().path().join("a").metadata().unwrap().nlink(), 1);
    fsync(&disk, "");
    let image = disk.crashed();
    write(&image, "a", "new");
    assert_eq!(["hard", "soft"].map(|name| read(&image, name).unwrap()), ["new", "new"]);
}

#[test]
fn a_torn_write_keeps_any_of_its_pages() {
    let disk = with_durable_file(&"o".repeat(8192));
    drop(disk.crashes());
    File::options().write(true).open(disk.path().join("a")).unwrap().write_all_at(&[b'n'; 8192], 0).unwrap();
    let images = (0..100).flat_map(|_| disk.crashes());
    let seen: BTreeSet<_> = images.map(|image| read(&image, "a").unwrap()[4095..4097].to_owned()).collect();
    assert_eq!(Vec::from_iter(seen), ["nn", "no", "on", "oo"]);
}

#[test]
fn a_failed_fsync_loses_its_data_until_that_is_written_again() {
    let disk = with_durable_file("old");
    write(&disk, "a", "new");
    assert!(disk.fail_once(0));
    File::open(disk.path().join("a")).unwrap().sync_data().unwrap_err();
    fsync(&disk, "a");
    assert_eq!(read(&disk.crashed(), "a").unwrap(), "old");
    write(&disk, "a", "new");
    fsync(&disk, "a");
    assert_eq!(read(&disk.crashed(), "a").unwrap(), "new");
}

#[test]
fn an_image_names_the_files_without_an_fsync() {
    let disk = Disk::new();
    write(&disk, "a", "1");
    let text = format!("{:?}", disk.crashed());
    assert!(text.contains("never fsynced, of ./a"), "{text}");
}

/// The dynamic linker binds the calls of a shared library by this same lookup.
#[test]
#[expect(unsafe_code, reason = "it calls the dynamic linker")]
fn shared_libraries_get_the_intercepted_functions() {
    for name in [
        c"fsync",
        c"fdatasync",
        c"write",
        c"pwrite",
        c"pwrite64",
        c"pread",
        c"msync",
        c"posix_fadvise",
        c"fopen",
        c"fdopen",
        c"sync",
    ] {
        // SAFETY: the name ends with a zero, and the addresses are only compared.
        let [bound, of_libc] =
            [libc::RTLD_DEFAULT, libc::RTLD_NEXT].map(|from| unsafe { libc::dlsym(from, name.as_ptr()) });
        assert_ne!(bound, of_libc, "{name:?}");
    }
}

#[test]
fn a_copy_keeps_empty_directories() {
    let [from, to] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    fs::create_dir_all(from.path().join("a/b")).unwrap();
    directory::copy(from.path(), to.path(), &[]).unwrap();
    assert!(to.path().join("a/b").is_dir());
}

//! Transfers between real directories, and all that can go wrong with them.

#[cfg(unix)]
mod checkpoints;
#[cfg(target_os = "linux")]
mod layouts;

use std::fs;
use std::io::ErrorKind::{self, InvalidData, InvalidInput, Other, StorageFull, Unsupported};
use std::path::PathBuf;
use std::sync::mpsc;

use bytes::Bytes;
use futures::executor::block_on;
use futures::{FutureExt, StreamExt};
use openconsensus::{LogId, PostcardCodec};
use openconsensus_harness::{SmallDisk, eventually_blocking};
use openconsensus_memstore::kv::Kv;
use tempfile::TempDir;

use super::manifest::{Content, Entry};
use super::*;
use crate::Backup;

const GOLDEN_STREAM: &[u8] = include_bytes!("../../golden/files-1/stream");
const GOLDEN_CURRENT: &[u8] = include_bytes!("../../golden/files-1/current");

struct Node {
    snapshots: FileSnapshots<Kv>,
    dir: PathBuf,
    temp: TempDir,
}

impl Node {
    /// Its state is a file, and it has a snapshot of entry 1. It is on tmpfs if possible, to save the fsyncs.
    fn new() -> Self {
        let temp = TempDir::new_in("/dev/shm").or_else(|_| TempDir::new()).unwrap();
        Self::within(temp.path().into(), temp)
    }

    fn within(dir: PathBuf, temp: TempDir) -> Self {
        fs::write(dir.join("state"), "old").unwrap();
        let node = Self { snapshots: open(&dir).unwrap(), dir, temp };
        node.build(1, |path| fs::write(path, "old")).unwrap();
        node
    }

    fn reopen(self) -> Self {
        drop(self.snapshots);
        Self { snapshots: open(&self.dir).unwrap(), dir: self.dir, temp: self.temp }
    }

    fn build(
        &self,
        index: u64,
        copy: impl FnOnce(&Path) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        block_on(self.snapshots.build(move |target| copy(target.path()).map(|()| applied(index)))).map(drop)
    }

    fn current(&self) -> Snapshot<Kv> {
        block_on(self.snapshots.current()).unwrap().unwrap()
    }

    fn install(&self, snapshot: Snapshot<Kv>) -> io::Result<()> {
        let state = self.dir.join("state");
        block_on(self.snapshots.install(snapshot, |copy| copy.move_to(state)))
    }

    /// Waits until only `count` slots are left.
    fn slots(&self, count: usize) -> Vec<PathBuf> {
        eventually_blocking("unused copies to be deleted", || {
            let paths = fs::read_dir(self.dir.join("snapshots")).unwrap().map(|entry| entry.unwrap().path());
            let slots: Vec<_> = paths.filter(|path| path.is_dir()).collect();
            if slots.len() == count { Ok(slots) } else { Err(format!("{slots:?}")) }
        })
    }

    fn assert_unchanged(self) {
        self.slots(1);
        assert_eq!(self.current().meta.last.index, 1);
        let node = self.reopen();
        assert_eq!(fs::read(node.dir.join("state")).unwrap(), b"old");
        assert!(read(node.current()).unwrap().ends_with(b"old"));
        assert_eq!(fs::read_dir(&node.dir).unwrap().count(), 2);
    }
}

fn open(dir: &Path) -> io::Result<FileSnapshots<Kv>> {
    Ok(FileSnapshots::open::<PostcardCodec>(dir.join("snapshots"))?.free_bytes_min(0))
}

fn applied(index: u64) -> AppliedState<Kv> {
    AppliedState { last_applied: LogId::new(2, index), ..AppliedState::default() }
}

/// The contents of the golden snapshot, which is of entry 7.
fn write_tree(root: &Path) -> io::Result<()> {
    fs::create_dir_all(root.join("sub/hollow"))?;
    let files = [("a", "first"), ("sub/é", "second"), ("sub.x", "third"), ("z", "")];
    files.iter().try_for_each(|(name, text)| fs::write(root.join(name), text))
}

fn read(snapshot: Snapshot<Kv>) -> io::Result<Vec<u8>> {
    block_on(snapshot.data.map_ok(Vec::from).try_concat())
}

fn arriving(bytes: &[u8], chunk_bytes: usize) -> Snapshot<Kv> {
    let chunks: Vec<_> = bytes.chunks(chunk_bytes).map(Bytes::copy_from_slice).map(Ok).collect();
    Snapshot { meta: SnapshotMeta::of(&applied(7), None), data: snapshot_stream(stream::iter(chunks)) }
}

/// An intact manifest with these names and lengths.
fn listing(entries: &[(&str, Option<u64>)]) -> Snapshot<Kv> {
    let entry = |&(name, bytes): &(&str, Option<u64>)| Entry {
        name: name.into(),
        content: bytes.map(|bytes| Content { bytes, checksum: 0 }),
    };
    let applied = applied(7).to_bytes::<PostcardCodec>().unwrap();
    let manifest = Manifest { index: 7, applied, entries: entries.iter().map(entry).collect() };
    arriving(&manifest::encode(&manifest).unwrap(), 100)
}

fn backup(dir: &Path, bytes: &[u8]) -> io::Result<Backup<Kv>> {
    fs::write(dir.join("backup"), bytes)?;
    Backup::open_with_codec(dir.join("backup"), PostcardCodec)
}

#[track_caller]
fn assert_fails<T: fmt::Debug>(result: io::Result<T>, kind: ErrorKind, text: &str) {
    let error = result.unwrap_err();
    assert!(error.kind() == kind && error.to_string().contains(text), "{error:?}");
}

#[test]
fn format_1_is_written_and_read() {
    let node = Node::new();
    node.build(7, write_tree).unwrap();
    assert_eq!(node.current().meta.size_bytes, Some(GOLDEN_STREAM.len() as u64));
    assert_eq!(read(node.current()).unwrap(), GOLDEN_STREAM);

    for chunk_bytes in [1, 7, 1000] {
        let node = Node::new();
        node.install(arriving(GOLDEN_STREAM, chunk_bytes)).unwrap();
        let text = |name| fs::read_to_string(node.dir.join("state").join(name)).unwrap();
        assert_eq!(["a", "sub/é", "sub.x", "z"].map(text), ["first", "second", "third", ""]);
        assert!(node.dir.join("state/sub/hollow").is_dir());
        fs::write(node.dir.join("state/a"), "the state does not share its files with the snapshot").unwrap();
        assert_eq!(read(node.reopen().current()).unwrap(), GOLDEN_STREAM);
    }

    let dir = TempDir::new().unwrap();
    write_tree(&dir.path().join("snapshots/00000003.copy/data")).unwrap();
    fs::write(dir.path().join("snapshots/current"), GOLDEN_CURRENT).unwrap();
    let snapshots = open(dir.path()).unwrap();
    assert_eq!(read(block_on(snapshots.current()).unwrap().unwrap()).unwrap(), GOLDEN_STREAM);
}

#[test]
fn a_newer_format_is_unsupported_and_changes_nothing() {
    let mut record = GOLDEN_CURRENT[..GOLDEN_CURRENT.len() - 4].to_vec();
    record[8] = 2;
    record.extend(crc32fast::hash(&record).to_le_bytes());
    let node = Node::new();
    assert_fails(node.install(arriving(&record, 50)), Unsupported, "format 2");
    assert_fails(backup(&node.dir, &record), Unsupported, "format 2");
    let slots = node.slots(1);
    drop(node.snapshots);
    fs::write(node.dir.join("snapshots/current"), record).unwrap();
    assert_fails(open(&node.dir), Unsupported, "format 2");
    assert!(slots[0].join("data").exists());
}

#[test]
fn a_transfer_that_is_corrupt_truncated_or_interrupted_at_any_byte_changes_nothing() {
    let node = Node::new();
    for at in 0..GOLDEN_STREAM.len() {
        let mut corrupt = GOLDEN_STREAM.to_vec();
        corrupt[at] ^= 1 << (at % 8);
        assert_fails(node.install(arriving(&corrupt, 50)), InvalidData, "snapshot");
        assert_fails(node.install(arriving(&GOLDEN_STREAM[..at], 50)), InvalidData, "truncated");
        let Snapshot { meta, data } = arriving(&GOLDEN_STREAM[..=at], 50);
        let data = snapshot_stream(data.chain(stream::iter([Err(io::Error::other("reset"))])));
        assert_fails(node.install(Snapshot { meta, data }), Other, "reset");
    }
    let longer = [GOLDEN_STREAM, b"x"].concat();
    assert_fails(node.install(arriving(&longer, 50)), InvalidData, "after its last file");
    let other = Snapshot { meta: SnapshotMeta::of(&applied(8), None), ..arriving(GOLDEN_STREAM, 50) };
    assert_fails(node.install(other), InvalidData, "does not match the metadata");
    node.assert_unchanged();
}

#[test]
fn unsafe_names_are_rejected() {
    let node = Node::new();
    let (absolute, long) = (node.dir.join("x").display().to_string(), "x".repeat(256));
    for name in ["..", ".", "", "../../../x", "d/../x", "d//x", "d/", "..\\x", "c:x", "x\0", &absolute, &long]
    {
        let snapshot = listing(&[("", None), ("d", None), (name, Some(0))]);
        assert_fails(node.install(snapshot), InvalidData, "unsafe file name");
    }
    for name in ["f", "f/x", "absent/x"] {
        let snapshot = listing(&[("", None), ("f", Some(0)), (name, Some(0))]);
        assert_fails(node.install(snapshot), InvalidData, "twice, or without its directory");
    }
    assert_fails(node.install(listing(&[("../x", Some(0))])), InvalidData, "no root");
    assert_fails(node.install(listing(&[])), InvalidData, "no root");
    node.assert_unchanged();
}

#[test]
#[cfg(unix)]
fn a_wrong_copy_fails_the_build() {
    let node = Node::new();
    assert_fails(node.build(7, |_| Ok(())), ErrorKind::NotFound, "cannot make a snapshot of");
    assert_fails(node.build(7, |_| panic!("a bug")), Other, "panicked: a bug");
    assert_fails(
        node.build(7, |path| fs::create_dir_all(path.join("a:b"))),
        InvalidInput,
        "unsafe file name",
    );
    let link = |path: &Path| std::os::unix::fs::symlink("../../state", path);
    assert_fails(node.build(7, link), InvalidInput, "neither a regular file");
    node.assert_unchanged();
}

#[test]
#[cfg(unix)]
fn too_little_space_is_reported_with_the_size() {
    let (node, bytes) = (Node::new(), 1_u64 << 60);
    let build = node.snapshots.build(move |target| target.check_space(bytes).map(|()| applied(7)));
    assert_fails(block_on(build), StorageFull, &format!("{bytes} are needed"));
    assert_fails(
        node.install(listing(&[("", Some(bytes))])),
        StorageFull,
        &format!("{} are needed", 2 * bytes),
    );

    let install = node.snapshots.install(arriving(GOLDEN_STREAM, 50), move |copy| copy.check_space(bytes));
    assert_fails(block_on(install), StorageFull, &format!("{bytes} are needed"));

    let reserving = node.snapshots.clone().free_bytes_min(bytes);
    let install = reserving.install(node.current(), |_| Ok(()));
    assert_fails(block_on(install), StorageFull, &format!(": 3 are needed, and {bytes} must stay free"));
    drop(reserving);
    node.assert_unchanged();
}

#[test]
#[ignore = "needs permission to mount"]
fn a_disk_that_fills_meanwhile_leaves_the_old_state() {
    let (leader, temp) = (Node::new(), TempDir::new().unwrap());
    let _disk = SmallDisk::mount(&temp.path().join("disk"), 4).unwrap().expect("permission to mount");
    let node = Node::within(temp.path().join("disk"), temp);
    assert_fails(node.build(7, |path| fs::write(path, vec![1; 5 << 20])), StorageFull, "No space");
    node.slots(1);

    leader.build(7, |path| fs::write(path, vec![1; 1 << 20])).unwrap();
    let (Snapshot { meta, data }, filler) = (leader.current(), node.dir.join("filler"));
    let data = snapshot_stream(data.enumerate().map(move |(number, chunk)| {
        assert!(number != 2 || fs::write(&filler, vec![1; 4 << 20]).is_err());
        chunk
    }));
    assert_fails(node.install(Snapshot { meta, data }), StorageFull, "a snapshot of 1048576 bytes");
    fs::remove_file(node.dir.join("filler")).unwrap();
    node.assert_unchanged();
}

#[test]
fn the_application_can_reject_a_copy_until_it_has_moved_it() {
    let node = Node::new();
    for kind in [InvalidData, StorageFull, Unsupported] {
        let reject = move |_| Err(io::Error::new(kind, "rejected"));
        assert_fails(block_on(node.snapshots.install(arriving(GOLDEN_STREAM, 50), reject)), kind, "rejected");
    }
    node.assert_unchanged();

    let node = Node::new();
    let state = node.dir.join("state");
    let late = |copy: CopySource| copy.move_to(state).and(Err(io::Error::new(StorageFull, "late")));
    assert_fails(block_on(node.snapshots.install(arriving(GOLDEN_STREAM, 50), late)), Other, "late");
    assert_eq!(node.reopen().current().meta.last.index, 7);
}

#[test]
#[cfg(target_os = "linux")]
fn a_thousand_hard_links_are_sent_without_a_copy_or_a_descriptor_each() {
    use std::os::unix::fs::MetadataExt;
    let (leader, peer) = (Node::new(), Node::new());
    let (live, names) = (leader.dir.join("live"), || (0..1000).map(|number| format!("{number:06}.sst")));
    fs::create_dir(&live).unwrap();
    names().for_each(|name| fs::write(live.join(&name), name.repeat(50)).unwrap());
    let checkpoint = move |path: &Path| {
        fs::create_dir(path)?;
        names().try_for_each(|name| fs::hard_link(live.join(&name), path.join(&name)))
    };
    leader.build(7, checkpoint).unwrap();
    assert_eq!(leader.slots(1)[0].join("data/000999.sst").metadata().unwrap().nlink(), 2);

    // The stream outlives both a compaction and the removal of its snapshot.
    let Snapshot { meta, data } = leader.current();
    fs::remove_dir_all(leader.dir.join("live")).unwrap();
    block_on(leader.snapshots.remove()).unwrap();
    let dirs = [leader.dir.clone(), peer.dir.clone()];
    let data = snapshot_stream(data.inspect(move |_| {
        let open = fs::read_dir("/proc/self/fd").unwrap().filter_map(|fd| fd.ok()?.path().read_link().ok());
        assert!(open.filter(|path| dirs.iter().any(|dir| path.starts_with(dir))).count() < 10);
    }));
    peer.install(Snapshot { meta, data }).unwrap();
    for name in names() {
        assert_eq!(fs::read_to_string(peer.dir.join("state").join(&name)).unwrap(), name.repeat(50));
    }
    leader.slots(0);
}

#[test]
fn a_large_file_travels_in_bounded_chunks() {
    let (leader, peer, content) = (Node::new(), Node::new(), || b"012345678".repeat(1 << 20));
    leader.build(7, move |path| fs::write(path, content())).unwrap();
    let Snapshot { meta, data } = leader.current();
    let data = snapshot_stream(data.inspect_ok(|chunk| assert!(chunk.len() <= 1 << 20)));
    peer.install(Snapshot { meta, data }).unwrap();
    assert!(fs::read(peer.dir.join("state")).unwrap() == content());
}

#[test]
fn a_corrupt_stored_snapshot_is_reported_and_can_be_replaced() {
    let node = Node::new();
    node.build(7, write_tree).unwrap();
    for (content, text) in
        [(Some("fir5t"), "a: the file is corrupt"), (Some("f"), "a is truncated"), (None, "a is missing")]
    {
        let file = node.slots(1)[0].join("data/a");
        content.map_or_else(|| fs::remove_file(&file), |content| fs::write(&file, content)).unwrap();
        assert_fails(read(node.current()), InvalidData, text);
        node.install(arriving(GOLDEN_STREAM, 50)).unwrap();
        assert_eq!(read(node.current()).unwrap(), GOLDEN_STREAM);
    }
    fs::write(node.dir.join("snapshots/current"), "").unwrap();
    let node = node.reopen();
    assert_fails(block_on(node.snapshots.current()), InvalidData, "current");
    let kept = node.slots(1);
    node.build(7, write_tree).unwrap();
    assert_ne!(node.slots(1), kept);
}

#[test]
fn a_cancelled_or_outdated_build_is_discarded() {
    let node = Node::new();
    node.build(0, write_tree).unwrap();
    let (report, reports) = mpsc::channel();
    let mut build = node.snapshots.build(move |target| {
        write_tree(target.path())?;
        report.send(()).unwrap();
        eventually_blocking("the cancellation", || target.flush().err().ok_or("the build is wanted"));
        report.send(()).unwrap();
        Ok(applied(7))
    });
    assert!((&mut build).now_or_never().is_none());
    reports.recv().unwrap();
    drop(build);
    reports.recv().unwrap();
    node.assert_unchanged();
}

#[test]
fn opening_locks_the_directory_and_deletes_only_its_own_leftovers() {
    let node = Node::new();
    let [leftover, foreign] = ["00000000.copy", "1.copy"].map(|name| node.dir.join("snapshots").join(name));
    write_tree(&leftover).and(write_tree(&foreign)).unwrap();
    assert_fails(open(&node.dir), ErrorKind::ResourceBusy, "in use");
    assert!(leftover.exists());
    let _node = node.reopen();
    assert!(!leftover.exists() && foreign.exists());
}

#[cfg(unix)]
#[test]
fn install_follows_a_link_to_the_state_and_never_replaces_the_snapshots() {
    let node = Node::new();
    let (link, real) = (node.dir.join("state"), node.dir.join("real"));
    fs::rename(&link, &real).unwrap();
    std::os::unix::fs::symlink(&real, &link).unwrap();
    node.install(arriving(GOLDEN_STREAM, 100)).unwrap();
    assert!(link.is_symlink() && real.join("a").exists());

    let dir = node.dir.clone();
    let installed = block_on(node.snapshots.install(arriving(GOLDEN_STREAM, 100), |copy| copy.move_to(dir)));
    assert_fails(installed, Other, "contains the directory of the snapshots");
}

#[test]
fn a_backup_installs_from_its_file_alone() {
    let leader = Node::new();
    // Both the list of files and the last file take several chunks.
    let write = |path: &Path| {
        write_tree(path)?;
        (0..1200).try_for_each(|number| fs::create_dir(path.join(format!("{number:0250}"))))?;
        fs::write(path.join("z"), b"012345678".repeat(100_000))
    };
    leader.build(7, write).unwrap();
    for bytes in [GOLDEN_STREAM, &read(leader.current()).unwrap()] {
        let node = Node::new();
        let backup = backup(&leader.dir, bytes).unwrap();
        node.install(backup.snapshot().unwrap()).unwrap();
        assert_eq!(backup.meta(), node.current().meta);
        assert!(read(node.current()).unwrap() == bytes);
    }
}

#[test]
fn a_backup_that_is_corrupt_or_truncated_at_any_byte_is_rejected() {
    let [node, other] = [(); 2].map(|()| Node::new());
    let intact = backup(&other.dir, GOLDEN_STREAM).unwrap();
    for at in 0..GOLDEN_STREAM.len() {
        let mut corrupt = GOLDEN_STREAM.to_vec();
        corrupt[at] ^= 1 << (at % 8);
        // Without its magic and lengths, the file may look like anything.
        let text = |text| if at < 16 { "" } else { text };
        assert_fails(backup(&other.dir, &GOLDEN_STREAM[..at]), InvalidData, text("truncated"));
        assert_fails(backup(&other.dir, &corrupt), InvalidData, text("corrupt"));
        // The file has changed since it was opened.
        assert_fails(intact.snapshot().and_then(|snapshot| node.install(snapshot)), InvalidData, "");
    }
    assert_fails(backup(&other.dir, &[GOLDEN_STREAM, b"x"].concat()), InvalidData, "after its last file");
    let unsafe_name = read(listing(&[("", None), ("../x", Some(0))])).unwrap();
    assert_fails(backup(&other.dir, &unsafe_name), InvalidData, "unsafe file name");
    node.assert_unchanged();
}

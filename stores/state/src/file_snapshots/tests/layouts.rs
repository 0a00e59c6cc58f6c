//! States on other volumes, at mount points, and with holes.

use std::os::unix::fs::{MetadataExt, symlink};
use std::process::Command;

use super::*;

/// A node whose state is a link to the absent `db` on the returned volume.
fn linked() -> (Node, TempDir) {
    let node = Node::new();
    let volume = TempDir::new_in("/tmp").unwrap();
    assert_ne!(volume.path().metadata().unwrap().dev(), node.dir.metadata().unwrap().dev(), "needs /dev/shm");
    fs::remove_file(node.dir.join("state")).unwrap();
    symlink(volume.path().join("db"), node.dir.join("state")).unwrap();
    (node, volume)
}

#[test]
fn a_file_or_directory_on_another_volume_is_replaced() {
    let leader = Node::new();
    let (node, volume) = linked();
    for is_directory in [true, true, false, false, true] {
        write_tree(&volume.path().join("db.snapshot-install/data")).unwrap();
        if is_directory {
            node.install(arriving(GOLDEN_STREAM, 50)).unwrap();
        } else {
            node.install(leader.current()).unwrap();
        }
        let (name, text) = if is_directory { ("db/sub/é", "second") } else { ("db", "old") };
        assert_eq!(fs::read_to_string(volume.path().join(name)).unwrap(), text);
        assert_eq!(fs::read_dir(&volume).unwrap().count(), 1);
        assert!(node.dir.join("state").is_symlink());
        fs::write(volume.path().join(name), "changed").unwrap();
    }
}

#[test]
fn preparing_resolves_a_dangling_link_and_deletes_leftovers() {
    let (node, volume) = linked();
    write_tree(&volume.path().join("db.snapshot-install/replaced")).unwrap();
    let state = node.snapshots.prepare_state(node.dir.join("state/")).unwrap();
    assert_eq!(state, volume.path().canonicalize().unwrap().join("db"));
    assert_eq!(fs::read_dir(&volume).unwrap().count(), 0);
    drop(volume);
    assert_fails(node.snapshots.prepare_state(node.dir.join("state")), ErrorKind::NotFound, "state");
}

#[test]
fn preparing_rejects_a_state_that_contains_the_snapshots() {
    let node = Node::new();
    assert_fails(node.snapshots.prepare_state(&node.dir), InvalidInput, "contains the directory");
    node.snapshots.prepare_state(node.dir.join("state")).unwrap();
    node.assert_unchanged();
}

#[test]
#[ignore = "needs permission to mount"]
fn a_mount_point_is_rejected_and_a_directory_below_it_works() {
    let Some(root) = std::env::var_os("MOUNTS").map(PathBuf::from) else {
        // Runs this test again, in a mount namespace.
        let script = r#"mkdir volume bound && touch file && mount -t tmpfs -o size=1m tmpfs volume &&
            mount --bind bound bound && mount --bind file file && MOUNTS=$PWD exec "$0" --ignored --exact "$1""#;
        let root = TempDir::new().unwrap();
        let mut command = Command::new("unshare");
        command.args(["-rm", "sh", "-c", script]).arg(std::env::current_exe().unwrap());
        command.arg(std::thread::current().name().unwrap()).current_dir(&root);
        return assert!(command.status().unwrap().success());
    };
    let snapshots = open(&root).unwrap();
    let install =
        |snapshot, state: PathBuf| block_on(snapshots.install(snapshot, |copy| copy.move_to(state)));
    for name in ["volume", "bound", "file"] {
        assert_fails(snapshots.prepare_state(root.join(name)), InvalidInput, "mount point");
        assert_fails(install(arriving(GOLDEN_STREAM, 50), root.join(name)), Other, "mount point");
    }
    for name in ["volume/db", "bound/db"] {
        install(arriving(GOLDEN_STREAM, 50), snapshots.prepare_state(root.join(name)).unwrap()).unwrap();
        assert_eq!(fs::read(root.join(name).join("a")).unwrap(), b"first");
    }
    let leader = Node::new();
    leader.build(8, |path| fs::write(path, vec![1; 2 << 20])).unwrap();
    assert_fails(install(leader.current(), root.join("volume/db")), Other, "are needed");
    assert_eq!(fs::read(root.join("volume/db/a")).unwrap(), b"first");
    assert_eq!(fs::read_dir(root.join("volume")).unwrap().count(), 1);
}

#[test]
fn runs_of_zeros_take_no_space_after_an_install() {
    let content =
        || [vec![0; 3_000_000], vec![1; 5000], vec![0; 3_000_000], vec![2], vec![0; 3_000_000]].concat();
    let leader = Node::new();
    leader.build(7, move |path| fs::write(path, content())).unwrap();
    let stream = read(leader.current()).unwrap();
    let (elsewhere, _volume) = linked();
    for (node, chunk_bytes) in [(Node::new(), 9999), (elsewhere, 1 << 20)] {
        node.install(arriving(&stream, chunk_bytes)).unwrap();
        for file in [node.dir.join("state"), node.slots(1)[0].join("data")] {
            assert!(file.metadata().unwrap().blocks() * 512 < 1 << 20);
            assert!(fs::read(file).unwrap() == content());
        }
    }
}

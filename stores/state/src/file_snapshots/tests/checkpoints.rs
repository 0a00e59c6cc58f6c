//! Snapshots that share files with the state.

use std::os::unix::fs::MetadataExt;

use super::*;

fn link(node: &Node, index: u64) -> io::Result<()> {
    let state = node.dir.join("state");
    node.build(index, |path| fs::create_dir(path).and_then(|()| fs::hard_link(state, path.join("1.sst"))))
}

#[test]
fn a_linked_file_that_has_changed_gets_no_fresh_checksum() {
    let node = Node::new();
    link(&node, 2).unwrap();
    link(&node, 3).unwrap();
    let state = node.dir.join("state");
    fs::write(&state, "odd").unwrap();
    assert_fails(read(node.current()), InvalidData, "corrupt");
    assert_fails(link(&node, 4), InvalidData, "1.sst");
    let node = node.reopen();
    assert_fails(link(&node, 4), InvalidData, "1.sst");
    if state.metadata().unwrap().created().is_ok() {
        block_on(node.snapshots.remove()).unwrap();
        assert_fails(link(&node, 4), InvalidData, "1.sst");
    }
    // Another file may take its name.
    fs::write(node.dir.join("new"), "new").unwrap();
    fs::rename(node.dir.join("new"), state).unwrap();
    link(&node, 4).unwrap();
}

#[test]
fn a_copy_that_fails_verification_never_becomes_current() {
    let mut node = Node::new();
    let current = node.dir.join("snapshots/current");
    let before = fs::read(&current).unwrap();
    node.snapshots = node.snapshots.verify_with(move |copy| {
        assert_eq!(fs::read(&current)?, before);
        Err(invalid_data(fs::read_to_string(copy.join("a"))?))
    });
    assert_fails(node.build(7, write_tree), InvalidData, "first");
    assert_fails(node.install(arriving(GOLDEN_STREAM, 50)), InvalidData, "first");
    node.assert_unchanged();
}

#[test]
fn a_receiver_writes_immutable_files_once() {
    let mut node = Node::new();
    node.snapshots = node.snapshots.immutable_files(|name| name != "a");
    // The second install finds its own snapshot.
    for chunk_bytes in [1, 1000] {
        node.install(arriving(GOLDEN_STREAM, chunk_bytes)).unwrap();
        let roots = [node.dir.join("state"), node.slots(1)[0].join("data")];
        for name in ["a", "sub/é", "z"] {
            let [state, snapshot] = roots.each_ref().map(|root| root.join(name).metadata().unwrap().ino());
            assert_eq!(state == snapshot, name != "a", "{name}");
        }
        fs::write(roots[0].join("a"), "changed").unwrap();
        assert_eq!(read(node.current()).unwrap(), GOLDEN_STREAM);
    }
    let huge = listing(&[("", None), ("a", Some(1 << 50)), ("b", Some(1 << 50))]);
    assert_fails(node.install(huge), StorageFull, &format!("{} are needed", 3_u64 << 50));
}

//! Directories that `FileSnapshots` of each release wrote open intact, reach a peer, and accept a new
//! snapshot.

use std::path::Path;
use std::{fs, io};

use openconsensus::MessagePackCodec;
use openconsensus_store_state::FileSnapshots;

use crate::bank::{Bank, Model};
use crate::stores::unpack;

const RELEASES: [&str; 5] = ["5a74f3f", "d9c9af3", "207718a", "7e23658", "0fd09305"];
/// The recorded snapshots cover this term.
const TERM: u64 = 3;

/// The names and lengths of the files of a state.
type Files = &'static [(&'static str, usize)];

#[tokio::test]
async fn a_snapshot_of_a_file_opens_intact() {
    check("file-snapshots/file", &[("", 70_000)]).await;
}

#[tokio::test]
async fn a_snapshot_of_a_directory_opens_intact() {
    check("file-snapshots/directory", &[("/CURRENT", 16), ("/LOCK", 0), ("/tables/7.sst", 70_000)]).await;
}

/// With `RECORD_STORES` set, writes the directories there instead.
async fn check(name: &str, files: Files) {
    if let Some(root) = std::env::var_os("RECORD_STORES") {
        let root = Path::new(&root).join(name);
        let snapshots = open(&root.join("built"));
        build(&snapshots, files, TERM).await;
        return assert_installs(&snapshots, &root.join("installed"), files, TERM).await;
    }
    for release in RELEASES {
        let golden = unpack(release, name);
        for origin in ["built", "installed"] {
            println!("{name} of {release}, {origin}");
            let node = golden.path().join(name).join(origin);
            let peer = golden.path().join(format!("peer-{origin}"));
            let snapshots = open(&node);
            assert_installs(&snapshots, &peer, files, TERM).await;
            build(&snapshots, files, TERM + 1).await;
            drop(snapshots);
            assert_installs(&open(&node), &peer, files, TERM + 1).await;
        }
    }
}

fn open(node: &Path) -> FileSnapshots<Bank> {
    fs::create_dir_all(node).unwrap();
    FileSnapshots::open::<MessagePackCodec>(node.join("snapshots")).unwrap()
}

fn content(bytes: usize, term: u64) -> Vec<u8> {
    (term..).map(|at| (at % 251) as u8).take(bytes).collect()
}

fn write(root: &Path, files: Files, term: u64) -> io::Result<()> {
    files.iter().try_for_each(|(name, bytes)| {
        let path = format!("{}{name}", root.display());
        fs::create_dir_all(Path::new(&path).parent().unwrap())?;
        fs::write(path, content(*bytes, term))
    })
}

async fn build(snapshots: &FileSnapshots<Bank>, files: Files, term: u64) {
    let applied = Model::after(term).applied;
    snapshots.build(move |target| write(target.path(), files, term).map(|()| applied)).await.unwrap();
}

async fn assert_installs(snapshots: &FileSnapshots<Bank>, peer: &Path, files: Files, term: u64) {
    let snapshot = snapshots.current().await.unwrap().expect("there is a snapshot");
    assert_eq!(snapshot.meta.applied_state(), Model::after(term).applied);
    let state = peer.join("state");
    open(peer).install(snapshot, move |copy| copy.move_to(state)).await.unwrap();
    for (name, bytes) in files {
        let found = fs::read(peer.join(format!("state{name}"))).unwrap();
        assert!(found == content(*bytes, term), "state{name} differs");
    }
}

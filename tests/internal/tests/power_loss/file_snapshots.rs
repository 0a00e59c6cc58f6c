//! `FileSnapshots` survives repeated crashes, for a state that is a file or a directory, and fsyncs nothing
//! itself.

use std::path::{Path, PathBuf};
use std::{fs, io};

use futures::executor::block_on;
use openconsensus::{AppliedState, LogId, PostcardCodec, Snapshot};
use openconsensus_memstore::kv::Kv;
use openconsensus_store_state::FileSnapshots;
use openconsensus_tests::disk::tree::Tree;

use super::{Acknowledged, Scenario, acknowledge, ensure, recording, scenario_tests, temporary};

scenario_tests!(a_file, Copies<false>);
scenario_tests!(a_directory, Copies<true>);
scenario_tests!(a_file_on_another_volume, OtherVolume<false>);
scenario_tests!(a_directory_on_another_volume, OtherVolume<true>);

struct Copies<const IS_DIRECTORY: bool>;

impl<const IS_DIRECTORY: bool> Scenario for Copies<IS_DIRECTORY> {
    /// Only the application could fsync a copied state.
    const IS_COPIED: bool = false;

    fn run(root: &Path) -> io::Result<()> {
        let elsewhere = temporary()?;
        let (leader, node) = (Node::start(elsewhere.path(), IS_DIRECTORY)?, Node::start(root, IS_DIRECTORY)?);
        let start = node.index()?;
        acknowledge("index", start);
        for index in [start + 1, start + 3] {
            block_on(node.snapshots.remove())?;
            leader.build(index)?;
            node.install(block_on(leader.snapshots.current())?.expect("it was built"))?;
            acknowledge("index", index);
            // Entries that are applied only in memory are durable once a snapshot has them.
            node.build(index + 1)?;
            acknowledge("index", index + 1);
            node.restore()?;
        }
        Ok(())
    }

    fn check(root: &Path, acknowledged: &Acknowledged) -> io::Result<()> {
        let node = Node::start(root, IS_DIRECTORY)?;
        let index = node.index()?;
        acknowledged.check("index", index)?;
        let Some(snapshot) = block_on(node.snapshots.current())? else { return Ok(()) };
        node.install(snapshot)?;
        ensure(node.index()? == index, "the snapshot is older than the installed state")
    }
}

/// Only the state is below `root`, which is in memory, so no snapshot repairs it after a crash.
struct OtherVolume<const IS_DIRECTORY: bool>;

impl<const IS_DIRECTORY: bool> OtherVolume<IS_DIRECTORY> {
    fn start(root: &Path) -> io::Result<(tempfile::TempDir, Node)> {
        let dir = tempfile::tempdir()?;
        let snapshots = FileSnapshots::open::<PostcardCodec>(&dir)?;
        let state = snapshots.prepare_state(root.join("state"))?;
        Ok((dir, Node { snapshots, state, is_directory: IS_DIRECTORY }))
    }
}

impl<const IS_DIRECTORY: bool> Scenario for OtherVolume<IS_DIRECTORY> {
    const IS_COPIED: bool = false;

    fn run(root: &Path) -> io::Result<()> {
        let (_dir, node) = Self::start(root)?;
        let start = node.index()?;
        acknowledge("index", start);
        // A process that finds no state must still continue above the indexes of its predecessor.
        let start = if start == 0 && root.join("used").exists() { 10 } else { start };
        fs::write(root.join("used"), "")?;
        for index in [start + 1, start + 2] {
            node.build(index)?;
            acknowledge("begun", index);
            node.restore()?;
            acknowledge("index", index);
        }
        Ok(())
    }

    fn check(root: &Path, acknowledged: &Acknowledged) -> io::Result<()> {
        let (_dir, node) = Self::start(root)?;
        let may_be_absent = IS_DIRECTORY && acknowledged.get("index") < acknowledged.get("begun");
        match node.index()? {
            0 if may_be_absent => Ok(()),
            index => acknowledged.check("index", index),
        }
    }
}

#[test]
fn a_flush_fsyncs_only_the_files_that_have_changed() -> io::Result<()> {
    const FILES: usize = 10;
    let life = |root: &Path| {
        let node = Node::start(root, true)?;
        let built = node.snapshots.build(|target| {
            target.flush()?;
            fs::create_dir(target.path())?;
            for step in 0..2 * FILES {
                fs::write(target.path().join(format!("{}.sst", step / 2)), "x".repeat(step))?;
                target.flush()?;
            }
            Ok(AppliedState::default())
        });
        block_on(built).map(drop)
    };
    let points = recording::record(Tree::default(), Acknowledged::default(), life)?;
    let fsyncs = points.iter().filter_map(|point| point.next_fsync.as_ref()?.extension());
    // One for each change, and one at the end.
    assert_eq!(fsyncs.filter(|extension| *extension == "sst").count(), 3 * FILES);
    Ok(())
}

struct Node {
    snapshots: FileSnapshots<Kv>,
    state: PathBuf,
    is_directory: bool,
}

impl Node {
    fn start(root: &Path, is_directory: bool) -> io::Result<Self> {
        let snapshots = FileSnapshots::open::<PostcardCodec>(root.join("node/snapshots"))?;
        let node = Self { snapshots, state: root.join("node/state"), is_directory };
        node.restore().map(|()| node)
    }

    /// Installs the node's own snapshot if the state is older, as `Raft::start` does.
    fn restore(&self) -> io::Result<()> {
        match block_on(self.snapshots.current())? {
            Some(snapshot) if self.index()? < snapshot.meta.last.index => self.install(snapshot),
            Some(_) | None => Ok(()),
        }
    }

    /// The last entry of the state, which must be whole.
    fn index(&self) -> io::Result<u64> {
        if !self.state.exists() {
            return Ok(0);
        }
        let files = files(&self.state, self.is_directory);
        let texts = files.iter().map(fs::read_to_string).collect::<io::Result<Vec<_>>>()?;
        let index = texts[0].lines().next().unwrap_or_default().parse().map_err(io::Error::other)?;
        ensure(texts.iter().all(|text| *text == content(index)), "the state is torn").map(|()| index)
    }

    fn build(&self, index: u64) -> io::Result<()> {
        let is_directory = self.is_directory;
        let built = self.snapshots.build(move |target| {
            for file in files(target.path(), is_directory) {
                fs::create_dir_all(file.parent().expect("it is below the snapshots"))?;
                fs::write(file, content(index))?;
            }
            Ok(AppliedState { last_applied: LogId::new(1, index), ..AppliedState::default() })
        });
        block_on(built).map(drop)
    }

    fn install(&self, snapshot: Snapshot<Kv>) -> io::Result<()> {
        let state = self.state.clone();
        block_on(self.snapshots.install(snapshot, |copy| copy.move_to(state)))
    }
}

fn files(root: &Path, is_directory: bool) -> Vec<PathBuf> {
    if is_directory { vec![root.join("a"), root.join("below/b")] } else { vec![root.into()] }
}

/// More than one page.
fn content(index: u64) -> String {
    format!("{index}\n").repeat(3000)
}

//! `Disk`: a directory tree as processes see it, and the part of it that is durable.
//!
//! It guarantees no more than POSIX does. An fsync of a file covers its pages and length but not its name. An fsync of
//! a directory covers its entries but not its own name. A rename is atomic, and durable once either directory is
//! fsynced. A power loss keeps or discards each other change independently. Links are not modelled.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::content::Content;

/// An index into [`Disk::nodes`].
type Id = usize;
const ROOT: Id = 0;

/// A directory and a name in it. `None` before a file is created and after it is removed.
type Entry = Option<(Id, OsString)>;

/// Which unsynced changes a power loss discards.
#[derive(Clone, Copy, Debug)]
pub(super) enum Loss {
    All,
    /// Only those of the killed process, so that its successor's changes overtake them.
    Inherited,
    /// Each with probability one half, using this seed.
    Random(u64),
}

#[derive(Clone, Debug, Default)]
struct Versions<T> {
    visible: T,
    durable: T,
    /// What was visible when the process started.
    inherited: T,
}

/// A file or directory.
#[derive(Clone, Debug, Default)]
struct Node {
    entry: Versions<Entry>,
    /// `None` for a directory.
    content: Option<Versions<Arc<Content>>>,
}

#[derive(Clone, Debug)]
pub(super) struct Disk {
    nodes: Vec<Node>,
}

impl Disk {
    /// The files below `root`, all durable.
    pub(super) fn of(root: &Path) -> io::Result<Self> {
        let mut mounted =
            Mounted::new(Self { nodes: vec![Node::default()] }, root, vec![(ROOT, root.into())])?;
        mounted.scan()?;
        (0..mounted.disk.nodes.len()).for_each(|id| mounted.disk.fsync(id));
        Ok(mounted.disk)
    }

    /// The result of `cp -r`: the same files, none of them durable.
    pub(super) fn copied(&self) -> Self {
        let mut copy = self.clone();
        for node in &mut copy.nodes {
            node.entry.durable = None;
            if let Some(content) = &mut node.content {
                content.durable = Arc::default();
            }
        }
        copy
    }

    /// Writes the visible files into the empty directory `root`, for a new process to use.
    pub(super) fn mount(mut self, root: &Path) -> io::Result<Mounted> {
        for node in &mut self.nodes {
            node.entry.inherited = node.entry.visible.clone();
            if let Some(content) = &mut node.content {
                content.inherited = content.visible.clone();
            }
        }
        let paths = self.write(root, &vec![true; self.nodes.len()], &mut |_| true)?;
        Mounted::new(self, root, paths)
    }

    /// Writes what a power loss leaves into the empty directory `root`.
    pub(super) fn lose_power(&self, loss: Loss, root: &Path) -> io::Result<()> {
        let mut random = fastrand::Rng::with_seed(if let Loss::Random(seed) = loss { seed } else { 0 });
        let mut survives = |is_inherited: bool| match loss {
            Loss::All => false,
            Loss::Inherited => !is_inherited,
            Loss::Random(_) => random.bool(),
        };
        let entries = || self.nodes.iter().map(|node| &node.entry);
        let mut is_new: Vec<_> = entries()
            .map(|entry| entry.visible == entry.durable || survives(entry.visible == entry.inherited))
            .collect();
        // A name never has two files, and a file that a rename replaced disappears only with that rename.
        let replaced: Vec<_> = entries()
            .enumerate()
            .filter(|(_, old)| old.durable.is_some() && old.durable != old.visible)
            .filter_map(|(id, old)| Some((id, entries().position(|new| new.visible == old.durable)?)))
            .collect();
        for _ in &replaced {
            for &(old, new) in &replaced {
                is_new[old] = is_new[new] || is_new[old] && self.nodes[old].entry.visible.is_some();
            }
        }
        self.write(root, &is_new, &mut survives).map(drop)
    }

    /// The paths whose directory entries are visible but not durable. Those of directories end with a slash.
    pub(super) fn unsynced_names(&self) -> Vec<PathBuf> {
        let entries = self.nodes.iter().map(|node| &node.entry).enumerate();
        let unsynced = entries.filter(|(_, entry)| entry.visible.is_some() && entry.visible != entry.durable);
        let slashed =
            |id: Id| if self.nodes[id].content.is_none() { self.path(id).join("") } else { self.path(id) };
        unsynced.map(|(id, _)| slashed(id)).collect()
    }

    /// Whether a name that the killed process has left is still not durable.
    pub(super) fn has_unsynced_inherited_name(&self) -> bool {
        let mut entries = self.nodes.iter().map(|node| &node.entry).filter(|entry| entry.visible.is_some());
        entries.any(|entry| entry.visible == entry.inherited && entry.visible != entry.durable)
    }

    fn path(&self, id: Id) -> PathBuf {
        self.nodes[id].entry.visible.as_ref().map_or(".".into(), |(dir, name)| self.path(*dir).join(name))
    }

    fn fsync(&mut self, id: Id) {
        if let Some(content) = &mut self.nodes[id].content {
            content.durable = content.visible.clone();
        }
        for Node { entry, .. } in &mut self.nodes {
            if [&entry.visible, &entry.durable].into_iter().flatten().any(|(dir, _)| *dir == id) {
                entry.durable = entry.visible.clone();
            }
        }
    }

    /// Gives each node its visible entry if `is_new`, and otherwise its durable one. Returns the paths.
    fn write(
        &self,
        root: &Path,
        is_new: &[bool],
        survives: &mut impl FnMut(bool) -> bool,
    ) -> io::Result<Vec<(Id, PathBuf)>> {
        let (mut written, mut directories) = (Vec::new(), vec![(ROOT, root.to_path_buf())]);
        while let Some((parent, dir)) = directories.pop() {
            for (id, Node { entry, content }) in self.nodes.iter().enumerate() {
                let entry = if is_new[id] { &entry.visible } else { &entry.durable };
                let Some((_, name)) = entry.as_ref().filter(|(dir, _)| *dir == parent) else { continue };
                let path = dir.join(name);
                if let Some(Versions { visible, durable, inherited }) = content {
                    visible.mix(durable, inherited, survives).write(&path)?;
                    written.push((id, path));
                } else {
                    fs::create_dir(&path)?;
                    directories.push((id, path));
                }
            }
            written.push((parent, dir));
        }
        Ok(written)
    }
}

/// A device and an inode number.
pub(super) type Inode = (u64, u64);

/// A [`Disk`] that mirrors a real directory.
pub(super) struct Mounted {
    pub(super) disk: Disk,
    root: PathBuf,
    /// The files stay open, so that the file system does not reuse their inode numbers.
    inodes: BTreeMap<Inode, (Id, File)>,
}

impl Mounted {
    fn new(disk: Disk, root: &Path, paths: Vec<(Id, PathBuf)>) -> io::Result<Self> {
        let open = |(id, path): (Id, PathBuf)| Ok((inode(&path.metadata()?), (id, File::open(path)?)));
        Ok(Self { disk, root: root.into(), inodes: paths.into_iter().map(open).collect::<io::Result<_>>()? })
    }

    /// Reads the visible state. No process may change it during the scan.
    pub(super) fn scan(&mut self) -> io::Result<()> {
        self.disk.nodes.iter_mut().for_each(|node| node.entry.visible = None);
        let mut directories = vec![(ROOT, self.root.clone())];
        while let Some((parent, dir)) = directories.pop() {
            for entry in fs::read_dir(dir)? {
                let entry = entry?;
                let metadata = entry.metadata()?;
                if !self.inodes.contains_key(&inode(&metadata)) {
                    self.inodes.insert(inode(&metadata), (self.disk.nodes.len(), File::open(entry.path())?));
                    let content = metadata.is_file().then(Versions::default);
                    self.disk.nodes.push(Node { content, ..Node::default() });
                }
                let (id, file) = &self.inodes[&inode(&metadata)];
                let node = &mut self.disk.nodes[*id];
                assert!(node.entry.visible.is_none() && !metadata.is_symlink(), "{entry:?} is a link");
                node.entry.visible = Some((parent, entry.file_name()));
                let Some(content) = &mut node.content else {
                    directories.push((*id, entry.path()));
                    continue;
                };
                let now = Content::read(file)?;
                if now != *content.visible {
                    content.visible = Arc::new(now);
                }
            }
        }
        Ok(())
    }

    /// Makes a file or directory durable as of the last scan. Returns its path, or `None` if it is not on this disk.
    pub(super) fn fsync(&mut self, inode: Inode) -> Option<PathBuf> {
        let (id, _) = *self.inodes.get(&inode)?;
        self.disk.fsync(id);
        Some(self.disk.path(id))
    }
}

fn inode(metadata: &fs::Metadata) -> Inode {
    (metadata.dev(), metadata.ino())
}

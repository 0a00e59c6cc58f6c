//! `Mounted`: keeps a [`Tree`] up to date with a real directory.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::content::{Content, PAGE_BYTES};
use super::tree::{Id, Link, Node, ROOT, Tree, Versions};

/// A device and an inode number.
pub type Inode = (u64, u64);

/// The node at each name of each directory.
type Listing = BTreeMap<(Id, OsString), Id>;

pub struct Mounted {
    pub tree: Tree,
    root: PathBuf,
    /// The files stay open, so that the file system does not reuse their inode numbers.
    inodes: BTreeMap<Inode, (Id, File)>,
    next_id: Id,
    /// For each file, its content at a failed fsync, and the pages which that has marked clean without writing them.
    dropped: BTreeMap<Id, (Arc<Content>, BTreeSet<u64>)>,
}

impl Mounted {
    pub(super) fn new(tree: Tree, paths: BTreeMap<Id, PathBuf>) -> io::Result<Self> {
        let mut inodes = BTreeMap::new();
        for (id, path) in &paths {
            let file = open(path, matches!(tree.nodes[id], Node::Symlink { .. }))?;
            inodes.insert(inode(&file.metadata()?), (*id, file));
        }
        let next_id = tree.nodes.keys().max().unwrap_or(&ROOT) + 1;
        Ok(Self { tree, root: paths[&ROOT].clone(), inodes, next_id, dropped: BTreeMap::new() })
    }

    /// Reads the visible state.
    pub fn scan(&mut self) -> io::Result<()> {
        self.scan_names()?;
        self.inodes.values().try_for_each(|(id, file)| read(&mut self.tree, *id, file))
    }

    /// Makes a file or directory durable as of the last scan. Returns its path, or `None` if it is not in the tree.
    pub fn fsync(&mut self, inode: Inode) -> Option<PathBuf> {
        let id = self.id(inode)?;
        match (self.tree.nodes.get_mut(&id)?, self.dropped.get(&id)) {
            (Node::File(content), None) => content.durable = content.visible.clone(),
            (Node::File(Versions { visible, durable, .. }), Some((then, pages))) => {
                let is_lost = |offset| pages.contains(&offset) && visible.page(offset) == then.page(offset);
                *durable = visible.without(durable, is_lost).into();
            }
            (Node::Directory | Node::Symlink { .. }, _) => self.tree.fsync_directory(id),
        }
        Some(self.tree.path(id))
    }

    /// As on Linux, no later fsync writes the unsynced pages of this file, unless they are written again.
    pub(super) fn fail_fsync(&mut self, id: Id) {
        if let Node::File(Versions { visible, durable, .. }) = &self.tree.nodes[&id] {
            self.dropped.insert(id, (visible.clone(), visible.changed_pages(durable).into_iter().collect()));
        }
    }

    /// Records a write, which a scan misses if it repeats the same bytes.
    pub(super) fn mark_dirty(&mut self, inode: Inode, bytes: impl FnOnce() -> Range<u64>) {
        if let Some((_, pages)) = self.id(inode).and_then(|id| self.dropped.get_mut(&id)) {
            let bytes = bytes();
            pages.retain(|page| page + PAGE_BYTES as u64 <= bytes.start || bytes.end <= *page);
        }
    }

    /// Reads only what an fsync of `inode` covers.
    pub(super) fn scan_one(&mut self, inode: Inode) -> io::Result<Option<Id>> {
        if self.id(inode).is_none_or(|id| self.tree.nodes[&id] == Node::Directory) {
            self.scan_names()?;
        }
        self.inodes.get(&inode).map(|(id, file)| read(&mut self.tree, *id, file).map(|()| *id)).transpose()
    }

    fn id(&self, inode: Inode) -> Option<Id> {
        self.inodes.get(&inode).map(|(id, _)| *id)
    }

    fn scan_names(&mut self) -> io::Result<()> {
        let mut listing = self.list_when_stable()?;
        let mut moved = Vec::new();
        for link in &mut self.tree.links {
            match &link.entry.visible {
                Some(name) if listing.get(name) == Some(&link.node) => drop(listing.remove(name)),
                Some(_) => moved.push(link),
                None => {}
            }
        }
        for link in moved {
            link.entry.visible =
                listing.extract_if(.., |_, node| *node == link.node).next().map(|(name, _)| name);
        }
        for (name, node) in listing {
            self.tree
                .links
                .push(Link { node, entry: Versions { visible: Some(name), ..Versions::default() } });
        }
        self.forget_removed();
        Ok(())
    }

    /// Frees what no crash can bring back.
    fn forget_removed(&mut self) {
        let Tree { nodes, links } = &mut self.tree;
        for Link { entry, .. } in links.iter_mut() {
            entry.durable.take_if(|(dir, _)| !nodes.contains_key(dir));
        }
        links.retain(|link| link.entry.visible.is_some() || link.entry.durable.is_some());
        let linked: BTreeSet<_> = links.iter().map(|link| link.node).chain([ROOT]).collect();
        nodes.retain(|id, _| linked.contains(id));
        self.inodes.retain(|_, (id, _)| linked.contains(id));
    }

    /// Two equal listings rule out a concurrent rename. Other threads soon wait in a write or an fsync.
    fn list_when_stable(&mut self) -> io::Result<Listing> {
        let known = self.tree.links.iter().filter_map(|link| Some((link.entry.visible.clone()?, link.node)));
        let mut previous = Some(known.collect());
        loop {
            match self.list() {
                Ok(listing) if previous.as_ref() == Some(&listing) => return Ok(listing),
                Ok(listing) => previous = Some(listing),
                Err(error) if error.kind() == io::ErrorKind::NotFound && self.root.exists() => {
                    previous = None
                }
                Err(error) => return Err(error),
            }
        }
    }

    fn list(&mut self) -> io::Result<Listing> {
        let mut listing = Listing::new();
        let mut directories = vec![(ROOT, self.root.clone())];
        while let Some((parent, dir)) = directories.pop() {
            for entry in fs::read_dir(dir)? {
                let entry = entry?;
                let found = entry.metadata()?;
                // A socket or a pipe holds no data.
                if !(found.is_file() || found.is_dir() || found.is_symlink()) {
                    continue;
                }
                let id = self.id(inode(&found)).map_or_else(|| self.add(&entry.path(), &found), Ok)?;
                listing.insert((parent, entry.file_name()), id);
                if found.is_dir() {
                    directories.push((id, entry.path()));
                }
            }
        }
        Ok(listing)
    }

    fn add(&mut self, path: &Path, found: &fs::Metadata) -> io::Result<Id> {
        let file = open(path, found.is_symlink())?;
        if inode(&file.metadata()?) != inode(found) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let node = if found.is_symlink() {
            let target = path.read_link()?;
            let below = target.strip_prefix(&self.root);
            Node::Symlink { is_below_root: below.is_ok(), target: below.unwrap_or(&target).into() }
        } else if found.is_dir() {
            Node::Directory
        } else {
            Node::File(Versions::default())
        };
        let id = self.next_id;
        self.next_id += 1;
        self.tree.nodes.insert(id, node);
        self.inodes.insert(inode(found), (id, file));
        Ok(id)
    }
}

fn read(tree: &mut Tree, id: Id, file: &File) -> io::Result<()> {
    if let Some(Node::File(content)) = tree.nodes.get_mut(&id) {
        let now = content.visible.read_again(file)?;
        if now != *content.visible {
            content.visible = Arc::new(now);
        }
    }
    Ok(())
}

fn open(path: &Path, is_symlink: bool) -> io::Result<File> {
    let flags = if is_symlink { libc::O_PATH | libc::O_NOFOLLOW } else { 0 };
    File::options().read(true).custom_flags(flags).open(path)
}

pub(super) fn inode(metadata: &fs::Metadata) -> Inode {
    (metadata.dev(), metadata.ino())
}

//! `Mounted`: keeps a [`Tree`] up to date with a real directory.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use super::content::{PAGE_BYTES, WHOLE_FILE, overlaps};
use super::target::mappings;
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
    /// They stay open, because closing a file releases the POSIX locks of the store.
    evicted: Vec<File>,
}

impl Mounted {
    pub(super) fn new(tree: Tree, paths: BTreeMap<Id, PathBuf>) -> io::Result<Self> {
        let mut inodes = BTreeMap::new();
        for (id, path) in &paths {
            let file = open(path, matches!(tree.nodes[id], Node::Symlink { .. }))?;
            inodes.insert(inode(&file.metadata()?), (*id, file));
        }
        let next_id = tree.nodes.keys().max().unwrap_or(&ROOT) + 1;
        Ok(Self { tree, root: paths[&ROOT].clone(), inodes, next_id, evicted: Vec::new() })
    }

    /// Reads the visible state.
    pub fn scan(&mut self) -> io::Result<()> {
        self.scan_names()?;
        self.inodes.values().try_for_each(|(id, file)| read(&mut self.tree, *id, file))
    }

    /// Drops the clean pages within `bytes` from the cache, unless they are mapped. That changes only the
    /// lost ones.
    pub(super) fn evict(&mut self, inode: Inode, bytes: &Range<u64>) -> io::Result<()> {
        let Some((id, file)) =
            self.inodes.get(&inode).filter(|(id, _)| self.tree.lost_pages.contains_key(id))
        else {
            return Ok(());
        };
        read(&mut self.tree, *id, file)?;
        let Node::File(Versions { visible, durable, .. }) = &self.tree.nodes[id] else { return Ok(()) };
        let mapped = mappings().into_iter().filter(|mapping| mapping.inode == inode);
        let mapped: Vec<_> = mapped.map(|mapping| mapping.file_range(WHOLE_FILE)).collect();
        let output = File::options().write(true).open(format!("/proc/self/fd/{}", file.as_raw_fd()))?;
        for &page in self.tree.lost_pages.get(id).into_iter().flatten() {
            let end = visible.len.min(page + PAGE_BYTES as u64);
            if bytes.start <= page && end <= bytes.end && !mapped.iter().any(|bytes| overlaps(page, bytes)) {
                output.write_all_at(&durable.page(page)[..(end - page) as usize], page)?;
            }
        }
        self.evicted.push(output);
        read(&mut self.tree, *id, file)
    }

    pub(super) fn root_inode(&self) -> Inode {
        *self.inodes.iter().find(|(_, (id, _))| *id == ROOT).expect("the root is never forgotten").0
    }

    /// The node of `inode`, which may be new.
    pub(super) fn find(&mut self, inode: Inode) -> io::Result<Option<Id>> {
        if self.id(inode).is_none() {
            self.scan_names()?;
        }
        Ok(self.id(inode))
    }

    /// Reads only what an fsync of `inode` covers.
    pub(super) fn scan_one(&mut self, inode: Inode) -> io::Result<Option<Id>> {
        if self.id(inode).is_none_or(|id| self.tree.nodes[&id] == Node::Directory) {
            self.scan_names()?;
        }
        self.inodes.get(&inode).map(|(id, file)| read(&mut self.tree, *id, file).map(|()| *id)).transpose()
    }

    pub(super) fn id(&self, inode: Inode) -> Option<Id> {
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
        let Tree { nodes, links, appended, lost_pages } = &mut self.tree;
        for Link { entry, .. } in links.iter_mut() {
            entry.durable.take_if(|(dir, _)| !nodes.contains_key(dir));
        }
        links.retain(|link| link.entry.visible.is_some() || link.entry.durable.is_some());
        let linked: BTreeSet<_> = links.iter().map(|link| link.node).chain([ROOT]).collect();
        nodes.retain(|id, _| linked.contains(id));
        appended.retain(|id, _| linked.contains(id));
        lost_pages.retain(|id, _| linked.contains(id));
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
    if let Some(Node::File(content)) = tree.nodes.get(&id) {
        tree.record_content(id, content.visible.read_again(file)?);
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

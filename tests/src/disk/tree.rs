//! `Tree`: a directory tree as processes see it, and the part of it that is durable.
//!
//! It guarantees no more than POSIX does. An fsync of a file covers its pages and length but not its name. An
//! fsync of a directory covers its entries but not its own name. A rename is atomic, and durable once either
//! directory is fsynced.

mod data;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use fastrand::Rng;

use super::content::Content;
use super::mounted::Mounted;

/// Identifies a node. Unlike an inode number, it is the same in each copy of a tree.
pub(super) type Id = usize;
pub(super) const ROOT: Id = 0;

/// A directory and a name in it. `None` before a link is created and after it is removed.
pub(super) type Entry = Option<(Id, OsString)>;

/// Which unsynced changes a power loss discards.
#[derive(Clone, Copy, Debug)]
pub enum Loss {
    All,
    /// Only those of the killed process, so that its successor's changes overtake them.
    Inherited,
    /// Each with probability one half, using this seed.
    Random(u64),
    /// Parts of the data, using this seed, as on a journalling file system: the names survive, and appended
    /// data has no holes. RocksDB, for one, relies on both.
    Torn(u64),
    /// Any sectors of the data, using this seed. The names and lengths survive.
    Reordered(u64),
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Versions<T> {
    pub(super) visible: T,
    pub(super) durable: T,
    /// What was visible when the process started.
    pub(super) inherited: T,
}

impl<T: Clone> Versions<T> {
    fn settled(value: T) -> Self {
        Self { visible: value.clone(), durable: value.clone(), inherited: value }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Node {
    Directory,
    File(Versions<Arc<Content>>),
    Symlink { target: PathBuf, is_below_root: bool },
}

/// One name of a node, followed through its renames.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Link {
    pub(super) node: Id,
    pub(super) entry: Versions<Entry>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Tree {
    pub(super) nodes: BTreeMap<Id, Node>,
    pub(super) links: Vec<Link>,
    /// For each file, the bytes that writes have added to its end since its last fsync.
    pub(super) appended: BTreeMap<Id, Vec<Range<u64>>>,
    /// For each file, the offsets of the pages that a failed fsync has marked clean without writing them.
    pub(super) lost_pages: BTreeMap<Id, BTreeSet<u64>>,
}

impl Default for Tree {
    fn default() -> Self {
        Self {
            nodes: [(ROOT, Node::Directory)].into(),
            links: Vec::new(),
            appended: BTreeMap::new(),
            lost_pages: BTreeMap::new(),
        }
    }
}

impl Tree {
    /// The files below `root`, all durable.
    pub fn of(root: &Path) -> io::Result<Self> {
        let mut mounted = Self::default().mount(root)?;
        mounted.scan()?;
        Ok(mounted.tree.settle(&vec![true; mounted.tree.links.len()], |_, content| content.visible.clone()))
    }

    /// The result of `cp -r`: the same files, none of them durable.
    pub fn copied(&self) -> Self {
        let mut copy = self.clone();
        copy.links.iter_mut().for_each(|link| link.entry.durable = None);
        copy.contents().for_each(|content| content.durable = Arc::default());
        copy
    }

    /// Writes the visible files into the empty directory `root`, for a new process to use.
    pub fn mount(mut self, root: &Path) -> io::Result<Mounted> {
        self.links.iter_mut().for_each(|link| link.entry.inherited = link.entry.visible.clone());
        self.contents().for_each(|content| content.inherited = content.visible.clone());
        let mut written = BTreeMap::from([(ROOT, root.to_path_buf())]);
        for (path, at) in self.walk(|_| true) {
            let id = self.links[at].node;
            let path = root.join(path);
            match (written.get(&id), &self.nodes[&id]) {
                (Some(first), _) => fs::hard_link(first, &path)?,
                (None, Node::Directory) => fs::create_dir(&path)?,
                (None, Node::File(content)) => content.visible.write(&path)?,
                (None, Node::Symlink { target, is_below_root }) => {
                    let target = if *is_below_root { &root.join(target) } else { target };
                    std::os::unix::fs::symlink(target, &path)?;
                }
            }
            written.insert(id, path);
        }
        Mounted::new(self, written)
    }

    /// What a power loss leaves.
    pub fn after(&self, loss: Loss) -> Self {
        match loss {
            Loss::All => self.settle(&vec![false; self.links.len()], |_, content| content.durable.clone()),
            Loss::Inherited => self.mix(|is_inherited| !is_inherited),
            Loss::Random(seed) => {
                let mut random = Rng::with_seed(seed);
                self.mix(|_| random.bool())
            }
            Loss::Torn(seed) => {
                let mut random = Rng::with_seed(seed);
                self.settle(&vec![true; self.links.len()], |id, content| match random.u8(0..6) {
                    0 => content.durable.clone(),
                    1 => content.visible.clone(),
                    _ => content
                        .visible
                        .tear(
                            &content.durable,
                            self.appended.get(&id).map_or(&[], Vec::as_slice),
                            &mut random,
                        )
                        .into(),
                })
            }
            Loss::Reordered(seed) => {
                let mut random = Rng::with_seed(seed);
                self.settle(&vec![true; self.links.len()], |_, content| {
                    content.visible.reorder(&content.durable, &mut random).into()
                })
            }
        }
    }

    /// The paths whose directory entries are visible but not durable. Those of directories end with a slash.
    pub fn unsynced_names(&self) -> Vec<PathBuf> {
        let links = self.walk(|_| true).into_iter().map(|(path, at)| (path, &self.links[at]));
        let unsynced = links.filter(|(_, link)| link.entry.visible != link.entry.durable);
        let is_directory = |link: &Link| self.nodes[&link.node] == Node::Directory;
        unsynced.map(|(path, link)| if is_directory(link) { path.join("") } else { path }).collect()
    }

    /// Whether a name that the killed process has left is still not durable.
    pub fn has_unsynced_inherited_name(&self) -> bool {
        let mut entries = self.links.iter().map(|link| &link.entry).filter(|entry| entry.visible.is_some());
        entries.any(|entry| entry.visible == entry.inherited && entry.visible != entry.durable)
    }

    /// The files whose data is not durable, each with whether none of it is.
    pub(super) fn unsynced_files(&self) -> Vec<(PathBuf, bool)> {
        let unsynced = |(path, at): (PathBuf, usize)| {
            let Node::File(content) = &self.nodes[&self.links[at].node] else { return None };
            (content.visible != content.durable).then(|| (path, *content.durable == Content::default()))
        };
        self.walk(|_| true).into_iter().filter_map(unsynced).collect()
    }

    /// The paths that a power loss brings back.
    pub(super) fn unsynced_removals(&self) -> Vec<PathBuf> {
        let removed =
            self.walk(|_| false).into_iter().filter(|(_, at)| self.links[*at].entry.visible.is_none());
        removed.map(|(path, _)| path).collect()
    }

    pub(super) fn path(&self, id: Id) -> PathBuf {
        let entry =
            self.links.iter().filter(|link| link.node == id).find_map(|link| link.entry.visible.as_ref());
        entry.map_or(".".into(), |(dir, name)| self.path(*dir).join(name))
    }

    /// Whether an fsync of this node would change anything.
    pub(super) fn is_dirty(&self, id: Id) -> bool {
        matches!(&self.nodes[&id], Node::File(content) if content.visible != content.durable)
            || !self.unsynced_links(id).is_empty()
    }

    fn fsync_directory(&mut self, id: Id) {
        let mut unsynced = self.unsynced_links(id);
        while let Some(at) = unsynced.pop() {
            let name = self.links[at].entry.visible.clone();
            self.links[at].entry.durable = name.clone();
            // A name never has two files, so the departure of its previous one is durable too.
            let had_name = |Link { entry, .. }: &Link| entry.durable == name && entry.visible != name;
            unsynced.extend(self.links.iter().position(|link| name.is_some() && had_name(link)));
        }
    }

    fn unsynced_links(&self, dir: Id) -> Vec<usize> {
        let is_unsynced = |at: &usize| {
            let Versions { visible, durable, .. } = &self.links[*at].entry;
            visible != durable && visible.iter().chain(durable).any(|(parent, _)| *parent == dir)
        };
        (0..self.links.len()).filter(is_unsynced).collect()
    }

    fn contents(&mut self) -> impl Iterator<Item = &mut Versions<Arc<Content>>> {
        self.nodes
            .values_mut()
            .filter_map(|node| if let Node::File(content) = node { Some(content) } else { None })
    }

    /// Keeps or discards each change independently. The argument of `survives` is whether it was inherited.
    fn mix(&self, mut survives: impl FnMut(bool) -> bool) -> Self {
        let entries = || self.links.iter().map(|link| &link.entry);
        let mut is_new: Vec<_> = entries()
            .map(|entry| entry.visible == entry.durable || survives(entry.visible == entry.inherited))
            .collect();
        // A name never has two files, and a file that a rename replaced disappears only with that rename.
        let replaced: Vec<_> = entries()
            .enumerate()
            .filter(|(_, old)| old.durable.is_some() && old.durable != old.visible)
            .filter_map(|(at, old)| Some((at, entries().position(|new| new.visible == old.durable)?)))
            .collect();
        for _ in &replaced {
            for &(old, new) in &replaced {
                is_new[old] = is_new[new] || is_new[old] && self.links[old].entry.visible.is_some();
            }
        }
        self.settle(&is_new, |_, content| {
            content.visible.mix(&content.durable, &content.inherited, &mut survives).into()
        })
    }

    /// A tree in which all is durable. `choose` gives the content of each file that has unsynced data.
    fn settle(
        &self,
        is_new: &[bool],
        mut choose: impl FnMut(Id, &Versions<Arc<Content>>) -> Arc<Content>,
    ) -> Self {
        let mut settled = Self::default();
        for (_, at) in self.walk(|at| is_new[at]) {
            let Link { node, entry } = &self.links[at];
            let entry = if is_new[at] { &entry.visible } else { &entry.durable };
            settled.links.push(Link { node: *node, entry: Versions::settled(entry.clone()) });
            settled.nodes.entry(*node).or_insert_with(|| match &self.nodes[node] {
                Node::File(content) if content.visible == content.durable => {
                    Node::File(Versions::settled(content.durable.clone()))
                }
                Node::File(content) => Node::File(Versions::settled(choose(*node, content))),
                other @ (Node::Directory | Node::Symlink { .. }) => other.clone(),
            });
        }
        settled
    }

    /// The path and position of each reachable link, parents first. A link has its visible entry if `is_new`,
    /// and otherwise its durable one.
    fn walk(&self, is_new: impl Fn(usize) -> bool) -> Vec<(PathBuf, usize)> {
        let mut found = Vec::new();
        let mut directories = vec![(ROOT, PathBuf::from("."))];
        while let Some((parent, dir)) = directories.pop() {
            for (at, Link { node, entry }) in self.links.iter().enumerate() {
                let entry = if is_new(at) { &entry.visible } else { &entry.durable };
                let Some((_, name)) = entry.as_ref().filter(|(dir, _)| *dir == parent) else { continue };
                found.push((dir.join(name), at));
                if self.nodes[node] == Node::Directory {
                    directories.push((*node, dir.join(name)));
                }
            }
        }
        found
    }
}

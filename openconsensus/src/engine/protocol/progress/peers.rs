//! A leader's progress records, by node id.

use crate::engine::protocol::progress::Progress;

/// A sorted list. A `BTreeMap` would reserve eleven records, 3 KiB, for the usual two.
#[derive(Clone, Debug)]
pub(in crate::engine) struct Peers<I>(Vec<(I, Progress)>);

impl<I: Ord> Peers<I> {
    pub(in crate::engine) fn new() -> Self {
        Self(Vec::new())
    }

    pub(in crate::engine) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[inline]
    pub(in crate::engine) fn get(&self, id: &I) -> Option<&Progress> {
        self.iter().find_map(|(peer, progress)| (peer == id).then_some(progress))
    }

    #[inline]
    pub(in crate::engine::protocol) fn get_mut(&mut self, id: &I) -> Option<&mut Progress> {
        self.iter_mut().find_map(|(peer, progress)| (peer == id).then_some(progress))
    }

    pub(in crate::engine::protocol) fn insert_if_new(&mut self, id: I, progress: Progress) {
        if let Err(position) = self.0.binary_search_by(|(peer, _)| peer.cmp(&id)) {
            self.0.reserve_exact(1);
            self.0.insert(position, (id, progress));
        }
    }

    /// Removes the first record that matches.
    pub(in crate::engine::protocol) fn take(
        &mut self,
        predicate: impl Fn(&I, &Progress) -> bool,
    ) -> Option<Progress> {
        let position = self.iter().position(|(id, progress)| predicate(id, progress))?;
        Some(self.0.remove(position).1)
    }

    pub(in crate::engine) fn iter(&self) -> impl Iterator<Item = (&I, &Progress)> {
        self.0.iter().map(|(id, progress)| (id, progress))
    }

    pub(in crate::engine::protocol) fn iter_mut(&mut self) -> impl Iterator<Item = (&I, &mut Progress)> {
        self.0.iter_mut().map(|(id, progress)| (&*id, progress))
    }

    pub(in crate::engine) fn values(&self) -> impl Iterator<Item = &Progress> {
        self.0.iter().map(|(_, progress)| progress)
    }

    pub(in crate::engine::protocol) fn values_mut(&mut self) -> impl Iterator<Item = &mut Progress> {
        self.0.iter_mut().map(|(_, progress)| progress)
    }
}

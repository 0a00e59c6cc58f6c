//! How writes and fsyncs, also those that fail, change what is durable of a file.

use std::ops::Range;

use super::{Id, Node, Tree, Versions};
use crate::disk::content::{Content, WHOLE_FILE, overlaps};

impl Tree {
    /// Makes a directory durable, or the length of a file and its pages that hold `bytes`.
    pub(in crate::disk) fn fsync(&mut self, id: Id, bytes: &Range<u64>) {
        let Some(Node::File(Versions { visible, durable, .. })) = self.nodes.get_mut(&id) else {
            return self.fsync_directory(id);
        };
        self.appended.remove(&id);
        *durable = match self.lost_pages.get(&id) {
            None if *bytes == WHOLE_FILE => visible.clone(),
            lost => {
                let is_skipped =
                    |page| !overlaps(page, bytes) || lost.is_some_and(|lost| lost.contains(&page));
                visible.without(durable, is_skipped).into()
            }
        };
    }

    /// As on Linux, no later fsync writes these pages, unless they are written again.
    pub(in crate::disk) fn fail_fsync(&mut self, id: Id, bytes: &Range<u64>) {
        let Node::File(Versions { visible, durable, .. }) = &self.nodes[&id] else { return };
        for page in visible.changed_pages(durable) {
            if page < visible.len && overlaps(page, bytes) {
                self.lost_pages.entry(id).or_default().insert(page);
            }
        }
    }

    /// Records what a scan cannot tell: that a write has repeated the same bytes, or has extended the file.
    pub(in crate::disk) fn record_write(&mut self, id: Id, bytes: &Range<u64>, file_len: u64) {
        self.retain_lost_pages(id, |page| !overlaps(page, bytes));
        let added = bytes.start.max(file_len)..bytes.end;
        if added.is_empty() {
            return;
        }
        let appended = self.appended.entry(id).or_default();
        match appended.last_mut() {
            Some(last) if last.end == added.start => last.end = added.end,
            Some(_) | None => appended.push(added),
        }
    }

    /// Records what a scan has found in a file.
    pub(in crate::disk) fn record_content(&mut self, id: Id, now: Content) {
        if let Some(Node::File(Versions { visible, .. })) = self.nodes.get_mut(&id)
            && now != **visible
        {
            let before = std::mem::replace(visible, now.into());
            let now = visible.clone();
            self.retain_lost_pages(id, |page| page < now.len && now.page(page) == before.page(page));
        }
    }

    fn retain_lost_pages(&mut self, id: Id, is_lost: impl Fn(u64) -> bool) {
        let Some(pages) = self.lost_pages.get_mut(&id) else { return };
        pages.retain(|page| is_lost(*page));
        if pages.is_empty() {
            self.lost_pages.remove(&id);
        }
    }
}

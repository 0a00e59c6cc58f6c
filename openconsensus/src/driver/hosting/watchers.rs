//! Notifies subscribers of the groups that have changed on a host.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, Weak};

use futures::task::AtomicWaker;

use crate::sync::lock;
use crate::types::GroupId;

/// The changed groups that one subscriber has not read yet.
#[derive(Debug, Default)]
pub(crate) struct Unread {
    pub(crate) groups: Mutex<BTreeSet<GroupId>>,
    pub(crate) waker: AtomicWaker,
}

/// The subscribers of a host.
#[derive(Debug, Default)]
pub(crate) struct Watchers(Mutex<Vec<Weak<Unread>>>);

impl Watchers {
    pub(crate) fn subscribe(&self) -> Arc<Unread> {
        let unread = Arc::default();
        lock(&self.0).push(Arc::downgrade(&unread));
        unread
    }

    pub(crate) fn notify(&self, group: GroupId) {
        lock(&self.0).retain(|watcher| {
            let Some(unread) = watcher.upgrade() else { return false };
            lock(&unread.groups).insert(group);
            unread.waker.wake();
            true
        });
    }
}

//! Watches keys through any node that retains their changes.

use std::marker::PhantomData;

use futures::FutureExt;
use openconsensus_service::client::{Connection, Parts};
use openconsensus_service::unstable::{ConnectionExt as _, Feed, Page, Safety, Target, begin_parts};

use super::{Client, ClientError};
use crate::proto::{ChangedEntry, WatchAnswer, WatchRequest};

/// A stream of changes to a key range. Created by [`Client::watch`].
#[derive(Debug)]
pub struct Watcher<'a> {
    feed: Feed<WatchAnswer>,
    client: PhantomData<&'a Client>,
}

impl Client {
    /// Watches the keys from `start` up to, but excluding, `end`. Yields every change after the entry `after`
    /// once and in order, also across failovers. Without `after`, it starts from the state at the first call
    /// of [`next`](Watcher::next).
    ///
    /// An index is valid in one cluster only. To resume in another process, store
    /// [`cluster_id`](Connection::cluster_id) with it, and use [`with_cluster_id`](Self::with_cluster_id).
    /// Without that, a restored or recovered cluster refuses an index below the first that this client has
    /// returned.
    pub fn watch(&self, start: &str, end: Option<&str>, after: Option<u64>) -> Watcher<'_> {
        let request =
            WatchRequest { start: start.to_owned(), end: end.map(str::to_owned), ..Default::default() };
        let client = self.clone();
        let open = move |after| {
            let request = WatchRequest { after, cluster_id: client.cluster_of(after), ..request.clone() };
            client.clone().open_watch(request).boxed()
        };
        Watcher { feed: Feed::new(Connection::clone(self), after, open), client: PhantomData }
    }

    async fn open_watch(self, request: WatchRequest) -> Result<Parts<WatchAnswer>, ClientError> {
        self.call(self.plan(Target::Any, Safety::Read), |mut node| {
            let request = request.clone();
            async move { begin_parts(node.watch(request).await?).await }
        })
        .await
    }
}

impl Watcher<'_> {
    /// Waits for the next entry that changes a watched key, and returns its changes to those keys.
    ///
    /// # Errors
    ///
    /// `Unavailable` if no node responds in time, or none retains changes that old: read the keys and watch
    /// from there. Also if no reachable node can confirm with a quorum that it is current. `Refused` after a
    /// restore or recovery.
    pub async fn next(&mut self) -> Result<ChangedEntry, ClientError> {
        self.feed.next().await
    }

    /// The index up to which all changes have been returned, once a node has responded.
    pub fn upto(&self) -> Option<u64> {
        self.feed.upto()
    }
}

impl Page for WatchAnswer {
    type Entry = ChangedEntry;

    fn index(entry: &ChangedEntry) -> u64 {
        entry.index
    }

    fn into_entries(self) -> (Vec<ChangedEntry>, u64) {
        (self.entries, self.upto)
    }
}

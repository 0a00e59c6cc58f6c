//! Changes of keys as they happen, from whichever node has them.

use std::collections::VecDeque;
use std::time::Duration;

use super::{Client, ClientError};
use crate::proto::{self, ChangedEntry};
use openconsensus_service::client::{Parts, Safety, Target};

/// A node says something at least once a second. One that is silent for so long is given up.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// Watches keys. Made by [`Client::watch`].
#[derive(Debug)]
pub struct Watcher<'a> {
    client: &'a Client,
    request: proto::WatchRequest,
    /// From the node that is asked at present.
    answers: Option<Parts<proto::WatchAnswer>>,
    /// Received and not taken.
    entries: VecDeque<ChangedEntry>,
}

impl Client {
    /// Watches the keys from `start` up to, but excluding, `end`. Yields every change after the entry `after` once and in
    /// order, also across failovers. Without `after`, it starts from the state at the first call of
    /// [`next`](Watcher::next).
    ///
    /// An index is valid in one cluster only. To resume in another process, store [`cluster_id`](openconsensus_service::client::Connection::cluster_id) with
    /// it, and use [`with_cluster_id`](Self::with_cluster_id).
    pub fn watch(&self, start: &str, end: Option<&str>, after: Option<u64>) -> Watcher<'_> {
        let request = proto::WatchRequest { start: start.to_owned(), end: end.map(str::to_owned), after };
        Watcher { client: self, request, answers: None, entries: VecDeque::new() }
    }
}

impl Watcher<'_> {
    /// Waits for the next entry that changes a watched key, and returns its changes to those keys.
    ///
    /// # Errors
    ///
    /// `Unavailable` if no node responds in time, or none retains changes that old: read the keys and watch from there.
    /// Also if no reachable node can confirm with a quorum that it is current. `Refused` after a restore or recovery.
    pub async fn next(&mut self) -> Result<ChangedEntry, ClientError> {
        loop {
            if let Some(entry) = self.entries.pop_front() {
                return Ok(entry);
            }
            let answers = match &mut self.answers {
                Some(answers) => answers,
                None => self.answers.insert(self.client.begin_watching(&self.request).await?),
            };
            match tokio::time::timeout(SILENCE_MAX, answers.next_part()).await {
                Ok(Ok(Some(answer))) => {
                    // What is taken from here on is not asked for again.
                    self.request.after = Some(answer.upto);
                    self.entries.extend(answer.entries);
                }
                // Another node goes on from there.
                Ok(Ok(None) | Err(_)) | Err(_) => {
                    self.answers = None;
                    if let Some(address) = self.client.address_for(Target::Any) {
                        self.client.avoid(&address);
                    }
                }
            }
        }
    }

    /// The index up to which all changes have been returned, once a node has responded.
    pub fn upto(&self) -> Option<u64> {
        self.entries.front().map(|next| next.index - 1).or(self.request.after)
    }
}

impl Client {
    async fn begin_watching(
        &self,
        request: &proto::WatchRequest,
    ) -> Result<Parts<proto::WatchAnswer>, ClientError> {
        self.call(self.plan(Target::Any, Safety::Read), |mut node| {
            let request = request.clone();
            async move { Parts::begin(node.watch(request).await?).await }
        })
        .await
    }
}

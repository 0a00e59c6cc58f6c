//! `Feed`: follows a node's history, and resumes at another node when the stream breaks.

use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

use futures::future::BoxFuture;
use openconsensus::Index;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::routing::{Need, Outcome, Waiting};
use super::{ClientError, Connection, Parts, Target};
use crate::proto::Fallible;

/// A node responds at least once a second. After this long, the router judges it.
const PAGE_INTERVAL: Duration = Duration::from_millis(1100);

/// After this long, the client opens another stream even if the node is healthy.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// A response of a stream that a [`History`](crate::server::history::History) sends.
pub trait Page: Fallible + Default + Send + 'static {
    /// What the response has for one log entry.
    type Entry;

    /// The log index of `entry`.
    fn index(entry: &Self::Entry) -> Index;

    /// The entries, and the index up to which they are complete.
    fn into_entries(self) -> (Vec<Self::Entry>, Index);
}

type Open<P, E> = Box<dyn Fn(Option<Index>) -> BoxFuture<'static, Result<Parts<P>, E>> + Send + Sync>;

/// Yields each entry of a history once and in order, across failovers. All methods are cancel-safe, and make
/// progress however often they are cancelled.
pub struct Feed<P: Page, E = ClientError> {
    connection: Connection,
    open: Open<P, E>,
    /// The index up to which entries were received.
    received: Option<Index>,
    entries: VecDeque<P::Entry>,
    /// The call that opens the next stream, if one is in flight.
    opening: JoinSet<Result<Parts<P>, E>>,
    /// The stream, and the time of its last response.
    stream: Option<(Parts<P>, Instant)>,
}

impl<P: Page, E: From<ClientError> + Send + 'static> Feed<P, E> {
    /// A feed that starts after the index `after`, or else where its first stream starts. `open` opens a
    /// stream after an index, at [any node](Target::Any) of `connection`.
    pub fn new(
        connection: Connection,
        after: Option<Index>,
        open: impl Fn(Option<Index>) -> BoxFuture<'static, Result<Parts<P>, E>> + Send + Sync + 'static,
    ) -> Self {
        let (entries, opening) = (VecDeque::new(), JoinSet::new());
        Self { connection, open: Box::new(open), received: after, entries, opening, stream: None }
    }

    /// Waits for the next entry.
    ///
    /// # Errors
    ///
    /// Those of `open`. The next call tries again from the same index.
    pub async fn next(&mut self) -> Result<P::Entry, E> {
        loop {
            match self.entries.pop_front() {
                Some(entry) => return Ok(entry),
                None => _ = self.receive().await?,
            }
        }
    }

    /// The index up to which all entries have been returned, once it is known.
    pub fn upto(&self) -> Option<Index> {
        self.entries.front().map(|next| P::index(next) - 1).or(self.received)
    }

    /// Waits for the first response, which fixes the start.
    pub(super) async fn start(&mut self) -> Result<(), E> {
        while !self.receive().await? {}
        Ok(())
    }

    /// Makes [`next`](Self::next) return `entry` again.
    pub(super) fn put_back(&mut self, entry: P::Entry) {
        self.entries.push_front(entry);
    }

    /// Receives one response, or returns false if the stream broke.
    async fn receive(&mut self) -> Result<bool, E> {
        let (stream, last) = match &mut self.stream {
            Some(stream) => stream,
            None => {
                if self.opening.is_empty() {
                    self.opening.spawn((self.open)(self.received));
                }
                let opened = self.opening.join_next().await.expect("a call is in flight");
                let stream = opened.map_err(|error| ClientError::Failed(error.to_string()))??;
                self.stream.insert((stream, Instant::now()))
            }
        };
        let (lease, since) = (stream.lease.clone(), *last);
        let abandoned = async {
            let Some(lease) = &lease else { return std::future::pending().await };
            if since.elapsed() < PAGE_INTERVAL {
                tokio::time::sleep_until(since + PAGE_INTERVAL).await;
            }
            // A large page may be in flight, but the call that opens the next stream waits for it.
            lease.abandoned(Waiting { need: Need::Any, is_small: true, ..lease.waiting(None, since) }).await;
        };
        let page = tokio::select! {
            biased;
            page = tokio::time::timeout_at(since + SILENCE_MAX, stream.next_part()) => page.ok(),
            () = abandoned => None,
        };
        let outcome = if page.is_some() { Outcome::Rejected(None) } else { Outcome::Cancelled };
        // A stream that ends before its first response yields an empty one, without an index.
        if let Some(Ok(Some(page))) = page
            && let (entries, upto @ 1..) = page.into_entries()
        {
            *last = Instant::now();
            self.connection.note_index(entries.first().map_or(upto, |first| P::index(first) - 1));
            self.received = Some(upto);
            self.entries.extend(entries);
            return Ok(true);
        }
        self.stream = None;
        if let Some(lease) = lease {
            lease.report(outcome);
        } else if let Some(address) = self.connection.address_for(Target::Any) {
            self.connection.avoid(&address);
        }
        Ok(false)
    }
}

impl<P: Page, E> fmt::Debug for Feed<P, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Feed").field("received", &self.received).finish_non_exhaustive()
    }
}

//! `History`: what a node has applied recently, and the streams that send it to subscribers.

mod budget;
mod pieces;
mod waiters;

use std::collections::VecDeque;
use std::fmt;
use std::ops::Range;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared, WeakShared};
use openconsensus::{Freshness, Index, Raft, Standing};
use prost::Message;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tonic::Status;

use self::budget::Budget;
use self::pieces::Sender;
use self::waiters::{KeyRange, Waiters};
use super::failures::{IntoFailure, not_ready};
use super::outgoing::spawn;
use crate::NodeTypes;
use crate::proto::Failure;
use crate::proto::data::Gap;

pub use self::pieces::Pages;

type Batches<B> = Vec<Arc<Stored<B>>>;

/// Calls its second argument with each key that a batch changes.
pub type VisitKeys<B> = fn(&B, &mut dyn FnMut(&[u8]));

/// Resolves when the streams of a node must end: to the failure if it is stale, and to `None` if it has
/// stopped.
type End = BoxFuture<'static, Option<Failure>>;

/// The file in the data directory in which a graceful stop saves the history.
pub(crate) const SAVED_FILE: &str = "subscription-history";

/// The default size of a history.
pub const HISTORY_BYTES: usize = 32 << 20;

/// The size limit of a response with several entries. A larger entry goes alone, so that it fits gRPC's
/// default limit.
const PAGE_BYTES: usize = 256 << 10;

/// The interval of progress responses, and of the check that the node is current.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// How long that check waits on a node without a leader. Progress responses hide a partition from the
/// subscriber meanwhile.
const LEADERLESS_MAX: Duration = Duration::from_millis(500);

/// The latest applied batches of one node, in memory. The state machine adds them, and never waits for a
/// subscriber.
pub struct History<B> {
    bytes_max: usize,
    retained: Mutex<Retained<B>>,
    /// The last applied entry. It changes only under the lock, so a reader sees it together with the matching
    /// batches.
    last: watch::Sender<Index>,
    visit_keys: Option<VisitKeys<B>>,
    /// Shared by the open streams, so that one task watches the node.
    end: Mutex<Option<WeakShared<End>>>,
    budget: Budget,
}

struct Retained<B> {
    /// The history is complete after this entry.
    after: Index,
    batches: VecDeque<Arc<Stored<B>>>,
    bytes: usize,
    waiters: Waiters,
}

impl<B> Retained<B> {
    fn empty(after: Index) -> Self {
        Self { after, batches: VecDeque::new(), bytes: 0, waiters: Waiters::default() }
    }
}

/// Removes a waiter when it is dropped.
struct Waiting<'a, B>(&'a History<B>, &'a Arc<KeyRange>);

impl<B> Drop for Waiting<'_, B> {
    fn drop(&mut self) {
        self.0.lock().waiters.remove(self.1);
    }
}

struct Stored<B> {
    batch: B,
    last: Index,
    bytes: usize,
}

/// How one subscription presents a [`History`] in its protocol. The client's side is a
/// [`Feed`](crate::client::Feed).
pub trait Format: Send + Sync + 'static {
    /// What the state machine records for each batch.
    type Batch: Send + Sync + 'static;
    /// What the subscriber gets for one log entry.
    type Entry: Message;
    /// A message of the stream.
    type Response: Message + 'static;

    /// The entries of `batch` after the index `after` that the subscriber wants, in order, with their
    /// indexes.
    fn entries(&self, batch: &Self::Batch, after: Index) -> impl Iterator<Item = (Index, Self::Entry)>;

    /// The keys from the first up to, but excluding, the second, if the subscriber wants no entry that
    /// changes none of them. In a history [with keys](History::with_keys), other entries then cost it
    /// nothing.
    fn key_range(&self) -> Option<(&[u8], Option<&[u8]>)> {
        None
    }

    /// A response with all remaining `entries` up to the index `upto`.
    fn page(entries: Vec<Self::Entry>, upto: Index) -> Self::Response;

    /// The last response if the next entries are not retained.
    fn gap(gap: Gap) -> Self::Response;

    /// The last response after any other failure.
    fn failure(failure: Failure) -> Self::Response;
}

impl<B> History<B> {
    /// An empty history that evicts the oldest batches beyond `bytes_max`. The unsent responses of all its
    /// streams take up to twice that, or twice the default if that is more.
    pub fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            retained: Retained::empty(0).into(),
            last: watch::Sender::new(0),
            visit_keys: None,
            end: Mutex::default(),
            budget: Budget::new(bytes_max.max(HISTORY_BYTES).saturating_mul(2)),
        }
    }

    /// Lets the history find the subscriptions whose [range](Format::key_range) a batch concerns.
    #[must_use]
    pub fn with_keys(self, visit_keys: VisitKeys<B>) -> Self {
        Self { visit_keys: Some(visit_keys), ..self }
    }

    /// The index after which the history is complete.
    pub fn oldest(&self) -> Index {
        self.lock().after
    }

    /// The last applied entry.
    pub fn last(&self) -> Index {
        *self.last.borrow()
    }

    /// Restarts the history after `last`.
    pub fn reset(&self, last: Index) {
        self.reset_locked(&mut self.lock(), last);
    }

    /// Records that the state includes `applied`. If entries up to it were not added, they came in a
    /// snapshot.
    pub fn observe_applied(&self, applied: Index) {
        let mut retained = self.lock();
        if self.last() < applied {
            self.reset_locked(&mut retained, applied);
        }
    }

    /// Records that `entries` were applied. `batch` takes `bytes` of memory, and has content up to the index
    /// `last`, if any.
    pub fn add(&self, entries: &Range<Index>, batch: B, last: Option<Index>, bytes: usize) {
        let mut retained = self.lock();
        if entries.start != self.last() + 1 {
            // A snapshot has replaced the entries in between.
            self.reset_locked(&mut retained, entries.start - 1);
        }
        if let Some(last) = last {
            if let Some(visit_keys) = self.visit_keys.filter(|_| !retained.waiters.is_empty()) {
                visit_keys(&batch, &mut |key| retained.waiters.wake(key, entries.start - 1));
            }
            retained.bytes += bytes;
            retained.batches.push_back(Arc::new(Stored { batch, last, bytes }));
            while self.bytes_max < retained.bytes
                && let Some(oldest) = retained.batches.pop_front()
            {
                retained.bytes -= oldest.bytes;
                retained.after = oldest.last;
            }
        }
        self.last.send_replace(entries.end - 1);
    }

    /// The next entries after `after`, and the index up to which they are complete.
    ///
    /// # Errors
    ///
    /// They are not retained.
    pub fn page<F: Format<Batch = B>>(
        &self,
        format: &F,
        after: Index,
    ) -> Result<(Vec<F::Entry>, Index), Gap> {
        let bytes_max = self.budget.page_bytes();
        // Formatting happens outside the lock, which the state machine needs.
        let (batches, upto) = self.batches(after, bytes_max)?;
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for (index, entry) in batches.iter().flat_map(|stored| format.entries(&stored.batch, after)) {
            bytes += entry.encoded_len();
            if bytes_max < bytes {
                // The page of a large entry does not depend on later ones, so that streams can share it.
                return Ok(if entries.is_empty() { (vec![entry], index) } else { (entries, index - 1) });
            }
            entries.push(entry);
        }
        Ok((entries, upto))
    }

    /// About `bytes_max` of batches, and the index up to which they are complete.
    fn batches(&self, after: Index, bytes_max: usize) -> Result<(Batches<B>, Index), Gap> {
        let retained = self.lock();
        if after < retained.after {
            return Err(Gap { after, oldest: retained.after, last: self.last() });
        }
        let first = retained.batches.partition_point(|stored| stored.last <= after);
        let (mut batches, mut bytes, mut upto) = (Vec::new(), 0, after);
        for stored in retained.batches.range(first..) {
            if bytes_max <= bytes {
                return Ok((batches, upto));
            }
            (bytes, upto) = (bytes + stored.bytes, stored.last);
            batches.push(stored.clone());
        }
        Ok((batches, after.max(self.last())))
    }

    /// The index after which a new subscription starts, or the gap that prevents it. Without `after`, it
    /// starts now.
    ///
    /// # Errors
    ///
    /// The node cannot confirm that it is a current member.
    pub async fn start<C: NodeTypes>(
        &self,
        raft: &Raft<C>,
        after: Option<Index>,
    ) -> Result<Result<Index, Gap>, Failure> {
        let last = self.confirm(raft, Freshness::Latest).await?;
        if raft.metrics().latest().standing == Standing::Outsider {
            // The response would carry no cluster id.
            return Err(not_ready("this node is not a member yet"));
        }
        let oldest = self.oldest();
        Ok(match after {
            Some(after) if after < oldest || last < after => Err(Gap { after, oldest, last }),
            Some(after) => Ok(after),
            None => Ok(last.max(oldest)),
        })
    }

    /// Sends the entries after `after` as they are applied, until the client leaves, or the node stops or
    /// becomes stale.
    pub fn stream<C: NodeTypes, F: Format<Batch = B>>(
        self: &Arc<Self>,
        raft: Raft<C>,
        format: F,
        after: Index,
    ) -> Pages
    where
        B: Send + Sync + 'static,
    {
        let (frames, pages) = Pages::new();
        let (history, ended) = (self.clone(), self.end(raft));
        spawn(Box::pin(async move {
            let (mut sender, mut sent) = (Sender::new(&history.budget, frames), after);
            let result = async {
                let failure = tokio::select! {
                    // The first response precedes any end of the stream.
                    biased;
                    result = history.send_all(&format, &mut sent, &mut sender) => return result,
                    failure = ended => failure,
                };
                sender.flush().await?;
                match failure {
                    Some(failure) => sender.queue(&F::failure(failure)),
                    // After a restart, the history may begin with the last applied entry. The client must not
                    // resume before that.
                    None => {
                        let Ok((entries, upto)) = history.page(&format, sent) else { return Ok(()) };
                        sender.queue(&F::page(entries, upto));
                    }
                }
                sender.flush().await
            };
            let result = result.await;
            sender.end(result);
        }));
        pages
    }

    fn end<C: NodeTypes>(self: &Arc<Self>, raft: Raft<C>) -> Shared<End>
    where
        B: Send + Sync + 'static,
    {
        let mut current = self.end.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(end) = current.as_ref().and_then(WeakShared::upgrade).filter(|end| end.peek().is_none()) {
            return end;
        }
        // In a task, because each write wakes `stopped`, and would otherwise wake all streams. The last
        // stream aborts it.
        let history = self.clone();
        let end = spawn_shared(Box::pin(async move {
            tokio::select! {
                biased;
                failure = history.stale(&raft) => Some(failure),
                _ = raft.stopped() => None,
            }
        }));
        *current = end.downgrade();
        end
    }

    /// Returns after a gap, or if the client does not read. `sent` is the index up to which the queued
    /// responses are complete.
    async fn send_all<F: Format<Batch = B>>(
        &self,
        format: &F,
        sent: &mut Index,
        sender: &mut Sender<'_>,
    ) -> Result<(), Status> {
        let (mut last, mut after) = (self.last.subscribe(), *sent);
        let range = self.visit_keys.and(format.key_range()).map(KeyRange::new);
        // When the next response is due, even without entries.
        let mut due = Instant::now();
        loop {
            let entries;
            (entries, after) = match self.page(format, after) {
                Ok(page) => page,
                Err(gap) => {
                    sender.queue(&F::gap(gap));
                    return sender.flush().await;
                }
            };
            if entries.is_empty() && Instant::now() < due {
                match &range {
                    Some(range) => after = self.skip_other_keys(range, after, due).await,
                    None => drop(tokio::time::timeout_at(due, last.wait_for(|last| after < *last)).await),
                }
                continue;
            }
            sender.queue(&F::page(entries, after));
            *sent = after;
            sender.flush().await?;
            due = Instant::now() + PROGRESS_INTERVAL;
        }
    }

    /// Waits until an entry after `after` may change a key in `range`, or until `due`. Returns the index up
    /// to which none does.
    async fn skip_other_keys(&self, range: &Arc<KeyRange>, after: Index, due: Instant) -> Index {
        let mut woken = {
            let mut retained = self.lock();
            if after < self.last() {
                return after;
            }
            retained.waiters.add(range)
        };
        let _waiting = Waiting(self, range);
        // A reset drops the sender.
        if let Ok(upto) = tokio::time::timeout_at(due, &mut woken).await {
            return after.max(upto.unwrap_or(after));
        }
        let _retained = self.lock();
        after.max(match woken.try_recv() {
            Ok(upto) => upto,
            Err(TryRecvError::Empty) => self.last(),
            Err(TryRecvError::Closed) => after,
        })
    }

    /// Resolves when the node is partitioned or lags.
    async fn stale<C: NodeTypes>(&self, raft: &Raft<C>) -> Failure {
        loop {
            tokio::time::sleep(PROGRESS_INTERVAL).await;
            let mut confirmed = pin!(self.confirm(raft, Freshness::Within(PROGRESS_INTERVAL)));
            loop {
                match tokio::time::timeout(LEADERLESS_MAX, &mut confirmed).await {
                    Ok(Ok(_)) => break,
                    Ok(Err(failure)) => return failure,
                    Err(_) if raft.metrics().latest().leader.is_none() => {
                        return not_ready("this node has no leader");
                    }
                    Err(_) => {}
                }
            }
        }
    }

    /// Confirms with a quorum that this node is current, and returns its applied index.
    async fn confirm<C: NodeTypes>(&self, raft: &Raft<C>, freshness: Freshness) -> Result<Index, Failure> {
        let applied = raft.read_with(freshness).await.map_err(IntoFailure::into_failure)?;
        self.observe_applied(applied);
        Ok(applied)
    }

    fn reset_locked(&self, retained: &mut Retained<B>, last: Index) {
        *retained = Retained::empty(last);
        self.last.send_replace(last);
    }

    fn lock(&self) -> MutexGuard<'_, Retained<B>> {
        self.retained.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn spawn_shared(end: End) -> Shared<End> {
    let mut task = JoinSet::new();
    task.spawn(end);
    async move { task.join_next().await?.ok()? }.boxed().shared()
}

impl<B> Default for History<B> {
    fn default() -> Self {
        Self::new(HISTORY_BYTES)
    }
}

impl<B> fmt::Debug for History<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("History").field("oldest", &self.oldest()).field("last", &self.last()).finish()
    }
}

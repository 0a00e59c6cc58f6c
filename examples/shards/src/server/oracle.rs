//! The timestamp oracle, and how a host reads it.
//!
//! *Issuing* a timestamp takes an entry in the directory's log. *Reading* the last issued one takes only a
//! linearizable read.
//!
//! A one-phase write reads the oracle after it arrives, and commits later than the result. Suppose write A
//! completes before write B starts, and the snapshot at T lacks A. Then T was issued before A got its
//! timestamp, so B reads T or more, and the snapshot lacks B too.

use std::pin::pin;
use std::sync::PoisonError;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt;
use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender};
use futures::channel::oneshot;
use futures::future::{Either, select};
use openconsensus::{AsyncRuntime, Freshness};

use super::reads::read_failure;
use super::{Inner, Server, write};
use crate::command::{Answer, Command};
use crate::directory::{self, DIRECTORY};
use crate::limits::invalid;
use crate::protocol::{Failure, Reply, Request, Transport};
use crate::replicas::Logs;
use crate::versions::{LATEST, SPAN, Timestamp};

/// How long a read waits for the local directory replica before it also asks another host.
const HEDGE_DELAY: Duration = Duration::from_millis(200);

/// How long reads skip that delay after the local replica was slower.
const HEDGE_PERIOD: Duration = Duration::from_secs(2);

/// The most requests in one batch. Their timestamps fill a quarter of a span.
const BATCH_MAX: usize = SPAN as usize / 8;

pub(super) type Waiter = oneshot::Sender<Result<Timestamp, Failure>>;

async fn join_next_batch(queue: &UnboundedSender<Waiter>) -> Result<Timestamp, Failure> {
    let (waiter, response) = oneshot::channel();
    drop(queue.unbounded_send(waiter));
    response.await.unwrap_or(Err(Failure::NotLeader(None)))
}

impl<R: AsyncRuntime, L: Logs, T: Transport> Server<R, L, T> {
    /// Issues a new timestamp. This host must lead the directory.
    pub(super) async fn issue_timestamp(&self) -> Result<Timestamp, Failure> {
        join_next_batch(&self.inner.data.oracle_writes).await
    }

    /// An issued timestamp that is at least every timestamp issued before the call.
    pub(crate) async fn read_oracle(&self) -> Result<Timestamp, Failure> {
        join_next_batch(&self.inner.data.oracle_reads).await
    }

    /// Rejects a timestamp from the future, which would hide the region's later writes from all snapshots.
    pub(super) async fn check_issued(&self, timestamp: Timestamp) -> Result<(), Failure> {
        let is_issued = |now: Timestamp| timestamp / SPAN <= now / SPAN;
        if is_issued(self.inner.time.load(Ordering::Relaxed)) || is_issued(self.read_oracle().await?) {
            return Ok(());
        }
        Err(invalid(format_args!("the timestamp {timestamp} was not issued by this store")))
    }

    pub(super) async fn serve_oracle_writes(self, queue: UnboundedReceiver<Waiter>) {
        let mut batches = queue.ready_chunks(BATCH_MAX);
        while let Some(batch) = batches.next().await {
            let first = self.reserve(batch.len() as u64).await;
            for (number, waiter) in (0..).zip(batch) {
                drop(waiter.send(first.clone().map(|first| first + 2 * number)));
            }
        }
    }

    async fn reserve(&self, count: u64) -> Result<Timestamp, Failure> {
        match write(&self.directory()?, Command::Directory(directory::Command::Times(count))).await? {
            Answer::Directory(directory::Answer::Times(first)) => Ok(first),
            _ => Err(Failure::Unknown),
        }
    }

    /// A batch is complete before its read starts: a request that joined later could miss a timestamp.
    pub(super) async fn serve_oracle_reads(self, queue: UnboundedReceiver<Waiter>) {
        let Inner { runtime, time, .. } = &*self.inner;
        let (mut batches, mut slow_until) = (queue.ready_chunks(BATCH_MAX), runtime.now());
        while let Some(batch) = batches.next().await {
            let started = runtime.now();
            let is_slow = started < slow_until;
            let hedge = async {
                if !is_slow {
                    runtime.sleep_until(started + HEDGE_DELAY).await;
                }
                self.read_remote_oracle().await
            };
            let result = match select(pin!(self.read_local_oracle()), pin!(hedge)).await {
                Either::Left((Ok(now), _)) => Ok(now),
                Either::Left((Err(_), _)) => self.read_remote_oracle().await,
                Either::Right((result, _)) => {
                    if !is_slow {
                        slow_until = runtime.now() + HEDGE_PERIOD;
                    }
                    result
                }
            };
            if let Ok(now) = result {
                time.fetch_max(now, Ordering::Relaxed);
            }
            batch.into_iter().for_each(|waiter| drop(waiter.send(result.clone())));
        }
    }

    /// Reads the oracle through this host's directory replica, which may be a follower.
    pub(super) async fn read_local_oracle(&self) -> Result<Timestamp, Failure> {
        self.directory()?.read_with(Freshness::LatestByLease).await.map_err(read_failure)?;
        Ok(self.inner.replicas.directory().read().unwrap_or_else(PoisonError::into_inner).time)
    }

    async fn read_remote_oracle(&self) -> Result<Timestamp, Failure> {
        let Inner { client, info, .. } = &*self.inner;
        let request = Request::Get { region: DIRECTORY, key: Vec::new(), at: LATEST };
        if let Some(host) = client.directory_but(&info.address)
            && let Ok(Reply::Time(now)) = client.transport().ask(&host, request).await
        {
            return Ok(now);
        }
        // This finds the leader.
        client.time().await.map_err(|error| Failure::Unavailable(format!("the timestamp oracle is {error}")))
    }
}

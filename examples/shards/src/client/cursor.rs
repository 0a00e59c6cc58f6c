//! `Cursor`: reads a key range of one snapshot, page by page.

use std::pin::pin;
use std::time::Duration;

use futures::channel::oneshot;
use futures::future::{Either, select};
use openconsensus::AsyncRuntime;

use super::attempts::InDoubt;
use super::{Client, Error, rejection_error, unexpected};
use crate::limits::check_lookup;
use crate::protocol::{Reply, Request, Transport};
use crate::region::Key;
use crate::versions::{Pair, Timestamp, Value};

/// The most pairs in a page. The host limits their bytes.
pub(super) const PAGE_PAIRS: usize = 1000;

/// How often a cursor renews its snapshot's protection from garbage collection.
const KEEPALIVE: Duration = Duration::from_secs(5);

/// Reads a key range of one snapshot in bounded memory. From its first page until it is dropped, it holds
/// back garbage collection, for at most 24 hours by default. Created by
/// [`Transaction::cursor`](super::Transaction::cursor).
#[derive(Debug)]
pub struct Cursor<R, T> {
    client: Client<R, T>,
    at: Timestamp,
    /// `None` after the last key.
    from: Option<Key>,
    to: Key,
    remaining: usize,
    /// Dropping it stops the task that renews the protection.
    keepalive: Option<oneshot::Sender<()>>,
}

impl<R: AsyncRuntime, T: Transport> Cursor<R, T> {
    pub(super) fn new(client: Client<R, T>, at: Timestamp, (from, to): (&[u8], &[u8]), limit: usize) -> Self {
        Self { client, at, from: Some(from.into()), to: to.into(), remaining: limit, keepalive: None }
    }

    /// The next pairs in key order: at most 1 MiB, or one larger pair. `None` at the end.
    ///
    /// # Errors
    ///
    /// The request timed out, or the snapshot was garbage-collected. The cursor keeps its position.
    pub async fn next_page(&mut self) -> Result<Option<Vec<(Key, Value)>>, Error> {
        while let Some(from) = self.position().filter(|_| 0 < self.remaining) {
            let limit = self.remaining.min(PAGE_PAIRS);
            let (pairs, next) = self.client.scan_page(from, &self.to, self.at, limit).await?;
            let locks: Vec<_> = pairs.iter().filter_map(|(_, value)| value.as_ref().err().cloned()).collect();
            if let Some((first, others)) = locks.split_first() {
                // This waits for a transaction that is still committing.
                self.client.get_at(&first.key, self.at).await?;
                self.client.resolve(others).await;
                continue;
            }
            self.from = next;
            self.remaining = self.remaining.saturating_sub(pairs.len());
            if !pairs.is_empty() {
                self.keep_alive();
                return Ok(Some(
                    pairs.into_iter().filter_map(|(key, value)| Some((key, value.ok()?))).collect(),
                ));
            }
        }
        Ok(None)
    }

    /// Where the next page starts, unless the range is exhausted.
    pub(crate) fn position(&self) -> Option<&Key> {
        self.from.as_ref().filter(|from| self.to.is_empty() || **from < self.to)
    }

    /// Every read of a snapshot renews its protection, so a slow consumer needs periodic reads.
    fn keep_alive(&mut self) {
        let Some(key) = self.position().filter(|_| self.keepalive.is_none()).cloned() else { return };
        let (client, at, (keepalive, mut dropped)) = (self.client.clone(), self.at, oneshot::channel());
        self.keepalive = Some(keepalive);
        self.client.inner.runtime.spawn(async move {
            let runtime = &client.inner.runtime;
            while let Either::Right(_) =
                select(&mut dropped, pin!(runtime.sleep_until(runtime.now() + KEEPALIVE))).await
            {
                drop(client.scan_page(&key, &[], at, 0).await);
            }
        });
    }
}

impl<R: AsyncRuntime, T: Transport> Client<R, T> {
    /// One page from the region of `from`, and the key at which the scan continues.
    pub(super) async fn scan_page(
        &self,
        from: &[u8],
        to: &[u8],
        at: Timestamp,
        limit: usize,
    ) -> Result<(Vec<Pair>, Option<Key>), Error> {
        check_lookup(from).and(check_lookup(to)).map_err(Error::Invalid)?;
        let request =
            |region| Request::Scan { region, from: from.into(), to: to.into(), at, limit: limit as u64 };
        let parse = |reply| match reply {
            Reply::Pairs(pairs, region) => Ok((pairs, region.end)),
            reply => Err(unexpected(&reply)),
        };
        let (pairs, end) = self
            .ask((from, false), &mut InDoubt::default(), request, parse)
            .await?
            .map_err(rejection_error)?;
        let next = match pairs.last() {
            Some((last, _)) if pairs.len() == limit => Some([last.as_slice(), &[0]].concat()),
            _ => Some(end).filter(|end| !end.is_empty()),
        };
        Ok((pairs, next))
    }
}

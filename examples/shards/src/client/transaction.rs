//! The client side of a transaction. [`crate::transaction`] has the rules that regions apply.

use std::collections::BTreeMap;
use std::future::Future;

use openconsensus::AsyncRuntime;

use super::commit::Decision;
use super::{Client, Cursor, Error};
use crate::protocol::Transport;
use crate::region::Key;
use crate::transaction::Write;
use crate::versions::{Timestamp, Value};

impl<R: AsyncRuntime, T: Transport> Client<R, T> {
    /// Begins a transaction. Its snapshot has every write that completed before the call, and none that
    /// starts after it returns.
    ///
    /// # Errors
    ///
    /// The request timed out.
    pub async fn begin(&self) -> Result<Transaction<R, T>, Error> {
        Ok(Transaction {
            start: self.time().await?,
            client: self.clone(),
            writes: BTreeMap::new(),
            is_resumed: false,
        })
    }

    /// Runs a transaction, and restarts it after each conflict. `work` may be called many times.
    ///
    /// # Errors
    ///
    /// Any error of `work` other than a conflict, the last conflict after the timeout, or [`Error::Unknown`]
    /// if the outcome of the commit is unknown.
    pub async fn transact<V, F>(&self, work: impl Fn(Transaction<R, T>) -> F) -> Result<V, Error>
    where
        F: Future<Output = Result<(V, Transaction<R, T>), Error>>,
    {
        let mut attempts = self.attempts();
        loop {
            let done = async {
                let (value, transaction) = work(self.begin().await?).await?;
                transaction.commit().await.map(|_| value)
            };
            match done.await {
                Err(Error::Conflict(conflict)) => {
                    if !self.back_off(&mut attempts).await {
                        return Err(Error::Conflict(conflict));
                    }
                }
                result => return result,
            }
        }
    }

    /// Continues a transaction that another process began, and may already have tried to commit.
    pub(crate) fn resume(&self, start: Timestamp) -> Transaction<R, T> {
        Transaction { start, client: self.clone(), writes: BTreeMap::new(), is_resumed: true }
    }
}

/// A transaction with snapshot isolation. It reads at its start timestamp, buffers its writes, and commits
/// them atomically.
pub struct Transaction<R, T> {
    client: Client<R, T>,
    start: Timestamp,
    writes: BTreeMap<Key, Option<Value>>,
    is_resumed: bool,
}

impl<R: AsyncRuntime, T: Transport> Transaction<R, T> {
    /// The start timestamp.
    pub fn start(&self) -> Timestamp {
        self.start
    }

    /// Reads a key: the transaction's own write if there is one, otherwise the value at the start timestamp.
    ///
    /// # Errors
    ///
    /// The request timed out.
    pub async fn get(&self, key: &[u8]) -> Result<Option<Value>, Error> {
        match self.writes.get(key) {
            Some(value) => Ok(value.clone()),
            None => self.client.get_at(key, self.start).await,
        }
    }

    /// Reads at most `limit` pairs of `from..to` at the start timestamp. Ignores the transaction's own
    /// writes.
    ///
    /// # Errors
    ///
    /// The request timed out.
    pub async fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<(Key, Value)>, Error> {
        self.client.scan_at(from, to, limit, self.start).await
    }

    /// Like [`scan`](Self::scan), but page by page. The cursor may outlive the transaction.
    pub fn cursor(&self, from: &[u8], to: &[u8], limit: usize) -> Cursor<R, T> {
        Cursor::new(self.client.clone(), self.start, (from, to), limit)
    }

    /// Buffers a write until the commit. `None` deletes the key.
    pub fn put(&mut self, key: &[u8], value: Option<Value>) {
        self.writes.insert(key.into(), value);
    }

    /// Commits all writes atomically, and returns the commit timestamp.
    ///
    /// # Errors
    ///
    /// [`Error::Conflict`] if one of the keys was written since the start, or the transaction is too old:
    /// nothing was applied. [`Error::Unknown`] after a timeout: either all writes were applied or none.
    pub async fn commit(self) -> Result<Timestamp, Error> {
        let (client, start) = (self.client.clone(), self.start);
        let Decision { result, locked } = self.decide().await?;
        if !locked.is_empty() {
            let (runtime, commit) = (client.inner.runtime.clone(), result.clone().ok());
            runtime.spawn(async move { drop(client.unlock(start, commit, locked).await) });
        }
        result
    }

    /// Like [`commit`](Self::commit), but releases the locks before it returns. A process that exits earlier
    /// leaves that to the next reader.
    ///
    /// # Errors
    ///
    /// As for [`commit`](Self::commit).
    pub async fn commit_and_unlock(self) -> Result<Timestamp, Error> {
        let (client, start) = (self.client.clone(), self.start);
        let Decision { result, locked } = self.decide().await?;
        drop(client.unlock(start, result.clone().ok(), locked).await);
        result
    }

    async fn decide(self) -> Result<Decision, Error> {
        let writes = self.writes.into_iter().map(|(key, value)| Write { key, value }).collect();
        self.client.decide(self.start, writes, self.is_resumed).await
    }
}

//! What a client does for a transaction. The rules are in [`crate::transaction`].

use std::collections::BTreeMap;
use std::future::Future;

use openconsensus::{AsyncRuntime, BoxFuture};

use super::{Client, Error, refused, write_command};
use crate::command::{Answer, Command, Refused};
use crate::protocol::Transport;
use crate::region::Key;
use crate::transaction::{Outcome, Refusal, Write};
use crate::versions::{Locked, Timestamp, Value};

impl<R: AsyncRuntime, T: Transport> Client<R, T> {
    /// Begins a transaction. It sees everything that was committed before, and no transaction that is committed later. A single `put` that comes a moment
    /// later it may see, together with all that the client of that had seen.
    ///
    /// # Errors
    ///
    /// The request timed out.
    pub async fn begin(&self) -> Result<Transaction<R, T>, Error> {
        Ok(Transaction { start: self.time().await?, client: self.clone(), writes: BTreeMap::new() })
    }

    /// Runs a transaction, and restarts it after each conflict. `work` may be called many times.
    ///
    /// # Errors
    ///
    /// What `work` returns but conflicts, and [`Error::Unknown`] if it is not known whether it was committed.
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
                    if !self.may_try_again(&mut attempts).await {
                        return Err(Error::Conflict(conflict));
                    }
                }
                result => return result,
            }
        }
    }

    /// Finds out what has become of the transaction that has locked a key, and settles the key. Returns whether the key is free: its client may still
    /// be at work.
    pub(crate) fn settle<'a>(&'a self, Locked { key, start, primary }: &'a Locked) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let look = || Command::LookAt { start: *start, primary: primary.clone() };
            let keys = || vec![key.clone()];
            let settled = match self.change(primary, look).await {
                Ok(Ok(Answer::Became(Outcome::Committed(commit)))) => {
                    self.change(key, || Command::Commit { start: *start, commit, keys: keys() }).await
                }
                Ok(Ok(Answer::Became(Outcome::GivenUp))) => {
                    self.change(key, || Command::GiveUp { start: *start, keys: keys() }).await
                }
                _ => return false,
            };
            matches!(settled, Ok(Ok(_)))
        })
    }
}

/// A transaction of a client: reads all keys as they were at its start, and writes all that it has written at once or not at all.
pub struct Transaction<R, T> {
    client: Client<R, T>,
    start: Timestamp,
    writes: BTreeMap<Key, Option<Value>>,
}

impl<R: AsyncRuntime, T: Transport> Transaction<R, T> {
    /// When it began.
    pub fn start(&self) -> Timestamp {
        self.start
    }

    /// The value of a key: what this transaction has written, or what it was at the start.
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

    /// Pairs as they were at the start, without what this transaction has written.
    ///
    /// # Errors
    ///
    /// The request timed out.
    pub async fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<(Key, Value)>, Error> {
        self.client.scan_at(from, to, limit, self.start).await
    }

    /// Sets a key, or deletes it, when the transaction is committed.
    pub fn put(&mut self, key: &[u8], value: Option<Value>) {
        self.writes.insert(key.into(), value);
    }

    /// Commits all writes atomically, and returns the commit timestamp.
    ///
    /// # Errors
    ///
    /// [`Error::Conflict`] if one of the keys was written since the start: nothing was applied. [`Error::Unknown`] after a
    /// timeout: either all writes were applied or none.
    pub async fn commit(self) -> Result<Timestamp, Error> {
        let Self { client, start, writes } = self;
        let writes: Vec<Write> = writes.into_iter().map(|(key, value)| Write { key, value }).collect();
        let Some(Write { key: primary, .. }) = writes.first().cloned() else { return Ok(start) };
        let may_be_done = client.parts(writes.clone()).await?.len() == 1;
        if may_be_done {
            match client.change(&primary, || write_command((start, true), start, &writes)).await? {
                Ok(Answer::Written(commit)) => return Ok(commit),
                // The region has been split meanwhile.
                Ok(_) | Err(Refused::OtherRegion(_)) => {}
                Err(refused) => return Err(self::refused(refused)),
            }
        }
        let lock = |part: &[Write]| Command::Lock { start, primary: primary.clone(), writes: part.to_vec() };
        let locked = client.for_each_part(writes.clone(), lock).await;
        // Without a commit of its primary key nothing has happened. But before the region was split, one message could do all of it.
        let undecided = |error| match error {
            // So it is also called if it is so old that nobody remembers what became of it.
            Error::Conflict(Refusal::GivenUp) | Error::Unavailable(_) | Error::Unknown if may_be_done => {
                Error::Unknown
            }
            Error::Conflict(_) => error,
            Error::Unavailable(_) | Error::Unknown => {
                Error::Unavailable("not all keys could be locked".into())
            }
        };
        let keys = |part: &[Write]| part.iter().map(|write| write.key.clone()).collect();
        if let Err(error) = locked {
            // So that nobody has to wait until its time is over.
            let others = client.clone();
            client.inner.runtime.spawn(async move {
                drop(others.for_each_part(writes, |part| Command::GiveUp { start, keys: keys(part) }).await);
            });
            return Err(undecided(error));
        }
        let commit = client.time().await.map_err(undecided)?;
        let first = || Command::Commit { start, commit, keys: vec![primary.clone()] };
        match client.change(&primary, first).await.and_then(|response| response.map_err(refused)) {
            Err(Error::Unavailable(_)) if may_be_done => return Err(Error::Unknown),
            result => result?,
        };
        // It is decided. Whoever meets the locks that are left finds that out.
        let others = client.clone();
        client.inner.runtime.spawn(async move {
            drop(
                others
                    .for_each_part(writes, |part| Command::Commit { start, commit, keys: keys(part) })
                    .await,
            );
        });
        // The one-phase attempt may have committed it earlier. If this request fails, `commit` is still an upper bound.
        let status = || Command::LookAt { start, primary: primary.clone() };
        if may_be_done
            && let Ok(Ok(Answer::Became(Outcome::Committed(actual)))) = client.change(&primary, status).await
        {
            return Ok(actual);
        }
        Ok(commit)
    }
}

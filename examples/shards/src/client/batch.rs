//! Sends a batch of writes to its regions, and retries it while they split and merge.
//!
//! A region deduplicates a [`Command::Write`] by its writer id and *first* key. Two rules make that exactly-once for every key:
//!
//! 1. Parts are divided, never combined. Otherwise a written first key would hide unwritten keys after it.
//! 2. When a part is divided, the piece with its first key completes before the others are sent. Otherwise a delayed copy of the whole part
//!    could arrive after a merge and write the other pieces again.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::join_all;
use openconsensus::AsyncRuntime;

use super::{Client, Error, lock, refused, write_command};
use crate::command::{Command, Refused};
use crate::protocol::Transport;
use crate::region::Key;
use crate::transaction::Write;
use crate::versions::Value;

/// Writes that are sent as one command. Sorted by key, never empty.
type Part = Vec<Write>;

impl<R: AsyncRuntime, T: Transport> Client<R, T> {
    /// Sets or deletes many keys, each exactly once. The batch is not atomic. If a key occurs twice, the later value wins.
    ///
    /// # Errors
    ///
    /// [`Error::Unknown`] if some keys may have been written, [`Error::Unavailable`] if none was.
    pub async fn put_all(&self, writes: Vec<(Key, Option<Value>)>) -> Result<(), Error> {
        let mut latest = BTreeMap::new();
        latest.extend(writes);
        let writes = latest.into_iter().map(|(key, value)| Write { key, value }).collect();
        // Odd, because the start timestamps that identify transactions are even.
        let writer = lock(&self.inner.random).u64(..) | 1;
        let after = self.inner.latest.load(Ordering::Relaxed);
        self.for_each_part(writes, |part| write_command((writer, false), after, part)).await
    }

    /// Divides sorted writes at the known region boundaries, keeping their order.
    pub(super) async fn parts(&self, writes: Vec<Write>) -> Result<Vec<Part>, Error> {
        let (mut parts, mut writes) = (Vec::new(), writes.into_iter().peekable());
        while let Some(first) = writes.next() {
            let region = self.route(&first.key).await?.region;
            let mut part = vec![first];
            part.extend(std::iter::from_fn(|| writes.next_if(|write| region.has(&write.key))));
            parts.push(part);
        }
        Ok(parts)
    }

    /// Sends each region a command for its part of the writes, whose keys are sorted and distinct.
    pub(super) async fn for_each_part(
        &self,
        writes: Vec<Write>,
        command: impl Fn(&[Write]) -> Command,
    ) -> Result<(), Error> {
        let may_be_applied = AtomicBool::new(false);
        let mut pending = self.parts(writes).await?;
        while !pending.is_empty() {
            let parts = std::mem::take(&mut pending).into_iter();
            for result in join_all(parts.map(|part| self.send_part(part, &command, &may_be_applied))).await {
                match result {
                    Err(Error::Unavailable(reason)) if may_be_applied.load(Ordering::Relaxed) => {
                        tracing::warn!(reason, "part of a batch failed");
                        return Err(Error::Unknown);
                    }
                    result => pending.extend(result?),
                }
            }
        }
        Ok(())
    }

    /// Sends a part, dividing it until its first piece fits a region. Returns the other pieces, which are still to be sent.
    async fn send_part(
        &self,
        mut part: Part,
        command: &impl Fn(&[Write]) -> Command,
        may_be_applied: &AtomicBool,
    ) -> Result<Vec<Part>, Error> {
        let (mut attempts, mut unsent) = (self.attempts(), Vec::new());
        loop {
            let result = self.change(&part[0].key, || command(&part)).await;
            // Even a rejection may follow an attempt whose response was lost.
            may_be_applied.fetch_or(!matches!(result, Err(Error::Unavailable(_))), Ordering::Relaxed);
            match result? {
                Ok(_) => return Ok(unsent),
                Err(Refused::OtherRegion(_)) => {}
                Err(rejection) => return Err(refused(rejection)),
            }
            if !self.may_try_again(&mut attempts).await {
                return Err(Error::Unavailable("region boundaries keep changing".into()));
            }
            let mut pieces = self.parts(part).await?;
            part = pieces.remove(0);
            unsent.extend(pieces);
        }
    }
}

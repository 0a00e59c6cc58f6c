//! Sends a batch of writes to its regions, and retries it while they split and merge.
//!
//! A region deduplicates a [`Command::Write`] by its writer id and *first* key. Three rules make that
//! exactly-once for every key:
//!
//! 1. Parts are divided, never combined. Otherwise a written first key would hide unwritten keys after it.
//! 2. When a part is divided, the piece with its first key completes before the others are sent. Otherwise a
//!    delayed copy of the whole part could arrive after a merge and write the other pieces again.
//! 3. No piece is sent once GC may have removed what an earlier copy of its part wrote. See [`InDoubt`].

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::join_all;
use openconsensus::AsyncRuntime;

use super::attempts::InDoubt;
use super::{Client, Error, lock, rejection_error, write_command};
use crate::command::{Command, Refused};
use crate::limits::{PAGE_BYTES, check_pair};
use crate::protocol::{Invalid, Transport};
use crate::region::Key;
use crate::transaction::Write;
use crate::versions::Value;

/// Writes that are sent as one command. Sorted by key, never empty.
type Part = Vec<Write>;

/// How many bytes of a batch are in flight at a time.
const IN_FLIGHT_BYTES: usize = 4 * PAGE_BYTES;

pub(super) fn check_sizes(writes: &[Write]) -> Result<(), Error> {
    let checked = writes.iter().try_for_each(|write| check_pair(&write.key, write.value.as_deref()));
    checked.map_err(|reason| Error::Invalid(Invalid::Other(reason)))
}

impl<R: AsyncRuntime, T: Transport> Client<R, T> {
    /// Sets or deletes many keys, each exactly once. The batch is not atomic. If a key occurs twice, the
    /// later value wins.
    ///
    /// # Errors
    ///
    /// [`Error::Unknown`] if some keys may have been written, [`Error::Unavailable`] or [`Error::Invalid`] if
    /// none was.
    pub async fn put_all(&self, writes: Vec<(Key, Option<Value>)>) -> Result<(), Error> {
        let mut latest = BTreeMap::new();
        latest.extend(writes);
        let writes: Vec<_> = latest.into_iter().map(|(key, value)| Write { key, value }).collect();
        check_sizes(&writes)?;
        // Odd, because the start timestamps that identify transactions are even.
        let writer = lock(&self.inner.random).u64(..) | 1;
        let after = self.inner.latest.load(Ordering::Relaxed);
        self.for_each_part(writes, |part| write_command((writer, false), after, part)).await
    }

    /// Divides sorted writes at the known region boundaries and by size, keeping their order.
    pub(super) async fn parts(&self, writes: Vec<Write>) -> Result<Vec<Part>, Error> {
        let (mut parts, mut writes) = (Vec::new(), writes.into_iter().peekable());
        while let Some(first) = writes.next() {
            let region = self.route(&first.key).await?.region;
            let (mut bytes, mut part) = (first.bytes(), vec![first]);
            while let Some(write) =
                writes.next_if(|write| region.has(&write.key) && bytes + write.bytes() <= PAGE_BYTES)
            {
                bytes += write.bytes();
                part.push(write);
            }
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
        match self.send_parts(writes, command, &may_be_applied).await {
            Err(reason @ (Error::Unavailable(_) | Error::Invalid(_)))
                if may_be_applied.load(Ordering::Relaxed) =>
            {
                tracing::warn!(%reason, "part of a batch failed");
                Err(Error::Unknown)
            }
            result => result,
        }
    }

    /// As [`for_each_part`](Self::for_each_part), but the error is that of one part. Sets `may_be_applied` if
    /// any part may have had an effect.
    pub(super) async fn send_parts(
        &self,
        writes: Vec<Write>,
        command: impl Fn(&[Write]) -> Command,
        may_be_applied: &AtomicBool,
    ) -> Result<(), Error> {
        let parts = self.parts(writes).await?;
        let mut pending: Vec<_> = parts.into_iter().map(|part| (part, InDoubt::default())).collect();
        while !pending.is_empty() {
            let (mut count, mut bytes) = (0, 0);
            while count < pending.len() && bytes < IN_FLIGHT_BYTES {
                bytes += pending[count].0.iter().map(Write::bytes).sum::<usize>();
                count += 1;
            }
            let later = pending.split_off(count);
            let parts = std::mem::replace(&mut pending, later).into_iter();
            for result in join_all(parts.map(|part| self.send_part(part, &command, may_be_applied))).await {
                pending.extend(result?);
            }
        }
        Ok(())
    }

    /// Sends a part, dividing it until its first piece fits a region. Returns the other pieces, which are
    /// still to be sent.
    async fn send_part(
        &self,
        (mut part, mut in_doubt): (Part, InDoubt),
        command: &impl Fn(&[Write]) -> Command,
        may_be_applied: &AtomicBool,
    ) -> Result<Vec<(Part, InDoubt)>, Error> {
        let (mut attempts, mut unsent) = (None, Vec::new());
        loop {
            let result = self.change_part(&part[0].key, &mut in_doubt, || command(&part)).await;
            // Even a rejection may follow an attempt whose response was lost.
            may_be_applied.fetch_or(
                !matches!(result, Err(Error::Unavailable(_) | Error::Invalid(_))),
                Ordering::Relaxed,
            );
            let region = match result? {
                Ok(_) => return Ok(unsent),
                Err(Refused::OtherRegion(region)) => region,
                Err(rejection) => return Err(rejection_error(rejection)),
            };
            // The timeout starts at the first rejection: `change` has its own.
            if !self.back_off(attempts.get_or_insert_with(|| self.attempts())).await {
                return Err(Error::Unavailable(format!(
                    "region boundaries keep changing; last seen: {region}"
                )));
            }
            let mut pieces = self.within_resend_window(in_doubt, self.parts(part)).await?;
            part = pieces.remove(0);
            unsent.extend(pieces.into_iter().map(|piece| (piece, in_doubt)));
        }
    }
}

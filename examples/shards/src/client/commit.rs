//! Commits a transaction: in one phase if it fits one log entry, otherwise in two.

use std::sync::atomic::AtomicBool;

use openconsensus::AsyncRuntime;

use super::batch::check_sizes;
use super::{Client, Error, rejection_error, write_command};
use crate::command::{Answer, Command, Refused};
use crate::limits::PAGE_BYTES;
use crate::protocol::{Invalid, Transport};
use crate::region::Key;
use crate::transaction::{Outcome, Refusal, Write};
use crate::versions::Timestamp;

/// The first key up to this size is the primary one. Failing that, the shortest is.
const SHORT_KEY_BYTES: usize = 64;

/// The result of a commit, and the keys that are still to be committed or rolled back accordingly.
pub(super) struct Decision {
    pub(super) result: Result<Timestamp, Error>,
    pub(super) locked: Vec<Key>,
}

impl<R: AsyncRuntime, T: Transport> Client<R, T> {
    /// Decides a transaction with sorted writes. With `may_be_retry`, another attempt may have committed it,
    /// or may be doing so.
    ///
    /// After an error, readers resolve any remaining locks.
    pub(super) async fn decide(
        &self,
        start: Timestamp,
        writes: Vec<Write>,
        may_be_retry: bool,
    ) -> Result<Decision, Error> {
        let committed = |commit| Ok(Decision { result: Ok(commit), locked: Vec::new() });
        check_sizes(&writes)?;
        let Some(first) = writes.first() else { return committed(start) };
        let is_small = writes.len() == 1 || writes.iter().map(Write::bytes).sum::<usize>() <= PAGE_BYTES;
        let region = self.route(&first.key).await?.region;
        let is_one_part = is_small && writes.iter().all(|write| region.has(&write.key));
        if is_one_part {
            match self.change(&first.key, || write_command((start, true), start, &writes)).await {
                Ok(Ok(Answer::Written(commit))) => return committed(commit),
                // The region has split.
                Ok(Ok(_) | Err(Refused::OtherRegion(_))) => {}
                Ok(Err(rejection)) => return Err(rejection_error(rejection)),
                Err(Error::Invalid(Invalid::TooOldToCommit)) if !may_be_retry => {
                    return Err(Error::Conflict(Refusal::GivenUp));
                }
                Err(error) => return Err(error),
            }
        }
        self.decide_in_two_phases(start, writes, may_be_retry || is_one_part).await
    }

    async fn decide_in_two_phases(
        &self,
        start: Timestamp,
        writes: Vec<Write>,
        may_be_retry: bool,
    ) -> Result<Decision, Error> {
        let locked: Vec<Key> = writes.iter().map(|write| write.key.clone()).collect();
        // Each lock has a copy of it. Every attempt must choose the same one.
        let primary =
            locked.iter().min_by_key(|key| key.len().max(SHORT_KEY_BYTES)).expect("there is a write").clone();
        let lock = |part: &[Write]| Command::Lock { start, primary: primary.clone(), writes: part.to_vec() };
        let prepared = async {
            // Locks decide nothing, so it does not matter which of them were written.
            self.send_parts(writes, lock, &AtomicBool::new(false)).await?;
            self.time().await
        };
        let commit = match prepared.await {
            Ok(commit) => commit,
            Err(error) => {
                let error = match error {
                    Error::Unknown => Error::Unavailable("not all keys could be locked".into()),
                    error => error,
                };
                let result =
                    if may_be_retry { self.roll_back(start, &primary, error).await? } else { Err(error) };
                return Ok(Decision { result, locked });
            }
        };
        let command = || Command::Commit { start, commit, keys: vec![primary.clone()] };
        match self.change(&primary, command).await.and_then(|response| response.map_err(rejection_error)) {
            Err(Error::Unavailable(_) | Error::Invalid(_)) if may_be_retry => return Err(Error::Unknown),
            result => result?,
        };
        if !may_be_retry {
            return Ok(Decision { result: Ok(commit), locked });
        }
        // All keys need the primary's timestamp, which another attempt may have chosen. `commit` is an upper
        // bound.
        Ok(match self.outcome(start, &primary).await {
            Some(Outcome::Committed(actual)) => Decision { result: Ok(actual), locked },
            _ => Decision { result: Ok(commit), locked: Vec::new() },
        })
    }

    /// Rolls back the primary key and returns `cause`, or returns the timestamp at which another attempt
    /// committed it.
    async fn roll_back(
        &self,
        start: Timestamp,
        primary: &[u8],
        cause: Error,
    ) -> Result<Result<Timestamp, Error>, Error> {
        match self.change(primary, || Command::GiveUp { start, keys: vec![primary.into()] }).await {
            Ok(Err(Refused::Transaction(Refusal::Committed(commit)))) => Ok(Ok(commit)),
            // GC may have removed the record of an old commit, but not while the transaction's snapshot is
            // readable.
            Ok(Ok(_)) => match self.scan_page(primary, &[], start, 0).await {
                // A region checks the snapshot's age first.
                Ok(_) | Err(Error::Invalid(Invalid::Restoring)) => Ok(Err(cause)),
                Err(_) => Err(Error::Unknown),
            },
            Err(error @ Error::Invalid(_)) => Err(error),
            _ => Err(Error::Unknown),
        }
    }
}

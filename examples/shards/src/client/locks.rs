//! Resolves the locks that other transactions have left, in batches.

use std::collections::{BTreeMap, BTreeSet};

use openconsensus::{AsyncRuntime, BoxFuture};

use super::cursor::PAGE_PAIRS;
use super::{Client, Error};
use crate::command::{Answer, Command};
use crate::protocol::Transport;
use crate::region::Key;
use crate::transaction::{Outcome, Write};
use crate::versions::{LATEST, Locked, Timestamp};

impl<R: AsyncRuntime, T: Transport> Client<R, T> {
    /// Commits or rolls back locks, as their primary keys decide. Returns whether all are gone: a transaction
    /// may still be committing.
    pub(crate) fn resolve<'a>(&'a self, locks: &'a [Locked]) -> BoxFuture<'a, bool> {
        let mut transactions: BTreeMap<(Timestamp, Key), BTreeSet<Key>> = BTreeMap::new();
        for Locked { key, start, primary } in locks {
            transactions.entry((*start, primary.clone())).or_default().insert(key.clone());
        }
        Box::pin(async move {
            let mut are_gone = true;
            for ((start, primary), keys) in transactions {
                let commit = match self.outcome(start, &primary).await {
                    Some(Outcome::Committed(commit)) => Some(commit),
                    Some(Outcome::GivenUp) => None,
                    Some(Outcome::Open { .. }) | None => {
                        are_gone = false;
                        continue;
                    }
                };
                are_gone &= self.unlock(start, commit, Vec::from_iter(keys)).await.is_ok();
            }
            are_gone
        })
    }

    /// Resolves a lock. With `includes_following`, also resolves the locks of its transaction on the
    /// following keys.
    pub(super) fn resolve_lock<'a>(
        &'a self,
        lock: &'a Locked,
        includes_following: bool,
    ) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let mut locks = vec![lock.clone()];
            if includes_following
                && let Ok((pairs, _)) = self.scan_page(&lock.key, &[], LATEST, PAGE_PAIRS).await
            {
                let found = pairs.into_iter().filter_map(|(_, value)| value.err());
                locks.extend(found.filter(|other| other.start == lock.start));
            }
            self.resolve(&locks).await
        })
    }

    /// The state of a transaction, if its primary's region responds. Rolls back an expired transaction.
    pub(super) async fn outcome(&self, start: Timestamp, primary: &[u8]) -> Option<Outcome> {
        match self.change(primary, || Command::LookAt { start, primary: primary.into() }).await {
            Ok(Ok(Answer::Became(outcome))) => Some(outcome),
            _ => None,
        }
    }

    /// Commits the sorted keys of a decided transaction, or rolls them back if it has no commit timestamp.
    pub(super) async fn unlock(
        &self,
        start: Timestamp,
        commit: Option<Timestamp>,
        keys: Vec<Key>,
    ) -> Result<(), Error> {
        let command = |part: &[Write]| {
            let keys = part.iter().map(|write| write.key.clone()).collect();
            match commit {
                Some(commit) => Command::Commit { start, commit, keys },
                None => Command::GiveUp { start, keys },
            }
        };
        self.for_each_part(keys.into_iter().map(|key| Write { key, value: None }).collect(), command).await
    }
}

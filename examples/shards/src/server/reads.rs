//! Serves gets and scans.

use std::io;

use openconsensus::{AsyncRuntime, Freshness, GroupId, ReadError, RoleName};

use super::{Server, lock};
use crate::Shard;
use crate::command::Refused;
use crate::limits::invalid;
use crate::protocol::{Failure, Invalid, Reply, Transport};
use crate::replicas::Logs;
use crate::store::{Replica, View};
use crate::versions::{LATEST, Timestamp};

pub(super) fn read_failure(error: ReadError<Shard>) -> Failure {
    match error {
        ReadError::NotConfirmed { leader } => Failure::NotLeader(leader.and_then(|leader| leader.node)),
        ReadError::Removed => Failure::NotLeader(None),
        error => Failure::Unavailable(error.to_string()),
    }
}

pub(super) fn store_failure(error: impl Into<io::Error>) -> Failure {
    Failure::Unavailable(error.into().to_string())
}

impl<R: AsyncRuntime, L: Logs, T: Transport> Server<R, L, T> {
    pub(super) async fn get(&self, region: GroupId, key: &[u8], at: Timestamp) -> Result<Reply, Failure> {
        let (view, replica) = self.view_at(region, at, key, |other| other == key).await?;
        let found = view.keys(replica.space, |keys| keys.get(key, at)).map_err(store_failure)?;
        found.map(|(value, commit)| Reply::Value(value, commit)).map_err(Failure::Locked)
    }

    pub(super) async fn scan(
        &self,
        region: GroupId,
        (from, to): (&[u8], &[u8]),
        at: Timestamp,
        limit: u64,
    ) -> Result<Reply, Failure> {
        let (view, replica) = self.view_at(region, at, from, |key| to.is_empty() || key < to).await?;
        let Replica { space, mut region, .. } = replica;
        let end = if to.is_empty() || !region.is_before_end(to) { &region.end } else { to };
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        let page = view.keys(space, |keys| keys.scan(from, end, at, limit)).map_err(store_failure)?;
        // After a short page, clients of every release continue at the end of the region in the response.
        if let Some(next) = page.next {
            region.end = next;
        }
        Ok(Reply::Pairs(page.pairs, region))
    }

    /// A view with every acknowledged write, in which the wanted keys from `from` on can no longer change at
    /// `at`.
    async fn view_at(
        &self,
        region: GroupId,
        at: Timestamp,
        from: &[u8],
        is_wanted: impl Fn(&[u8]) -> bool,
    ) -> Result<(View, Replica), Failure> {
        let raft = self.raft(region).await?;
        self.inner.load_tracker.record(region, from);
        if at == LATEST {
            raft.read_with(Freshness::LatestByLease).await.map_err(read_failure)?;
        } else {
            // Only the leader knows which writes in flight may commit before `at`.
            let clock = self.clock(region);
            if clock.term().is_none() {
                self.start_clock(region, &raft).await?;
            }
            self.check_issued(at).await?;
            clock.read(at, from, is_wanted).await;
            let term = clock.term();
            raft.read_with(Freshness::LatestByLease).await.map_err(read_failure)?;
            let metrics = raft.metrics().latest();
            if metrics.role != RoleName::Leader || Some(metrics.term) != term {
                term.iter().for_each(|term| clock.end(*term));
                return Err(Failure::NotLeader(None));
            }
        }
        let view = self.inner.replicas.store().read().map_err(store_failure)?;
        let replica = view.replica(region).map_err(store_failure)?.ok_or(Failure::NotHere)?;
        if !replica.region.contains(from) {
            return Err(Refused::OtherRegion(replica.region).into());
        }
        if at < replica.collected {
            return Err(invalid("the read timestamp is too old: its versions were garbage-collected"));
        }
        if view.is_restoring(&replica).map_err(store_failure)? {
            return Err(Failure::Invalid(Invalid::Restoring));
        }
        if at != LATEST {
            lock(&self.inner.data.retention).hold(at, self.inner.runtime.now());
        }
        Ok((view, replica))
    }
}

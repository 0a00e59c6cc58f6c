//! Reads and their consistency levels.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::channel::oneshot;

use crate::driver::{Event, Reader};
use crate::error::ReadError;
use crate::sync::lock;
use crate::types::{Index, TypeConfig};

use super::Raft;

/// The consistency level of a read. See [`Raft::read_with`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// Linearizable (ReadIndex): sees every write acknowledged before the call. Pending reads share one
    /// heartbeat round.
    Latest,
    /// A lease read (thesis 6.4.1): like `Latest`, but a leader with a lease skips the heartbeat round.
    /// Without a lease it falls back to `Latest`.
    ///
    /// It may be stale if clock rates differ by more than
    /// [`lease_clock_drift_ppm_max`](crate::Config::lease_clock_drift_ppm_max), or if a machine's suspension
    /// goes undetected. Process pauses, elections, transfers, restarts and membership changes are safe. See
    /// [`lease_ms`](crate::RaftMetrics::lease_ms) and
    /// [`reads_by_lease`](crate::monitoring::Counters::reads_by_lease).
    #[doc(alias = "LeaseRead")]
    LatestByLease,
    /// Bounded staleness: sees every write acknowledged at least this long before the call. Contacts the
    /// leader only if no such read on this node was confirmed within that time. Time spent suspended may not
    /// count.
    Within(Duration),
    /// Sees all entries up to this index, without contacting the leader. For read-your-writes, have the state
    /// machine return each command's index from [`ApplyBatch::commands`](crate::ApplyBatch::commands).
    Entry(Index),
    /// A stale read of the local state. Never waits.
    Local,
}

impl<C: TypeConfig> Raft<C> {
    /// Waits until the local state machine contains every write acknowledged before the call, so that reading
    /// it is linearizable. Works on any node. Short for [`read_with`](Self::read_with) and
    /// [`Freshness::Latest`].
    ///
    /// # Errors
    ///
    /// As for [`read_with`](Self::read_with).
    #[doc(alias = "read_index", alias = "linearizable_read")]
    pub async fn read(&self) -> Result<Index, ReadError<C>> {
        self.read_with(Freshness::Latest).await
    }

    /// Waits until the local state machine satisfies `freshness`, and returns a lower bound on its applied
    /// index. Then read the state through your own handle. Works on any node.
    ///
    /// # Errors
    ///
    /// [`ReadError::NotConfirmed`] if no leader confirms the read within
    /// [`read_timeout_ms`](crate::Tuning::read_timeout_ms), or [`ReadError::Behind`] if this node lags. Reads
    /// are always safe to retry. A witness returns [`ReadError::Witness`], a node whose state differs
    /// [`ReadError::Diverged`], and a removed node that would need a leader [`ReadError::Removed`].
    pub async fn read_with(&self, freshness: Freshness) -> Result<Index, ReadError<C>> {
        if self.is_witness() {
            return Err(ReadError::Witness);
        }
        self.check_state()?;
        let index = match freshness {
            Freshness::Latest => self.read_latest(false).await,
            Freshness::LatestByLease => self.read_latest(true).await,
            Freshness::Entry(index) => self.submit_read(|reader| Event::ReadEntry { reader, index }).await,
            Freshness::Within(age) => self.read_within(age).await,
            Freshness::Local => self.applied(),
        }?;
        // The verdict may have arrived meanwhile.
        self.check_state().map(|()| index)
    }

    /// Like [`read`](Self::read), but also succeeds on a witness. Use it to check that a node has a leader
    /// and has caught up, never before reading the state.
    ///
    /// # Errors
    ///
    /// As for [`read_with`](Self::read_with).
    pub async fn catch_up(&self) -> Result<Index, ReadError<C>> {
        self.check_state()?;
        self.read_latest(false).await
    }

    /// Fails if a comparison has found the local state to differ.
    pub(super) fn check_state(&self) -> Result<(), ReadError<C>> {
        if self.shared().is_state_suspect.load(Ordering::SeqCst) && !self.has_stopped() {
            return Err(ReadError::Diverged);
        }
        Ok(())
    }

    /// Also succeeds if the state differs, so the caller must not read that.
    pub(super) async fn read_latest(&self, by_lease: bool) -> Result<Index, ReadError<C>> {
        let since = self.shared().clock.now();
        self.submit_read(|reader| Event::Read { reader, by_lease, since }).await
    }

    pub(super) async fn submit_read(
        &self,
        event: impl FnOnce(Reader<C>) -> Event<C>,
    ) -> Result<Index, ReadError<C>> {
        let (reader, index) = oneshot::channel();
        self.push(event(reader))?;
        index.await.unwrap_or_else(|_| Err(self.shared().reason().into()))
    }

    /// Reuses a confirmed read that started within `age`. The state already contains every write acknowledged
    /// before that read started, and never moves back.
    async fn read_within(&self, age: Duration) -> Result<Index, ReadError<C>> {
        let now = self.shared().clock.now();
        let confirmed = *lock(&self.shared().confirmed);
        if let Some((_, index)) = confirmed.filter(|(at, _)| now.saturating_duration_since(*at) <= age) {
            return self.applied().map(|applied| applied.max(index));
        }
        let index = self.read_latest(false).await?;
        let mut confirmed = lock(&self.shared().confirmed);
        *confirmed = (*confirmed).max(Some((now, index)));
        Ok(index)
    }

    fn applied(&self) -> Result<Index, ReadError<C>> {
        let metrics = &self.shared().watch.latest().metrics;
        metrics.fatal.clone().map_or(Ok(metrics.applied.index), |fatal| Err(fatal.into()))
    }
}

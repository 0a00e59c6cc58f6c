//! Reads and advances log time.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::driver::Event;
use crate::engine::{Input, Reply};
use crate::error::{ReadError, WriteError};
use crate::sync::clock::within;
use crate::types::{LogTime, TypeConfig};

use super::admin::{UNASSIGNED_ID, unexpected};
use super::{Freshness, Raft};

impl<C: TypeConfig> Raft<C> {
    /// Like [`read_with`](Self::read_with), but returns the current [log time](crate::guide::reads#log-time),
    /// with which to compare the expiry times in the state.
    ///
    /// For a linearizable read, that is the timestamp of a committed entry, so no later one and no command
    /// gets an earlier time. If the last timestamp is older than 200 ms, the leader first commits an empty
    /// entry. If that takes longer than the maximum election timeout, as while a required zone is lost, this
    /// returns the old timestamp. Other reads get this node's estimate, without a wait.
    ///
    /// # Errors
    ///
    /// As for [`read_with`](Self::read_with).
    pub async fn read_time(&self, freshness: Freshness) -> Result<LogTime, ReadError<C>> {
        let mut index = self.read_with(freshness).await?;
        let (shared, clock) = (self.shared(), &*self.shared().clock);
        let estimate = || shared.watch.latest().log_time(clock);
        if !matches!(freshness, Freshness::Latest | Freshness::LatestByLease) {
            return Ok(self.applied_time().max(estimate().unwrap_or_default()));
        }
        let (began, config) = (clock.now(), shared.config().clone());
        loop {
            let (time, waited) = (self.applied_time(), clock.now().saturating_duration_since(began));
            let is_recent =
                estimate().unwrap_or_else(|| clock.time_of_day()) <= time + waited + LogTime::TOLERANCE;
            if is_recent || Duration::from_millis(config.election_timeout_ms_max()) <= waited {
                return Ok(time);
            }
            self.push(Event::input(Input::RequestTimestamp))?;
            let pause = Duration::from_millis(config.heartbeat_interval_ms());
            match within(clock, pause, self.read_with(Freshness::Entry(index + 1))).await {
                Some(Err(ReadError::Behind { .. })) | None => {}
                Some(applied) => index = applied?,
            }
        }
    }

    /// Moves [log time](crate::guide::reads#log-time) forward to this node's wall clock, if it lags. **Every
    /// lease and session ends that much sooner.** Call it on the leader, for a cluster that was bootstrapped
    /// with slow clocks or has lost downtime.
    ///
    /// # Errors
    ///
    /// [`WriteError::NotLeader`], or [`WriteError::Unknown`] if no entry with that time is applied within the
    /// [read timeout](crate::Tuning::read_timeout_ms). The call is safe to repeat.
    pub async fn advance_log_time(&self) -> Result<(), WriteError<C>> {
        self.await_sole_election().await;
        let to = self.shared().clock.time_of_day();
        let log_id = match self.call_engine(Input::AdvanceLogTime { request: UNASSIGNED_ID, to }).await? {
            Reply::Appended { first } => first,
            Reply::NotLeader { leader } => return Err(WriteError::NotLeader { leader }),
            reply => unexpected(&reply),
        };
        drop(self.submit_read(|reader| Event::ReadEntry { reader, index: log_id.index }).await);
        (to <= self.applied_time()).ok_or(WriteError::Unknown { log_id })
    }

    fn applied_time(&self) -> LogTime {
        LogTime::from_millis(self.shared().applied_time_ms.load(Ordering::Acquire))
    }
}

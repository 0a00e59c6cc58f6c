//! Exactly-once writes.

use std::future::poll_fn;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::driver::EnqueueMode;
use crate::error::WriteError;
use crate::monitoring::health::HealthFault;
use crate::session::{NumberedWrite, SessionNumbers};
use crate::sync::clock::reached;
use crate::sync::lock;
use crate::types::{SessionId, SessionWrite, TypeConfig};

use super::Raft;

/// The pause after `Busy` doubles up to this, so that retries do not prolong an overload.
const BUSY_PAUSE_MAX: Duration = Duration::from_secs(2);

/// A client session with exactly-once writes.
///
/// It retries a write under the same sequence number until the outcome is known. When it
/// [expires](crate::Sessions), it starts a new session automatically.
#[derive(Debug)]
#[doc(alias = "exactly_once", alias = "deduplication")]
pub struct Session<C: TypeConfig> {
    raft: Raft<C>,
    current: Mutex<Current>,
}

#[derive(Debug)]
struct Current {
    numbers: Arc<SessionNumbers>,
    /// When this handle began its latest write.
    last_write: Option<Instant>,
}

impl<C: TypeConfig> Raft<C> {
    /// Creates a session for a local client. It costs nothing until its first write.
    ///
    /// A session supports concurrent writes, so a server may share one among its callers. It may also create
    /// one for each request, which continues the session of a handle that wrote within the last second and
    /// was dropped. A write that the earlier handle abandoned is still applied at most once. Remote clients
    /// that fail over between nodes use [`write_in_session`](Self::write_in_session).
    ///
    /// ```no_run
    /// # async fn example(raft: openconsensus::Raft<impl openconsensus::TypeConfig<Command = String>>) {
    /// use openconsensus::WriteError;
    ///
    /// let session = raft.session();
    /// match session.write(&"add 1".to_owned()).await {
    ///     Ok(response) => println!("applied once: {response:?}"),
    ///     Err(error @ WriteError::Unknown { .. }) => println!("applied at most once: {error}"),
    ///     Err(error) => println!("not applied: {error}"),
    /// }
    /// # }
    /// ```
    pub fn session(&self) -> Session<C> {
        let shared = self.shared();
        let numbers = shared.spare_sessions.take(|| shared.clock.now()).unwrap_or_else(|| self.new_numbers());
        Session { raft: self.clone(), current: Mutex::new(Current { numbers, last_write: None }) }
    }

    fn new_numbers(&self) -> Arc<SessionNumbers> {
        Arc::new(SessionNumbers::new(self.new_session()))
    }

    /// Creates a session id for a remote client, which numbers its writes with [`SessionNumbers`]. Call it on
    /// an up-to-date node: an id from a lagging one may already count as expired.
    pub fn new_session(&self) -> SessionId {
        let shared = self.shared();
        let after =
            shared.watch.latest().metrics.applied.index.max(shared.session_applied.load(Ordering::Relaxed));
        SessionId { after, random: shared.clock.random_bits() as u64 }
    }

    /// Like [`write`](Self::write), but deduplicated by its sequence number. After an unknown outcome or a
    /// lost response, retry the same command and number on any node. Increase the client's timeout with each
    /// attempt, or a slow write may never get its response. For several commands, see
    /// [`write_many`](Self::write_many).
    ///
    /// # Errors
    ///
    /// As for [`write`](Self::write), plus [`WriteError::SessionOver`] and [`WriteError::NoSessions`].
    pub async fn write_in_session(
        &self,
        write: SessionWrite,
        mut command: C::Command,
    ) -> Result<C::Response, WriteError<C>> {
        self.check_sessions(true)?;
        let size = self.admit(&mut command)?;
        self.require_version(C::command_version(&command)).await?;
        let mut handle = self.enqueue(command, Some(write), size, EnqueueMode::Single)?;
        poll_fn(|cx| handle.poll(cx)).await
    }
}

impl<C: TypeConfig> Session<C> {
    /// Replicates a command exactly once and returns its response. Each attempt clones the command.
    ///
    /// It retries until the outcome is known, even while there is no leader, so give it a timeout. After the
    /// [stall timeout](crate::Tuning::write_stall_timeout_ms), the node logs a warning with the cause. If you
    /// drop the future, the command is applied at most once.
    ///
    /// # Errors
    ///
    /// As for [`write`](Raft::write), except `Busy`, `Transferring` and `Dropped`. [`WriteError::WrongNode`]
    /// on a witness, on a removed or diverged node, and after the stall timeout on one that has lost its
    /// data. [`WriteError::Unknown`] means that an attempt may have committed and no retry can tell: this
    /// node has stopped or is no longer a member, the session expired, or its stored response is discarded or
    /// unreadable. With [`forward_writes`](crate::Config::forward_writes) off, another node taking over also
    /// causes `Unknown` or `NotLeader`.
    pub async fn write(&self, command: &C::Command) -> Result<C::Response, WriteError<C>>
    where
        C::Command: Clone,
    {
        let began = self.raft.shared().clock.now();
        let numbers = {
            let mut current = lock(&self.current);
            current.last_write = Some(began);
            current.numbers.clone()
        };
        let mut failed = None;
        if let Some((write, name)) = numbers.try_begin() {
            match self.raft.write_in_session(name, command.clone()).await {
                Ok(response) => return Ok(response),
                Err(error) => failed = Some((write, error)),
            }
        }
        // Boxed, to keep the future of the common case small.
        Box::pin(async {
            if let Some((write, error)) = failed {
                match self.retry(&write, command, began, Some(error)).await {
                    // The session has expired and the command was not applied, so retry in a new session.
                    Err(WriteError::SessionOver) => {}
                    outcome => return outcome,
                }
            }
            self.retry(&self.renew(&numbers).begin(), command, began, None).await
        })
        .await
    }

    /// Makes attempts until the outcome is final. `failed` is the error of one that has been made.
    async fn retry(
        &self,
        write: &NumberedWrite<'_>,
        command: &C::Command,
        began: Instant,
        mut failed: Option<WriteError<C>>,
    ) -> Result<C::Response, WriteError<C>>
    where
        C::Command: Clone,
    {
        let (mut unknown, mut busy_pause) = (None, Duration::ZERO);
        let shared = self.raft.shared();
        loop {
            let error = match failed.take() {
                Some(error) => error,
                None => match self.raft.write_in_session(write.name(), command.clone()).await {
                    Ok(response) => return Ok(response),
                    Err(error) => error,
                },
            };
            let mut pause = Duration::from_millis(shared.config().heartbeat_interval_ms());
            match error {
                WriteError::Unknown { .. } => drop(unknown.get_or_insert(error)),
                WriteError::Dropped | WriteError::NotLeader { leader: None } | WriteError::Transferring => {}
                WriteError::Busy { .. } => {
                    busy_pause = (2 * busy_pause).min(BUSY_PAUSE_MAX).max(pause);
                    // Without jitter, retries wake in step with new calls, and the oldest take every free
                    // place.
                    let random = f64::from(shared.clock.random_bits() as u32) / f64::from(u32::MAX);
                    pause = busy_pause.mul_f64(1.0 - random / 2.0);
                }
                // Leadership is being transferred.
                WriteError::NotLeader { .. } if shared.config().forward_writes => {}
                // This error does not rule out that an earlier attempt was applied.
                error => return Err(unknown.unwrap_or(error)),
            }
            let now = shared.clock.now();
            shared.explain_wait("a write", began, now);
            if let Some(error) = self.wrong_node(now.saturating_duration_since(began)) {
                return Err(unknown.unwrap_or(error));
            }
            reached(&*shared.clock, shared.clock.now() + pause).await;
        }
    }

    /// Why no retry on this node can succeed.
    #[cold]
    fn wrong_node(&self, waited: Duration) -> Option<WriteError<C>> {
        let published = self.raft.shared().watch.latest();
        // A node that is being healed, or takes the id of a removed member, reports a loss until it is added.
        let may_be_added = published.health.own.fault == Some(HealthFault::DataLost)
            && waited < self.raft.shared().config().stall_timeout();
        let witness = self.raft.is_witness().then_some("this node is a witness, which has no state");
        let reason = witness.or(published.exclusion().filter(|_| !may_be_added))?.to_owned();
        let leader = published.metrics.leader_hint().filter(|leader| leader.id != self.raft.id());
        Some(WriteError::WrongNode { reason, leader })
    }

    /// Replaces the session `old` with a new one, unless a concurrent write has already done so.
    fn renew(&self, old: &Arc<SessionNumbers>) -> Arc<SessionNumbers> {
        let numbers = &mut lock(&self.current).numbers;
        if Arc::ptr_eq(numbers, old) {
            *numbers = self.raft.new_numbers();
        }
        numbers.clone()
    }
}

impl<C: TypeConfig> Drop for Session<C> {
    fn drop(&mut self) {
        let current = lock(&self.current);
        if let Some(last_write) = current.last_write {
            self.raft.shared().spare_sessions.put(current.numbers.clone(), last_write);
        }
    }
}

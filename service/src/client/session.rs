//! Exactly-once writes, retried until a response arrives.

use std::num::NonZero;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::FutureExt as _;
use openconsensus::{NumberedWrite, SessionNumbers};
use tokio::time::{Instant, timeout};
use tonic::{Request, Response, Status};

use super::call::{Safety, Target};
use super::{ClientError, Connection, Stub};
use crate::proto::failure::Kind;
use crate::proto::{self, Fallible};

/// The session that all clones of a client write in.
#[derive(Debug, Default)]
pub(super) struct CurrentSession {
    numbers: Mutex<Option<Arc<SessionNumbers>>>,
    /// Held while a caller starts a session. Under overload, thousands of callers would otherwise each start
    /// one.
    starting: tokio::sync::Mutex<()>,
}

impl CurrentSession {
    fn lock(&self) -> MutexGuard<'_, Option<Arc<SessionNumbers>>> {
        self.numbers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The session, unless there is none or it is full.
    fn get(&self) -> Option<Arc<SessionNumbers>> {
        self.lock().clone().filter(|session| session.has_room())
    }

    /// Replaces the session with `session`, if it is still `before`.
    fn replace(&self, before: Option<&Arc<SessionNumbers>>, session: Option<Arc<SessionNumbers>>) {
        let mut current = self.lock();
        if current.as_ref().map(Arc::as_ptr) == before.map(Arc::as_ptr) {
            *current = session;
        }
    }
}

impl Connection {
    /// The client's session. Starts a new one if there is none, or the current one is full.
    ///
    /// # Errors
    ///
    /// `Unavailable` if no node responds in time.
    pub async fn session(&self) -> Result<Arc<SessionNumbers>, ClientError> {
        match self.session.get() {
            Some(session) => Ok(session),
            // Boxed, so that the future of a write stays small.
            None => self.start_session().boxed().await,
        }
    }

    async fn start_session(&self) -> Result<Arc<SessionNumbers>, ClientError> {
        let deadline = Instant::now() + self.timeout();
        // The wait is bounded, because the future that holds the lock may no longer be polled.
        let wait = self.options().attempt_timeout.min(self.timeout() / 2);
        let _starting = timeout(wait, self.session.starting.lock()).await;
        let before = self.session.lock().clone();
        if let Some(session) = self.session.get() {
            return Ok(session);
        }
        let client = self.until(deadline);
        let (plan, path) = (client.plan(Target::Any, Safety::Read), super::rpc::admin_path("BeginSession"));
        let started: proto::Session =
            client.unary(plan, &path, Request::new(proto::BeginSessionRequest {})).await?;
        let session = Arc::new(SessionNumbers::new(started.into()));
        self.session.replace(before.as_ref(), Some(session.clone()));
        // If concurrent calls have each started a session, they all use the first.
        Ok(self.session.get().unwrap_or(session))
    }

    /// Writes `count` commands exactly once. `send` makes one attempt, with the session and one sequence
    /// number per command.
    ///
    /// # Errors
    ///
    /// See [`ClientError`].
    pub async fn write_once<R, F, Fut>(&self, count: NonZero<usize>, send: F) -> Result<R, ClientError>
    where
        R: Fallible,
        F: Fn(Stub, proto::Session, Vec<u64>) -> Fut,
        Fut: Future<Output = Result<Response<R>, Status>>,
    {
        let deadline = Instant::now() + self.timeout();
        // If the session has expired, nothing was applied, so the write is retried in a new one.
        for _ in 0..2 {
            let client = self.until(deadline);
            let session = client.session().await?;
            let writes: Vec<_> = (0..count.get()).map(|_| session.begin()).collect();
            let applied = self.until(deadline).write_numbered(&writes, &send).await?;
            if let Some(responses) = applied {
                return Ok(responses);
            }
            self.session.replace(Some(&session), None);
        }
        Err(ClientError::Failed(
            "two sessions in a row expired immediately: the cluster has too many clients".into(),
        ))
    }

    /// A clone whose timeout is the time from now until `deadline`.
    pub fn until(&self, deadline: Instant) -> Self {
        self.with_timeout(deadline.saturating_duration_since(Instant::now()))
    }

    /// As [`write_once`](Self::write_once), for writes that one [`session`](Self::session) has numbered.
    /// Returns `None` if the session has expired and nothing was applied.
    ///
    /// # Errors
    ///
    /// See [`ClientError`].
    ///
    /// # Panics
    ///
    /// If `writes` is empty.
    pub async fn write_numbered<R, F, Fut>(
        &self,
        writes: &[NumberedWrite<'_>],
        send: F,
    ) -> Result<Option<R>, ClientError>
    where
        R: Fallible,
        F: Fn(Stub, proto::Session, Vec<u64>) -> Fut,
        Fut: Future<Output = Result<Response<R>, Status>>,
    {
        let numbers: Vec<u64> = writes.iter().map(|write| write.name().number).collect();
        let attempt = |node| send(node, writes[0].name().into(), numbers.clone());
        let response = self.call(self.plan(Target::Leader, Safety::IdempotentWrite), attempt).await?;
        if let Some(failure) = response.failure() {
            debug_assert_eq!(failure.kind(), Kind::SessionOver, "a call returns no other failure");
            return Ok(None);
        }
        Ok(Some(response))
    }
}

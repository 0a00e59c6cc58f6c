//! Exactly-once writes, retried until a response arrives.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use openconsensus::{NumberedWrite, SessionNumbers};
use tokio::time::Instant;

use super::call::{Safety, Target};
use super::{Client, ClientError, Response};
use crate::proto::failure::Kind;
use crate::proto::{self, Answer};

/// The session that all clones of a client write in.
#[derive(Debug, Default)]
pub(super) struct CurrentSession(Mutex<Option<Arc<SessionNumbers>>>);

impl CurrentSession {
    fn lock(&self) -> MutexGuard<'_, Option<Arc<SessionNumbers>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The session, if it can have further writes.
    fn get(&self) -> Option<Arc<SessionNumbers>> {
        self.lock().clone().filter(|session| session.has_room())
    }

    /// `session` takes the place of `before`, unless another one has.
    fn replace(&self, before: Option<&Arc<SessionNumbers>>, session: Option<Arc<SessionNumbers>>) {
        let mut current = self.lock();
        if current.as_ref().map(Arc::as_ptr) == before.map(Arc::as_ptr) {
            *current = session;
        }
    }
}

impl Client {
    /// The session of this client. Begins one if there is none that can have further writes.
    pub(super) async fn session(&self) -> Result<Arc<SessionNumbers>, ClientError> {
        let before = self.session.lock().clone();
        if let Some(session) = self.session.get() {
            return Ok(session);
        }
        let begun = self
            .call(self.plan(Target::Any, Safety::Read), |mut node| async move {
                node.begin_session(proto::BeginSessionRequest {}).await
            })
            .await?;
        let session = Arc::new(SessionNumbers::new(begun.into()));
        self.session.replace(before.as_ref(), Some(session.clone()));
        // Of several that have begun at the same time the first one is used.
        Ok(self.session.get().unwrap_or(session))
    }

    /// Carries out commands that are not numbered yet.
    pub(super) async fn apply_in_session(
        &self,
        commands: Vec<proto::Command>,
        no_wait: bool,
    ) -> Result<Vec<Response>, ClientError> {
        let deadline = Instant::now() + self.timeout();
        // A session may have ended unnoticed. Then nothing was carried out, and another one begins.
        for _ in 0..2 {
            let client = self.until(deadline);
            let session = client.session().await?;
            let writes: Vec<_> = commands.iter().map(|_| session.begin()).collect();
            let applied = self.until(deadline).apply_numbered(&writes, commands.clone(), no_wait).await?;
            if let Some(responses) = applied {
                return Ok(responses);
            }
            self.session.replace(Some(&session), None);
        }
        Err(ClientError::Failed(
            "two sessions of this client were over at once: the cluster has too many".into(),
        ))
    }

    /// The same client, whose calls end at the deadline.
    pub(super) fn until(&self, deadline: Instant) -> Self {
        self.with_timeout(deadline.saturating_duration_since(Instant::now()))
    }

    /// Carries out commands that one session has numbered. `None` says that the session is over, and that nothing was carried out.
    pub(super) async fn apply_numbered(
        &self,
        writes: &[NumberedWrite<'_>],
        commands: Vec<proto::Command>,
        no_wait: bool,
    ) -> Result<Option<Vec<Response>>, ClientError> {
        let Some(first) = writes.first() else { return Ok(Some(Vec::new())) };
        let numbers = writes.iter().map(|write| write.name().number).collect();
        let request = proto::ApplyRequest { commands, no_wait, session: None, numbers };
        let mut answer = self
            .call(self.plan(Target::Leader, Safety::Once), |mut node| {
                let request = proto::ApplyRequest { session: Some(first.name().into()), ..request.clone() };
                async move { node.apply(request).await }
            })
            .await?;
        if let Some(failure) = answer.take_failure() {
            debug_assert_eq!(failure.kind(), Kind::SessionOver, "a call hands on no other failure");
            return Ok(None);
        }
        if answer.responses.len() != writes.len() {
            let text = format!("{} responses to {} commands", answer.responses.len(), writes.len());
            return Err(ClientError::Unknown { reason: text });
        }
        let responses = answer.responses.into_iter().map(Response::try_from);
        let responses = responses.collect::<Result<_, _>>();
        responses.map(Some).map_err(|error| ClientError::Unknown { reason: error.to_string() })
    }
}

//! Writes in a session: each is carried out once, however often it is asked for.

use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::driver::{lock, reached};
use crate::error::WriteError;
use crate::session::{NumberedWrite, SessionId, SessionNumbers, SessionWrite};
use crate::type_config::TypeConfig;

use super::Raft;

/// Writes of one client, each of which is carried out once.
///
/// If this node cannot tell what has become of a write, the session writes again under the same number, until there is an answer. See
/// [`Sessions`](crate::Sessions) for how long a session lasts. If it is over, another one begins by itself.
#[derive(Debug)]
pub struct Session<C: TypeConfig> {
    raft: Raft<C>,
    numbers: Mutex<Arc<SessionNumbers>>,
}

impl<C: TypeConfig> Raft<C> {
    /// Begins a session for a client of this node. It costs nothing before its first write.
    ///
    /// Keep one for each client, and use it for all its writes, also for several at the same time. A server may keep one for all who
    /// ask it. Clients that follow the leader from node to node number their writes themselves: see
    /// [`write_in_session`](Self::write_in_session).
    ///
    /// ```no_run
    /// # async fn example(raft: openconsensus::Raft<impl openconsensus::TypeConfig<Command = String>>) {
    /// use openconsensus::WriteError;
    ///
    /// let session = raft.session();
    /// match session.write(&"add 1".to_owned()).await {
    ///     Ok(response) => println!("carried out once: {response:?}"),
    ///     Err(error @ WriteError::Unknown { .. }) => println!("carried out once or not at all: {error}"),
    ///     Err(error) => println!("certainly not carried out: {error}"),
    /// }
    /// # }
    /// ```
    pub fn session(&self) -> Session<C> {
        Session { raft: self.clone(), numbers: Mutex::new(self.new_numbers()) }
    }

    fn new_numbers(&self) -> Arc<SessionNumbers> {
        Arc::new(SessionNumbers::new(self.new_session()))
    }

    /// The name for a session of a client that is on another machine. The client numbers its writes with [`SessionNumbers`]. Ask a node
    /// that is up to date: a session of one that lags behind may be over at once.
    pub fn new_session(&self) -> SessionId {
        let after = self.shared().watch.latest().applied.index;
        SessionId { after, random: self.shared().clock.random_bits() as u64 }
    }

    /// As [`write`](Self::write), for a write that a session has numbered. If the outcome is unknown, or no answer has reached the client,
    /// send the same command under the same number again, here or to another node. Wait for each answer longer than for the one before:
    /// a client that always gives up after 20 ms never gets one where a write takes 50. For many commands see
    /// [`write_many`](Self::write_many).
    ///
    /// # Errors
    ///
    /// As for [`write`](Self::write), and [`WriteError::SessionOver`] or [`WriteError::NoSessions`].
    pub async fn write_in_session(
        &self,
        write: SessionWrite,
        mut command: C::Command,
    ) -> Result<C::Response, WriteError<C>> {
        self.check_sessions(true)?;
        let bytes = self.admit(&mut command)?;
        self.require_version(C::command_version(&command)).await?;
        let queued = self.shared().writes.push(command, Some(write), bytes);
        let mut answer = queued.map_err(|why| self.refusal(&why))?;
        poll_fn(|cx| answer.poll(cx)).await
    }
}

impl<C: TypeConfig> Session<C> {
    /// Replicates a command and returns what applying it has returned. The command is cloned for each attempt.
    ///
    /// It goes on until the outcome is known, also while there is no leader. If you drop the future, the command may be carried out once,
    /// or not at all.
    ///
    /// # Errors
    ///
    /// As for [`write`](Raft::write), without `Busy`, `Transferring` and `Dropped`. [`WriteError::Unknown`] comes only when this node has
    /// stopped. Without [`forward_writes`](crate::Config::forward_writes) it also comes when another node leads and this one has not
    /// learned the outcome, and `NotLeader` when another one leads.
    pub async fn write(&self, command: &C::Command) -> Result<C::Response, WriteError<C>>
    where
        C::Command: Clone,
    {
        let numbers = self.current();
        match self.write_as(&numbers.begin(), command).await {
            // It was not used for long. Nothing was carried out.
            Err(WriteError::SessionOver) => self.write_as(&self.renew(&numbers).begin(), command).await,
            outcome => outcome,
        }
    }

    async fn write_as(
        &self,
        write: &NumberedWrite<'_>,
        command: &C::Command,
    ) -> Result<C::Response, WriteError<C>>
    where
        C::Command: Clone,
    {
        let mut unknown = None;
        loop {
            let forwards = self.raft.shared().config().forward_writes;
            match self.raft.write_in_session(write.name(), command.clone()).await {
                Ok(response) => return Ok(response),
                Err(error @ WriteError::Unknown { .. }) => drop(unknown.get_or_insert(error)),
                Err(
                    WriteError::Dropped
                    | WriteError::NotLeader { leader: None }
                    | WriteError::Busy { .. }
                    | WriteError::Transferring,
                ) => {}
                // The leader is handing over.
                Err(WriteError::NotLeader { .. }) if forwards => {}
                // It says nothing of an attempt before it.
                Err(error) => return Err(unknown.unwrap_or(error)),
            }
            let shared = self.raft.shared();
            let pause = Duration::from_millis(shared.config().heartbeat_interval_ms());
            reached(&*shared.clock, shared.clock.now() + pause).await;
        }
    }

    /// The numbers to go on with.
    fn current(&self) -> Arc<SessionNumbers> {
        let numbers = lock(&self.numbers).clone();
        if numbers.has_room() { numbers } else { self.renew(&numbers) }
    }

    /// Begins another session in the place of `old`, unless somebody else has.
    fn renew(&self, old: &Arc<SessionNumbers>) -> Arc<SessionNumbers> {
        let mut numbers = lock(&self.numbers);
        if Arc::ptr_eq(&numbers, old) {
            *numbers = self.raft.new_numbers();
        }
        numbers.clone()
    }
}

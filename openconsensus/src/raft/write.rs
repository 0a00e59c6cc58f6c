//! Writes: one command or many, by callers who wait for their turn or want to be told at once.

use std::future::poll_fn;
use std::iter::Peekable;

use crate::driver::{Asked, ManyResponses, Refused, write_bytes};
use crate::error::WriteError;
use crate::message::Condition;
use crate::session::{Commands, IntoIter};
use crate::type_config::TypeConfig;

use super::Raft;

impl<C: TypeConfig> Raft<C> {
    /// Replicates a command and returns what applying it on this node has returned. Works on any node: one that does not lead passes
    /// the command on to its leader, unless [`forward_writes`](crate::Config::forward_writes) is off. It answers with what it has
    /// applied itself. If that takes it longer than [`read_timeout_ms`](crate::Tuning::read_timeout_ms), the outcome is
    /// [`Unknown`](WriteError::Unknown).
    ///
    /// All writes of a node stand in one queue. A command waits there while
    /// [`uncommitted_bytes_max`](crate::Config::uncommitted_bytes_max) bytes of earlier commands have no answer, and
    /// while leadership is being transferred. If you drop the future while its command is still in the queue, the command
    /// will never be carried out.
    ///
    /// # Errors
    ///
    /// Every variant says what became of the command and what to do. Only [`WriteError::Unknown`] leaves open whether
    /// it was carried out.
    pub async fn write(&self, mut command: C::Command) -> Result<C::Response, WriteError<C>> {
        let bytes = self.admit(&mut command)?;
        self.require_version(C::command_version(&command)).await?;
        let mut answer = self.shared().writes.push(command, None, bytes).map_err(|why| self.refusal(&why))?;
        poll_fn(|cx| answer.poll(cx)).await
    }

    /// As [`write`](Self::write), but never waits in the queue. Where `write` would have to, this returns
    /// [`WriteError::Busy`] or [`WriteError::Transferring`] at once, and the command will never be carried out. Otherwise
    /// it waits for the outcome as `write` does.
    ///
    /// # Errors
    ///
    /// As for [`write`](Self::write), and the two named above.
    pub async fn try_write(&self, mut command: C::Command) -> Result<C::Response, WriteError<C>> {
        let bytes = self.admit(&mut command)?;
        self.require_version(C::command_version(&command)).await?;
        let queued = self.shared().writes.push_many(vec![command].into(), bytes, Asked::AtOnce);
        let mut answer = queued.map_err(|why| self.refusal(&why))?;
        poll_fn(|cx| answer.poll(cx)).await
    }

    /// Replicates a command if the condition holds when the leader appends it, and returns what applying it has returned.
    ///
    /// With [`Condition::Term`] a node does what only the leader may do: if it leads no more, even without knowing it, nothing happens.
    /// With [`Condition::NothingAfter`] a client changes what it has read, if nobody has written anything since:
    ///
    /// ```no_run
    /// # async fn example(raft: openconsensus::Raft<impl openconsensus::TypeConfig<Command = String>>) -> Result<(), Box<dyn std::error::Error>> {
    /// use openconsensus::{Condition, WriteError};
    ///
    /// loop {
    ///     let index = raft.read().await?;
    ///     let command = "what follows from the state".to_owned();
    ///     match raft.write_if(Condition::NothingAfter(index), command).await {
    ///         Err(WriteError::Outdated { .. }) => continue,
    ///         outcome => break drop(outcome?),
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// As for [`write`](Self::write), and [`WriteError::Outdated`]. The condition looks at the whole log: for a condition on a part of
    /// the state, let the state machine decide by what the command says.
    pub async fn write_if(
        &self,
        condition: Condition,
        command: C::Command,
    ) -> Result<C::Response, WriteError<C>> {
        let commands = Commands::from(vec![command]).only_if(condition);
        let mut responses = self.write_many(commands).await?;
        Ok(responses.pop().expect("one command has one response"))
    }

    /// Replicates commands in their order and returns their responses.
    ///
    /// They are not a transaction: other writes may come between them, and after a failure some may have been carried
    /// out. If that is possible, the error is [`WriteError::Unknown`] with the first entry whose outcome is open, also
    /// where a later command was certainly dropped. Any other error means that none was carried out.
    ///
    /// Commands of more than [`append_bytes_max`](crate::Tuning::append_bytes_max) bytes are written in parts, each when
    /// the one before it is answered. So a small write of somebody else does not wait for the whole of a large import.
    /// Example: with the default of 1 MiB, 100 MiB are written in about 100 parts.
    ///
    /// Those with a condition are written all at once.
    ///
    /// Give a `Vec` of commands, or [`Commands`] that sessions have numbered. After an error the latter may be written again, all of
    /// them. One session may have [`OPEN_WRITES_MAX`](crate::Sessions::OPEN_WRITES_MAX) writes open at a time.
    ///
    /// # Errors
    ///
    /// As for [`write`](Self::write). A command that is too large refuses all of them before any is written.
    pub async fn write_many(
        &self,
        commands: impl Into<Commands<C>>,
    ) -> Result<Vec<C::Response>, WriteError<C>> {
        let mut commands = commands.into();
        let bytes = self.admit_all(&mut commands).await?;
        if commands.is_empty() {
            return Ok(Vec::new());
        }
        if bytes <= self.part_bytes_max() || commands.condition().is_some() {
            return Ok(self.write_part(commands, bytes, Asked::Together).await?.responses);
        }
        let mut responses = Vec::with_capacity(commands.len());
        let mut first = None;
        let mut commands = commands.into_iter().peekable();
        while commands.peek().is_some() {
            let (part, bytes) = self.next_part(&mut commands);
            match self.write_part(part, bytes, Asked::Together).await {
                Ok(answered) => {
                    first.get_or_insert(answered.first);
                    responses.extend(answered.responses);
                }
                Err(unknown @ WriteError::Unknown { .. }) => return Err(unknown),
                // The parts before this one were carried out: a retry of the whole would carry them out twice.
                Err(error) => return Err(first.map_or(error, |log_id| WriteError::Unknown { log_id })),
            }
        }
        Ok(responses)
    }

    /// As [`write_many`](Self::write_many), but never waits in the queue. Either all commands are on their way at once,
    /// or [`WriteError::Busy`] or [`WriteError::Transferring`] says at once that none of them will ever be carried out.
    /// Several commands of more than [`uncommitted_bytes_max`](crate::Config::uncommitted_bytes_max) bytes together are
    /// always refused: send fewer.
    ///
    /// # Errors
    ///
    /// As for [`write_many`](Self::write_many), and the two named above.
    pub async fn try_write_many(
        &self,
        commands: impl Into<Commands<C>>,
    ) -> Result<Vec<C::Response>, WriteError<C>> {
        let mut commands = commands.into();
        let bytes = self.admit_all(&mut commands).await?;
        if commands.is_empty() {
            return Ok(Vec::new());
        }
        let limit = self.shared().config().uncommitted_bytes_max;
        // One command is let through alone, however large; many can be sent in parts.
        if limit < bytes && 1 < commands.len() {
            return Err(WriteError::Busy { bytes, limit });
        }
        Ok(self.write_part(commands, bytes, Asked::AtOnce).await?.responses)
    }

    async fn write_part(
        &self,
        commands: Commands<C>,
        bytes: u64,
        asked: Asked,
    ) -> Result<ManyResponses<C>, WriteError<C>> {
        self.check_sessions(commands.has_sessions())?;
        let queued = self.shared().writes.push_many(commands, bytes, asked);
        let mut answer = queued.map_err(|why| self.refusal(&why))?;
        poll_fn(|cx| answer.poll_all(cx)).await
    }

    /// As many commands as one part may have, at least one, and what they count with.
    fn next_part(&self, commands: &mut Peekable<IntoIter<C>>) -> (Commands<C>, u64) {
        let bytes_max = self.part_bytes_max();
        let mut part = Commands::default();
        let mut bytes = 0;
        while let Some((command, write)) = commands.next_if(|(command, _)| {
            part.is_empty() || write_bytes::<C>(command).saturating_add(bytes) <= bytes_max
        }) {
            bytes += write_bytes::<C>(&command);
            part.push(command, write);
        }
        (part, bytes)
    }

    /// A caller with many commands has at most so many bytes of them in the queue and under way at a time. So others wait
    /// behind no more than that.
    pub(super) fn part_bytes_max(&self) -> u64 {
        let config = self.shared().config();
        config.tuning.append_bytes_max.min(config.uncommitted_bytes_max)
    }

    /// Checks the size and encoding of a command, and returns the bytes that it counts for in the queue.
    pub(super) fn admit(&self, command: &mut C::Command) -> Result<u64, WriteError<C>> {
        self.shared().admission.admit(command, self.shared().command_bytes_max())?;
        Ok(write_bytes::<C>(command))
    }

    /// Refuses a write in a session where none are kept.
    pub(super) fn check_sessions(&self, in_session: bool) -> Result<(), WriteError<C>> {
        if in_session && !self.shared().keeps_sessions { Err(WriteError::NoSessions) } else { Ok(()) }
    }

    async fn admit_all(&self, commands: &mut Commands<C>) -> Result<u64, WriteError<C>> {
        let (mut bytes, mut version) = (0_u64, 1);
        for command in commands.iter_mut() {
            bytes = bytes.saturating_add(self.admit(command)?);
            version = C::command_version(command).max(version);
        }
        self.require_version(version).await?;
        Ok(bytes)
    }

    pub(super) fn refusal(&self, why: &Refused) -> WriteError<C> {
        match why {
            Refused::Busy { bytes } => {
                WriteError::Busy { bytes: *bytes, limit: self.shared().config().uncommitted_bytes_max }
            }
            Refused::Closed => self.shared().reason().into(),
        }
    }
}

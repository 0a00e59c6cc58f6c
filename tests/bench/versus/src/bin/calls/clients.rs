//! Closed-loop clients, which make one kind of call a given number of times.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures::TryStreamExt;
use openconsensus::{Condition, Freshness, Raft, Session, TypeConfig};
use openconsensus_bench::Failure;
use serde::{Deserialize, Serialize};

/// The commands in a call that takes several. Each is one operation.
const COMMANDS_PER_CALL: u64 = 100;
/// Virtual time advances in steps of about this length.
const STEP: Duration = Duration::from_micros(250);

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Call {
    Write,
    WriteMany,
    WriteStream,
    WriteIfTerm,
    WriteUntilCommitted,
    SharedSession,
    OwnSession,
    NewSession,
    Read,
    LeaseRead,
    LocalRead,
}

/// What the clients call.
pub(crate) struct Target<C: TypeConfig> {
    /// One node of each group. Calls go to each in turn, except those in a lasting session, which go to the
    /// first.
    pub(crate) nodes: Vec<Raft<C>>,
    /// Creates the command of an operation from its number.
    pub(crate) command: Box<dyn Fn(u64) -> C::Command + Send + Sync>,
    pub(crate) time: Time,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Time {
    /// The clients time each call.
    Real,
    /// The clients advance the paused clock by this much per operation, so that timers have their share of
    /// the work.
    Virtual(Duration),
}

pub(crate) struct Clients<C: TypeConfig> {
    shared: Arc<Shared<C>>,
    sessions: Vec<Session<C>>,
    done: u64,
}

struct Shared<C: TypeConfig> {
    target: Target<C>,
    call: Call,
    /// The term of each node at the start.
    terms: Vec<u64>,
    session: Session<C>,
    next: AtomicU64,
}

impl<C: TypeConfig<Command: Clone>> Clients<C> {
    pub(crate) fn new(target: Target<C>, call: Call, count: usize) -> Self {
        let sessions = (0..count).map(|_| target.nodes[0].session()).collect();
        let (terms, session) = (terms(&target.nodes), target.nodes[0].session());
        let shared = Arc::new(Shared { target, call, terms, session, next: AtomicU64::new(0) });
        Self { shared, sessions, done: 0 }
    }

    /// Completes that many operations. Returns the duration of the slowest call, or zero in virtual time.
    pub(crate) async fn run(&mut self, operations: u64) -> Result<Duration, Failure> {
        self.shared.next.store(self.done, Ordering::Relaxed);
        self.done += operations;
        let spawn = |session| tokio::spawn(self.shared.clone().call_until(self.done, session));
        let tasks: Vec<_> = self.sessions.drain(..).map(spawn).collect();
        let mut slowest = Duration::ZERO;
        for task in tasks {
            let (session, own) = task.await??;
            self.sessions.push(session);
            slowest = slowest.max(own);
        }
        Ok(slowest)
    }

    /// Fails after an election, which may have turned the calls into forwarded ones.
    pub(crate) fn check_terms(&self) -> Result<(), Failure> {
        if terms(&self.shared.target.nodes) == self.shared.terms {
            Ok(())
        } else {
            Err("an election disturbed the measurement".into())
        }
    }
}

impl<C: TypeConfig<Command: Clone>> Shared<C> {
    async fn call_until(
        self: Arc<Self>,
        end: u64,
        own: Session<C>,
    ) -> Result<(Session<C>, Duration), Failure> {
        let per_call =
            if matches!(self.call, Call::WriteMany | Call::WriteStream) { COMMANDS_PER_CALL } else { 1 };
        let step = match self.target.time {
            Time::Real => None,
            Time::Virtual(each) => {
                let operations = (STEP.div_duration_f64(each) as u64).max(per_call);
                Some((operations, each * operations as u32))
            }
        };
        let mut slowest = Duration::ZERO;
        loop {
            let first = self.next.fetch_add(per_call, Ordering::Relaxed);
            if end <= first {
                return Ok((own, slowest));
            }
            let begun = step.is_none().then(Instant::now);
            self.call(first, end.min(first + per_call), &own).await?;
            if let Some(begun) = begun {
                slowest = slowest.max(begun.elapsed());
            }
            if let Some((operations, duration)) = step
                && first % operations < per_call
            {
                tokio::time::advance(duration).await;
            }
        }
    }

    /// Makes the call for the operations `first..end`.
    async fn call(&self, first: u64, end: u64, own: &Session<C>) -> Result<(), Failure> {
        let at = first as usize % self.terms.len();
        let (raft, command) = (&self.target.nodes[at], &self.target.command);
        let commands = || (first..end).map(command).collect::<Vec<_>>();
        match self.call {
            Call::Write => drop(raft.write(command(first)).await?),
            Call::WriteMany => drop(raft.write_many(commands()).await?),
            Call::WriteStream => {
                raft.write_stream(commands()).try_for_each(|_| std::future::ready(Ok(()))).await?;
            }
            Call::WriteIfTerm => drop(raft.write_if(Condition::Term(self.terms[at]), command(first)).await?),
            Call::WriteUntilCommitted => _ = raft.write_until_committed(command(first)).await?,
            Call::SharedSession => drop(self.session.write(&command(first)).await?),
            Call::OwnSession => drop(own.write(&command(first)).await?),
            Call::NewSession => drop(raft.session().write(&command(first)).await?),
            Call::Read => _ = raft.read().await?,
            Call::LeaseRead => _ = raft.read_with(Freshness::LatestByLease).await?,
            Call::LocalRead => _ = raft.read_with(Freshness::Local).await?,
        }
        Ok(())
    }
}

fn terms<C: TypeConfig>(nodes: &[Raft<C>]) -> Vec<u64> {
    nodes.iter().map(|raft| raft.metrics().latest().term).collect()
}

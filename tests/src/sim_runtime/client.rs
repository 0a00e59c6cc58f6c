//! Simulated clients of a `SimGroup`: writes that find the leader and retry, and linearizable reads.

use std::future::Future;
use std::mem::DropGuard;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt;
use futures::channel::oneshot;
use futures::future::{Either, select};
use openconsensus::{
    AsyncRuntime, Freshness, LogId, MaybeSend, MaybeSync, Payload, Raft, SessionNumbers, TypeConfig,
    WriteError,
};

use super::group::SimGroup;
use super::oracle::session_key;
use crate::client::Outcome;

/// How long a client keeps retrying a write.
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);

/// The delay between attempts.
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// How long a client waits for one response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

impl<C: TypeConfig<NodeId = u64>, S: Clone + MaybeSend + MaybeSync + 'static> SimGroup<C, S> {
    /// Writes through the leader. Retries for up to 20 seconds of virtual time, but only after errors which
    /// guarantee that the command was not applied. The outcome is unknown if a node does not respond within 5
    /// seconds, for example because it was killed or paused.
    pub async fn write(&self, command: C::Command) -> Outcome<C::Response>
    where
        C::Command: Clone,
    {
        self.write_within(command, RESPONSE_TIMEOUT).await
    }

    /// Like [`write`](Self::write), with `timeout` for each response.
    pub async fn write_within(&self, command: C::Command, timeout: Duration) -> Outcome<C::Response>
    where
        C::Command: Clone,
    {
        let world = self.world();
        let deadline = world.elapsed() + RETRY_TIMEOUT;
        let mut leader = None;
        while world.elapsed() < deadline {
            let Some(id) = leader.take().or_else(|| self.some_node()) else {
                world.let_pass(RETRY_DELAY).await;
                continue;
            };
            match self.write_at(id, command.clone(), timeout).await {
                Ok(response) => return Outcome::Applied(response),
                Err(WriteError::NotLeader { leader: hint } | WriteError::WrongNode { leader: hint, .. }) => {
                    leader = hint.map(|hint| hint.id).filter(|hint| *hint != id);
                    world.let_pass(RETRY_DELAY).await;
                }
                // The command was not applied, so a retry is safe.
                Err(
                    WriteError::Dropped
                    | WriteError::Busy { .. }
                    | WriteError::Transferring
                    | WriteError::ZonesUnavailable { .. }
                    | WriteError::Fatal(_),
                ) => world.let_pass(RETRY_DELAY).await,
                Err(WriteError::TooLarge { .. }) => return Outcome::Absent,
                Err(WriteError::Unknown { .. }) => return Outcome::Unknown,
                Err(error) => panic!("unexpected write error: {error}"),
            }
        }
        Outcome::Absent
    }

    /// Opens a session on a random running node. Returns `None` if no node is running.
    pub fn session(&self) -> Option<SessionNumbers> {
        let node = self.running_node(self.some_node()?)?;
        Some(SessionNumbers::new(node.raft.new_session()))
    }

    /// Writes exactly once, by retrying in a session. Waits `timeout` for the first response, and doubles
    /// that for each retry, up to 5 seconds. Reports a violation if the outcome is still unknown after 60
    /// seconds.
    ///
    /// The timeout must grow: a client that always waits 20 ms for a write that takes 50 ms would never get a
    /// response.
    pub async fn write_once(
        &self,
        session: &SessionNumbers,
        command: C::Command,
        timeout: Duration,
    ) -> Outcome<C::Response>
    where
        C::Command: Clone,
    {
        let (world, oracle) = (self.world(), &self.observed.oracle);
        let write = session.begin();
        let shown = session_key(&write.name(), &command);
        oracle.record_attempt(&shown);
        let deadline = world.elapsed() + 3 * RETRY_TIMEOUT;
        let (mut is_unresolved, mut timeout) = (false, timeout);
        while world.elapsed() < deadline {
            if let Some(node) = self.some_node().and_then(|id| self.running_node(id)) {
                let (raft, name, command) = (node.raft, write.name(), command.clone());
                let request = async move { raft.write_in_session(name, command).await };
                match self.request_within(timeout, request).await {
                    Some(Ok(response)) => {
                        // A node may crash after storing the effects but before the oracle sees them, and a
                        // retry then gets the stored response. So after an unresolved attempt, the oracle
                        // must not require that it saw the command applied.
                        let unknown = WriteError::Unknown { log_id: LogId::ZERO };
                        let outcome = if is_unresolved { Err(unknown) } else { Ok(response.clone()) };
                        oracle.record_outcome::<C>(&shown, &outcome);
                        return Outcome::Applied(response);
                    }
                    Some(Err(WriteError::Unknown { .. } | WriteError::Fatal(_))) | None => {
                        oracle.count(|coverage| coverage.writes_repeated += 1);
                        is_unresolved = true;
                        timeout = (2 * timeout).min(RESPONSE_TIMEOUT);
                    }
                    Some(Err(_)) => {}
                }
            }
            world.let_pass(RETRY_DELAY).await;
        }
        if is_unresolved {
            oracle.report(format!("the outcome of {shown} was never resolved"));
        }
        oracle.record_outcome::<C>(&shown, &Err(WriteError::Dropped));
        Outcome::Absent
    }

    /// Makes one write attempt on node `id`. Returns [`WriteError::Unknown`] if the node is killed meanwhile
    /// or does not respond.
    ///
    /// # Errors
    ///
    /// Those of [`Raft::write`](openconsensus::Raft::write), and [`WriteError::NotLeader`] if the node is not
    /// running.
    pub async fn write_at(
        &self,
        id: u64,
        command: C::Command,
        timeout: Duration,
    ) -> Result<C::Response, WriteError<C>> {
        let Some(node) = self.running_node(id) else { return Err(WriteError::NotLeader { leader: None }) };
        let raft = node.raft;
        let payload = Payload::<C>::Command(command);
        let shown = format!("{payload:?}");
        let Payload::Command(command) = payload else { unreachable!("it is a command") };
        let (oracle, api) = (self.observed.oracle.clone(), self.world().random() % 5);
        let key = shown.clone();
        oracle.record_attempt(&shown);
        let runtime = node.runtime.clone();
        let attempt = async move {
            let outcome = write_through(&raft, command, api).await;
            let unknown = Err(WriteError::Unknown { log_id: LogId::ZERO });
            // A killed process may have done anything before it died, whatever error the call returns.
            let outcome = if outcome.is_err() && runtime.is_killed() { unknown } else { outcome };
            oracle.record_outcome(&key, &outcome);
            outcome
        };
        self.request_within(timeout, attempt)
            .await
            .unwrap_or(Err(WriteError::Unknown { log_id: LogId::ZERO }))
    }

    /// Makes one attempt that returns at the commit, and checks that a read on any node then covers it.
    pub(super) async fn write_until_committed(self, id: u64, command: C::Command)
    where
        C::Command: Clone,
    {
        let Some(node) = self.running_node(id) else { return };
        let oracle = &self.observed.oracle;
        let shown = format!("{:?}", Payload::<C>::Command(command.clone()));
        oracle.record_attempt(&shown);
        let log_id = match node.raft.write_until_committed(command).await {
            Ok(log_id) => log_id,
            Err(_) if node.runtime.is_killed() => return,
            Err(error) => return oracle.record_outcome(&shown, &Err(error)),
        };
        drop(node);
        oracle.record_commit(log_id, shown);
        let Some(raft) = self.some_node().map(|id| self.raft(id)) else { return };
        if let Some(index) = raft.read().await.ok().filter(|index| *index < log_id.index) {
            oracle.report(format!("a read at index {index} misses the earlier write {log_id}"));
        }
    }

    /// Confirms a linearizable read on node `id`, and returns the reader of its state, which then has every
    /// write that was acknowledged before this call. Returns `None` if the node is not running or the read
    /// fails.
    pub async fn read(&self, id: u64) -> Option<S> {
        let node = self.running_node(id)?;
        let raft = node.raft;
        self.request_within(RESPONSE_TIMEOUT, async move { raft.read().await }).await?.ok()?;
        Some(node.stores)
    }

    /// Like [`read`](Self::read), but accepts a lease as confirmation.
    pub async fn read_by_lease(&self, id: u64) -> Option<S> {
        let node = self.running_node(id)?;
        let raft = node.raft;
        self.request_within(RESPONSE_TIMEOUT, async move { raft.read_with(Freshness::LatestByLease).await })
            .await?
            .ok()?;
        Some(node.stores)
    }

    /// A random running node that considers itself the leader. It may have been deposed.
    pub fn some_leader(&self) -> Option<u64> {
        let leaders: Vec<u64> =
            self.running().into_iter().filter(|id| self.metrics(*id).leader == Some(*id)).collect();
        let index = self.world().random() as usize;
        (!leaders.is_empty()).then(|| leaders[index % leaders.len()])
    }

    /// A random running node.
    pub fn some_node(&self) -> Option<u64> {
        let running = self.running();
        let index = self.world().random() as usize;
        (!running.is_empty()).then(|| running[index % running.len()])
    }

    /// Returns the result of `request`, or `None` after `timeout`. The request keeps running either way, so
    /// that [`converge`](Self::converge) can check that every request eventually completes.
    pub(super) async fn request_within<T: MaybeSend + 'static>(
        &self,
        timeout: Duration,
        request: impl Future<Output = T> + MaybeSend + 'static,
    ) -> Option<T> {
        let (reply, response) = oneshot::channel();
        self.spawn_request(async move {
            // The caller may have timed out.
            let _ = reply.send(request.await);
        });
        let timer = std::pin::pin!(self.world().let_pass(timeout));
        match select(response, timer).await {
            Either::Left((response, _)) => response.ok(),
            Either::Right(((), _)) => None,
        }
    }

    /// Runs `request` as a task, which counts as an open request until it ends.
    pub(super) fn spawn_request(&self, request: impl Future<Output = ()> + MaybeSend + 'static) {
        self.shared.open_requests.fetch_add(1, Ordering::SeqCst);
        let open = DropGuard::new(self.shared.open_requests.clone(), |count| {
            count.fetch_sub(1, Ordering::SeqCst);
        });
        self.world().spawn(async move {
            request.await;
            drop(open);
        });
    }

    /// The number of requests that have not completed.
    pub fn open_requests(&self) -> u64 {
        self.shared.open_requests.load(Ordering::SeqCst)
    }
}

/// Writes one command through the write method that `api` selects, so that all of them get tested.
async fn write_through<C: TypeConfig>(
    raft: &Raft<C>,
    command: C::Command,
    api: u64,
) -> Result<C::Response, WriteError<C>> {
    let only = |mut responses: Vec<C::Response>| responses.pop().expect("one response for one command");
    match api {
        0 => raft.try_write(command).await,
        1 => raft.write_many(vec![command]).await.map(only),
        2 => raft.try_write_many(vec![command]).await.map(only),
        3 => {
            let mut outcomes = std::pin::pin!(raft.write_stream([command]));
            outcomes.next().await.expect("one outcome for one command")
        }
        _ => raft.write(command).await,
    }
}

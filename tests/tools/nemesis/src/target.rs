//! The interface between the nemesis and a program under test.

use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use openconsensus_harness::{Cluster, poll};

use crate::Error;
use crate::load::{Client, Reads, Workload};
use crate::processes::{Processes, message};

pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A replicated store whose nodes are processes.
pub(crate) trait Target: Sized {
    /// The operations of the clients, and their specification.
    type Workload: Workload;

    /// The client that executes them.
    type Client: Client<Self::Workload>;

    /// The duration of a fault: from less than one election timeout to many.
    const FAULT_MS: Range<u64>;

    /// Whether every write must have a known outcome.
    const WRITE_OUTCOMES_ARE_KNOWN: bool;

    /// Starts all nodes for the first time.
    async fn bootstrap(processes: Processes) -> Result<Self, Error>;

    /// The processes, and the links between them.
    fn processes(&mut self) -> &mut Processes;

    /// Restarts a node on its data directory.
    fn restart(&mut self, id: u64) -> Result<(), Error>;

    /// Checks that the store is fully healthy now.
    async fn check_health(&self) -> Result<(), Error>;

    /// Returns `count` read-write clients, and any read-only ones. Also starts the target's own workloads.
    async fn clients(
        &mut self,
        count: u64,
        reads: Reads,
        seed: u64,
    ) -> Result<(Vec<Self::Client>, Vec<Self::Client>), Error>;

    /// The leader, or the node whose loss hurts most.
    async fn leader(&self) -> Option<u64>;

    /// Requests a leadership transfer, which may fail under faults.
    async fn transfer(&self);

    /// Demotes nodes until [`restore`](Self::restore). The request may fail under faults.
    async fn demote(&mut self, ids: &[u64]);

    /// After healing, waits until the store is ready for the next fault.
    async fn restore(&mut self, timeout: Duration) -> Result<(), Error>;

    /// Collects the counters of the nodes that respond.
    async fn sample(&mut self);

    /// Verifies the final state after all clients have stopped. Returns the number of keys, if the store
    /// reports it.
    async fn check(&mut self, timeout: Duration) -> Result<Option<u64>, Error>;

    /// The clients for the final reads.
    fn final_readers(&self, timeout: Duration) -> Vec<Self::Client>;

    /// The collected statistics, as text.
    fn statistics(&self) -> String;

    /// The kinds of event that a long run must have, and this one lacks.
    fn missing(&self) -> Vec<&'static str>;

    /// Starts `count` nodes with data and logs in `dir`, and waits until they serve. `program` runs a node.
    async fn start(
        program: &Path,
        dir: &Path,
        count: u64,
        witness: Option<u64>,
        timeout: Duration,
    ) -> Result<Self, Error> {
        let mut nodes = Cluster::new(program, dir, "node-", count).map_err(message)?;
        loop {
            let mut target = Self::bootstrap(Processes::new(nodes, witness).await?).await?;
            let Err(error) = target.wait_healthy("the new nodes to serve", timeout).await else {
                return Ok(target);
            };
            let retry = target.processes().nodes.retry_on_port_conflict().map_err(message)?;
            nodes = retry.ok_or_else(|| target.processes().with_logs(error))?;
        }
    }

    /// Polls `check` until it succeeds. Fails at once if a node exits, and on timeout with the last error of
    /// `check`.
    async fn wait_until<T>(
        &mut self,
        what: &str,
        timeout: Duration,
        mut check: impl AsyncFnMut(&mut Self) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let check = async || match self.processes().check_running() {
            Ok(()) => check(self).await.map(Ok),
            Err(exited) => Ok(Err(exited)),
        };
        let result = poll(timeout, POLL_INTERVAL, check).await;
        result.unwrap_or_else(|last| Err(format!("still waiting for {what} after {timeout:?}: {last}")))
    }

    async fn wait_healthy(&mut self, what: &str, timeout: Duration) -> Result<(), Error> {
        self.wait_until(what, timeout, async |target| target.check_health().await).await
    }

    /// Injects a fault that is specific to this store, if it has one for this round, and returns its name. No
    /// other fault joins it.
    async fn inject_specific(
        &mut self,
        _round: usize,
        _rng: &mut fastrand::Rng,
        _timeout: Duration,
    ) -> Result<Option<&'static str>, Error> {
        Ok(None)
    }

    /// Undoes the effects of such a fault that [`Processes::heal`] does not.
    async fn heal_specific(&mut self) -> Result<(), Error> {
        Ok(())
    }

    /// Heals all faults, and restarts the nodes that are down.
    async fn heal(&mut self) -> Result<(), Error> {
        self.heal_specific().await?;
        for id in self.processes().heal().await? {
            self.restart(id)?;
        }
        Ok(())
    }
}

//! `Target`: what a store must be able to do for a campaign against it.

use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use openconsensus_harness::{Cluster, poll};

use crate::Error;
use crate::load::{Client, Reads};
use crate::processes::{Processes, message};

/// How often a condition is looked at again.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A store whose nodes are processes.
pub(crate) trait Target: Sized {
    /// What reads and writes single keys of it.
    type Client: Client;

    /// A fault lasts so long, in milliseconds: from less than an election timeout to many of them.
    const FAULT_MS: Range<u64>;

    /// Whether clients always learn in the end what has become of a write.
    const ARE_WRITES_CERTAIN: bool;

    /// Starts all nodes for the first time.
    fn begin(processes: Processes) -> Result<Self, Error>;

    /// Its processes, and the links between them.
    fn processes(&mut self) -> &mut Processes;

    /// Starts a node that has run before.
    fn restart(&mut self, id: u64) -> Result<(), Error>;

    /// Whether all is well at this moment. The error says what is not.
    async fn is_well(&self) -> Result<(), Error>;

    /// So many clients that write and read, and some that only read. What the store does beside them begins too.
    async fn clients(
        &mut self,
        count: u64,
        reads: Reads,
        seed: u64,
    ) -> Result<(Vec<Self::Client>, Vec<Self::Client>), Error>;

    /// Whoever leads, or the node whose loss hurts most.
    async fn leader(&self) -> Option<u64>;

    /// Hands leadership to another node. Whether that succeeds under faults is left open.
    async fn transfer(&self);

    /// Takes the votes of nodes, until [`restore`](Self::restore). Whether that succeeds under faults is left open.
    async fn demote(&mut self, ids: &[u64]);

    /// After a healing: waits for what must be well before the next fault.
    async fn restore(&mut self, timeout: Duration) -> Result<(), Error>;

    /// Takes in what all nodes tell of themselves, if they can.
    async fn look(&mut self);

    /// What must hold when all clients have stopped. Returns how many keys there are.
    async fn check(&mut self, timeout: Duration) -> Result<u64, Error>;

    /// Clients that read what is left, and wait for so long.
    fn last_readers(&self, timeout: Duration) -> Vec<Self::Client>;

    /// What was seen in all looks, for people.
    fn seen(&self) -> String;

    /// What a long campaign must have seen and this one has not.
    fn missing(&self) -> Vec<&'static str>;

    /// Starts `count` nodes with data and logs in `folder`, and waits until they serve. `program` runs a node when it is called with
    /// the name of the store, `serve` and its arguments.
    async fn start(program: &Path, folder: &Path, count: u64, timeout: Duration) -> Result<Self, Error> {
        let mut nodes = Cluster::new(program, folder, "node-", count).map_err(message)?;
        loop {
            let mut target = Self::begin(Processes::new(nodes).await?)?;
            let Err(error) = target.wait_healthy("the new nodes to serve", timeout).await else {
                return Ok(target);
            };
            let retry = target.processes().nodes.retry_on_port_conflict().map_err(message)?;
            nodes = retry.ok_or_else(|| target.processes().with_logs(error))?;
        }
    }

    /// Polls `check` until it succeeds. Fails at once if a node exits, and on timeout with the last error of `check`.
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
        self.wait_until(what, timeout, async |target| target.is_well().await).await
    }

    /// Injects a fault that is specific to this store, if it has one for this round, and returns its name. No other fault joins it.
    async fn inject_own(
        &mut self,
        _round: usize,
        _rng: &mut fastrand::Rng,
        _timeout: Duration,
    ) -> Result<Option<&'static str>, Error> {
        Ok(None)
    }

    /// Ends what [`heal`](Self::heal) would leave of such a fault.
    async fn end_own(&mut self) -> Result<(), Error> {
        Ok(())
    }

    /// All links open, all nodes run.
    async fn heal(&mut self) -> Result<(), Error> {
        self.end_own().await?;
        for id in self.processes().heal().await? {
            self.restart(id)?;
        }
        Ok(())
    }
}

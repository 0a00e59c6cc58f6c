//! Legitimate operations on machines that a serving cluster lists, but where it has no member. No guard may
//! stop either cluster, or stall a restart.

use std::net::Ipv4Addr;

use openconsensus_harness::poll;

use super::fleet::{Node, address};
use super::orchestrator::{Orchestrator, POLL_INTERVAL, READY_DEADLINE};
use super::strays::text;
use crate::Error;
use crate::cluster::LeaseModel;
use crate::load::Load;

const BACKUP: &str = "backup";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    /// The cluster moves to new machines, and an old one hosts a rehearsal of a restore.
    Rehearsal,
    /// The cluster was once restored. Its list gains a machine on which a rehearsal still runs.
    LongerList,
    /// Four voters stop, and start one at a time, while a retired machine hosts a rehearsal.
    OrderedRestart,
    /// The cluster moves to new machines, and the old ones bootstrap another.
    NewCluster,
}

impl Operation {
    fn of(seed: u64) -> Self {
        [Self::Rehearsal, Self::LongerList, Self::OrderedRestart, Self::NewCluster][(seed % 4) as usize]
    }
}

impl Orchestrator<'_> {
    /// Takes a backup, and restores the cluster if `seed` says so. That precedes the load, whose writes it
    /// would lose.
    pub(super) async fn prepare_reuse(&mut self, seed: u64) -> Result<(), Error> {
        let (backup, endpoints) = (self.fleet.folder().join(BACKUP), self.endpoints.list().join(","));
        self.fleet.run(&["backup", text(&backup)?, "--endpoints", &endpoints], true)?;
        if Operation::of(seed) != Operation::LongerList {
            return Ok(());
        }
        for node in &mut self.fleet.nodes {
            node.stop(false).await?;
            node.wipe();
        }
        self.restore(&self.fleet.nodes[0], &[])?;
        for index in 0..3 {
            self.fleet.start(index, None, &["--no-bootstrap"]).await?;
            await_route(&mut self.fleet.nodes[..=index], "/readyz").await?;
        }
        self.require_ready("after the restore").await
    }

    /// Runs the operation that `seed` stands for.
    pub(super) async fn reuse_machines(
        &mut self,
        seed: u64,
        load: &mut Load<LeaseModel>,
    ) -> Result<(), Error> {
        let operation = Operation::of(seed);
        self.say(load, &format!("reuse: {operation:?}"));
        self.require_write(load, "at the start").await?;
        let mut spare = match operation {
            Operation::Rehearsal | Operation::NewCluster => self.migrate(3, 3, load).await?,
            Operation::OrderedRestart => self.migrate(2, 1, load).await?,
            Operation::LongerList => {
                let index = self.fleet.add(0);
                self.fleet.nodes.split_off(index)
            }
        };
        let all = [machines(&self.fleet.nodes), machines(&spare)].concat();
        give_list(&mut self.fleet.nodes, &all);
        if operation != Operation::NewCluster {
            spare = vec![spare.swap_remove(self.rng.usize(..spare.len()))];
            self.restore(&spare[0], &["--no-fence"])?;
        }
        self.say(load, &format!("start another cluster on {:?}", machines(&spare)));
        let mut others = self.start_apart(spare).await?;
        tokio::time::sleep(self.stall_time).await; // paces the guards, which may act at any time
        self.require_write(load, "beside the other cluster").await?;
        self.require_ready("beside the other cluster").await?;

        if operation == Operation::OrderedRestart {
            // The outage would leave writes with an unknown outcome.
            load.stop().await;
            return self.restart_in_order(load).await;
        }
        self.stop(0, load).await?;
        self.start(0, None, load).await?;
        self.require_ready("after a restart beside the other cluster").await?;
        await_route(&mut others, "/health").await?;
        for node in &mut others {
            node.stop(false).await?;
        }
        self.require_write(load, "after the other cluster has stopped").await
    }

    /// Adds voters on new machines, and retires the oldest. Returns those, stopped and wiped.
    async fn migrate(
        &mut self,
        added: usize,
        retired: usize,
        load: &Load<LeaseModel>,
    ) -> Result<Vec<Node>, Error> {
        for index in Vec::from_iter((0..added).map(|position| self.fleet.add(position))) {
            self.start(index, None, load).await?;
        }
        self.require_ready("on the new machines").await?;
        let mut spare = Vec::new();
        for _ in 0..retired {
            self.stop(0, load).await?;
            spare.push(self.fleet.nodes.remove(0));
            let admin = self.admin();
            poll(READY_DEADLINE, POLL_INTERVAL, async || self.update_members(&admin).await).await?;
            self.require_ready("after a removal").await?;
        }
        spare.iter_mut().for_each(Node::wipe);
        // A new client with an old endpoint would accept the other cluster.
        self.await_clients().await?;
        Ok(spare)
    }

    fn restore(&self, node: &Node, flags: &[&str]) -> Result<(), Error> {
        let (backup, address) = (self.fleet.folder().join(BACKUP), address(node.machine));
        let line = ["restore", text(&backup)?, "--address", &address, "--data-dir", text(&node.volume)?];
        self.fleet.run(&[&line, flags].concat(), false)
    }

    /// Starts `nodes` with a list of only themselves, and returns them once they are ready. They get no
    /// clients.
    pub(super) async fn start_apart(&mut self, mut nodes: Vec<Node>) -> Result<Vec<Node>, Error> {
        let (list, first) = (machines(&nodes), self.fleet.nodes.len());
        give_list(&mut nodes, &list);
        self.fleet.nodes.extend(nodes);
        for index in first..self.fleet.nodes.len() {
            self.fleet.start(index, None, &[]).await?;
        }
        let mut nodes = self.fleet.nodes.split_off(first);
        await_route(&mut nodes, "/readyz").await?;
        Ok(nodes)
    }

    async fn restart_in_order(&mut self, load: &Load<LeaseModel>) -> Result<(), Error> {
        for node in &mut self.fleet.nodes {
            node.stop(false).await?;
        }
        let count = self.fleet.nodes.len();
        for index in 0..count {
            self.start(index, None, load).await?;
            let started = &mut self.fleet.nodes[..=index];
            // An orchestrator's probe may come after the election.
            if count < 2 * started.len() {
                await_route(started, "/health").await?;
            }
            await_route(started, "/ready").await?;
        }
        self.require_ready("after the ordered restart").await
    }
}

fn machines(nodes: &[Node]) -> Vec<Ipv4Addr> {
    nodes.iter().map(|node| node.machine).collect()
}

/// It takes effect at each node's next start.
fn give_list(nodes: &mut [Node], list: &[Ipv4Addr]) {
    for node in nodes {
        node.claims = Some((node.machine, list.to_vec()));
    }
}

async fn await_route(nodes: &mut [Node], route: &str) -> Result<(), Error> {
    for node in nodes {
        let passed = poll(READY_DEADLINE, POLL_INTERVAL, async || node.probe(route).await).await;
        passed.map_err(|last| format!("{route} keeps failing: {last}"))?;
    }
    Ok(())
}

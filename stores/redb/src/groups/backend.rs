//! Creates and deletes the state of a group, each atomically with the group's record.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use openconsensus::GroupId;
use openconsensus_store_state::SendConfig;
use openconsensus_wal::HostedNode;
use openconsensus_wal::lifecycle::{Backend, Claim, HostIds, Record};

use super::records::{put_ids, put_record};
use super::writer::Fsync;
use super::{GroupStateMachine, Store, lock};

/// The state that a group has on this host, from its creation to its removal.
pub(super) struct Replica {
    pub(super) group: GroupId,
    pub(super) is_removed: Arc<AtomicBool>,
    /// Held while the snapshot directory and the record of the current snapshot may disagree.
    pub(super) snapshots: Mutex<()>,
}

impl Replica {
    pub(super) fn new(group: GroupId) -> Arc<Self> {
        Arc::new(Self { group, is_removed: Arc::default(), snapshots: Mutex::default() })
    }
}

pub(super) struct RedbBackend<C: SendConfig>(pub(super) Arc<Store<C>>);

impl<C: SendConfig> Backend<C> for RedbBackend<C> {
    type StateMachine = GroupStateMachine<C>;

    async fn save_ids(&self, ids: HostIds) -> io::Result<()> {
        self.0.states.write_durably(move |transaction| put_ids(transaction, ids)).await
    }

    async fn create(&self, node: &HostedNode<C>, record: Record) -> io::Result<()> {
        self.0.states.create(node.group, record).await?;
        lock(&self.0.replicas).insert(node.group, Replica::new(node.group));
        Ok(())
    }

    async fn open(&self, node: &HostedNode<C>, claim: Claim) -> io::Result<GroupStateMachine<C>> {
        let replica = lock(&self.0.replicas).get(&node.group).cloned().expect("a recorded node has a state");
        // A previous state machine may have left a batch or a snapshot in flight.
        self.0.states.write(0, |_| Ok(())).await?;
        self.wait_for_publish(replica.clone()).await?;
        GroupStateMachine::open(self.0.clone(), replica, claim).await
    }

    async fn commit_removal(&self, group: GroupId, record: Record) -> io::Result<()> {
        let (states, replica) = (&self.0.states, lock(&self.0.replicas).remove(&group));
        if let Some(replica) = replica {
            replica.is_removed.store(true, Ordering::SeqCst);
            self.wait_for_publish(replica).await?;
        }
        match states.delete(group, record.clone(), Fsync::Yes).await {
            Err(error) if error.kind() == io::ErrorKind::StorageFull && states.fault.check().is_ok() => {
                let bytes = self.free_space_for_removal(group).await?;
                states.delete(group, record, Fsync::Urgent { bytes }).await
            }
            deleted => deleted,
        }
    }

    async fn finish_removal(
        &self,
        group: GroupId,
        _: Option<&HostedNode<C>>,
        record: Record,
    ) -> io::Result<()> {
        self.0.run(move |states| states.remove_snapshots(group)).await?;
        // If a crash undoes this, the removal is repeated. Creating the group's next node makes it durable
        // first.
        self.0.states.write(0, move |transaction| put_record(transaction, group, &record)).await
    }
}

impl<C: SendConfig> RedbBackend<C> {
    /// Deletes the snapshots of a group before its removal is durable, and returns the space that deleting
    /// its state needs.
    ///
    /// If a crash undoes the removal, the node builds a new snapshot: its state has all that the old one had.
    async fn free_space_for_removal(&self, group: GroupId) -> io::Result<u64> {
        let states = self.0.states.clone();
        let free = move |_: &dyn Fn() -> bool| {
            states.remove_snapshots(group).and_then(|()| states.delete_bytes_max(group))
        };
        self.0.pool.run(free).await
    }

    /// Waits until no snapshot of `replica` is being published.
    async fn wait_for_publish(&self, replica: Arc<Replica>) -> io::Result<()> {
        let wait = move |_: &_| {
            drop(lock(&replica.snapshots));
            Ok(())
        };
        self.0.run(wait).await
    }
}

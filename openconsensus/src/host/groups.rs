//! The storage trait of a host.

use std::future::Future;
use std::io;

use crate::runtime::{MaybeSend, MaybeSync};
use crate::storage::{RaftLogStorage, RaftStateMachine};
use crate::types::{GroupId, TypeConfig};

/// Lists, opens and deletes the log and state machine of each group on a host. `HostLog` in
/// `openconsensus-wal` provides one shared log for all groups, and its `WalGroups` implements this trait
/// around your state machines.
#[doc(alias = "GroupStorage")]
pub trait Groups<C: TypeConfig>: MaybeSend + MaybeSync + 'static {
    /// The log of a node.
    type Log: RaftLogStorage<C>;
    /// The state machine of a node.
    type StateMachine: RaftStateMachine<C>;

    /// Lists the groups that have stores here, with their node ids. Called once, when the host starts.
    fn load(&self) -> impl Future<Output = io::Result<Vec<(GroupId, C::NodeId)>>> + MaybeSend;

    /// The cluster name and id that the host's stores were opened with, which are [checked](crate::Owner)
    /// once, at start. The default, `None`, skips the check. A wrapper must forward it.
    fn owner(&self) -> Option<crate::Owner> {
        None
    }

    /// Opens a node's stores, creating them if needed. Once this returns, [`load`](Self::load) must list the
    /// node after a restart.
    fn open(
        &self,
        group: GroupId,
        id: C::NodeId,
    ) -> impl Future<Output = io::Result<(Self::Log, Self::StateMachine)>> + MaybeSend;

    /// As [`open`](Self::open). A node that this call creates stores `data` as its [application
    /// data](Self::application_data), atomically with its id. An existing node keeps its own. The host opens
    /// every node through this method.
    ///
    /// The default calls `open`, and drops the data. A wrapper must forward it.
    fn open_with_data(
        &self,
        group: GroupId,
        id: C::NodeId,
        _data: &[u8],
    ) -> impl Future<Output = io::Result<(Self::Log, Self::StateMachine)>> + MaybeSend {
        self.open(group, id)
    }

    /// The [application data](crate::Host::open_with_data) that the node of `group` was created with. Called
    /// after each successful open. The default is empty. A wrapper must forward it.
    fn application_data(&self, _group: GroupId) -> Vec<u8> {
        Vec::new()
    }

    /// Deletes a group's stores, which are closed. It must be idempotent, because a failed removal may be
    /// retried. The host never cancels it, and makes no other call for the group meanwhile, except
    /// [`invited`](Self::invited).
    ///
    /// If it takes several steps, first record the removal durably for
    /// [`unfinished_removals`](Self::unfinished_removals). The host then calls it again after a crash.
    fn remove(&self, group: GroupId) -> impl Future<Output = io::Result<()>> + MaybeSend;

    /// Lists the groups whose [removal](Self::remove) began but did not finish. Called once, when the host
    /// starts. The host removes them again instead of opening them, even if [`load`](Self::load) lists them.
    /// The default lists none.
    fn unfinished_removals(&self) -> impl Future<Output = io::Result<Vec<GroupId>>> + MaybeSend {
        std::future::ready(Ok(Vec::new()))
    }

    /// Whether node `id` of `group` was [removed](Self::remove) here, and [`open`](Self::open) has not
    /// created it again. The host then refuses to open it, because it would come back empty. It also tells
    /// [former peers](crate::HealthFault::PeersDeleted) that still call the node. The default, `false`, suits
    /// only stores that never remove a group.
    fn was_removed(&self, _group: GroupId, _id: C::NodeId) -> bool {
        false
    }

    /// Whether to [open](Self::open) a new node that another host wants to add to a group. The default
    /// accepts each node that [was not removed](Self::was_removed).
    ///
    /// Also called if the group has a node here that was invited under another id and, as far as its log
    /// shows, never became a member. Accepting [removes](Self::remove) that node.
    fn invited(&self, group: GroupId, id: C::NodeId) -> bool {
        !self.was_removed(group, id)
    }
}

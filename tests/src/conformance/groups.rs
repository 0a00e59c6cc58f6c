//! The conformance suite for `Groups`.

mod lifecycle;
mod subject;

use std::collections::BTreeSet;
use std::io;

use openconsensus::{GroupId, Groups, TypeConfig};

use super::equality::Equality;
use super::report::{Report, checks};
use super::samples::Samples;

/// Creates the storage of a Multi-Raft host for [`check_groups`].
pub trait GroupsFactory<C: TypeConfig>: Samples<C> {
    /// The storage of one host, such as a directory.
    type Disk;

    /// The stores of all its groups.
    type Groups: Groups<C>;

    /// Creates an empty disk.
    fn disk(&self) -> Self::Disk;

    /// Creates or reopens the stores on `disk`. Any previous instance, and its logs and state machines, have
    /// been dropped.
    fn open(&self, disk: &Self::Disk) -> impl Future<Output = io::Result<Self::Groups>>;

    /// A canonical dump of one group's state, as in
    /// [`StateMachineFactory`](super::StateMachineFactory::contents).
    fn contents(
        &self,
        machine: &mut <Self::Groups as Groups<C>>::StateMachine,
    ) -> impl Future<Output = io::Result<Vec<u8>>>;

    /// Six different group ids. Override it if your ids have a structure or a narrower range, and include the
    /// extremes. The default ones collide if they are narrowed, or if a key's prefix is taken for the id.
    /// Node ids come from [`Samples::node_id`].
    fn group_ids(&self) -> [GroupId; 6] {
        [1, 0, 11, (1 << 32) + 1, u64::MAX - 1, u64::MAX]
    }

    /// The [application data](Groups::open_with_data) to create node `id` of `group` with, which the stores
    /// must keep. The default is empty.
    fn application_data(&self, _group: GroupId, _id: C::NodeId) -> Vec<u8> {
        Vec::new()
    }

    /// Returns a copy of `disk` as after a power failure. The default, `None`, skips that check.
    fn crashed(&self, _disk: &Self::Disk) -> Option<Self::Disk> {
        None
    }

    /// Whether [`crashed`](Self::crashed) drops what was not fsynced, which a copy of real files does not.
    /// With the default, `false`, the report says that a missing fsync can pass.
    fn loses_unsynced_data(&self) -> bool {
        false
    }

    /// Returns crash images of `disk` since the previous call. The first call starts the recording, and its
    /// result is ignored. The default, empty, skips that check.
    fn crashes(&self, _disk: &Self::Disk) -> Vec<Self::Disk> {
        Vec::new()
    }
}

/// Checks that a [`Groups`] lists, separates and removes its groups, on any executor. See
/// [`Report::assert_passed`].
///
/// Also run [`check_log_storage`](super::check_log_storage) and
/// [`check_state_machine`](super::check_state_machine) on the stores of one group.
///
/// # Panics
///
/// If the factory's [group ids](GroupsFactory::group_ids) are not all different.
pub async fn check_groups<C, F>(factory: &F) -> Report
where
    C: TypeConfig<Command: PartialEq, Response: PartialEq>,
    F: GroupsFactory<C>,
{
    Equality::of_both::<C>().during_polls(run(factory)).await
}

pub(super) async fn run<C: TypeConfig, F: GroupsFactory<C>>(factory: &F) -> Report {
    let ids = factory.group_ids();
    assert!(BTreeSet::from(ids).len() == ids.len(), "`group_ids` must all differ, but are {ids:?}");
    let mut report = Report::of_store("group storage", factory.loses_unsynced_data());
    run_checks(&mut report, factory).await;
    report.finish()
}

checks! {
    run_checks where [C: TypeConfig, F: GroupsFactory<C>];
    lifecycle::opened_groups_are_listed: [
        "Once `open` returns, `load` lists the group and its node id after a restart.",
    ];
    lifecycle::groups_keep_their_own_data: [
        "Each group has its own log, hard state, state and snapshot, which `open` finds again.",
    ];
    lifecycle::a_removal_deletes_one_whole_group: [
        "`remove` deletes the stores of one group, and is idempotent.",
    ];
    lifecycle::a_removed_node_is_not_invited_again: [
        "`invited` rejects ids that were used before, and `was_removed` reports them.",
    ];
    lifecycle::a_crash_undoes_no_open_or_removal: [
        "Once `open` returns, `load` lists the group and its node id after a restart.",
        "`remove` deletes the stores of one group, and is idempotent.",
    ];
    lifecycle::a_crash_leaves_no_group_half_removed: [
        "A removal of several steps is first recorded durably, and `unfinished_removals` lists it.",
    ];
}

//! Checks of opening, listing and removing groups.

use openconsensus::{GroupId, Groups};

use super::GroupsFactory;
use super::subject::Subject;
use crate::conformance::samples::{Scale, Values};
use crate::conformance::verdict::{CheckError, ensure, skip};
use openconsensus::TypeConfig;

pub(super) async fn opened_groups_are_listed<C: TypeConfig>(
    factory: &impl GroupsFactory<C>,
) -> Result<(), CheckError> {
    let mut subject = Subject::new(factory).await?;
    let ids = Values::new(factory, Scale::Large).ids;
    for (group, id) in factory.group_ids().into_iter().zip(ids) {
        subject.create(group, id).await?;
    }
    subject.restart().await.map(drop)
}

pub(super) async fn groups_keep_their_own_data<C: TypeConfig>(
    factory: &impl GroupsFactory<C>,
) -> Result<(), CheckError> {
    let mut subject = filled(factory, &factory.group_ids()).await?;
    for group in factory.group_ids() {
        subject.open("after writes to other groups", group).await?;
    }
    subject.restart().await.map(drop)
}

pub(super) async fn a_removal_deletes_one_whole_group<C: TypeConfig>(
    factory: &impl GroupsFactory<C>,
) -> Result<(), CheckError> {
    let [removed, .., last] = factory.group_ids();
    let mut subject = filled(factory, &factory.group_ids()).await?;
    for group in [removed, removed, last] {
        subject.remove(group).await?;
    }
    subject.fill(last, 7).await?;
    let mut subject = subject.restart().await?;
    subject.remove(removed).await?;
    subject.create(removed, factory.node_id(7)).await?;
    subject.restart().await.map(drop)
}

pub(super) async fn a_removed_node_is_not_invited_again<C: TypeConfig>(
    factory: &impl GroupsFactory<C>,
) -> Result<(), CheckError> {
    let [removed, ..] = factory.group_ids();
    let mut subject = Subject::new(factory).await?;
    for number in [1, 2] {
        subject.fill(removed, number).await?;
        subject.remove(removed).await?;
        ensure_rejected("after its removal", &subject.groups, removed, factory.node_id(number))?;
    }
    let subject = subject.restart().await?;
    [1, 2].into_iter().try_for_each(|number| {
        ensure_rejected("after a restart", &subject.groups, removed, factory.node_id(number))
    })
}

pub(super) async fn a_crash_undoes_no_open_or_removal<C: TypeConfig>(
    factory: &impl GroupsFactory<C>,
) -> Result<(), CheckError> {
    let [removed, _, kept, ..] = factory.group_ids();
    let mut subject = filled(factory, &[removed]).await?;
    let _open = subject.create(kept, factory.node_id(2)).await?;
    let Some(disk) = factory.crashed(&subject.disk) else { return skip("crash image") };
    let (mut crashed, listed) = Subject::recover(factory, disk, subject.expected.clone()).await?;
    crashed.check_all("after `open` and a crash", listed).await?;

    subject.remove(removed).await?;
    let Some(disk) = factory.crashed(&subject.disk) else { return skip("crash image") };
    let (mut crashed, listed) = Subject::recover(factory, disk, subject.expected.clone()).await?;
    crashed.check_all("after `remove` and a crash", listed).await?;
    ensure_rejected("after a crash", &crashed.groups, removed, factory.node_id(1))
}

pub(super) async fn a_crash_leaves_no_group_half_removed<C: TypeConfig>(
    factory: &impl GroupsFactory<C>,
) -> Result<(), CheckError> {
    let [removed, _, kept, ..] = factory.group_ids();
    let mut subject = filled(factory, &[removed, kept]).await?;
    let before = subject.expected.clone();
    factory.crashes(&subject.disk);
    subject.remove(removed).await?;
    let disks = factory.crashes(&subject.disk);
    if disks.is_empty() {
        return skip("crash images during a call");
    }
    let when = "after a crash during `remove`";
    for disk in disks {
        let (mut crashed, listed) = Subject::recover(factory, disk, before.clone()).await?;
        if listed.iter().any(|(group, _)| *group == removed) {
            crashed.check_all(when, listed).await?;
            continue;
        }
        crashed.expected.nodes.remove(&removed);
        crashed.check_all(when, listed).await?;
        ensure_rejected(when, &crashed.groups, removed, factory.node_id(1))?;
        crashed.create(removed, factory.node_id(7)).await?;
    }
    Ok(())
}

/// A host with data in `groups`, whose nodes are numbered from 1. All were open at once, and are now closed.
async fn filled<'a, C: TypeConfig, F: GroupsFactory<C>>(
    factory: &'a F,
    groups: &[GroupId],
) -> Result<Subject<'a, C, F>, CheckError> {
    let mut subject = Subject::new(factory).await?;
    let mut open = Vec::new();
    for (number, group) in (1..).zip(groups) {
        open.push(subject.fill(*group, number).await?);
    }
    Ok(subject)
}

fn ensure_rejected<C: TypeConfig>(
    when: &str,
    groups: &impl Groups<C>,
    group: GroupId,
    id: C::NodeId,
) -> Result<(), CheckError> {
    let observed = format!("{when}, `invited` accepts the removed node {id}, which would come back empty");
    ensure(!groups.invited(group, id), observed, "`false`")?;
    let observed = format!(
        "{when}, `was_removed` denies the removal of node {id}, which `Host::open` would create again"
    );
    ensure(groups.was_removed(group, id), observed, "`true`")
}

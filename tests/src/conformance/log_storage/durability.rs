//! Each kind of write under each kind of fault, and a second crash after the recovery.

use std::pin::pin;
use std::slice::from_ref;

use fastrand::Rng;
use futures::FutureExt;
use openconsensus::{HardState, LogId, StoreId, TypeConfig};

use super::LogStorageFactory;
use super::model::{Model, Write};
use super::subject::{Subject, check_recovered};
use crate::conformance::faults::{Outage, Sweep, advance, before_open, ensure_recovery_recorded};
use crate::conformance::samples::{Samples, commands, commands_of, mixed};
use crate::conformance::verdict::{CheckError, fail, outcome};

/// The kinds of write that a store may treat differently.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    /// A new term, without a vote.
    Term,
    /// A vote in the current term.
    Vote,
    /// A new term and a vote.
    Campaign,
    /// A hard state that changes only the commit index.
    Commit,
    /// A hard state that changes only the store id.
    Store,
    /// This many entries of every kind, in the current term.
    Append(u64),
    /// This many commands of this many bytes, in the current term.
    Commands(u64, usize),
    /// A truncation of this many entries, or of all.
    Truncate(u64),
    /// A purge of this many entries, which may be more than there are.
    Purge(u64),
}

use Kind::{Append, Campaign, Commands, Commit, Purge, Store, Term, Truncate, Vote};

impl Kind {
    pub(super) fn write<C: TypeConfig>(self, samples: &impl Samples<C>, model: &Model<C>) -> Write<C> {
        let (state, last, purged) = (model.hard_state, model.last(), model.purged.index);
        let (term, next) = (state.term.max(last.term).max(1), last.index + 1);
        let voted_for = Some(samples.node_id(1 + term % 3));
        match self {
            Term => Write::HardState(HardState { term: term + 1, voted_for: None, ..state }),
            Vote => Write::HardState(HardState { voted_for, ..state }),
            Campaign => Write::HardState(HardState { term: term + 1, voted_for, ..state }),
            Commit => Write::HardState(HardState { commit: purged + 1, ..state }),
            Store => Write::HardState(HardState { store: StoreId::new(u128::from(term)), ..state }),
            Append(count) => Write::Append(mixed(samples, term, next..next + count), purged),
            Commands(count, bytes) => {
                Write::Append(commands_of(samples, term, next..next + count, bytes), purged)
            }
            Truncate(count) => Write::Truncate(next.saturating_sub(count).max(purged + 1)),
            Purge(count) => {
                Write::Purge(model.log_id(purged + count).unwrap_or(LogId::new(term, purged + count)))
            }
        }
    }
}

const EVERY_KIND: &[&[Kind]] = &[
    // A blank entry and a membership are each appended alone.
    &[Term, Vote, Store, Append(1), Append(2), Append(1), Append(12), Commit],
    // Fewer entries replace a truncated suffix.
    &[Campaign, Truncate(9), Append(3), Truncate(1), Purge(2), Truncate(u64::MAX)],
    // Purges up to the last entry, beyond an empty log, and beyond one with entries.
    &[Append(2), Purge(2), Purge(5), Append(3), Purge(9), Append(1)],
];

/// Writes that a store may split, or for which it may start a new file.
const LARGE: &[Kind] =
    &[Commands(2500, 0), Truncate(1100), Purge(1100), Commands(2, 600_000), Append(1), Purge(302)];

/// Crashes after each kind of write: in one process, and as the first write after a restart or a crash.
pub(super) async fn crash_after_each_kind<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    let mut running = Subject::new(factory).await?;
    for kind in EVERY_KIND.concat().iter().chain(LARGE) {
        write_and_crash(&mut running, *kind, "in one process").await?;
    }
    let (mut restarting, mut crashing) = (Subject::new(factory).await?, Subject::new(factory).await?);
    for kind in EVERY_KIND.concat() {
        restarting.reopen("between two writes").await?;
        write_and_crash(&mut restarting, kind, "a restart").await?;
        if let Some(recovered) = write_and_crash(&mut crashing, kind, "a crash").await? {
            crashing = recovered;
        }
    }
    restarting.reopen("after the last write").await?;
    restarting.crash("a restart, then a crash").await.map(drop)
}

pub(super) async fn write_and_crash<'a, C, F>(
    subject: &mut Subject<'a, C, F>,
    kind: Kind,
    before: &str,
) -> Result<Option<Subject<'a, C, F>>, CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    let write = kind.write(subject.factory, &subject.model);
    let what = format!("{before}, {write}, then a crash");
    subject.write(write).await?;
    subject.crash(&what).await
}

/// Abandons a write and its log, as a killed process does. If `load` finds the write, a power loss must not
/// undo it.
pub(super) async fn kill_then_crash<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    for (kind, polls) in [Campaign, Append(1)].into_iter().flat_map(|kind| [(kind, 1), (kind, 2), (kind, 3)])
    {
        let mut subject = Subject::with_entries(factory, 3).await?;
        let (old, write) = (subject.model.clone(), kind.write(factory, &subject.model));
        advance(pin!(subject.try_write(&write).map(drop)), polls).await;
        subject.model.apply(&write);
        // A thread of the abandoned log may still be writing, so no other outcome proves a bug.
        if subject.reopen("a kill").await.is_ok()
            && let Some(disk) = factory.crashed(&subject.disk)
            && check_recovered(factory, disk, &[old], "a crash").await.is_ok()
        {
            return fail(
                format!("a kill while {write}: `load` returns that write, and a power loss then undoes it"),
                "`load` fsyncs what it returns; otherwise the node acknowledges entries and votes that it can lose",
            );
        }
    }
    Ok(())
}

/// Crashes inside each kind of write, and again during and after each recovery.
pub(super) async fn crash_inside_each_kind<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    let (mut subject, mut random) = (Subject::new(factory).await?, Rng::with_seed(0));
    let mut has_recorded = false;
    drop(factory.crashes(&subject.disk));
    for kind in EVERY_KIND.concat() {
        let write = kind.write(factory, &subject.model);
        let allowed = subject.model.crash_states(&write);
        subject.write(write.clone()).await?;
        for (number, disk) in factory.crashes(&subject.disk).into_iter().enumerate() {
            let what = format!("a crash at point {number} of {write}");
            if !matches!(kind, Campaign | Append(3) | Truncate(9) | Purge(2 | 9)) {
                check_recovered(factory, disk, &allowed, &what).await?;
                continue;
            }
            let is_recording = before_open(|| factory.crashes(&disk)).is_some();
            has_recorded |= is_recording;
            let mut found = Subject::recover(factory, disk, &allowed, &what).await?;
            let images = if is_recording { factory.crashes(&found.disk) } else { Vec::new() };
            // Most recoveries take the same steps, so a sample of each covers them.
            for disk in random.choose_multiple(images, 2) {
                check_recovered(factory, disk, &allowed, &format!("{what}, and another during the recovery"))
                    .await?;
            }
            found.crash(&format!("{what}, and another after `load`")).await?;
            // A short write leaves most remains of the interrupted one in place.
            let next = if matches!(kind, Campaign) { Term } else { Append(1) };
            write_and_crash(&mut found, next, &what).await?;
        }
    }
    subject.reopen("after the last write").await?;
    for disk in factory.crashes(&subject.disk) {
        check_recovered(factory, disk, from_ref(&subject.model), "a crash during a restart").await?;
    }
    ensure_recovery_recorded(has_recorded)
}

/// Fails each disk operation of each method. The write must return an error, or be durable.
pub(super) async fn fail_inside_each_kind<C, F>(factory: &F, outage: Outage) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    for kind in [Campaign, Append(3), Truncate(2), Purge(2), Purge(9)] {
        let mut sweep = Sweep::default();
        while let Some(operations) = sweep.operations() {
            let mut subject = Subject::new(factory).await?;
            subject.save(1, Some(1), 0).await?;
            subject.append(commands(factory, 1, 1..6), 0).await?;
            let is_injected = match outage {
                Outage::Lasting => factory.fail_after(&subject.disk, operations),
                Outage::Once => factory.fail_once(&subject.disk, operations),
            };
            if !is_injected {
                return Err(outage.untested());
            }
            let write = kind.write(factory, &subject.model);
            let (states, result) = (subject.model.crash_states(&write), subject.try_write(&write).await);
            sweep.record(result.is_ok(), factory.supplied_disk(&subject.disk));
            let allowed = if result.is_ok() { &states[..1] } else { &states[..] };
            let what = format!(
                "{}, {write}, which returns {}, then a crash",
                outage.describe(operations),
                outcome(&result)
            );
            if let Some(disk) = factory.crashed(&subject.disk) {
                check_recovered(factory, disk, allowed, &what).await?;
            }
        }
    }
    Ok(())
}

//! Ranges and limits of reads.

use std::ops::Range;

use openconsensus::{Index, MembershipAt, RaftLogReader, TypeConfig};

use super::LogStorageFactory;
use super::model::Model;
use super::subject::Subject;
use crate::conformance::fields::ensure_same;
use crate::conformance::samples::commands_of;
use crate::conformance::verdict::{CheckError, ensure_entries_eq, ensure_ok};

pub(super) async fn every_range_is_read_exactly<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    // Batches of different lengths. The purge ends inside the first one.
    let mut subject = Subject::new(factory).await?;
    for (term, count) in [(1, 4), (1, 1), (2, 5), (3, 1), (3, 3)] {
        subject.append_next(term, count).await?;
    }
    subject.purge_to(3).await?;
    let mut reader = subject.reader();
    let end = subject.model.last().index + 3;
    for start in 0..=end {
        for stop in (0..=end).chain([u64::MAX]) {
            let range = start..stop;
            let what = format!("reading {range:?} of {:?}", subject.model.entries.range());
            let seen = ensure_ok(&what, reader.read(range.clone(), u64::MAX).await)?;
            let expected =
                if range.is_empty() { Default::default() } else { subject.model.read(range, u64::MAX) };
            ensure_entries_eq(&what, &seen, &expected)?;
        }
    }
    Ok(())
}

pub(super) async fn a_limit_in_bytes_is_kept_but_for_the_first_entry<C, F>(
    factory: &F,
) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    let mut subject = Subject::new(factory).await?;
    for (index, bytes) in (1..).zip([0, 10, 3000, 0, 0, 200, 20_000, 5, 70, 9_000, 0]) {
        subject.append(commands_of(factory, 1, index..index + 1, bytes), 0).await?;
    }
    subject.append(commands_of(factory, 2, 12..40, 100), 0).await?;
    for start in 1..=14 {
        // The limits at which one more entry fits, and one byte below and above each.
        let mut sums = vec![0, 1, u64::MAX];
        let mut sum = 0;
        for entry in subject.model.entries.slice(start..start + 8).iter() {
            sum += entry.size_bytes();
            sums.extend([sum - 1, sum, sum + 1]);
        }
        for limit in sums {
            let seen = subject.read(start..40, limit).await?;
            let expected = subject.model.read(start..40, limit);
            ensure_entries_eq(format!("reading {start}..40 with at most {limit} bytes"), &seen, &expected)?;
        }
    }
    Ok(())
}

pub(super) async fn memberships_that_are_known_are_those_of_the_entries<C, F>(
    factory: &F,
) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    let mut subject = Subject::new(factory).await?;
    // Entries of every kind, with a truncation, a further append and a purge. Checked before and after
    // reopening.
    for (term, count) in [(1, 9), (1, 1), (2, 17)] {
        subject.append_next(term, count).await?;
    }
    subject.truncate(14).await?;
    // The last entry is a membership.
    subject.append_next(3, 27).await?;
    subject.purge_to(4).await?;
    for opening in ["before", "after"] {
        let mut reader = subject.reader();
        let end = subject.model.last().index + 3;
        for start in 0..=end {
            for stop in [start, start + 1, start + 7, end, u64::MAX] {
                check_memberships(&mut reader, &subject.model, start..stop, &format!("{opening} reopening"))
                    .await?;
            }
        }
        // A reader may hold the store's file lock, so drop it before reopening.
        drop(reader);
        subject.reopen("memberships").await?;
    }
    Ok(())
}

/// Fails if the reader lists other memberships in `range` than the model has.
pub(super) async fn check_memberships<C: TypeConfig>(
    reader: &mut impl RaftLogReader<C>,
    model: &Model<C>,
    range: Range<Index>,
    when: &str,
) -> Result<(), CheckError> {
    let what = format!("{when}, the memberships in {range:?}");
    let Some(found) = ensure_ok(&what, reader.memberships(range.clone()).await)? else { return Ok(()) };
    let mut found = found.into_iter();
    for entry in model.entries.slice(range).iter() {
        if let Some(membership) = entry.payload.membership().cloned() {
            ensure_same(&what, &found.next(), &Some(MembershipAt { log_id: entry.log_id, membership }))?;
        }
    }
    ensure_same(format!("{what}, after the last one"), &found.next(), &None)
}

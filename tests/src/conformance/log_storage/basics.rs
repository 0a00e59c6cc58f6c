//! The hard state, the commit hint, and entries of every kind and size survive reopening.

use openconsensus::{Entries, RaftLogReader, TypeConfig};

use super::LogStorageFactory;
use super::subject::{Subject, open};
use crate::conformance::fields::ensure_same;
use crate::conformance::samples::{commands, commands_of, mixed};
use crate::conformance::verdict::{CheckError, ensure_entries_eq, ensure_eq, ensure_ok};

pub(super) async fn a_new_log_is_empty<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    let mut subject = Subject::new(factory).await?;
    subject.check("a new log").await?;
    subject.reopen("a new log").await?;
    subject.reopen("a reopened empty log").await
}

pub(super) async fn the_hard_state_is_replaced_as_a_whole<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    // No vote, a vote, a new term that clears the vote, and a different vote in the next term.
    let states =
        [(1, None, 0), (1, Some(2), 0), (4, None, 2), (5, Some(1), 2), (5, Some(1), 7), (9, Some(3), 7)];
    let mut subject = Subject::new(factory).await?;
    for (term, vote, commit) in states {
        subject.save(term, vote, commit).await?;
        subject.reopen("a hard state").await?;
    }
    // Of several saves between two openings the last one wins, and writing entries does not change it.
    subject.save(10, None, 7).await?;
    subject.save(11, Some(2), 8).await?;
    subject.append(mixed(factory, 11, 1..20), 0).await?;
    subject.truncate(12).await?;
    subject.purge_to(3).await?;
    // Other checks judge the entries.
    subject.close();
    let what = "a hard state, then entries, reopened";
    let (_log, state) = open(factory, &subject.disk, what).await?;
    ensure_same(what, &state.hard_state, &subject.model.hard_state)
}

pub(super) async fn the_commit_hint_is_kept_or_dropped_and_never_ahead<C, F>(
    factory: &F,
) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    let mut subject = Subject::new(factory).await?;
    subject.save(1, Some(1), 0).await?;
    subject.append(mixed(factory, 1, 1..6), 3).await?;
    subject.reopen("a hint").await?;
    // A later hard state with a lower commit index replaces the term, but the hint may still apply.
    subject.save(2, None, 2).await?;
    subject.reopen("a hint before a hard state").await?;
    subject.append(mixed(factory, 2, 6..8), 5).await?;
    subject.append(mixed(factory, 2, 8..9), 7).await?;
    subject.reopen("later hints").await?;
    subject.save(3, None, 8).await?;
    subject.reopen("a later hard state").await
}

pub(super) async fn entries_of_every_kind_are_kept<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    let mut subject = Subject::new(factory).await?;
    // Single entries and batches, in consecutive terms and with gaps between terms.
    for (term, count) in [(1, 1), (1, 1), (1, 12), (2, 1), (7, 25), (7, 1), (1 << 40, 3)] {
        subject.append_next(term, count).await?;
        subject.check("an append").await?;
    }
    // A batch that is concatenated from several.
    let next = subject.model.last().index + 1;
    let parts = [(0, 5), (5, 6), (6, 15)];
    let parts = parts.map(|(from, to)| mixed(factory, 1 << 41, next + from..next + to));
    subject.append(Entries::concat(parts), 0).await?;
    subject.check_and_reopen("an append of several batches in one").await?;
    subject.append_next(1 << 41, 4).await?;
    subject.check_and_reopen("a later append").await
}

pub(super) async fn large_entries_and_large_batches_are_kept<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    let mut subject = Subject::new(factory).await?;
    // A command of the default maximum size, between small ones.
    subject.append(commands(factory, 1, 1..3), 0).await?;
    subject.append(commands_of(factory, 1, 3..4, 4 << 20), 0).await?;
    subject.append(commands(factory, 1, 4..6), 0).await?;
    subject.reopen("an entry of 4 MiB").await?;
    let one = subject.read(3..6, 1).await?;
    ensure_eq("reading 3..6 with a limit below the size of the first entry", one.range(), 3..4)?;
    subject.append(commands(factory, 2, 6..3000), 0).await?;
    subject.check("an append of thousands of entries").await?;
    subject.truncate(3).await?;
    subject.append(commands_of(factory, 3, 3..60, 20_000), 0).await?;
    subject.check_and_reopen("entries that replace large ones").await
}

pub(super) async fn a_reader_sees_what_was_written<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    let mut subject = Subject::new(factory).await?;
    // A reader that was created while the log was empty, and its clone.
    let first = subject.reader();
    let mut readers = [first.clone(), first];
    for step in 0..12_u64 {
        match step % 4 {
            3 => subject.truncate(subject.model.last().index - 1).await?,
            2 => subject.purge_to(subject.model.purged.index + 1).await?,
            _ => subject.append_next(step + 1, 4).await?,
        }
        let start = subject.model.purged.index + 1;
        for reader in &mut readers {
            let what = format!("reading {start}..1000 after write {step}, with an earlier reader");
            let seen = ensure_ok(&what, reader.read(start..1000, u64::MAX).await)?;
            ensure_entries_eq(&what, &seen, &subject.model.entries)?;
        }
    }
    Ok(())
}

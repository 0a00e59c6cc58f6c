//! Truncating and purging, in the middle of the log and at its ends.

use openconsensus::{LogId, TypeConfig};

use super::LogStorageFactory;
use super::subject::Subject;
use crate::conformance::samples::{commands, mixed};
use crate::conformance::verdict::CheckError;

pub(super) async fn truncation_removes_the_end_wherever_it_begins<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    for from in 1..=12 {
        let mut subject = Subject::with_entries(factory, 13).await?;
        let what = format!("12 entries truncated from {from}");
        subject.truncate(from).await?;
        subject.check_and_reopen(&what).await?;
        subject.append_next(3, 3).await?;
        subject.check_and_reopen(&format!("{what}, then others appended")).await?;
    }
    Ok(())
}

pub(super) async fn truncated_entries_do_not_come_back<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    // Replace the suffix with fewer, as many, and more entries of another term.
    for count in [1, 7, 20] {
        let mut subject = Subject::with_entries(factory, 13).await?;
        subject.truncate(6).await?;
        subject.append_next(4, count).await?;
        let what = format!("entries 6 to 12 truncated, then {count} others appended");
        subject.check_and_reopen(&what).await?;
        // Truncate the replacement too, and then again without reopening in between.
        subject.truncate(6).await?;
        subject.append_next(5, 1).await?;
        subject.truncate(4).await?;
        subject.append_next(6, 1).await?;
        subject.check_and_reopen(&format!("{what}, then truncated twice more")).await?;
    }
    Ok(())
}

pub(super) async fn truncation_to_the_purged_entry_empties_the_log<C, F>(
    factory: &F,
) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    for purged in [0, 5, 12] {
        let mut subject = Subject::with_entries(factory, 13).await?;
        subject.purge_to(purged).await?;
        subject.truncate(purged + 1).await?;
        let what = format!("12 entries purged up to {purged}, the remainder truncated");
        subject.check_and_reopen(&what).await?;
        subject.append_next(3, 2).await?;
        subject.check_and_reopen(&format!("{what}, then others appended")).await?;
    }
    Ok(())
}

pub(super) async fn truncation_behind_the_end_changes_nothing<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    let mut subject = Subject::new(factory).await?;
    subject.truncate(1).await?;
    subject.check_and_reopen("an empty log, truncated").await?;
    let mut subject = Subject::with_entries(factory, 13).await?;
    for from in [13, 14, 100] {
        subject.truncate(from).await?;
        subject.check(&format!("12 entries truncated from {from}")).await?;
    }
    subject.append_next(2, 2).await?;
    subject.check_and_reopen("12 entries truncated beyond their end").await
}

pub(super) async fn a_purge_removes_the_start_and_is_remembered<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    for upto in 1..12 {
        let mut subject = Subject::with_entries(factory, 13).await?;
        subject.purge_to(upto).await?;
        let what = format!("12 entries purged up to {upto}");
        subject.check_and_reopen(&what).await?;
        subject.append_next(2, 2).await?;
        subject.purge_to(upto + 2).await?;
        subject.check_and_reopen(&format!("{what}, then further")).await?;
    }
    Ok(())
}

pub(super) async fn a_purge_of_nothing_changes_nothing<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    let mut subject = Subject::new(factory).await?;
    subject.purge(LogId::ZERO).await?;
    subject.check_and_reopen("a new log, purged up to index 0").await?;
    let mut subject = Subject::with_entries(factory, 13).await?;
    for upto in [4, 12] {
        subject.purge_to(upto).await?;
        subject.purge_to(upto).await?;
        subject.check_and_reopen(&format!("12 entries purged up to {upto} twice")).await?;
    }
    subject.append_next(2, 2).await?;
    subject.check_and_reopen("an append after repeated purges").await
}

pub(super) async fn a_purge_to_the_last_entry_empties_the_log<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    let mut subject = Subject::with_entries(factory, 13).await?;
    subject.purge_to(12).await?;
    subject.check_and_reopen("12 entries purged up to the last").await?;
    subject.append_next(2, 1).await?;
    subject.check_and_reopen("one entry appended after a full purge").await?;
    subject.purge_to(13).await?;
    subject.check_and_reopen("a second full purge").await
}

pub(super) async fn a_purge_behind_the_end_begins_the_log_anew<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    // The log is new, has entries, is partly purged, or is fully purged.
    for (entries, purged) in [(0, 0), (12, 0), (12, 5), (12, 12)] {
        for upto in [13, 14, 1000] {
            let mut subject = Subject::with_entries(factory, entries + 1).await?;
            subject.purge_to(purged).await?;
            subject.purge(LogId::new(5, upto)).await?;
            let what = format!("{entries} entries, purged up to {purged}, then up to {upto}");
            subject.check_and_reopen(&what).await?;
            subject.append(mixed(factory, 5, upto + 1..upto + 4), 0).await?;
            subject.check_and_reopen(&format!("{what}, then others appended")).await?;
            subject.truncate(upto + 2).await?;
            subject.check_and_reopen(&format!("{what}, then truncated")).await?;
        }
    }
    Ok(())
}

pub(super) async fn a_large_purge_is_complete_at_once<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    let mut subject = Subject::new(factory).await?;
    subject.append(commands(factory, 1, 1..12_001), 0).await?;
    subject.purge_to(11_990).await?;
    // The store may reclaim the space later, but purged entries must be invisible at once.
    for start in [1, 2, 6_000, 11_989, 11_990] {
        let seen = subject.read(start..12_001, u64::MAX).await?;
        crate::conformance::verdict::ensure(
            seen.is_empty(),
            format!("reading {start}..12001 after a purge up to 11990: {:?}", seen.range()),
            "no entries",
        )?;
    }
    subject.append_next(2, 3).await?;
    subject.check_and_reopen("11990 of 12000 entries purged").await?;
    subject.truncate(11_995).await?;
    subject.append_next(3, 2).await?;
    subject.check_and_reopen("a truncation after a large purge").await
}

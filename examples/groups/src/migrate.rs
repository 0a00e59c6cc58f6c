//! Converts the data of earlier versions of this example: a `HostLog` in `log/`, and a snapshot file for each
//! counter. A new application does not need this file; it shows how to move from your own `Groups` to
//! `RedbGroups`.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use openconsensus::{AppliedState, Groups, LogId, PostcardCodec, RaftLogReader, RaftLogStorage, SessionRow};
use openconsensus_store_common::files;
use openconsensus_wal::disk::ReadOnly;
use openconsensus_wal::{HostLog, Identity, WalOptions, inspect};

use crate::{Counter, SUM, open};

/// The content of an old snapshot file.
#[derive(serde::Deserialize)]
struct OldState {
    sum: i64,
    sessions: BTreeMap<[u8; 24], Vec<u8>>,
    applied: AppliedState<Counter>,
}

/// Copies an old `dir` to `dir.new`, and then swaps the two. The old data remains in `dir.old`. After a crash
/// it starts over, or completes the swap.
pub(crate) async fn convert_old_layout(dir: &Path, host: u64) -> anyhow::Result<()> {
    let (old, new) = (dir.with_extension("old"), dir.with_extension("new"));
    if is_old(dir)? {
        ensure!(!old.try_exists()?, "{} is in the way", old.display());
        // Its lock keeps out a running host, and a second conversion.
        let log = HostLog::open(dir.join("log"), &Identity::new("counters", host), &WalOptions::default())?;
        if new.try_exists()? {
            // Only an interrupted conversion leaves nothing but these.
            for entry in fs::read_dir(&new)? {
                let name = entry?.file_name().to_string_lossy().into_owned();
                let is_own = name == "log" || name == "snapshots" || name.starts_with("groups.redb");
                ensure!(is_own, "{} is in the way", new.display());
            }
            fs::remove_dir_all(&new)?;
        }
        copy(&log, dir, &new, host).await?;
        // Checks that each log continues its state.
        open(&new, host)?;
        drop(log);
        files::rename(dir, &old)?;
    }
    if !dir.try_exists()? && old.try_exists()? && new.try_exists()? {
        files::rename(&new, dir)?;
        eprintln!("converted {}; its former content is in {}", dir.display(), old.display());
    }
    Ok(())
}

/// The log's cluster name tells the layouts apart, and makes the earlier versions reject the new one.
fn is_old(dir: &Path) -> anyhow::Result<bool> {
    let log = dir.join("log");
    if dir.join("groups.redb").try_exists()? || !inspect::exists(&log)? {
        return Ok(false);
    }
    Ok(inspect::verify(&ReadOnly::new(log))?.is_some_and(|log| log.header.identity.cluster == "counters"))
}

async fn copy(
    logs: &HostLog<Counter, PostcardCodec>,
    dir: &Path,
    new: &Path,
    host: u64,
) -> anyhow::Result<()> {
    let groups = open(new, host)?;
    let copy_group = async |group: u64| {
        let file = dir.join(group.to_string());
        if file.with_extension("removing").try_exists()? {
            return Ok(());
        }
        let (mut log, mut state) = groups.open(group, host).await?;
        copy_log(logs.group(group).await?, &mut log).await?;
        if file.try_exists()? {
            let OldState { sum, sessions, applied } =
                postcard::from_bytes(&fs::read(&file)?).with_context(|| file.display().to_string())?;
            let rows = sessions.into_iter().map(|(key, value)| SessionRow { key, value: Some(value) });
            state
                .import(applied, rows.collect(), move |tables| {
                    Ok(tables.open_table(SUM)?.insert((), sum).map(drop)?)
                })
                .await?;
        }
        Ok(())
    };
    // Concurrent groups share their fsyncs.
    stream::iter(logs.groups()).map(copy_group).buffer_unordered(64).try_collect().await
}

async fn copy_log(
    mut from: impl RaftLogStorage<Counter>,
    to: &mut impl RaftLogStorage<Counter>,
) -> anyhow::Result<()> {
    let state = from.load().await?;
    to.save_hard_state(state.hard_state).await?;
    if state.purged != LogId::ZERO {
        to.purge(state.purged).await?;
    }
    let (mut reader, mut next) = (from.reader(), state.purged.index + 1);
    while next <= state.last.index {
        let entries = reader.read(next..state.last.index + 1, 1 << 20).await?;
        next = entries.last().context("the log lacks an entry")?.index + 1;
        to.append(entries, 0).await?;
    }
    Ok(())
}

//! The restart time of a node with a long log, compared with a raw read of its files.

use std::path::{Path, PathBuf};

use openconsensus::{
    AppliedState, Config, Entries, Entry, HardState, Index, LogId, Membership, MembershipAt, Payload,
    PostcardCodec, Raft, RaftLogStorage, RoleName, TokioRuntime, Tuning,
};
use openconsensus_bench::{Failure, Sample, Stopwatch, resident_bytes};
use openconsensus_redb::{Identity, RedbLog};
use serde::{Deserialize, Serialize};

use super::blob::{Blob, Payload as Bytes};
use super::cold;
use super::machine::Table;
use super::network::{Net, Switch};
use super::nodes::{LogKind, TIMEOUT, base_config, chunks, open_wal};

/// A step that writes or reads a long log.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Restart {
    pub(crate) log: LogKind,
    pub(crate) folder: PathBuf,
    pub(crate) entries: u64,
    pub(crate) payload: usize,
    /// The number of terms that the entries span.
    pub(crate) terms: u64,
    pub(crate) what: What,
}

/// A step, run in its own process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum What {
    /// Writes the log.
    Fill,
    /// Reads the log's files sequentially.
    Files,
    /// Opens the log store.
    Store,
    /// Starts a node with an up-to-date state machine, and waits until it leads and has served a read.
    Node,
}

/// The node is the only voter, so its restart depends on no peer.
fn membership() -> MembershipAt<Blob> {
    MembershipAt {
        log_id: LogId::new(1, 1),
        membership: Membership::of_voters([(1, "node-1:1".into())].into()),
    }
}

impl Restart {
    fn term(&self, index: Index) -> u64 {
        1 + index * self.terms / (self.entries + 1)
    }

    fn last(&self) -> LogId {
        LogId::new(self.term(self.entries), self.entries)
    }

    fn path(&self) -> PathBuf {
        self.folder.join("log")
    }
}

pub(crate) async fn run(task: Restart) -> Result<Sample, Failure> {
    match task.what {
        What::Fill => {
            std::fs::create_dir_all(&task.folder)?;
            let watch = Stopwatch::start();
            match task.log {
                LogKind::Memory => return Err("an in-memory log does not survive a restart".into()),
                LogKind::Redb => fill(&task, open_redb(&task.path())?).await?,
                LogKind::Wal => fill(&task, open_wal(&task.path(), 1)?).await?,
            }
            let bytes: u64 = cold::files(&task.folder)?.iter().map(|(_, bytes)| bytes).sum();
            let seconds = watch.stop().wall.as_secs_f64();
            Ok(Sample::new().with("mib_per_s", mib(bytes) / seconds).with("files_mib", mib(bytes)))
        }
        What::Files => {
            measure(&task, async |task: &Restart| {
                cold::read_all(&task.folder)?;
                Ok(())
            })
            .await
        }
        What::Store => match task.log {
            LogKind::Memory => Err("an in-memory log does not survive a restart".into()),
            LogKind::Redb => measure(&task, async |task| load(task, open_redb(&task.path())?).await).await,
            LogKind::Wal => measure(&task, async |task| load(task, open_wal(&task.path(), 1)?).await).await,
        },
        What::Node => match task.log {
            LogKind::Memory => Err("an in-memory log does not survive a restart".into()),
            LogKind::Redb => measure(&task, async |task| start(task, open_redb(&task.path())?).await).await,
            LogKind::Wal => measure(&task, async |task| start(task, open_wal(&task.path(), 1)?).await).await,
        },
    }
}

fn open_redb(path: &Path) -> Result<RedbLog<Blob>, Failure> {
    Ok(RedbLog::open_with_codec(
        path,
        &Identity::new("scaling", 1),
        PostcardCodec,
        &openconsensus_redb::Options::default(),
    )?)
}

/// Evicts the log from the page cache, then times `what`. Its result is kept alive until memory has been
/// measured.
async fn measure<T>(
    task: &Restart,
    what: impl AsyncFnOnce(&Restart) -> Result<T, Failure>,
) -> Result<Sample, Failure> {
    cold::evict(&task.folder)?;
    let bytes: u64 = cold::files(&task.folder)?.iter().map(|(_, bytes)| bytes).sum();
    let from_device = cold::device_bytes()?;
    let watch = Stopwatch::start();
    let result = what(task).await?;
    let elapsed = watch.stop();
    let resident = resident_bytes()?;
    drop(result);
    Ok(Sample::new()
        .with("mib_per_s", mib(bytes) / elapsed.wall.as_secs_f64())
        .with("wall_s", elapsed.wall.as_secs_f64())
        .with("cpu_s", elapsed.processor.as_secs_f64())
        .with("device_mib", mib(cold::device_bytes()? - from_device))
        .with("resident_mib", mib(resident))
        .with("peak_mib", mib(cold::resident_peak_bytes()?)))
}

fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

/// Writes a membership entry followed by commands, as a node would.
async fn fill<L: RaftLogStorage<Blob>>(task: &Restart, mut log: L) -> Result<(), Failure> {
    log.load().await?;
    log.save_hard_state(HardState {
        term: task.term(task.entries),
        voted_for: Some(1),
        commit: 0,
        ..HardState::default()
    })
    .await?;
    // The size of a group commit under load.
    let batch = (1 << 20) / task.payload.max(1) as u64;
    for range in chunks(1..task.entries + 1, batch.max(1)) {
        let commit = range.start - 1;
        let entry = |index| {
            Entry::new(
                LogId::new(task.term(index), index),
                match index {
                    1 => Payload::Membership(membership().membership),
                    _ => Payload::Command(Bytes::new(index, task.payload)),
                },
            )
        };
        log.append(Entries::from(range.map(entry).collect::<Vec<_>>()), commit).await?;
    }
    Ok(())
}

async fn load<L: RaftLogStorage<Blob>>(task: &Restart, mut log: L) -> Result<L, Failure> {
    let state = log.load().await?;
    if state.last.index < task.entries {
        return Err(format!("the log ends with {}, before entry {}", state.last, task.entries).into());
    }
    Ok(log)
}

async fn start<L: RaftLogStorage<Blob>>(task: &Restart, log: L) -> Result<Raft<Blob>, Failure> {
    let applied =
        AppliedState { last_applied: task.last(), time: Default::default(), membership: membership() };
    let config = Config {
        // The only voter need not wait for others.
        election_timeout_ms: 10,
        snapshot_after_entries: None,
        snapshot_after_bytes: None,
        tuning: Tuning { heartbeat_interval_ms: Some(5), ..base_config().tuning },
        ..base_config()
    };
    let network = Net::Call { id: 1, switch: Switch::default() };
    let raft = Raft::start(1, config, TokioRuntime, network, log, Table::up_to_date(applied)).await?;
    raft.wait(TIMEOUT).role(RoleName::Leader).await?;
    raft.read().await?;
    Ok(raft)
}

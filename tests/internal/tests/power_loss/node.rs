//! The scenario of a node's log and state machine: it votes, appends, applies, builds, installs and removes
//! snapshots, makes its state durable, and purges.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::Path;

use bytes::Bytes;
use futures::executor::block_on;
use futures::{TryStreamExt, stream};
use openconsensus::{
    AppliedState, ApplyBatch, Entries, Entry, HardState, Index, LogId, Payload, RaftLogReader,
    RaftLogStorage, RaftStateMachine, Snapshot, SnapshotMeta, snapshot_stream,
};
use openconsensus_memstore::kv::{Command, Kv};

use super::{Acknowledged, Scenario, acknowledge, ensure, temporary};

pub(super) type Pairs = BTreeMap<String, Vec<u8>>;

/// Two appends overflow a segment of 64 KiB.
const APPEND_ENTRIES: u64 = 4;
const VALUE_BYTES: usize = 8000;
const KEYS: u64 = 3;
/// The leader has snapshots at the multiples of this index.
const SNAPSHOT_INTERVAL: u64 = 20;

pub(super) trait Store {
    type Log: RaftLogStorage<Kv>;
    type Machine: RaftStateMachine<Kv>;

    fn open(dir: &Path) -> io::Result<(Self::Log, Self::Machine)>;

    fn pairs(machine: &Self::Machine) -> io::Result<Pairs>;

    /// Whether compaction has yet to replace files in `dir`. Valid only for a new node that has applied three
    /// batches.
    fn is_compacting(_dir: &Path) -> bool {
        false
    }
}

pub(super) struct Node<S: Store> {
    pub(super) log: S::Log,
    pub(super) machine: S::Machine,
}

impl<S: Store> Scenario for Node<S> {
    fn run(root: &Path) -> io::Result<()> {
        block_on(Self::open(root)?.work())
    }

    fn check(root: &Path, acknowledged: &Acknowledged) -> io::Result<()> {
        block_on(Self::open(root)?.verify(acknowledged))
    }
}

impl<S: Store> Node<S> {
    pub(super) fn open(root: &Path) -> io::Result<Self> {
        S::open(&root.join("cluster/node")).map(|(log, machine)| Self { log, machine })
    }

    async fn work(&mut self) -> io::Result<()> {
        // A node acts on its recovered state: it acknowledges its entries to the leader, and purges up to its
        // snapshot.
        let found = self.log.load().await?;
        acknowledge("term", found.hard_state.term);
        acknowledge("entry", found.last.index);
        if let Some(snapshot) = self.machine.current_snapshot().await?
            && found.purged.index < snapshot.meta.last.index
        {
            self.purge(snapshot.meta.last).await?;
        }
        let term = found.hard_state.term + 1;
        self.log.save_hard_state(HardState { term, voted_for: Some(1), ..HardState::default() }).await?;
        acknowledge("term", term);
        self.append_and_apply().await?;
        let built = self.machine.build_snapshot().await?.last;
        acknowledge("snapshot", built.index);
        self.purge(built).await?;
        let last = self.append_and_apply().await?;
        let snapshot = leader_snapshot::<S>((last + 1).next_multiple_of(SNAPSHOT_INTERVAL)).await?;
        let installed = snapshot.meta.last;
        self.machine.install_snapshot(snapshot).await?;
        acknowledge("snapshot", installed.index);
        self.purge(installed).await?;
        let last = self.append_and_apply().await?;
        let Some(flushing) = self.machine.make_durable() else { return Ok(()) };
        flushing.await?;
        self.purge(LogId::new(1, last)).await?;
        acknowledge("removal", installed.index);
        self.machine.remove_snapshot().await?;
        self.append_and_apply().await.map(drop)
    }

    pub(super) async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.log.purge(upto).await?;
        acknowledge("entry", upto.index);
        Ok(())
    }

    pub(super) async fn append_and_apply(&mut self) -> io::Result<Index> {
        let found = self.log.load().await?.last.index;
        let last = found + APPEND_ENTRIES;
        self.log.append(entries(found + 1..last + 1), 0).await?;
        acknowledge("entry", last);
        let applied = self.machine.applied_state().await?;
        self.machine
            .apply(ApplyBatch::new(&applied, entries(applied.last_applied.index + 1..last + 1)))
            .await?;
        Ok(last)
    }

    async fn verify(&mut self, acknowledged: &Acknowledged) -> io::Result<()> {
        let log = self.log.load().await?;
        acknowledged.check("term", log.hard_state.term)?;
        acknowledged.check("entry", log.last.index)?;
        let range = log.purged.index + 1..log.last.index + 1;
        let found = self.log.reader().read(range.clone(), u64::MAX).await?;
        ensure(found == entries(range), "the log has wrong entries")?;
        let applied = self.machine.applied_state().await?.last_applied.index;
        ensure(
            log.purged.index <= applied,
            format!("the state is at {applied}, the log purged to {}", log.purged),
        )?;
        ensure(S::pairs(&self.machine)? == (1..=applied).map(pair).collect(), "the state has wrong rows")?;
        if 0 < acknowledged.get("snapshot") {
            let Some(snapshot) = self.machine.current_snapshot().await? else {
                return acknowledged.check("snapshot", acknowledged.get("removal"));
            };
            acknowledged.check("snapshot", snapshot.meta.last.index)?;
            snapshot.data.try_collect::<Vec<_>>().await?;
        }
        Ok(())
    }
}

/// The leader's snapshot at `last`.
async fn leader_snapshot<S: Store>(last: Index) -> io::Result<Snapshot<Kv>> {
    let batch = ApplyBatch::new(&AppliedState::default(), entries(1..last + 1));
    let dir = temporary()?;
    let (_log, mut leader) = S::open(dir.path())?;
    leader.apply(batch.clone()).await?;
    leader.build_snapshot().await?;
    let chunks: Vec<_> = leader.current_snapshot().await?.unwrap().data.try_collect().await?;
    let bytes = Bytes::from(chunks.concat());
    let meta = SnapshotMeta::of(batch.applied_state(), Some(bytes.len() as u64));
    Ok(Snapshot { meta, data: snapshot_stream(stream::iter([Ok(bytes)])) })
}

fn pair(index: Index) -> (String, Vec<u8>) {
    ((index % KEYS).to_string(), vec![(index % 128) as u8; VALUE_BYTES])
}

fn entries(range: Range<Index>) -> Entries<Kv> {
    let entry = |index| {
        let (key, value) = pair(index);
        Entry::new(LogId::new(1, index), Payload::Command(Command::Put { key, value }))
    };
    range.map(entry).collect::<Vec<_>>().into()
}

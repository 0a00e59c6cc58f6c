//! `MemStateMachine`: a key-value state machine in memory, volatile or persistent.

use std::io;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;

use bytes::Bytes;
use futures::{StreamExt, future, stream};
use openconsensus::{
    AppliedState, ApplyBatch, BoxFuture, PostcardCodec, RaftStateMachine, SessionRow, Sessions, Snapshot,
    SnapshotMeta, StateDigest, snapshot_stream,
};
use rpds::RedBlackTreeMapSync;

use crate::kv::{self, Kv, KvMap, Response};
use crate::reader::{KvReader, KvView};
use crate::snapshot::{self, Decoder};

/// A digest yields to other tasks after this many pairs.
const PAIRS_PER_POLL: u64 = 256;

/// An in-memory key-value state machine.
///
/// A *volatile* one restarts empty and recovers from the snapshot on its [`KvDisk`] and the log. A
/// *persistent* one also keeps its state there.
#[derive(Debug)]
pub struct MemStateMachine {
    reader: KvReader,
    disk: KvDisk,
    /// The number of entries by which the stored state may lag, or `None` if it is volatile.
    disk_lag_entries_max: Option<u64>,
}

/// The simulated disk of a [`MemStateMachine`]. It keeps the latest snapshot, and the state of a persistent
/// state machine, across restarts. Clones share the data.
#[derive(Clone, Debug, Default)]
pub struct KvDisk {
    data: Arc<Mutex<DiskData>>,
}

#[derive(Clone, Debug, Default)]
struct DiskData {
    snapshot: Option<StoredSnapshot>,
    /// The state of a persistent state machine.
    state: KvView,
}

#[derive(Clone, Debug)]
struct StoredSnapshot {
    meta: SnapshotMeta<Kv>,
    chunks: Arc<[StoredChunk]>,
}

/// A snapshot chunk with its checksum.
#[derive(Clone, Debug)]
struct StoredChunk {
    bytes: Bytes,
    checksum: u32,
}

impl StoredChunk {
    fn new(bytes: Bytes) -> Self {
        let checksum = crc32fast::hash(&bytes);
        Self { bytes, checksum }
    }

    /// Verifies the checksum and returns the bytes. `number` is for the error message.
    fn read(&self, number: usize) -> io::Result<Bytes> {
        let actual = crc32fast::hash(&self.bytes);
        if actual != self.checksum {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!(
                    "chunk {number} of the snapshot in memory is corrupt: its checksum is {actual:08x}, not \
                     {:08x}",
                    self.checksum
                ),
            ));
        }
        Ok(self.bytes.clone())
    }
}

impl KvDisk {
    /// An empty disk.
    pub fn new() -> Self {
        Self::default()
    }

    /// An independent copy of the disk.
    pub fn copy(&self) -> Self {
        Self { data: Arc::new(Mutex::new(self.lock().clone())) }
    }

    /// The metadata of the current snapshot.
    pub fn snapshot(&self) -> Option<SnapshotMeta<Kv>> {
        self.lock().snapshot.as_ref().map(|snapshot| snapshot.meta.clone())
    }

    /// Flips a bit of the current snapshot, if there is one, to test corruption handling.
    #[doc(alias = "corrupt_snapshot")]
    pub fn damage_snapshot(&self) {
        if let Some(snapshot) = &mut self.lock().snapshot {
            let mut chunks = snapshot.chunks.to_vec();
            if let Some(chunk) = chunks.last_mut() {
                let mut bytes = chunk.bytes.to_vec();
                let middle = bytes.len() / 2;
                bytes[middle] ^= 1;
                chunk.bytes = bytes.into();
            }
            snapshot.chunks = chunks.into();
        }
    }

    /// Ignores poisoning: every update is a single assignment.
    fn lock(&self) -> MutexGuard<'_, DiskData> {
        self.data.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl MemStateMachine {
    /// A state machine that starts empty, and stores only its snapshot on `disk`.
    pub fn volatile(disk: &KvDisk) -> Self {
        Self { reader: KvReader::default(), disk: disk.clone(), disk_lag_entries_max: None }
    }

    /// A state machine that starts from the state on `disk`, and stores every change there.
    pub fn persistent(disk: &KvDisk) -> Self {
        Self::persistent_with_lag(disk, 0)
    }

    /// Like [`persistent`](Self::persistent), but the stored state may lag by up to `entries`, as in a
    /// database that does not fsync every commit.
    pub fn persistent_with_lag(disk: &KvDisk, entries: u64) -> Self {
        let state = disk.lock().state.clone();
        Self { reader: KvReader::new(state), disk: disk.clone(), disk_lag_entries_max: Some(entries) }
    }

    /// Returns a concurrent reader. Call it before passing the state machine to the node.
    pub fn reader(&self) -> KvReader {
        self.reader.clone()
    }

    /// Stores `state` if the stored one lags by more than the limit.
    fn save(&self, state: &KvView) {
        let Some(lag_max) = self.disk_lag_entries_max else { return };
        let mut disk = self.disk.lock();
        if disk.state.last_applied().index + lag_max < state.last_applied().index {
            disk.state = state.clone();
        }
    }
}

impl Default for MemStateMachine {
    /// A volatile state machine with a new disk.
    fn default() -> Self {
        Self::volatile(&KvDisk::new())
    }
}

impl RaftStateMachine<Kv> for MemStateMachine {
    async fn applied_state(&mut self) -> io::Result<AppliedState<Kv>> {
        Ok(self.reader.view().applied_state().clone())
    }

    async fn sessions(&mut self) -> io::Result<Option<Sessions<Kv>>> {
        let state = self.reader.view();
        let rows = state.sessions.iter().map(|(key, value)| Ok((*key, value.clone())));
        Sessions::load::<PostcardCodec>(rows).map(Some)
    }

    fn apply_may_block(&self) -> bool {
        false
    }

    async fn apply(&mut self, batch: ApplyBatch<Kv>) -> io::Result<Vec<Response>> {
        let next = self.reader.last_applied().index + 1;
        if let Some(first) = batch.entries().first()
            && first.index != next
        {
            return Err(invalid(format!("entry {first} cannot be applied: the next one is at {next}")));
        }
        let responses = self.reader.update(|state| {
            let mut map = PairsMut(&mut state.pairs);
            let responses = batch
                .commands()
                .map(|(_, command)| kv::apply_command(&mut map, command))
                .collect::<io::Result<Vec<_>>>()?;
            for SessionRow { key, value } in batch.session_rows::<PostcardCodec>(&responses)? {
                match value {
                    Some(value) => state.sessions.insert_mut(key, value.into()),
                    None => drop(state.sessions.remove_mut(&key)),
                }
            }
            state.applied = Arc::new(batch.applied_state().clone());
            io::Result::Ok(responses)
        })?;
        self.save(&self.reader.view());
        Ok(responses)
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<Kv>>> {
        let state = self.reader.view();
        let disk = self.disk.clone();
        Box::pin(async move {
            let mut chunks = Vec::new();
            for chunk in snapshot::encode(&state) {
                chunks.push(chunk?);
                yield_now().await;
            }
            let snapshot = StoredSnapshot::new(snapshot::meta_of(&state), chunks);
            let meta = snapshot.meta.clone();
            let mut disk = disk.lock();
            // A newer snapshot may have been installed during the build.
            if disk.snapshot.as_ref().is_none_or(|current| current.meta.last <= meta.last) {
                disk.snapshot = Some(snapshot);
            }
            Ok(meta)
        })
    }

    fn state_digest(&mut self) -> BoxFuture<'static, io::Result<StateDigest>> {
        let pairs = self.reader.view().pairs;
        Box::pin(async move {
            let mut digest = StateDigest::default();
            for (count, (key, value)) in (1_u64..).zip(pairs.iter()) {
                digest.add_row(&[key.as_bytes(), value]);
                if count.is_multiple_of(PAIRS_PER_POLL) {
                    yield_now().await;
                }
            }
            Ok(digest)
        })
    }

    async fn current_snapshot(&mut self) -> io::Result<Option<Snapshot<Kv>>> {
        let snapshot = self.disk.lock().snapshot.clone();
        Ok(snapshot.map(|StoredSnapshot { meta, chunks }| {
            let chunks = (0..chunks.len()).map(move |number| chunks[number].read(number));
            Snapshot { meta, data: snapshot_stream(stream::iter(chunks)) }
        }))
    }

    async fn install_snapshot(&mut self, snapshot: Snapshot<Kv>) -> io::Result<()> {
        let Snapshot { meta, mut data } = snapshot;
        let last_applied = self.reader.last_applied();
        if meta.last.index < last_applied.index {
            return Err(invalid(format!(
                "a snapshot that ends with {} cannot replace the state at {last_applied}, which is later",
                meta.last
            )));
        }
        let mut decoder = Decoder::new(meta.clone());
        let mut chunks = Vec::new();
        while let Some(chunk) = data.next().await {
            let chunk = chunk?;
            decoder.add(&chunk)?;
            chunks.push(chunk);
        }
        let state = decoder.finish()?;
        let mut disk = self.disk.lock();
        disk.snapshot = Some(StoredSnapshot::new(meta, chunks));
        if self.disk_lag_entries_max.is_some() {
            disk.state = state.clone();
        }
        let before = self.reader.update(|current| std::mem::replace(current, state));
        drop(before);
        Ok(())
    }
}

impl StoredSnapshot {
    fn new(meta: SnapshotMeta<Kv>, chunks: Vec<Bytes>) -> Self {
        let size = chunks.iter().map(|chunk| chunk.len() as u64).sum();
        let chunks = chunks.into_iter().map(StoredChunk::new).collect();
        Self { meta: SnapshotMeta { size_bytes: Some(size), ..meta }, chunks }
    }
}

/// Adapts the pairs of a state to [`KvMap`].
struct PairsMut<'a>(&'a mut RedBlackTreeMapSync<String, Bytes>);

impl KvMap for PairsMut<'_> {
    fn get(&self, key: &str) -> io::Result<Option<Vec<u8>>> {
        Ok(self.0.get(key).map(|value| value.to_vec()))
    }

    fn put(&mut self, key: &str, value: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let before = self.get(key)?;
        self.0.insert_mut(key.to_string(), Bytes::copy_from_slice(value));
        Ok(before)
    }

    fn delete(&mut self, key: &str) -> io::Result<Option<Vec<u8>>> {
        let before = self.get(key)?;
        self.0.remove_mut(key);
        Ok(before)
    }
}

/// Yields to the other futures of the task, so that building a snapshot does not stall `apply`.
async fn yield_now() {
    let mut has_yielded = false;
    let yielding = future::poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    });
    pin!(yielding).await;
}

fn invalid(what: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, what)
}

#[cfg(test)]
mod tests;

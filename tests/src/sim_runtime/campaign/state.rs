//! The application of a campaign: the key-value commands of `openconsensus-memstore`, on nodes with election
//! priorities.

use std::collections::BTreeMap;
use std::future::ready;
use std::io;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures::{TryStreamExt, stream};
use openconsensus::{
    AppliedState, ApplyBatch, BoxFuture, Index, PostcardCodec, RaftStateMachine, SessionRow, Sessions,
    Snapshot, SnapshotMeta, StateDigest, TypeConfig, snapshot_stream,
};
use openconsensus_memstore::kv::{self, Command, KvMap, Response};

use crate::cluster::StateKind;
use crate::sim_runtime::hosts::lock;

/// A put to this key counts as [`LARGE_BYTES`], and costs no more to simulate than any other.
pub(in crate::sim_runtime) const LARGE_KEY: &str = "large";
pub(in crate::sim_runtime) const LARGE_BYTES: u64 = 1000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::sim_runtime) struct RankedKv;

impl TypeConfig for RankedKv {
    type Command = Command;
    type Response = Response;
    type NodeId = u64;
    /// The election priority.
    type Node = u32;

    fn election_priority(_: u64, priority: &u32) -> u32 {
        *priority
    }

    fn command_bytes(command: &Command) -> u64 {
        match command {
            Command::Put { key, .. } if key == LARGE_KEY => LARGE_BYTES,
            command => command.size_bytes(),
        }
    }
}

/// The state of one replica. Clones share the data.
#[derive(Clone, Default)]
pub(in crate::sim_runtime) struct Reader(Arc<Mutex<State>>);

impl Reader {
    pub(in crate::sim_runtime) fn get(&self, key: &str) -> Option<Vec<u8>> {
        lock(&self.0).pairs.get(key).cloned()
    }

    pub(in crate::sim_runtime) fn applied(&self) -> Index {
        lock(&self.0).applied.last_applied.index
    }
}

#[derive(Clone, Default)]
struct State {
    applied: AppliedState<RankedKv>,
    pairs: BTreeMap<String, Vec<u8>>,
    sessions: BTreeMap<[u8; 24], Bytes>,
}

/// What a [`Machine`] keeps across a restart.
#[derive(Clone, Default)]
pub(super) struct Saved {
    state: State,
    snapshot: Option<State>,
}

/// The state that a snapshot shows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::sim_runtime) enum View {
    AtCall,
    AtEnd,
    /// It may be empty, or older than the current snapshot.
    LastFlush,
}

impl View {
    pub(in crate::sim_runtime) fn of(node: u64) -> Self {
        [Self::AtCall, Self::AtEnd, Self::LastFlush][node as usize % 3]
    }

    /// How many applied entries a snapshot may omit, if each batch has one.
    pub(in crate::sim_runtime) fn omitted_entries_max(self) -> u64 {
        if self == Self::LastFlush { FLUSH_ENTRIES } else { 0 }
    }
}

/// A flush precedes the first batch after this many entries.
const FLUSH_ENTRIES: u64 = 16;

pub(in crate::sim_runtime) struct Machine {
    pub(super) reader: Reader,
    saved: Arc<Mutex<Saved>>,
    /// By how many entries the saved state may lag. `None` if only snapshots are saved.
    lag_max: Option<u64>,
    view: View,
    flushed: State,
    /// Whether it implements `make_durable`. Without a `lag_max`, nothing else saves the state.
    pub(super) is_stored_once: bool,
}

impl Machine {
    pub(super) fn open(saved: Arc<Mutex<Saved>>, kind: StateKind, view: View) -> Self {
        let lag_max = match kind {
            StateKind::Volatile => None,
            StateKind::Persistent => Some(0),
            StateKind::Lagging(entries) => Some(entries),
        };
        let reader = Reader(Arc::new(Mutex::new(lock(&saved).state.clone())));
        Self { reader, saved, lag_max, view, flushed: State::default(), is_stored_once: false }
    }
}

impl RaftStateMachine<RankedKv> for Machine {
    async fn applied_state(&mut self) -> io::Result<AppliedState<RankedKv>> {
        Ok(lock(&self.reader.0).applied.clone())
    }

    async fn sessions(&mut self) -> io::Result<Option<Sessions<RankedKv>>> {
        let rows = lock(&self.reader.0).sessions.clone();
        Sessions::load::<PostcardCodec>(rows.into_iter().map(Ok)).map(Some)
    }

    fn apply_may_block(&self) -> bool {
        false
    }

    async fn apply(&mut self, batch: ApplyBatch<RankedKv>) -> io::Result<Vec<Response>> {
        let state = &mut *lock(&self.reader.0);
        let next = state.applied.last_applied.index + 1;
        assert_eq!(batch.entries().range().start, next, "a batch must continue the state");
        if self.view == View::LastFlush && self.flushed.applied.last_applied.index + FLUSH_ENTRIES < next {
            self.flushed = state.clone();
        }
        let responses = batch.commands().map(|(_, command)| kv::apply_command(state, command));
        let responses: Vec<Response> = responses.collect::<io::Result<_>>()?;
        for SessionRow { key, value } in batch.session_rows::<PostcardCodec>(&responses)? {
            match value {
                Some(value) => state.sessions.insert(key, value.into()),
                None => state.sessions.remove(&key),
            };
        }
        state.applied = batch.applied_state().clone();
        let mut saved = lock(&self.saved);
        let lag = state.applied.last_applied.index - saved.state.applied.last_applied.index;
        if self.lag_max.is_some_and(|lag_max| lag_max < lag) {
            saved.state = state.clone();
        }
        Ok(responses)
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<RankedKv>>> {
        let (reader, saved) = (self.reader.clone(), self.saved.clone());
        let state = match self.view {
            View::AtCall => Some(lock(&reader.0).clone()),
            View::AtEnd => None,
            View::LastFlush => Some(self.flushed.clone()),
        };
        Box::pin(async move {
            let state = state.unwrap_or_else(|| lock(&reader.0).clone());
            let (meta, current) = (SnapshotMeta::of(&state.applied, None), &mut lock(&saved).snapshot);
            // A newer snapshot may have been installed during the build.
            if current.as_ref().is_none_or(|current| current.applied.last_applied <= meta.last) {
                *current = Some(state);
            }
            Ok(meta)
        })
    }

    fn make_durable(&mut self) -> Option<BoxFuture<'static, io::Result<()>>> {
        if !self.is_stored_once {
            return None;
        }
        self.flushed = lock(&self.reader.0).clone();
        let (state, saved) = (self.flushed.clone(), self.saved.clone());
        Some(Box::pin(async move {
            let mut saved = lock(&saved);
            if saved.state.applied.last_applied < state.applied.last_applied {
                saved.state = state;
            }
            Ok(())
        }))
    }

    async fn remove_snapshot(&mut self) -> io::Result<()> {
        let mut saved = lock(&self.saved);
        let removed = saved.snapshot.take().map(|snapshot| snapshot.applied.last_applied);
        assert!(
            removed <= Some(saved.state.applied.last_applied),
            "the durable state must cover a removed snapshot"
        );
        Ok(())
    }

    fn state_digest(&mut self) -> BoxFuture<'static, io::Result<StateDigest>> {
        let mut digest = StateDigest::default();
        lock(&self.reader.0).pairs.iter().for_each(|(key, value)| digest.add_row(&[key.as_bytes(), value]));
        Box::pin(ready(Ok(digest)))
    }

    async fn current_snapshot(&mut self) -> io::Result<Option<Snapshot<RankedKv>>> {
        let Some(State { applied, pairs, sessions }) = &lock(&self.saved).snapshot else { return Ok(None) };
        let rows: Vec<_> = sessions.iter().map(|(key, value)| (key, &value[..])).collect();
        let bytes = serde_json::to_vec(&(applied, pairs, rows))?;
        let data = snapshot_stream(stream::iter([Ok(bytes.into())]));
        Ok(Some(Snapshot { meta: SnapshotMeta::of(applied, None), data }))
    }

    async fn install_snapshot(&mut self, snapshot: Snapshot<RankedKv>) -> io::Result<()> {
        assert!(self.reader.applied() <= snapshot.meta.last.index, "a snapshot must not undo entries");
        let chunks: Vec<Bytes> = snapshot.data.try_collect().await?;
        let (applied, pairs, rows): (_, _, Vec<(_, Vec<u8>)>) = serde_json::from_slice(&chunks.concat())?;
        let sessions = rows.into_iter().map(|(key, value)| (key, value.into())).collect();
        let (state, mut saved) = (State { applied, pairs, sessions }, lock(&self.saved));
        saved.snapshot = Some(state.clone());
        if self.lag_max.is_some() {
            saved.state = state.clone();
        }
        *lock(&self.reader.0) = state;
        Ok(())
    }
}

impl KvMap for State {
    fn get(&self, key: &str) -> io::Result<Option<Vec<u8>>> {
        Ok(self.pairs.get(key).cloned())
    }

    fn put(&mut self, key: &str, value: &[u8]) -> io::Result<Option<Vec<u8>>> {
        Ok(self.pairs.insert(key.to_owned(), value.to_vec()))
    }

    fn delete(&mut self, key: &str) -> io::Result<Option<Vec<u8>>> {
        Ok(self.pairs.remove(key))
    }
}

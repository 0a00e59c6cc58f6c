//! `Recorded`: wraps the store of an application, and records applied commands for subscriptions.

use std::io;
use std::ops::Deref;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use openconsensus::{
    ApplyBatch, ClusterId, Entries, Index, LogId, LogTime, MessagePackOptions, Observed, StateChange,
    TypeConfig,
};
use openconsensus_store_state::StoredConfig;

use super::saved;
use crate::server::history::{HISTORY_BYTES, History};
use crate::store::{Identity, Inspection, OpenError, Opened, Store, StoreOptions};
use crate::{Application, Error, NodeBuilder};

/// The memory that a batch takes besides its entries and responses, roughly.
const BATCH_OVERHEAD_BYTES: u64 = 256;

/// The store `S`, with a history of the latest applied commands in memory, which a graceful stop saves. The
/// node of every [`Application`] has one. It dereferences to `S`.
#[derive(Debug)]
pub struct Recorded<S> {
    store: S,
    /// Atomic because a builder shares its store with the nodes that it has started.
    history_bytes_max: AtomicUsize,
}

impl<S> Recorded<S> {
    /// As [`NodeBuilder::history_bytes_max`].
    #[must_use]
    pub fn history_bytes_max(self, bytes: usize) -> Self {
        Self { history_bytes_max: bytes.into(), ..self }
    }
}

impl<A: Application> NodeBuilder<A> {
    /// Limits the commands and responses that the node retains for subscribers that lag or reconnect. The
    /// default is 32 MiB. They take up to twice as much memory, because entries also cache their encoding.
    pub fn history_bytes_max(self, bytes: usize) -> Self {
        self.store.history_bytes_max.store(bytes, Ordering::Relaxed);
        self
    }
}

impl<S> From<S> for Recorded<S> {
    fn from(store: S) -> Self {
        Self { store, history_bytes_max: HISTORY_BYTES.into() }
    }
}

impl<S: Default> Default for Recorded<S> {
    fn default() -> Self {
        S::default().into()
    }
}

impl<S> Deref for Recorded<S> {
    type Target = S;

    fn deref(&self) -> &S {
        &self.store
    }
}

impl<S: Store<Types: StoredConfig>> Store for Recorded<S> {
    type Types = S::Types;
    type Codec = S::Codec;
    type Log = S::Log;
    type StateMachine = Observed<S::StateMachine, OnChange<S::Types>>;
    type Reader = RecordedReader<S::Types, S::Reader>;

    const FILES: Option<&'static [&'static str]> = S::FILES;

    fn exists(&self, dir: &Path) -> Result<bool, Error> {
        self.store.exists(dir)
    }

    fn open(&self, dir: &Path, identity: &Identity, options: &StoreOptions) -> Result<Opened<Self>, Error> {
        self.store.open(dir, identity, options).map(|opened| self.wrap(dir, opened))
    }

    fn verify_log(&self, dir: &Path) -> Result<Identity, OpenError> {
        self.store.verify_log(dir)
    }

    fn open_without_log(
        &self,
        dir: &Path,
        identity: &Identity,
        options: &StoreOptions,
    ) -> Result<Opened<Self>, OpenError> {
        self.store.open_without_log(dir, identity, options).map(|opened| self.wrap(dir, opened))
    }

    fn inspect(&self, dir: &Path) -> Result<Option<Inspection<Self::Types>>, Error> {
        self.store.inspect(dir)
    }

    fn explain(&self, dir: &Path, error: &OpenError) -> String {
        self.store.explain(dir, error)
    }

    fn save_history(&self, dir: &Path, reader: &Self::Reader, cluster: ClusterId) -> io::Result<()> {
        let last = *reader.last_applied.lock().unwrap_or_else(PoisonError::into_inner);
        saved::save(dir, &reader.history, cluster, last)
    }
}

impl<S: Store<Types: StoredConfig>> Recorded<S> {
    fn wrap(&self, dir: &Path, (log, machine, reader): Opened<S>) -> Opened<Self> {
        let history = Arc::new(History::new(self.history_bytes_max.load(Ordering::Relaxed)));
        let (loaded, last_applied) = (saved::load(dir, &history), Arc::<Mutex<LogId>>::default());
        let reader = RecordedReader { reader, history: history.clone(), last_applied: last_applied.clone() };
        let on_change = move |change: StateChange<'_, S::Types>| {
            let mut last = last_applied.lock().unwrap_or_else(PoisonError::into_inner);
            match change {
                StateChange::Applied { batch, responses, .. } => {
                    record(&history, batch, responses);
                    *last = batch.entries().at(history.last()).map_or(*last, |entry| entry.stamp().log_id);
                }
                StateChange::Replaced { applied, .. } => {
                    *last = applied.last_applied;
                    if loaded != Some((applied.membership.membership.cluster(), *last))
                        || history.last() != last.index
                    {
                        history.reset(last.index);
                    }
                }
                _ => {}
            }
        };
        (log, Observed::<_, OnChange<S::Types>>::new(machine, Box::new(on_change)), reader)
    }
}

/// The reader of a [`Recorded`] store. It dereferences to the inner store's reader.
#[derive(Clone, Debug)]
pub struct RecordedReader<C: TypeConfig, R> {
    reader: R,
    pub(super) history: Arc<History<AppliedBatch<C>>>,
    last_applied: Arc<Mutex<LogId>>,
}

impl<C: TypeConfig, R> Deref for RecordedReader<C, R> {
    type Target = R;

    fn deref(&self) -> &R {
        &self.reader
    }
}

/// The applied commands of one batch.
pub(super) enum AppliedBatch<C: TypeConfig> {
    /// It shares the entries with the log's cache, so recording copies no command.
    Recorded { entries: Entries<C>, responses: Vec<(Index, C::Response)> },
    /// From before the node's last stop.
    Loaded(Vec<Decoded<C>>),
}

/// An applied command, with its index, time and response.
pub(super) type Decoded<C> = (Index, LogTime, <C as TypeConfig>::Command, <C as TypeConfig>::Response);

impl<C: TypeConfig> AppliedBatch<C> {
    /// The commands after the index `after`.
    pub(super) fn after(
        &self,
        after: Index,
    ) -> impl Iterator<Item = (Index, LogTime, &C::Command, &C::Response)> {
        let positions = match self {
            Self::Recorded { responses, .. } => {
                responses.partition_point(|(index, _)| *index <= after)..responses.len()
            }
            Self::Loaded(commands) => commands.partition_point(|(index, ..)| *index <= after)..commands.len(),
        };
        positions.map(move |position| match self {
            Self::Recorded { entries, responses } => {
                let (index, response) = &responses[position];
                let entry = entries.at(*index).expect("a response belongs to an entry of its batch");
                (
                    *index,
                    entry.stamp().time,
                    entry.payload.command().expect("only a command has a response"),
                    response,
                )
            }
            Self::Loaded(commands) => {
                let (index, time, command, response) = &commands[position];
                (*index, *time, command, response)
            }
        })
    }
}

type OnChange<C> = Box<dyn FnMut(StateChange<'_, C>) + Send + Sync>;

fn record<C: StoredConfig>(
    history: &History<AppliedBatch<C>>,
    batch: &ApplyBatch<C>,
    responses: &[C::Response],
) {
    if batch.entries().is_empty() {
        return;
    }
    let mut bytes = BATCH_OVERHEAD_BYTES + batch.entries().size_bytes();
    for response in responses {
        let content = MessagePackOptions::default().encoded_bytes(response).unwrap_or(0);
        bytes += size_of::<(Index, C::Response)>() as u64 + content;
    }
    let indexes = batch.commands().map(|(stamp, _)| stamp.log_id.index);
    let responses: Vec<_> = indexes.zip(responses.iter().cloned()).collect();
    let last = responses.last().map(|(index, _)| *index);
    let applied = AppliedBatch::Recorded { entries: batch.entries().clone(), responses };
    history.add(&batch.entries().range(), applied, last, usize::try_from(bytes).unwrap_or(usize::MAX));
}

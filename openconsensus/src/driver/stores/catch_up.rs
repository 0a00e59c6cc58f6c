//! Reads old entries from the log storage for peers that lag behind what is kept in memory.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use futures::channel::oneshot;
use futures::lock::Mutex;

use crate::driver::state::event::{Item, Request};
use crate::driver::state::shared::Shared;
use crate::driver::state::task::supervised;
use crate::engine::{Input, LogRead, Reply, RequestId};
use crate::entries::Entries;
use crate::entry::Index;
use crate::runtime::{BoxFuture, MaybeSend, MaybeSync};
use crate::storage::RaftLogReader;
use crate::type_config::TypeConfig;

/// Most errors may pass, and the engine asks again later. After so many of them, what cannot be read is given up.
const FAILURES_MAX: u32 = 5;

/// A node's reader for lagging peers.
pub(crate) trait CatchUp<C: TypeConfig>: MaybeSend + MaybeSync {
    /// The task for one read, so that a slow reader delays neither the worker nor the state machine. Reads run one at a time.
    fn task(self: Arc<Self>, read: LogRead, shared: Arc<Shared<C>>) -> BoxFuture<'static, ()>;
}

struct State<D> {
    reader: D,
    failures: u32,
    /// A snapshot is being built to replace unreadable entries.
    is_replacing: bool,
}

pub(crate) fn catch_up<C: TypeConfig>(reader: impl RaftLogReader<C>) -> Arc<dyn CatchUp<C>> {
    Arc::new(Mutex::new(State { reader, failures: 0, is_replacing: false }))
}

impl<C: TypeConfig, D: RaftLogReader<C>> CatchUp<C> for Mutex<State<D>> {
    fn task(self: Arc<Self>, read: LogRead, shared: Arc<Shared<C>>) -> BoxFuture<'static, ()> {
        Box::pin(supervised(shared.clone(), async move {
            let gives_up = self.lock().await.serve(read, &shared).await;
            if gives_up {
                // Without the lock: other peers need not wait for this snapshot.
                replace_by_snapshot(&shared).await;
                self.lock().await.is_replacing = false;
            }
            Ok(())
        }))
    }
}

impl<D> State<D> {
    /// Returns whether the caller must replace the entries by a snapshot.
    async fn serve<C: TypeConfig>(
        &mut self,
        LogRead { id, range, bytes_max }: LogRead,
        shared: &Shared<C>,
    ) -> bool
    where
        D: RaftLogReader<C>,
    {
        let mut gives_up = false;
        let entries = read(&mut self.reader, range, bytes_max).await.unwrap_or_else(|error| {
            if !self.is_replacing {
                tracing::error!(
                    name: "raft.log.unreadable", node = %shared.id, %error,
                    "entries for a peer that lags cannot be read; if that does not change, it gets a snapshot instead"
                );
                // Entries of a newer program are intact, and are not purged for being unreadable here.
                self.failures += u32::from(error.kind() != io::ErrorKind::Unsupported);
                gives_up = is_damage(&error) || FAILURES_MAX <= self.failures;
            }
            Entries::empty()
        });
        if gives_up {
            (self.failures, self.is_replacing) = (0, true);
        }
        // A closed inbox means that the node is stopping.
        let _ = shared.inbox.push(Item::input(Input::LogRead { read: id, entries }));
        gives_up
    }
}

/// Purges the log up to a snapshot of now, so that whoever needs what was there gets the snapshot. The leader itself has applied
/// it, and can do without.
async fn replace_by_snapshot<C: TypeConfig>(shared: &Shared<C>) {
    if let Some(Reply::SnapshotBuilt(meta)) =
        ask(shared, Input::BuildSnapshot { request: RequestId(0) }).await
    {
        let upto = meta.last.index;
        ask(shared, Input::PurgeLog { request: RequestId(0), upto }).await;
    }
}

/// Whether an error says that something is lost. Of anything else another attempt may find it whole.
pub(crate) fn is_damage(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof | io::ErrorKind::NotFound
    )
}

/// `None` when the node stops.
async fn ask<C: TypeConfig>(shared: &Shared<C>, input: Input<C>) -> Option<Reply<C>> {
    let (reply, answer) = oneshot::channel();
    let request = Request { input, data: None, reply };
    shared.inbox.push(Item::Request(Box::new(request))).ok()?;
    answer.await.ok()
}

/// Reads entries and checks that they are the ones that were asked for. They may be fewer, or none.
pub(crate) async fn read<C, D>(reader: &mut D, range: Range<Index>, bytes_max: u64) -> io::Result<Entries<C>>
where
    C: TypeConfig,
    D: RaftLogReader<C>,
{
    let entries = reader.read(range.clone(), bytes_max).await.map_err(|error| {
        io::Error::new(error.kind(), format!("reading entries {}..{}: {error}", range.start, range.end))
    })?;
    let found = entries.range();
    if !entries.is_empty() && (found.start != range.start || range.end < found.end) {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!(
                "asked for entries {}..{}, the log reader returned {}..{}",
                range.start, range.end, found.start, found.end
            ),
        ));
    }
    Ok(entries)
}

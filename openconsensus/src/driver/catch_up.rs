//! Reads old entries from the log storage for peers that lag behind what is kept in memory.

use std::io;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;

use futures::channel::oneshot;
use futures::future::{Fuse, FusedFuture};
use futures::{FutureExt, select_biased};

use crate::engine::{Input, LogRead, Reply, RequestId};
use crate::entries::Entries;
use crate::entry::Index;
use crate::error::Fatal;
use crate::storage::RaftLogReader;
use crate::type_config::TypeConfig;

use super::inbox::Inbox;
use super::item::{Item, Request};
use super::shared::Shared;

/// Most errors may pass, and the engine asks again later. After so many of them, what cannot be read is given up.
const FAILURES_MAX: u32 = 5;

/// Carries out the reads of the queue, one after the other, until it is closed. A loop of its own, so that a store
/// that reads slowly holds up neither elections nor the state machine.
pub(super) async fn catch_up_loop<C, D>(
    mut reader: D,
    queue: Arc<Inbox<LogRead>>,
    shared: Arc<Shared<C>>,
) -> Result<(), Fatal>
where
    C: TypeConfig,
    D: RaftLogReader<C>,
{
    let mut taken = Vec::new();
    // Beside the reads: others are not to wait for a snapshot that they do not need.
    let mut replacing = pin!(Fuse::terminated());
    let mut failures = 0;
    loop {
        {
            let mut taking = pin!(queue.take(&mut taken).fuse());
            select_biased! {
                is_open = taking => if !is_open { return Ok(()) },
                () = replacing => {}
            }
        }
        for LogRead { id, range, bytes_max } in taken.drain(..) {
            let entries = read(&mut reader, range, bytes_max).await.unwrap_or_else(|error| {
                if replacing.is_terminated() {
                    tracing::error!(
                        name: "raft.log.unreadable", node = %shared.id, %error,
                        "entries for a peer that lags cannot be read; if that does not change, it gets a snapshot instead"
                    );
                    // Entries of a newer program are intact, and are not purged for being unreadable here.
                    failures += u32::from(error.kind() != io::ErrorKind::Unsupported);
                    if is_damage(&error) || FAILURES_MAX <= failures {
                        failures = 0;
                        replacing.set(replace_by_snapshot(&shared).fuse());
                    }
                }
                Entries::empty()
            });
            // A closed inbox means that the node stops: this loop sees it next.
            let _ = shared.inbox.push(Item::input(Input::LogRead { read: id, entries }));
        }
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
pub(super) fn is_damage(error: &io::Error) -> bool {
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
pub(super) async fn read<C, D>(reader: &mut D, range: Range<Index>, bytes_max: u64) -> io::Result<Entries<C>>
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

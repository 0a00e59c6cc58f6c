//! `Standby`: a second copy of a large state, from which the store builds snapshots.
//!
//! Writes wait while the store clones its state, for about 400 ms with a million keys. So the store keeps the
//! copy that the verification of a snapshot has decoded, and applies later commands to it on other threads,
//! as a restart would. A clone would not do: it shares each `Arc` with the state, so `apply` could change
//! that twice.

use std::io;
use std::sync::mpsc::{self, Receiver, Sender, TryRecvError};
use std::time::Duration;

use openconsensus::ApplyBatch;
use openconsensus_store_common::worker::run_aside;
use openconsensus_store_state::{SendConfig, catch_panic};

use crate::deep::Deep;
use crate::state::State;

/// A state gets a standby only if its clone takes this long, and its encoding is this large.
pub(crate) const CLONE_TIME_MIN: Duration = Duration::from_millis(10);
pub(crate) const STATE_BYTES_MIN: u64 = 1 << 20;

/// The copy catches up whenever it has missed this much.
const REPLAY_BYTES: u64 = 1 << 20;
/// What a batch takes in memory besides its entries.
const BATCH_BYTES: u64 = 512;
/// While a build has the copy, the missed batches may exceed the size of a snapshot by this much. By default,
/// the node's cache holds as many entries anyway.
const MISSED_BYTES_MARGIN: u64 = 32 << 20;

/// Produces a copy of the state, on a thread that may block.
pub(crate) type MakeCopy<S> = Box<dyn FnOnce() -> io::Result<Deep<S>> + Send>;

pub(crate) struct Standby<S, C: SendConfig> {
    source: Source<S>,
    /// The batches that the store has applied since the state of that copy.
    missed: Vec<ApplyBatch<C>>,
    missed_bytes: u64,
}

enum Source<S> {
    /// Decodes the snapshot from which the state was loaded. A state without writes never needs that.
    File(MakeCopy<S>),
    /// A thread that decodes a copy, and may discard it.
    Decoding(Receiver<Deep<S>>),
    /// A thread that applies batches to the copy.
    Replaying(Receiver<Deep<S>>),
}

impl<S: State, C: SendConfig<Command = S::Command>> Standby<S, C> {
    /// For a state that equals the snapshot which `decode` reads.
    pub(crate) fn of_file(decode: MakeCopy<S>) -> Self {
        Self::of(Source::File(decode))
    }

    /// For a state that equals the copy which a build will send.
    pub(crate) fn of_build() -> (Self, Sender<Deep<S>>) {
        let (sender, copy) = mpsc::channel();
        (Self::of(Source::Decoding(copy)), sender)
    }

    fn of(source: Source<S>) -> Self {
        Self { source, missed: Vec::new(), missed_bytes: 0 }
    }

    /// Records a batch that the store has applied. Returns `None` if the copy is lost, or too far behind.
    pub(crate) fn follow(mut self, batch: &ApplyBatch<C>, snapshot_bytes: u64) -> Option<Self> {
        self.missed.push(batch.clone());
        self.missed_bytes += BATCH_BYTES + batch.entries().size_bytes();
        if self.missed_bytes < REPLAY_BYTES {
            return Some(self);
        }
        let copy = match self.source {
            Source::File(decode) => {
                return Some(Self { source: Source::Decoding(spawn(move || if_slow(decode()?))?), ..self });
            }
            Source::Decoding(ref copy) | Source::Replaying(ref copy) => copy.try_recv(),
        };
        match copy {
            Ok(copy) => {
                Some(Self::of(Source::Replaying(spawn(move || replay(copy, self.missed).map(Some))?)))
            }
            Err(TryRecvError::Empty) if self.missed_bytes < snapshot_bytes + MISSED_BYTES_MARGIN => {
                Some(self)
            }
            Err(TryRecvError::Empty | TryRecvError::Disconnected) => None,
        }
    }

    /// Returns a function that brings the copy up to date, unless there may be no copy.
    pub(crate) fn into_copy(self) -> Option<MakeCopy<S>> {
        let (copy, is_replaying) = match self.source {
            Source::File(_) => return None,
            Source::Decoding(copy) => (copy, false),
            Source::Replaying(copy) => (copy, true),
        };
        let ready = match copy.try_recv() {
            Ok(ready) => Some(ready),
            Err(TryRecvError::Empty) if is_replaying => None,
            Err(TryRecvError::Empty | TryRecvError::Disconnected) => return None,
        };
        Some(Box::new(move || {
            let lost = || io::Error::other("`apply` has panicked on a decoded copy of the state");
            replay(ready.or_else(|| copy.recv().ok()).ok_or_else(lost)?, self.missed)
        }))
    }
}

/// Discards a copy whose clone is quick, as that of a persistent collection is.
fn if_slow<S: State>(copy: Deep<S>) -> io::Result<Option<Deep<S>>> {
    let (_, time) = Deep::clone_of(&*copy, 0).map_err(io::Error::other)?;
    Ok((CLONE_TIME_MIN <= time).then_some(copy))
}

fn replay<S: State, C: SendConfig<Command = S::Command>>(
    mut copy: Deep<S>,
    batches: Vec<ApplyBatch<C>>,
) -> io::Result<Deep<S>> {
    let replayed = catch_panic(|| {
        // The batches are freed last. The copy would otherwise reuse their memory, which belongs to the
        // allocator's arenas of the node's threads, and freeing the copy would then block those threads.
        for batch in &batches {
            batch.commands().for_each(|(stamp, command)| drop(copy.apply(command, stamp)));
        }
    });
    replayed
        .map_err(|panic| io::Error::other(format!("cannot apply to a decoded copy of the state: {panic}")))?;
    Ok(copy)
}

fn spawn<S: State>(
    make: impl FnOnce() -> io::Result<Option<Deep<S>>> + Send + 'static,
) -> Option<Receiver<Deep<S>>> {
    let (sender, copy) = mpsc::channel();
    let spawned = run_aside("memory standby", "standby", move |_| {
        match make() {
            Ok(copy) => drop(copy.map(|copy| sender.send(copy))),
            Err(error) => tracing::warn!(%error, "writes will wait while the next snapshot clones the state"),
        }
        Ok(())
    });
    spawned.ok().map(|_| copy)
}

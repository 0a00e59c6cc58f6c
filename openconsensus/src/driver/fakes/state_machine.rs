//! A state machine in memory, with fault injection.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::channel::oneshot;
use futures::future::poll_fn;

use super::FakeRuntime;
use crate::message::SnapshotMeta;
use crate::runtime::{BoxFuture, snapshot_stream};
use crate::session::Sessions;
use crate::storage::{AppliedState, ApplyBatch, RaftStateMachine, Snapshot};
use crate::sync::lock;
use crate::testing::U64;

/// A state machine that sums its commands. Clones share the state.
#[derive(Clone, Default)]
pub(crate) struct FakeStateMachine(Arc<Mutex<FakeState>>);

#[derive(Default)]
pub(crate) struct FakeState {
    pub(crate) applied: AppliedState<U64>,
    pub(crate) sum: u64,
    /// The worker may poll `apply` itself.
    pub(crate) is_inline: bool,
    /// Each call of `apply` advances this clock by this time.
    pub(crate) apply_time: Option<(FakeRuntime, Duration)>,
    /// The commands of each call of `apply`.
    pub(crate) batches: Vec<Vec<u64>>,
    pub(crate) snapshot: Option<(SnapshotMeta<U64>, u64)>,
    pub(crate) apply_fault: Option<Fault>,
    hanging: Option<Waker>,
    /// Triggers a background failure.
    pub(crate) failing: Option<oneshot::Sender<io::Error>>,
    pub(crate) install_fault: Option<Fault>,
    pub(crate) build_fault: Option<Fault>,
    /// What a build captures in place of the current applied state and sum.
    pub(crate) view: Option<(AppliedState<U64>, u64)>,
    /// Whether it implements `make_durable`, which moves `view` to the current state.
    pub(crate) flushes_view: bool,
    /// The data of the most recently installed snapshot.
    pub(crate) installed: Vec<u8>,
    pub(crate) snapshot_fault: Option<SnapshotFault>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    Error,
    Panic,
    /// `apply` returns one response too few, or `install_snapshot` ignores an error of its stream.
    Wrong,
    /// The call blocks until the state machine is released.
    Hangs,
    /// `install_snapshot` reports corrupt data.
    Corrupt,
    /// `install_snapshot` reports a full disk.
    Full,
}

/// How the stored snapshot is corrupt.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SnapshotFault {
    /// It cannot be opened.
    Open,
    /// Reading it fails halfway.
    Read,
    /// It is truncated, and reading it reports no error.
    Truncated,
}

impl FakeStateMachine {
    /// Unblocks a hung call.
    pub(crate) fn release(&self) {
        let hanging = self.with(|state| {
            (state.apply_fault, state.install_fault) = (None, None);
            state.hanging.take()
        });
        hanging.into_iter().for_each(Waker::wake);
    }

    pub(crate) fn with<T>(&self, change: impl FnOnce(&mut FakeState) -> T) -> T {
        change(&mut lock(&self.0))
    }
}

impl RaftStateMachine<U64> for FakeStateMachine {
    /// The sessions are not persisted.
    async fn sessions(&mut self) -> io::Result<Option<Sessions<U64>>> {
        Ok(Some(Sessions::default()))
    }

    async fn applied_state(&mut self) -> io::Result<AppliedState<U64>> {
        Ok(self.with(|state| state.applied.clone()))
    }

    fn failed(&mut self) -> BoxFuture<'static, io::Error> {
        let (failing, failed) = oneshot::channel();
        self.with(|state| state.failing = Some(failing));
        Box::pin(async { failed.await.unwrap_or_else(io::Error::other) })
    }

    fn apply_may_block(&self) -> bool {
        !self.with(|state| state.is_inline)
    }

    async fn apply(&mut self, mut batch: ApplyBatch<U64>) -> io::Result<Vec<u64>> {
        batch.probe_session_rows().store(true, Ordering::Relaxed);
        let fault = self.with(|state| state.apply_fault);
        let this = self.clone();
        poll_fn(|cx| {
            this.with(|state| {
                if state.apply_fault != Some(Fault::Hangs) {
                    return Poll::Ready(());
                }
                state.hanging = Some(cx.waker().clone());
                Poll::Pending
            })
        })
        .await;
        if let Some((runtime, time)) = self.with(|state| state.apply_time.clone()) {
            runtime.advance(time);
        }
        self.with(|state| {
            let commands: Vec<u64> = batch.commands().map(|(_, command)| *command).collect();
            let mut responses: Vec<u64> = Vec::new();
            for command in &commands {
                state.sum += command;
                responses.push(state.sum);
            }
            state.batches.push(commands);
            state.applied = batch.applied_state().clone();
            match fault {
                Some(Fault::Error) => return Err(io::Error::other("disk on fire")),
                Some(Fault::Panic) => panic!("a bug in apply"),
                Some(Fault::Wrong) => drop(responses.pop()),
                Some(Fault::Hangs | Fault::Corrupt | Fault::Full) | None => {}
            }
            Ok(responses)
        })
    }

    fn make_durable(&mut self) -> Option<BoxFuture<'static, io::Result<()>>> {
        let this = self.with(|state| state.flushes_view).then(|| self.clone())?;
        Some(Box::pin(async move {
            this.with(|state| state.view = Some((state.applied.clone(), state.sum)));
            Ok(())
        }))
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<U64>>> {
        let this = self.clone();
        let (applied, sum) =
            self.with(|state| state.view.clone().unwrap_or((state.applied.clone(), state.sum)));
        Box::pin(async move {
            match this.with(|state| state.build_fault) {
                Some(Fault::Hangs) => std::future::pending().await,
                Some(_) => return Err(io::Error::new(io::ErrorKind::StorageFull, "no space for a snapshot")),
                None => {}
            }
            let meta = SnapshotMeta::of(&applied, Some(8));
            this.with(|state| {
                state.snapshot = Some((meta.clone(), sum));
                state.snapshot_fault = None;
            });
            Ok(meta)
        })
    }

    async fn current_snapshot(&mut self) -> io::Result<Option<Snapshot<U64>>> {
        let corrupt = || io::Error::new(io::ErrorKind::InvalidData, "the snapshot file is corrupt");
        let (snapshot, fault) = self.with(|state| (state.snapshot.clone(), state.snapshot_fault));
        let Some((meta, sum)) = snapshot else { return Ok(None) };
        let whole = Bytes::copy_from_slice(&sum.to_be_bytes());
        let chunks = match fault {
            None => vec![Ok(whole)],
            Some(SnapshotFault::Open) => return Err(corrupt()),
            Some(SnapshotFault::Read) => vec![Ok(whole.slice(..4)), Err(corrupt())],
            Some(SnapshotFault::Truncated) => vec![Ok(whole.slice(..4))],
        };
        Ok(Some(Snapshot { meta, data: snapshot_stream(futures::stream::iter(chunks)) }))
    }

    async fn install_snapshot(&mut self, snapshot: Snapshot<U64>) -> io::Result<()> {
        let fault = self.with(|state| state.install_fault);
        let Snapshot { meta, mut data } = snapshot;
        let mut bytes = Vec::new();
        while let Some(chunk) = data.next().await {
            match chunk {
                Ok(chunk) => bytes.extend_from_slice(&chunk),
                Err(_) if fault == Some(Fault::Wrong) => {}
                Err(error) => return Err(error),
            }
        }
        self.with(|state| state.installed.clone_from(&bytes));
        let this = self.clone();
        poll_fn(|cx| {
            this.with(|state| {
                if state.install_fault != Some(Fault::Hangs) {
                    return Poll::Ready(());
                }
                state.hanging = Some(cx.waker().clone());
                Poll::Pending
            })
        })
        .await;
        match fault {
            Some(Fault::Error) => return Err(io::Error::other("disk on fire")),
            Some(Fault::Corrupt) => {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "corrupt snapshot"));
            }
            Some(Fault::Full) => return Err(io::ErrorKind::StorageFull.into()),
            Some(Fault::Panic | Fault::Wrong | Fault::Hangs) | None => {}
        }
        let sum = bytes.try_into().map_or(0, u64::from_be_bytes);
        self.with(|state| {
            state.sum = sum;
            state.applied = meta.applied_state();
            state.snapshot = Some((meta, sum));
        });
        Ok(())
    }
}

//! What a Raft that costs nothing would reach: the same calls, fsyncs and checksums, but no terms, log or
//! timers.
//!
//! It knows the number of writers, and gives them one batch. That is best only for small commands on
//! loopback.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use openconsensus_bench::Failure;
use openconsensus_versus::load::Checksum;
use tokio::sync::{Notify, oneshot};

use crate::cases::Load;
use crate::command::Command;
use crate::http::Http;
use crate::journal::Journal;
use crate::load::Writer;
use crate::node::{Applied, Node, Setup};

/// The last batch of a round lacks some writers.
const LAST_BATCH_DELAY: Duration = Duration::from_millis(5);

/// Each array has an element for the leader's disk, and one for each follower.
pub(crate) struct Limit {
    writers: usize,
    state: Mutex<State>,
    ready: [Notify; 3],
    journal: Option<Journal>,
    applied: Applied,
}

#[derive(Default)]
struct State {
    unsent: [Vec<u8>; 3],
    matched: [usize; 3],
    committed: usize,
    waiting: VecDeque<oneshot::Sender<()>>,
}

pub(crate) async fn start(setup: &Setup, journal: Option<Journal>, applied: Applied) -> Arc<Limit> {
    let writers = if let Load::Writers(count) = setup.case.load { count as usize } else { 1 };
    let limit =
        Arc::new(Limit { writers, state: Mutex::default(), ready: Default::default(), journal, applied });
    for (replica, address) in setup.addresses.values().enumerate().filter(|_| setup.id == 1) {
        let replication = limit.clone().replicate(replica, address.clone());
        tokio::spawn(async { replication.await.expect("the peers and the disk work") });
    }
    limit
}

impl Limit {
    async fn replicate(self: Arc<Self>, replica: usize, address: String) -> io::Result<()> {
        let http = Http::new();
        loop {
            let _ = tokio::time::timeout(LAST_BATCH_DELAY, self.ready[replica].notified()).await;
            let (bytes, last) = {
                let mut state = self.state();
                (std::mem::take(&mut state.unsent[replica]), state.committed + state.waiting.len())
            };
            match (replica, &self.journal) {
                _ if bytes.is_empty() => continue,
                (0, Some(journal)) => journal.write(bytes).await?,
                (0, None) => {}
                _ => drop(http.post(&address, bytes).await?),
            }
            for writer in self.commit(replica, last) {
                let _ = writer.send(());
            }
        }
    }

    /// Returns the writers whose commands the leader and one follower now have.
    fn commit(&self, replica: usize, last: usize) -> Vec<oneshot::Sender<()>> {
        let mut state = self.state();
        state.matched[replica] = last;
        let commit = state.matched[0].min(state.matched[1].max(state.matched[2]));
        let count = commit - std::mem::replace(&mut state.committed, commit);
        state.waiting.drain(..count).collect()
    }

    fn enqueue(&self, bytes: &[u8]) -> oneshot::Receiver<()> {
        let (sender, committed) = oneshot::channel();
        let mut state = self.state();
        state.waiting.push_back(sender);
        state.unsent.iter_mut().for_each(|unsent| unsent.extend_from_slice(bytes));
        if self.writers <= state.waiting.len() {
            self.ready.iter().for_each(Notify::notify_one);
        }
        committed
    }

    fn apply(&self, command: &Command) {
        self.applied.count.fetch_add(1, Ordering::Relaxed);
        self.applied.checksum.fetch_add(command.checksum(), Ordering::Relaxed);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Writer for Limit {
    async fn write(&self, command: Command) -> Result<(), Failure> {
        self.enqueue(&postcard::to_vec(&command)?).await?;
        self.apply(&command);
        Ok(())
    }
}

impl Node for Limit {
    async fn initialize(&self, _: &Setup, first: Command) -> Result<(), Failure> {
        self.write(first).await
    }

    async fn handle(&self, request: Bytes) -> io::Result<Vec<u8>> {
        if let Some(journal) = &self.journal {
            journal.write(request.to_vec()).await?;
        }
        let mut rest = &request[..];
        while !rest.is_empty() {
            let (command, after) = postcard::take_from_bytes(rest).map_err(io::Error::other)?;
            self.apply(&command);
            rest = after;
        }
        Ok(vec![0; 8])
    }

    fn term(&self) -> u64 {
        1
    }
}

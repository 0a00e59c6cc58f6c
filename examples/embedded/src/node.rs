//! The event loop: it owns the engine and the state, and executes the effects.

use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::{Duration, Instant};

use openconsensus::engine::driving::{Outcome, Recovery, Requests, Stored};
use openconsensus::engine::{Apply, Effects, Engine, Input, LogWrite, SnapshotEffect};
use openconsensus::{ApplyBatch, Config, InstallSnapshot, SnapshotPolicy, Tuning, WriteError};

use crate::handle::{Caller, Event, Handle};
use crate::state::{Kv, State};
use crate::store::{Log, Store};
use crate::transport::Transport;

/// The most events of one iteration, so that heartbeats leave on time.
const EVENTS_MAX: usize = 1000;

pub(crate) struct Node {
    id: u64,
    pub(crate) engine: Engine<Kv>,
    pub(crate) state: State,
    requests: Requests<Kv, Caller>,
    store: Store,
    log_writer: Sender<LogWrite<Kv>>,
    transport: Transport,
}

impl Node {
    pub(crate) fn start(id: u64, dir: &Path, transport: Transport, handle: Handle) -> anyhow::Result<Self> {
        let (store, mut log) = Store::open(dir)?;
        let (mut state, snapshot) = (State::default(), store.snapshot().map(|it| it.meta.clone()));
        let stored = Stored { log: log.state(), applied: state.applied.clone(), snapshot };
        let recovery = Recovery::plan(id, stored, |range| Ok(store.read(range)), crate::random_bits)?;
        if let Some(snapshot) = store.snapshot().filter(|_| recovery.restores_snapshot()) {
            state = State::restore(&snapshot)?;
        }
        log.write(recovery.write())?;
        let config = Config {
            election_timeout_ms: 500,
            // The log is far shorter than by default, so that a few writes show snapshots.
            snapshot_policy: SnapshotPolicy::Fixed,
            snapshot_after_entries: Some(100),
            log_keep_entries: 20,
            tuning: Tuning { log_hold_entries_max: 100, ..Tuning::default() },
            ..Config::default()
        };
        let engine = recovery.start(config.validate()?, Instant::now())?;
        let (log_writer, writes) = mpsc::channel();
        thread::spawn(move || write_log(log, &writes, &handle));
        Ok(Self { id, engine, state, requests: Requests::default(), store, log_writer, transport })
    }

    pub(crate) fn run(mut self, events: &Receiver<Event>) -> anyhow::Result<()> {
        loop {
            let now = Instant::now();
            while let effects = self.engine.take_effects(now)
                && !effects.is_empty()
            {
                self.execute(now, effects)?;
            }
            for (caller, outcome) in self.requests.take_outcomes(&self.engine, now) {
                caller.respond(outcome);
            }
            let deadline = self.engine.next_deadline().into_iter().chain(self.requests.next_deadline()).min();
            let wait = deadline.map_or(Duration::MAX, |at| at.saturating_duration_since(Instant::now()));
            let first = events.recv_timeout(wait).ok();
            self.accept(first.into_iter().chain(events.try_iter()).take(EVENTS_MAX))?;
        }
    }

    fn accept(&mut self, events: impl Iterator<Item = Event>) -> anyhow::Result<()> {
        let (now, mut puts, mut writers) = (Instant::now(), Vec::new(), Vec::new());
        for event in events {
            match event {
                Event::Input(input) => self.engine.step(now, input),
                Event::Called { peer, address } => self.engine.set_return_address(peer, address),
                Event::Write(_, caller) if self.engine.holds_writes() => {
                    caller.respond(Outcome::NotApplied(WriteError::Transferring));
                }
                Event::Write(put, caller) => {
                    puts.push(put);
                    writers.push(caller);
                }
                Event::Request(input, caller) => self.engine.step(now, input(self.requests.add(caller))),
                Event::Inspect(look) => look(self),
                Event::LogFailed(error) => {
                    return Err(anyhow::Error::new(error).context("cannot write the log"));
                }
            }
        }
        if !puts.is_empty() {
            self.engine.step(now, self.requests.write(puts, writers));
        }
        // After the messages, one of which may be the leader's heartbeat.
        self.engine.step(now, Input::Timeout);
        Ok(())
    }

    fn execute(&mut self, now: Instant, effects: Effects<Kv>) -> anyhow::Result<()> {
        if let Some(write) = effects.write {
            // If the writer has failed, its error is on the way.
            let _ = self.log_writer.send(write);
        }
        for (peer, message) in effects.messages {
            self.transport.send(peer, self.engine.address(peer), message);
        }
        for (request, reply) in effects.replies {
            self.requests.on_reply(&self.engine, now, request, reply);
        }
        for read in effects.reads {
            let entries = self.store.read(read.range).limit_bytes(read.bytes_max);
            self.engine.step(now, Input::LogRead { read: read.id, entries });
        }
        if let Some(Apply { range, entries }) = effects.apply {
            let entries = if entries.is_empty() { self.store.read(range) } else { entries };
            let batch = ApplyBatch::new(&self.state.applied, entries);
            self.requests.on_applied(&self.engine, batch.entries(), self.state.apply(&batch));
            self.engine.step(now, Input::Applied { last: self.state.applied.last_applied });
        }
        effects.snapshots.into_iter().try_for_each(|effect| self.execute_snapshot(now, effect))
    }

    fn execute_snapshot(&mut self, now: Instant, effect: SnapshotEffect<Kv>) -> anyhow::Result<()> {
        match effect {
            SnapshotEffect::Build { id } => {
                let snapshot = Arc::new(self.state.snapshot()?);
                self.store.save_snapshot(&snapshot)?;
                self.engine.step(now, Input::SnapshotBuilt { id, meta: snapshot.meta.clone() });
            }
            SnapshotEffect::Send { id, peer, term, recipient } => {
                let snapshot = self.store.snapshot().expect("the engine has had one built");
                let (leader, meta, part) = (self.id, snapshot.meta.clone(), Default::default());
                let header = InstallSnapshot { recipient, term, leader, meta, part };
                self.transport.send_snapshot(id, peer, self.engine.address(peer), header, snapshot);
            }
            SnapshotEffect::Install { id, request, .. } => {
                let snapshot = self.requests.caller(request).and_then(|caller| caller.snapshot.as_ref());
                let snapshot = snapshot.expect("the engine replies only after the installation");
                self.state = State::restore(snapshot)?;
                self.store.save_snapshot(snapshot)?;
                self.engine.step(now, Input::SnapshotInstalled { id, installed: true });
            }
            // An installation ends at once, and a transfer by the transport's timeout.
            SnapshotEffect::Discard { .. } => {}
        }
        Ok(())
    }
}

/// Writes the log while the loop goes on. All writes that have queued up share one fsync.
fn write_log(mut log: Log, writes: &Receiver<LogWrite<Kv>>, handle: &Handle) {
    while let Ok(first) = writes.recv() {
        let batch: Vec<_> = [first].into_iter().chain(writes.try_iter()).collect();
        match log.write(&batch) {
            Ok(()) => handle.send(Event::Input(Input::Persisted { write: batch[batch.len() - 1].id })),
            Err(error) => return handle.send(Event::LogFailed(error)),
        }
    }
}

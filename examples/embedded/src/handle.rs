//! How other threads call the event loop.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender, SyncSender};

use openconsensus::engine::driving::Outcome;
use openconsensus::engine::{Input, RequestId};

use crate::node::Node;
use crate::state::{Kv, Put, Snapshot};

pub(crate) enum Event {
    Input(Input<Kv>),
    Called { peer: u64, address: SocketAddr },
    Write(Put, Caller),
    Request(Box<dyn FnOnce(RequestId) -> Input<Kv> + Send>, Caller),
    Inspect(Box<dyn FnOnce(&Node) + Send>),
    LogFailed(io::Error),
}

/// A thread that waits for an outcome.
pub(crate) struct Caller {
    outcome: Sender<Outcome<Kv>>,
    /// What a leader asks this node to install.
    pub(crate) snapshot: Option<Arc<Snapshot>>,
}

impl Caller {
    pub(crate) fn respond(self, outcome: Outcome<Kv>) {
        let _ = self.outcome.send(outcome);
    }
}

#[derive(Clone)]
pub(crate) struct Handle(SyncSender<Event>);

impl Handle {
    /// The queue is bounded, so a busy loop slows its callers.
    pub(crate) fn new() -> (Self, Receiver<Event>) {
        let (sender, events) = mpsc::sync_channel(4096);
        (Self(sender), events)
    }

    pub(crate) fn send(&self, event: Event) {
        // The loop ends only with the process.
        let _ = self.0.send(event);
    }

    /// Waits for the outcome of an event, which is unknown if the loop ends.
    pub(crate) fn call(&self, event: impl FnOnce(Caller) -> Event) -> Outcome<Kv> {
        let (outcome, receiver) = mpsc::channel();
        self.send(event(Caller { outcome, snapshot: None }));
        receiver.recv().unwrap_or(Outcome::Unknown)
    }

    pub(crate) fn request(&self, input: impl FnOnce(RequestId) -> Input<Kv> + Send + 'static) -> Outcome<Kv> {
        self.call(|caller| Event::Request(Box::new(input), caller))
    }

    pub(crate) fn inspect(
        &self,
        look: impl FnOnce(&Node) -> String + Send + 'static,
    ) -> anyhow::Result<String> {
        let (text, receiver) = mpsc::channel();
        self.send(Event::Inspect(Box::new(move |node| drop(text.send(look(node))))));
        Ok(receiver.recv()?)
    }
}

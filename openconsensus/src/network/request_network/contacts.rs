//! `Contacts`: the addresses that a network has called, so that it can tell its transport when one is no
//! longer needed.
//!
//! Disuse covers what a membership would not show: failed additions, return addresses, and the other groups
//! of a host.
//!
//! The groups of a host may name one peer host by different values, which may share a connection. So a host
//! keeps an address at which no call has failed for as long as it calls that peer at any.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures::channel::oneshot;

use crate::network::panics::contain;
use crate::sync::clock::within;
use crate::sync::lock;
use crate::types::TypeConfig;

use super::lanes::{Carrier, Executor};

/// An unused address is forgotten after one to two of these.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) struct Contacts<C: TypeConfig> {
    executor: Arc<dyn Executor>,
    carrier: Arc<dyn Carrier<C>>,
    state: Mutex<State<C>>,
}

struct State<C: TypeConfig> {
    peers: BTreeMap<C::NodeId, Vec<Contact<C>>>,
    /// Dropping it ends the task that sweeps. There is one while there are peers.
    sweeper: Option<oneshot::Sender<()>>,
    serves_host: bool,
}

struct Contact<C: TypeConfig> {
    node: C::Node,
    /// Each call in flight has a clone.
    calls: Arc<()>,
    /// Whether it was used during or since the last sweep.
    is_used: bool,
    /// Whether its latest call has failed.
    has_failed: bool,
}

impl<C: TypeConfig> Contacts<C> {
    pub(super) fn new(executor: Arc<dyn Executor>, carrier: Arc<dyn Carrier<C>>) -> Arc<Self> {
        Arc::new(Self {
            executor,
            carrier,
            state: Mutex::new(State { peers: BTreeMap::new(), sweeper: None, serves_host: false }),
        })
    }

    pub(super) fn serve_host(&self) {
        lock(&self.state).serves_host = true;
    }

    pub(super) fn note_failure(&self, peer: C::NodeId, node: &C::Node) {
        let mut state = lock(&self.state);
        let contacts = state.peers.get_mut(&peer).into_iter().flatten();
        contacts.filter(|contact| contact.node == *node).for_each(|contact| contact.has_failed = true);
    }

    /// Keeps the address in use until `call` has ended.
    pub(crate) fn during<F: Future>(
        self: &Arc<Self>,
        peer: C::NodeId,
        node: &C::Node,
        call: F,
    ) -> impl Future<Output = F::Output> + use<C, F> {
        let in_flight = self.begin(peer, node);
        async move {
            let _in_flight = in_flight;
            call.await
        }
    }

    fn begin(self: &Arc<Self>, peer: C::NodeId, node: &C::Node) -> Arc<()> {
        let mut state = lock(&self.state);
        let contacts = state.peers.entry(peer).or_default();
        if let Some(contact) = contacts.iter_mut().find(|contact| contact.node == *node) {
            (contact.is_used, contact.has_failed) = (true, false);
            return contact.calls.clone();
        }
        let calls = Arc::new(());
        contacts.push(Contact { node: node.clone(), calls: calls.clone(), is_used: true, has_failed: false });
        if state.sweeper.is_none() {
            let (sweeper, ended) = oneshot::channel();
            state.sweeper = Some(sweeper);
            drop(state);
            self.executor.spawn_boxed(Box::pin(Self::run(
                Arc::downgrade(self),
                self.executor.clone(),
                ended,
            )));
        }
        calls
    }

    async fn run(this: Weak<Self>, clock: Arc<dyn Executor>, mut ended: oneshot::Receiver<()>) {
        while within(&*clock, SWEEP_INTERVAL, &mut ended).await.is_none()
            && let Some(this) = this.upgrade()
        {
            this.sweep();
        }
    }

    fn sweep(&self) {
        let (mut state, mut unused) = (lock(&self.state), Vec::new());
        let serves_host = state.serves_host;
        state.peers.retain(|peer, contacts| {
            let keeps_working = serves_host && contacts.iter().any(|contact| contact.is_used);
            let is_unused = |contact: &mut Contact<C>| {
                let was_used = std::mem::replace(&mut contact.is_used, 1 < Arc::strong_count(&contact.calls));
                !was_used && (contact.has_failed || !keeps_working)
            };
            unused.extend(contacts.extract_if(.., is_unused).map(|contact| (*peer, contact.node)));
            !contacts.is_empty()
        });
        if state.peers.is_empty() {
            state.sweeper = None;
        }
        drop(state);
        unused.iter().for_each(|(peer, node)| drop(contain(peer, || self.carrier.forget(*peer, node))));
    }
}

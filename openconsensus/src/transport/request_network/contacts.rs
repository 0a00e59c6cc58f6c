//! `Contacts`: the addresses that a network has called, so that it can tell its transport when one is no longer needed.
//!
//! Disuse covers what a membership would not show: failed additions, return addresses, and the other groups of a host.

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
}

struct Contact<C: TypeConfig> {
    node: C::Node,
    /// Each call in flight has a clone.
    calls: Arc<()>,
    /// Whether it was used during or since the last sweep.
    is_used: bool,
}

impl<C: TypeConfig> Contacts<C> {
    pub(super) fn new(executor: Arc<dyn Executor>, carrier: Arc<dyn Carrier<C>>) -> Arc<Self> {
        Arc::new(Self {
            executor,
            carrier,
            state: Mutex::new(State { peers: BTreeMap::new(), sweeper: None }),
        })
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
            contact.is_used = true;
            return contact.calls.clone();
        }
        let calls = Arc::new(());
        contacts.push(Contact { node: node.clone(), calls: calls.clone(), is_used: true });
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
        let is_unused = |contact: &mut Contact<C>| {
            !std::mem::replace(&mut contact.is_used, 1 < Arc::strong_count(&contact.calls))
        };
        state.peers.retain(|peer, contacts| {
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

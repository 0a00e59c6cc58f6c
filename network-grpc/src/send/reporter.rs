//! Tells the node about unreachable peers, and delivers responses from outbound calls, without keeping the
//! node alive.

use std::sync::{Arc, Mutex, PoisonError, Weak};

use openconsensus::{Message, Receiver, TypeConfig};

/// The network's reference to the node.
///
/// The node owns its network, so a strong reference would form a cycle. This is a weak reference to the
/// receiver that the service holds. Without a service, reports are discarded.
pub(crate) struct Reporter<C: TypeConfig> {
    receiver: Mutex<Option<Weak<dyn Receiver<C>>>>,
}

impl<C: TypeConfig> Reporter<C> {
    pub(crate) fn new() -> Self {
        Self { receiver: Mutex::new(None) }
    }

    pub(crate) fn attach(&self, receiver: Weak<dyn Receiver<C>>) {
        *self.receiver.lock().unwrap_or_else(PoisonError::into_inner) = Some(receiver);
    }

    pub(crate) fn report_unreachable(&self, peer: C::NodeId) {
        if let Some(receiver) = self.receiver() {
            receiver.report_unreachable(peer);
        }
    }

    /// Delivers a response that arrived on an outbound call.
    pub(crate) async fn receive(&self, peer: C::NodeId, message: Message<C>) {
        if let Some(receiver) = self.receiver() {
            // The only error is that the node has stopped.
            let _ = receiver.receive(peer, vec![message]).await;
        }
    }

    fn receiver(&self) -> Option<Arc<dyn Receiver<C>>> {
        self.receiver.lock().unwrap_or_else(PoisonError::into_inner).as_ref()?.upgrade()
    }
}

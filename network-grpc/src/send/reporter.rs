//! Tells the node which peers cannot be reached, without keeping it alive.

use std::sync::{Arc, Mutex, PoisonError, Weak};

use openconsensus::{Message, Receiver, TypeConfig};

/// The way from the network to the node.
///
/// The node owns its network. If the network owned the node too, neither would ever be dropped: so the network has
/// only a weak reference to what the service holds, and reports are lost when there is no service.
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

    /// A peer has answered on the call on which it was asked.
    pub(crate) async fn receive(&self, peer: C::NodeId, message: Message<C>) {
        if let Some(receiver) = self.receiver() {
            // A node that has stopped does not want to know.
            let _ = receiver.receive(peer, vec![message]).await;
        }
    }

    fn receiver(&self) -> Option<Arc<dyn Receiver<C>>> {
        self.receiver.lock().unwrap_or_else(PoisonError::into_inner).as_ref()?.upgrade()
    }
}

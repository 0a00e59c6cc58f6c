//! Request/response calls over the links of a `MemNetwork`.

use std::future::pending;
use std::time::Duration;

use futures::channel::oneshot;
use openconsensus::{AnyError, AsyncRuntime, Message, NetworkError, TypeConfig};

use super::summary::Summaries;
use super::{MemNetworkNode, link};

impl<C: TypeConfig> MemNetworkNode<C> {
    /// Whether the link to `peer` delays some messages more than others.
    pub(crate) fn is_rough(&self, peer: C::NodeId) -> bool {
        0.0 < self.hub.lock().faults_of((self.id, peer)).reorder
    }

    /// Delivers `messages`, and resolves when the response is back. It never resolves if the request or the
    /// response is lost. Once sent, the request arrives even if the future is dropped.
    ///
    /// The faults of the caller's link apply both ways, as a firewall's do. Each call has the link's whole
    /// bandwidth.
    pub(crate) async fn call(&self, peer: C::NodeId, messages: Vec<Message<C>>) -> Result<(), NetworkError> {
        let (hub, link) = (self.hub.clone(), (self.id, peer));
        hub.runtime.note(format_args!("{} calls {peer}: {}", self.id, Summaries(&messages)));
        let (faults, byte_time, is_cut) = {
            let mut state = hub.lock();
            state.traffic.sent += messages.len() as u64;
            (state.faults_of(link), state.byte_time(link), state.is_cut(link))
        };
        let mut random = fastrand::Rng::with_seed(hub.runtime.seed());
        let mut latency = || {
            let held = if random.f64() < faults.reorder { faults.hold } else { Duration::ZERO };
            let spread = faults.delay.end.saturating_sub(faults.delay.start) + held;
            (!is_cut && faults.drop <= random.f64())
                .then(|| faults.delay.start + spread.mul_f64(random.f64()))
        };
        let (Some(there), back) = (latency(), latency()) else {
            hub.lock().traffic.dropped += messages.len() as u64;
            return pending().await;
        };
        hub.runtime.let_pass(byte_time.mul_f64(link::size_bytes(&messages) as f64)).await;
        let (respond, response) = oneshot::channel();
        self.hub.runtime.spawn(async move {
            hub.runtime.let_pass(there).await;
            let is_listening = hub.lock().nodes.contains_key(&peer);
            if is_listening {
                link::deliver(&hub, link, messages).await;
            }
            if let Some(back) = back.filter(|_| !hub.lock().is_cut(link)) {
                hub.runtime.let_pass(back).await;
                // The caller may have given up.
                let _ = respond.send(is_listening);
            }
        });
        match response.await {
            Ok(true) => Ok(()),
            Ok(false) => Err(NetworkError::Unreachable(AnyError::error("connection refused"))),
            Err(oneshot::Canceled) => pending().await,
        }
    }
}

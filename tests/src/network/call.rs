//! Request/response calls over the links of a `MemNetwork`.

use std::future::pending;
use std::io;
use std::time::Duration;

use futures::channel::oneshot;
use openconsensus::{AsyncRuntime, BoxFuture, Message, TypeConfig};

use super::summary::Summaries;
use super::{MemNetworkNode, link};

impl<C: TypeConfig> MemNetworkNode<C> {
    /// Whether the link to `peer` delays some messages more than others.
    pub(crate) fn is_rough(&self, peer: C::NodeId) -> bool {
        0.0 < self.hub.lock().faults_of((self.id, peer)).reorder
    }

    pub(crate) fn is_cut(&self, peer: C::NodeId) -> bool {
        self.hub.lock().is_cut((self.id, peer))
    }

    /// Traces and counts messages that will travel in calls.
    pub(crate) fn note_sent(&self, peer: C::NodeId, messages: &[Message<C>]) {
        self.hub.runtime.note(format_args!("{} -> {peer}: {}", self.id, Summaries(messages)));
        self.hub.lock().traffic.sent += messages.len() as u64;
    }

    /// A [call](Self::call) that passes `messages` to the peer's receiver.
    pub(crate) async fn deliver(&self, peer: C::NodeId, messages: Vec<Message<C>>) -> io::Result<Vec<u8>> {
        let hub = self.hub.clone();
        let link = (self.id, peer);
        let bytes = link::size_bytes(&messages);
        let handler = async move {
            link::deliver(&hub, link, messages).await;
            Ok(Vec::new())
        };
        self.call(peer, bytes, Box::pin(handler)).await
    }

    /// Runs `handler` when a request of `bytes` has arrived, and resolves when its response is back. It never
    /// resolves if either is lost. Once sent, the request arrives even if the future is dropped.
    ///
    /// The faults of the caller's link apply both ways, as a firewall's do. So a node whose inbound links are
    /// cut can call, but not be called. Each call has the link's whole bandwidth.
    pub(crate) async fn call(
        &self,
        peer: C::NodeId,
        bytes: u64,
        handler: BoxFuture<'static, io::Result<Vec<u8>>>,
    ) -> io::Result<Vec<u8>> {
        let (hub, link) = (self.hub.clone(), (self.id, peer));
        let (faults, byte_time, is_cut) = {
            let state = hub.lock();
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
            hub.runtime.note(format_args!("a call from {} to {peer} is lost", self.id));
            hub.lock().traffic.dropped += 1;
            return pending().await;
        };
        hub.runtime.let_pass(byte_time.mul_f64(bytes as f64)).await;
        let (respond, response) = oneshot::channel();
        self.hub.runtime.spawn(async move {
            hub.runtime.let_pass(there).await;
            if hub.lock().is_cut(link) {
                return;
            }
            let is_listening = hub.lock().nodes.contains_key(&peer);
            let result =
                if is_listening { handler.await } else { Err(io::ErrorKind::ConnectionRefused.into()) };
            if let Some(back) = back.filter(|_| !hub.lock().is_cut(link)) {
                hub.runtime.let_pass(back).await;
                // The caller may have given up.
                drop(respond.send(result));
            }
        });
        match response.await {
            Ok(result) => result,
            Err(oneshot::Canceled) => pending().await,
        }
    }
}

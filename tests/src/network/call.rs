//! Request/response calls over the links of a `MemNetwork`.

use std::future::pending;
use std::io;
use std::time::Duration;

use futures::channel::oneshot;
use openconsensus::{AsyncRuntime, BoxFuture, Message, TypeConfig};

use super::summary::Summaries;
use super::{MemNetworkNode, link};

/// Concurrent requests take turns on a thin link, with this many bytes each.
const PACKET_BYTES: u64 = 128;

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
    /// cut can call, but not be called. Concurrent requests share the link's bandwidth.
    pub(crate) async fn call(
        &self,
        peer: C::NodeId,
        bytes: u64,
        handler: BoxFuture<'static, io::Result<Vec<u8>>>,
    ) -> io::Result<Vec<u8>> {
        let (hub, link) = (self.hub.clone(), (self.id, peer));
        let (faults, is_cut) = {
            let state = hub.lock();
            (state.faults_of(link), state.is_cut(link))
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
        self.transmit(peer, bytes).await;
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

    /// Waits until the link to `peer` has carried `bytes`.
    async fn transmit(&self, peer: C::NodeId, mut bytes: u64) {
        let link = (self.id, peer);
        while 0 < bytes {
            let packet = bytes.min(PACKET_BYTES);
            let now = self.hub.runtime.now();
            let sent = {
                let mut state = self.hub.lock();
                let time = state.byte_time(link) * packet as u32;
                if time.is_zero() {
                    return;
                }
                let until = state.packets_until.entry(link).or_insert(now);
                *until = now.max(*until) + time;
                *until
            };
            self.hub.runtime.let_pass(sent - now).await;
            bytes -= packet;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use openconsensus_memstore::kv::Kv;

    use crate::MemNetwork;

    #[tokio::test(start_paused = true)]
    async fn concurrent_calls_share_a_thin_link() {
        let network = MemNetwork::<Kv>::new(1);
        network.set_link_bandwidth(1, 2, 1000);
        let node = network.node(1);
        let start = tokio::time::Instant::now();
        let seconds = async |bytes| {
            node.call(2, bytes, Box::pin(async { Ok(Vec::new()) })).await.expect_err("no node listens");
            start.elapsed().as_secs()
        };
        assert_eq!(join_all([seconds(2200), seconds(2200), seconds(100)]).await, [4, 4, 0]);
    }
}

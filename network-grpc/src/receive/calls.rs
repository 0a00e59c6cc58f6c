//! Tracks the inbound `Messages` calls. Only the latest call of each sender and lane is read. It waits for
//! its predecessor to end, which keeps the lane in order across reconnections.
//!
//! A sender is identified by its id and by the random `sender_process` of its `Hello`, which a lane keeps
//! when it reconnects after a failure. A node of another cluster may have a member's id, and must not
//! displace that member's call. Responses that use the inbound route go to every urgent call with the id.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::channel::mpsc;
use openconsensus::{Message, TypeConfig};
use tokio::sync::{OwnedMutexGuard, watch};

use crate::send::peer::Lane;

/// The open inbound calls.
#[derive(Debug)]
pub(crate) struct Calls<C: TypeConfig> {
    state: Mutex<State<C>>,
}

#[derive(Debug)]
struct State<C: TypeConfig> {
    last_number: u64,
    current: BTreeMap<Key<C>, Current<C>>,
}

/// The sender's id, its `sender_process`, and the lane.
type Key<C> = (<C as TypeConfig>::NodeId, u64, Lane);

#[derive(Debug)]
struct Current<C: TypeConfig> {
    number: u64,
    /// Held by the call that may deliver messages.
    delivery_lock: Arc<tokio::sync::Mutex<()>>,
    /// Dropped when a later call replaces this one.
    _valid: watch::Sender<()>,
    responses: mpsc::Sender<Message<C>>,
}

/// An inbound call. Dropping it unregisters the call.
#[derive(Debug)]
pub(crate) struct Call<C: TypeConfig> {
    calls: Arc<Calls<C>>,
    key: Key<C>,
    number: u64,
    delivery_lock: Arc<tokio::sync::Mutex<()>>,
    /// Released when the call is dropped.
    delivery_guard: Option<OwnedMutexGuard<()>>,
    valid: watch::Receiver<()>,
}

/// The maximum responses queued on one call: as many as a leader has appends in flight. Further ones are
/// dropped, and the sender retries its requests.
const QUEUED_RESPONSES_MAX: usize = 256;

impl<C: TypeConfig> Default for Calls<C> {
    fn default() -> Self {
        Self { state: Mutex::new(State { last_number: 0, current: BTreeMap::new() }) }
    }
}

impl<C: TypeConfig> Calls<C> {
    /// Registers a call, and returns it with the stream of its responses. Signals the previous call of the
    /// same sender and lane that it is replaced.
    pub(crate) fn begin(
        self: &Arc<Self>,
        sender: C::NodeId,
        process: u64,
        lane: Lane,
    ) -> (Call<C>, mpsc::Receiver<Message<C>>) {
        let key = (sender, process, lane);
        let (valid_sender, valid) = watch::channel(());
        let (responses, response_stream) = mpsc::channel(QUEUED_RESPONSES_MAX);
        let mut state = self.state();
        state.last_number += 1;
        let number = state.last_number;
        let delivery_lock =
            state.current.get(&key).map_or_else(Arc::default, |before| before.delivery_lock.clone());
        let current =
            Current { number, delivery_lock: delivery_lock.clone(), _valid: valid_sender, responses };
        state.current.insert(key, current);
        (
            Call { calls: self.clone(), key, number, delivery_lock, delivery_guard: None, valid },
            response_stream,
        )
    }

    /// Sends responses to every process with the id `sender`. A process that is not the intended recipient
    /// rejects them.
    pub(crate) fn respond(&self, sender: C::NodeId, messages: &[Message<C>]) {
        for ((id, _, lane), call) in &mut self.state().current {
            if *id == sender && *lane == Lane::Urgent {
                for message in messages {
                    // The message is dropped if the call has ended or its queue is full.
                    let _ = call.responses.try_send(message.clone());
                }
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, State<C>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<C: TypeConfig> Call<C> {
    /// Waits until the previous call has ended.
    pub(crate) async fn wait_for_previous(&mut self) {
        self.delivery_guard = Some(self.delivery_lock.clone().lock_owned().await);
    }

    /// Resolves when a later call replaces this one.
    pub(crate) async fn replaced(&mut self) {
        // No value is ever sent, so this waits for the sender to be dropped.
        while self.valid.changed().await.is_ok() {}
    }
}

impl<C: TypeConfig> Drop for Call<C> {
    fn drop(&mut self) {
        let mut state = self.calls.state();
        if state.current.get(&self.key).is_some_and(|current| current.number == self.number) {
            state.current.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use futures::{FutureExt, StreamExt};
    use openconsensus::wire::Body;

    use super::*;
    use crate::testing::Text;

    #[test]
    fn new_call_replaces_previous_and_waits_for_it() {
        let calls = Arc::new(Calls::<Text>::default());
        let (mut first, _) = calls.begin(1, 7, Lane::Bulk);
        let (mut other, _) = calls.begin(1, 7, Lane::Urgent);
        assert!(first.wait_for_previous().now_or_never().is_some());
        assert!(first.replaced().now_or_never().is_none());

        let (mut second, _) = calls.begin(1, 7, Lane::Bulk);
        assert!(first.replaced().now_or_never().is_some());
        assert!(second.wait_for_previous().now_or_never().is_none());
        assert!(other.wait_for_previous().now_or_never().is_some());
        drop(first);
        assert!(second.wait_for_previous().now_or_never().is_some());
        assert!(second.replaced().now_or_never().is_none());
        drop((second, other));
        assert!(calls.state().current.is_empty());
    }

    #[test]
    fn processes_with_same_id_have_independent_calls() {
        let calls = Arc::new(Calls::<Text>::default());
        let (mut member, _) = calls.begin(1, 7, Lane::Urgent);
        let (mut foreign, mut responses) = calls.begin(1, 8, Lane::Urgent);
        assert!(member.replaced().now_or_never().is_none());
        assert!(foreign.wait_for_previous().now_or_never().is_some());
        let response = [Message::new(
            0,
            Body::IdentityResponse {
                request_id: Some(5),
                who: Default::default(),
                deployment: Default::default(),
            },
        )];
        (0..1000).for_each(|_| calls.respond(1, &response));
        calls.respond(2, &response);
        assert_matches!(responses.next().now_or_never(), Some(Some(_)));
        drop(foreign);
        let queued = responses.count().now_or_never().expect("the call has ended");
        assert!(
            queued <= QUEUED_RESPONSES_MAX + 1,
            "{queued} responses were queued for a caller that does not read"
        );
    }
}

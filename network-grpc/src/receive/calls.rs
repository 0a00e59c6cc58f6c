//! At most one call of each lane of each sender is listened to, the latest; it waits until the one before it has
//! ended, so that the order of a lane holds across reconnections.
//!
//! A sender is a process and not an id: another cluster may have a node of the same id, and it must not take the place of
//! the member. What is to go back the way it came goes on the calls of all who have that id.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::channel::mpsc;
use openconsensus::{Message, TypeConfig};
use tokio::sync::{OwnedMutexGuard, watch};

use crate::send::peer::Lane;

/// The calls that are listened to.
#[derive(Debug)]
pub(crate) struct Calls<C: TypeConfig> {
    state: Mutex<State<C>>,
}

#[derive(Debug)]
struct State<C: TypeConfig> {
    last_number: u64,
    current: BTreeMap<Key<C>, Current<C>>,
}

/// What a node calls itself, which process it is, and the lane.
type Key<C> = (<C as TypeConfig>::NodeId, u64, Lane);

#[derive(Debug)]
struct Current<C: TypeConfig> {
    number: u64,
    /// Held by the call that may deliver.
    turn: Arc<tokio::sync::Mutex<()>>,
    /// Dropped when a later call takes its place.
    _valid: watch::Sender<()>,
    answers: mpsc::Sender<Message<C>>,
}

/// One call. It is over when this is dropped.
#[derive(Debug)]
pub(crate) struct Call<C: TypeConfig> {
    calls: Arc<Calls<C>>,
    key: Key<C>,
    number: u64,
    turn: Arc<tokio::sync::Mutex<()>>,
    /// Released when the call is dropped.
    held: Option<OwnedMutexGuard<()>>,
    valid: watch::Receiver<()>,
}

/// Answers that wait on one call: as many as a leader has appends under way. Whoever asks faster than it reads asks again.
const ANSWERS_MAX: usize = 256;

impl<C: TypeConfig> Default for Calls<C> {
    fn default() -> Self {
        Self { state: Mutex::new(State { last_number: 0, current: BTreeMap::new() }) }
    }
}

impl<C: TypeConfig> Calls<C> {
    /// A new call, and what is answered on it until it is over. One that is open in the same lane is told that it is
    /// replaced.
    pub(crate) fn begin(
        self: &Arc<Self>,
        sender: C::NodeId,
        process: u64,
        lane: Lane,
    ) -> (Call<C>, mpsc::Receiver<Message<C>>) {
        let key = (sender, process, lane);
        let (valid_sender, valid) = watch::channel(());
        let (answers, answered) = mpsc::channel(ANSWERS_MAX);
        let mut state = self.state();
        state.last_number += 1;
        let number = state.last_number;
        let turn = state.current.get(&key).map_or_else(Arc::default, |before| before.turn.clone());
        let current = Current { number, turn: turn.clone(), _valid: valid_sender, answers };
        state.current.insert(key, current);
        (Call { calls: self.clone(), key, number, turn, held: None, valid }, answered)
    }

    /// Answers all who call themselves `sender`. Whoever has not asked refuses what is not meant for it.
    pub(crate) fn answer(&self, sender: C::NodeId, messages: &[Message<C>]) {
        for ((id, _, lane), call) in &mut self.state().current {
            if *id == sender && *lane == Lane::Urgent {
                for message in messages {
                    // Dropped when the call is over, or too much waits there.
                    let _ = call.answers.try_send(message.clone());
                }
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, State<C>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<C: TypeConfig> Call<C> {
    /// Waits until the call before this one has ended.
    pub(crate) async fn turn(&mut self) {
        self.held = Some(self.turn.clone().lock_owned().await);
    }

    /// Resolves when a later call takes the place of this one.
    pub(crate) async fn replaced(&mut self) {
        // Nothing is ever sent: it resolves when the sender is dropped.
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
    use futures::{FutureExt, StreamExt};
    use openconsensus::Body;

    use super::*;
    use crate::testing::Text;

    #[test]
    fn a_later_call_replaces_the_one_before_and_waits_for_its_end() {
        let calls = Arc::new(Calls::<Text>::default());
        let (mut first, _) = calls.begin(1, 7, Lane::Bulk);
        let (mut other, _) = calls.begin(1, 7, Lane::Urgent);
        assert!(first.turn().now_or_never().is_some());
        assert!(first.replaced().now_or_never().is_none());

        let (mut second, _) = calls.begin(1, 7, Lane::Bulk);
        assert!(first.replaced().now_or_never().is_some());
        assert!(second.turn().now_or_never().is_none());
        assert!(other.turn().now_or_never().is_some());
        drop(first);
        assert!(second.turn().now_or_never().is_some());
        assert!(second.replaced().now_or_never().is_none());
        drop((second, other));
        assert!(calls.state().current.is_empty());
    }

    #[test]
    fn a_call_of_another_process_with_the_same_id_replaces_nothing_and_is_answered() {
        let calls = Arc::new(Calls::<Text>::default());
        let (mut member, _) = calls.begin(1, 7, Lane::Urgent);
        let (mut stranger, mut answers) = calls.begin(1, 8, Lane::Urgent);
        assert!(member.replaced().now_or_never().is_none());
        assert!(stranger.turn().now_or_never().is_some());
        let answer = [Message::new(0, Body::IdentityResponse { question: 5, who: Default::default() })];
        (0..1000).for_each(|_| calls.answer(1, &answer));
        calls.answer(2, &answer);
        assert!(matches!(answers.next().now_or_never(), Some(Some(_))));
        drop(stranger);
        let rest = answers.count().now_or_never().expect("the call is over");
        assert!(rest <= ANSWERS_MAX + 1, "{rest} answers were kept for somebody who does not read them");
    }
}

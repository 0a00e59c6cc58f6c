//! A watch over the leadership of one node: how it begins, becomes ready and ends.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::Stream;
use futures::future::poll_fn;

use crate::driver::{Current, Leadership};
use crate::leadership::LeadershipEvent;
use crate::sync::{Latest, Watch};

/// This node's leadership events, from [`Raft::leadership`](crate::Raft::leadership). Does not keep the node alive.
///
/// Every reported `Started` is followed by a `Stopped` before the next `Started`. A leadership that starts and ends
/// between polls is skipped, and counted in [`missed`](Self::missed).
///
/// ```no_run
/// # async fn example<C: openconsensus::TypeConfig>(raft: openconsensus::Raft<C>) {
/// use openconsensus::LeadershipEvent;
///
/// let mut leadership = raft.leadership();
/// while let Some(event) = leadership.next().await {
///     match event {
///         LeadershipEvent::Ready { term } => println!("term {term}: the jobs of the leader begin here"),
///         LeadershipEvent::Stopped { term } => println!("term {term}: they end here"),
///         _ => {}
///     }
/// }
/// # }
/// ```
pub struct LeadershipWatch {
    watch: Watch<Leadership>,
    /// The leadership that has been told of and whose end has not, as it was told.
    told: Option<Current>,
    /// How many leaderships have been told of, or had ended before this watch was made.
    starts: u64,
}

impl LeadershipWatch {
    /// Begins with the leadership that goes on, if one does.
    pub(crate) fn new(source: Arc<Latest<Leadership>>) -> Self {
        let Leadership { starts, current, .. } = *source.latest();
        Self { watch: Watch::new(source), told: None, starts: starts - u64::from(current.is_some()) }
    }

    /// Returns the next event, or `None` once the node has stopped and its last event was delivered. A new watch first
    /// reports any current leadership. Cancel-safe.
    pub async fn next(&mut self) -> Option<LeadershipEvent> {
        poll_fn(|cx| self.poll_event(cx)).await
    }

    /// The number of leaderships that this watch skipped.
    pub fn missed(&self) -> u64 {
        let now = self.watch.source.latest();
        let is_next =
            now.current.is_some_and(|current| self.told.is_none_or(|told| told.term != current.term));
        now.starts - self.starts - u64::from(is_next)
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Option<LeadershipEvent>> {
        loop {
            let now = self.watch.source.latest();
            if let Some(event) = self.next_event(now.current) {
                return Poll::Ready(Some(event));
            }
            if now.is_over {
                return Poll::Ready(None);
            }
            ready!(self.watch.poll_changed(cx));
        }
    }

    /// What comes next on the way from what was told to what is `now`.
    fn next_event(&mut self, now: Option<Current>) -> Option<LeadershipEvent> {
        match (self.told, now) {
            (None, None) => None,
            (None, Some(current)) => {
                let Current { term, ready_at, .. } = current;
                self.starts += 1;
                self.told = Some(Current { is_ready: false, ..current });
                Some(LeadershipEvent::Started { term, ready_at })
            }
            (Some(told), Some(current)) if told.term == current.term => {
                self.told = now;
                (told != current).then_some(LeadershipEvent::Ready { term: told.term })
            }
            (Some(Current { term, .. }), _) => {
                self.told = None;
                Some(LeadershipEvent::Stopped { term })
            }
        }
    }
}

impl Stream for LeadershipWatch {
    type Item = LeadershipEvent;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<LeadershipEvent>> {
        self.poll_event(cx)
    }
}

impl fmt::Debug for LeadershipWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeadershipWatch").field("told", &self.told).field("missed", &self.missed()).finish()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use crate::entry::Term;

    fn started(term: Term) -> LeadershipEvent {
        LeadershipEvent::Started { term, ready_at: 10 * term }
    }

    fn stopped(term: Term) -> LeadershipEvent {
        LeadershipEvent::Stopped { term }
    }

    fn ready(term: Term) -> LeadershipEvent {
        LeadershipEvent::Ready { term }
    }

    fn source() -> Arc<Latest<Leadership>> {
        Latest::new(Leadership::default())
    }

    /// Everything that is there to be told; whether the watch has ended.
    fn all(watch: &mut LeadershipWatch) -> (Vec<LeadershipEvent>, bool) {
        let mut told = Vec::new();
        loop {
            match watch.next().now_or_never() {
                Some(Some(event)) => told.push(event),
                Some(None) => return (told, true),
                None => return (told, false),
            }
        }
    }

    #[test]
    fn everybody_sees_the_leadership_that_goes_on_from_its_beginning_and_each_step_once() {
        let source = source();
        let mut early = LeadershipWatch::new(source.clone());
        assert_eq!(all(&mut early), (vec![], false));
        source.tell(vec![started(4)]);
        let mut late = LeadershipWatch::new(source.clone());
        assert_eq!(all(&mut late), (vec![started(4)], false));
        source.tell(vec![ready(4)]);
        assert_eq!(all(&mut LeadershipWatch::new(source.clone())), (vec![started(4), ready(4)], false));
        assert_eq!(all(&mut late), (vec![ready(4)], false));
        assert_eq!(all(&mut early), (vec![started(4), ready(4)], false));
        source.tell(vec![stopped(4)]);
        assert_eq!(all(&mut early), (vec![stopped(4)], false));
        assert_eq!(early.missed() + late.missed(), 0);
    }

    #[test]
    fn a_node_that_stops_leads_no_more_and_says_nothing_after_that() {
        let source = source();
        let mut watch = LeadershipWatch::new(source.clone());
        source.tell(vec![started(3)]);
        assert_eq!(all(&mut watch), (vec![started(3)], false));
        source.close();
        source.close();
        assert_eq!(all(&mut watch), (vec![stopped(3)], true));
        assert_eq!(all(&mut LeadershipWatch::new(source)), (vec![], true));
    }

    #[test]
    fn who_waits_is_woken() {
        let source = source();
        let mut watch = LeadershipWatch::new(source.clone());
        let mut cx = Context::from_waker(futures::task::noop_waker_ref());
        assert!(watch.poll_event(&mut cx).is_pending());
        let waiting = std::thread::spawn(move || futures::executor::block_on(watch.next()));
        source.tell(vec![started(2)]);
        assert_eq!(waiting.join().unwrap(), Some(started(2)));
    }

    /// Whatever is left out: a start is followed by its own end, terms rise, the latest is told, and what is missing is
    /// counted.
    #[test]
    fn a_slow_listener_misses_whole_leaderships_only_and_knows_how_many() {
        // The bits say after which steps somebody looks, once.
        for looks in 0..1_u32 << 10 {
            let source = source();
            let mut watch = LeadershipWatch::new(source.clone());
            let mut told = Vec::new();
            let steps = (1..=3).flat_map(|term| [started(term), ready(term), stopped(term)]);
            for (step, event) in steps.chain([started(4)]).enumerate() {
                source.tell(vec![event]);
                if looks >> step & 1 == 1 {
                    told.extend(watch.next().now_or_never().flatten());
                }
            }
            told.extend(all(&mut watch).0);
            let (mut open, mut latest, mut starts) = (None, 0, 0);
            for event in &told {
                match event {
                    LeadershipEvent::Started { term, .. } => {
                        assert_eq!(open.replace(*term), None, "{told:?}");
                        assert!(latest < *term, "{told:?}");
                        (latest, starts) = (*term, starts + 1);
                    }
                    LeadershipEvent::Ready { term } => assert_eq!(open, Some(*term), "{told:?}"),
                    LeadershipEvent::Stopped { term } => assert_eq!(open.take(), Some(*term), "{told:?}"),
                }
            }
            assert_eq!((open, latest), (Some(4), 4), "{told:?}");
            assert_eq!(starts + watch.missed(), 4, "{told:?}");
        }
    }
}

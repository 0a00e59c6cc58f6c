//! The stream of a node's leadership events.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::Stream;
use futures::future::poll_fn;

use crate::driver::{Current, Leadership};
use crate::monitoring::leadership::LeadershipEvent;
use crate::sync::{Latest, Watch};

/// This node's leadership events, from [`Raft::leadership`](crate::Raft::leadership). Does not keep the node
/// alive.
///
/// Every reported `Started` is followed by a `Stopped` before the next `Started`. A leadership that starts
/// and ends between polls is skipped, and counted in [`missed`](Self::missed).
///
/// ```no_run
/// # async fn example<C: openconsensus::TypeConfig>(raft: openconsensus::Raft<C>) {
/// use openconsensus::LeadershipEvent;
///
/// let mut leadership = raft.leadership();
/// while let Some(event) = leadership.next().await {
///     match event {
///         LeadershipEvent::Ready { term } => println!("term {term}: start the leader's background jobs"),
///         LeadershipEvent::Stopped { term } => println!("term {term}: stop them"),
///         _ => {}
///     }
/// }
/// # }
/// ```
pub struct LeadershipWatch {
    watch: Watch<Leadership>,
    /// The leadership whose `Started` was reported but whose `Stopped` was not, as last reported.
    reported: Option<Current>,
    /// The number of leaderships that were reported, or had ended before this watch was created.
    starts: u64,
}

impl LeadershipWatch {
    /// The first event is the `Started` of the current leadership, if there is one.
    pub(crate) fn new(source: Arc<Latest<Leadership>>) -> Self {
        let Leadership { starts, current, .. } = *source.latest();
        Self { watch: Watch::new(source), reported: None, starts: starts - u64::from(current.is_some()) }
    }

    /// Returns the next event, or `None` once the node has stopped and its last event was delivered. A new
    /// watch first reports any current leadership. Cancel-safe.
    pub async fn next(&mut self) -> Option<LeadershipEvent> {
        poll_fn(|cx| self.poll_event(cx)).await
    }

    /// The number of leaderships that this watch skipped.
    pub fn missed(&self) -> u64 {
        let now = self.watch.source.latest();
        let is_next = now
            .current
            .is_some_and(|current| self.reported.is_none_or(|reported| reported.term != current.term));
        now.starts - self.starts - u64::from(is_next)
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Option<LeadershipEvent>> {
        loop {
            let now = self.watch.source.latest();
            if let Some(event) = self.next_event(now.current) {
                return Poll::Ready(Some(event));
            }
            if now.has_stopped {
                return Poll::Ready(None);
            }
            ready!(self.watch.poll_changed(cx));
        }
    }

    /// The next event that leads from the reported state to `now`.
    fn next_event(&mut self, now: Option<Current>) -> Option<LeadershipEvent> {
        match (self.reported, now) {
            (None, None) => None,
            (None, Some(current)) => {
                let Current { term, ready_at, .. } = current;
                self.starts += 1;
                self.reported = Some(Current { is_ready: false, ..current });
                Some(LeadershipEvent::Started { term, ready_at })
            }
            (Some(reported), Some(current)) if reported.term == current.term => {
                self.reported = now;
                (reported != current).then_some(LeadershipEvent::Ready { term: reported.term })
            }
            (Some(Current { term, .. }), _) => {
                self.reported = None;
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
        f.debug_struct("LeadershipWatch")
            .field("reported", &self.reported)
            .field("missed", &self.missed())
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use crate::types::Term;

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

    /// Returns all available events, and whether the watch has ended.
    fn drain(watch: &mut LeadershipWatch) -> (Vec<LeadershipEvent>, bool) {
        let mut reported = Vec::new();
        loop {
            match watch.next().now_or_never() {
                Some(Some(event)) => reported.push(event),
                Some(None) => return (reported, true),
                None => return (reported, false),
            }
        }
    }

    #[test]
    fn every_watch_reports_each_event_of_current_leadership_once() {
        let source = source();
        let mut early = LeadershipWatch::new(source.clone());
        assert_eq!(drain(&mut early), (vec![], false));
        source.publish_events(vec![started(4)]);
        let mut late = LeadershipWatch::new(source.clone());
        assert_eq!(drain(&mut late), (vec![started(4)], false));
        source.publish_events(vec![ready(4)]);
        assert_eq!(drain(&mut LeadershipWatch::new(source.clone())), (vec![started(4), ready(4)], false));
        assert_eq!(drain(&mut late), (vec![ready(4)], false));
        assert_eq!(drain(&mut early), (vec![started(4), ready(4)], false));
        source.publish_events(vec![stopped(4)]);
        assert_eq!(drain(&mut early), (vec![stopped(4)], false));
        assert_eq!(early.missed() + late.missed(), 0);
    }

    #[test]
    fn stopping_ends_the_leadership_and_the_watch() {
        let source = source();
        let mut watch = LeadershipWatch::new(source.clone());
        source.publish_events(vec![started(3)]);
        assert_eq!(drain(&mut watch), (vec![started(3)], false));
        source.close();
        source.close();
        assert_eq!(drain(&mut watch), (vec![stopped(3)], true));
        assert_eq!(drain(&mut LeadershipWatch::new(source)), (vec![], true));
    }

    #[test]
    fn event_wakes_pending_watch() {
        let source = source();
        let mut watch = LeadershipWatch::new(source.clone());
        let mut cx = Context::from_waker(futures::task::noop_waker_ref());
        assert!(watch.poll_event(&mut cx).is_pending());
        let waiting = std::thread::spawn(move || futures::executor::block_on(watch.next()));
        source.publish_events(vec![started(2)]);
        assert_eq!(waiting.join().unwrap(), Some(started(2)));
    }

    /// However many events are skipped: each start is followed by its own stop, terms increase, the latest
    /// leadership is reported, and the skipped ones are counted.
    #[test]
    fn slow_watch_skips_and_counts_whole_leaderships() {
        // Each bit says whether the watch is polled once after that step.
        for polls in 0..1_u32 << 10 {
            let source = source();
            let mut watch = LeadershipWatch::new(source.clone());
            let mut reported = Vec::new();
            let steps = (1..=3).flat_map(|term| [started(term), ready(term), stopped(term)]);
            for (step, event) in steps.chain([started(4)]).enumerate() {
                source.publish_events(vec![event]);
                if polls >> step & 1 == 1 {
                    reported.extend(watch.next().now_or_never().flatten());
                }
            }
            reported.extend(drain(&mut watch).0);
            let (mut open, mut latest, mut starts) = (None, 0, 0);
            for event in &reported {
                match event {
                    LeadershipEvent::Started { term, .. } => {
                        assert_eq!(open.replace(*term), None, "{reported:?}");
                        assert!(latest < *term, "{reported:?}");
                        (latest, starts) = (*term, starts + 1);
                    }
                    LeadershipEvent::Ready { term } => assert_eq!(open, Some(*term), "{reported:?}"),
                    LeadershipEvent::Stopped { term } => assert_eq!(open.take(), Some(*term), "{reported:?}"),
                }
            }
            assert_eq!((open, latest), (Some(4), 4), "{reported:?}");
            assert_eq!(starts + watch.missed(), 4, "{reported:?}");
        }
    }
}

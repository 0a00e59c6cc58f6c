//! The one timer of the worker.

use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use futures::FutureExt;

use crate::clock::Clock;
use crate::runtime::BoxTimer;

/// A timer that follows a deadline which mostly moves to later times.
///
/// It is armed anew only when the deadline has moved to an earlier time or the timer has gone off: one that goes off too early
/// costs less than arming one for every heartbeat.
pub(super) struct Alarm {
    clock: Arc<dyn Clock>,
    armed: Option<(Instant, BoxTimer)>,
}

impl Alarm {
    pub(super) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, armed: None }
    }

    /// Ready at `deadline` at the latest.
    pub(super) fn poll(&mut self, deadline: Option<Instant>, cx: &mut Context<'_>) -> Poll<()> {
        let Some(deadline) = deadline else { return Poll::Pending };
        let armed = self.armed.take().filter(|(at, _)| *at <= deadline);
        let (_, timer) =
            self.armed.insert(armed.unwrap_or_else(|| (deadline, self.clock.sleep_until(deadline))));
        ready!(timer.poll_unpin(cx));
        self.armed = None;
        Poll::Ready(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::driver::fakes::FakeRuntime;

    #[test]
    fn it_is_armed_anew_only_for_an_earlier_deadline() {
        let runtime = FakeRuntime::new();
        let mut alarm = Alarm::new(Arc::new(runtime.clone()));
        let start = Clock::now(&runtime);
        let mut goes_off = |ms| {
            let mut cx = Context::from_waker(futures::task::noop_waker_ref());
            alarm.poll(Some(start + Duration::from_millis(ms)), &mut cx).is_ready()
        };
        assert!(!goes_off(100));
        assert!(!goes_off(150));
        assert_eq!(runtime.timers_made(), 1);
        assert!(!goes_off(50));
        assert_eq!(runtime.timers_made(), 2);
        runtime.advance(Duration::from_millis(50));
        assert!(goes_off(150), "it was armed for an earlier deadline");
        assert!(!goes_off(150));
        assert_eq!(runtime.timers_made(), 3);
        runtime.advance(Duration::from_millis(100));
        assert!(goes_off(150));
        assert!(goes_off(150), "what is due is not waited for");
    }
}

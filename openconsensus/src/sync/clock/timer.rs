//! The single timer of a task's loop.

use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use futures::FutureExt;

use crate::runtime::BoxTimer;
use crate::sync::clock::Clock;

/// A timer for a deadline that usually moves later.
///
/// It is re-armed only when the deadline moves earlier or the timer has fired. An occasional early wake-up
/// costs less than re-arming for every heartbeat.
pub(crate) struct Timer {
    clock: Arc<dyn Clock>,
    armed: Option<(Instant, BoxTimer)>,
}

impl Timer {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, armed: None }
    }

    /// Ready at `deadline`, or earlier.
    pub(crate) fn poll(&mut self, deadline: Option<Instant>, cx: &mut Context<'_>) -> Poll<()> {
        let Some(deadline) = deadline else { return Poll::Pending };
        let armed = self.armed.take().filter(|(at, _)| *at <= deadline);
        let (_, sleep) =
            self.armed.insert(armed.unwrap_or_else(|| (deadline, self.clock.sleep_until(deadline))));
        ready!(sleep.poll_unpin(cx));
        self.armed = None;
        Poll::Ready(())
    }

    /// Ready at `deadline`, and never earlier.
    pub(crate) fn poll_reached(&mut self, deadline: Instant, cx: &mut Context<'_>) -> Poll<()> {
        ready!(self.poll(Some(deadline), cx));
        if deadline <= self.clock.now() {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::driver::fakes::FakeRuntime;

    #[test]
    fn rearms_only_for_an_earlier_deadline() {
        let runtime = FakeRuntime::new();
        let mut timer = Timer::new(Arc::new(runtime.clone()));
        let start = Clock::now(&runtime);
        let mut fires = |ms| {
            let mut cx = Context::from_waker(futures::task::noop_waker_ref());
            timer.poll(Some(start + Duration::from_millis(ms)), &mut cx).is_ready()
        };
        assert!(!fires(100));
        assert!(!fires(150));
        assert_eq!(runtime.timers_made(), 1);
        assert!(!fires(50));
        assert_eq!(runtime.timers_made(), 2);
        runtime.advance(Duration::from_millis(50));
        assert!(fires(150), "it was armed for an earlier deadline");
        assert!(!fires(150));
        assert_eq!(runtime.timers_made(), 3);
        runtime.advance(Duration::from_millis(100));
        assert!(fires(150));
        assert!(fires(150), "a past deadline fires at once");
    }
}

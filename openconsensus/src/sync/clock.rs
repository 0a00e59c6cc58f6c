//! A runtime's clock, for code that has no type parameter for the runtime.

mod timer;

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::{Duration, Instant};

use crate::runtime::{AsyncRuntime, BoxTimer, MaybeSend, MaybeSync};
use crate::types::LogTime;

pub(crate) use timer::Timer;

/// A runtime's clock, timer and randomness as a trait object.
pub(crate) trait Clock: MaybeSend + MaybeSync {
    fn now(&self) -> Instant;
    /// The wall clock.
    fn time_of_day(&self) -> LogTime;
    fn sleep_until(&self, deadline: Instant) -> BoxTimer;
    /// Random bits for a unique id.
    fn random_bits(&self) -> u128;
}

impl<R: AsyncRuntime> Clock for R {
    fn now(&self) -> Instant {
        AsyncRuntime::now(self)
    }

    fn time_of_day(&self) -> LogTime {
        self.wall_clock().into()
    }

    fn sleep_until(&self, deadline: Instant) -> BoxTimer {
        Box::pin(AsyncRuntime::sleep_until(self, deadline))
    }

    fn random_bits(&self) -> u128 {
        let [high, low] = [self.seed(), self.seed()];
        u128::from(high) << 64 | u128::from(low)
    }
}

/// The time `timeout` from now. It saturates at thirty years, because a caller's `Duration::MAX` would
/// overflow an `Instant`.
pub(crate) fn deadline_after(clock: &dyn Clock, timeout: Duration) -> Instant {
    const TIMEOUT_MAX: Duration = Duration::from_hours(30 * 365 * 24);
    clock.now() + timeout.min(TIMEOUT_MAX)
}

/// Resolves at `deadline` and never earlier. If the runtime's timer fires early, this yields to other tasks
/// before it sleeps again.
pub(crate) async fn reached(clock: &dyn Clock, deadline: Instant) {
    loop {
        clock.sleep_until(deadline).await;
        if deadline <= clock.now() {
            return;
        }
        let mut has_yielded = false;
        poll_fn(|cx| {
            if std::mem::replace(&mut has_yielded, true) {
                return Poll::Ready(());
            }
            cx.waker().wake_by_ref();
            Poll::Pending
        })
        .await;
    }
}

/// The output of `future`, or `None` if it takes longer than `timeout`.
pub(crate) async fn within<F: Future>(clock: &dyn Clock, timeout: Duration, future: F) -> Option<F::Output> {
    let (mut future, mut timer) = (pin!(future), pin!(reached(clock, deadline_after(clock, timeout))));
    poll_fn(|cx| match future.as_mut().poll(cx) {
        Poll::Ready(output) => Poll::Ready(Some(output)),
        Poll::Pending => timer.as_mut().poll(cx).map(|()| None),
    })
    .await
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    /// Without the yield, a timer that is always ready would block the thread until the deadline.
    #[test]
    fn early_timer_yields() {
        struct EarlyClock(Instant);
        impl Clock for EarlyClock {
            fn now(&self) -> Instant {
                self.0
            }
            fn time_of_day(&self) -> LogTime {
                LogTime::ZERO
            }
            fn sleep_until(&self, _deadline: Instant) -> BoxTimer {
                Box::pin(std::future::ready(()))
            }
            fn random_bits(&self) -> u128 {
                1
            }
        }
        let now = crate::testing::start();
        let later = now + Duration::from_millis(1);
        assert_eq!(reached(&EarlyClock(now), later).now_or_never(), None);
        assert_eq!(reached(&EarlyClock(later), later).now_or_never(), Some(()));
    }
}

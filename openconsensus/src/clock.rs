//! A runtime's clock, for code that has no type parameter for the runtime.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Instant;

use crate::runtime::{AsyncRuntime, BoxTimer, MaybeSend, MaybeSync};

/// The clock and timer of some runtime, as a trait object: the handle has no type parameter for the runtime.
pub(crate) trait Clock: MaybeSend + MaybeSync {
    fn now(&self) -> Instant;
    fn sleep_until(&self, deadline: Instant) -> BoxTimer;
    /// For an id that nothing else has.
    fn random_bits(&self) -> u128;
}

impl<R: AsyncRuntime> Clock for R {
    fn now(&self) -> Instant {
        AsyncRuntime::now(self)
    }

    fn sleep_until(&self, deadline: Instant) -> BoxTimer {
        Box::pin(AsyncRuntime::sleep_until(self, deadline))
    }

    fn random_bits(&self) -> u128 {
        let [high, low] = [self.seed(), self.seed()];
        u128::from(high) << 64 | u128::from(low)
    }
}

/// Resolves when it is time, and not before: a timer may go off too early. Then others run before it is set again.
pub(crate) async fn reached(clock: &dyn Clock, deadline: Instant) {
    loop {
        clock.sleep_until(deadline).await;
        if deadline <= clock.now() {
            return;
        }
        let mut have_run = false;
        poll_fn(|cx| {
            if std::mem::replace(&mut have_run, true) {
                return Poll::Ready(());
            }
            cx.waker().wake_by_ref();
            Poll::Pending
        })
        .await;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    /// A timer never waited, and whoever waited for it kept its thread until the time had come. No other task ran meanwhile.
    #[test]
    fn a_timer_that_goes_off_at_once_lets_others_run() {
        struct Hasty(Instant);
        impl Clock for Hasty {
            fn now(&self) -> Instant {
                self.0
            }
            fn sleep_until(&self, _deadline: Instant) -> BoxTimer {
                Box::pin(std::future::ready(()))
            }
            fn random_bits(&self) -> u128 {
                1
            }
        }
        let now = crate::testing::start();
        let later = now + std::time::Duration::from_millis(1);
        assert_eq!(reached(&Hasty(now), later).now_or_never(), None);
        assert_eq!(reached(&Hasty(later), later).now_or_never(), Some(()));
    }
}

//! Cancels calls at random await points, and repeats them.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use futures::future::{join, select};

use super::runtime::SimRuntime;

/// Drops `call` after a random number of polls or a random time, unless it ends first.
pub(super) async fn cancel(world: &SimRuntime, call: impl Future<Output = ()>) {
    let (mut call, mut polls_left) = (pin!(call), 1 + world.random() % 6);
    let polled = poll_fn(|cx| {
        polls_left -= 1;
        if call.as_mut().poll(cx).is_ready() || polls_left == 0 { Poll::Ready(()) } else { Poll::Pending }
    });
    select(polled, pin!(pause(world))).await;
}

/// Makes a call three times: one is cancelled, one overlaps it and runs to its end, and the last follows the
/// cancellation.
pub(super) async fn cancel_and_repeat<F: Future<Output = ()>>(world: &SimRuntime, call: impl Fn() -> F) {
    let retried = async {
        cancel(world, call()).await;
        call().await;
    };
    let concurrent = async {
        pause(world).await;
        call().await;
    };
    join(retried, concurrent).await;
}

/// Lets up to half a second pass. Each order of magnitude is equally likely.
async fn pause(world: &SimRuntime) {
    let micros_max = 1 << (world.random() % 20);
    world.let_pass(Duration::from_micros(world.random() % micros_max)).await;
}
